//! A history recorded from kube-apiserver under faults, and copies of it with one falsification each.

use crate::cluster::checker::history::{
    AccessProbe, ApiAnswer, ApiCall, ApiOperation, ChangeType, ClientHistory, CollectionHistory,
    ObjectState, ReadVersion, RunTime, WatchedEvent, WriteVerb,
};
use crate::cluster::checker::violation::{Guarantee, Violations};
use crate::cluster::checker::{check, coverage, revocation};
use crate::cluster::workload::history_file;

/// To record it again, run `tests/check-history --kubernetes --save`.
fn recorded() -> ClientHistory {
    history_file::load(
        &kactor_tests::tidy::root().join("tests/data/kube-apiserver-history.json.gz"),
    )
}

/// `tests/check-history --recheck FILE` runs this test on another history.
#[test]
fn saved_history_is_consistent() {
    let path = std::env::var_os("KACTOR_CHECKER_RECHECK");
    let history = path.map_or_else(recorded, |it| history_file::load(it.as_ref()));
    let violations = check(&history);
    assert!(violations.count() == 0, "\n{}", violations.report(&history.faults));
}

#[test]
fn history_of_failed_requests_is_not_enough() {
    let mut history = recorded();
    assert_eq!(coverage::shortfalls(&history), Vec::<String>::new());
    for call in history.collections.iter_mut().flat_map(|it| &mut it.calls) {
        if call.host.index == 1 {
            call.answer = ApiAnswer::Unknown(Some(503));
        }
    }
    assert_eq!(check(&history).count(), 0);
    assert!(coverage::shortfalls(&history).contains(&"success on host-2: 0 of 100".to_owned()));
}

type Falsification = fn(&mut CollectionHistory);

#[test]
fn finds_each_falsification_in_each_collection() {
    let falsifications: [(Falsification, Guarantee); 13] = [
        (|it| repeat_at_end(it, is_get), Guarantee::LinearizableReads),
        (|it| repeat_at_end(it, is_list), Guarantee::LinearizableReads),
        (|it| repeat_at_end(it, is_patch), Guarantee::LinearizableWrites),
        (|it| repeat_at_end(it, is_dry_run_patch), Guarantee::LinearizableWrites),
        (|it| repeat_at_end(it, is_list_at_zero), Guarantee::MonotonicHosts),
        (change_value_of_get, Guarantee::UniqueRevisions),
        (drop_item_of_list, Guarantee::SnapshotLists),
        (reject_writes_that_took_effect, Guarantee::RequestedChanges),
        (give_all_objects_one_uid, Guarantee::UniqueUids),
        (hide_patch_from_all_watches, Guarantee::CompleteWatches),
        (|it| _ = three_changes(it).remove(1), Guarantee::CompleteWatches),
        (|it| three_changes(it).swap(0, 1), Guarantee::OrderedWatches),
        (repeat_event, Guarantee::OrderedWatches),
    ];
    let original = recorded();
    for (row, (falsify, expected)) in falsifications.into_iter().enumerate() {
        for collection in 0..original.collections.len() {
            let mut history = original.clone();
            falsify(&mut history.collections[collection]);
            let found = check(&history).guarantees();
            assert!(found.contains(&expected), "row {row}, collection {collection}: {found:?}");
        }
    }
}

#[test]
fn finds_each_refusal_that_is_taken_back() {
    let original = recorded().access;
    let refusals = revocation::check(&original, &mut Violations::default());
    assert!(!refusals.is_empty());
    for refusal in refusals {
        let mut access = original.clone();
        access.probes.push(AccessProbe { is_accepted: true, called: END, ..refusal });
        let found = check(&ClientHistory { access, ..ClientHistory::default() }).guarantees();
        assert_eq!(found, [Guarantee::LastingRevocations], "{refusal:?}");
    }
}

const END: RunTime = RunTime(u64::MAX);

fn is_get(it: ApiOperation) -> bool {
    matches!(it, ApiOperation::Get { version: ReadVersion::Latest, .. })
}

fn is_list(it: ApiOperation) -> bool {
    matches!(it, ApiOperation::List { version: ReadVersion::Latest, .. })
}

fn is_list_at_zero(it: ApiOperation) -> bool {
    matches!(it, ApiOperation::List { version: ReadVersion::Any, .. })
}

fn is_patch(it: ApiOperation) -> bool {
    matches!(it.real_write(), Some(WriteVerb::Patch(_)))
}

fn is_dry_run_patch(it: ApiOperation) -> bool {
    matches!(it, ApiOperation::Write { write: WriteVerb::Patch(_), is_dry_run: true, .. })
}

/// Returns the first selected call that returned an object.
fn first(history: &mut CollectionHistory, is_selected: fn(ApiOperation) -> bool) -> &mut ApiCall {
    let mut calls = history.calls.iter_mut();
    calls.find(|it| is_selected(it.operation) && !it.answer.objects().is_empty()).unwrap()
}

/// A host answers from a state of long ago.
fn repeat_at_end(history: &mut CollectionHistory, is_selected: fn(ApiOperation) -> bool) {
    let call = ApiCall { called: END, returned: END, ..first(history, is_selected).clone() };
    history.calls.push(call);
}

fn change_value_of_get(history: &mut CollectionHistory) {
    let call = first(history, is_get);
    let object = call.answer.objects()[0];
    call.answer = ApiAnswer::Object(ObjectState { value: 3 - object.value, ..object });
}

fn drop_item_of_list(history: &mut CollectionHistory) {
    let ApiAnswer::List { items, .. } = &mut first(history, is_list).answer else { unreachable!() };
    items.pop();
}

/// Writes of unknown outcome are rejected too, since one of them could explain the change instead.
fn reject_writes_that_took_effect(history: &mut CollectionHistory) {
    let deleted = history.calls.iter().position(|it| {
        it.operation.real_write().is_some() && matches!(it.answer, ApiAnswer::Deleted { .. })
    });
    history.calls[deleted.unwrap()].answer = ApiAnswer::Rejected(429);
    history.calls.retain(|it| it.answer.is_definite());
}

fn give_all_objects_one_uid(history: &mut CollectionHistory) {
    for (_, event) in history.watches.iter_mut().flat_map(|it| &mut it.events) {
        if let WatchedEvent::Change(_, object) = event {
            object.uid = 1;
        }
    }
}

/// An acknowledged write is lost.
fn hide_patch_from_all_watches(history: &mut CollectionHistory) {
    let object = first(history, is_patch).answer.objects()[0];
    let events =
        [ChangeType::Added, ChangeType::Modified].map(|it| WatchedEvent::Change(it, object));
    history.watches.iter_mut().for_each(|it| it.events.retain(|it| !events.contains(&it.1)));
}

/// Adds a copy of a watch that has delivered at least three changes, and returns the events of the copy.
fn three_changes(history: &mut CollectionHistory) -> &mut Vec<(RunTime, WatchedEvent)> {
    let mut watch = history.watches.iter().find(|it| it.changes().count() >= 3).unwrap().clone();
    watch.events.retain(|it| matches!(it.1, WatchedEvent::Change(..)));
    history.watches.push(watch);
    &mut history.watches.last_mut().unwrap().events
}

fn repeat_event(history: &mut CollectionHistory) {
    let events = three_changes(history);
    events.insert(1, events[0]);
}
