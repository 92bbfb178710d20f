//! Tests that a control host can only send Raft messages as its own replica.

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{
    AppendEntries, RaftHeader, RaftRejection, RaftVote, RequestVote, VoteKind,
};
use kactor_protocol::{ActorAddress, ActorName, Incarnation};

use crate::cluster::harness::{ReplicaCluster, host_of, run};

fn raft_header(from: u64, to: u64) -> RaftHeader {
    RaftHeader { cluster: "c1".to_owned(), from: ReplicaId(from), to: ReplicaId(to) }
}

/// Sends host 3 a vote request for a high term from `host`, claiming to be replica `from` with a vote for `candidate`.
async fn request_vote(
    cluster: &ReplicaCluster,
    host: u64,
    from: u64,
    candidate: u64,
) -> Result<bool, RaftRejection> {
    let name = ActorName::new("raft").unwrap();
    let address = ActorAddress { host: host_of(3), name, incarnation: Incarnation(0) };
    let vote = RaftVote { term: 1000, voted_for: ReplicaId(candidate), committed: false };
    let message =
        RequestVote { header: raft_header(from, 3), kind: VoteKind::Transfer, vote, last: None };
    let remote = cluster.system(host).remote_request_sender::<RequestVote>(address);
    remote.ask(message, cluster.deadline(host, 10)).await.unwrap().map(|it| it.granted)
}

#[test]
fn rejects_vote_request_on_behalf_of_another_replica() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        for (from, candidate) in [(1, 1), (1, 2), (2, 1)] {
            let result = request_vote(&cluster, 2, from, candidate).await;
            assert!(
                matches!(result, Err(RaftRejection::Malformed { .. })),
                "{from} {candidate}: {result:?}"
            );
        }
        // A host's vote request for its own replica is accepted, and Raft then decides based on the log.
        assert_eq!(request_vote(&cluster, 2, 2, 2).await, Ok(false));
    });
}

#[test]
fn rejects_append_impersonating_the_leader() {
    run(2, |cluster| async move {
        cluster.start_three().await;
        let name = ActorName::new("raft").unwrap();
        let address = ActorAddress { host: host_of(3), name, incarnation: Incarnation(0) };
        let vote = RaftVote { term: 1000, voted_for: ReplicaId(1), committed: true };
        let message = AppendEntries {
            header: raft_header(1, 3),
            vote,
            previous: None,
            committed: None,
            entries: Vec::new(),
        };
        let remote = cluster.system(2).remote_request_sender::<AppendEntries>(address);
        let result = remote.ask(message, cluster.deadline(2, 10)).await.unwrap();
        let RaftRejection::Malformed { reason } = result.unwrap_err() else {
            panic!("expected a Malformed rejection")
        };
        assert_eq!(reason, "host h2 claims to be replica 1, which is on h1");
        cluster.write(1, "a", b"1").await.unwrap();
        assert!(cluster.is_leader(1), "the leader's term continues");
    });
}
