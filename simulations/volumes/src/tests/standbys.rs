//! Standby copies: what must not stop a pod, what must not fail over, and sweeps over lasting faults.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use kactor_model::meta;
use kactor_volume_model::standby::StandbyRecord;

use super::SEED_VARIABLE;
use crate::cluster::Cluster;
use crate::run::run;
use crate::standby_sequence::{CLAIM, standby_sequence};
use crate::step::Step::{self, *};
use crate::truth::Fault::{BusyPods, FailingFreezes, NoQuorum};

const MINUTE: Duration = Duration::from_secs(60);

/// The volume is on `b`, and its standby is `a`. Each step is followed by this many seconds.
fn play(steps: &[(Step, u64)], check: impl AsyncFnOnce(&Cluster)) {
    let report = run(1, (), async |cluster: &Cluster| {
        let steps = async {
            assert_eq!(cluster.pair(), ("b", "a"));
            for (step, seconds) in steps {
                cluster.perform(*step).await.unwrap();
                cluster.model.sleep_ms(seconds * 1000).await;
            }
            check(cluster).await;
        };
        cluster.with_standby("b", steps).await;
    });
    assert!(report.failure.is_none(), "{steps:?}\n{}", report.describe());
}

#[test]
fn restarts_and_a_lost_quorum_stop_no_pod() {
    for steps in [
        &[(Stop("b"), 120), (Repair("b"), 0)][..],
        &[(Kill("b"), 15), (Repair("b"), 0)],
        &[(PowerOff("a"), 120), (Repair("a"), 0)],
        &[(CutFromPeers("b"), 120), (Repair("b"), 0)],
        &[(Begin(NoQuorum), 60), (Kill("a"), 5), (Repair("a"), 60), (End(NoQuorum), 0)],
        // As if the standby were the only control host.
        &[(Stop("a"), 0), (Begin(NoQuorum), 120), (End(NoQuorum), 0), (Repair("a"), 0)],
    ] {
        play(steps, async |it| {
            it.expect_within(MINUTE, "protection", || it.is_protected()).await;
            assert_eq!((it.pair(), it.model.truth().n_guard_kills), (("b", "a"), 0), "{steps:?}");
        });
    }
}

#[test]
fn pod_moves_to_the_standby_and_gets_a_new_one() {
    for (fault, n_kills) in [
        (PowerOff("b"), 0),
        (Kill("b"), 1),
        (CutOff("b"), 1),
        (CutFromControl("b"), 1),
        (Wipe("b"), 0),
    ] {
        play(&[(Begin(BusyPods), 20), (fault, 40)], async |it| {
            assert!(it.runs_on("a"), "{fault:?}");
            it.expect_within(MINUTE, "protection", || it.is_protected()).await;
            assert_eq!(
                (it.pair(), it.model.truth().n_guard_kills),
                (("a", "c"), n_kills),
                "{fault:?}"
            );
            assert_eq!(it.count_events("VolumeFailedOver", CLAIM), 1);
        });
    }
}

#[test]
fn failed_disk_or_blank_host_fails_over_although_the_host_is_up() {
    for steps in [&[(FailDisk("b"), 60)][..], &[(Wipe("b"), 2), (Repair("b"), 60)]] {
        play(steps, async |it| assert!(it.runs_on("a"), "{steps:?}"));
    }
}

#[test]
fn copy_beyond_its_bound_waits_and_says_why() {
    play(&[(Begin(BusyPods), 0), (Begin(FailingFreezes), 0)], async |it| {
        // Without a freeze, a pass succeeds only by luck.
        let record = || StandbyRecord::of(&it.volume(CLAIM).unwrap()).unwrap();
        it.expect_within(30 * MINUTE, "the end of the protection", || !it.is_protected()).await;
        it.perform(PowerOff("b")).await.unwrap();
        it.model.sleep_ms(120_000).await;
        let gap = record().describe_gap(it.model.env.wall()).unwrap();
        assert!(!it.runs_on("a") && gap.contains("the freezer has failed"), "{gap}");
    });
}

#[test]
fn drain_and_move_lose_nothing() {
    for (step, target) in [(Drain("b"), "a"), (Move(CLAIM, "c"), "c")] {
        play(&[(Begin(BusyPods), 5), (step, 15)], async |it| {
            assert!(it.runs_on(target), "{step:?}");
            assert_eq!(
                (it.count_events("VolumeMoved", CLAIM), it.count_events("VolumeFailedOver", CLAIM)),
                (1, 0)
            );
        });
    }
}

#[test]
fn power_cut_right_after_a_drain_loses_nothing() {
    play(&[(Begin(BusyPods), 10)], async |it| {
        let pod = it.model.truth().writers.keys().next().cloned().unwrap();
        it.perform(Drain("b")).await.unwrap();
        while it.objects().pods.values().any(|it| meta::uid(it) == pod) {
            it.model.sleep_ms(1).await;
        }
        let last = it.model.truth().rows.len();
        it.perform(PowerOff("b")).await.unwrap();
        it.expect_within(2 * MINUTE, "the failover", || it.runs_on("a")).await;
        let truth = it.model.truth();
        assert!(truth.has_row(truth.running(CLAIM).unwrap().1, last));
    });
}

#[test]
fn drain_whose_last_copy_fails_says_so() {
    play(&[(Begin(BusyPods), 10), (Fill("a", None), 0), (Drain("b"), 0)], async |it| {
        it.expect_within(MINUTE, "an Event", || it.count_events("StandbyBehind", CLAIM) > 0).await;
    });
}

fn sweep(seeds: Range<u64>) -> BTreeSet<String> {
    let (mut coverage, mut failures) = (BTreeSet::new(), Vec::<String>::new());
    for seed in seeds {
        let report = run(seed, (), standby_sequence);
        if let Some(failure) = &report.failure {
            let text = if failures.is_empty() { report.describe() } else { failure.clone() };
            failures.push(format!("{text}\n    {SEED_VARIABLE}={seed} cargo test -p kactor-sim-volumes standby_seeds_pass"));
        }
        coverage.extend(report.coverage);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    coverage
}

#[test]
fn standby_seeds_pass() {
    let chosen: Option<u64> = std::env::var(SEED_VARIABLE).ok().map(|it| it.parse().unwrap());
    sweep(chosen.map_or(0..3, |it| it..it + 1));
}

fn covering_sweep(seeds: Range<u64>) {
    let coverage = sweep(seeds);
    for wanted in [
        "start after a failover",
        "guard kills a pod",
        "restart after a lease",
        "freeze for a standby",
        "VolumeMoved",
        "VolumeMoveFailed",
    ] {
        assert!(coverage.contains(wanted), "no seed has reached {wanted:?}");
    }
}

#[test]
fn sweep_from_0() {
    covering_sweep(0..250);
}

#[test]
fn sweep_from_250() {
    covering_sweep(250..1000);
}

#[test]
fn sweep_from_1000() {
    covering_sweep(1000..2000);
}
