//! Small histories of one object, each on one side of a rule.

use crate::cluster::checker::check;
use crate::cluster::checker::history::ApiAnswer::{self, AlreadyExists, Conflict, NotFound};
use crate::cluster::checker::history::ChangeType::{self, Added, Deleted, Modified};
use crate::cluster::checker::history::ReadVersion::{self, Any, Exact, Latest, NotOlderThan};
use crate::cluster::checker::history::WriteVerb::{self, Create, Patch, PatchStatus, Replace};
use crate::cluster::checker::history::{
    AccessHistory, AccessProbe, ApiCall, ApiOperation, ClientHistory, CollectionHistory,
    CollectionKind, GrantId, HostIdentity, ObjectState, RunTime, ServerUnderTest, WatchSession,
    WatchedEvent,
};
use crate::cluster::checker::violation::Guarantee::{self, *};

const HOST: HostIdentity = HostIdentity { index: 0, generation: 0 };
const UNKNOWN: ApiAnswer = ApiAnswer::Unknown(Some(504));
const DELETE: WriteVerb = WriteVerb::Delete { if_uid: None };
const UID: u64 = 7 << 32;
const GONE: ApiAnswer = ApiAnswer::Deleted { uid: UID };

fn state(revision: u64, value: u64) -> ObjectState {
    ObjectState { key: 0, uid: UID, revision, value, status: 0 }
}

fn object(revision: u64, value: u64) -> ApiAnswer {
    ApiAnswer::Object(state(revision, value))
}

/// A call that takes from `called` to `called + 5`.
fn call(called: u64, operation: ApiOperation, answer: ApiAnswer) -> ApiCall {
    ApiCall {
        host: HOST,
        called: RunTime(called),
        returned: RunTime(called + 5),
        operation,
        answer,
    }
}

fn get(called: u64, version: ReadVersion, answer: ApiAnswer) -> ApiCall {
    call(called, ApiOperation::Get { key: 0, version }, answer)
}

fn list(called: u64, version: ReadVersion, revision: u64, items: &[ObjectState]) -> ApiCall {
    let answer = ApiAnswer::List { revision, items: items.to_vec() };
    call(called, ApiOperation::List { version, is_paged: false }, answer)
}

fn write(called: u64, write: WriteVerb, answer: ApiAnswer) -> ApiCall {
    call(called, ApiOperation::Write { key: 0, write, is_dry_run: false }, answer)
}

fn dry_run(called: u64, write: WriteVerb, answer: ApiAnswer) -> ApiCall {
    call(called, ApiOperation::Write { key: 0, write, is_dry_run: true }, answer)
}

/// A watch whose events arrive after all calls.
fn watch(from_revision: u64, events: impl IntoIterator<Item = WatchedEvent>) -> WatchSession {
    let events = events.into_iter().map(|it| (RunTime(1000), it)).collect();
    WatchSession { host: Some(HOST), called: RunTime(0), from_revision, events }
}

/// Starts with value 1 at revision 10, created at time 10, and value 2 at revision 20, patched at time 20.
fn history(calls: Vec<ApiCall>, changes: &[(ChangeType, ObjectState)]) -> ClientHistory {
    let first_calls = vec![write(10, Create(1), object(10, 1)), write(20, Patch(2), object(20, 2))];
    let changes = [&[(Added, state(10, 1)), (Modified, state(20, 2))], changes].concat();
    let watches = vec![watch(0, changes.into_iter().map(|it| WatchedEvent::Change(it.0, it.1)))];
    let calls = [first_calls, calls].concat();
    let collection = CollectionHistory { kind: CollectionKind::Counter, calls, watches };
    ClientHistory { collections: vec![collection], ..ClientHistory::default() }
}

#[track_caller]
fn assert_verdict(name: &str, history: &ClientHistory, expected: Option<Guarantee>) {
    let violations = check(history);
    let report = violations.report(&[]);
    match expected {
        None => assert_eq!(violations.count(), 0, "{name}:\n{report}"),
        Some(it) => assert!(violations.guarantees().contains(&it), "{name}:\n{report}"),
    }
}

