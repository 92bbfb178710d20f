//! Golden files: one encoded example of every message and every variant, kept forever.
//!
//! A committed file must always decode to a value that encodes to the same bytes. `UPDATE_EXPECT=1` writes the examples
//! that have no file yet; it never changes an existing one. The variant names and sample strings below are part of the
//! committed files, so they cannot be changed. A message that has no example here gets them from its type.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use kactor_protocol::certificates::*;
use kactor_protocol::codec::encode;
use kactor_protocol::frame::{ActorEndpoint, Frame, FrameHeader, FrameKind, Rejection};
use kactor_protocol::ids::EnvelopeId;
use kactor_protocol::inspection::*;
use kactor_protocol::message::{Message, MessageDescriptor};
use kactor_protocol::store::*;
use kactor_protocol::table::MESSAGES;
use kactor_protocol::*;

#[path = "golden/cluster_examples.rs"]
mod cluster_examples;
#[path = "golden/derived_examples.rs"]
mod derived_examples;
#[path = "golden/node_examples.rs"]
mod node_examples;
#[path = "golden/raft_examples.rs"]
mod raft_examples;
#[path = "golden/upgrade_examples.rs"]
mod upgrade_examples;

/// File name → bytes.
struct Examples(BTreeMap<String, Bytes>);

impl Examples {
    fn request<M: Message>(&mut self, variant: &str, message: &M) {
        self.add(&M::DESCRIPTOR, "request", variant, encode(message).unwrap());
    }

    fn reply<M: Message>(&mut self, variant: &str, reply: &M::Reply) {
        self.add(&M::DESCRIPTOR, "reply", variant, encode(reply).unwrap());
    }

    fn add(&mut self, descriptor: &MessageDescriptor, side: &str, variant: &str, bytes: Bytes) {
        let name = format!("{:04}-{}.{side}.{variant}.bin", descriptor.id.0, descriptor.name);
        assert!(self.0.insert(name.clone(), bytes).is_none(), "two examples are named {name}");
    }
}

fn examples() -> Examples {
    let mut out = Examples(BTreeMap::new());
    store_examples(&mut out);
    node_examples::add(&mut out);
    raft_examples::add(&mut out);
    certificate_examples(&mut out);
    cluster_examples::add(&mut out);
    upgrade_examples::add(&mut out);
    inspection_queries(&mut out);
    inspection_replies(&mut out);
    forward_inspection_examples(&mut out);
    table::visit(&mut out);
    out
}

fn key(name: &str) -> Key {
    Key::new("", "pods", "default", name).unwrap()
}

