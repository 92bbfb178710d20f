//! A read-only memory mapping of an append-only file.
//!
//! Its pages are resident only after they are read, and the kernel can reclaim them at any time. If the disk fails to
//! read a page back, the process exits (`bus_error.rs`).

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use libc::{MADV_DONTNEED, MAP_FAILED, MAP_SHARED, PROT_READ, madvise, mmap, munmap};

use super::bus_error::WatchedRange;

/// Maps the start of a file. It may extend past the end of the file, so that it also covers later appends.
pub(super) struct FileMapping {
    address: usize,
    capacity: usize,
    watched_range: Option<WatchedRange>,
}

impl FileMapping {
    /// `database_dir` is named if the file cannot be read.
    pub fn new(file: &File, database_dir: &Path, capacity: usize) -> io::Result<Arc<Self>> {
        let (anywhere, descriptor) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: the kernel chooses an unused address, so no existing memory is affected.
        match unsafe { mmap(anywhere, capacity, PROT_READ, MAP_SHARED, descriptor, 0) } {
            MAP_FAILED => Err(io::Error::last_os_error()),
            address => {
                let mut mapping = Self { address: address as usize, capacity, watched_range: None };
                mapping.watched_range =
                    Some(WatchedRange::new(database_dir, mapping.address, capacity)?);
                Ok(Arc::new(mapping))
            }
        }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the first `len` bytes of the file. They keep the mapping alive.
    ///
    /// # Safety
    /// The file must have these bytes, and they must never be changed or truncated.
    pub unsafe fn prefix(self: &Arc<Self>, len: usize) -> Bytes {
        assert!(len <= self.capacity, "the prefix must be inside the mapping");
        Bytes::from_owner(MappedPrefix { mapping: self.clone(), len })
    }

    /// Returns the file offset of `bytes`, if they are inside this mapping.
    pub fn offset_of(&self, bytes: &[u8]) -> Option<usize> {
        bytes.as_ptr().addr().checked_sub(self.address).filter(|it| *it < self.capacity)
    }

    /// Removes the pages that have been read from the resident set. They stay in the page cache.
    pub fn release_pages(&self) {
        // SAFETY: the range is a shared file mapping, so later reads return the same bytes.
        unsafe { madvise(self.address as *mut c_void, self.capacity, MADV_DONTNEED) };
    }
}

impl Drop for FileMapping {
    fn drop(&mut self) {
        self.watched_range = None;
        // SAFETY: every slice of the mapping holds a reference to it, so none is left.
        unsafe { munmap(self.address as *mut c_void, self.capacity) };
    }
}

struct MappedPrefix {
    mapping: Arc<FileMapping>,
    len: usize,
}

impl AsRef<[u8]> for MappedPrefix {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range is mapped, and the caller of `prefix` guarantees that it is readable and immutable.
        unsafe { std::slice::from_raw_parts(self.mapping.address as *const u8, self.len) }
    }
}
