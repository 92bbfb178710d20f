//! Local PVs that are directories. They outlive pods and are removed with their PersistentVolume.
//!
//! They live in `ROOT/volumes/NAME`, next to the pod directories. Mounting or removing a pod's volumes never touches
//! their contents, and never creates one: a missing directory may have been lost with its data.

use std::io;
use std::path::{Component, Path, PathBuf};

use kactor_runtime::env::{durable, tree};

use crate::host::{create_dir_once, unmount_below};

/// Returns the parent directory of all local volumes; `root` is the kubelet directory.
pub fn volumes_dir(root: &Path) -> PathBuf {
    root.join("volumes")
}

/// Returns the directory of one volume, which need not exist yet.
pub fn volume_dir(root: &Path, volume: &str) -> io::Result<PathBuf> {
    let mut components = Path::new(volume).components();
    let is_name =
        matches!((components.next(), components.next()), (Some(Component::Normal(_)), None));
    if !is_name {
        return Err(io::Error::other(format!("invalid volume name {volume:?}")));
    }
    Ok(volumes_dir(root).join(volume))
}

/// Explains that a volume's directory is gone. `kactor why` recognizes the words "the volume's directory".
pub fn describe_missing(dir: &Path) -> String {
    format!(
        "the volume's directory {} does not exist on this node; it is not created again, because it may have \
         held data",
        dir.display()
    )
}

/// Creates a volume's directory unless it exists. Its name is durable afterwards, so that what a pod syncs in it is too.
pub fn create(root: &Path, volume: &str) -> io::Result<()> {
    let dir = volume_dir(root, volume)?;
    create_dir_once(&dir, 0o777, None)?;
    dir.ancestors().take(4).filter(|it| !it.as_os_str().is_empty()).try_for_each(durable::sync_dir) // The volume, `volumes`, `root` and the data directory.
}

/// Removes a volume and its contents without following symlinks. Succeeds if it does not exist.
pub fn remove(root: &Path, volume: &str) -> io::Result<()> {
    let dir = volume_dir(root, volume)?;
    unmount_below(&dir)?;
    crate::quota::release(&dir)?;
    match tree::remove(&dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) => Ok(()),
        // The PV is deleted next. If a power cut brought the directory back, nothing would remove it.
        Ok(()) => durable::sync_dir(&volumes_dir(root)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::host::PodVolumes;
    use crate::volume_spec::{Volume, VolumeSource};

    #[test]
    fn outlives_pods_and_removal_spares_other_volumes() {
        let root = tempfile::tempdir().unwrap();
        let set_up_volume = |pod: &str, volume: &str| {
            let pod = PodVolumes::new(root.path(), pod, None);
            create(root.path(), volume).unwrap();
            let source = VolumeSource::LocalDir { volume: volume.to_owned() };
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
            assert!(remove(root.path(), name).is_err(), "{name:?}");
        }
        remove(root.path(), "pvc-1").unwrap();
        remove(root.path(), "pvc-1").unwrap();
        assert!(!path.exists() && other.join("file").exists());
    }

    #[test]
    fn mounting_does_not_create_a_missing_directory() {
        let root = tempfile::tempdir().unwrap();
        let pod = PodVolumes::new(root.path(), "pod", None);
        let source = VolumeSource::LocalDir { volume: "pvc-1".to_owned() };
        let volume = Volume { name: "data".to_owned(), source };
        let error = pod.set_up(&volume, None).unwrap_err().to_string();
        assert!(error.contains("does not exist") && !pod.path(&volume).exists(), "{error}");
    }

    #[test]
    fn concurrent_pods_share_one_directory() {
        const PODS: usize = 8;
        let root = tempfile::tempdir().unwrap();
        for round in 0..20 {
            let source = VolumeSource::LocalDir { volume: format!("pvc-{round}") };
            let volume = Volume { name: "data".to_owned(), source };
            let barrier = std::sync::Barrier::new(PODS);
            std::thread::scope(|threads| {
                for pod in 0..PODS {
                    let (volume, barrier, root) = (&volume, &barrier, root.path());
                    threads.spawn(move || {
                        let pod = PodVolumes::new(root, &format!("pod-{pod}"), None);
                        barrier.wait();
                        create(root, &format!("pvc-{round}")).unwrap();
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
