//! Reports tests that cannot run on this machine.
//!
//! Rust's test harness has no way to skip a test at run time: a test that returns early prints `ok`. So a skip is
//! written straight to standard error, which the harness does not capture, and `tests/run` counts those lines.

#![forbid(unsafe_code)]

use std::io::Write as _;

/// A kernel feature that the CI machine may lack. `tests/vm/run` runs the tests that need one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KernelFeature {
    CgroupV2,
    AppArmor,
    Landlock,
    ProjectQuotas,
}

/// Reports that the calling test does not run because a program or a privilege is missing.
///
/// # Panics
/// With `KACTOR_E2E=1`, which CI sets.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(!is_strict(), "KACTOR_E2E=1 does not allow skipping a test: {reason}");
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
    };
    assert!(!is_set("KACTOR_VM"), "KACTOR_VM=1 does not allow skipping a test: {reason}");
    report(reason);
}

/// Whether every test must run, at full length.
pub fn is_strict() -> bool {
    is_set("KACTOR_E2E")
}

fn is_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value == "1")
}

fn report(reason: &str) {
    // The harness names each test's thread after the test.
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("an unnamed test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}