fn store_examples(out: &mut Examples) {
    let value = StoreValue {
        storage_version: 1,
        flags: 3,
        uid: "0a1b".into(),
        body: Bytes::from_static(br#"{"a":1}"#),
    };
    let put = |precondition| Write::Put {
        key: key("web"),
        precondition,
        value: value.clone(),
        expires_at: None,
    };
    let expiring = Write::Put {
        key: key("event"),
        precondition: Precondition::None,
        value: value.clone(),
        expires_at: Some(Timestamp(1_795_262_400_000)),
    };
    let delete =
        Write::Delete { key: key("web"), precondition: Precondition::Revision(Revision(300)) };
    let (revision, uid) = (Revision(70_000), Uid::from("0a1b"));
    for (variant, write) in [
        ("put-absent", put(Precondition::Absent)),
        ("put-revision", put(Precondition::Revision(revision))),
        ("put-uid", put(Precondition::Uid(uid.clone()))),
        ("put-uid-revision", put(Precondition::UidAndRevision(uid.clone(), revision))),
        ("put-expiring", expiring),
        ("delete", delete),
        ("touch", Write::Touch { key: key("web") }),
        ("add", Write::Add { key: key("count"), delta: -2, at_most: None }),
        ("add-bounded", Write::Add { key: key("count"), delta: 2, at_most: Some(10) }),
    ] {
        out.request(variant, &Propose::single_write(write));
    }
    let guards = vec![
        Guard::Revision { key: key("a"), revision },
        Guard::Absent { key: key("b") },
        Guard::Present { key: key("c") },
        Guard::AtMost { key: key("d"), value: 9 },
    ];
    let writes = vec![Write::Touch { key: key("web") }];
    out.request(
        "guards",
        &Propose { leader_epoch: Some(LeaderEpoch(4)), guards, writes, trace: TraceId(5) },
    );
    propose_replies(out, revision, uid);
}

fn propose_replies(out: &mut Examples, revision: Revision, uid: Uid) {
    let outcomes = vec![
        StoreWriteOutcome { revision, effect: WriteEffect::Changed },
        StoreWriteOutcome { revision, effect: WriteEffect::Unchanged },
    ];
    out.reply::<Propose>("committed", &Ok(CommitResult { revision, outcomes }));
    let guard = |failure| ProposeError::GuardFailed { key: key("web"), failure };
    let web_key = || key("web");
    for (variant, error) in [
        ("not-leader", ProposeError::NotLeader { leader: Some(ReplicaId(2)) }),
        (
            "conflict",
            ProposeError::Conflict { key: web_key(), expected: Revision(1), current: revision },
        ),
        ("exists", ProposeError::Exists { key: web_key() }),
        ("not-found", ProposeError::NotFound { key: web_key() }),
        ("uid", ProposeError::UidMismatch { key: web_key(), expected: uid.clone(), current: uid }),
        ("guard-revision", guard(GuardFailure::Revision { expected: revision, current: None })),
        ("guard-present", guard(GuardFailure::Present)),
        ("guard-absent", guard(GuardFailure::Absent)),
        ("guard-bound", guard(GuardFailure::AboveBound { current: 3, at_most: 2 })),
        ("above-limit", ProposeError::AboveLimit { key: web_key(), value: 3, at_most: 2 }),
        ("not-counter", ProposeError::NotCounter { key: web_key() }),
        (
            "deposed",
            ProposeError::StaleEpoch { leader_epoch: LeaderEpoch(1), current: LeaderEpoch(2) },
        ),
        ("too-large", ProposeError::TooLarge { what: "writes".into(), size: 129, max: 128 }),
        ("invalid", ProposeError::Invalid { reason: "empty".into() }),
        ("full", ProposeError::Full),
        ("overloaded", ProposeError::Overloaded),
        ("no-quorum", ProposeError::NoQuorum),
        ("timeout", ProposeError::Timeout),
        ("stopped", ProposeError::Stopped),
    ] {
        out.reply::<Propose>(variant, &Err(error));
    }
}

fn certificate_examples(out: &mut Examples) {
    out.request("version", &SyncCa { version: 7 });
    out.reply::<SyncCa>("behind", &CaSyncStatus { version: 6, last_error: Some("full".into()) });
    out.request("renew", &RenewCertificate { request: "-----BEGIN".into() });
    let renewed = RenewedCertificate { certificate: "-----BEGIN C".into(), ca: "CA".into() };
    out.reply::<RenewCertificate>("renewed", &Ok(renewed));
    let reason = || "another key".into();
    out.reply::<RenewCertificate>("refused", &Err(RenewError::Rejected { reason: reason() }));
    out.reply::<RenewCertificate>(
        "unavailable",
        &Err(RenewError::Unavailable { reason: reason() }),
    );
}

fn actor(name: &str) -> ActorName {
    ActorName::new(name).unwrap()
}

fn inspection_queries(out: &mut Examples) {
    let key = || "//pods/default/web".to_owned();
    for (variant, query) in [
        ("actors", InspectionQuery::Actors { prefix: "pod/".into(), limit: 10 }),
        ("inspect", InspectionQuery::Inspect { actor: actor("store") }),
        ("mailbox", InspectionQuery::Mailbox { actor: actor("store"), limit: 10 }),
        ("tap", InspectionQuery::Tap { actor: actor("store"), after: 300, limit: 10 }),
        ("trace", InspectionQuery::Trace { trace: TraceId(7), limit: 10 }),
        ("trace-of", InspectionQuery::TraceOf { key: key(), limit: 10 }),
        ("why", InspectionQuery::Why { key: key(), limit: 10 }),
        ("dead", InspectionQuery::Dead { limit: 10 }),
        ("top-busy", InspectionQuery::Top { by: TopSortKey::Busy, limit: 10 }),
        ("top-handled", InspectionQuery::Top { by: TopSortKey::Handled, limit: 10 }),
        ("top-mailbox", InspectionQuery::Top { by: TopSortKey::Mailbox, limit: 10 }),
        ("top-oldest-wait", InspectionQuery::Top { by: TopSortKey::OldestWait, limit: 10 }),
        ("top-restarts", InspectionQuery::Top { by: TopSortKey::Restarts, limit: 10 }),
    ] {
        out.request(variant, &query);
    }
}

fn forward_inspection_examples(out: &mut Examples) {
    let query = InspectionQuery::Inspect { actor: actor("store") };
    out.request("inspect", &ForwardInspection { query });
    out.reply::<ForwardInspection>(
        "not-found",
        &InspectionReply::NotFound { what: "actor x".into() },
    );
}

fn actor_row(status: ActorStatus) -> ActorRow {
    ActorRow {
        address: ActorAddress {
            host: HostId::new("n1").unwrap(),
            name: actor("store"),
            incarnation: Incarnation(2),
        },
        kind: "Store".into(),
        executor: "Control".into(),
        status,
        parent: Some(actor("root")),
        mailbox_len: 1,
        mailbox_len_max: 256,
        oldest_wait_ms: 3,
        handled: 70_000,
        busy_us: 5,
        restarts: 1,
        last_error: Some("panicked".into()),
    }
}

fn inspection_replies(out: &mut Examples) {
    let (at, trace, cause) = (Timestamp(1_795_262_400_000), TraceId(7), EnvelopeId(8));
    let record = HandledMessageRow {
        sequence: 301,
        at,
        actor: actor("store"),
        from: "api".into(),
        message: "Propose".into(),
        envelope_id: EnvelopeId(9),
        trace,
        cause,
        summary: "1 write".into(),
    };
    let trace_event = TraceEventRow {
        at,
        actor: "scheduler".into(),
        key: "//pods/default/web".into(),
        trace,
        cause,
        text: "0/1 nodes fit".into(),
    };
    let queued = MailboxRow {
        message: "Propose".into(),
        from: "api".into(),
        trace,
        cause,
        envelope_id: EnvelopeId(9),
        queued_ms: 4,
    };
    let dead_letter = DeadLetterRow {
        at,
        to: "pod/default/web".into(),
        from: "node".into(),
        message: "StopPod".into(),
        trace,
        reason: "it stopped".into(),
    };
    let report = Box::new(ActorReport {
        row: actor_row(ActorStatus::Running),
        state: Some("{}".into()),
        handling: Some(HandlingRow { message: "Propose".into(), trace, elapsed_ms: 2 }),
        recent_messages: vec![record.clone()],
        children: vec![actor("child")],
    });
    let statuses = [ActorStatus::Starting, ActorStatus::BackingOff, ActorStatus::Stopped];
    let (records, trace_events) = (vec![record], vec![trace_event]);
    for (variant, reply) in [
        ("actors", InspectionReply::Actors { actors: statuses.map(actor_row).to_vec() }),
        ("inspect", InspectionReply::Inspect { report }),
        ("mailbox", InspectionReply::Mailbox { messages: vec![queued] }),
        ("tap", InspectionReply::Tap { records: records.clone(), next: 301 }),
        (
            "trace",
            InspectionReply::Trace { records: records.clone(), trace_events: trace_events.clone() },
        ),
        ("trace-of", InspectionReply::TraceOf { records, trace_events: trace_events.clone() }),
        ("why", InspectionReply::Why { trace_events }),
        ("dead", InspectionReply::Dead { dead_letters: vec![dead_letter], total: 12 }),
        ("top", InspectionReply::Top { actors: vec![actor_row(ActorStatus::Running)] }),
        ("not-found", InspectionReply::NotFound { what: "actor x".into() }),
    ] {
        out.reply::<InspectionQuery>(variant, &reply);
    }
}

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn committed_files() -> BTreeMap<String, Vec<u8>> {
    let entries =
        std::fs::read_dir(golden_dir()).map(|it| it.collect::<Vec<_>>()).unwrap_or_default();
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.unwrap().path();
        (path.file_name().unwrap().to_str().unwrap().to_owned(), std::fs::read(path).unwrap())
    };
    entries.into_iter().map(read).collect()
}

