//! Tests that every replica serves writes and consistent reads by forwarding to the leader.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::{FutureExt, poll};
use kactor_protocol::raft::AppendEntries;
use kactor_protocol::store::{
    CommitResult, Precondition, Propose, ProposeError, Write, WriteEffect,
};

use crate::cluster::harness::{host_of, key, put, run};
use crate::cluster::interceptor::Interception;

#[test]
fn follower_reads_its_own_writes() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        // Delay replication from the leader.
        cluster.net.set_latency(&host_of(1), &host_of(3), Duration::from_millis(150));
        for nth in 0..10 {
            let name = format!("a{nth}");
            let committed = cluster.write(3, &name, b"{}").await.unwrap();
            let object =
                cluster.store(3).get(&key(&name)).expect("the write is applied on the follower");
            assert_eq!(object.modified, committed.outcomes[0].revision);
        }
    });
}

#[test]
fn concurrent_writes_share_syncs_and_keep_their_own_outcomes() {
    run(8, |cluster| async move {
        cluster.start_three().await;
        cluster.write(3, "a7", b"old").await.unwrap();
        cluster.net.set_latency(&host_of(1), &host_of(3), Duration::from_millis(50));
        let n_syncs_before = cluster.store(1).status().n_syncs;
        let create = async |nth: u64| {
            cluster.world.sleep(Duration::from_millis(nth)).await;
            let name = format!("a{nth}");
            let proposal = Propose::single_write(put(&name, Precondition::Absent, b"new"));
            let result = cluster.store(3).propose(proposal, cluster.deadline(3, 30)).await;
            let stored = cluster.store(3).get(&key(&name)).expect("the follower has applied it");
            match nth {
                7 => assert_eq!(result, Err(ProposeError::Exists { key: key(&name) })),
                _ => assert_eq!(result.unwrap().outcomes[0].revision, stored.modified),
            }
        };
        futures::future::join_all((0..40).map(create)).await;
        let n_syncs = cluster.store(1).status().n_syncs - n_syncs_before;
        assert!(n_syncs <= 10, "40 writes took {n_syncs} syncs");
    });
}

#[test]
fn unanswered_write_does_not_block_others_and_canceled_write_is_not_sent() {
    run(9, |cluster| async move {
        cluster.start_three().await;
        cluster.net.partition_one_way(&host_of(1), &host_of(3));
        let wait_committed = async |name| {
            cluster.wait_until("the write is committed", || cluster.body(1, name).is_some()).await;
        };
        let mut first = pin!(cluster.write(3, "first", b"1"));
        assert!(poll!(&mut first).is_pending());
        wait_committed("first").await;
        assert!(cluster.write(3, "canceled", b"1").now_or_never().is_none());
        let mut second = pin!(cluster.write(3, "second", b"1"));
        assert!(poll!(&mut second).is_pending());
        wait_committed("second").await;
        assert!(poll!(&mut first).is_pending(), "the first write still waits for its response");
        assert_eq!(cluster.body(1, "canceled"), None);
    });
}

#[test]
fn consistent_read_on_follower_sees_earlier_writes() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        cluster.net.set_latency(&host_of(1), &host_of(3), Duration::from_millis(200));
        for nth in 0..10 {
            let text = nth.to_string();
            cluster.write(1, "a", text.as_bytes()).await.unwrap();
            cluster.store(3).read_index(cluster.deadline(3, 10)).await.unwrap();
            assert_eq!(cluster.body(3, "a").unwrap().as_ref(), text.as_bytes());
        }
    });
}

#[test]
fn partitioned_follower_fails_consistent_reads_and_writes() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.assert_converged(&[1, 2, 3]).await;
        cluster.net.isolate(&host_of(3));
        assert!(cluster.store(3).read_index(cluster.deadline(3, 5)).await.is_err());
        assert!(cluster.write(3, "b", b"1").await.is_err());
        assert_eq!(cluster.body(3, "a").unwrap().as_ref(), b"1", "stale reads still work");
        cluster.net.heal();
        cluster.wait_until("host 3 is a follower", || !cluster.is_leader(3)).await;
        cluster.write(3, "c", b"1").await.unwrap();
    });
}

