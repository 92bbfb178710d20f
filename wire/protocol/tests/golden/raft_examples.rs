//! Golden examples of the Raft messages.
//!
//! The labels and sample strings are the names and contents of released golden files, so they cannot be changed. The
//! value next to each label shows what it stands for.

use bytes::Bytes;
use kactor_protocol::ids::{ReplicaId, Revision};
use kactor_protocol::raft::*;
use kactor_protocol::store::{CommitResult, Key, Precondition, Propose, ProposeError, Write};
use kactor_protocol::v0_2::{ConfirmBoot, ConfirmBootReply};

use super::Examples;

const LAST: LogId = LogId { term: 7, index: 70_000 };
const VOTE: RaftVote = RaftVote { term: 7, voted_for: ReplicaId(2), committed: true };

fn header() -> RaftHeader {
    RaftHeader { cluster: "c1".into(), from: ReplicaId(2), to: ReplicaId(3) }
}

pub(super) fn add(out: &mut Examples) {
    reads(out);
    entries(out);
    votes(out);
    snapshots(out);
    transfers(out);
    checksums(out);
    confirm_boot(out);
    comparisons(out);
    agree_on_rejected(out);
    batches(out);
}

fn batches(out: &mut Examples) {
    let key = Key::new("", "pods", "default", "web").unwrap();
    let proposal = Propose::single_write(Write::Delete { key, precondition: Precondition::None });
    let proposals = vec![BatchedProposal { proposal, earlier_by_ms: 250 }];
    out.request("one", &ProposeBatch { header: header(), proposals });
    let committed = CommitResult { revision: Revision(9), outcomes: Vec::new() };
    let results = vec![Ok(committed), Err(ProposeError::Full)];
    out.reply::<ProposeBatch>("committed", &BatchReply { results, committed: Some(LAST) });
    let results = vec![Err(ProposeError::Overloaded)];
    out.reply::<ProposeBatch>("rejected", &BatchReply { results, committed: None });
}

/// Replicas agree to skip the log entries that were given to `kactor recover --reject-entry`.
fn agree_on_rejected(out: &mut Examples) {
    out.request("one", &AgreeOnRejected { header: header(), entries: vec![LAST] });
    for (variant, reply) in [
        ("agreed", Ok(RejectedReply::Agreed { entries: vec![LAST] })),
        ("applied", Ok(RejectedReply::Applied { entry: LAST })),
        ("refused", Err(RaftRejection::Stopped)),
    ] {
        out.reply::<AgreeOnRejected>(variant, &reply);
    }
}

fn comparisons(out: &mut Examples) {
    out.request("now", &CompareStates {});
    let range = RangeChecksumEntry { range: "//pods/".into(), n_objects: 300, checksum: u64::MAX };
    let equal = ReplicaChecksums {
        replica: ReplicaId(2),
        host: "c2".into(),
        ranges: Some(vec![range]),
        difference: None,
    };
    let diverged = ReplicaChecksums { difference: Some("it differs".into()), ..equal.clone() };
    let unresponsive = ReplicaChecksums { ranges: None, ..equal.clone() };
    let comparison =
        StateComparison { index: 70_000, replicas: vec![equal, diverged, unresponsive] };
    out.reply::<CompareStates>("compared", &Ok(comparison));
    for (variant, error) in [
        ("not-leader", CompareError::NotLeader),
        ("late", CompareError::Timeout),
        ("unreached", CompareError::Unreachable { reason: "it is gone".into() }),
    ] {
        out.reply::<CompareStates>(variant, &Err(error));
    }
}

/// A replica reports each start (boot) to its peers, so that they can detect a rolled-back disk.
fn confirm_boot(out: &mut Examples) {
    let boot = Boot { number: 300, nonce: 1 << 60 };
    let request = AnnounceBoot { header: header(), boot, vote: Some(VOTE), last: Some(LAST) };
    out.request("begun", &ConfirmBoot(request.clone()));
    out.request("fresh", &ConfirmBoot(AnnounceBoot { vote: None, last: None, ..request }));
    for (variant, reply) in [
        ("confirmed", Ok(ConfirmBootReply::Confirmed)),
        ("outdated", Ok(ConfirmBootReply::Outdated { known: boot })),
        ("lost-entry", Ok(ConfirmBootReply::LostEntry { index: 70_000 })),
        ("refused", Err(RaftRejection::Stopped)),
    ] {
        out.reply::<ConfirmBoot>(variant, &reply);
    }
}

