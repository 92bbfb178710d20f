//! Table-driven tests of membership decisions.
//!
//! Each line is a member or host: `1 a voter`, `2 b learner lag=900 silent=5s` (`silent` is the time since its last
//! response; `silent=ever` means that it never responded), or `- c control replica=3` (a registered host that is not a
//! Raft member). The first line is the leader. Attributes: `leaving`; `no-record` (no host record for this replica);
//! `level=N` (its feature level); `cluster=ID`; `min-level=N` (the minimum feature level for joining); `unreadable` (a
//! newer kactor wrote the record); `next=ROLE` (its role is changing); `cordoned`; `shutting-down`; `nat`; `pending`.

use kactor_protocol::Timestamp;

use super::*;
use crate::host::{KeyHash, NO_PORT};
use crate::unreadable::UnreadableError;

const LAST_INDEX: u64 = 10_000;

pub(crate) struct MembershipFixture {
    pub hosts: Hosts,
    unreadable: UnreadableHosts,
    maintenance: BTreeMap<HostId, Maintenance>,
    pub members: MembershipState,
    leader: ReplicaId,
    min_host_level: u32,
}

fn record(role: HostRole, replica: Option<u64>) -> HostRecord {
    HostRecord {
        key_hash: KeyHash([0; 32]),
        role,
        replica: replica.map(ReplicaId),
        cluster: "current".into(),
        address: ([192, 0, 2, 1], 6443).into(),
        version: "0.1.0".into(),
        feature_level: 1,
        joined_at: Timestamp(0),
        started_at: Timestamp(0),
        leaving: false,
        is_pending: false,
        next_role: None,
    }
}

pub(crate) fn parse_cluster(text: &str) -> MembershipFixture {
    let mut maintenance = BTreeMap::new();
    let (mut hosts, mut unreadable) = (Hosts::new(), UnreadableHosts::new());
    let mut members =
        MembershipState { is_committed: true, last_index: LAST_INDEX, ..Default::default() };
    let (mut voters, mut leader, mut min_host_level) = (BTreeSet::new(), None, 0);
    for line in text.lines().map(str::trim).filter(|it| !it.is_empty()) {
        let attributes: Vec<&str> = line.split_whitespace().collect();
        let value = |name: &str| attributes.iter().find_map(|it| it.strip_prefix(name));
        let number = |name: &str| value(name).map(|it| it.trim_end_matches('s').parse().unwrap());
        min_host_level = min_host_level.max(number("min-level=").unwrap_or(0) as u32);
        let host = HostId::new(attributes[1]).unwrap();
        let id: Option<u64> = attributes[0].parse().ok();
        let role = if attributes[2] == "worker" { HostRole::Worker } else { HostRole::Control };
        let mut host_record = record(role, id.or_else(|| number("replica=")));
        host_record.leaving = attributes.contains(&"leaving");
        host_record.cluster = value("cluster=").unwrap_or("current").to_owned();
        host_record.feature_level = number("level=").unwrap_or(1) as u32;
        host_record.is_pending = attributes.contains(&"pending");
        host_record.next_role = value("next=").map(|it| serde_json::from_value(it.into()).unwrap());
        if attributes.contains(&"nat") {
            host_record.address.set_port(NO_PORT);
        }
        for (name, state) in
            [("cordoned", Maintenance::Cordoned), ("shutting-down", Maintenance::ShuttingDown)]
        {
            maintenance.extend(attributes.contains(&name).then(|| (host.clone(), state)));
        }
        if attributes.contains(&"unreadable") {
            unreadable.insert(
                host.clone(),
                UnreadableError::newer_format(format!("{host}'s record"), (2, 1), b"{}"),
            );
        }
        if !attributes.contains(&"no-record") {
            hosts.insert(host.clone(), host_record);
        }
        let Some(id) = id.map(ReplicaId) else { continue };
        leader = leader.or(Some(id));
        members.hosts.insert(id, host);
        if attributes[2] == "voter" {
            voters.insert(id);
        }
        let since_last_ack = match value("silent=") {
            Some("ever") => None,
            _ => Some(Duration::from_secs(number("silent=").unwrap_or(0))),
        };
        let matched_index = LAST_INDEX - number("lag=").unwrap_or(0);
        members.progress.insert(id, MemberProgress { matched_index, since_last_ack });
    }
    members.voters = vec![voters];
    let leader = leader.unwrap();
    MembershipFixture { hosts, unreadable, maintenance, members, leader, min_host_level }
}

