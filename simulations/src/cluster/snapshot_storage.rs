//! Models of a host's snapshot directory and of an S3 bucket. A file or an object is only its hash.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use async_trait::async_trait;
use kactor_cluster::host::KeyHash;
use kactor_protocol::Timestamp;
use kactor_snapshots::age::AgeRecipient;
use kactor_snapshots::cluster_settings::ClusterBackupSettings;
use kactor_snapshots::last_success::LastSnapshot;
use kactor_snapshots::schedule::SnapshotSchedule;
use kactor_snapshots::scheduler::{SchedulerSetup, SnapshotScheduler};
use kactor_snapshots::settings::{BackupSetting, Bucket, BucketAccess, HostBackupFlags};
use kactor_snapshots::storage::{SnapshotBucket, SnapshotStorage};
use kactor_snapshots::uploads::UploadRecord;
use kactor_store::Store;
use parking_lot::Mutex;

/// Frequent, so that a run of a few minutes exercises retention.
const SCHEDULE: &str = "@every 1m";
pub(crate) const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(60);
const RETENTION: u16 = 2;
/// Gives a crash the chance to come between two requests.
const REQUEST_TIME: Duration = Duration::from_millis(200);

/// Of snapshots, and of the backups of volumes.
pub(super) fn schedule() -> SnapshotSchedule {
    SCHEDULE.parse().expect("the schedule is a constant")
}

/// The flags of a control host. By default, each uploads to the bucket.
pub(super) fn backup_flags(given: Option<Vec<BackupSetting>>) -> HostBackupFlags {
    let given = given.unwrap_or_else(|| {
        vec![
            BackupSetting::Bucket(Box::default()),
            BackupSetting::SnapshotSchedule(SCHEDULE.to_owned()),
            BackupSetting::SnapshotRetention(RETENTION),
        ]
    });
    HostBackupFlags::new(given, BucketAccess::default()).expect("a simulation's flags are valid")
}

/// The bucket that all control hosts upload to.
#[derive(Default)]
pub struct SimBucket {
    pub fault: Option<BucketFault>,
    /// `None` is a damaged object.
    pub objects: BTreeMap<String, Option<KeyHash>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFault {
    Unreachable,
    DamagesUploads,
}

/// What survives a crash of the host.
#[derive(Default)]
pub(super) struct SimSnapshotDir {
    cluster: String,
    files: BTreeMap<PathBuf, KeyHash>,
    last_success: Option<LastSnapshot>,
    uploads: UploadRecord,
}

impl SimSnapshotDir {
    /// When the last snapshot that reached the bucket was saved.
    pub fn last_saved_at(&self) -> Option<Timestamp> {
        self.last_success.as_ref().map(|it| it.saved_at)
    }

    pub fn n_files(&self) -> usize {
        self.files.len()
    }
}

#[derive(Clone)]
pub(super) struct SimSnapshotStorage {
    pub store: Store,
    pub dir: Arc<Mutex<SimSnapshotDir>>,
    pub bucket: Arc<Mutex<SimBucket>>,
}

impl SimSnapshotStorage {
    pub fn start_scheduler(
        &self,
        node: &str,
        settings: &Arc<ClusterBackupSettings>,
    ) -> Arc<SnapshotScheduler> {
        let (mut dir, cluster) = (self.dir.lock(), settings.records().cluster());
        if dir.cluster != cluster {
            (dir.cluster, dir.uploads) = (cluster.to_owned(), UploadRecord::default());
        }
        SnapshotScheduler::start(SchedulerSetup {
            settings: settings.clone(),
            storage: Box::new(self.clone()),
            node: node.to_owned(),
            dir: "/snapshots".into(),
            created_at: self.store.env().wall(),
            last_success: dir.last_success.clone(),
            uploads: dir.uploads.clone(),
        })
    }

    async fn request<T>(&self, handle: impl FnOnce(&mut SimBucket) -> T) -> anyhow::Result<T> {
        self.store.env().sleep(REQUEST_TIME).await;
        let mut bucket = self.bucket.lock();
        ensure!(bucket.fault != Some(BucketFault::Unreachable), "the bucket is unreachable");
        Ok(handle(&mut bucket))
    }
}

#[async_trait(?Send)]
impl SnapshotStorage for SimSnapshotStorage {
    fn check_disk(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn list(&self, _: &Path) -> anyhow::Result<Vec<String>> {
        Ok(self
            .dir
            .lock()
            .files
            .keys()
            .filter_map(|it| Some(it.file_name()?.to_str()?.to_owned()))
            .collect())
    }

    async fn save(&self, path: &Path, _: &[AgeRecipient]) -> anyhow::Result<KeyHash> {
        let hash = KeyHash::of(&self.store.revision().0.to_be_bytes());
        self.dir.lock().files.insert(path.to_owned(), hash);
        Ok(hash)
    }

    async fn hash(&self, path: &Path) -> io::Result<KeyHash> {
        self.dir.lock().files.get(path).copied().ok_or(io::ErrorKind::NotFound.into())
    }

    fn remove(&self, path: &Path) -> anyhow::Result<()> {
        self.dir.lock().files.remove(path);
        Ok(())
    }

    fn record_success(&self, snapshot: &LastSnapshot) -> anyhow::Result<()> {
        self.dir.lock().last_success = Some(snapshot.clone());
        Ok(())
    }

    fn record_uploads(&self, uploads: &UploadRecord) -> anyhow::Result<()> {
        self.dir.lock().uploads = uploads.clone();
        Ok(())
    }

    fn open_bucket(&self, _: &Bucket) -> anyhow::Result<Box<dyn SnapshotBucket>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait(?Send)]
impl SnapshotBucket for SimSnapshotStorage {
    async fn upload(
        &self,
        name: &str,
        path: &Path,
        sha256: KeyHash,
    ) -> anyhow::Result<Option<String>> {
        let content = self.hash(path).await?;
        self.request(|it| {
            it.objects.insert(name.to_owned(), it.fault.is_none().then_some(content))
        })
        .await?;
        ensure!(self.has_content(name, sha256).await, "the upload was not read back intact");
        Ok(None)
    }

    async fn has_content(&self, name: &str, sha256: KeyHash) -> bool {
        self.request(|it| it.objects.get(name) == Some(&Some(sha256))).await.unwrap_or(false)
    }

    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        self.request(|it| it.objects.keys().filter(|it| it.starts_with(prefix)).cloned().collect())
            .await
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.request(|it| it.objects.remove(name)).await.map(drop)
    }
}
