//! Reports tests that cannot run on this machine, and tells sweeps how long to run.
//!
//! Rust's test harness has no way to skip a test at run time: a test that returns early prints `ok`. So a skip is
//! written straight to standard error, which the harness does not capture, and to a file that `tests/run` reads.

#![forbid(unsafe_code)]

use std::io::Write as _;

/// A kernel feature that the CI machine may lack. `tests/vm/run` runs the tests that need one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KernelFeature {
    CgroupV2,
    AppArmor,
    Landlock,
    ProjectQuotas,
    /// As PID 1, managing the cgroups.
    Systemd,
}

/// Reports that the calling test does not run because a program or a privilege is missing.
///
/// # Panics
/// With `KACTOR_E2E=1`, which CI sets.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(!is_set("KACTOR_E2E"), "KACTOR_E2E=1 does not allow skipping a test: {reason}");
    report(reason);
}

/// Reports that the calling test needs another kernel. CI allows this for the tests in `tests/vm/tests.txt`.
///
/// # Panics
/// With `KACTOR_VM=1`, which the VM sets.
#[track_caller]
pub fn skip_for_kernel(feature: KernelFeature) {
    let reason = match feature {
        KernelFeature::CgroupV2 => "needs a kernel with cgroup v2",
        KernelFeature::AppArmor => "needs a kernel with AppArmor",
        KernelFeature::Landlock => "needs a kernel with Landlock",
        KernelFeature::ProjectQuotas => "needs a kernel with project quotas",
        KernelFeature::Systemd => "needs a host that runs systemd",
    };
    assert!(!is_set("KACTOR_VM"), "KACTOR_VM=1 does not allow skipping a test: {reason}");
    report(reason);
}

/// Returns the size of a sweep: `quick` under a plain `tests/run`, and otherwise `all`.
pub fn quick_or_all<T>(quick: T, all: T) -> T {
    if is_set("KACTOR_QUICK_TESTS") { quick } else { all }
}

fn is_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value == "1")
}

fn report(reason: &str) {
    // The harness names each test's thread after the test.
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("an unnamed test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");

    let Some(path) = std::env::var_os("KACTOR_SKIPS") else { return };
    let [program, test] = ["NEXTEST_BINARY_ID", "NEXTEST_TEST_NAME"]
        .map(|it| std::env::var(it).expect("nextest names the test"));
    let row = format!("{program} {test}\t{}\n", reason.replace(['\n', '\t'], " "));
    let file = std::fs::File::options().append(true).open(path);
    file.and_then(|mut it| it.write_all(row.as_bytes())).expect("KACTOR_SKIPS is writable");
}
