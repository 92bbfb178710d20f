//! Runs the driver conformance suite against the hollow driver, which simulates pods without running processes.

use std::sync::Arc;

use kactor_driver_suite::{CASES, CaseOutcome, DriverFixture};
use kactor_drivers::Driver;
use kactor_drivers::hollow::HollowDriver;
use kactor_runtime::env::HostRuntime;

/// The cases that a driver without processes can still pass.
const SUPPORTED_CASES: [&str; 2] = ["repeated requests", "exit event"];

#[test]
fn hollow_driver_passes_supported_cases() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let driver = Arc::new(HollowDriver::new(env.clone()));
    driver.set_pod_cidr("10.9.8.0/24").unwrap();
    let skipped_cases = CASES.iter().map(|it| it.name).filter(|it| !SUPPORTED_CASES.contains(it));
    let fixture = DriverFixture {
        driver: driver.clone(),
        env,
        dir: dir.path().to_owned(),
        restart: Box::new(move || {
            let driver = driver.clone() as Arc<dyn Driver>;
            Box::pin(async { driver })
        }),
        leftovers: Box::new(|_| Vec::new()),
        skipped: skipped_cases.map(|it| (it, "simulated: the driver runs no processes")).collect(),
    };
    let report = runtime.block_on(kactor_driver_suite::run(&fixture)).unwrap();
    eprintln!("{report}");
    let n_ok = report.results.iter().filter(|(_, it)| *it == CaseOutcome::Ok).count();
    assert_eq!((report.failure_count(), n_ok), (0, SUPPORTED_CASES.len()), "{report}");
}