#[test]
fn judges_calls_that_change_nothing() {
    let (old, new) = (state(10, 1), state(20, 2));
    let replace = |if_revision| Replace { value: 2, if_revision };
    for (call, expected) in [
        (get(30, Latest, object(20, 2)), None),
        (get(22, Latest, object(10, 1)), None),
        (get(12, Latest, NotFound), None),
        (get(30, Latest, object(10, 1)), Some(LinearizableReads)),
        (get(30, Latest, NotFound), Some(LinearizableReads)),
        (get(1, Latest, object(10, 1)), Some(LinearizableReads)),
        (get(30, Latest, object(20, 1)), Some(UniqueRevisions)),
        (get(30, Any, object(10, 1)), None),
        (get(30, Any, NotFound), None),
        (get(30, Any, object(15, 1)), Some(CompleteWatches)),
        (get(30, NotOlderThan(19), object(10, 1)), None),
        (get(30, NotOlderThan(20), object(10, 1)), Some(RequestedRevisions)),
        (list(30, Latest, 25, &[new]), None),
        (list(30, Latest, 15, &[old]), Some(LinearizableReads)),
        (list(30, Latest, 25, &[old]), Some(SnapshotLists)),
        (list(30, Any, 15, &[]), Some(SnapshotLists)),
        (list(30, Exact(15), 15, &[old]), None),
        (list(30, Exact(15), 20, &[new]), Some(RequestedRevisions)),
        (write(30, Patch(2), object(20, 2)), None),
        (write(22, Patch(1), object(10, 1)), None),
        (write(30, Patch(1), object(10, 1)), Some(LinearizableWrites)),
        (write(30, Patch(1), object(20, 2)), Some(LinearizableWrites)),
        (write(30, Patch(1), object(30, 1)), Some(CompleteWatches)),
        (write(30, Create(1), AlreadyExists), None),
        (write(1, Create(1), AlreadyExists), Some(LinearizableWrites)),
        (write(30, replace(10), Conflict), None),
        (write(30, replace(20), Conflict), Some(LinearizableWrites)),
        (write(30, replace(10), object(20, 2)), Some(LinearizableWrites)),
        (write(30, WriteVerb::Delete { if_uid: Some(UID) }, Conflict), Some(LinearizableWrites)),
        (write(30, DELETE, NotFound), Some(LinearizableWrites)),
        (write(30, DELETE, GONE), Some(LinearizableWrites)),
        (write(30, DELETE, UNKNOWN), None),
        (dry_run(30, DELETE, GONE), None),
        (dry_run(30, Patch(1), object(20, 1)), None),
        (dry_run(30, Patch(1), object(10, 1)), Some(LinearizableWrites)),
    ] {
        assert_verdict(&call.to_string(), &history(vec![call], &[]), expected);
    }
}

#[test]
fn needs_one_request_for_each_change() {
    let set = |revision, value| (Modified, state(revision, value));
    let recreated = vec![(Deleted, state(30, 2)), (Added, state(40, 1))];
    let replace = Replace { value: 1, if_revision: 20 };
    for (name, calls, changes, expected) in [
        ("no request", vec![], vec![set(30, 1)], Some(RequestedChanges)),
        ("unknown outcome", vec![write(30, Patch(1), UNKNOWN)], vec![set(30, 1)], None),
        (
            "long after its timeout",
            vec![write(1, Patch(1), UNKNOWN), get(90, Latest, object(20, 2))],
            vec![set(30, 1)],
            None,
        ),
        (
            "seen before it was sent",
            vec![get(30, Latest, object(30, 1)), write(40, Patch(1), UNKNOWN)],
            vec![set(30, 1)],
            Some(RequestedChanges),
        ),
        (
            "rejected",
            vec![write(30, Patch(1), ApiAnswer::Rejected(429))],
            vec![set(30, 1)],
            Some(RequestedChanges),
        ),
        (
            "kactor answered 503",
            vec![write(30, Patch(1), ApiAnswer::Unknown(Some(503)))],
            vec![set(30, 1)],
            Some(RequestedChanges),
        ),
        ("dry run", vec![dry_run(30, Patch(1), UNKNOWN)], vec![set(30, 1)], Some(RequestedChanges)),
        (
            "another subresource",
            vec![write(30, PatchStatus(1), UNKNOWN)],
            vec![set(30, 1)],
            Some(RequestedChanges),
        ),
        (
            "applied twice",
            vec![write(30, Patch(1), UNKNOWN), write(40, Patch(2), object(40, 2))],
            vec![set(30, 1), set(40, 2), set(50, 1)],
            Some(RequestedChanges),
        ),
        (
            "the conditional write is used first",
            vec![
                write(30, Patch(1), UNKNOWN),
                write(31, replace, UNKNOWN),
                write(40, Patch(2), object(40, 2)),
            ],
            vec![set(30, 1), set(40, 2), set(50, 1)],
            None,
        ),
        (
            "two patches, of which one changes nothing",
            vec![write(30, Patch(1), object(30, 1)), write(31, Patch(1), object(30, 1))],
            vec![set(30, 1)],
            None,
        ),
        (
            "two winners of one precondition",
            vec![write(30, replace, object(30, 1)), write(31, replace, object(30, 1))],
            vec![set(30, 1)],
            Some(LinearizableWrites),
        ),
        (
            "two deletions of one object",
            vec![write(30, DELETE, GONE), write(31, DELETE, GONE)],
            vec![(Deleted, state(30, 2))],
            Some(LinearizableWrites),
        ),
        (
            "a UID returns",
            vec![write(30, DELETE, GONE), write(40, Create(1), UNKNOWN)],
            recreated,
            Some(UniqueUids),
        ),
        (
            "created while it exists",
            vec![write(30, Create(1), UNKNOWN)],
            vec![(Added, ObjectState { uid: 8, ..state(30, 1) })],
            Some(CompleteWatches),
        ),
    ] {
        assert_verdict(name, &history(calls, &changes), expected);
    }
}

