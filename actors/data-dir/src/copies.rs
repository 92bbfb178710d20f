//! Checksummed copies (`copies/`) of the small files that a host cannot make again: its keys, its certificates, its
//! network settings and what it knows about its cluster. `integrity.rs` restores a damaged file from its copy.
//!
//! A copy is disposable: one that is missing or damaged is made again from its file. The copy of a file in `pki` names
//! its cluster, so it is ignored after a restore or a recovery, even one by a kactor version that keeps no copies.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::durable::{self, FileAccess};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::{DataDir, stored_file};

/// A subdirectory of the data directory.
pub const DIR_NAME: &str = "copies";

/// A file that has a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtectedFile {
    Hosts,
    Settings,
    ClusterName,
    CaKey,
    CaCertificate,
    TokenKey,
    SecretsKey,
    RotatedCas,
    WorkerRotatedCas,
    HostKey,
    HostCertificate,
    KubeletCertificate,
    JoinTokenId,
    PodNetwork,
    PodEncryption,
}

impl ProtectedFile {
    /// The files that all control hosts share and that never change.
    pub const CLUSTER_KEYS: [Self; 4] =
        [Self::CaKey, Self::CaCertificate, Self::TokenKey, Self::SecretsKey];

    /// The path in the data directory.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hosts => "hosts.json",
            Self::Settings => "settings.json",
            Self::ClusterName => "pki/cluster",
            Self::CaKey => "pki/ca.key",
            Self::CaCertificate => "pki/ca.crt",
            Self::TokenKey => "pki/sa.key",
            Self::SecretsKey => "pki/secrets.key",
            Self::RotatedCas => "pki/ca-rotation.json",
            Self::WorkerRotatedCas => "host/ca-rotation.json",
            Self::HostKey => "host/host.key",
            Self::HostCertificate => "host/host.crt",
            Self::KubeletCertificate => "host/kubelet.crt",
            Self::JoinTokenId => "host/token-id",
            Self::PodNetwork => "network/connected-by",
            Self::PodEncryption => "network/encryption.json",
        }
    }

    pub fn path(self, dir: &DataDir) -> PathBuf {
        dir.root().join(self.name())
    }

    fn copy_path(self, dir: &DataDir) -> PathBuf {
        dir.root().join(DIR_NAME).join(self.name().replace('/', "-"))
    }

    fn belongs_to_cluster(self) -> bool {
        self.name().starts_with("pki/")
    }

    /// Replaces the file durably, and then its copy.
    pub fn write(self, dir: &DataDir, content: &[u8]) -> anyhow::Result<()> {
        let copies = Copies::lock(dir);
        stored_file::write_private(&self.path(dir), content)?;
        let cluster = std::fs::read_to_string(dir.cluster_name_file()).unwrap_or_default();
        copies.save(self, cluster.trim(), content);
        Ok(())
    }

    /// Removes the file and its copy. The copy goes first, or a crash would bring the file back.
    pub fn remove(self, dir: &DataDir) -> anyhow::Result<()> {
        let _copies = Copies::lock(dir);
        remove_durably(&self.copy_path(dir))?;
        remove_durably(&self.path(dir))
    }
}

/// The content of a copy.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileCopy {
    /// Empty for a file that belongs to the host.
    cluster: String,
    /// In base64.
    content: String,
}

/// Exclusive access to the copies, so that a check never sees a file and its copy halfway through a change.
pub struct Copies<'a> {
    dir: &'a DataDir,
    _lock: MutexGuard<'static, ()>,
}

impl<'a> Copies<'a> {
    /// Excludes other threads. The data directory's lock excludes other processes.
    pub fn lock(dir: &'a DataDir) -> Self {
        static LOCK: Mutex<()> = Mutex::new(());
        Self { dir, _lock: LOCK.lock() }
    }

    /// Returns the content of an intact copy. With `cluster`, ignores the copy of another cluster's file.
    pub fn read(&self, file: ProtectedFile, cluster: Option<&str>) -> Option<Vec<u8>> {
        let text = std::fs::read(file.copy_path(self.dir)).ok()?;
        let copy: FileCopy = stored_file::decode(&text)?;
        let is_foreign = file.belongs_to_cluster() && cluster.is_some_and(|it| it != copy.cluster);
        BASE64_STANDARD.decode(copy.content).ok().filter(|_| !is_foreign)
    }

    /// A failure is only logged, because a host must work on a full disk. The next check tries again.
    pub fn save(&self, file: ProtectedFile, cluster: &str, content: &[u8]) {
        let cluster = if file.belongs_to_cluster() { cluster } else { "" }.to_owned();
        let copy = FileCopy { cluster, content: BASE64_STANDARD.encode(content) };
        let path = file.copy_path(self.dir);
        let saved = stored_file::encode(&copy).and_then(|text| {
            self.create_dir()?;
            Ok(durable::replace_disposable(&path, &text, FileAccess::Owner)?)
        });
        if let Err(error) = saved {
            tracing::info!(path = %path.display(), error = %ErrorChain(&*error), "failed to save a copy; will retry");
            let _ = std::fs::remove_file(path); // An outdated copy is worse than none.
        }
    }

    pub fn discard(&self, file: ProtectedFile) -> anyhow::Result<()> {
        remove_durably(&file.copy_path(self.dir))
    }

    /// Keeps a damaged file as `copies/NAME.damaged`, in place of an earlier one.
    pub fn keep_damaged(&self, file: ProtectedFile) -> anyhow::Result<()> {
        let Ok(content) = std::fs::read(file.path(self.dir)) else { return Ok(()) };
        let mut path = file.copy_path(self.dir).into_os_string();
        path.push(".damaged");
        self.create_dir()?;
        stored_file::write_private(Path::new(&path), &content)
    }

    /// Not recursive, so that a data directory that was removed is not created again.
    fn create_dir(&self) -> anyhow::Result<()> {
        let path = self.dir.root().join(DIR_NAME);
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created.with_context(|| format!("failed to create {}", path.display())),
        }
    }
}

/// Removes a file if it exists.
pub fn remove_durably(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| path.parent().map_or(Ok(()), durable::sync_dir))
            .with_context(|| format!("failed to remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let copy = FileCopy { cluster: "0a1b2c3d".to_owned(), content: "a2V5".to_owned() };
        kactor_test_support::stored_file::check_first_format(
            include_str!("formats/copy.1.json"),
            &copy,
        );
    }

    #[test]
    fn only_copies_of_cluster_files_are_bound_to_the_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let copies = Copies::lock(&dir);
        for (file, cluster, is_used) in [
            (ProtectedFile::SecretsKey, Some("a"), true),
            (ProtectedFile::SecretsKey, Some("b"), false),
            (ProtectedFile::SecretsKey, None, true),
            (ProtectedFile::HostKey, Some("b"), true),
        ] {
            copies.save(file, "a", b"key");
            assert_eq!(copies.read(file, cluster), is_used.then(|| b"key".to_vec()), "{file:?}");
        }
    }
}
