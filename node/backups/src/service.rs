//! The state and the connections that a host's backups and restores share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_agent::VolumeBackend;
use kactor_agent::ports::SessionClient;
use kactor_agent::start::NodeBackends;
use kactor_data_dir::DataDir;
use kactor_drivers::driver::Driver;
use kactor_model::names;
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{BackupCall, BackupReply, ClaimName, VolumeAssignment};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use kactor_snapshots::backup_dir::BackupDir;
use kactor_snapshots::s3::S3Client;
use kactor_snapshots::settings::{BackupSettings, Bucket};
use kactor_text::format::error_chain;
use kactor_volume_ops::records::{KEY_SECRET_NAME, KEY_SECRET_NAMESPACE, VolumeRecords};
use kactor_volume_ops::report::{BackupReporter, VolumeState};
use kactor_volume_ops::settings::read_key;
use kactor_volumes::local_dir::LocalVolume;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::commands::{JobResult, JobStatus};
use crate::config::{SettingsFeed, VolumeBackupConfig};
use crate::engine::{BackupStore, Event, Repository};
use crate::unfinished::UnfinishedWork;

/// The directory of the repositories in a store. Each is `NAMESPACE/PVC` below it.
pub(super) const REPOSITORIES_DIR: &str = "volumes";
pub(super) const WRONG_REPLY: &str = "the control host's reply does not match the call";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// `kactor status` must answer without a control host.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How many jobs are remembered, and how many may be unfinished.
const JOBS_MAX: usize = 256;
pub const STORE_CHECK: &str = "volumes/backup-store";
const CHECK_TASK: TaskSpec =
    TaskSpec::new(STORE_CHECK, Executor::Node, "checks the disk or the credentials for backups");
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// How often a host that cannot use the bucket looks for a volume that needs it.
const NEED_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Backs up and restores the volumes of this host.
pub struct VolumeBackups {
    pub(super) env: Env,
    pub(super) host: String,
    pub(super) config: VolumeBackupConfig,
    pub settings: Arc<SettingsFeed>,
    dir: Option<Arc<BackupDir>>,
    pub(super) driver: Arc<dyn Driver>,
    pub(super) volumes: Arc<dyn VolumeBackend>,
    pub(super) data_dir: DataDir,
    control_plane: Arc<dyn SessionClient>,
    /// Held during a backup, because each takes a process with its memory.
    pub(super) backup_turn: tokio::sync::Mutex<()>,
    /// Notified when there may be an order, or a post hook to retry.
    pub(super) work_available: Notify,
    pub(super) unfinished: tokio::sync::Mutex<UnfinishedWork>,
    /// When each volume got a backup that was stored but then failed. Retries would pile up, or displace older backups.
    pub(super) stored_but_failed: Mutex<BTreeMap<String, Timestamp>>,
    busy_volumes: Mutex<BTreeSet<String>>,
    /// Oldest first.
    jobs: Mutex<VecDeque<(String, JobStatus)>>,
}

/// Keeps other backups, restores and hooks away from a volume.
pub(super) struct VolumeGuard<'a> {
    backups: &'a VolumeBackups,
    volume: String,
}

impl Drop for VolumeGuard<'_> {
    fn drop(&mut self) {
        self.backups.busy_volumes.lock().remove(&self.volume);
    }
}

impl VolumeBackups {
    pub fn new(
        env: &Env,
        (host, data_dir): (&str, &DataDir),
        config: &VolumeBackupConfig,
        node: &NodeBackends,
        control_plane: Arc<dyn SessionClient>,
    ) -> Arc<Self> {
        let unfinished = UnfinishedWork::read(data_dir).unwrap_or_else(|error| {
            tracing::warn!(error = %error_chain(&error), "ignoring the record of unfinished backups");
            UnfinishedWork::default()
        });
        Arc::new(Self {
            env: env.clone(),
            host: host.to_owned(),
            config: config.clone(),
            settings: SettingsFeed::new(config.flags.clone(), control_plane.clone()),
            dir: config.dir.as_ref().map(|it| Arc::new(BackupDir::of_volumes(it, host, data_dir))),
            driver: node.driver.clone(),
            volumes: node.volumes.clone(),
            data_dir: data_dir.clone(),
            control_plane,
            backup_turn: tokio::sync::Mutex::new(()),
            work_available: Notify::new(),
            unfinished: tokio::sync::Mutex::new(unfinished),
            stored_but_failed: Mutex::default(),
            busy_volumes: Mutex::default(),
            jobs: Mutex::default(),
        })
    }

    pub fn start(self: &Arc<Self>) {
        self.settings.start(&self.env);
        let backups = self.clone();
        self.env.start_task(CHECK_TASK, move || StoreCheck {
            settings: backups.settings.subscribe(),
            backups: backups.clone(),
        });
        self.start_pending_work();
        if let Some(schedule) = self.config.schedule {
            self.start_schedule(schedule);
        }
    }

    pub(super) async fn call(&self, call: BackupCall) -> anyhow::Result<BackupReply> {
        tokio::select! {
            biased;
            reply = self.control_plane.call_backups(call) => Ok(reply?),
            () = self.env.sleep(CALL_TIMEOUT) => bail!("no control host responds"),
        }
    }

    pub(super) async fn list_volumes(&self) -> anyhow::Result<Vec<VolumeAssignment>> {
        let call =
            BackupCall::ListVolumes { selection: self.settings.last_known().volumes.selection };
        let BackupReply::Volumes(volumes) = self.call(call).await? else { bail!(WRONG_REPLY) };
        Ok(volumes)
    }

