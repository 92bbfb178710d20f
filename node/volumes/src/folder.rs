//! Folders that outlive pods: each is a PersistentVolume of this node, and goes with it.
//!
//! `ROOT/volumes/NAME`, beside the folders of pods. A pod's mounts and its end never touch what is in them.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::host::unmount_below;

/// Where all of them are; `root` is the kubelet's folder.
pub fn all(root: &Path) -> PathBuf {
    root.join("volumes")
}

/// Where one is, or will be.
pub fn one(root: &Path, volume: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(volume).components();
    let is_name = matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None));
    if !is_name {
        return Err(io::Error::other(format!("{volume:?} is no volume's name")));
    }
    Ok(all(root).join(volume))
}

/// Removes one with all that is in it; links in it are removed, not followed. One that is gone is no fault.
pub fn remove(root: &Path, volume: &str) -> io::Result<()> {
    let folder = one(root, volume)?;
    unmount_below(&folder)?;
    crate::quota::give_up(&folder)?;
    match fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::PodVolumes;
    use crate::plan::{Source, Volume};

    #[test]
    fn a_folder_outlives_its_pods_and_goes_alone() {
        let root = tempfile::tempdir().unwrap();
        let make = |pod: &str, volume: &str| {
            let pod = PodVolumes::new(root.path(), pod, None);
            let source = Source::Folder { volume: volume.to_owned() };
            let volume = Volume { name: "data".to_owned(), source };
            pod.make(&volume, None).unwrap();
            (pod.path(&volume), pod)
        };
        let (path, first) = make("first", "pvc-1");
        fs::write(path.join("row"), "1").unwrap();
        std::os::unix::fs::symlink(make("first", "pvc-2").0, path.join("way")).unwrap();
        first.remove().unwrap();
        let (again, _) = make("second", "pvc-1");
        assert_eq!((fs::read_to_string(again.join("row")).unwrap(), &again), ("1".into(), &path));

        let other = all(root.path()).join("pvc-2");
        fs::write(other.join("row"), "2").unwrap();
        for name in ["", ".", "..", "pvc-1/..", "/", "a/b"] {
            assert!(remove(root.path(), name).is_err(), "{name:?}");
        }
        remove(root.path(), "pvc-1").unwrap();
        remove(root.path(), "pvc-1").unwrap();
        assert!(!path.exists() && other.join("row").exists());
    }

    #[test]
    fn pods_that_begin_together_have_one_folder() {
        const PODS: usize = 8;
        let root = tempfile::tempdir().unwrap();
        for round in 0..50 {
            let source = Source::Folder { volume: format!("pvc-{round}") };
            let volume = Volume { name: "data".to_owned(), source };
            let together = std::sync::Barrier::new(PODS);
            std::thread::scope(|threads| {
                for pod in 0..PODS {
                    let (volume, together, root) = (&volume, &together, root.path());
                    threads.spawn(move || {
                        let pod = PodVolumes::new(root, &format!("pod-{pod}"), None);
                        together.wait();
                        pod.make(volume, None).unwrap();
                        fs::write(pod.path(volume).join(pod.folder.file_name().unwrap()), "")
                            .unwrap();
                    });
                }
            });
            let folder = all(root.path()).join(format!("pvc-{round}"));
            assert_eq!(fs::read_dir(folder).unwrap().count(), PODS);
        }
    }
}
