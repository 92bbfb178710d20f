//! The traits through which the snapshot scheduler uses a disk and S3. `host_storage.rs` implements them for real
//! hosts, and the simulator has models of both.

use std::io;
use std::path::Path;

use async_trait::async_trait;
use kactor_cluster::host::KeyHash;

use crate::age::AgeRecipient;
use crate::last_success::LastSnapshot;
use crate::settings::Bucket;
use crate::uploads::UploadRecord;

/// The directory of snapshots, and the scheduler's records. All methods may block.
#[async_trait(?Send)]
pub trait SnapshotStorage: Send + Sync {
    /// Fails if the directory's disk is not mounted.
    fn check_disk(&self) -> anyhow::Result<()>;
    /// Returns the names of the files. Creates a new directory, and fails like `check_disk`.
    fn list(&self, dir: &Path) -> anyhow::Result<Vec<String>>;
    /// Writes the store's current state, reads it back, and returns its hash.
    async fn save(&self, path: &Path, recipients: &[AgeRecipient]) -> anyhow::Result<KeyHash>;
    async fn hash(&self, path: &Path) -> io::Result<KeyHash>;
    fn remove(&self, path: &Path) -> anyhow::Result<()>;
    fn record_success(&self, snapshot: &LastSnapshot) -> anyhow::Result<()>;
    fn record_uploads(&self, uploads: &UploadRecord) -> anyhow::Result<()>;
    /// Fails if this host lacks the credentials. Sends no request.
    fn open_bucket(&self, bucket: &Bucket) -> anyhow::Result<Box<dyn SnapshotBucket>>;
}

#[async_trait(?Send)]
pub trait SnapshotBucket {
    /// Uploads a file and reads it back. Returns why it was not read back, if the credentials do not allow that.
    async fn upload(
        &self,
        name: &str,
        path: &Path,
        sha256: KeyHash,
    ) -> anyhow::Result<Option<String>>;
    async fn has_content(&self, name: &str, sha256: KeyHash) -> bool;
    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<String>>;
    async fn delete(&self, name: &str) -> anyhow::Result<()>;
}
