//! Runs the full workload on three control hosts while faults are injected in a random order, and checks the history.
//!
//! `tests/check-history` sets the `KACTOR_CHECKER_*` variables that change the length, the seed, the faults and the
//! control plane.

mod control_plane;
mod faults;
mod kactor_hosts;
mod kubernetes_hosts;

use std::time::Duration;

use kactor_simulations::SimRng;
use kactor_tests::harness::quick_or_all;
use kactor_tests::harness::wait::PollTimeout;

use self::control_plane::ControlPlaneUnderTest;
use self::faults::{FAULTS, FaultInjector, InjectFault};
use self::kactor_hosts::KactorHosts;
use self::kubernetes_hosts::KubernetesHosts;
use crate::cluster::checker::coverage;
use crate::cluster::scenarios::CLIENTS;
use crate::cluster::workload::{OperationMix, Workload, WorkloadOptions, history_file};

/// Longer than an election, so that a host goes on with the requests that it got before.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

fn setting(name: &str) -> Option<String> {
    std::env::var(format!("KACTOR_CHECKER_{name}")).ok()
}

fn number_setting(name: &str, default: u64) -> u64 {
    let parse = |it: String| it.parse().unwrap_or_else(|_| panic!("{name} is not a number: {it}"));
    setting(name).map_or(default, parse)
}

fn selected_faults() -> Vec<(&'static str, InjectFault)> {
    let default = quick_or_all(Some("kill,partition,power-cut".to_owned()), None);
    let Some(names) = setting("FAULTS").or(default) else { return FAULTS.to_vec() };
    let known: Vec<_> = FAULTS.iter().map(|it| it.0).collect();
    let find = |name: &str| match FAULTS.iter().find(|it| it.0 == name) {
        Some(fault) => *fault,
        None => panic!("unknown fault {name:?}; choose from {known:?}"),
    };
    names.split(',').map(find).collect()
}

fn start_control_plane() -> Option<Box<dyn ControlPlaneUnderTest>> {
    Some(match setting("KUBERNETES") {
        Some(_) => Box::new(KubernetesHosts::start()?),
        None => Box::new(KactorHosts::start()?),
    })
}

#[test]
fn history_is_consistent() {
    let (seed, seconds) =
        (number_setting("SEED", 1), number_setting("SECONDS", quick_or_all(0, 120)));
    let faults = selected_faults();
    let Some(mut plane) = start_control_plane() else { return };
    println!("seed {seed}, {seconds} s");
    let (mix, request_timeout) = (OperationMix::Full, REQUEST_TIMEOUT);
    let options = WorkloadOptions { mix, clients: CLIENTS, request_timeout, seed };
    let load = Workload::start_with(&plane.target(), &options);
    let mut injector = FaultInjector::new(plane.as_mut(), &load, seed);
    let rng = SimRng::new(seed, "order of faults");
    let run_time = PollTimeout::new(Duration::from_secs(seconds));
    // Each round has every fault once. A slow machine takes longer rather than leave one out of the first round.
    let (mut round, mut n_injected) = (Vec::new(), 0);
    while n_injected < faults.len() || !run_time.is_expired() {
        if round.is_empty() {
            round.clone_from(&faults);
        }
        let (name, inject) = round.swap_remove(rng.below(round.len() as u64) as usize);
        injector.run(name, inject);
        n_injected += 1;
    }
    load.wait_for_coverage();
    let summary = load.finish();
    println!("no violation after {n_injected} faults: {summary}");
    println!("{:?}", coverage::count_outcomes(&summary.history));
    if setting("SAVE").is_some() {
        println!("the history is in {}", history_file::save(&summary.history).display());
    }
}
