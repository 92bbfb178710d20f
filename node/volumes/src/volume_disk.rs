//! Measures the file system of a directory, for its disk budget.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use kactor_disk_budget::{FileSystem, Space};

/// On a control host, this is beside the kubelet directory.
const STORE_DIR: &str = "store";

/// `root` is the kubelet directory. Inside a volume with a quota, the result describes the quota.
pub fn measure(root: &Path, dir: &Path) -> io::Result<FileSystem> {
    let disk = nix::sys::statvfs::statvfs(dir)?;
    let device = fs::metadata(dir)?.dev();
    let holds = |other: &Path| fs::metadata(other).is_ok_and(|it| it.dev() == device);
    let to_bytes = |n_blocks: u64| n_blocks.saturating_mul(disk.fragment_size());
    Ok(FileSystem {
        device,
        capacity: Space { bytes: to_bytes(disk.blocks()), inodes: disk.files() },
        free: Space { bytes: to_bytes(disk.blocks_available()), inodes: disk.files_available() },
        holds_pods: holds(root),
        holds_store: holds(&root.with_file_name(STORE_DIR)),
    })
}
