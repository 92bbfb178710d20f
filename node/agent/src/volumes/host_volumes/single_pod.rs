//! Records which pod holds a ReadWriteOncePod volume.
//!
//! The record is an empty file in the pod's directory. So it outlasts a restart of kactor, in which a waiting pod could
//! otherwise overtake the holder, and it disappears only after the pod's volumes are unmounted.

use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;

const RECORDS_DIR: &str = "single-pod-volumes";

static LOCK: Mutex<()> = Mutex::new(());

/// Gives the pod all of these PersistentVolumes, or none. Returns the index of one that another pod holds. A pod that is
/// already running keeps its volumes in any case.
pub(super) fn reserve(
    pods_dir: &Path,
    (pod_uid, is_running): (&str, bool),
    volumes: &[String],
) -> io::Result<Option<usize>> {
    let _guard = LOCK.lock();
    fs::create_dir_all(pods_dir)?;
    let own = pods_dir.join(pod_uid).join(RECORDS_DIR);
    for pod in fs::read_dir(pods_dir)? {
        let records = pod?.path().join(RECORDS_DIR);
        let is_taken = |it: &String| records.join(it).exists() && !own.join(it).exists();
        if let Some(index) = volumes.iter().position(is_taken).filter(|_| !is_running) {
            return Ok(Some(index));
        }
    }
    fs::create_dir_all(&own)?;
    volumes.iter().try_for_each(|it| fs::write(own.join(it), "")).map(|()| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_gets_all_of_its_volumes_or_none() {
        let dir = tempfile::tempdir().unwrap();
        for (pod, is_running, volumes, expected) in [
            ("first", false, "a", None),
            ("second", false, "b a", Some(1)),
            ("third", false, "b", None),
            ("first", false, "a", None),
            ("from-0.3", true, "a", None),
        ] {
            let volumes: Vec<String> = volumes.split(' ').map(str::to_owned).collect();
            assert_eq!(
                reserve(dir.path(), (pod, is_running), &volumes).unwrap(),
                expected,
                "{pod}"
            );
        }
        assert!(dir.path().join("first/single-pod-volumes/a").is_file());
    }
}
