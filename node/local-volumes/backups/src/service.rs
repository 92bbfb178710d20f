//! Where this host's backups go, and with which key and settings.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use kactor_agent::ports::SessionClient;
use kactor_data_dir::DataDir;
use kactor_json::Value;
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{BackupCall, BackupReply, VolumeAssignment};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::{report, watch};
use kactor_snapshots::backup_dir::BackupDir;
use kactor_snapshots::s3::S3Client;
use kactor_snapshots::schedule::SnapshotSchedule;
use kactor_snapshots::settings::{BackupSettings, Bucket};
use kactor_volume_model::records::{KEY_SECRET_NAME, KEY_SECRET_NAMESPACE, VolumeRecords};
use kactor_volume_ops::report::{BackupReporter, VolumeState};
use kactor_volume_ops::settings::read_key;
use kactor_volume_owner::VolumeOwner;
use kactor_volume_owner::ports::{
    BackupBackend, BackupPolicy, BackupSchedule, DiskGuard, GuardedDisk, Repositories, Retention,
    StoreAccess,
};

use crate::config::{SettingsFeed, VolumeBackupConfig};
use crate::engine::{BackupStore, remove_scratch};
use crate::freezer::{DiskGuardProcess, PodFreezer};
use crate::repositories::{REPOSITORIES_DIR, ResticRepositories};

const WRONG_REPLY: &str = "the control host's reply does not match the call";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// `kactor status` must answer without a control host.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
pub const STORE_CHECK: &str = "volumes/backup-store";
const CHECK_TASK: TaskSpec =
    TaskSpec::new(STORE_CHECK, Executor::Node, "checks the disk or the credentials for backups");
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// How often a host that cannot use the bucket looks for a volume that needs it.
const NEED_CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub struct VolumeBackups {
    env: Env,
    host: String,
    key_file: Option<PathBuf>,
    settings: Arc<SettingsFeed>,
    dir: Option<Arc<BackupDir>>,
    freezer: PodFreezer,
    data_dir: DataDir,
    control_plane: Arc<dyn SessionClient>,
    hold_reason: HoldReason,
}

/// Returns why the host's data may be outdated. A backup of it would pass for the newest one.
pub type HoldReason = Box<dyn Fn() -> Option<String> + Send + Sync>;

impl VolumeBackups {
    pub fn new(
        env: &Env,
        (host, data_dir): (&str, &DataDir),
        config: &VolumeBackupConfig,
        freezer: PodFreezer,
        control_plane: Arc<dyn SessionClient>,
        hold_reason: HoldReason,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            host: host.to_owned(),
            key_file: config.key_file.clone(),
            settings: SettingsFeed::new(config.flags.clone(), control_plane.clone()),
            dir: config.dir.as_ref().map(|it| Arc::new(BackupDir::of_volumes(it, host, data_dir))),
            freezer,
            data_dir: data_dir.clone(),
            control_plane,
            hold_reason,
        })
    }

    pub fn start(self: &Arc<Self>, owner: Arc<VolumeOwner>) {
        self.settings.start(&self.env);
        let backups = self.clone();
        self.env.start_task(CHECK_TASK, move || StoreCheck {
            settings: backups.settings.subscribe(),
            announced: None,
            backups: backups.clone(),
            owner: owner.clone(),
        });
    }

    async fn call(&self, call: BackupCall) -> anyhow::Result<BackupReply> {
        tokio::select! {
            biased;
            reply = self.control_plane.call_backups(call) => Ok(reply?),
            () = self.env.sleep(CALL_TIMEOUT) => bail!("no control host responds"),
        }
    }

    async fn list_volumes(&self) -> anyhow::Result<Vec<VolumeAssignment>> {
        let call =
            BackupCall::ListVolumes { selection: self.settings.last_known().volumes.selection };
        let BackupReply::Volumes(volumes) = self.call(call).await? else { bail!(WRONG_REPLY) };
        Ok(volumes)
    }

    /// This host's directory, or else the bucket. Fails if there is none, or if its disk or credentials are missing.
    fn store(&self) -> anyhow::Result<BackupStore> {
        if let Some(dir) = &self.dir {
            // Otherwise this would touch a network file system, which can hang.
            if dir.was_missing() {
                dir.check()?;
            }
            return Ok(BackupStore::Directory(dir.path().to_owned()));
        }
        Ok(BackupStore::S3(Box::new(self.bucket(self.settings.last_known())?.config()?)))
    }

    fn bucket(&self, settings: BackupSettings) -> anyhow::Result<Bucket> {
        settings.bucket.with_context(|| {
            let host = &self.host;
            format!("{host} has no place for backups; start it with --s3 or --volume-backup-dir")
        })
    }

    async fn check_disk(&self) -> anyhow::Result<()> {
        let Some(dir) = self.dir.clone() else { return Ok(()) };
        self.env.run_on(Executor::Blocking, async move { dir.check() }).await
    }

    /// Checks all that a backup needs, without contacting the bucket.
    async fn writable_store(&self, settings: BackupSettings) -> anyhow::Result<BackupStore> {
        let (dir, bucket, env) = (self.dir.clone(), self.bucket(settings), self.env.clone());
        let open = async move {
            if let Some(dir) = dir {
                dir.prepare()?;
                return anyhow::Ok(BackupStore::Directory(dir.path().to_owned()));
            }
            let bucket = bucket?;
            bucket.ensure_writable()?;
            let config = bucket.config()?;
            S3Client::new(&env, &config)?;
            Ok(BackupStore::S3(Box::new(config)))
        };
        self.env.run_on(Executor::Blocking, open).await
    }

    async fn cluster_key(&self) -> anyhow::Result<String> {
        let BackupReply::Key(key) = self.call(BackupCall::ReadKey).await? else {
            bail!(WRONG_REPLY)
        };
        let key = key.context(
            "the cluster has no key for backups of volumes; start a control host with --volume-backup-key-file",
        )?;
        if let Some(path) = &self.key_file {
            ensure!(
                read_key(path)? == key,
                "{} differs from the cluster's key in the Secret {KEY_SECRET_NAMESPACE}/{KEY_SECRET_NAME}",
                path.display()
            );
        }
        Ok(key)
    }

    /// Returns the problems of this host's volumes, for the status of a worker.
    pub async fn problems(&self) -> Vec<String> {
        let settings = self.settings.last_known();
        if let Some(reason) = &settings.trial {
            return vec![kactor_snapshots::trial::describe(reason)];
        }
        if self.dir.is_none() && settings.bucket.is_none() {
            return Vec::new();
        }
        let volumes = tokio::select! {
            biased;
            volumes = self.list_volumes() => volumes.unwrap_or_default(),
            () = self.env.sleep(STATUS_TIMEOUT) => Vec::new(),
        };
        let reporter = BackupReporter { now: self.env.wall(), uptime: self.env.monotonic() };
        let problem = |volume: VolumeAssignment| {
            let (record, order) = (volume.record(), volume.order());
            let VolumeAssignment { name, claim, host, .. } = volume;
            reporter.problem(&VolumeState { volume: name, claim, host, record, order })
        };
        volumes.into_iter().filter_map(problem).collect()
    }
}

