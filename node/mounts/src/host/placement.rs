//! Decides where a pod's volumes are mounted: in the kubelet directory, unless kactor 0.2.0 or earlier has already
//! created the mount point in the data directory.
//!
//! A memory-backed volume has a symlink at its path in the data directory. Through it, kactor finds the only copy of the
//! volume's content after a rollback or a change of `--kubelet-dir`. A disk or NFS share is just mounted again.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{EMPTY_DIR, PROJECTED_DIR, PodVolumes, contains_secrets, is_memory_fs_mounted};
use crate::kubelet_mounts::{KubeletMounts, bind};
use crate::volume_spec::{Volume, VolumeSource};

impl PodVolumes {
    /// Makes new mounts in a kubelet directory that is separate from the volumes' data.
    pub fn with_kubelet_mounts(self, kubelet: Option<KubeletMounts>) -> Self {
        Self { kubelet, ..self }
    }

    /// Returns the volume's host path, which need not exist yet.
    pub fn path(&self, volume: &Volume) -> PathBuf {
        let data_path = self.data_path(volume);
        let is_in_kubelet_dir = match &volume.source {
            VolumeSource::FileSystem(_) => !is_listed(&data_path),
            _ => is_in_memory(volume) && !data_path.symlink_metadata().is_ok_and(|it| it.is_dir()),
        };
        let kubelet = self.kubelet.as_ref().filter(|_| is_in_kubelet_dir);
        kubelet.and_then(|it| it.path(volume)).unwrap_or(data_path)
    }

    /// Like `path`, for a caller that mounts the volume itself. Creates the pod's directory, by which the mounts of a
    /// deleted pod are found after a crash.
    pub fn reserve_path(&self, volume: &Volume) -> io::Result<PathBuf> {
        fs::create_dir_all(&self.dir).map(|()| self.path(volume))
    }

    /// Bind-mounts the volume into the kubelet directory, unless it is there already.
    pub fn expose(&self, volume: &Volume) -> io::Result<()> {
        self.kubelet.as_ref().map_or(Ok(()), |it| it.expose(volume, &self.path(volume)))
    }

    /// Takes over the memory-backed volumes that are in another kubelet directory, which may then be unmounted.
    pub fn adopt_memory_volumes(&self) -> io::Result<()> {
        let plugin_dirs = [EMPTY_DIR, PROJECTED_DIR].map(|it| self.dir.join("volumes").join(it));
        for entry in plugin_dirs.iter().flat_map(fs::read_dir).flatten() {
            let link = entry?.path();
            let Ok(old) = fs::read_link(&link) else { continue };
            // The target is `POD_DIR/volumes/KIND/NAME`.
            let relative = old.ancestors().nth(3).and_then(|it| old.strip_prefix(it).ok());
            let new = self.kubelet.as_ref().zip(relative).map(|(it, path)| it.dir.join(path));
            if new.as_ref() == Some(&old) {
                continue;
            }
            fs::remove_file(&link)?;
            if is_memory_fs_mounted(&old).unwrap_or(false) {
                bind(&old, new.as_ref().unwrap_or(&link))?;
                new.map_or(Ok(()), |it| symlink(it, &link))?;
            }
        }
        Ok(())
    }

    /// The pod's directory for new mounts.
    pub(crate) fn mounts_dir(&self) -> &Path {
        self.kubelet.as_ref().map_or(&self.dir, |it| &it.dir)
    }

    /// Records in the data directory that a memory-backed volume is at `mount_point`. Idempotent.
    pub(super) fn link_mount_point(&self, volume: &Volume, mount_point: &Path) -> io::Result<()> {
        let link = self.data_path(volume);
        if link == mount_point || fs::read_link(&link).is_ok_and(|it| it == mount_point) {
            return Ok(());
        }
        link.parent().map_or(Ok(()), fs::create_dir_all)?;
        let _ = fs::remove_file(&link); // If an outdated link stays, the next line fails.
        symlink(mount_point, link)
    }
}

