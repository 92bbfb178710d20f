//! Keeps a copy of a live volume on another host up to date, by sending only the blocks that have changed.
//!
//! ```text
//! the copy --inventory--> the source's index --a pass over the volume--> changes --apply--> the copy
//! ```
//!
//! The index says what the copy has once all changes so far are applied. A pass names each path once, and only sets
//! what is there. The old name of a renamed file is one that the pass leaves empty. So a pass that a crash has
//! interrupted can be applied again from its start.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use kactor_protocol::Timestamp;

use super::record::invalid;
use crate::volume_disk::HostDisk;

mod apply;
mod blocks;
mod change;
mod compression;
mod index;
mod inventory;
mod source;
#[cfg(test)]
mod tests;

/// A part can exceed this by one change.
const PART_BYTES: usize = 2 << 20;
const PART_BYTES_MAX: usize = 8 << 20;
/// What one step reads. An entry counts as `ENTRY_COST` bytes.
const STEP_BYTES: usize = 32 << 20;
const ENTRY_COST: usize = 4096;

#[derive(Debug, Default)]
pub struct MirrorPart {
    /// Empty if the step has found nothing.
    pub data: Vec<u8>,
    pub is_last: bool,
}

/// Returns the next part of what a copy has.
pub type Inventory = Box<dyn FnMut() -> io::Result<MirrorPart> + Send>;

/// All methods block. After an error, it is of no use. `FileTooLarge` means that the volume exceeds the limits.
pub trait MirrorSource: Send {
    /// Takes each part of the copy's inventory, before the first pass.
    fn learn(&mut self, part: &[u8]) -> io::Result<()>;
    /// A pass during a freeze syncs nothing.
    fn begin_pass(&mut self, now: Timestamp, is_frozen: bool) -> io::Result<()>;
    /// A pass without changes shows that the copy equals the volume as it was when the pass began.
    fn step(&mut self) -> io::Result<MirrorPart>;
    /// Whether all names and times are as the last pass has seen them. Reads no content.
    fn is_current(&mut self) -> io::Result<bool>;
}

/// All methods block, and nothing is durable before the file system is synced.
pub trait MirrorDisk: Send + Sync {
    fn open_source(&self, dir: &Path, key: [u8; 16]) -> io::Result<Box<dyn MirrorSource>>;
    fn open_inventory(&self, dir: &Path, key: [u8; 16]) -> io::Result<Inventory>;
    /// The result can take the part's place everywhere.
    fn compress(&self, part: Vec<u8>) -> io::Result<Vec<u8>>;
    /// The length of a part before `compress`, which bounds what applying it writes. Does not block.
    fn expanded_len(&self, part: &[u8]) -> io::Result<usize>;
    /// Nothing else may change `dir`.
    fn apply(&self, dir: &Path, part: &[u8]) -> io::Result<()>;
    fn append_part(&self, file: &Path, part: &[u8]) -> io::Result<()>;
    /// Advances `offset`, which starts at 0. Returns `None` at the end of the file.
    fn read_part(&self, file: &Path, offset: &mut u64) -> io::Result<Option<Vec<u8>>>;
}

impl MirrorDisk for HostDisk {
    fn open_source(&self, dir: &Path, key: [u8; 16]) -> io::Result<Box<dyn MirrorSource>> {
        Ok(Box::new(source::TreeSource::new(dir, key)))
    }

    fn open_inventory(&self, dir: &Path, key: [u8; 16]) -> io::Result<Inventory> {
        let mut inventory = inventory::TreeInventory::open(dir, key)?;
        Ok(Box::new(move || inventory.step()))
    }

    fn compress(&self, part: Vec<u8>) -> io::Result<Vec<u8>> {
        compression::compress(part)
    }

    fn expanded_len(&self, part: &[u8]) -> io::Result<usize> {
        compression::expanded_len(part)
    }

    fn apply(&self, dir: &Path, part: &[u8]) -> io::Result<()> {
        apply::apply(dir, &compression::expand(part)?)
    }

    fn append_part(&self, file: &Path, part: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(file)?;
        file.write_all(&(part.len() as u64).to_le_bytes())?;
        file.write_all(part)
    }

    fn read_part(&self, file: &Path, offset: &mut u64) -> io::Result<Option<Vec<u8>>> {
        let (file, mut header) = (File::open(file)?, [0; 8]);
        if *offset == file.metadata()?.len() {
            return Ok(None);
        }
        file.read_exact_at(&mut header, *offset)?;
        let len =
            usize::try_from(u64::from_le_bytes(header)).ok().filter(|it| *it <= PART_BYTES_MAX);
        let mut part = vec![0; len.ok_or_else(|| invalid("a part is too long"))?];
        file.read_exact_at(&mut part, *offset + header.len() as u64)?;
        *offset += (header.len() + part.len()) as u64;
        Ok(Some(part))
    }
}
