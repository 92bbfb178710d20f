//! Tests that a replica with a rolled-back disk neither votes twice nor causes acknowledged writes to be lost.
//!
//! Each replica counts its boots (process starts) on disk and announces the count. Peers persist and confirm it, so
//! they notice when it goes backwards.

use std::rc::Rc;
use std::time::Duration;

use kactor_protocol::Message;
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::AnnounceBoot;
use kactor_replica::BootstrapMode;

use crate::cluster::harness::{DiskCopy, ReplicaCluster, host_of, run};
use crate::cluster::interceptor::Interception;

/// Many election timeouts: long enough for any possible election to finish.
const ELECTION_WAIT: Duration = Duration::from_secs(20);

/// Copies the host's disk, then restarts the host so that all peers record a later boot (process start).
async fn copy_and_reboot(cluster: &Rc<ReplicaCluster>, id: u64) -> DiskCopy {
    let copy = cluster.copy_disk(id);
    cluster.crash(id).await;
    cluster.restart(id).await;
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|it| *it != id).collect();
    let leader = cluster.wait_for_leader(&others).await;
    cluster.write(leader, &format!("after-boot-{id}"), b"1").await.unwrap();
    cluster.assert_converged(&[1, 2, 3]).await;
    copy
}

/// Whether the replica has learned of its rollback and stopped participating in Raft.
fn is_retired(cluster: &Rc<ReplicaCluster>, id: u64) -> bool {
    cluster.replica(id).retirement_reason().is_some()
}

/// Replicas 1 and 3 acknowledge a write. Then 3's disk is rolled back and 1 is partitioned, so 2 and 3 form a majority
/// without the write.
async fn roll_back_acknowledged_write(cluster: &Rc<ReplicaCluster>, copy: &DiskCopy) {
    cluster.net.isolate(&host_of(2));
    cluster.write(1, "kept", b"1").await.unwrap();
    cluster.net.isolate(&host_of(1));
    cluster.roll_back(3, copy).await;
    cluster.net.heal();
    cluster.net.partition_pair(&host_of(1), &host_of(2));
    cluster.net.partition_pair(&host_of(1), &host_of(3));
    cluster.restart(3).await;
    cluster.world.sleep(ELECTION_WAIT).await;
}

/// Shows why the boot counter is needed: without it, the write is lost.
#[test]
fn rollback_loses_write_without_boot_counter() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        let copy = copy_and_reboot(&cluster, 3).await;
        cluster.crash(2).await;
        cluster.erase_peer_boots(2).await;
        cluster.restart(2).await;
        cluster.assert_converged(&[1, 2, 3]).await;
        roll_back_acknowledged_write(&cluster, &copy).await;
        let leader = cluster.wait_for_leader(&[2, 3]).await;
        assert_eq!(cluster.body(leader, "kept"), None);
    });
}

#[test]
fn rollback_does_not_lose_acknowledged_write() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        let copy = copy_and_reboot(&cluster, 3).await;
        roll_back_acknowledged_write(&cluster, &copy).await;
        assert!(
            !cluster.is_leader(2) && !cluster.is_leader(3),
            "a replica without the write was elected"
        );
        assert!(is_retired(&cluster, 3));
        cluster.net.heal();
        let leader = cluster.wait_for_leader(&[1, 2]).await;
        cluster.write(leader, "later", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        assert!(cluster.body(leader, "kept").is_some(), "the acknowledged write must survive");
        assert_eq!(cluster.body(3, "later"), None, "the retired replica receives no entries");
        let problem = cluster.store(2).status().problem.unwrap(); // Replica 2 received the boot announcement of replica 3.
        assert!(
            problem.contains("replica 3 on h3") && problem.contains("rolled back"),
            "{problem}"
        );
        // The host can rejoin as a new replica.
        cluster.set_voters(leader, [1, 2]).await;
        let members = cluster.replica(leader).members();
        members.remove_learner(ReplicaId(3)).await.unwrap();
        cluster.wipe(3).await;
        cluster.bootstrap(4, BootstrapMode::Joining).await;
        members.add_learner(ReplicaId(4), &host_of(4)).await.unwrap();
        cluster.wait_until("replica 4 has caught up", || cluster.body(4, "later").is_some()).await;
        let is_healthy = || cluster.store(leader).status().problem.is_none();
        cluster.wait_until("no problem is reported", is_healthy).await;
    });
}

/// Restarts replica 3 more often than it had started before its rollback.
async fn restart_repeatedly(cluster: &Rc<ReplicaCluster>) {
    for _ in 0..4 {
        cluster.crash(3).await;
        cluster.restart(3).await;
        cluster.world.sleep(Duration::from_secs(3)).await;
    }
}

async fn assert_write_survives(cluster: &Rc<ReplicaCluster>) {
    cluster.world.sleep(ELECTION_WAIT).await;
    assert!(
        !cluster.is_leader(2) && !cluster.is_leader(3),
        "a replica without the write was elected"
    );
    assert!(is_retired(cluster, 3));
    cluster.net.heal();
    let leader = cluster.wait_for_leader(&[1, 2]).await;
    assert!(cluster.body(leader, "kept").is_some(), "the acknowledged write must survive");
}

