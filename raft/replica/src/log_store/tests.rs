//! Runs openraft's log storage test suite against the journal-backed log.

use std::sync::Arc;

use kactor_runtime::env::Env;
use kactor_store::SharedState;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::LogStore;
use crate::archive::Archive;
use crate::disk_failure::DiskFailure;
use crate::disk_space::DiskSpace;
use crate::journal::Journal;
use crate::journal_writer::JournalWriter;
use crate::raft_types::TypeConfig;
use crate::rejected_entries::RejectedEntries;
use crate::state_db::InMemoryStateDb;
use crate::state_machine::{StateMachine, StateMachineStorage};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let env = Env::host();
        let dir = tempfile::tempdir().unwrap();
        let (journal, recovered) =
            Journal::open(env.disk.clone(), &dir.path().join("journal"), 64 << 10, None)
                .await
                .unwrap();
        let failure = DiskFailure::default();
        let writer = JournalWriter::start(&env, journal, failure.clone());
        let log = LogStore::new(recovered, writer.clone(), Archive::new(&env, None, None), None);
        let shared_state = SharedState::new(kactor_state::ClusterState::new());
        let store = Box::new(InMemoryStateDb::default());
        let space = DiskSpace::new(env.clone(), dir.path().to_owned(), 0);
        let rejected = Arc::new(RejectedEntries::open(&env, dir.path(), failure.clone()).unwrap());
        let storage = StateMachineStorage {
            state_db: store,
            loaded_meta: None,
            feature_level_max: 1,
            rejected_entries: rejected,
            writer,
            disk_failure: failure,
        };
        let state_machine = StateMachine::new(&env, shared_state, storage, space);
        Ok((dir, log, state_machine))
    }
}

#[test]
fn passes_openraft_log_storage_suite() {
    let env = Arc::new(kactor_runtime::env::HostRuntime::with_http_executors(1));
    env.block_on(async { Suite::test_all(Builder).await }).unwrap().unwrap();
}