#[test]
fn every_example_encodes_to_its_committed_bytes() {
    let mut files = committed_files();
    let mut missing = Vec::new();
    for (name, bytes) in examples().0 {
        match files.remove(&name) {
            Some(golden) => assert_eq!(
                bytes, golden,
                "{name} changed: released messages must not change; add a new message instead"
            ),
            None if std::env::var_os("UPDATE_EXPECT").is_some() => {
                std::fs::create_dir_all(golden_dir()).unwrap();
                std::fs::write(golden_dir().join(&name), &bytes).unwrap();
            }
            None => missing.push(name),
        }
    }
    assert!(missing.is_empty(), "no golden bytes; UPDATE_EXPECT=1 writes them: {missing:?}");
    files.retain(|name, _| name.starts_with('0'));
    assert!(files.is_empty(), "no example has these files' names any more: {:?}", files.keys());
}

#[test]
fn every_file_ever_committed_decodes_and_encodes_identically() {
    let files = committed_files();
    let mut n_messages = 0;
    for (name, bytes) in files.iter().filter(|(name, _)| name.ends_with(".bin")) {
        if name.starts_with("frame") {
            let frame = Frame::decode(Bytes::copy_from_slice(bytes)).expect(name);
            assert_eq!(frame.encode().unwrap(), bytes, "{name}");
            continue;
        }
        let id = MessageTypeId(name[..4].parse().expect(name));
        let descriptor =
            MessageDescriptor::lookup(id, 1).expect("messages are never removed from the table");
        let reencode = if name.contains(".request.") {
            descriptor.reencode_request
        } else {
            descriptor.reencode_reply
        };
        assert_eq!(&reencode(bytes).expect(name)[..], bytes, "{name}");
        n_messages += 1;
    }
    assert!(n_messages >= 2 * MESSAGES.len());
}