fn reads(out: &mut Examples) {
    out.request("now", &ReadIndex {});
    out.reply::<ReadIndex>("index", &Ok(70_000));
    for (variant, error) in [
        ("not-leader", ReadIndexError::NotLeader { leader: Some(ReplicaId(2)) }),
        ("no-quorum", ReadIndexError::NoQuorum),
        ("stopped", ReadIndexError::Stopped),
    ] {
        out.reply::<ReadIndex>(variant, &Err(error));
    }
}

fn entries(out: &mut Examples) {
    let heartbeat = AppendEntries {
        header: header(),
        vote: VOTE,
        previous: Some(LAST),
        committed: Some(LAST),
        entries: Vec::new(),
    };
    out.request("heartbeat", &heartbeat);
    let entries = vec![Bytes::from_static(b"first"), Bytes::from_static(b"second")];
    out.request("entries", &AppendEntries { previous: None, entries, ..heartbeat });
    for (variant, reply) in [
        ("success", Ok(AppendReply::Success)),
        ("partly", Ok(AppendReply::PartialSuccess { last: Some(LAST) })),
        ("conflict", Ok(AppendReply::Conflict)),
        ("higher-vote", Ok(AppendReply::HigherVote { vote: VOTE })),
        ("other-cluster", Err(RaftRejection::OtherCluster { ours: "c2".into() })),
        ("other-replica", Err(RaftRejection::OtherReplica { ours: ReplicaId(4) })),
        ("full", Err(RaftRejection::Full)),
        ("malformed", Err(RaftRejection::Malformed { reason: "no record".into() })),
        ("stopped", Err(RaftRejection::Stopped)),
        ("slow", Err(RaftRejection::Slow)),
        ("unconfirmed", Err(RaftRejection::Unconfirmed)),
    ] {
        out.reply::<AppendEntries>(variant, &reply);
    }
}

fn votes(out: &mut Examples) {
    let vote = RaftVote { committed: false, ..VOTE };
    for (variant, kind) in
        [("pre", VoteKind::Pre), ("real", VoteKind::Real), ("transfer", VoteKind::Transfer)]
    {
        out.request(variant, &RequestVote { header: header(), kind, vote, last: Some(LAST) });
    }
    out.reply::<RequestVote>("granted", &Ok(VoteReply { vote, granted: true, last: None }));
    out.reply::<RequestVote>("refused", &Err(RaftRejection::Stopped));
}

fn snapshots(out: &mut Examples) {
    let chunk = InstallSnapshot {
        header: header(),
        vote: VOTE,
        transfer: 300,
        offset: 0,
        chunk: Bytes::from_static(b"KACTSNAP"),
        end: None,
    };
    out.request("piece", &chunk);
    let membership = Bytes::from_static(b"membership");
    let end = SnapshotEnd { last: Some(LAST), membership_id: Some(LAST), membership };
    out.request("end", &InstallSnapshot { offset: 8, end: Some(end), ..chunk });
    for (variant, reply) in [
        ("next", Ok(SnapshotReply::Next { offset: 8 })),
        ("done", Ok(SnapshotReply::Done { vote: VOTE })),
        ("unknown", Ok(SnapshotReply::Unknown)),
        ("damaged", Ok(SnapshotReply::Damaged { reason: "it is cut".into() })),
        ("refused", Err(RaftRejection::Full)),
    ] {
        out.reply::<InstallSnapshot>(variant, &reply);
    }
}

fn transfers(out: &mut Examples) {
    let transfer =
        TransferLeader { header: header(), vote: VOTE, successor: ReplicaId(3), last: Some(LAST) };
    out.request("asked", &transfer);
    for (variant, reply) in [
        ("taken", Ok(TransferReply::Accepted)),
        ("vote-changed", Ok(TransferReply::VoteChanged { vote: VOTE })),
        ("behind", Ok(TransferReply::Behind { last: None })),
        ("refused", Err(RaftRejection::Stopped)),
    ] {
        out.reply::<TransferLeader>(variant, &reply);
    }
}

fn checksums(out: &mut Examples) {
    let request = CompareState { header: header(), index: 70_000, range: None };
    out.request("ranges", &request);
    out.request("objects", &CompareState { range: Some("//pods/".into()), ..request });
    let range = RangeChecksumEntry { range: "//pods/".into(), n_objects: 300, checksum: u64::MAX };
    let object =
        ObjectChecksumEntry { key: super::key("web"), modified: Revision(70_000), hash: 1 << 60 };
    for (variant, reply) in [
        ("passed", Ok(StateChecksums::AlreadyApplied { applied: 70_001 })),
        ("ranges", Ok(StateChecksums::Ranges(vec![range]))),
        ("objects", Ok(StateChecksums::Objects(vec![object]))),
        ("refused", Err(RaftRejection::Stopped)),
    ] {
        out.reply::<CompareState>(variant, &reply);
    }
}