impl MembershipFixture {
    fn decide(&self, leader_seconds: u64) -> Option<MembershipChange> {
        decide_membership_change(self.input(leader_seconds))
    }

    fn input(&self, leader_seconds: u64) -> MembershipInput<'_> {
        MembershipInput {
            hosts: &self.hosts,
            unreadable: &self.unreadable,
            members: &self.members,
            leader: self.leader,
            leader_duration: Duration::from_secs(leader_seconds),
            feature_level: 1,
            min_host_level: self.min_host_level,
            cluster: "current",
            maintenance: &self.maintenance,
            is_tolerance_expected: false,
        }
    }
}

#[track_caller]
fn check(text: &str, expected: &str) {
    let step = parse_cluster(text).decide(3600);
    assert_eq!(step.map_or("nothing".to_owned(), |it| it.to_string()), expected, "{text}");
}

#[test]
fn adds_control_host_as_learner_but_not_worker() {
    check("1 a voter", "nothing");
    check("1 a voter\n- b control replica=2", "adding replica 2 on b as a learner");
    check("1 a voter\n- w worker", "nothing");
}

#[test]
fn promotes_second_host_only_with_third() {
    check("1 a voter\n2 b learner", "nothing");
    check("1 a voter\n2 b learner\n3 c learner lag=513", "nothing");
    check("1 a voter\n2 b learner\n3 c learner silent=3s", "nothing");
    check("1 a voter\n2 b learner\n3 c learner silent=ever", "nothing");
    check(
        "1 a voter\n2 b learner\n3 c learner lag=512",
        "changing voters to 1, 2, 3: 3 hosts have caught up",
    );
}

#[test]
fn grows_to_five_voters_and_no_further() {
    let three = "1 a voter\n2 b voter\n3 c voter\n";
    check(&format!("{three}4 d learner"), "nothing");
    check(
        &format!("{three}4 d learner\n5 e learner"),
        "changing voters to 1, 2, 3, 4, 5: 5 hosts have caught up",
    );
    let five = format!("{three}4 d voter\n5 e voter\n");
    check(&format!("{five}6 f learner\n7 g learner"), "nothing");
    let degraded = "1 a voter\n2 b voter silent=9s\n3 c voter\n4 d learner\n5 e learner";
    check(degraded, "nothing");
}

#[test]
fn replaces_voter_unreachable_for_ten_minutes() {
    let cluster = |b: &str, c: &str, d: &str| {
        format!("1 a voter\n2 b voter silent={b}\n3 c voter silent={c}\n4 d learner lag={d}")
    };
    let replaced = "changing voters to 1, 3, 4: replica 2 has not responded for 10 minutes";
    check(&cluster("600s", "0s", "0"), replaced);
    check(&cluster("599s", "0s", "0"), "nothing");
    check(&cluster("600s", "3s", "0"), "nothing");
    check(&cluster("600s", "0s", "9000"), "nothing");
    check("1 a voter\n2 b voter silent=900s\n3 c voter", "nothing");
}

#[test]
fn new_leader_waits_ten_minutes_for_unresponsive_voter() {
    let cluster = parse_cluster("1 a voter\n2 b voter silent=ever\n3 c voter\n4 d learner");
    assert_eq!(cluster.decide(599), None);
    assert!(matches!(cluster.decide(600), Some(MembershipChange::SetVoters { .. })));
}

