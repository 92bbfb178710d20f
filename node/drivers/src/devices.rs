//! The device nodes of this host. As in containerd, privileged containers get every device under `/dev` except those
//! that the runtime creates itself.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// Directories that are private to each container or contain no devices.
const SKIPPED_DIRS: [&str; 7] = ["pts", "shm", "fd", "mqueue", ".lxc", ".lxd-mounts", ".udev"];
/// Devices that the runtime creates for every container.
const DEFAULT_DEVICES: [&str; 8] =
    ["null", "zero", "full", "random", "urandom", "tty", "console", "ptmx"];

/// Returns the host's character and block devices, sorted.
pub fn host_devices() -> Vec<PathBuf> {
    devices_under(Path::new("/dev"))
}

/// Returns the devices under `root`, recursively.
pub fn devices_under(root: &Path) -> Vec<PathBuf> {
    let mut devices = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        // Unreadable directories and devices that have just disappeared are skipped.
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(file_type) = entry.file_type() else { continue };
            let name_is_in = |names: &[&str]| names.iter().any(|it| entry.file_name() == *it);
            if file_type.is_dir() && !name_is_in(&SKIPPED_DIRS) {
                pending.push(entry.path());
            } else if (file_type.is_char_device() || file_type.is_block_device())
                && !(dir == root && name_is_in(&DEFAULT_DEVICES))
            {
                devices.push(entry.path());
            }
        }
    }
    devices.sort();
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_nested_devices_but_not_ptys() {
        let devices = host_devices();
        assert!(devices.iter().all(|it| !it.starts_with("/dev/pts")), "{devices:?}");
        assert!(!devices.contains(&PathBuf::from("/dev/null")));
        for nested in ["/dev/net/tun", "/dev/mapper/control"] {
            let nested = Path::new(nested);
            assert_eq!(devices.iter().any(|it| it == nested), nested.exists(), "{nested:?}");
        }
    }
}