fn is_in_memory(volume: &Volume) -> bool {
    use VolumeSource::{EmptyDir, HugePages};
    matches!(volume.source, EmptyDir { in_memory: true, .. } | HugePages { .. })
        || contains_secrets(volume)
}

/// Whether `path` exists. It does not stat the path, which would hang on an unreachable NFS server.
fn is_listed(path: &Path) -> bool {
    path.parent().into_iter().flat_map(fs::read_dir).flatten().flatten().any(|it| it.path() == path)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::host::is_mount_point;
    use crate::sub_path::SubPath;
    use crate::volume_spec::parse;

    /// Without a kubelet directory, the volumes are where 0.2.0 puts them.
    fn pod_volumes(root: &Path, kubelet_dir: Option<&str>) -> PodVolumes {
        let kubelet = kubelet_dir.map(|it| KubeletMounts::new(&root.join(it), "u"));
        PodVolumes::new(&root.join("data"), "u", None).with_kubelet_mounts(kubelet)
    }

    #[test]
    fn memory_volume_survives_upgrade_rollback_and_new_kubelet_directory() {
        if !nix::unistd::geteuid().is_root() {
            return kactor_skip::skip("mounting requires root");
        }
        let source = VolumeSource::EmptyDir { in_memory: true, size_limit: None };
        let volume = Volume { name: "v".to_owned(), source };
        for (before, after, expected_dir) in [
            (Some("a"), Some("a"), "a"),
            (None, Some("a"), "data"),
            (Some("a"), Some("b"), "b"),
            (Some("a"), None, "data"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let [old, new, rolled_back] =
                [before, after, None].map(|it| pod_volumes(root.path(), it));
            old.set_up(&volume, None).unwrap();
            fs::write(old.path(&volume).join("file"), "x").unwrap();
            new.adopt_memory_volumes().unwrap();
            old.kubelet.iter().filter(|_| before != after).for_each(|it| it.remove().unwrap());
            for it in [&rolled_back, &new] {
                it.set_up(&volume, None).unwrap();
                it.expose(&volume).unwrap();
                assert!(it.path(&volume).join("file").exists(), "{before:?} to {after:?}");
            }
            let path = new.path(&volume);
            assert!(path.starts_with(root.path().join(expected_dir)), "{path:?}");
            assert_eq!(is_mount_point(&new.data_path(&volume)).unwrap(), expected_dir == "data");
            new.remove().unwrap();
            for dir in ["a/pods/u", "b/pods/u", "data/pods/u/volumes"] {
                assert!(!root.path().join(dir).exists(), "{dir}");
            }
        }
    }

    #[test]
    fn share_and_sub_path_are_mounted_in_kubelet_directory_and_keep_their_data() {
        if !nix::unistd::geteuid().is_root() {
            return kactor_skip::skip("mounting requires root");
        }
        let root = tempfile::tempdir().unwrap();
        let (pod, share) = (pod_volumes(root.path(), Some("a")), root.path().join("share"));
        let nfs = json!({ "name": "v", "nfs": { "server": "s", "path": "/" } });
        let volume = parse(&[nfs]).unwrap().remove(0);
        fs::create_dir_all(share.join("dir")).unwrap();
        let path = pod.reserve_path(&volume).unwrap();
        bind(&share, &path).unwrap();
        let sub_path = pod.bind_sub_path(&SubPath {
            volume: "v".to_owned(),
            volume_dir: path.clone(),
            path: "dir".into(),
            container: "c".to_owned(),
            index: 0,
        });
        pod.remove().unwrap();
        let pod_dir = root.path().join("a/pods/u");
        assert!(path.starts_with(&pod_dir) && sub_path.unwrap().starts_with(&pod_dir));
        assert!(!pod_dir.exists() && share.join("dir").exists());

        fs::create_dir_all(pod.data_path(&volume)).unwrap();
        assert_eq!(pod.path(&volume), pod.data_path(&volume), "an earlier mount keeps its path");
    }
}
