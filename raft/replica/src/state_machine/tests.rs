//! Tests a checkpoint that runs concurrently with a snapshot installation, which openraft allows.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::Path;

use kactor_sim_world::SimWorld;

use super::*;
use crate::journal::Journal;
use crate::raft_types::Membership;
use crate::state_db::InMemoryStateDb;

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
