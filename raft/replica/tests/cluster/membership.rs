//! Tests that voters change without ever allowing two majorities.

use std::collections::BTreeSet;

use kactor_protocol::ids::ReplicaId;
use kactor_replica::BootstrapMode;
use kactor_store::MembershipError;

use crate::cluster::harness::{host_of, run};

#[test]
fn promotes_two_learners_in_one_change() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
        cluster.write(1, "a", b"1").await.unwrap();
        let members = cluster.replica(1).members();
        for id in [2, 3] {
            cluster.bootstrap(id, BootstrapMode::Joining).await;
            members.add_learner(ReplicaId(id), &host_of(id)).await.unwrap();
        }
        let state = members.state();
        assert_eq!(state.learners().map(|(id, _)| id.0).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(state.hosts[&ReplicaId(3)], host_of(3));
        let caught_up = |id| {
            let state = members.state();
            state
                .progress
                .get(&ReplicaId(id))
                .is_some_and(|it| it.matched_index == state.last_index)
        };
        cluster.wait_until("the learners have caught up", || caught_up(2) && caught_up(3)).await;
        let voters: BTreeSet<_> = [1, 2, 3].map(ReplicaId).into();
        members.set_voters(voters.clone()).await.unwrap();
        let state = members.state();
        assert_eq!((state.voters, state.is_committed), (vec![voters], true));
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.body(2, "a").unwrap().as_ref(), b"1");
    });
}

/// `actors/cluster` relies on this.
#[test]
fn interrupted_change_stays_joint_until_it_is_repeated() {
    run(1, |cluster| async move {
        cluster.bootstrap(1, BootstrapMode::NewCluster).await;
        cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
        cluster.write(1, "a", b"1").await.unwrap();
        let members = cluster.replica(1).members();
        for id in [2, 3] {
            cluster.bootstrap(id, BootstrapMode::Joining).await;
            members.add_learner(ReplicaId(id), &host_of(id)).await.unwrap();
        }
        let voters: BTreeSet<_> = [1, 2, 3].map(ReplicaId).into();
        let mut change = members.set_voters(voters.clone());
        assert!(futures::poll!(&mut change).is_pending());
        let is_joint = || members.state().voters.len() == 2 && members.state().is_committed;
        cluster.wait_until("the first step is committed", is_joint).await;
        drop(change);
        cluster.write(1, "b", b"1").await.unwrap();
        assert_eq!(members.state().voters, [[ReplicaId(1)].into(), voters.clone()]);
        members.set_voters(voters.clone()).await.unwrap();
        assert_eq!(members.state().voters, [voters]);
    });
}

#[test]
fn only_leader_changes_membership() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        let result = cluster.replica(2).members().add_learner(ReplicaId(4), &host_of(4)).await;
        assert_eq!(result, Err(MembershipError::NotLeader { leader: Some(ReplicaId(1)) }));
        let result = cluster.replica(1).members().remove_learner(ReplicaId(3)).await;
        assert!(matches!(result, Err(MembershipError::Rejected { .. })), "{result:?}");
    });
}

#[test]
fn removed_replica_stops_participating() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        let members = cluster.replica(1).members();
        cluster.set_voters(1, [1, 2]).await;
        members.remove_learner(ReplicaId(3)).await.unwrap();
        assert!(!members.state().hosts.contains_key(&ReplicaId(3)));
        cluster.write(1, "later", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2]).await;
        assert_eq!(cluster.body(3, "later"), None);
        assert!(cluster.is_leader(1), "the removed replica did not depose the leader");
    });
}
