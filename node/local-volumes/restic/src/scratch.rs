//! Local space for what a backup has captured and not yet uploaded: a snapshot, reflinked copies, or a spool of blocks.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use kactor_runtime::env::tree;
use kactor_volume_model::backup::BackupRequest;

use crate::btrfs;
use crate::error::Error;

/// A block that is in the spool already is rewritten only in the pieces that differ.
const PIECE_BYTES: usize = 16 << 10;

/// The place of a block in the spool.
#[derive(Clone, Copy)]
pub(crate) struct SpoolSlot {
    offset: u64,
    len: usize,
}

/// It is cleared before use, and when this is dropped.
pub(crate) struct Scratch {
    path: Option<PathBuf>,
    n_reflinks: u64,
    spool: Option<File>,
    spool_bytes: u64,
    pub spool_bytes_max: u64,
    /// Whether a block did not fit into the spool.
    pub has_overflowed: bool,
    buffer: Vec<u8>,
}

/// Removes the snapshot or the copies that a killed backup has left at its scratch path, if there are any.
pub fn remove_scratch(path: &Path) -> io::Result<()> {
    if btrfs::is_subvolume(path) {
        return btrfs::remove(path);
    }
    match tree::remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Whatever is at a scratch path gets removed, so none may overlap with a volume or with another one.
pub(crate) fn check_paths(requests: &[BackupRequest]) -> Result<(), Error> {
    let scratches = || requests.iter().filter_map(|it| it.scratch.as_ref());
    for path in scratches() {
        let all = scratches().chain(requests.iter().map(|it| &it.source));
        let n_overlaps = all.filter(|it| it.starts_with(path) || path.starts_with(it)).count();
        if !path.is_absolute() || n_overlaps > 1 {
            let cause = "it must be an absolute path of its own, outside the volumes";
            return Err(Error::failed(&format!("use {path:?} for a copy"), &cause));
        }
    }
    Ok(())
}

impl Scratch {
    pub fn new(request: &BackupRequest) -> Self {
        Self {
            path: request.scratch.clone(),
            n_reflinks: 0,
            spool: None,
            spool_bytes: 0,
            spool_bytes_max: request.scratch_bytes_max,
            has_overflowed: false,
            buffer: Vec::new(),
        }
    }

    fn path(&self) -> io::Result<&Path> {
        self.path.as_deref().ok_or_else(|| io::Error::other("there is no place for a copy"))
    }

    /// Returns a path at which nothing exists.
    pub fn clear(&mut self) -> io::Result<&Path> {
        (self.spool, self.spool_bytes, self.has_overflowed) = (None, 0, false);
        let path = self.path()?;
        remove_scratch(path)?;
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        Ok(path)
    }

    /// Fails if the file system has no reflinks.
    pub fn prepare_reflinks(&mut self) -> io::Result<()> {
        let dir = self.clear()?;
        DirBuilder::new().mode(0o700).create(dir)?;
        fs::write(dir.join("probe"), "x")?;
        let probe = File::open(dir.join("probe"))?;
        self.add_reflink(&probe).map(drop)
    }

    /// Returns the copy's number and size. The kernel waits for all writes to the file, and blocks new ones meanwhile.
    pub fn add_reflink(&mut self, file: &File) -> io::Result<(u64, u64)> {
        self.n_reflinks += 1;
        let copy = File::create_new(self.path()?.join(self.n_reflinks.to_string()))?;
        rustix::fs::ioctl_ficlone(&copy, file)?;
        Ok((self.n_reflinks, copy.metadata()?.len()))
    }

    pub fn open_reflink(&self, number: u64) -> io::Result<File> {
        File::open(self.path()?.join(number.to_string()))
    }

    /// Replaces the content with an empty spool. It has no name, so a kill frees its space.
    pub fn prepare_spool(&mut self) -> io::Result<()> {
        let path = self.clear()?;
        let spool = File::create_new(path)?;
        fs::remove_file(path)?;
        self.spool = Some(spool);
        Ok(())
    }

    /// Saves a block, if possible in the place of its `earlier` version. Returns `None` if there is no space.
    pub fn write_block(&mut self, data: &[u8], earlier: Option<SpoolSlot>) -> Option<SpoolSlot> {
        let slot = if self.has_overflowed { None } else { self.try_write(data, earlier) };
        self.has_overflowed = slot.is_none();
        slot
    }

    fn try_write(&mut self, data: &[u8], earlier: Option<SpoolSlot>) -> Option<SpoolSlot> {
        let (spool, len) = (self.spool.as_ref()?, data.len());
        let Some(SpoolSlot { offset, .. }) = earlier.filter(|it| it.len >= len) else {
            let offset = self.spool_bytes;
            self.spool_bytes += len as u64;
            if self.spool_bytes > self.spool_bytes_max {
                return None;
            }
            return spool.write_all_at(data, offset).ok().map(|()| SpoolSlot { offset, len });
        };
        let old = buffer_of(&mut self.buffer, len);
        spool.read_exact_at(old, offset).ok()?;
        for (index, (new, old)) in data.chunks(PIECE_BYTES).zip(old.chunks(PIECE_BYTES)).enumerate()
        {
            if new != old {
                spool.write_all_at(new, offset + (index * PIECE_BYTES) as u64).ok()?;
            }
        }
        Some(SpoolSlot { offset, len })
    }

    pub fn read_block(&mut self, slot: SpoolSlot) -> io::Result<&[u8]> {
        let spool = self.spool.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let data = buffer_of(&mut self.buffer, slot.len);
        spool.read_exact_at(data, slot.offset)?;
        Ok(&*data)
    }
}

/// Unlike `Vec::resize`, this is quick in an unoptimized build.
pub(crate) fn buffer_of(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len {
        *buffer = vec![0; len];
    }
    &mut buffer[..len]
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = self.path().and_then(remove_scratch); // The caller tries again.
    }
}
