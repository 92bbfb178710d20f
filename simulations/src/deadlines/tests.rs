//! Tests of the deadlines, with a cluster in which w1 is lost after ten seconds and nobody notices.

use std::collections::BTreeSet;

use kactor_json::json;
use kactor_protocol::Timestamp;

use super::*;
use crate::faults::WebhookFault;
use crate::situation::{HostSituation, Process};

fn id(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn situation(second: u64) -> Situation {
    let host = |name: &str| {
        let is_lost = name == "w1" && second >= 10;
        let controls = ["c1", "c2"].into_iter().filter(|it| *it != name && !is_lost);
        let situation = HostSituation {
            is_control: name.starts_with('c'),
            process: if is_lost { Process::PoweredOff } else { Process::Running },
            is_shutting_down: false,
            is_isolated: false,
            partitioned_from: BTreeSet::new(),
            links: controls.map(id).collect(),
            certificate: (Timestamp(0), Timestamp(u64::MAX)),
            feature_level: 1,
            last_snapshot_at: Some(Timestamp(u64::MAX / 2)),
        };
        (id(name), situation)
    };
    Situation {
        at: Duration::from_secs(second),
        hosts: ["c1", "c2", "w1"].map(host).into(),
        leader: Some(id("c1")),
        has_healthy_majority: true,
        feature_level: Some(1),
        mounted_volumes: Default::default(),
        faults: Default::default(),
    }
}

/// Returns the second at which the invariant is violated.
fn violated_at(name: &str, report: Option<&str>, change: fn(u64, &mut Situation)) -> Option<u64> {
    let mut deadlines = Deadlines::default();
    let node = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    deadlines.facts.nodes.insert("w1".to_owned(), node);
    (0..400).find(|second| {
        let mut situation = situation(*second);
        change(*second, &mut situation);
        deadlines.on_situation(situation);
        deadlines.on_status(&[(id("c1"), report.map(str::to_owned))].into());
        deadlines.breaches.contains_key(name)
    })
}

#[test]
fn time_counts_only_while_one_leader_can_commit() {
    type Change = fn(u64, &mut Situation);
    let cases: [(&str, Change, Option<u64>); 7] = [
        ("no other fault", |_, _| {}, Some(81)),
        (
            "the lease keeps lapsing",
            |at, it| it.leader.take_if(|_| at % 15 < 2).map_or((), drop),
            Some(83),
        ),
        (
            "a new leader",
            |at, it| it.leader = Some(id(if at < 75 { "c1" } else { "c2" })),
            Some(85),
        ),
        (
            "an outage",
            |at, it| it.leader.take_if(|_| (20..40).contains(&at)).map_or((), drop),
            Some(111),
        ),
        ("no quorum", |_, it| it.leader = None, None),
        ("a slow network", |_, it| it.faults.network_delay = Duration::from_secs(1), Some(93)),
        (
            "another resource's webhook",
            |_, it| it.faults.webhooks = [("jobs".into(), WebhookFault::Fails)].into(),
            Some(81),
        ),
    ];
    for (case, change, expected) in cases {
        assert_eq!(violated_at("not-ready-in-time", None, change), expected, "{case}");
    }
}

#[test]
fn run_waits_for_a_late_debt_once_its_excuse_has_ended() {
    let mut deadlines = Deadlines::default();
    let first_awaited = (0..400).find(|second| {
        let mut situation = situation(*second);
        situation.hosts.values_mut().for_each(|it| it.last_snapshot_at = None);
        situation.faults.is_bucket_down = *second < 200;
        deadlines.on_situation(situation);
        deadlines.awaits("snapshots-in-time")
    });
    assert_eq!(first_awaited, Some(200));
    assert!(!deadlines.breaches.contains_key("snapshots-in-time"));
}

#[test]
fn only_a_healthy_majority_owes_a_leader() {
    let leaderless = |at: u64, it: &mut Situation| it.leader.take_if(|_| at >= 20).map_or((), drop);
    assert_eq!(violated_at("leader-in-time", None, leaderless), Some(31));
    let split = |_, it: &mut Situation| (it.leader, it.has_healthy_majority) = (None, false);
    assert_eq!(violated_at("leader-in-time", None, split), None);
}

#[test]
fn status_must_agree_with_the_facts() {
    let (reports, is_quiet) = ("status-reports-delays", "status-quiet-when-healthy");
    assert_eq!(violated_at(reports, None, |_, _| {}), Some(26));
    assert_eq!(violated_at(reports, Some("w1 is down"), |_, _| {}), None);
    let healthy = |_, it: &mut Situation| it.hosts = situation(0).hosts;
    assert_eq!(violated_at(is_quiet, Some("w1 is down"), healthy), Some(21));
    assert_eq!(violated_at(is_quiet, None, healthy), None);
}