    /// Where the volume is on this host, or will be once this host has taken it over.
    pub(super) fn volume_dir(&self, volume: &VolumeAssignment) -> PathBuf {
        if volume.host != self.host {
            return self.volumes.local_volumes_dir().join(&volume.name);
        }
        self.volumes
            .local_volume_dir(&LocalVolume { name: volume.name.clone(), path: volume.path.clone() })
    }

    /// This host's directory, or else the bucket. Fails if there is none, or if its disk or credentials are missing.
    pub(super) fn store(&self) -> anyhow::Result<BackupStore> {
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

    /// For reading, this host's key file takes precedence over the cluster's key.
    pub(super) async fn readable_repository(
        &self,
        claim: &ClaimName,
    ) -> anyhow::Result<Repository> {
        self.check_disk().await?;
        let store = self.store()?;
        let key = match &self.config.key_file {
            Some(path) => read_key(path)?,
            None => self.cluster_key().await?,
        };
        Self::repository(store, claim, key)
    }

    /// Backups are written only with the key that the cluster's snapshots contain.
    pub(super) async fn writable_repository(
        &self,
        claim: &ClaimName,
    ) -> anyhow::Result<Repository> {
        let store = self.writable_store(self.settings.confirm().await?).await?;
        Self::repository(store, claim, self.cluster_key().await?)
    }

    async fn cluster_key(&self) -> anyhow::Result<String> {
        let BackupReply::Key(key) = self.call(BackupCall::ReadKey).await? else {
            bail!(WRONG_REPLY)
        };
        let key = key.context(
            "the cluster has no key for backups of volumes; start a control host with --volume-backup-key-file",
        )?;
        if let Some(path) = &self.config.key_file {
            ensure!(
                read_key(path)? == key,
                "{} differs from the cluster's key in the Secret {KEY_SECRET_NAMESPACE}/{KEY_SECRET_NAME}",
                path.display()
            );
        }
        Ok(key)
    }

    fn repository(
        store: BackupStore,
        claim: &ClaimName,
        password: String,
    ) -> anyhow::Result<Repository> {
        ensure!(
            names::dns1123_label(&claim.namespace).is_empty()
                && names::dns1123_subdomain(&claim.name).is_empty(),
            "invalid PVC name {:?}",
            claim.to_string()
        );
        let path = format!("{REPOSITORIES_DIR}/{claim}");
        Ok(Repository { store, path, password })
    }

    /// Returns `None` while the volume is being backed up or restored.
    pub(super) fn try_lock_volume(&self, volume: &str) -> Option<VolumeGuard<'_>> {
        let is_free = self.busy_volumes.lock().insert(volume.to_owned());
        is_free.then(|| VolumeGuard { backups: self, volume: volume.to_owned() })
    }

    /// Changes the record of unfinished work, and returns once it is durable.
    pub(super) async fn update_unfinished(
        &self,
        change: &(dyn Fn(&mut UnfinishedWork) + Sync),
    ) -> anyhow::Result<()> {
        let mut work = self.unfinished.lock().await;
        change(&mut work);
        let (copy, dir) = (work.clone(), self.data_dir.clone());
        self.env.run_on(Executor::Blocking, async move { copy.write(&dir) }).await
    }

    /// Fails if there are too many unfinished jobs.
    pub(super) fn add_job(&self, job: &str, status: JobStatus) -> anyhow::Result<()> {
        let mut jobs = self.jobs.lock();
        jobs.retain(|it| it.0 != job);
        if jobs.len() >= JOBS_MAX {
            let finished = jobs
                .iter()
                .position(|it| matches!(it.1, JobStatus::Succeeded(_) | JobStatus::Failed(_)));
            jobs.remove(finished.context("too many backups are waiting on this host")?);
        }
        jobs.push_back((job.to_owned(), status));
        Ok(())
    }

    /// Does nothing for a job that was not added, such as a scheduled backup.
    pub(super) fn update_job(&self, job: &str, status: JobStatus) {
        if let Some(entry) = self.jobs.lock().iter_mut().find(|it| it.0 == job) {
            entry.1 = status;
        }
    }

    pub(super) fn report_event(&self, job: &str, event: Event) {
        if let Event::Progress(progress) = event {
            self.update_job(job, JobStatus::Running(progress));
        } else if event == Event::WaitingForStore {
            self.update_job(job, JobStatus::Waiting("the bucket to respond".to_owned()));
        }
    }

    pub(super) fn finish_job(&self, job: &str, result: anyhow::Result<JobResult>) {
        let status =
            result.map_or_else(|it| JobStatus::Failed(error_chain(&it)), JobStatus::Succeeded);
        self.update_job(job, status);
    }

    pub(super) fn job_status(&self, job: &str) -> Option<JobStatus> {
        self.jobs.lock().iter().find(|it| it.0 == job).map(|it| it.1.clone())
    }

    /// Returns the problems of this host's volumes, for the status of a worker.
    pub async fn problems(&self) -> Vec<String> {
        if self.dir.is_none() && self.settings.last_known().bucket.is_none() {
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

/// Reports a missing disk or missing credentials before a backup fails for them.
struct StoreCheck {
    backups: Arc<VolumeBackups>,
    settings: watch::Receiver<BackupSettings>,
}

impl Task for StoreCheck {
    async fn activate(&mut self) -> TaskResult {
        let (backups, settings) = (&self.backups, self.settings.borrow_and_update().clone());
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
        self.backups.work_available.notify_one(); // An order may have waited for a bucket.
    }
}
