//! Applies `fsGroup` to a persistent volume: existing files become readable and writable by the group.
//!
//! Upstream: kubelet `SetVolumeOwnership`. Containers of other pods may concurrently replace files with symlinks, so
//! each file is changed through a descriptor, never by a path that could escape. The root directory is changed last, so
//! its ownership shows that the whole volume is done.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use kactor_runtime::env::tree;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, SFlag, fstat};

use crate::confined_dir::{ConfinedDir, file_type, proc_fd_path};

/// The permission bits added to files and to directories. Directories get setgid, so that new files inherit the group.
const FILE_MODE_BITS: u32 = 0o660;
const DIR_MODE_BITS: u32 = 0o2770;

/// When the volume is walked (core/v1 PodFSGroupChangePolicy).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FsGroupChangePolicy {
    #[default]
    Always,
    /// Only if the root directory's group or mode does not match.
    OnRootMismatch,
}

/// Recursively changes the directory's group and adds the group's permissions.
pub fn apply_fs_group(dir: &Path, group: u32, policy: FsGroupChangePolicy) -> io::Result<()> {
    let root = ConfinedDir::open(dir)?;
    let root_fd = root.find(Path::new(""))?;
    if policy == FsGroupChangePolicy::OnRootMismatch && has_fs_group(&root_fd, group)? {
        return Ok(());
    }
    tree::walk(&proc_fd_path(&root_fd), |parent, entry| {
        // As in Kubernetes, a file that cannot be changed does not fail the mount.
        let _ = open(parent, &entry.file_name()).and_then(|it| apply_to_file(&it, group));
    })?;
    apply_to_file(&root_fd, group)
}

fn has_fs_group(dir: &OwnedFd, group: u32) -> io::Result<bool> {
    let metadata = fstat(dir)?;
    Ok(metadata.st_gid == group && metadata.st_mode & DIR_MODE_BITS == DIR_MODE_BITS)
}

/// Opens an entry without following a symlink.
fn open(dir: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(openat(dir, name, flags, Mode::empty())?)
}

/// Symlinks are skipped, because they have no permissions of their own.
fn apply_to_file(file: &OwnedFd, group: u32) -> io::Result<()> {
    let entry_type = file_type(file)?;
    if entry_type == SFlag::S_IFLNK {
        return Ok(());
    }
    let is_dir = entry_type == SFlag::S_IFDIR;
    let extra_bits = if is_dir { DIR_MODE_BITS } else { FILE_MODE_BITS };
    let mode = (fstat(file)?.st_mode & 0o7777) | extra_bits;
    // Set the mode after chown, which clears the setuid and setgid bits.
    chown(proc_fd_path(file), None, Some(group))?;
    fs::set_permissions(proc_fd_path(file), Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;
    use crate::host::PodVolumes;
    use crate::volume_spec::{Volume, VolumeSource};

    #[test]
    fn applies_fs_group_once_per_pod() {
        let root = tempfile::tempdir().unwrap();
        // Only root can chown to a group that it is not a member of.
        let is_root = nix::unistd::geteuid().is_root();
        let group = if is_root { 2000 } else { nix::unistd::getegid().as_raw() };
        let local_volume = crate::local_dir::LocalVolume::named("pvc-1");
        crate::local_dir::create(&local_volume.dir(root.path())).unwrap();
        let source = VolumeSource::LocalDir { volume: local_volume };
        let volume = Volume { name: "data".to_owned(), source };
        let start_pod = |pod: &str, group, policy| {
            let pod = PodVolumes::new(root.path(), pod, group).with_fs_group_policy(policy);
            pod.set_up(&volume, None).unwrap();
            pod.path(&volume)
        };
        let dir = start_pod("first", None, FsGroupChangePolicy::Always);
        let outside = root.path().join("outside");
        let (file_path, subdir) = (dir.join("file"), dir.join("subdir"));
        fs::create_dir(&subdir).unwrap();
        for file in [&outside, &file_path, &subdir.join("file")] {
            fs::write(file, "").unwrap();
        }
        symlink(&outside, dir.join("link")).unwrap();
        let restrict = || {
            for it in [&outside, &file_path, &subdir.join("file")] {
                fs::set_permissions(it, Permissions::from_mode(0o600)).unwrap();
            }
        };
        let mode_and_group = |path: &Path| {
            let metadata = fs::metadata(path).unwrap();
            (metadata.mode() & 0o7777, metadata.gid() == group)
        };
        restrict();
        start_pod("second", Some(group), FsGroupChangePolicy::Always);
        assert_eq!(
            (mode_and_group(&file_path), mode_and_group(&subdir.join("file"))),
            ((0o660, true), (0o660, true))
        );
        assert_eq!(
            (mode_and_group(&dir).0 & DIR_MODE_BITS, mode_and_group(&subdir).1),
            (DIR_MODE_BITS, true)
        );
        assert_eq!(mode_and_group(&outside).0, 0o600, "symlinks are not followed");

        restrict();
        start_pod("second", Some(group), FsGroupChangePolicy::Always);
        assert_eq!(mode_and_group(&file_path).0, 0o600, "fsGroup is applied only once per pod");
        start_pod("third", Some(group), FsGroupChangePolicy::OnRootMismatch);
        assert_eq!(mode_and_group(&file_path).0, 0o600, "the root directory already matches");
        fs::set_permissions(&dir, Permissions::from_mode(0o700)).unwrap();
        start_pod("fourth", Some(group), FsGroupChangePolicy::OnRootMismatch);
        assert_eq!(mode_and_group(&file_path).0, 0o660);
    }
}
