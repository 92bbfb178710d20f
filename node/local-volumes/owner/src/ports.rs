//! All that the owner needs from its host. `node/mounts` and `node/local-volumes/backups` have the real
//! implementations.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot;
use kactor_disk_budget::{FileSystem, Ladder};
use kactor_interfaces::SessionClient;
use kactor_json::Value;
pub use kactor_mounts::transfer::mirror::{Inventory, MirrorDisk, MirrorPart, MirrorSource};
pub use kactor_mounts::volume_disk::{PassKind, TransferPass, VolumeDisk};
use kactor_protocol::Timestamp;
use kactor_protocol::cluster::KnownPeer;
use kactor_protocol::node_calls::{ClaimName, ClaimSelection, Hook};
use kactor_volume_model::backup::{
    BackupGroup, BackupReport, Error, Event, RestoreReport, RestoreRequest, RestoreSize,
    SpaceRequest, StoredBackups, Verification,
};

/// Applies the node's eviction thresholds to a file system.
pub type LadderFn = Arc<dyn Fn(FileSystem) -> Ladder + Send + Sync>;
pub type EventHandler<'a> = &'a mut (dyn FnMut(Event) + Send);

pub struct OwnerSetup {
    pub host: String,
    /// The directory `kubelet` in the data directory.
    pub root: PathBuf,
    /// The parent of new volumes.
    pub volumes_dir: PathBuf,
    /// Zero switches the trash off.
    pub trash_retention: Duration,
    pub ladder: LadderFn,
    pub disk: Arc<dyn VolumeDisk>,
    pub backups: Arc<dyn BackupBackend>,
    pub pods: Arc<dyn PodRuntime>,
    /// Only `call` and `call_backups` are used.
    pub control_plane: Arc<dyn SessionClient>,
    pub mirror: Arc<dyn MirrorDisk>,
    pub fence: Arc<dyn PodFence>,
    /// Takes all hosts that this one must be able to exchange standby copies with.
    pub set_partners: PartnersFn,
}

pub type PartnersFn = Arc<dyn Fn(&[KnownPeer]) + Send + Sync>;

/// Stops the pods of volumes that have a standby: for a moment to copy them, and for good when their lease ends.
#[async_trait]
pub trait PodFence: Send + Sync {
    /// Goes on while the machine is suspended.
    fn now(&self) -> Duration;
    /// From `until` on, no process of the covered pods runs, whatever becomes of kactor.
    async fn extend(&self, volume: &str, until: Duration) -> anyhow::Result<()>;
    /// Includes the containers that the pod gets later. A pod without a sandbox is left out.
    async fn cover(&self, volume: &str, pod_uid: &str) -> anyhow::Result<()>;
    async fn lift(&self, volume: &str) -> anyhow::Result<()>;
    /// Returns once no process of these pods runs. They run again after `limit` at the latest.
    async fn freeze(&self, pod_uids: &[String], limit: Duration)
    -> anyhow::Result<Box<dyn Freeze>>;
    /// Why this machine may be a clone of the host, which must not speak for it.
    fn hold_reason(&self) -> Option<String>;
}

/// Dropping it thaws the pods too.
#[async_trait]
pub trait Freeze: Send {
    /// Returns whether the pods have stayed frozen until now.
    async fn thaw(self: Box<Self>) -> bool;
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HookError {
    #[error("the pod is not running")]
    NoPod,
    /// A later attempt can succeed.
    #[error("{0}")]
    NotStarted(String),
    #[error("{0}")]
    Failed(String),
}

#[async_trait]
pub trait PodRuntime: Send + Sync {
    /// The UIDs of the pods that have the volume mounted. They may have passed the gate of an earlier process.
    async fn users(&self, volume: &str, dir: &Path) -> anyhow::Result<Vec<String>>;
    /// A container has another ID after each restart.
    async fn running_containers(&self, pod_uid: &str) -> anyhow::Result<Vec<String>>;
    /// Returns within the hook's timeout.
    async fn run_hook(&self, hook: &Hook) -> Result<(), HookError>;
}

pub trait BackupSchedule: Send + Sync {
    /// When the backup after the one at `last` is due.
    fn due_at(&self, last: Timestamp, now: Timestamp) -> Option<Timestamp>;
    /// How long to wait after the start, or after a failure.
    fn delay(&self, now: Timestamp) -> Duration;
}

#[derive(Clone)]
pub struct BackupPolicy {
    /// Whether a bucket or a directory is configured, even one that cannot be used.
    pub has_store: bool,
    pub schedule: Option<Arc<dyn BackupSchedule>>,
    pub selection: ClaimSelection,
    /// These claims are selected too.
    pub own_selection: Option<ClaimSelection>,
    /// Whether the cluster's settings cause backups that the host's flags alone would not.
    pub is_extended: bool,
    pub retention: Retention,
    pub verify_percent: u8,
}

/// Which backups of a volume stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    pub n_newest: usize,
    /// For this many hours with a backup, and as many days, the first one stays too.
    pub n_periods: usize,
}

