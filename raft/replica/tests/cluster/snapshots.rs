//! Tests that a replica too far behind for log replication receives a snapshot.

use std::rc::Rc;

use kactor_protocol::ids::ReplicaId;
use kactor_replica::BootstrapMode;

use crate::cluster::harness::{ReplicaCluster, host_of, run};

/// Writes through replica `id` until the start of its journal is purged.
async fn write_until_purged(cluster: &Rc<ReplicaCluster>, id: u64, n: usize) {
    for nth in 0..n {
        let body = vec![b'a' + (nth % 20) as u8; 20_000];
        cluster.write(id, &format!("f{nth}"), &body).await.unwrap();
    }
    cluster.replica(id).checkpoint().await.unwrap();
    let is_purged = || cluster.store(id).status().journal_segments <= 3;
    cluster.wait_until("the journal is purged", is_purged).await;
}

#[test]
fn learner_joins_by_snapshot_and_keeps_replicating() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
        write_until_purged(&cluster, 1, 150).await;
        let members = cluster.replica(1).members();
        for id in [2, 3] {
            cluster.bootstrap(id, BootstrapMode::Joining).await;
            members.add_learner(ReplicaId(id), &host_of(id)).await.unwrap();
        }
        cluster
            .wait_until("the learners have caught up", || {
                [2, 3].iter().all(|id| cluster.body(*id, "f149").is_some())
            })
            .await;
        let installed = cluster.store(2).status().checkpoint.index;
        assert!(installed.is_some(), "the snapshot was installed durably");
        cluster.set_voters(1, [1, 2, 3]).await;
        cluster.write(3, "later", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        cluster.crash(1).await;
        cluster.wait_for_leader(&[2, 3]).await;
        cluster.write(2, "latest", b"1").await.unwrap();
    });
}

#[test]
fn lagging_replica_catches_up_under_write_load() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        cluster.crash(3).await;
        write_until_purged(&cluster, 1, 150).await;
        cluster.restart(3).await;
        for nth in 0..50 {
            cluster.write(2, &format!("g{nth}"), b"1").await.unwrap();
        }
        cluster
            .wait_until("replica 3 has the last write", || cluster.body(3, "g49").is_some())
            .await;
        cluster.assert_converged(&[1, 2, 3]).await;
        assert!(cluster.is_leader(1), "the snapshot must not delay heartbeats");
    });
}

#[test]
fn interrupted_transfer_never_installs_partial_snapshot() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        cluster.crash(3).await;
        write_until_purged(&cluster, 1, 300).await;
        cluster.restart(3).await;
        for _ in 0..5 {
            // The snapshot has about twenty chunks.
            let target_frames = cluster.net.n_frames() + 8;
            cluster
                .wait_until("some chunks are sent", || cluster.net.n_frames() >= target_frames)
                .await;
            cluster.net.partition_pair(&host_of(1), &host_of(3));
            cluster.world.sleep(std::time::Duration::from_millis(300)).await;
            let n_objects = cluster.store(3).shared_state().read().n_objects();
            assert!(
                n_objects == 0 || n_objects >= 300,
                "a partial snapshot with {n_objects} objects was installed"
            );
            cluster.net.heal();
        }
        cluster
            .wait_until("replica 3 has the last write", || cluster.body(3, "f299").is_some())
            .await;
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        cluster.write(leader, "later", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}
