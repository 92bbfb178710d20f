//! What the source knows of the copy, and how it saw each entry of the volume last.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;

use kactor_runtime::env::tree::handles::{open_entry, sorted_names};
use rustix::fs::{AtFlags, FileType, StatxFlags};

use super::blocks::Chunk;
use crate::capture::{Fingerprint, Nanos};

/// Each level holds a file descriptor.
pub(super) const DEPTH_MAX: usize = 256;
/// These bound the index to about 300 MB for its entries, and 1 GiB for its fingerprints.
const ENTRIES_MAX: u64 = 1_000_000;
const CHUNKS_MAX: u64 = 1 << 20;

/// It changes with every change of an inode that is settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub inode: u64,
    pub size: u64,
    changed_at: (i64, u32),
    mode: u16,
    pub is_linked: bool,
}

impl Stamp {
    /// With an empty name, that of `dir` itself.
    pub fn read(dir: &File, name: &OsStr) -> io::Result<Self> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
        let stat = rustix::fs::statx(dir, name, flags, StatxFlags::BASIC_STATS)?;
        Ok(Self {
            inode: stat.stx_ino,
            size: stat.stx_size,
            changed_at: (stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec),
            mode: stat.stx_mode,
            is_linked: stat.stx_nlink > 1,
        })
    }

    pub fn kind(self) -> FileType {
        FileType::from_raw_mode(self.mode.into())
    }

    pub fn changed_at(self) -> Nanos {
        Nanos::from(self.changed_at.0) * 1_000_000_000 + Nanos::from(self.changed_at.1)
    }
}

pub(super) type Entries = BTreeMap<OsString, Known>;

pub(super) struct Known {
    /// `None` if the entry is only from the inventory.
    pub seen: Option<Seen>,
    pub shape: Shape,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    pub stamp: Stamp,
    /// Of all but the content.
    pub attributes: Fingerprint,
    pub is_settled: bool,
}

pub(super) enum Shape {
    Directory(Entries),
    /// By offset. A missing chunk is a hole.
    File(Vec<Chunk>),
    /// With the path of the file's first name.
    HardLink(Box<[u8]>),
    /// It is replaced whenever it changes.
    Other,
}

impl Known {
    pub fn unseen(shape: Shape) -> Self {
        Self { seen: None, shape }
    }

    /// Whether the entry with this handle, and all below it, have the names and stamps that were seen.
    pub fn is_current(&self, handle: &File) -> io::Result<bool> {
        if !self.has_stamp(handle, OsStr::new(""))? {
            return Ok(false);
        }
        let Shape::Directory(entries) = &self.shape else { return Ok(true) };
        if !sorted_names(handle)?.iter().rev().eq(entries.keys()) {
            return Ok(false);
        }
        for (name, known) in entries {
            let is_current = match known.shape {
                Shape::Directory(_) => {
                    open_entry(handle, name).and_then(|it| known.is_current(&it))
                }
                _ => known.has_stamp(handle, name),
            };
            match is_current {
                Ok(true) => {}
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn has_stamp(&self, dir: &File, name: &OsStr) -> io::Result<bool> {
        Ok(self.seen.map(|it| it.stamp) == Some(Stamp::read(dir, name)?))
    }
}

/// Moves each file of `entries` that has a new name in `dir` to that name, and returns the old names with the new ones.
/// Its blocks are then compared instead of sent, as when PostgreSQL reuses a segment of its log.
///
/// `names` are those of the directory, in descending order. An inode that was reused does no harm. Files beyond
/// `n_max` are sent again.
pub(super) fn follow_renames(
    dir: &File,
    names: &[OsString],
    entries: &mut Entries,
    n_max: usize,
) -> Vec<(OsString, OsString)> {
    let is_plain = |it: &Stamp| it.kind() == FileType::RegularFile && !it.is_linked;
    let gone =
        entries.iter().filter(|(name, _)| names.binary_search_by(|it| (*name).cmp(it)).is_err());
    let by_inode = |(name, known): (&OsString, &Known)| {
        Some((known.seen.map(|it| it.stamp).filter(is_plain)?.inode, name.clone()))
    };
    let (mut old_names, mut renames) = (BTreeMap::from_iter(gone.filter_map(by_inode)), Vec::new());
    for name in names {
        if !old_names.is_empty()
            && renames.len() < n_max
            && !entries.contains_key(name)
            && let Some(stamp) = Stamp::read(dir, name).ok().filter(is_plain)
            && let Some(old_name) = old_names.remove(&stamp.inode)
        {
            let mut known = entries.remove(&old_name).expect("the name is from the entries");
            known.seen.iter_mut().for_each(|it| it.is_settled = false);
            entries.insert(name.clone(), known);
            renames.push((old_name, name.clone()));
        }
    }
    renames
}

/// Counts what an index holds.
#[derive(Default)]
pub(super) struct IndexSize {
    pub n_entries: u64,
    pub n_chunks: u64,
}

impl IndexSize {
    pub fn check(&self, depth: usize) -> io::Result<()> {
        let excess = match self {
            _ if self.n_entries > ENTRIES_MAX => "1,000,000 files",
            _ if self.n_chunks > CHUNKS_MAX + self.n_entries => "1 TiB of data",
            _ if depth > DEPTH_MAX => "256 nested directories",
            _ => return Ok(()),
        };
        Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the volume has more than {excess}"),
        ))
    }
}
