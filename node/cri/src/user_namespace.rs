//! Allocates a range of host user IDs to each pod with a user namespace.
//!
//! A range is claimed by a symlink named after its first ID that points to the pod UID. Creating a symlink is atomic,
//! and it survives a crash.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use kactor_drivers::{DriverError, SandboxId, SandboxSpec};

use crate::config::RUNTIME_NAME;

pub const IDS_PER_POD: u32 = 1 << 16;
/// The first host ID to allocate. It is above the usual `/etc/subuid` ranges and the embedded runtime's first ranges.
const FIRST_HOST_ID: u32 = 1 << 29;

/// Allocates a range for a new pod and returns its first ID; `None` if the pod uses the host user namespace.
pub fn allocate(state_dir: &Path, pod: &SandboxSpec) -> Result<Option<u32>, DriverError> {
    if !pod.user_namespace {
        return Ok(None);
    }
    if let Some(first_id) = find_allocated(state_dir, &pod.id) {
        return Ok(Some(first_id)); // Allocated by an earlier attempt that crashed.
    }
    let dir = ranges_dir(state_dir);
    let allocation_error =
        |it| DriverError::io(format!("allocating user IDs for pod {}", pod.id), it);
    fs::create_dir_all(&dir).map_err(allocation_error)?;
    for first_id in (FIRST_HOST_ID..u32::MAX - IDS_PER_POD).step_by(IDS_PER_POD as usize) {
        match symlink(&pod.id.0, dir.join(first_id.to_string())) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => return result.map(|()| Some(first_id)).map_err(allocation_error),
        }
    }
    Err(unsupported("no free user ID range is left"))
}

/// Fails if one of the running pods has lost its symlink, because its range would be allocated again.
pub fn require_known_ranges<'a>(
    state_dir: &Path,
    running: impl IntoIterator<Item = &'a SandboxSpec>,
) -> Result<(), DriverError> {
    let mut running = running.into_iter();
    match running.find(|it| it.user_namespace && find_allocated(state_dir, &it.id).is_none()) {
        None => Ok(()),
        Some(pod) => Err(DriverError::Runtime {
            operation: "allocating user IDs".to_owned(),
            reason: format!(
                "the node has no record of the user IDs of pod {}/{}; delete that pod",
                pod.namespace, pod.name
            ),
        }),
    }
}

/// The first host ID of an existing pod.
pub fn first_host_id(state_dir: &Path, pod: &SandboxSpec) -> Result<Option<u32>, DriverError> {
    if !pod.user_namespace {
        return Ok(None);
    }
    let first_id = find_allocated(state_dir, &pod.id);
    first_id.map(Some).ok_or_else(|| unsupported("the pod was created without a user namespace"))
}

/// Releases a removed pod's range, if it has one.
pub fn release(state_dir: &Path, id: &SandboxId) -> Result<(), DriverError> {
    for link in range_symlinks(state_dir, id) {
        fs::remove_file(&link)
            .map_err(|it| DriverError::io(format!("removing {}", link.display()), it))?;
    }
    Ok(())
}

fn ranges_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("users")
}

fn find_allocated(state_dir: &Path, id: &SandboxId) -> Option<u32> {
    range_symlinks(state_dir, id).iter().find_map(|it| it.file_name()?.to_str()?.parse().ok())
}

fn range_symlinks(state_dir: &Path, id: &SandboxId) -> Vec<PathBuf> {
    let entries = fs::read_dir(ranges_dir(state_dir)).into_iter().flatten().flatten();
    let points_to_pod =
        |it: &PathBuf| fs::read_link(it).is_ok_and(|target| target == Path::new(&id.0));
    entries.map(|it| it.path()).filter(points_to_pod).collect()
}

fn unsupported(reason: &str) -> DriverError {
    DriverError::Unsupported {
        driver: RUNTIME_NAME,
        field: "spec.hostUsers",
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_holds_a_range_until_released() {
        let dir = tempfile::tempdir().unwrap();
        let pod = |uid: &str| {
            let mut spec = SandboxSpec::new(uid, "default", "web");
            spec.user_namespace = true;
            spec
        };
        let (one, two, three) = (pod("u-1"), pod("u-2"), pod("u-3"));
        let error = first_host_id(dir.path(), &one).unwrap_err().to_string();
        assert!(error.starts_with("spec.hostUsers is not supported"), "{error}");
        assert_eq!(allocate(dir.path(), &one).unwrap(), Some(FIRST_HOST_ID));
        let link = dir.path().join("users/536870912");
        assert_eq!(fs::read_link(link).unwrap(), Path::new("u-1"), "the version 1 format");
        assert_eq!(allocate(dir.path(), &two).unwrap(), Some(FIRST_HOST_ID + IDS_PER_POD));
        assert_eq!(
            allocate(dir.path(), &one).unwrap(),
            Some(FIRST_HOST_ID),
            "allocation is idempotent"
        );
        assert_eq!(first_host_id(dir.path(), &two).unwrap(), Some(FIRST_HOST_ID + IDS_PER_POD));
        release(dir.path(), &one.id).unwrap();
        release(dir.path(), &one.id).unwrap();
        assert_eq!(allocate(dir.path(), &three).unwrap(), Some(FIRST_HOST_ID));
        let shared = SandboxSpec::new("u-4", "default", "web");
        require_known_ranges(dir.path(), [&two, &three, &shared]).unwrap();
        let error = require_known_ranges(dir.path(), [&two, &one]).unwrap_err().to_string();
        assert!(error.contains("pod default/web"), "{error}");
        assert_eq!(allocate(dir.path(), &shared).unwrap(), None);
        assert_eq!(first_host_id(dir.path(), &shared).unwrap(), None);
    }
}
