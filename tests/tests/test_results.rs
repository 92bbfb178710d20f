//! Checks that `tests/run` never records a skipped, crashed or missing test as passed.

use std::process::Command;

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::tidy;

const OUTPUT: &str = "    Starting 4 tests across 2 binaries (1 test skipped)
        PASS [   0.012s] (1/4) a same::name
        SLOW [> 60.000s] (───) b slow
        PASS [   0.500s] (2/4) b same::name
     SIGSEGV [   1.000s] (3/4) b crashes
     TIMEOUT [1800.003s] (4/4) b slow
     Summary [1800.100s] 4 tests run: 2 passed, 1 failed, 1 timed out, 1 skipped
     SIGSEGV [   1.000s] (3/4) b crashes
test src/lib.rs - f (line 3) ... ok
";

/// Returns what `tests/results.awk` prints, and its rows.
fn record(output: &str) -> (ProcessOutput, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(dir.path().join("skips"), "b same::name\tneeds root\n").expect("it is writable");
    let mut awk = Command::new("awk");
    awk.current_dir(&dir).args(["-v", "results=results", "-v", "skips=skips", "-f"]);
    let printed = process::run(awk.arg(tidy::root().join("tests/results.awk")), output);
    (printed, std::fs::read_to_string(dir.path().join("results")).unwrap_or_default())
}

#[test]
fn each_test_gets_its_own_result_and_time() {
    let (printed, rows) = record(OUTPUT);
    assert!(printed.is_ok(), "{}", printed.combined());
    let expected = [
        "PASS\t0.012\ta\tsame::name\t",
        "SKIP\t0.500\tb\tsame::name\tneeds root",
        "FAIL\t1.000\tb\tcrashes\t",
        "FAIL\t1800.003\tb\tslow\t",
        "PASS\t\tdoctest\tsrc/lib.rs - f (line 3)\t",
    ];
    assert_eq!(rows.lines().collect::<Vec<_>>(), expected);
    assert!(printed.stdout.contains("SKIP [   0.500s]") && !printed.stdout.contains("2 passed"));
}

#[test]
fn missing_results_fail_the_run() {
    for output in [&OUTPUT.replace("Starting 4", "Starting 5"), "output in an unknown format\n"] {
        assert_eq!(record(output).0.code, 1, "{output}");
    }
}
