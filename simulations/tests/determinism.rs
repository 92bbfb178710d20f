//! Tests that one seed produces a byte-identical trace, within a process and across processes, directories and
//! environments. `first_run` is a small simulation that is available both as a function and as a binary.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::path::Path;
use std::process::Command;

use kactor_simulations::first_run;

#[test]
fn same_seed_produces_identical_trace() {
    for seed in 1..=5 {
        let (first, second) = (first_run::run(seed).to_string(), first_run::run(seed).to_string());
        assert_eq!(first, second, "seed {seed}");
        assert!(first.lines().count() > 500, "the run is too short to be meaningful");
    }
}

#[test]
fn run_includes_failures_restarts_and_a_crash() {
    let trace = first_run::run(1).to_string();
    for event in ["n1 crashes", "restarts 1", "logged: Ok(Ok(", "synced /data/log", "starts"] {
        assert!(trace.contains(event), "{event}");
    }
}

#[test]
fn seeds_differ() {
    assert_ne!(first_run::run(1).hash(), first_run::run(2).hash());
}

fn run_binary(seed: u64, dir: &Path, env: &[(&str, &str)]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_first_run"));
    command.arg(seed.to_string()).current_dir(dir).env_clear().envs(env.iter().copied());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn trace_is_independent_of_process_directory_and_environment() {
    let (first_dir, second_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first = run_binary(7, first_dir.path(), &[]);
    let second = run_binary(
        7,
        second_dir.path(),
        &[
            ("TZ", "Asia/Tokyo"),
            ("LANG", "de_DE.UTF-8"),
            ("HOME", "/nowhere"),
            ("RUST_LOG", "trace"),
        ],
    );
    assert_eq!(first, second);
    assert_eq!(first, first_run::run(7).to_string());
}
