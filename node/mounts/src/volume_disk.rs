//! The file system calls of the owner of local volumes, as a trait that simulations implement in memory.

use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use kactor_disk_budget::{FileSystem, Space};
use kactor_runtime::env::durable::{self, FileAccess};

use crate::host::{is_mount_point, unmount_below};
use crate::transfer::{Progress, TransferJob};
use crate::{local_dir, quota, usage};

/// On a control host, this is beside the kubelet directory.
const STORE_DIR: &str = "store";

/// The constructor of [`TransferJob`] with the same name describes each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PassKind {
    Measure,
    Digest,
    Verify,
    Read,
    Write,
    CopyFrom(PathBuf),
}

/// Performs the next [`TransferJob::step`].
pub type TransferPass = Box<dyn FnMut(&[u8]) -> io::Result<Progress> + Send>;

/// All methods block. A change is durable once its method has returned, except for what a pass writes. Renaming and
/// removing must work on a full disk.
pub trait VolumeDisk: Send + Sync {
    /// Returns the sorted names. A missing directory is empty.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Does not follow a symlink.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Follows a symlink. `None` if there is no directory.
    fn inode(&self, dir: &Path) -> io::Result<Option<u64>>;
    fn is_mount_point(&self, dir: &Path) -> io::Result<bool>;
    /// Returns the path without symlinks.
    fn resolve(&self, dir: &Path) -> io::Result<PathBuf>;
    fn read(&self, file: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a small file atomically.
    fn write(&self, file: &Path, contents: &[u8]) -> io::Result<()>;
    /// Succeeds if the file does not exist.
    fn remove_file(&self, file: &Path) -> io::Result<()>;
    /// Creates a directory that only root can enter, and its ancestors, unless it exists.
    fn create_private_dir(&self, dir: &Path) -> io::Result<()>;
    /// Creates a directory for pods unless it exists. It gets the quota if that is possible and not 0.
    fn create_volume_dir(&self, dir: &Path, quota_bytes: u64) -> io::Result<()>;
    fn rename_synced(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Succeeds if the directory does not exist. A crash can leave a part of it.
    fn remove_tree(&self, dir: &Path) -> io::Result<()>;
    /// Makes all of the directory's file system durable.
    fn sync(&self, dir: &Path) -> io::Result<()>;
    /// Measures the file system of a directory that exists. Inside a quota, the result describes the quota.
    fn measure(&self, dir: &Path) -> io::Result<FileSystem>;
    /// Walks a tree. A missing one uses nothing.
    fn used_bytes(&self, dir: &Path) -> io::Result<u64>;
    fn open_pass(&self, kind: &PassKind, dir: &Path) -> io::Result<TransferPass>;
}

/// The real file systems.
pub struct HostDisk {
    /// The kubelet directory.
    pub root: PathBuf,
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), durable::sync_dir)
}

impl VolumeDisk for HostDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in if_exists(fs::read_dir(dir))?.into_iter().flatten() {
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(if_exists(fs::symlink_metadata(path))?.is_some())
    }

    fn inode(&self, dir: &Path) -> io::Result<Option<u64>> {
        Ok(if_exists(fs::metadata(dir))?.filter(|it| it.is_dir()).map(|it| it.ino()))
    }

    fn is_mount_point(&self, dir: &Path) -> io::Result<bool> {
        is_mount_point(dir)
    }

    fn resolve(&self, dir: &Path) -> io::Result<PathBuf> {
        dir.canonicalize()
    }

    fn read(&self, file: &Path) -> io::Result<Option<Vec<u8>>> {
        if_exists(fs::read(file))
    }

    fn write(&self, file: &Path, contents: &[u8]) -> io::Result<()> {
        durable::replace(file, contents, FileAccess::Owner)
    }

    fn remove_file(&self, file: &Path) -> io::Result<()> {
        if_exists(fs::remove_file(file))?.map_or(Ok(()), |()| sync_parent(file))
    }

    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        if !self.exists(dir)? {
            // The parent of the volumes may be new too, and only its mode keeps the host's other users out.
            dir.ancestors().nth(2).map_or(Ok(()), durable::create_dir_all)?;
            let n_new = dir.ancestors().take(2).filter(|it| !it.exists()).count();
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            dir.ancestors().take(n_new).try_for_each(sync_parent)?;
        }
        // Other users may be able to write to the parent of imported volumes, so an existing directory is not trusted.
        let metadata = fs::symlink_metadata(dir)?;
        if !metadata.is_dir() || metadata.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::Error::other(format!("{} is not a directory of root", dir.display())));
        }
        if metadata.mode() & 0o077 != 0 {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
        }
        Ok(())
    }

    fn create_volume_dir(&self, dir: &Path, quota_bytes: u64) -> io::Result<()> {
        local_dir::create(dir)?;
        if quota_bytes > 0 {
            // If quotas are unavailable, the first pod that mounts the volume reports why.
            let _ = quota::apply(dir, quota_bytes)?;
        }
        Ok(())
    }

    fn rename_synced(&self, from: &Path, to: &Path) -> io::Result<()> {
        if fs::symlink_metadata(from)?.is_dir() {
            unmount_below(from)?;
        }
        durable::rename_synced(from, to)
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        local_dir::remove(dir)
    }

    fn sync(&self, dir: &Path) -> io::Result<()> {
        durable::sync_file_system(dir)
    }

    fn measure(&self, dir: &Path) -> io::Result<FileSystem> {
        let disk = nix::sys::statvfs::statvfs(dir)?;
        let device = fs::metadata(dir)?.dev();
        let holds = |other: &Path| fs::metadata(other).is_ok_and(|it| it.dev() == device);
        let to_bytes = |n_blocks: u64| n_blocks.saturating_mul(disk.fragment_size());
        Ok(FileSystem {
            device,
            capacity: Space { bytes: to_bytes(disk.blocks()), inodes: disk.files() },
            free: Space {
                bytes: to_bytes(disk.blocks_available()),
                inodes: disk.files_available(),
            },
            holds_pods: holds(&self.root),
            holds_store: holds(&self.root.with_file_name(STORE_DIR)),
        })
    }

    fn used_bytes(&self, dir: &Path) -> io::Result<u64> {
        usage::used_bytes(dir)
    }

    fn open_pass(&self, kind: &PassKind, dir: &Path) -> io::Result<TransferPass> {
        let mut job = match kind {
            PassKind::Measure => TransferJob::measure(dir),
            PassKind::Digest => TransferJob::digest(dir),
            PassKind::Verify => TransferJob::verify(dir),
            PassKind::Read => TransferJob::read(dir),
            PassKind::Write => TransferJob::write(dir),
            PassKind::CopyFrom(source) => TransferJob::copy(source, dir),
        }?;
        Ok(Box::new(move |input: &[u8]| job.step(input)))
    }
}
