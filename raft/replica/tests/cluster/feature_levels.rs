//! Tests of mixed-version clusters. A replica limited to feature level 1 acts as the older version.
//!
//! The feature level is a cluster-wide version that gates new behavior, like etcd's cluster version.

use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Precondition, Propose, ProposeError, Write};
use kactor_replica::{BootstrapMode, ReplicaStartError};
use kactor_state::CommandOutcome;

use crate::cluster::harness::{ReplicaCluster, key, run};

/// Deletes one object through two replicas and returns how many deletions succeeded.
async fn delete_twice(cluster: &ReplicaCluster, name: &str, replicas: [u64; 2]) -> usize {
    cluster.write(1, name, b"1").await.unwrap();
    let ids = [1, 2, 3];
    cluster.assert_converged(&ids).await;
    let mut n_succeeded = 0;
    for id in replicas {
        let write =
            Write::Delete { key: key(name), precondition: Precondition::Uid(Uid::from("u")) };
        match cluster
            .store(id)
            .propose(Propose::single_write(write), cluster.deadline(id, 30))
            .await
        {
            Ok(_) => n_succeeded += 1,
            Err(ProposeError::NotFound { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
    n_succeeded
}

#[test]
fn rolling_upgrade_raises_level_once_and_states_stay_equal() {
    run(1, |cluster| async move {
        for id in [1, 2, 3] {
            cluster.set_feature_level_max(id, 1);
        }
        cluster.start_three().await;
        assert_eq!(cluster.feature_level(1), 1, "a new cluster starts at its first host's level");
        assert_eq!(
            delete_twice(&cluster, "old", [1, 2]).await,
            2,
            "level 1 treats the second deletion as a retry"
        );
        for id in [2, 3, 1] {
            cluster.crash(id).await;
            cluster.write(id % 3 + 1, &format!("without-{id}"), b"1").await.unwrap();
            cluster.set_feature_level_max(id, 2);
            cluster.restart(id).await;
            cluster.assert_converged(&[1, 2, 3]).await;
            assert!(
                [1, 2, 3].iter().all(|it| cluster.feature_level(*it) == 1),
                "an upgrade alone does not raise the level"
            );
        }
        // Until the level is raised, any host may be downgraded.
        cluster.crash(3).await;
        cluster.set_feature_level_max(3, 1);
        cluster.restart(3).await;
        assert_eq!(
            delete_twice(&cluster, "older", [3, 2]).await,
            2,
            "behavior depends on the level, not the binary"
        );
        cluster.crash(3).await;
        cluster.set_feature_level_max(3, 2);
        cluster.restart(3).await;
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        assert_eq!(
            cluster.raise_feature_level(leader, 2).await,
            Ok(CommandOutcome::FeatureLevel(2))
        );
        cluster.assert_converged(&[1, 2, 3]).await;
        assert!([1, 2, 3].iter().all(|it| cluster.feature_level(*it) == 2));
        assert_eq!(delete_twice(&cluster, "new", [1, 3]).await, 1);
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}

#[test]
fn older_kactor_fails_to_start_at_newer_level() {
    for has_checkpoint in [false, true] {
        run(2, |cluster| async move {
            cluster.set_feature_level_max(1, 1);
            cluster.bootstrap(1, BootstrapMode::NewCluster).await;
            cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
            cluster.crash(1).await;
            cluster.set_feature_level_max(1, 2);
            cluster.restart(1).await;
            cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
            cluster.raise_feature_level(1, 2).await.unwrap();
            if has_checkpoint {
                cluster.replica(1).checkpoint().await.unwrap();
            }
            cluster.crash(1).await;
            cluster.set_feature_level_max(1, 1);
            let error = cluster.try_start(1, BootstrapMode::Joining).await.unwrap_err();
            let is_unsupported = matches!(
                error,
                ReplicaStartError::UnsupportedFeatureLevel { cluster: 2, supported: 1 }
            );
            assert!(is_unsupported && error.to_string().contains("use a newer kactor"), "{error}");
            cluster.set_feature_level_max(1, 2);
            cluster.restart(1).await;
            cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
            assert_eq!(cluster.feature_level(1), 2);
        });
    }
}

/// Simulates a host that reported level 2 and was downgraded just as the level was raised.
#[test]
fn downgraded_host_stops_before_level_entry_and_others_continue() {
    run(3, |cluster| async move {
        for id in [1, 2, 3] {
            cluster.set_feature_level_max(id, 1);
        }
        cluster.start_three().await;
        for id in [1, 2] {
            cluster.crash(id).await;
            cluster.set_feature_level_max(id, 2);
            cluster.restart(id).await;
            cluster.assert_converged(&[1, 2, 3]).await;
        }
        let leader = cluster.wait_for_leader(&[1, 2, 3]).await;
        let result = match leader {
            3 => {
                cluster.crash(3).await;
                let leader = cluster.wait_for_leader(&[1, 2]).await;
                cluster.restart(3).await;
                cluster.raise_feature_level(leader, 2).await
            }
            leader => cluster.raise_feature_level(leader, 2).await,
        };
        assert_eq!(result, Ok(CommandOutcome::FeatureLevel(2)));
        cluster
            .wait_until("replica 3 stops", || cluster.store(3).status().apply_failure.is_some())
            .await;
        let problem = cluster.store(3).status().problem.unwrap();
        assert!(problem.contains("supports up to 1; use a newer kactor"), "{problem}");
        assert_eq!(cluster.feature_level(3), 1, "the feature level of replica 3 is unchanged");
        cluster.write(1, "later", b"1").await.unwrap();
        cluster.crash(3).await;
        cluster.set_feature_level_max(3, 2);
        cluster.restart(3).await;
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.body(3, "later").unwrap().as_ref(), b"1");
    });
}
