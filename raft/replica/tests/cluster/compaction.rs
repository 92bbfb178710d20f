//! Tests that the store stays bounded under bursts: the MVCC history is compacted, the last writes are checkpointed,
//! and a backlog of expired objects is deleted promptly.

use std::time::Duration;

use kactor_protocol::store::{Precondition, Propose, Write};
use kactor_replica::{BootstrapMode, CHECKPOINT_BYTES};
use kactor_store::CompactionPolicy;

use crate::cluster::harness::{put, run};

#[test]
fn burst_of_updates_is_compacted_before_the_next_maintenance_run() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        let limit = CompactionPolicy::default().history_bytes_max;
        let history_bytes = || cluster.store(1).shared_state().read().history_bytes();
        let (mut body, mut peak_bytes) = (vec![b'a'; 200_000], 0);
        for nth in 0..7 * limit / 2 / body.len() as u64 {
            body[..8].copy_from_slice(&nth.to_le_bytes()); // An unchanged value is not stored.
            cluster.write(1, "large", &body).await.unwrap();
            peak_bytes = peak_bytes.max(history_bytes());
        }
        assert!(cluster.world.now() < Duration::from_secs(5), "the maintenance loop has run");
        assert!(peak_bytes <= 2 * limit + CHECKPOINT_BYTES, "{peak_bytes} bytes of history");
        let left_bytes = history_bytes();
        assert!(left_bytes > limit * 3 / 4, "only {left_bytes} bytes are left for slow watchers");
    });
}

#[test]
fn writes_after_the_last_checkpoint_of_a_burst_are_checkpointed() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        cluster.replica(1).checkpoint().await.unwrap();
        for name in ["a", "b", "c"] {
            cluster.write(1, name, &vec![b'a'; 200_000]).await.unwrap();
        }
        cluster.world.sleep(Duration::from_secs(1)).await;
        let pending_bytes = || cluster.store(1).status().checkpoint.pending_bytes;
        assert!(pending_bytes() > 0, "the writes themselves triggered a checkpoint");
        cluster.wait_until("the last writes are checkpointed", || pending_bytes() == 0).await;
    });
}

#[test]
fn backlog_of_expired_objects_is_deleted_before_the_next_maintenance_run() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_for_leader(&[1]).await;
        let (store, ttl) = (cluster.store(1), Duration::from_secs(30));
        let expiry = store.env().wall().plus(ttl);
        let n_objects = || store.shared_state().read().n_objects();
        let n_before = n_objects();
        for transaction in 0..50 {
            let expiring_put = |nth| {
                let mut write = put(&format!("e{transaction}-{nth}"), Precondition::None, b"1");
                if let Write::Put { expires_at, .. } = &mut write {
                    *expires_at = Some(expiry);
                }
                write
            };
            let writes = (0..100).map(expiring_put).collect();
            let proposal = Propose { writes, ..Propose::single_write(expiring_put(0)) };
            store.propose(proposal, cluster.deadline(1, 5)).await.unwrap();
        }
        assert_eq!(n_objects(), n_before + 5000);
        cluster.world.sleep(ttl + Duration::from_secs(5)).await;
        assert_eq!(n_objects(), n_before);
    });
}
