//! Drops a file's pages from the kernel's cache, so that a check of the file reads the disk.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Evicts the first `len` bytes, except for pages that are dirty or mapped. Errors are left to the read that follows.
pub(crate) fn evict(path: &Path, len: u64) {
    // A length of zero would mean the whole file.
    if let (Ok(file), Ok(len @ 1..)) = (File::open(path), libc::off_t::try_from(len)) {
        // SAFETY: the call takes no pointers, and the descriptor is open.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, len, libc::POSIX_FADV_DONTNEED) };
    }
}
