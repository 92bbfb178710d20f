//! A store in memory that is saved to etcd's data directory when the API server stops, and loaded at its next start.
//!
//! The file is a snapshot of the state, as replicas send it to each other. Like etcd under envtest, nothing is synced.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use kactor_protocol::ReplicaId;
use kactor_runtime::env::Env;
use kactor_runtime::env::durable::{self, FileAccess};
use kactor_state::{SnapshotWriter, decode_snapshot};
use kactor_store::{Command, CommandOutcome, InMemoryLog, LeadershipState, Store};

const STATE_FILE: &str = "kactor-state";
/// It exists while the memory has writes that the state file lacks.
const UNSAVED_FILE: &str = "kactor-unsaved";

pub(super) struct SavedStore {
    store: Store,
    dir: PathBuf,
    _lock: File,
}

impl SavedStore {
    pub fn open(env: &Env, dir: &Path) -> anyhow::Result<Self> {
        let lock = File::open(dir).with_context(|| format!("failed to open {}", dir.display()))?;
        lock.try_lock().map_err(|error| {
            anyhow!(
                "failed to lock {}: {error}; each kube-apiserver needs its own etcd",
                dir.display()
            )
        })?;
        let (file, unsaved) = (dir.join(STATE_FILE), dir.join(UNSAVED_FILE));
        ensure!(
            !unsaved.exists(),
            "the last kube-apiserver of this etcd was killed, and its writes are lost, because they are saved only \
             on SIGTERM or SIGINT; remove {} to start without them",
            unsaved.display()
        );
        let store = match file.exists() {
            true => {
                load(env, &file).with_context(|| format!("failed to load {}", file.display()))?
            }
            false => Store::in_memory(env.clone()),
        };
        Ok(Self { store, dir: dir.to_owned(), _lock: lock })
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Call it before the first client can write.
    pub fn mark_unsaved(&self) -> anyhow::Result<()> {
        let file = self.dir.join(UNSAVED_FILE);
        std::fs::write(&file, "").with_context(|| format!("failed to create {}", file.display()))
    }

    /// Stops the store and saves it.
    pub fn close(&self) -> anyhow::Result<()> {
        self.store.shared_state().stop();
        // Another thread may be applying a write that it will acknowledge. That takes microseconds.
        while self.store.n_proposals() > 0 {
            std::thread::yield_now();
        }
        let chunks: Vec<_> = SnapshotWriter::new(&self.store.shared_state().read()).collect();
        let file = self.dir.join(STATE_FILE);
        durable::replace_disposable(&file, &chunks.concat(), FileAccess::Owner)
            .and_then(|()| std::fs::remove_file(self.dir.join(UNSAVED_FILE)))
            .with_context(|| format!("failed to save the objects in {}", file.display()))
    }
}

fn load(env: &Env, file: &Path) -> anyhow::Result<Store> {
    let log = Arc::new(InMemoryLog::from_state(decode_snapshot(&std::fs::read(file)?)?));
    let leader = ReplicaId(1);
    let outcome = log.append(Command::BeginLeaderEpoch { now: env.wall(), leader });
    let CommandOutcome::LeaderEpochStarted(epoch) = outcome else {
        anyhow::bail!("the store did not start a leader epoch")
    };
    let state = log.shared_state().clone();
    state.set_leadership(LeadershipState { leader: Some(leader), local_epoch: Some(epoch) });
    Ok(Store::new(env.clone(), state, log))
}