#[test]
fn retirement_survives_restarts() {
    run(7, |cluster| async move {
        cluster.start_three().await;
        let copy = copy_and_reboot(&cluster, 3).await;
        roll_back_acknowledged_write(&cluster, &copy).await;
        restart_repeatedly(&cluster).await;
        assert_write_survives(&cluster).await;
    });
}

#[test]
fn peers_of_0_2_detect_a_rollback() {
    run(7, |cluster| async move {
        cluster.interceptor.on(|_, _: &AnnounceBoot| {
            Interception::Reject(Rejection::Unsupported {
                message: AnnounceBoot::ID,
                theirs: 1,
                ours: 1,
            })
        });
        cluster.start_three().await;
        let copy = copy_and_reboot(&cluster, 3).await;
        roll_back_acknowledged_write(&cluster, &copy).await;
        assert_write_survives(&cluster).await;
    });
}

#[test]
fn restarts_that_no_peer_sees_do_not_hide_a_rollback() {
    run(8, |cluster| async move {
        cluster.start_three().await;
        let copy = copy_and_reboot(&cluster, 3).await;
        cluster.net.isolate(&host_of(2));
        cluster.write(1, "kept", b"1").await.unwrap();
        cluster.net.isolate(&host_of(1));
        cluster.roll_back(3, &copy).await;
        cluster.restart(3).await;
        restart_repeatedly(&cluster).await;
        cluster.net.heal();
        cluster.net.isolate(&host_of(1));
        assert_write_survives(&cluster).await;
    });
}

/// Only the leader's memory shows this loss, and the second rollback erases the replica's own record of it.
#[test]
fn leader_remembers_lost_entries_after_its_own_restart() {
    run(9, |cluster| async move {
        cluster.start_three().await;
        let copy = cluster.copy_disk(3);
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        for _ in 0..2 {
            cluster.roll_back(3, &copy).await;
            cluster.restart(3).await;
            cluster.wait_until("the rollback is detected", || is_retired(&cluster, 3)).await;
            cluster.crash(2).await;
            cluster.crash(1).await;
            cluster.restart(1).await;
        }
    });
}

#[test]
fn power_cut_at_any_time_during_a_start_retires_no_replica() {
    run(10, |cluster| async move {
        cluster.start_three().await;
        for id in [1, 2, 3] {
            cluster.host(id).disk().set_sync_time(Duration::from_millis(7));
        }
        for ms in (0..200).step_by(5) {
            for id in [1, 2, 3] {
                cluster.crash(id).await;
            }
            for id in [1, 2, 3] {
                cluster.restart(id).await;
            }
            cluster.world.sleep(Duration::from_millis(ms)).await;
        }
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        cluster.write(leader, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}

#[test]
fn rolled_back_replica_does_not_vote_twice_in_a_term() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        let copies =
            [(2, copy_and_reboot(&cluster, 2).await), (3, copy_and_reboot(&cluster, 3).await)];
        cluster.net.isolate(&host_of(1));
        let leader = cluster.wait_for_leader(&[2, 3]).await;
        let term = cluster.store(leader).status().term;
        let (voter, copy) = copies.iter().find(|it| it.0 != leader).unwrap();
        // Roll back the voter's disk so that it forgets its vote, and partition the leader that it voted for.
        cluster.roll_back(*voter, copy).await;
        cluster.net.heal();
        for other in [1, *voter] {
            cluster.net.partition_pair(&host_of(leader), &host_of(other));
        }
        cluster.restart(*voter).await;
        cluster.world.sleep(ELECTION_WAIT).await;
        assert!(
            !cluster.is_leader(1) && !cluster.is_leader(*voter),
            "two leaders since term {term}"
        );
        cluster.net.heal();
        let leader = cluster.wait_for_leader(&[1, leader]).await;
        cluster.write(leader, "later", b"1").await.unwrap();
    });
}

#[test]
fn leader_detects_rollback_within_one_boot() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        let copy = cluster.copy_disk(3);
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        cluster.roll_back(3, &copy).await;
        cluster.restart(3).await;
        cluster.wait_until("the rollback is detected", || is_retired(&cluster, 3)).await;
        cluster.write(1, "b", b"1").await.unwrap();
        assert!(cluster.is_leader(1));
    });
}

/// The only voter needs no peer to catch up, so it may do so before a learner reports the rollback.
#[test]
fn only_voter_stops_serving_its_store_once_a_learner_reports_its_rollback() {
    run(7, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.bootstrap(2, BootstrapMode::Joining).await;
        cluster.replica(1).members().add_learner(ReplicaId(2), &host_of(2)).await.unwrap();
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        let copy = cluster.copy_disk(1);
        cluster.crash(1).await;
        cluster.restart(1).await;
        cluster.write(1, "a", b"2").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        cluster.net.isolate(&host_of(2));
        cluster.roll_back(1, &copy).await;
        cluster.restart(1).await;
        cluster.store(1).read_index(cluster.deadline(1, 30)).await.unwrap();
        assert!(cluster.store(1).has_caught_up());
        cluster.net.heal();
        cluster.wait_until("the rollback is detected", || is_retired(&cluster, 1)).await;
        assert!(!cluster.store(1).has_caught_up());
        assert!(cluster.store(1).read_index(cluster.deadline(1, 30)).await.is_err());
    });
}