#[test]
fn deposed_leader_fails_consistent_reads() {
    run(4, |cluster| async move {
        cluster.start_three().await;
        cluster.write(1, "a", b"1").await.unwrap();
        cluster.net.isolate(&host_of(1));
        let leader = cluster.wait_for_leader(&[2, 3]).await;
        cluster.write(leader, "a", b"2").await.unwrap();
        let read = cluster.store(1).read_index(cluster.deadline(1, 5)).await;
        assert!(read.is_err(), "{read:?}: it would read {:?}", cluster.body(1, "a"));
    });
}

#[test]
fn write_waits_for_next_leader() {
    for seed in 0..5 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            cluster.crash(1).await;
            cluster.write(3, "a", b"1").await.unwrap();
            let leader = cluster.wait_for_leader(&[2, 3]).await;
            cluster.assert_converged(&[2, 3]).await;
            assert_eq!(cluster.body(leader, "a").unwrap().as_ref(), b"1");
        });
    }
}

/// Clients increment one counter through different replicas and retry on conflict.
#[test]
fn no_increment_is_lost_across_replicas() {
    run(6, |cluster| async move {
        cluster.start_three().await;
        cluster.write(1, "n", b"0").await.unwrap();
        let increment = async |id: u64| {
            for _ in 0..20 {
                loop {
                    let store = cluster.store(id);
                    let Some(counter) = store.get(&key("n")) else {
                        store.read_index(cluster.deadline(id, 10)).await.unwrap();
                        continue;
                    };
                    let text = std::str::from_utf8(&counter.value.body).unwrap();
                    // Two clients that read the same number write the same bytes, but only one may succeed.
                    let next = (text.parse::<u64>().unwrap() + 1).to_string();
                    let write = put("n", Precondition::Revision(counter.modified), next.as_bytes());
                    match store
                        .propose(Propose::single_write(write), cluster.deadline(id, 30))
                        .await
                    {
                        Ok(_) => break,
                        Err(ProposeError::Conflict { current, .. }) => {
                            assert!(
                                store.revision() >= current,
                                "the local state includes the conflicting write"
                            );
                        }
                        Err(error) => panic!("{error}"),
                    }
                }
            }
        };
        tokio::join!(increment(1), increment(2), increment(3));
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.body(2, "n").unwrap().as_ref(), b"60");
    });
}

/// Writes through host 2. The leader, host 1, commits the write with host 3, but crashes before its response arrives.
/// `check` receives the result, which must arrive long before the deadline.
fn write_while_leader_crashes(
    seed: u64,
    precondition: Precondition,
    check: impl Fn(Result<CommitResult, ProposeError>) + 'static,
) {
    run(seed, |cluster| async move {
        cluster.start_three().await;
        cluster.net.partition_one_way(&host_of(1), &host_of(2));
        let proposal = Propose::single_write(put("a", precondition, b"1"));
        let (store, deadline) = (cluster.store(2), cluster.deadline(2, 3600));
        let result = Rc::new(RefCell::new(None));
        let request = async {
            *result.borrow_mut() = Some(store.propose(proposal, deadline).await);
        };
        let crash_leader = async {
            cluster
                .wait_until("the leader has committed the write", || cluster.body(1, "a").is_some())
                .await;
            assert!(result.borrow().is_none(), "the response is blocked");
            cluster.crash(1).await;
            cluster.net.heal();
            cluster.wait_until("the write completes", || result.borrow().is_some()).await;
        };
        futures::join!(request, crash_leader);
        cluster
            .wait_until("the next leader commits the write", || cluster.body(2, "a").is_some())
            .await;
        assert_eq!(cluster.body(2, "a").unwrap().as_ref(), b"1");
        check(result.borrow_mut().take().unwrap());
        cluster.assert_converged(&[2, 3]).await;
    });
}