#[test]
fn every_message_has_golden_request_and_reply() {
    let files = committed_files();
    for descriptor in MESSAGES {
        for side in ["request", "reply"] {
            let prefix = format!("{:04}-{}.{side}.", descriptor.id.0, descriptor.name);
            assert!(files.keys().any(|it| it.starts_with(&prefix)), "no file {prefix}*.bin");
        }
    }
}

#[test]
fn frames_have_golden_bytes() {
    let endpoint = |name| Some(ActorEndpoint { name: actor(name), incarnation: Incarnation(3) });
    let header = |kind| FrameHeader {
        message: MessageTypeId(101),
        kind,
        id: EnvelopeId(7),
        trace: TraceId(8),
        cause: EnvelopeId(6),
        timeout_ms: 5000,
        to: endpoint("store"),
        from: None,
    };
    let rejections = [
        ("unsupported", Rejection::Unsupported { message: MessageTypeId(9), theirs: 2, ours: 1 }),
        ("not-permitted", Rejection::NotPermitted { message: "A".into(), permitted: "B".into() }),
        ("no-such-actor", Rejection::NoSuchActor { name: "x".into() }),
        ("not-taken", Rejection::NotHandled { name: "x".into(), message: "A".into() }),
        ("malformed", Rejection::Malformed { reason: "short".into() }),
        ("overloaded", Rejection::Overloaded),
        ("deadline", Rejection::DeadlineExceeded),
        ("ignored", Rejection::Ignored),
        ("failed", Rejection::Failed),
        ("stopped", Rejection::Stopped),
        ("unreachable", Rejection::Unreachable { host: "n2".into(), reason: "no route".into() }),
        ("lost", Rejection::Lost { host: "n2".into(), reason: "timed out".into() }),
    ];
    let mut frames = vec![("ask".to_owned(), FrameKind::Ask, Bytes::from_static(b"body"))];
    for (name, rejection) in rejections {
        frames.push((format!("refusal-{name}"), FrameKind::Rejection, encode(&rejection).unwrap()));
    }
    for (name, kind, body) in frames {
        let bytes = Frame { header: header(kind), body }.encode().unwrap();
        let path = golden_dir().join(format!("frame.{name}.bin"));
        if !path.exists() && std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(&path, &bytes).unwrap();
        }
        assert_eq!(std::fs::read(&path).expect("UPDATE_EXPECT=1 writes it"), bytes, "{name}");
    }
}
