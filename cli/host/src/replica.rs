//! This host's store: one Raft replica in the data directory.
//!
//! The directory's identity and format are checked before anything is opened or created, so a rejected directory is
//! left completely unchanged. The keys in `pki/` also record their cluster, because a store combined with another
//! cluster's keys could not decrypt its Secrets.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use kactor_cluster::host::FIRST_REPLICA;
use kactor_data_dir::DataDir;
use kactor_protocol::ids::ReplicaId;
use kactor_replica::archive::{ArchiveConfig, SledArchiveDb};
use kactor_replica::data_dir::{DirLock, ReplicaIdentity, read_identity, repair_identity};
use kactor_replica::state_db::{FileStateDb, InMemoryStateDb, StateDb};
use kactor_replica::{
    BootstrapMode, MessageTransport, NoPeers, RaftTransport, Replica, ReplicaConfig, raft_actor,
    store_actor,
};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::durable::{self, FileAccess};
use kactor_runtime::env::{Env, TaskHandle};
use kactor_store::{MembershipControl, MembershipError, Store};
use kactor_text::format::error_chain;

use self::rebuild::PLACEHOLDER_REPLICA;
use crate::purge_advice::advise_starting_over;
use crate::release;

pub mod rebuild;

pub struct RunningStore {
    replica: Arc<Replica>,
    cluster: String,
    /// The background check of the store's files. Offline commands have none.
    storage_check: Option<TaskHandle>,
    _lock: DirLock,
}

impl Drop for RunningStore {
    fn drop(&mut self) {
        self.storage_check.iter().for_each(TaskHandle::abort);
    }
}

/// Rejects a directory that this kactor binary must not start from. Changes nothing.
pub fn check(env: &Env, dir: &DataDir) -> anyhow::Result<()> {
    if must_rebuild(env, dir) { Ok(()) } else { identity(env, dir).map(drop) }
}

/// Whether the store or its identity is gone, and other control hosts can replace it.
fn must_rebuild(env: &Env, dir: &DataDir) -> bool {
    let is_missing_or_corrupt = match read_identity(env.disk.as_ref(), &dir.store()) {
        Ok(identity) => identity.is_none(),
        Err(error) => error.is_corruption(),
    };
    is_missing_or_corrupt && rebuild::is_possible(dir)
}

/// Returns the store's identity, or `None` in a new directory. Fails if the store and the keys belong to different
/// clusters.
pub fn identity(env: &Env, dir: &DataDir) -> anyhow::Result<Option<ReplicaIdentity>> {
    let identity = read_identity(env.disk.as_ref(), &dir.store());
    let identity = identity.map_err(|it| rebuild::with_advice(dir, it.into()))?;
    let path = dir.cluster_name_file();
    let keys_cluster = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            return Err(error).with_context(|| format!("failed to read {}", path.display()));
        }
    };
    let (store, root) = (dir.store(), dir.root());
    match (&identity, keys_cluster) {
        (Some(stored), Some(expected)) if stored.cluster != expected => bail!(
            "the store in {} belongs to cluster {}, but the keys in {} belong to cluster {expected}; nothing was \
             changed. Restore the store and the keys from the same cluster, or use another --data-dir",
            store.display(),
            stored.cluster,
            dir.pki().display()
        ),
        (None, Some(expected)) => bail!(
            "{} contains the keys of cluster {expected}, but its store is missing from {}; nothing was \
                 changed. Mount or restore the store directory, or restore a snapshot (`kactor snapshot \
                 restore FILE --force`). {}",
            root.display(),
            store.display(),
            advise_starting_over(dir)
        ),
        _ => Ok(identity),
    }
}

/// Locks and opens the database of a stopped host for a repair. Unlike a start, it never creates a store.
pub fn open_stopped(env: &Env, dir: &DataDir) -> anyhow::Result<(DirLock, FileStateDb)> {
    require_store(env, dir)?;
    let lock = DirLock::acquire(&dir.store())?;
    Ok((lock, FileStateDb::open(&dir.store().join("applied"))?))
}

/// Changes nothing, so it comes before the directory's lock, which creates the directory.
pub fn require_store(env: &Env, dir: &DataDir) -> anyhow::Result<()> {
    ensure!(
        identity(env, dir)?.is_some(),
        "{} contains no store; nothing was changed. Run this on a control host, with its --data-dir",
        dir.root().display()
    );
    Ok(())
}

/// The store contains every object, so no other user on this host may read its files.
fn restrict_to_owner(store_dir: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    durable::create_dir_all(store_dir)
        .and_then(|()| std::fs::set_permissions(store_dir, std::fs::Permissions::from_mode(0o700)))
        .with_context(|| {
            format!("failed to make {} accessible to its owner only", store_dir.display())
        })
}

/// Records, once, which cluster the keys belong to. The store's identity is durable by then.
fn write_cluster_name(path: &Path, cluster: &str) -> anyhow::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let written = durable::replace(path, format!("{cluster}\n").as_bytes(), FileAccess::Everyone);
    written.with_context(|| format!("failed to write {}", path.display()))
}

impl RunningStore {
    /// Opens the store of a stopped host without any peers, for commands that read it.
    pub async fn start_offline(env: &Env, dir: &DataDir) -> anyhow::Result<Self> {
        let identity = identity(env, dir)?.with_context(|| {
            format!("{} contains no cluster; use another --data-dir", dir.root().display())
        })?;
        let config = ReplicaConfig::new(identity, dir.store());
        let opened = Self::open(env, dir, config, Arc::new(NoPeers)).await;
        opened.map_err(|it| rebuild::with_advice(dir, it))
    }

