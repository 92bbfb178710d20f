//! The size of a backup, and the disk space that restoring it takes.

use std::collections::BTreeSet;
use std::path::Path;

use kactor_volume_model::backup::RestoreSize;

use crate::cipher::hash;
use crate::content::BLOCK_BYTES;
use crate::error::{Error, from_rustic};
use crate::repository::{OpenRepository, for_each_node, read_snapshots, select};
use crate::scan::ListedFile;
use crate::snapshot::{BackupTotals, disk_bytes};
use crate::status::Status;

const DISK_BLOCK_BYTES: u64 = 4096;
/// For an inode and its name.
const ENTRY_BYTES: u64 = 512;
/// The size of the chunks into which restic cuts zeros.
const RESTIC_ZEROS_BYTES: usize = 512 << 10;
/// ext4, XFS, Btrfs and tmpfs. Others may count a file's blocks after compression.
const EXACT_FILE_SYSTEMS: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x0102_1994];

pub(crate) fn totals(listing: &[ListedFile], volume: &Path) -> BackupTotals {
    let (mut bytes, mut files, mut on_disk, mut links) = (0, 0, 0, BTreeSet::new());
    for ListedFile { state, .. } in listing.iter().filter(|it| !it.state.stamp.is_dir()) {
        (bytes, files) = (state.size.saturating_add(bytes), files + 1);
        if state.stamp.links == 1 || links.insert((state.stamp.device, state.stamp.inode)) {
            on_disk +=
                state.allocated_bytes.max(1).min(state.size).next_multiple_of(DISK_BLOCK_BYTES);
        }
    }
    let is_exact =
        rustix::fs::statfs(volume).is_ok_and(|it| EXACT_FILE_SYSTEMS.contains(&(it.f_type as u32)));
    BackupTotals { bytes, files, disk_bytes: is_exact.then_some(on_disk) }
}

/// Reads only directories. They show the holes of whole blocks, and the snapshot may know of the smaller ones.
pub(crate) fn measure(
    repository: OpenRepository,
    id: &str,
    status: &Status,
) -> Result<RestoreSize, Error> {
    let snapshot = select(&read_snapshots(&repository, status)?, Some(id))?;
    let repository = repository.to_indexed().map_err(from_rustic)?;
    let zeros = [BLOCK_BYTES, RESTIC_ZEROS_BYTES].map(|it| hash(&vec![0; it]));
    let (mut content, mut metadata, mut inodes) = (0_u64, 0_u64, 0_u64);
    let mut links = BTreeSet::new();
    for_each_node(&repository, snapshot.tree, |node| {
        let meta = &node.meta;
        let has_block = !node.is_file() || !meta.extended_attributes.is_empty();
        metadata += ENTRY_BYTES + if has_block { DISK_BLOCK_BYTES } else { 0 };
        if meta.links > 1 && meta.inode != 0 && !links.insert((meta.device_id, meta.inode)) {
            return Ok(());
        }
        inodes += 1;
        for id in node.content.iter().flatten().filter(|it| !zeros.contains(&it.into_inner())) {
            let len = repository.get_index_entry(id).map_err(from_rustic)?.data_length();
            content += u64::from(len).next_multiple_of(DISK_BLOCK_BYTES);
        }
        Ok(())
    })?;
    let content = content.min(disk_bytes(&snapshot).unwrap_or(u64::MAX));
    Ok(RestoreSize { bytes: content + metadata, inodes })
}
