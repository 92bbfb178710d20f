//! Limits the entries that a layer creates, and the memory for their paths. No IO.
//!
//! A count of tar headers bounds neither: one header can imply 2,000 parent directories, whose paths take 4 MB.

use std::path::{Path, PathBuf};

use super::LayerLimits;
use crate::error::ImageError;

/// All kept paths together may take this much for each entry that the limits allow.
const PATH_BYTES_PER_ENTRY: u64 = 64;

pub(super) struct EntryBudget<'a> {
    layer: &'a str,
    entries_max: usize,
    n_entries: usize,
    n_path_bytes: u64,
}

impl<'a> EntryBudget<'a> {
    pub fn new(layer: &'a str, limits: LayerLimits) -> Self {
        Self { layer, entries_max: limits.entries_max, n_entries: 0, n_path_bytes: 0 }
    }

    /// Counts an entry of the tar stream or an implicit parent directory.
    pub fn count_entry(&mut self) -> Result<(), ImageError> {
        self.n_entries += 1;
        if self.n_entries > self.entries_max {
            let name = self.layer.to_owned();
            return Err(ImageError::TooManyEntries { name, n_max: self.entries_max });
        }
        Ok(())
    }

    /// Returns a copy of `path` that may be kept until the end of the layer.
    pub fn keep_path(&mut self, path: &Path) -> Result<PathBuf, ImageError> {
        self.n_path_bytes += path.as_os_str().len() as u64;
        let bytes_max = PATH_BYTES_PER_ENTRY.saturating_mul(self.entries_max as u64);
        if self.n_path_bytes > bytes_max {
            let name = format!("the list of paths in {}", self.layer);
            return Err(ImageError::TooLarge { name, bytes_max });
        }
        Ok(path.to_owned())
    }
}