    /// Opens the store, or creates one in an empty directory, with the peers that `system` can reach. If `joined`, the
    /// replica does not bootstrap a cluster but waits for the leader to add it.
    pub async fn start(
        system: &ActorSystem,
        dir: &DataDir,
        joined: bool,
        observer: Option<Arc<dyn kactor_store::ApplyObserver>>,
    ) -> anyhow::Result<Self> {
        let env = system.env();
        let open = |identity: ReplicaIdentity| {
            let is_joining = joined || identity.replica == PLACEHOLDER_REPLICA.0;
            let config = ReplicaConfig {
                host: system.host().to_string(),
                bootstrap: if is_joining {
                    BootstrapMode::Joining
                } else {
                    BootstrapMode::NewCluster
                },
                feature_level_max: release::feature_level_max(),
                observer: observer.clone(),
                ..ReplicaConfig::new(identity, dir.store())
            };
            Self::open(env, dir, config, Arc::new(MessageTransport::new(system.clone())))
        };
        let opened = if must_rebuild(env, dir) {
            Err("its identity file is missing or damaged".to_owned())
        } else {
            let new_identity =
                || ReplicaIdentity { cluster: env.random_uuid(), replica: FIRST_REPLICA.0 };
            match open(identity(env, dir)?.unwrap_or_else(new_identity)).await {
                Ok(running) => Ok(running),
                Err(error) if rebuild::is_corruption(&error) && rebuild::is_possible(dir) => {
                    Err(error_chain(&error))
                }
                Err(error) => return Err(rebuild::with_advice(dir, error)),
            }
        };
        let mut running = match opened {
            Ok(running) => running,
            Err(cause) => {
                let (placeholder, backup) = rebuild::install_placeholder(env, dir).await?;
                tracing::error!(
                    %cause,
                    moved_to = backup.map(|it| it.display().to_string()),
                    "the store is damaged; rebuilding it from the other control hosts"
                );
                open(placeholder).await?
            }
        };
        // The host must start on a full disk too. The background check tries again.
        let own = ReplicaIdentity { cluster: running.cluster.clone(), replica: running.id().0 };
        if let Err(error) = repair_identity(&env.disk, &dir.store(), &own).await {
            let error = kactor_protocol::ErrorChain(&error);
            tracing::warn!(%error, "failed to write the store's identity or its copy");
        }
        running.start_actors(system)?;
        running.storage_check = Some(running.replica().start_storage_checks());
        Ok(running)
    }

    async fn open(
        env: &Env,
        dir: &DataDir,
        config: ReplicaConfig,
        transport: Arc<dyn RaftTransport>,
    ) -> anyhow::Result<Self> {
        let store_dir = dir.store();
        restrict_to_owner(&store_dir)?;
        let lock = DirLock::acquire(&store_dir)?;
        let cluster = config.identity.cluster.clone();
        // The empty placeholder replica that replaces a damaged store has nothing to keep.
        let database: Box<dyn StateDb> = match config.identity.replica == PLACEHOLDER_REPLICA.0 {
            true => Box::new(InMemoryStateDb::default()),
            false => Box::new(FileStateDb::open(&store_dir.join("applied"))?),
        };
        let archive = Some(ArchiveConfig::new(SledArchiveDb::new(store_dir.join("log"))));
        let config = ReplicaConfig { archive, ..config };
        let replica = Replica::start(env.clone(), config, database, transport).await;
        let replica = replica.context("failed to start the store")?;
        write_cluster_name(&dir.cluster_name_file(), &cluster)?;
        Ok(Self { replica: Arc::new(replica), cluster, storage_check: None, _lock: lock })
    }

    /// The ID of the cluster that this store belongs to.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn id(&self) -> ReplicaId {
        self.replica.id()
    }

    pub fn replica(&self) -> Arc<Replica> {
        self.replica.clone()
    }

    /// Completes when an administrator has rejected, on another host, the log entry that this store could not apply.
    pub async fn wait_until_entry_rejected(&self) {
        self.replica.wait_failed_entry_rejected().await;
    }

    /// Returns a function that yields this host's replica ID once the replica is retired, because the disk was rolled
    /// back or damaged.
    pub fn retired_replica_fn(&self) -> Arc<dyn Fn() -> Option<ReplicaId> + Send + Sync> {
        let replica = self.replica.clone();
        Arc::new(move || {
            Some(replica.id())
                .filter(|id| *id == PLACEHOLDER_REPLICA || replica.retirement_reason().is_some())
        })
    }

    pub(crate) fn sync_wait_fn(&self) -> crate::vitals_actor::SyncWaitFn {
        let replica = self.replica.clone();
        Arc::new(move || replica.sync_wait())
    }

    pub fn members(&self) -> Arc<dyn MembershipControl> {
        self.replica.members()
    }

    /// Transfers leadership to another voter, if this replica is the leader and there is one.
    pub async fn transfer_leadership(&self) -> Result<(), MembershipError> {
        self.replica.step_down().await
    }

    pub fn store(&self) -> &Store {
        self.replica.store()
    }

    /// Completes with the reason when the store has a fatal error. A failed sync is never retried.
    pub async fn wait_for_failure(&self) -> String {
        self.replica.failed().await.to_string()
    }

    /// Stops a store that has no actors, as opened by an offline command.
    pub async fn stop(self) {
        self.replica.shutdown().await;
    }

    /// Starts the store's actors and accepts messages from other hosts. The store then stops with the actor system,
    /// after all other actors.
    fn start_actors(&self, system: &ActorSystem) -> anyhow::Result<()> {
        raft_actor::start(system, &self.replica)?;
        store_actor::start(system, &self.replica)?;
        Ok(())
    }
}
