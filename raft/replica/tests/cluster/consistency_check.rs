//! Tests that the consistency check detects diverged replicas and names the object.

use kactor_protocol::ids::ReplicaId;
use kactor_replica::CompareError;

use crate::cluster::harness::{host_of, run};

#[test]
fn equal_states_pass_under_write_load() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        for nth in 0..20 {
            cluster.write(1, &format!("a{nth}"), b"{}").await.unwrap();
        }
        let replica = cluster.replica(1);
        let writes = async {
            for nth in 0..200 {
                cluster.write(2, &format!("b{nth}"), b"{}").await.unwrap();
            }
        };
        let (report, ()) = tokio::join!(replica.check_consistency(), writes);
        let report = report.unwrap();
        assert_eq!(report.mismatched, []);
        assert_eq!(report.matching, [ReplicaId(2), ReplicaId(3)], "{report:?}");
        let on_follower = cluster.replica(2).check_consistency().await;
        assert_eq!(on_follower, Err(CompareError::NotLeader));
    });
}

#[test]
fn reports_diverged_object_until_repaired() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        for name in ["a", "b", "c"] {
            cluster.write(1, name, b"original").await.unwrap();
        }
        cluster.assert_converged(&[1, 2, 3]).await;
        cluster.corrupt_object(3, "b", b"corrupted").await;
        cluster.restart(3).await;
        let leader = cluster.wait_for_leader(&[1, 2]).await;
        cluster.wait_until("host 3 is back", || cluster.body(3, "b").is_some()).await;
        let is_connected = || cluster.net.is_connected(&host_of(leader), &host_of(3));
        cluster.wait_until("host 3 is connected", is_connected).await;
        let report = cluster.replica(leader).check_consistency().await.unwrap();
        let [(id, description)] = &report.mismatched[..] else { panic!("{report:?}") };
        assert_eq!(*id, ReplicaId(3));
        assert!(
            description.contains("//configmaps/default/b") && description.contains("h3"),
            "{description}"
        );
        let problem = cluster.store(leader).status().problem.unwrap();
        assert!(problem.contains("//configmaps/default/b"), "{problem}");
        cluster.write(leader, "b", b"rewritten").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        let report = cluster.replica(leader).check_consistency().await.unwrap();
        assert_eq!(report.matching.len(), 2, "{report:?}");
        assert_eq!(cluster.store(leader).status().problem, None);
    });
}