#[test]
fn replaces_one_voter_at_a_time() {
    let both = "1 a voter\n2 b voter silent=900s\n3 c voter silent=900s\n4 d learner\n5 e learner";
    check(both, "nothing");
    let mut cluster = parse_cluster("1 a voter\n2 b voter silent=900s\n3 c voter\n4 d learner");
    cluster.members.is_committed = false;
    assert_eq!(cluster.decide(3600), None, "a change is in progress");
}

#[test]
fn interrupted_joint_consensus_is_completed() {
    let mut cluster = parse_cluster("1 a voter\n2 b learner\n3 c learner");
    cluster.members.voters.push([1, 2, 3].map(ReplicaId).into());
    let step = cluster.decide(0).unwrap().to_string();
    assert_eq!(step, "changing voters to 1, 2, 3: an earlier change was interrupted");
    cluster.members.is_committed = false;
    assert_eq!(cluster.decide(0), None, "its first step is in progress");
}

#[test]
fn removing_voter_keeps_odd_count() {
    check("1 a voter\n2 b voter\n3 c voter leaving", "changing voters to 1: replica 3 is leaving");
    check(
        "1 a voter\n2 b voter\n3 c voter leaving\n4 d learner",
        "changing voters to 1, 2, 4: replica 3 is leaving",
    );
    check("1 a voter\n2 b voter\n3 c voter leaving\n4 d learner lag=9000", "nothing");
    check(
        "1 a voter\n2 b voter\n3 c voter leaving\n4 d learner silent=60s",
        "changing voters to 1: replica 3 is leaving",
    );
    check("1 a voter\n2 b learner\n3 c learner leaving", "removing replica 3");
    check("1 a voter\n2 b learner\n- c control leaving replica=3", "c left");
    check("1 a voter\n- w worker leaving", "w left");
}

#[test]
fn leaving_leader_transfers_leadership_first() {
    check(
        "1 a voter leaving\n2 b voter lag=4\n3 c voter lag=2",
        "transferring leadership to replica 3: this host is leaving",
    );
    check("1 a voter leaving\n2 b voter silent=30s\n3 c voter silent=30s", "nothing");
    check(
        "1 a voter leaving\n2 b learner",
        "changing voters to 1, 2: the leader is leaving and needs a successor",
    );
    check(
        "1 a voter leaving\n2 b voter",
        "transferring leadership to replica 2: this host is leaving",
    );
    check("2 b voter\n1 a voter leaving", "changing voters to 2: replica 1 is leaving");
    check("1 a voter leaving", "nothing");
}

#[test]
fn rejoined_host_catches_up_before_old_replica_is_removed() {
    let mut cluster = parse_cluster("1 a voter\n2 b voter\n3 c voter silent=60s no-record");
    let host = HostId::new("c").unwrap();
    cluster.hosts.insert(host.clone(), record(HostRole::Control, Some(4)));
    let step = |cluster: &MembershipFixture| cluster.decide(3600).unwrap().to_string();
    assert_eq!(step(&cluster), "adding replica 4 on c as a learner");
    cluster.members.hosts.insert(ReplicaId(4), host);
    assert_eq!(cluster.decide(3600), None, "the three voters stay until the learner responds");
    let behind = MemberProgress { matched_index: 0, since_last_ack: Some(Duration::ZERO) };
    cluster.members.progress.insert(ReplicaId(4), behind);
    assert_eq!(cluster.decide(3600), None, "the learner must catch up first");
    let caught_up = MemberProgress { matched_index: LAST_INDEX, ..behind };
    cluster.members.progress.insert(ReplicaId(4), caught_up);
    assert_eq!(step(&cluster), "changing voters to 1, 2, 4: replica 3 is leaving");
    cluster.members.voters = vec![[1, 2, 4].map(ReplicaId).into()];
    assert_eq!(step(&cluster), "removing replica 3");
}