#[test]
fn learner_keeps_its_state_if_the_rolled_back_voter_starts_twice() {
    run(7, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.bootstrap(2, BootstrapMode::Joining).await;
        cluster.replica(1).members().add_learner(ReplicaId(2), &host_of(2)).await.unwrap();
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        let copy = cluster.copy_disk(1);
        for name in ["kept", "b", "c"] {
            cluster.write(1, name, b"1").await.unwrap();
        }
        cluster.assert_converged(&[1, 2]).await;
        cluster.net.isolate(&host_of(2));
        cluster.roll_back(1, &copy).await;
        cluster.restart(1).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.write(1, "other", b"1").await.unwrap();
        cluster.crash(1).await;
        cluster.restart(1).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.net.heal();
        for id in [1, 2] {
            let problem = || cluster.store(id).status().problem.unwrap_or_default();
            cluster
                .wait_until("the rollback is reported", || problem().contains("rolled back"))
                .await;
        }
        assert!(cluster.body(2, "kept").is_some() && cluster.body(2, "other").is_none());

        // A restarted learner has applied only its last checkpoint, which does not show the conflict.
        cluster.crash(2).await;
        cluster.crash(1).await;
        cluster.restart(2).await;
        let problem = |id| cluster.store(id).status().problem.unwrap_or_default();
        cluster.wait_until("the learner remembers", || problem(2).contains("rolled back")).await;
        cluster.restart(1).await;
        cluster.wait_until("the voter is told", || problem(1).contains("rolled back")).await;
        assert!(cluster.body(2, "other").is_none());
    });
}

#[test]
fn learner_detects_rollback_of_the_only_voter_within_one_boot() {
    run(7, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.bootstrap(2, BootstrapMode::Joining).await;
        cluster.replica(1).members().add_learner(ReplicaId(2), &host_of(2)).await.unwrap();
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        let copy = cluster.copy_disk(1);
        for name in ["kept", "b", "c"] {
            cluster.write(1, name, b"1").await.unwrap();
        }
        cluster.assert_converged(&[1, 2]).await;
        cluster.roll_back(1, &copy).await;
        cluster.restart(1).await;
        cluster.wait_until("the rollback is detected", || is_retired(&cluster, 1)).await;
        assert!(cluster.body(2, "kept").is_some(), "the acknowledged write must survive");
    });
}

/// The boot check must not require all hosts to be up.
#[test]
fn full_restart_needs_only_a_majority() {
    run(4, |cluster| async move {
        cluster.start_three().await;
        for round in 0..3 {
            for id in [1, 2, 3] {
                cluster.crash(id).await;
            }
            let restarted: &[u64] = if round == 2 { &[2, 3] } else { &[1, 2, 3] };
            for id in restarted {
                cluster.restart(*id).await;
            }
            let leader = cluster.wait_for_leader(restarted).await;
            cluster.write(leader, &format!("a{round}"), b"1").await.unwrap();
            cluster.assert_converged(restarted).await;
            assert!(!restarted.iter().any(|id| is_retired(&cluster, *id)));
        }
    });
}

/// A boot is confirmed only after it has been persisted.
#[test]
fn replica_fails_without_confirming_boot_it_cannot_persist() {
    run(5, |cluster| async move {
        cluster.start_three().await;
        cluster.crash(3).await;
        cluster.net.partition_pair(&host_of(1), &host_of(2));
        let recorded_boots = cluster.boots(2).peer_boots;
        cluster.host(2).disk().fail_syncs(1);
        cluster.restart(3).await;
        let error = cluster.replica(2).failed().await.to_string();
        assert!(error.contains("boots"), "{error}");
        assert_eq!(cluster.boots(2).peer_boots, recorded_boots);
        cluster.crash(2).await;
        cluster.restart(2).await;
        cluster.net.heal();
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}

#[test]
fn boot_is_confirmed_once_disk_has_space() {
    run(6, |cluster| async move {
        cluster.start_three().await;
        let recorded_boot = || cluster.boots(2).peer_boots.get(&3).map_or(0, |it| it.number);
        let before = recorded_boot();
        cluster.crash(3).await;
        cluster.net.partition_pair(&host_of(1), &host_of(2));
        cluster.host(2).disk().set_free_bytes(Some(0));
        cluster.restart(3).await;
        cluster.world.sleep(ELECTION_WAIT).await;
        assert_eq!(recorded_boot(), before);
        cluster.host(2).disk().set_free_bytes(None);
        cluster.wait_until("the boot is persisted", || recorded_boot() > before).await;
        cluster.net.heal();
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}
