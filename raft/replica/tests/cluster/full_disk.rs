//! Tests that a host accepts writes again once its full disk has space, however it was freed.

use std::time::Duration;

use kactor_protocol::store::{Precondition, Propose, Write};
use kactor_replica::BootstrapMode;
use kactor_store::WriteState;

use crate::cluster::harness::{key, run};

/// Builds deletions with long names, so that a few of them fill half a journal (WAL) segment.
fn deletions(nth: usize) -> Propose {
    let delete = |it| {
        let key = key(&format!("{}-{nth}-{it}", "x".repeat(200)));
        Write::Delete { key, precondition: Precondition::None }
    };
    Propose { writes: (0..100).map(delete).collect(), ..Propose::single_write(delete(100)) }
}

/// A checkpoint waits for space while no segment can be allocated. The segment that it then recycles must clear the
/// disk-full condition.
#[test]
fn recycled_segment_clears_disk_full_state() {
    for nth in 0..10 {
        run(nth, |cluster| async move {
            cluster.bootstrap(1, BootstrapMode::NewCluster).await;
            cluster.wait_until("host 1 is the leader", || cluster.is_leader(1)).await;
            for nth in 0..40 {
                cluster.write(1, &format!("a{nth}"), &[b'x'; 20_000]).await.unwrap();
            }
            let store = cluster.store(1);
            assert!(
                store.status().journal_segments > 2,
                "the journal has segments that can be freed"
            );
            cluster.host(1).disk().set_free_bytes(Some(0));
            cluster.world.sleep(Duration::from_millis(20)).await;
            // Deletions are accepted on a full disk until the active segment is half full and a new one is needed.
            for nth in 0.. {
                if store.propose(deletions(nth), cluster.deadline(1, 5)).await.is_err() {
                    break;
                }
            }
            let replica = cluster.replica(1);
            let free_space = async {
                cluster.world.sleep(Duration::from_millis(2000 + nth * 100)).await;
                cluster.host(1).disk().set_free_bytes(None);
            };
            let (result, ()) = futures::join!(replica.checkpoint(), free_space);
            result.unwrap();
            let is_open = || store.status().write_state == WriteState::Open;
            cluster.wait_until("writes are accepted again", is_open).await;
            cluster.write(1, "after", b"1").await.unwrap();
        });
    }
}