struct CronSchedule(SnapshotSchedule);

impl BackupSchedule for CronSchedule {
    fn due_at(&self, last: Timestamp, now: Timestamp) -> Option<Timestamp> {
        self.0.due_at(last, now)
    }

    fn delay(&self, now: Timestamp) -> Duration {
        self.0.delay(now)
    }
}

#[async_trait]
impl BackupBackend for VolumeBackups {
    fn policy(&self) -> BackupPolicy {
        let BackupSettings { bucket, volumes, .. } = self.settings.last_known();
        BackupPolicy {
            has_store: self.dir.is_some() || bucket.is_some(),
            schedule: volumes
                .schedule
                .map(|it| -> Arc<dyn BackupSchedule> { Arc::new(CronSchedule(it)) }),
            selection: volumes.selection,
            own_selection: volumes.own_selection,
            is_extended: volumes.is_extended,
            retention: Retention::of_count(volumes.retention),
            verify_percent: volumes.verify_percent,
        }
    }

    async fn confirm_policy(&self) -> anyhow::Result<()> {
        self.settings.confirm().await.map(drop)
    }

    fn observe_node(&self, node: &Value) {
        self.settings.observe_node(node);
    }

    async fn open(&self, access: StoreAccess) -> anyhow::Result<Box<dyn Repositories>> {
        if access == StoreAccess::Write
            && let Some(reason) = (self.hold_reason)()
        {
            bail!(reason);
        }
        let store = match access {
            StoreAccess::Read => self.check_disk().await.and_then(|()| self.store())?,
            StoreAccess::Write => self.writable_store(self.settings.last_known()).await?,
        };
        // Backups are written only with the key that the cluster's snapshots contain.
        let password = match &self.key_file {
            Some(path) if access == StoreAccess::Read => read_key(path)?,
            _ => self.cluster_key().await?,
        };
        let freezer = self.freezer.clone();
        Ok(Box::new(ResticRepositories { store, password, freezer }))
    }

    async fn list_claims(&self, namespace: &str) -> anyhow::Result<Vec<String>> {
        self.check_disk().await?;
        let path = format!("{REPOSITORIES_DIR}/{namespace}");
        self.store()?.list_directories(&self.env, &path).await
    }

    fn guard_disks(
        &self,
        disks: &[GuardedDisk],
        pre_hook_time: Duration,
    ) -> anyhow::Result<Box<dyn DiskGuard>> {
        Ok(Box::new(DiskGuardProcess::start(&self.data_dir, disks, pre_hook_time)?))
    }

    fn remove_scratch(&self, path: &Path) -> io::Result<()> {
        remove_scratch(path)
    }
}

/// Reports a missing disk or missing credentials before a backup fails for them.
struct StoreCheck {
    backups: Arc<VolumeBackups>,
    settings: watch::Receiver<BackupSettings>,
    owner: Arc<VolumeOwner>,
    /// What the owner was last told.
    announced: Option<BackupSettings>,
}

impl Task for StoreCheck {
    async fn activate(&mut self) -> TaskResult {
        let (backups, settings) = (&self.backups, self.settings.borrow_and_update().clone());
        if self.announced.as_ref() != Some(&settings) {
            self.announced = Some(settings.clone());
            self.owner.settings_changed();
        }
        report::show("hasSchedule", settings.volumes.schedule.is_some());
        let checked = match settings.volumes.schedule.is_some() {
            true => backups.writable_store(settings).await.map(drop),
            false => backups.check_disk().await,
        };
        let has_dir = backups.dir.is_some();
        let Err(error) = checked else {
            return Ok(if has_dir { Next::After(DISK_CHECK_INTERVAL) } else { Next::OnChange });
        };
        if !has_dir {
            let volumes = backups.list_volumes().await.unwrap_or_default();
            if !volumes.iter().any(|it| it.is_selected) {
                return Ok(Next::After(NEED_CHECK_INTERVAL));
            }
        }
        Err(TaskError::new(error.context(format!("{} cannot back up volumes", backups.host))))
    }

    async fn changed(&mut self) {
        self.settings.next_change().await;
    }
}