#[test]
fn keeps_records_from_before_restore_until_they_leave() {
    check("1 a voter\n- b control replica=2 cluster=before\n- w worker cluster=before", "nothing");
    check("1 a voter\n- b control replica=2 cluster=before leaving", "b left");
    // The restored host has a replica ID that another host had before.
    check("1 a voter\n- b control replica=1 cluster=before", "nothing");
    check("1 a voter\n- b control replica=1 cluster=before leaving", "b left");
    check("1 a voter\n- w worker cluster=before", "nothing");
    // The host rejoined with a new replica ID.
    check("1 a voter\n- b control replica=5", "adding replica 5 on b as a learner");
}

#[test]
fn leaves_member_with_unreadable_record_unchanged() {
    for record in ["unreadable no-record", "unreadable leaving", "unreadable cluster=elsewhere"] {
        check(&format!("1 a voter\n2 b voter\n3 c voter {record}"), "nothing");
        check(&format!("1 a voter\n2 b learner {record}"), "nothing");
        check(
            &format!("1 a voter\n2 b voter\n3 c voter silent=900s {record}\n4 d learner"),
            "nothing",
        );
    }
    check("1 a voter\n- b control replica=2 unreadable", "nothing");
    check("1 a voter\n- w worker leaving unreadable", "nothing");
    check("1 a voter level=2 min-level=2\n- w worker level=2 unreadable", "nothing");
    // Other members are still managed, and a leaving leader may transfer leadership to the member with the unreadable
    // record.
    check(
        "1 a voter\n2 b voter unreadable no-record\n3 c voter leaving\n4 d learner",
        "changing voters to 1, 2, 4: replica 3 is leaving",
    );
    check("1 a voter\n2 b voter unreadable\n3 c voter leaving", "nothing");
    check(
        "1 a voter leaving\n2 b voter unreadable no-record\n3 c voter unreadable no-record lag=9",
        "transferring leadership to replica 2: this host is leaving",
    );
}

#[test]
fn raises_feature_level_once_all_hosts_support_it() {
    check("1 a voter level=2\n2 b learner level=2\n- w worker level=1", "nothing");
    let ready = "1 a voter level=2 MIN\n2 b learner level=3\n- w worker level=2";
    check(&ready.replace("MIN", ""), "requiring feature level 2 of all hosts");
    check(&ready.replace("MIN", "min-level=3"), "requiring feature level 2 of all hosts");
    check(&ready.replace("MIN", "min-level=2"), "raising the feature level to 2");
    check("1 a voter level=2 min-level=2\n2 b learner level=2 no-record", "removing replica 2");
}

#[test]
fn older_host_lowers_minimum_level_again() {
    let older_joined = "1 a voter level=2 min-level=MIN\n- w worker level=1";
    check(&older_joined.replace("MIN", "2"), "requiring feature level 1 of all hosts");
    check(&older_joined.replace("MIN", "1"), "nothing");
}

/// Exhaustive for a small cluster: no step results in an even number of voters or an unresponsive majority.
#[test]
fn every_step_keeps_odd_responsive_quorum() {
    let states = [
        "voter",
        "voter silent=900s",
        "voter leaving",
        "learner",
        "learner lag=9000",
        "learner leaving",
        "learner silent=900s",
    ];
    let mut n_steps = 0;
    for b in states {
        for c in states {
            for d in states {
                for e in states {
                    let cluster =
                        parse_cluster(&format!("1 a voter\n2 b {b}\n3 c {c}\n4 d {d}\n5 e {e}"));
                    if cluster.members.voters[0].len().is_multiple_of(2) {
                        continue; // No step produces this state.
                    }
                    let Some(MembershipChange::SetVoters { voters, .. }) = cluster.decide(3600)
                    else {
                        continue;
                    };
                    n_steps += 1;
                    assert_eq!(voters.len() % 2, 1, "{b}, {c}, {d}, {e}: {voters:?}");
                    assert!(voters.contains(&cluster.leader), "{b}, {c}, {d}, {e}: {voters:?}");
                    let alive = voters.iter().filter(|it| {
                        let progress: &BTreeMap<_, _> = &cluster.members.progress;
                        progress[it].since_last_ack == Some(Duration::ZERO)
                    });
                    assert!(alive.count() * 2 > voters.len(), "{b}, {c}, {d}, {e}: {voters:?}");
                }
            }
        }
    }
    assert!(n_steps > 200, "{n_steps}");
}

