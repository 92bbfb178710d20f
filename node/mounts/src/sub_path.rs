//! `subPath`: bind-mounts one file or directory of a volume for a container.
//!
//! A container runtime takes paths, and a container of the pod could swap a path's target between the node's check and
//! the runtime's mount (CVE-2017-1002101, CVE-2021-25741). The file is therefore opened beneath the volume, and that
//! descriptor is bind-mounted at a path that no container can reach. The runtime mounts it from there.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{SFlag, fstat};

use crate::confined_dir::{ConfinedDir, file_type, proc_fd_path};
use crate::host::PodVolumes;

/// As in the kubelet, next to the pod's volumes: `volume-subpaths/VOLUME/CONTAINER/INDEX`.
pub(crate) const SUB_PATHS_DIR: &str = "volume-subpaths";

/// The subPath of one volume mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubPath {
    pub volume: String,
    /// The volume's host path.
    pub volume_dir: PathBuf,
    /// The path inside the volume, as written in the pod.
    pub path: PathBuf,
    pub container: String,
    /// The mount's index in `volumeMounts`.
    pub index: usize,
}

impl PodVolumes {
    /// Bind-mounts the subPath at a safe location and returns that path. A missing subPath is created as a directory
    /// with the volume's mode.
    pub fn bind_sub_path(&self, sub_path: &SubPath) -> io::Result<PathBuf> {
        let volume = ConfinedDir::open(&sub_path.volume_dir)?;
        let opened = match volume.find(&sub_path.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mode = fstat(volume.find(Path::new(""))?)?.st_mode & 0o7777;
                volume.create_dirs(&sub_path.path, mode)?
            }
            other => other?,
        };
        let container_dir =
            self.mounts_dir().join(SUB_PATHS_DIR).join(&sub_path.volume).join(&sub_path.container);
        fs::create_dir_all(&container_dir)?;
        let mount_point = container_dir.join(sub_path.index.to_string());
        // Remove the mount of the previous attempt.
        remove_mount_point(&mount_point)?;
        match file_type(&opened)? {
            SFlag::S_IFDIR => fs::create_dir(&mount_point)?,
            _ => File::create_new(&mount_point).map(drop)?,
        }
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        mount(Some(&proc_fd_path(&opened)), &mount_point, None::<&str>, flags, None::<&str>)?;
        Ok(mount_point)
    }

    /// Removes a container's subPath bind mounts. A running container has its own copies.
    pub fn unbind_sub_paths(&self, container: &str) -> io::Result<()> {
        for volume in entries(&self.mounts_dir().join(SUB_PATHS_DIR))? {
            for mount_point in entries(&volume.join(container))? {
                remove_mount_point(&mount_point)?;
            }
        }
        Ok(())
    }
}

/// Unmounts all subPaths and removes their directories. Only empty directories are removed, because a leftover mount
/// would contain the volume's or the host's files.
pub(crate) fn unbind_all(dir: &Path) -> io::Result<()> {
    for volume in entries(dir)? {
        for container in entries(&volume)? {
            for mount_point in entries(&container)? {
                remove_mount_point(&mount_point)?;
            }
            fs::remove_dir(&container)?;
        }
        fs::remove_dir(&volume)?;
    }
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn remove_mount_point(mount_point: &Path) -> io::Result<()> {
    loop {
        match umount2(mount_point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {} // Mounts can be stacked.
            Err(Errno::EINVAL) => break,
            Err(Errno::ENOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    match fs::symlink_metadata(mount_point)?.is_dir() {
        true => fs::remove_dir(mount_point),
        false => fs::remove_file(mount_point),
    }
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|it| it.map(|it| it.path())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn sub_path_in(dir: &Path, path: &str) -> SubPath {
        SubPath {
            volume: "v".to_owned(),
            volume_dir: dir.to_owned(),
            path: PathBuf::from(path),
            container: "c".to_owned(),
            index: 0,
        }
    }

    #[test]
    fn binds_opened_file_and_unbinding_keeps_data() {
        if !nix::unistd::geteuid().is_root() {
            return kactor_skip::skip("only root can mount");
        }
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("volume");
        fs::create_dir_all(volume.join("data")).unwrap();
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o2770)).unwrap();
        fs::write(volume.join("data/file"), "first").unwrap();
        symlink("data", volume.join("link")).unwrap();
        symlink(root.path(), volume.join("escaping-link")).unwrap();
        let pod = PodVolumes::new(root.path(), "uid", None);

        let bound = pod.bind_sub_path(&sub_path_in(&volume, "link")).unwrap();
        fs::rename(volume.join("data"), volume.join("moved")).unwrap();
        symlink(root.path(), volume.join("data")).unwrap();
        assert_eq!(
            fs::read_to_string(bound.join("file")).unwrap(),
            "first",
            "a later swap has no effect"
        );
        assert!(pod.bind_sub_path(&sub_path_in(&volume, "escaping-link")).is_err());
        assert!(
            pod.bind_sub_path(&sub_path_in(&volume, "link")).is_err(),
            "the symlink now escapes the volume"
        );

        let bound = pod.bind_sub_path(&sub_path_in(&volume, "moved/file")).unwrap();
        assert_eq!(fs::read_to_string(&bound).unwrap(), "first");
        let bound = pod.bind_sub_path(&sub_path_in(&volume, "new/deep")).unwrap();
        assert_eq!(fs::metadata(&bound).unwrap().permissions().mode() & 0o7777, 0o2770);
        fs::write(bound.join("written"), "x").unwrap();
        pod.unbind_sub_paths("c").unwrap();
        assert!(!bound.exists());
        pod.bind_sub_path(&sub_path_in(&volume, "new/deep")).unwrap();
        pod.remove().unwrap();
        assert_eq!(fs::read_to_string(volume.join("new/deep/written")).unwrap(), "x");
        assert!(!root.path().join("pods/uid/volume-subpaths").exists());
        pod.remove().unwrap();
    }
}