impl Retention {
    /// For `--volume-backup-retention`. Whoever keeps a single backup wants no history.
    pub fn of_count(count: usize) -> Self {
        Self { n_newest: count, n_periods: if count > 1 { count } else { 0 } }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreAccess {
    Read,
    Write,
}

/// What to do if the store is down from the start. All operations wait for one that fails later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnOutage {
    Fail,
    Wait,
}

#[async_trait]
pub trait BackupBackend: Send + Sync {
    /// The last known settings. Call [`VolumeOwner::settings_changed`](crate::VolumeOwner) when they change.
    fn policy(&self) -> BackupPolicy;
    /// Brings `policy` up to date with the cluster.
    async fn confirm_policy(&self) -> anyhow::Result<()>;
    /// The Node announces changes of the settings.
    fn observe_node(&self, _node: &Value) {}
    /// Fails if the store's disk, its credentials or the key are missing.
    async fn open(&self, access: StoreAccess) -> anyhow::Result<Box<dyn Repositories>>;
    /// The names of the PVCs that have a repository.
    async fn list_claims(&self, namespace: &str) -> anyhow::Result<Vec<String>>;
    /// Starts a guard. If it is dropped without a release, it stays until `pre_hook_time` has passed.
    fn guard_disks(
        &self,
        disks: &[GuardedDisk],
        pre_hook_time: Duration,
    ) -> anyhow::Result<Box<dyn DiskGuard>>;
    /// Removes a backup's local copy, if it exists. Blocks.
    fn remove_scratch(&self, path: &Path) -> io::Result<()>;
}

/// How long a hook may keep a file system frozen that others need.
pub const DISK_FREEZE_LIMIT: Duration = Duration::from_secs(2);

pub struct GuardedDisk {
    pub dir: PathBuf,
    /// How long its file system may be frozen. Of several limits for one file system, the shortest counts.
    pub limit: Duration,
}

/// Thaws file systems that stay frozen, even if kactor hangs or is killed. It leaves none frozen when it ends.
#[async_trait]
pub trait DiskGuard: Send {
    async fn has_thawed(&mut self) -> anyhow::Result<bool>;
    /// Follows the last hook.
    async fn release(&mut self);
}

/// The pods to freeze.
pub struct FreezeTargets {
    pub uids: Vec<String>,
    /// `None` if one of them has opted out.
    pub limit: Option<Duration>,
}

pub struct GroupBackup {
    /// The repository of each of the group's volumes.
    pub claims: Vec<ClaimName>,
    pub group: BackupGroup,
    /// Asks for the pods right before the freeze, because they may have been replaced during the upload.
    pub pods: oneshot::Sender<oneshot::Sender<FreezeTargets>>,
    /// Asks after the read whether the pre hooks have held. Otherwise their tag is not stored.
    pub hooks: oneshot::Sender<oneshot::Sender<bool>>,
    pub on_outage: OnOutage,
}

/// An operation's share of the disk budget, for repositories in a directory.
#[async_trait]
pub trait BackupSpace: Send + Sync {
    /// Fails with the figures.
    async fn reserve(&self, dir: PathBuf, request: SpaceRequest) -> anyhow::Result<()>;
}

/// One repository for each claim. Dropping a call ends its work and thaws its pods.
#[async_trait]
pub trait Repositories: Send + Sync {
    fn location(&self, claim: &ClaimName) -> String;
    /// Oldest first. A repository that does not exist has no backups.
    async fn list(
        &self,
        claim: &ClaimName,
        on_outage: OnOutage,
        on_event: EventHandler<'_>,
    ) -> Result<StoredBackups, Error>;
    /// Returns one result for each volume.
    async fn back_up(
        &self,
        backup: GroupBackup,
        space: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<Vec<Result<BackupReport, Error>>, Error>;
    async fn verify(
        &self,
        claim: &ClaimName,
        level: Verification,
        on_event: EventHandler<'_>,
    ) -> Result<(), Error>;
    async fn forget(
        &self,
        claim: &ClaimName,
        ids: Vec<String>,
        space: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<(), Error>;
    async fn measure(&self, claim: &ClaimName, backup: &str) -> Result<RestoreSize, Error>;
    async fn restore(
        &self,
        claim: &ClaimName,
        request: RestoreRequest,
        on_event: EventHandler<'_>,
    ) -> Result<RestoreReport, Error>;
}
