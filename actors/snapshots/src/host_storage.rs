//! The snapshot scheduler's storage on a real host: the data directory, the directory of snapshots, and S3.

use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use kactor_client::admin_api::status::HostSummary;
use kactor_cluster::host::KeyHash;
use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, integrity};
use kactor_protocol::Timestamp;
use kactor_store::Store;
use kactor_text::format::{error_chain, format_bytes};

use crate::age::AgeRecipient;
use crate::backup_dir::{BackupDir, create_private};
use crate::cluster_settings::ClusterBackupSettings;
use crate::digest::hash_from_disk;
use crate::encode::{encode_snapshot, host_flags};
use crate::last_success::LastSnapshot;
use crate::listing::list_dir;
use crate::names::SnapshotSeries;
use crate::s3::S3Client;
use crate::scheduler::{SchedulerSetup, SnapshotScheduler};
use crate::settings::Bucket;
use crate::storage::{SnapshotBucket, SnapshotStorage};
use crate::uploads::UploadRecord;
use crate::writer::SnapshotFileWriter;

/// A snapshot must not make the store reject writes.
const FREE_BYTES_MIN: u64 = kactor_disk_budget::HOST_FILES_BYTES;

/// Fails if this host's keys are unfit for a snapshot. Such snapshots would displace those that can be restored.
pub type KeyCheck = Box<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// Reads the records of earlier runs, and starts the scheduler. `dir` is the value of `--snapshot-dir`.
pub fn start_scheduler(
    settings: &Arc<ClusterBackupSettings>,
    data_dir: &DataDir,
    host: HostSummary,
    dir: Option<&Path>,
    check_keys: KeyCheck,
) -> Arc<SnapshotScheduler> {
    let (store, cluster) = (settings.records().store(), settings.records().cluster());
    let env = store.env();
    let last_success = LastSnapshot::read(data_dir).unwrap_or_else(|error| {
        tracing::warn!(
            error = %error_chain(&error),
            "failed to read the record of the last snapshot; ignoring the record"
        );
        None
    });
    let created_at = modified_at(&data_dir.cluster_name_file()).unwrap_or(env.wall());
    let series = SnapshotSeries::new(&host.node, cluster);
    let uploads = UploadRecord::read(data_dir, &series).unwrap_or_else(|error| {
        tracing::warn!(
            error = %error_chain(&error),
            "failed to read the record of uploads; earlier uploads do not count toward retention"
        );
        UploadRecord::default()
    });
    let (store, cluster) = (store.clone(), cluster.to_owned());
    let own_dir = dir.map(|it| BackupDir::of_snapshots(it, &host.node, data_dir));
    SnapshotScheduler::start(SchedulerSetup {
        node: host.node.clone(),
        settings: settings.clone(),
        dir: dir.map_or_else(|| data_dir.scheduled_snapshots(), Path::to_owned),
        created_at,
        last_success,
        uploads,
        storage: Box::new(HostStorage {
            store,
            data_dir: data_dir.clone(),
            cluster,
            host,
            own_dir,
            check_keys,
        }),
    })
}

fn modified_at(path: &Path) -> Option<Timestamp> {
    let modified = path.metadata().ok()?.modified().ok()?;
    Some(Timestamp::from_seconds(modified.duration_since(UNIX_EPOCH).ok()?.as_secs()))
}

struct HostStorage {
    store: Store,
    data_dir: DataDir,
    cluster: String,
    host: HostSummary,
    /// `None` for the default directory, which is in the data directory.
    own_dir: Option<BackupDir>,
    check_keys: KeyCheck,
}

#[async_trait(?Send)]
impl SnapshotStorage for HostStorage {
    fn check_disk(&self) -> anyhow::Result<()> {
        self.own_dir.as_ref().map_or(Ok(()), BackupDir::prepare)
    }

    fn list(&self, dir: &Path) -> anyhow::Result<Vec<String>> {
        self.own_dir.as_ref().map_or_else(|| create_private(dir), BackupDir::prepare)?;
        Ok(list_dir(dir)?.into_iter().map(|it| it.name).collect())
    }

    async fn save(&self, path: &Path, recipients: &[AgeRecipient]) -> anyhow::Result<KeyHash> {
        let (env, dir) = (self.store.env(), path.parent().unwrap_or(path));
        integrity::ensure_intact(env, &self.data_dir)?;
        (self.check_keys)()?;
        let mut writer = SnapshotFileWriter::create(path)?;
        if !recipients.is_empty() {
            writer.encrypt_to(recipients)?;
        }
        let flags = host_flags(&self.host);
        for chunk in encode_snapshot(&self.store, &self.cluster, &self.data_dir, flags, true)? {
            let free_bytes = env.disk.free_bytes(dir).unwrap_or(u64::MAX);
            ensure!(
                free_bytes >= FREE_BYTES_MIN,
                "the snapshot would leave less than {} free in {}; free some space, or set --snapshot-dir",
                format_bytes(FREE_BYTES_MIN),
                dir.display()
            );
            writer.write(&chunk)?;
            tokio::task::yield_now().await; // The node agent mounts volumes on this thread too.
        }
        Ok(writer.finish().await?.file_sha256)
    }

    async fn hash(&self, path: &Path) -> std::io::Result<KeyHash> {
        hash_from_disk(path).await
    }

    fn remove(&self, path: &Path) -> anyhow::Result<()> {
        remove_durably(path)
    }

    fn record_success(&self, snapshot: &LastSnapshot) -> anyhow::Result<()> {
        snapshot.write(&self.data_dir)
    }

    fn record_uploads(&self, uploads: &UploadRecord) -> anyhow::Result<()> {
        uploads.write(&self.data_dir)
    }

    fn open_bucket(&self, bucket: &Bucket) -> anyhow::Result<Box<dyn SnapshotBucket>> {
        let client = S3Client::new(self.store.env(), &bucket.config()?);
        Ok(Box::new(client.with_context(|| format!("cannot use {}", bucket.location()))?))
    }
}

#[async_trait(?Send)]
impl SnapshotBucket for S3Client {
    async fn upload(
        &self,
        name: &str,
        path: &Path,
        sha256: KeyHash,
    ) -> anyhow::Result<Option<String>> {
        S3Client::upload(self, name, path, sha256).await
    }

    async fn has_content(&self, name: &str, sha256: KeyHash) -> bool {
        S3Client::has_content(self, name, sha256).await
    }

    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        Ok(S3Client::list(self, prefix).await?.into_iter().map(|it| it.name).collect())
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        S3Client::delete(self, name).await
    }
}
