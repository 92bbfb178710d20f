//! The table of outages: a row for each Service, and a column for each case.

use kactor_simulations::scenario::{Case, CaseKind, Survey};
use kactor_text::format::format_duration;

use crate::print::table;

/// Returns the table and its legend, or nothing if nothing was measured.
pub fn render(survey: &Survey) -> Vec<String> {
    if survey.measured.is_empty() {
        return Vec::new();
    }
    let columns: Vec<&[Case]> = survey.cases.chunk_by(|a, b| heading(a) == heading(b)).collect();
    let headings: Vec<String> = columns.iter().map(|it| heading(&it[0])).collect();
    let header: Vec<&str> =
        ["OBJECT"].into_iter().chain(headings.iter().map(String::as_str)).collect();
    let row = |object: &String| -> Vec<String> {
        [object.clone()].into_iter().chain(columns.iter().map(|it| cell(object, it))).collect()
    };
    let rows: Vec<Vec<String>> = survey.measured.iter().map(row).collect();
    let mut texts = vec![
        table(&header, &rows),
        "The time in which no pod answers. In brackets: the time in which only some requests fail."
            .to_owned(),
    ];
    let unfinished = survey.cases.iter().filter(|it| !it.finished);
    let unfinished: Vec<String> =
        unfinished.map(|it| format!("{} {}", it.kind, it.target)).collect();
    if !unfinished.is_empty() {
        texts.push(format!("Measured only as far as they got: {}.", unfinished.join(", ")));
    }
    texts
}

/// The control hosts share a column, and so do the rollouts.
fn heading(case: &Case) -> String {
    match case.kind {
        CaseKind::Roll => "ROLLOUT".to_owned(),
        CaseKind::Lose if case.target.starts_with('c') => "LOSE CONTROL".to_owned(),
        kind => format!("{} {}", kind.to_string().to_uppercase(), case.target),
    }
}

/// Shows the worst outage of the cases.
fn cell(object: &str, cases: &[Case]) -> String {
    let outages = cases.iter().flat_map(|it| &it.outages).filter(|it| it.object == object);
    let worst = outages.max_by_key(|it| (it.seconds.unwrap_or(u64::MAX), it.degraded_seconds));
    match worst.map_or((Some(0), 0), |it| (it.seconds, it.degraded_seconds)) {
        (None, _) => "stays down".to_owned(),
        (Some(0), degraded @ 1..) => format!("0s ({})", format_duration(degraded)),
        (Some(seconds), _) => format_duration(seconds),
    }
}
