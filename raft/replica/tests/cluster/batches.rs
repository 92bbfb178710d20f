//! Tests the message in which a follower forwards several writes.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, select};
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::{ReplicaId, TraceId};
use kactor_protocol::raft::{AppendEntries, BatchedProposal, ProposeBatch, RaftHeader};
use kactor_protocol::store::{Precondition, Propose, ProposeError, Write};
use kactor_protocol::{ActorAddress, ActorName, Incarnation, Message};
use kactor_replica::store_actor::{STORE, StoreActor};

use crate::cluster::harness::{ReplicaCluster, host_of, put, run};
use crate::cluster::interceptor::Interception;

/// Writes `n_writes` objects at once through replica 3, and checks that each can then be read there.
async fn write_concurrently(cluster: &ReplicaCluster, n_writes: usize, body: &[u8]) {
    let write = async |nth| {
        let name = format!("a{nth}");
        cluster.write(3, &name, body).await.unwrap();
        assert!(cluster.body(3, &name).is_some_and(|it| it == body), "{name} is not applied");
    };
    join_all((0..n_writes).map(write)).await;
}

#[test]
fn concurrent_writes_share_a_message() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        let batches = cluster.interceptor.record::<ProposeBatch>();
        write_concurrently(&cluster, 100, b"1").await;
        let lens: Vec<_> = batches.lock().iter().map(|it| it.1.proposals.len()).collect();
        assert_eq!(lens, [100]);
    });
}

#[test]
fn writes_that_exceed_a_message_are_split() {
    run(2, |cluster| async move {
        cluster.segment_bytes.set(8 << 20);
        cluster.start_three().await;
        let batches = cluster.interceptor.record::<ProposeBatch>();
        write_concurrently(&cluster, 7, &vec![b'x'; 1_300_000]).await;
        let lens: Vec<_> = batches.lock().iter().map(|it| it.1.proposals.len()).collect();
        assert_eq!(lens, [2, 2, 2, 1]);
    });
}

#[test]
fn follower_learns_of_the_commit_from_the_reply() {
    run(3, |cluster| async move {
        cluster.start_three().await;
        cluster.interceptor.on(|to, request: &AppendEntries| {
            match *to == host_of(3) && request.entries.is_empty() {
                true => Interception::Delay(Duration::from_secs(3600)),
                false => Interception::Pass,
            }
        });
        write_concurrently(&cluster, 1, b"1").await;
    });
}

#[test]
fn leader_of_an_earlier_release_gets_single_writes_until_it_is_upgraded() {
    run(4, |cluster| async move {
        cluster.start_three().await;
        let batches = cluster.interceptor.record::<ProposeBatch>();
        let single_writes = cluster.interceptor.record::<Propose>();
        cluster.interceptor.on(|_, _: &ProposeBatch| {
            let message = ProposeBatch::DESCRIPTOR.id;
            Interception::Reject(Rejection::Unsupported { message, theirs: 1, ours: 1 })
        });
        write_concurrently(&cluster, 20, b"1").await;
        write_concurrently(&cluster, 20, b"2").await;
        assert_eq!((batches.lock().len(), single_writes.lock().len()), (1, 40));

        cluster.interceptor.clear();
        let batches = cluster.interceptor.record::<ProposeBatch>();
        cluster.world.sleep(Duration::from_secs(60)).await;
        write_concurrently(&cluster, 20, b"3").await;
        assert_eq!(batches.lock().len(), 1);
    });
}

#[test]
fn only_the_addressed_leader_appends_and_only_within_each_deadline() {
    run(5, |cluster| async move {
        cluster.start_three().await;
        let proposal = |name, earlier_by_ms| {
            let proposal = Propose::single_write(put(name, Precondition::None, b"1"));
            BatchedProposal { proposal, earlier_by_ms }
        };
        let send = async |host, (cluster_name, to): (&str, u64), proposals| {
            let (name, incarnation) = (ActorName::new(STORE).unwrap(), Incarnation::default());
            let address = ActorAddress { host: host_of(host), name, incarnation };
            let header =
                RaftHeader { cluster: cluster_name.into(), from: ReplicaId(3), to: ReplicaId(to) };
            let store = cluster.system(3).remote::<StoreActor>(address);
            store.ask(ProposeBatch { header, proposals }, cluster.deadline(3, 5)).await.unwrap()
        };
        for (host, addressee) in [(1, ("other", 1)), (1, ("c1", 9)), (2, ("c1", 2))] {
            let reply = send(host, addressee, vec![proposal("misdirected", 0)]).await;
            assert!(
                matches!(reply.results[..], [Err(ProposeError::NotLeader { .. })]),
                "{reply:?}"
            );
            assert_eq!(reply.committed, None);
        }

        let empty =
            Propose { leader_epoch: None, guards: vec![], writes: vec![], trace: TraceId::NONE };
        let invalid = BatchedProposal { proposal: empty, earlier_by_ms: 0 };
        let reply =
            send(1, ("c1", 1), vec![proposal("late", u64::MAX), invalid, proposal("a", 0)]).await;
        let results = &reply.results[..];
        assert!(
            matches!(
                results,
                [Err(ProposeError::Timeout), Err(ProposeError::Invalid { .. }), Ok(_)]
            ),
            "{reply:?}"
        );
        assert_eq!(reply.committed.map(|it| it.index), Some(cluster.applied_index(1)));
        assert_eq!((cluster.body(1, "misdirected"), cluster.body(1, "late")), (None, None));

        let reply = send(1, ("c1", 1), vec![proposal("many", 0); 2000]).await;
        assert_eq!(reply.results, vec![Err(ProposeError::Overloaded); 2000]);
    });
}

/// The store limits only the writes whose callers still wait, so the others must not stay in memory.
#[test]
fn unanswered_batch_is_dropped_once_its_callers_stop_waiting() {
    run(6, |cluster| async move {
        cluster.start_three().await;
        cluster
            .interceptor
            .on(|_, _: &ProposeBatch| Interception::Delay(Duration::from_secs(3600)));
        let (body, mut write) = (Bytes::from(vec![1; 100]), put("a", Precondition::None, b""));
        if let Write::Put { value, .. } = &mut write {
            value.body = body.clone();
        }
        let (store, deadline) = (cluster.store(3), cluster.deadline(3, 3600));
        {
            let proposed = pin!(store.propose(Propose::single_write(write), deadline));
            select(proposed, pin!(cluster.world.sleep(Duration::from_secs(1)))).await;
            assert!(!body.is_unique());
        }
        cluster.wait_until("the follower has dropped the write", || body.is_unique()).await;
    });
}