#[test]
fn create_is_resent_and_deduplicated_after_leader_crash() {
    for seed in 0..5 {
        write_while_leader_crashes(seed, Precondition::Absent, |result| {
            let committed = result.expect("the next leader reports the write as committed");
            assert_eq!(committed.outcomes[0].effect, WriteEffect::Unchanged);
        });
    }
}

#[test]
fn create_is_not_resent_after_its_object_was_deleted() {
    for seed in 0..3 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            cluster.net.partition_one_way(&host_of(1), &host_of(2));
            let (store, deadline) = (cluster.store(2), cluster.deadline(2, 60));
            let create = store
                .propose(Propose::single_write(put("a", Precondition::Absent, b"1")), deadline);
            let delete_and_crash = async {
                cluster
                    .wait_until("the create is committed", || cluster.body(1, "a").is_some())
                    .await;
                let delete = Write::Delete { key: key("a"), precondition: Precondition::None };
                cluster
                    .store(1)
                    .propose(Propose::single_write(delete), cluster.deadline(1, 5))
                    .await
                    .unwrap();
                cluster.crash(1).await;
                cluster.net.heal();
            };
            assert_eq!(futures::join!(create, delete_and_crash).0, Err(ProposeError::Timeout));
            cluster.assert_converged(&[2, 3]).await;
            assert_eq!(cluster.body(2, "a"), None);
        });
    }
}

#[test]
fn create_that_never_reached_the_old_leader_goes_to_the_next() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        cluster.net.isolate(&host_of(1));
        let create = Propose::single_write(put("a", Precondition::Absent, b"1"));
        let committed = cluster.store(2).propose(create, cluster.deadline(2, 60)).await.unwrap();
        assert_eq!(committed.outcomes[0].effect, WriteEffect::Changed);
    });
}

#[test]
fn unconditional_write_is_not_resent_and_times_out() {
    write_while_leader_crashes(7, Precondition::None, |result| {
        assert_eq!(result.unwrap_err(), ProposeError::Timeout);
    });
}

/// The resent deletion finds nothing, and it is unknown whether the first attempt or another client deleted the object.
#[test]
fn resent_delete_has_unknown_outcome_after_leader_crash() {
    for seed in 0..3 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            let committed = cluster.write(1, "a", b"1").await.unwrap();
            cluster.assert_converged(&[1, 2, 3]).await;
            cluster.net.partition_one_way(&host_of(1), &host_of(2));
            let precondition = Precondition::Revision(committed.outcomes[0].revision);
            let proposal = Propose::single_write(Write::Delete { key: key("a"), precondition });
            let (store, deadline) = (cluster.store(2), cluster.deadline(2, 3600));
            let result = Rc::new(RefCell::new(None));
            let request = async {
                *result.borrow_mut() = Some(store.propose(proposal, deadline).await);
            };
            let crash_leader = async {
                let is_gone = || cluster.body(1, "a").is_none();
                cluster.wait_until("the leader has committed the deletion", is_gone).await;
                cluster.crash(1).await;
                cluster.net.heal();
                cluster.wait_until("the deletion completes", || result.borrow().is_some()).await;
            };
            futures::join!(request, crash_leader);
            assert_eq!(result.borrow_mut().take().unwrap().unwrap_err(), ProposeError::Timeout);
            cluster.assert_converged(&[2, 3]).await;
            assert_eq!(cluster.body(2, "a"), None);
        });
    }
}

/// A disk that hangs reports no error, so only the leader's read index shows that the follower is behind.
#[test]
fn follower_that_does_not_reach_a_read_index_is_stalled_until_it_does() {
    run(10, |cluster| async move {
        cluster.start_three().await;
        cluster.interceptor.on(|to, _: &AppendEntries| match *to == host_of(3) {
            true => Interception::Delay(Duration::from_secs(3600)),
            false => Interception::Pass,
        });
        cluster.write(1, "a", b"1").await.unwrap();
        assert!(cluster.store(3).read_index(cluster.deadline(3, 1)).await.is_err());
        assert!(cluster.store(3).is_stalled());
        cluster.interceptor.clear();
        cluster.assert_converged(&[1, 2, 3]).await;
        assert!(!cluster.store(3).is_stalled());
    });
}
