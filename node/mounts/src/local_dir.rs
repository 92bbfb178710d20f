//! Local PVs that are directories. They outlive pods and are removed with their PersistentVolume.
//!
//! They live in `ROOT/volumes/NAME`, next to the pod directories, unless their PV names a path outside the data
//! directory. Mounting or removing a pod's volumes never touches their contents, and never creates one: a missing
//! directory may have been lost with its data.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use kactor_json::Value;
use kactor_model::volume_paths::external_path;
use kactor_runtime::env::{durable, tree};

use crate::host::{create_dir_once, unmount_below};

/// Identifies the directory of a local PV.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalVolume {
    /// The PV's name.
    pub name: String,
    /// `None` for a volume in the data directory, which is found by name so that the data directory can be moved.
    pub path: Option<PathBuf>,
}

impl LocalVolume {
    /// A volume in the data directory.
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), path: None }
    }

    /// A PV's path is immutable, so the result does not depend on the node's current settings.
    pub fn from_pv(volume: &Value) -> Self {
        let name = volume["metadata"]["name"].as_str().unwrap_or_default();
        Self { name: name.to_owned(), path: external_path(volume) }
    }

    /// Returns the directory, which need not exist yet. `root` is the kubelet directory.
    pub fn dir(&self, root: &Path) -> PathBuf {
        self.path.clone().unwrap_or_else(|| volumes_dir(root).join(&self.name))
    }

    /// Like `dir`, but rejects a name that would lead to another directory.
    pub fn checked_dir(&self, root: &Path) -> io::Result<PathBuf> {
        let mut components = Path::new(&self.name).components();
        match (components.next(), components.next()) {
            (Some(Component::Normal(_)), None) => Ok(self.dir(root)),
            _ => Err(io::Error::other(format!("invalid volume name {:?}", self.name))),
        }
    }
}

/// Returns the default parent directory of local volumes; `root` is the kubelet directory.
pub fn volumes_dir(root: &Path) -> PathBuf {
    root.join("volumes")
}

/// Explains that a volume's directory is gone. `kactor why` recognizes the words "the volume's directory".
pub fn describe_missing(dir: &Path) -> String {
    format!(
        "the volume's directory {} does not exist on this node; it is not created again, because it may have \
         held data",
        dir.display()
    )
}

/// Creates a volume's directory unless it exists. Its name is durable afterwards, and so is what a pod syncs in it.
pub(crate) fn create(dir: &Path) -> io::Result<()> {
    if let Some(parent) = dir.parent() {
        // Every user may write to a volume, so only its parent keeps the host's other users out.
        parent.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    }
    create_dir_once(dir, 0o777, None)?;
    // Any ancestor may be new. A read-only file system above the volume may not support syncing.
    let device = fs::metadata(dir)?.dev();
    dir.ancestors()
        .take_while(|it| fs::metadata(it).is_ok_and(|it| it.dev() == device))
        .try_for_each(durable::sync_dir)
}

