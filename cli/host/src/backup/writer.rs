//! Writes a snapshot file atomically.
//!
//! The data is written to `FILE.tmp`, verified as it arrives, synced and renamed, so an existing FILE is always
//! complete. Only one chunk is in memory at a time.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use age::stream::StreamWriter;
use anyhow::{Context, bail};
use kactor_replica::snapshot_file::{SnapshotFileInfo, SnapshotFileParser};

use super::age::{AgeRecipient, encrypt};

pub(super) const TEMP_SUFFIX: &str = ".tmp";

/// Writes to `FILE.tmp` and renames it once it is complete.
pub struct SnapshotFileWriter {
    file: PathBuf,
    tmp: PathBuf,
    out: File,
    verifier: SnapshotFileParser,
    encryptor: Option<StreamWriter<File>>,
    is_done: bool,
}

impl SnapshotFileWriter {
    pub fn create(file: &Path) -> anyhow::Result<Self> {
        let mut tmp = file.as_os_str().to_owned();
        tmp.push(TEMP_SUFFIX);
        let tmp = PathBuf::from(tmp);
        let context = || format!("failed to create {}", tmp.display());
        let out = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(&tmp)
            .with_context(context)?;
        // A file left by an earlier save can be reused; one that is being written is locked.
        if out.try_lock().is_err() {
            bail!(
                "another snapshot is being written to {}; wait for it to finish, or choose another file",
                tmp.display()
            );
        }
        out.set_permissions(std::fs::Permissions::from_mode(0o600)).with_context(context)?;
        out.set_len(0).with_context(context)?;
        Ok(Self {
            file: file.to_owned(),
            tmp,
            out,
            verifier: SnapshotFileParser::default(),
            encryptor: None,
            is_done: false,
        })
    }

    /// Encrypts the file. Call it before the first write.
    pub fn encrypt_to(&mut self, recipients: &[AgeRecipient]) -> anyhow::Result<()> {
        let out = self.out.try_clone().with_context(|| self.write_error())?;
        self.encryptor = Some(encrypt(recipients, out).with_context(|| self.write_error())?);
        Ok(())
    }

    pub fn write(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        self.verifier.push(chunk).context("kactor sent an invalid snapshot")?;
        let written = match &mut self.encryptor {
            Some(encryptor) => encryptor.write_all(chunk),
            None => self.out.write_all(chunk),
        };
        written.with_context(|| self.write_error())
    }

    fn write_error(&self) -> String {
        format!("failed to write {}", self.tmp.display())
    }

    pub fn finish(mut self) -> anyhow::Result<SnapshotFileInfo> {
        let snapshot = std::mem::take(&mut self.verifier).finish();
        let snapshot = snapshot.context("the snapshot is incomplete; nothing was saved")?;
        if let Some(encryptor) = self.encryptor.take() {
            encryptor.finish().with_context(|| self.write_error())?;
        }
        self.out.sync_all().with_context(|| format!("failed to sync {}", self.tmp.display()))?;
        std::fs::rename(&self.tmp, &self.file)
            .with_context(|| format!("failed to rename {}", self.tmp.display()))?;
        self.is_done = true;
        let parent = match self.file.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        File::open(parent)
            .and_then(|it| it.sync_all())
            .with_context(|| format!("failed to sync {}", parent.display()))?;
        Ok(snapshot)
    }
}

impl Drop for SnapshotFileWriter {
    fn drop(&mut self) {
        if !self.is_done {
            let _ = std::fs::remove_file(&self.tmp);
        }
    }
}