#[test]
fn promoted_worker_takes_the_place_of_a_silent_voter_at_once() {
    let three = "1 a voter\n2 b voter\n3 c voter silent=9s\n";
    check(&format!("{three}4 d learner"), "nothing");
    check(
        &format!("{three}- d control replica=4 next=control"),
        "adding replica 4 on d as a learner",
    );
    check(&format!("{three}4 d learner next=control lag=900"), "nothing");
    check(
        &format!("{three}4 d learner next=control"),
        "changing voters to 1, 2, 4: replica 3 is not responding, and replica 4 was promoted",
    );
    check("1 a voter\n2 b voter\n3 c voter\n4 d learner next=control", "d is a control host");
}

#[test]
fn demoted_host_leaves_the_membership_before_its_role_changes() {
    check(
        "1 a voter next=worker\n2 b voter\n3 c voter lag=1",
        "transferring leadership to replica 2: this host is leaving",
    );
    check(
        "1 a voter\n2 b voter\n3 c voter next=worker\n4 d learner",
        "changing voters to 1, 2, 4: replica 3 is leaving",
    );
    check("1 a voter\n2 b learner next=worker", "removing replica 2");
    check("1 a voter\n- b control replica=2 next=worker", "making b a worker");
    check("1 a voter\n- b worker next=worker", "nothing");
}

#[test]
fn keys_go_only_to_a_host_that_was_promoted_in_this_cluster() {
    for (line, is_assigned) in [
        ("- b worker", false),
        ("2 b learner silent=ever", false),
        ("2 b learner silent=ever next=control", true),
        ("2 b learner silent=ever next=control leaving", false),
        ("- b control replica=2 next=control cluster=old", false),
        ("2 b learner next=control lag=900", false),
        ("2 b learner silent=ever next=worker", false),
        ("- b worker next=worker", true),
    ] {
        let hosts = hosts_to_assign(parse_cluster(&format!("1 a voter\n{line}")).input(60));
        assert_eq!(!hosts.is_empty(), is_assigned, "{line}");
    }
}

#[test]
fn leader_hands_over_to_a_voter_that_stays_up_longer() {
    let to = |id| format!("transferring leadership to replica {id}: this host is about to go down");
    check("1 a voter cordoned\n2 b voter cordoned\n3 c voter", &to(3));
    check("1 a voter cordoned\n2 b voter silent=1s\n3 c voter", &to(3));
    check("1 a voter shutting-down\n2 b voter shutting-down\n3 c voter cordoned", &to(3));
    check("1 a voter cordoned\n2 b voter cordoned\n3 c voter cordoned", "nothing");
    check("1 a voter cordoned\n2 b learner", "nothing");
    check("1 a voter\n2 b voter cordoned\n3 c voter", "nothing");
}

#[test]
fn tolerance_is_recorded_before_a_voter_is_removed() {
    let fixture = parse_cluster("1 a voter\n2 b voter\n3 c voter leaving");
    let input = MembershipInput { feature_level: LEVEL_0_4, ..fixture.input(60) };
    assert_eq!(decide_membership_change(input), Some(MembershipChange::ExpectTolerance));
    let recorded = MembershipInput { is_tolerance_expected: true, ..input };
    assert!(matches!(decide_membership_change(recorded), Some(MembershipChange::SetVoters { .. })));
}
