//! Tests that acknowledged writes are on a quorum, whichever replica receives them or fails.

use kactor_protocol::store::ProposeError;

use crate::cluster::harness::{host_of, run};

#[test]
fn acknowledged_writes_reach_every_replica() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        for nth in 0..50 {
            cluster.write(1, &format!("a{nth}"), b"{}").await.unwrap();
        }
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.body(3, "a49").unwrap().as_ref(), b"{}");
        assert_eq!(cluster.store(3).leader_epoch(), cluster.store(1).leader_epoch());
        assert_eq!(cluster.store(3).leadership().current().leader.unwrap().0, 1);
    });
}

#[test]
fn elects_new_leader_and_old_leader_catches_up() {
    for seed in 0..10 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            cluster.write(1, "before", b"1").await.unwrap();
            let leader_epoch = cluster.store(1).leader_epoch();
            cluster.crash(1).await;
            let crashed_at = cluster.world.now();
            let leader = cluster.wait_for_leader(&[2, 3]).await;
            println!(
                "seed {seed}: new leader elected after {:?}",
                cluster.world.now() - crashed_at
            );
            assert!(cluster.store(leader).leader_epoch() > leader_epoch);
            assert_eq!(cluster.body(leader, "before").unwrap().as_ref(), b"1");
            cluster.write(leader, "after", b"2").await.unwrap();
            cluster.restart(1).await;
            cluster
                .wait_until("replica 1 has caught up", || cluster.body(1, "after").is_some())
                .await;
            cluster.assert_converged(&[1, 2, 3]).await;
        });
    }
}

#[test]
fn minority_leader_acknowledges_nothing_and_loses_lease() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        cluster.net.isolate(&host_of(1));
        let error = cluster.write(1, "lost", b"1").await.unwrap_err();
        let expected = [ProposeError::NoQuorum, ProposeError::Timeout];
        assert!(expected.contains(&error), "{error:?}");
        assert!(!cluster.is_leader(1), "the leader lost its lease");
        let problem = cluster.store(1).status().problem.unwrap();
        assert!(
            problem.contains("a quorum of") || problem.contains("no contact with"),
            "{problem}"
        );
        let leader = cluster.wait_for_leader(&[2, 3]).await;
        cluster.write(leader, "kept", b"2").await.unwrap();
        cluster.net.heal();
        cluster.wait_until("replica 1 has caught up", || cluster.body(1, "kept").is_some()).await;
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.body(1, "lost"), None, "the uncommitted write is discarded");
    });
}
