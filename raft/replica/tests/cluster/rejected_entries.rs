//! Tests that an entry which no replica can apply is skipped everywhere after an administrator rejects it (`kactor
//! recover --reject-entry`) on one host.

use std::path::Path;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Precondition, Propose};
use kactor_replica::record::LogIdRecord;
use kactor_replica::rejected_entries;

use crate::cluster::harness::{put, run};

/// The number of revisions left before overflow. The test writes more than that.
const REVISIONS_LEFT: u64 = 20;

#[test]
fn rejecting_entry_on_one_host_skips_it_everywhere() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        cluster.write(1, "before", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        for id in [1, 2, 3] {
            cluster.set_stored_revision(id, Revision(u64::MAX - REVISIONS_LEFT)).await;
        }
        for id in [1, 2, 3] {
            cluster.restart(id).await;
        }
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        let term = cluster.store(leader).status().term;
        let writes =
            (0..2 * REVISIONS_LEFT).map(|nth| put(&format!("p{nth}"), Precondition::None, b"1"));
        let poison = Propose {
            writes: writes.collect(),
            ..Propose::single_write(put("p", Precondition::None, b""))
        };
        let result = cluster.store(leader).propose(poison, cluster.deadline(leader, 10)).await;
        assert!(result.is_err(), "{result:?}");
        let apply_failure = |id: u64| cluster.store(id).status().apply_failure;
        cluster
            .wait_until("the leader fails to apply the entry", || apply_failure(leader).is_some())
            .await;
        let index = apply_failure(leader).unwrap().index;
        let n_stopped = || [1, 2, 3].iter().filter(|id| apply_failure(**id).is_some()).count();
        cluster.wait_until("the next leader stops too", || n_stopped() >= 2).await;
        // Reject the entry on one host, as an administrator would.
        cluster.crash(leader).await;
        let entry = LogIdRecord { term, index };
        rejected_entries::reject(cluster.host(leader).env(), Path::new("/data"), entry)
            .await
            .unwrap();
        cluster.restart(leader).await;
        for id in [1, 2, 3].into_iter().filter(|id| *id != leader) {
            if apply_failure(id).is_some() {
                cluster.replica(id).wait_failed_entry_rejected().await;
                cluster.crash(id).await;
                cluster.restart(id).await;
            }
        }
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        cluster.write(leader, "after", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        for id in [1, 2, 3] {
            assert!(cluster.body(id, "before").is_some() && cluster.body(id, "after").is_some());
            assert_eq!(cluster.body(id, "p0"), None, "no part of the rejected entry was applied");
        }
        // The entry is skipped again when the journal is replayed.
        cluster.crash(leader).await;
        cluster.restart(leader).await;
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}
