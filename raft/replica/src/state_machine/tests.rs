//! Tests when checkpoints rewrite the database, and a checkpoint that runs concurrently with a snapshot installation.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::Path;

use futures::FutureExt;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_sim_world::SimWorld;
use openraft::RaftSnapshotBuilder;

use super::*;
use crate::journal::Journal;
use crate::raft_types::Membership;
use crate::state_db::{FileStateDb, InMemoryStateDb};

const MIB: u64 = 1 << 20;
const NOW: Timestamp = Timestamp(0);

async fn new_state_machine(env: &Env, store: &InMemoryStateDb) -> StateMachine {
    let dir = Path::new("/data");
    let opened = Journal::open(env.disk.clone(), &dir.join("journal"), 64 << 10, None).await;
    let failure = DiskFailure::default();
    let storage = StateMachineStorage {
        state_db: Box::new(store.clone()),
        loaded_meta: None,
        feature_level_max: 1,
        rejected_entries: Arc::new(RejectedEntries::open(env, dir, failure.clone()).unwrap()),
        writer: JournalWriter::start(env, opened.unwrap().0, failure.clone()),
        disk_failure: failure,
    };
    let shared_state = SharedState::new(ClusterState::new());
    StateMachine::new(env, shared_state, storage, DiskSpace::new(env.clone(), dir.to_owned(), 0))
}

#[test]
fn checkpoint_does_not_overwrite_newer_snapshot() {
    SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        let mut store = InMemoryStateDb::default();
        let mut state_machine = new_state_machine(host.env(), &store).await;
        let mut checkpoint = state_machine.get_snapshot_builder().await;
        let last = LogIdRecord { term: 1, index: 70 };
        let last_membership = StoredMembership::new(None, Membership::default());
        let meta = SnapshotMeta { last_log_id: Some(last.into()), last_membership };
        let body = SnapshotBody::State(Box::default());
        state_machine.install_snapshot(&meta, body).await.unwrap();
        checkpoint.build_snapshot().await.unwrap();
        assert_eq!(store.load().unwrap().unwrap().meta.last_applied, Some(last));
        assert_eq!(state_machine.progress.checkpoint(Duration::ZERO).index, Some(70));
        let recorded = installed_snapshot::read(host.env().disk.as_ref(), Path::new("/data"));
        assert_eq!(recorded.unwrap(), Some(last), "the installed snapshot is recorded");
    });
}

fn key(nth: usize) -> Key {
    Key::new("", "configmaps", "default", &format!("{nth:060}")).unwrap()
}

fn transact(write: Write) -> Command {
    Command::Transact { now: NOW, proposal: Propose::single_write(write) }
}

/// Builds a state without history.
fn state_with(n_objects: usize, body_len: usize) -> ClusterState {
    let mut state = ClusterState::new();
    let (uid, body) = ("u".repeat(36).as_str().into(), vec![0; body_len].into());
    let value = StoreValue { storage_version: 1, flags: 0, uid, body };
    for nth in 0..n_objects {
        let (key, value) = (key(nth), value.clone());
        state.apply(
            0,
            transact(Write::Put { key, precondition: Precondition::None, value, expires_at: None }),
        );
    }
    state.apply(0, Command::Compact { now: NOW, revision: state.revision() });
    state
}

fn delete_and_compact(state_machine: &StateMachine, objects: std::ops::Range<usize>) {
    let apply = |command: Command| {
        let index = state_machine.shared_state.read().applied_index() + 1;
        let payload = EntryPayload::Normal(RaftCommand(command.into()));
        state_machine.apply_entry(Entry { log_id: LogIdRecord { term: 1, index }.into(), payload });
    };
    for nth in objects {
        apply(transact(Write::Delete { key: key(nth), precondition: Precondition::None }));
    }
    let revision = state_machine.shared_state.read().revision();
    apply(Command::Compact { now: NOW, revision });
}

fn requests_rewrite(state_machine: &StateMachine) -> bool {
    state_machine.request_rewrite_if_due();
    state_machine.checkpoint_due.notified().now_or_never().is_some()
}

#[test]
fn rewrite_starts_while_it_fits_and_after_space_is_freed() {
    SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        let state_machine = new_state_machine(host.env(), &InMemoryStateDb::default()).await;
        state_machine.shared_state.install(state_with(21, 1 << 20));
        delete_and_compact(&state_machine, 0..1);
        for (case, disk_mib, free_mib, expected) in [
            ("plenty of space", 40, 500, false),
            ("little garbage", 22, 30, false),
            ("space is running out", 40, 35, true),
            ("no space", 60, 25, false),
            ("space was freed", 60, 30, true),
            ("no space again", 60, 25, false),
        ] {
            state_machine.progress.disk_bytes.store(disk_mib * MIB, Ordering::Relaxed);
            host.disk().set_free_bytes(Some(free_mib * MIB));
            world.sleep(Duration::from_secs(1)).await;
            assert_eq!(requests_rewrite(&state_machine), expected, "{case}");
        }
        delete_and_compact(&state_machine, 1..6);
        assert!(requests_rewrite(&state_machine), "objects were deleted");
        assert!(state_machine.take_checkpoint().full_state.is_some());
        assert!(!requests_rewrite(&state_machine), "another rewrite would gain nothing");
    });
}

#[test]
fn old_garbage_causes_one_rewrite() {
    const HOUR: Duration = Duration::from_secs(3600);
    SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        let state_machine = new_state_machine(host.env(), &InMemoryStateDb::default()).await;
        state_machine.shared_state.install(state_with(2, 10));
        for nth in 0..2 {
            delete_and_compact(&state_machine, nth..nth + 1);
            assert!(state_machine.take_checkpoint().full_state.is_none());
            world.sleep(4 * HOUR).await;
        }
        assert!(requests_rewrite(&state_machine));
        assert!(state_machine.take_checkpoint().full_state.is_some());
        world.sleep(7 * HOUR).await;
        assert!(!requests_rewrite(&state_machine));
        let state = state_machine.shared_state.read();
        for (age_hours, is_due) in
            [(Some(2), false), (Some(5), true), (Some(9), true), (None, true)]
        {
            let age = age_hours.map(|it| it * HOUR);
            let restarted = RewriteSchedule::after_load(&state, age, Duration::ZERO);
            let is_due_at = |now| restarted.is_due(&state, 0, &state_machine.disk_space, now);
            assert_eq!((is_due_at(HOUR / 4), is_due_at(HOUR)), (false, is_due), "{age:?}");
        }
    });
}

#[test]
fn rewrite_fits_in_its_estimate() {
    let (temp, state) = (tempfile::tempdir().unwrap(), state_with(20_000, 1000));
    let mut store = FileStateDb::open(temp.path()).unwrap();
    let meta = SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() };
    store.replace(&state, &snapshot_checkpoint_meta(&meta, &state)).unwrap();
    assert!(store.bytes_on_disk() <= rewrite_bytes(&state), "{} bytes", store.bytes_on_disk());
}
