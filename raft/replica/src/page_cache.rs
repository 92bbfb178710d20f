//! Drops a file's pages from the kernel's cache, so that a check of the file reads the disk.

use std::fs::File;
use std::num::NonZeroU64;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

/// Evicts the first `len` bytes, except for pages that are dirty or mapped. Errors are left to the read that follows.
pub(crate) fn evict(path: &Path, len: u64) {
    // A length of zero would mean the whole file.
    if let (Ok(file), Some(len)) = (File::open(path), NonZeroU64::new(len)) {
        let _ = fadvise(&file, 0, Some(len), Advice::DontNeed);
    }
}