#[test]
fn host_may_lag_but_not_go_back() {
    use ServerUnderTest::{Kactor, KubeApiserver};
    let new = [state(20, 2)];
    let (other, replaced) =
        (HostIdentity { index: 1, ..HOST }, HostIdentity { generation: 1, ..HOST });
    for (server, first, host, expected) in [
        (Kactor, list(30, Any, 20, &new), HOST, Some(MonotonicHosts)),
        (Kactor, list(30, Any, 20, &new), other, None),
        (Kactor, list(30, Any, 20, &new), replaced, None),
        (Kactor, list(38, Any, 20, &new), HOST, None),
        (Kactor, get(30, Latest, object(20, 2)), HOST, Some(MonotonicHosts)),
        (KubeApiserver, get(30, Latest, object(20, 2)), HOST, None),
        (KubeApiserver, list(30, Any, 20, &new), HOST, Some(MonotonicHosts)),
    ] {
        let name = format!("{server:?}, {host:?}, {first}");
        let calls = vec![first, ApiCall { host, ..get(40, Any, object(10, 1)) }];
        assert_verdict(&name, &ClientHistory { server, ..history(calls, &[]) }, expected);
    }
}

#[test]
fn judges_watches() {
    use WatchedEvent::{Bookmark, Change, Expired};
    let (added, modified) = (Change(Added, state(10, 1)), Change(Modified, state(20, 2)));
    for (from_revision, events, expected) in [
        (0, vec![added, Bookmark(19), modified, Bookmark(25)], None),
        (0, vec![added], None),
        (10, vec![modified], None),
        (0, vec![modified], Some(CompleteWatches)),
        (0, vec![added, Bookmark(20)], Some(CompleteWatches)),
        (10, vec![added, modified], Some(OrderedWatches)),
        (0, vec![added, modified, modified], Some(OrderedWatches)),
        (0, vec![modified, added], Some(OrderedWatches)),
        (10, vec![Change(Modified, state(20, 1))], Some(UniqueRevisions)),
        (10, vec![Expired], Some(ResumableWatches)),
    ] {
        let mut history = history(vec![], &[]);
        history.collections[0].watches.push(watch(from_revision, events.clone()));
        assert_verdict(&format!("from {from_revision}: {events:?}"), &history, expected);
    }
}

#[test]
fn judges_revoked_access() {
    const REVOKED_AT: RunTime = RunTime(10);
    let grant = GrantId::Token(1);
    // Each probe is (time, connection, is_accepted).
    for (name, probes, expected) in [
        ("refused late", [(5, 1, true), (20, 1, true), (30, 1, false)], None),
        ("accepted again", [(5, 1, true), (20, 1, false), (30, 2, true)], Some(LastingRevocations)),
        ("grant not yet seen", [(15, 1, false), (20, 1, true), (30, 1, false)], None),
        ("refused while starting", [(5, 1, true), (20, 2, false), (30, 2, true)], None),
        ("refused before the revocation", [(5, 1, true), (6, 1, false), (30, 1, true)], None),
    ] {
        let probes = probes.map(|(time, connection, is_accepted)| AccessProbe {
            host: HOST,
            grant,
            connection,
            called: RunTime(time),
            is_accepted,
        });
        let access =
            AccessHistory { revocations: vec![(grant, REVOKED_AT)], probes: probes.into() };
        assert_verdict(name, &ClientHistory { access, ..ClientHistory::default() }, expected);
    }
}

#[test]
fn report_shows_the_two_calls_that_contradict_each_other() {
    let history = history(vec![write(3000, Patch(1), object(10, 1))], &[]);
    let faults = [(RunTime(2000), "pause".to_owned()), (RunTime(4000), "kill".to_owned())];
    let expected = "\
violated 1 time(s): a write acts on the latest state
  change: Added #0(rv 10, uid 00000007, value 1, status 0), watched at 0.0010 s
  change: Modified #0(rv 20, uid 00000007, value 2, status 0), watched at 0.0010 s
  first: 0.0000 s to 0.0000 s, host-1: Patch(2) #0 -> #0(rv 20, uid 00000007, value 2, status 0)
  then:  0.0030 s to 0.0030 s, host-1: Patch(1) #0 -> #0(rv 10, uid 00000007, value 1, status 0)
  last fault: 0.0020 s, pause
";
    assert_eq!(check(&history).report(&faults), expected);
}

/// A search would double with each write of unknown outcome, and never finish this.
#[test]
fn checks_as_many_calls_as_an_hour_has() {
    let (mut calls, mut changes) = (Vec::new(), Vec::new());
    for n in 3..150_000 {
        let (revision, value) = (10 * n, 2 - n % 2);
        let answer = if n % 7 == 0 { UNKNOWN } else { object(revision, value) };
        calls.push(write(20 * n, Patch(value), answer));
        calls.push(get(20 * n + 10, Latest, object(revision, value)));
        changes.push((Modified, state(revision, value)));
    }
    let mut history = history(calls, &changes);
    history.collections[0].watches[0].events.iter_mut().for_each(|it| it.0 = RunTime(u64::MAX));
    assert_verdict("long", &history, None);
}