/// Removes a volume and its contents without following symlinks. Succeeds if it does not exist.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    // If an administrator moved the data and left a symlink, only the link goes.
    if !dir.is_symlink() {
        unmount_below(dir)?;
        crate::quota::release(dir)?;
    }
    match tree::remove(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) => Ok(()),
        // The PV is deleted next. If a power cut brought the directory back, nothing would remove it.
        Ok(()) => dir.parent().map_or(Ok(()), durable::sync_dir),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::host::PodVolumes;
    use crate::volume_spec::{Volume, VolumeSource};

    fn create(root: &Path, volume: &LocalVolume) -> io::Result<()> {
        super::create(&volume.checked_dir(root)?)
    }

    fn remove(root: &Path, volume: &LocalVolume) -> io::Result<()> {
        super::remove(&volume.checked_dir(root)?)
    }

    #[test]
    fn outlives_pods_and_removal_spares_other_volumes() {
        let root = tempfile::tempdir().unwrap();
        let set_up_volume = |pod: &str, volume: &str| {
            let pod = PodVolumes::new(root.path(), pod, None);
            create(root.path(), &LocalVolume::named(volume)).unwrap();
            let source = VolumeSource::LocalDir { volume: LocalVolume::named(volume) };
            let volume = Volume { name: "data".to_owned(), source };
            pod.set_up(&volume, None).unwrap();
            (pod.path(&volume), pod)
        };
        let (path, first) = set_up_volume("first", "pvc-1");
        fs::write(path.join("file"), "1").unwrap();
        std::os::unix::fs::symlink(set_up_volume("first", "pvc-2").0, path.join("link")).unwrap();
        first.remove().unwrap();
        let (second_path, _) = set_up_volume("second", "pvc-1");
        assert_eq!(
            (fs::read_to_string(second_path.join("file")).unwrap(), &second_path),
            ("1".into(), &path)
        );

        let other = volumes_dir(root.path()).join("pvc-2");
        fs::write(other.join("file"), "2").unwrap();
        for name in ["", ".", "..", "pvc-1/..", "/", "a/b"] {
            assert!(remove(root.path(), &LocalVolume::named(name)).is_err(), "{name:?}");
        }
        remove(root.path(), &LocalVolume::named("pvc-1")).unwrap();
        remove(root.path(), &LocalVolume::named("pvc-1")).unwrap();
        assert!(!path.exists() && other.join("file").exists());
    }

    #[test]
    fn follows_only_paths_that_are_named_after_the_volume() {
        for (name, path, is_followed) in [
            ("pvc-1", "/srv/volumes/pvc-1", true),
            ("pvc-1", "/var/lib/rancher/k3s/storage/pvc-1_shop_db", true),
            ("pvc-1", "/moved/kactor/kubelet/volumes/pvc-1", false),
            ("pvc-1", "/hollow/volumes/pvc-1", false),
            ("pvc-1", "/srv/volumes/pvc-12", false),
            ("pvc-1", "/srv/volumes", false),
            ("pvc-1", "/srv/../pvc-1", false),
            ("pvc-1", "srv/pvc-1", false),
            ("pvc-1", "/", false),
            ("home", "/home", false),
        ] {
            let expected = if is_followed { path.to_owned() } else { format!("/r/volumes/{name}") };
            for spec in [json!({"local": {"path": path}}), json!({"hostPath": {"path": path}})] {
                let volume =
                    LocalVolume::from_pv(&json!({"metadata": {"name": name}, "spec": spec}));
                assert_eq!(volume.dir(Path::new("/r")), Path::new(&expected), "{path}");
            }
        }
    }

    #[test]
    fn external_volume_keeps_its_data_and_removal_spares_a_link_target() {
        let temp = tempfile::tempdir().unwrap();
        let (root, parent) = (temp.path().join("kubelet"), temp.path().join("disk/storage"));
        let [first, second] = ["pvc-1", "pvc-2"]
            .map(|it| LocalVolume { name: it.to_owned(), path: Some(parent.join(it)) });
        create(&root, &first).unwrap();
        assert_eq!(fs::metadata(&parent).unwrap().mode() & 0o777, 0o700);
        let file = parent.join("pvc-1/file");
        fs::write(&file, "1").unwrap();
        create(&root, &first).unwrap();
        std::os::unix::fs::symlink(parent.join("pvc-1"), parent.join("pvc-2")).unwrap();
        let path = format!("{}/.", second.dir(&root).display());
        let volume = json!({"metadata": {"name": "pvc-2"}, "spec": {"local": {"path": path}}});
        remove(&root, &LocalVolume::from_pv(&volume)).unwrap();
        assert!(file.exists() && !root.exists());
        remove(&root, &first).unwrap();
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 0);
    }

    #[test]
    fn mounting_does_not_create_a_missing_directory() {
        let root = tempfile::tempdir().unwrap();
        let pod = PodVolumes::new(root.path(), "pod", None);
        let source = VolumeSource::LocalDir { volume: LocalVolume::named("pvc-1") };
        let volume = Volume { name: "data".to_owned(), source };
        let error = pod.set_up(&volume, None).unwrap_err().to_string();
        assert!(error.contains("does not exist") && !pod.path(&volume).exists(), "{error}");
    }

    #[test]
    fn concurrent_pods_share_one_directory() {
        const PODS: usize = 8;
        let root = tempfile::tempdir().unwrap();
        for round in 0..20 {
            let source =
                VolumeSource::LocalDir { volume: LocalVolume::named(&format!("pvc-{round}")) };
            let volume = Volume { name: "data".to_owned(), source };
            let barrier = std::sync::Barrier::new(PODS);
            std::thread::scope(|threads| {
                for pod in 0..PODS {
                    let (volume, barrier, root) = (&volume, &barrier, root.path());
                    threads.spawn(move || {
                        let pod = PodVolumes::new(root, &format!("pod-{pod}"), None);
                        barrier.wait();
                        create(root, &LocalVolume::named(&format!("pvc-{round}"))).unwrap();
                        pod.set_up(volume, None).unwrap();
                        fs::write(pod.path(volume).join(pod.dir.file_name().unwrap()), "").unwrap();
                    });
                }
            });
            let dir = volumes_dir(root.path()).join(format!("pvc-{round}"));
            assert_eq!(fs::read_dir(dir).unwrap().count(), PODS);
        }
    }
}
