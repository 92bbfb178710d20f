//! Verifies a generation's checkpoint file, and every version that it lists, in steps of bounded size.

use std::fs::File;
use std::io;
use std::path::Path;

use super::checkpoint_file::{self, CHECKPOINT_FILE, FilePosition, FileRecord};
use super::version_file::{self, VERSION_FILE, VersionLocation};
use crate::page_cache;

/// The progress of one pass.
#[derive(Default)]
pub(super) struct ScrubCursor {
    /// The next record of the checkpoint file, or `None` before its header.
    position: Option<FilePosition>,
    /// The unverified versions of the last record, last one first.
    pending: Vec<VersionLocation>,
}

impl ScrubCursor {
    /// Verifies about `bytes_max` more bytes. Returns whether the pass has reached `end`. The files are opened by name,
    /// as the next start would.
    pub fn step(&mut self, dir: &Path, end: FilePosition, bytes_max: u64) -> io::Result<bool> {
        if end.offset == 0 {
            return Ok(true);
        }
        let open = |name: &str| match File::open(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(io::Error::new(error.kind(), format!("the file \"{name}\" is missing")))
            }
            opened => opened,
        };
        let (checkpoints, versions) = (open(CHECKPOINT_FILE)?, open(VERSION_FILE)?);
        let mut position = match self.position {
            Some(position) => position,
            None => {
                page_cache::evict(&dir.join(CHECKPOINT_FILE), end.offset);
                page_cache::evict(&dir.join(VERSION_FILE), versions.metadata()?.len());
                let first = checkpoint_file::read_header(&checkpoints)?;
                first.ok_or_else(|| checkpoint_file::corruption_error(0))?
            }
        };
        let mut n_bytes = 0;
        while n_bytes < bytes_max {
            if let Some(location) = self.pending.pop() {
                n_bytes += version_file::read_verified(&versions, location)?.len() as u64;
                continue;
            }
            if position.offset >= end.offset {
                return Ok(true);
            }
            let (record, next) = checkpoint_file::read_record(&checkpoints, position)?
                .ok_or_else(|| checkpoint_file::corruption_error(position.offset))?;
            if let FileRecord::Rows(rows) = record {
                self.pending = rows.into_iter().rev().filter_map(|it| it.2).collect();
            }
            n_bytes += next.offset - position.offset;
            position = next;
        }
        self.position = Some(position);
        Ok(false)
    }
}
