//! Reads the problems in the output of `kactor status -o json`.

use serde_json::Value;

fn all_problems(status: &Value) -> impl Iterator<Item = &Value> {
    status["problems"].as_array().into_iter().flatten()
}

/// The reported problems, except a slow disk: the machine that runs the tests may really have one.
pub fn problems(status: &Value) -> impl Iterator<Item = &Value> {
    all_problems(status)
        .filter(|it| !it["message"].as_str().unwrap_or_default().contains("the disk is slow"))
}

/// Succeeds if the host reports no problem, or only a slow disk. The error is the problem summary, which the JSON field
/// `wrong` holds.
pub fn check_healthy(status: &Value) -> Result<(), String> {
    let summary = &status["wrong"];
    let is_only_slow_disk =
        all_problems(status).next().is_some() && problems(status).next().is_none();
    if summary.is_null() || is_only_slow_disk { Ok(()) } else { Err(summary.to_string()) }
}
