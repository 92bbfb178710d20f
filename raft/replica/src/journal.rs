//! The journal (WAL): the Raft log on disk, in preallocated, checksummed segments. One fdatasync acknowledges
//! everything written before it.
//!
//! A segment is a fixed-size file whose blocks are written before use, so that a data sync changes no metadata. A
//! segment holds batches. Each batch records its segment and offset, the checksum of the previous batch (so that stale
//! data in a reused file is never mistaken for a continuation), and the position known to be durable when it was
//! written. All I/O goes through `Disk`, so the simulator can inject torn and lost writes.
//!
//! Invariants:
//!
//! - At most one batch is unsynced.
//! - Segments are numbered without gaps.
//! - Each segment starts with a head batch that repeats the vote and the last purged log ID. The head batch is durable
//!   before anything follows it, so later batches reveal its corruption.
//! - After any failed write or sync, the journal rejects all writes and never retries.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_protocol::codec;
use kactor_runtime::env::{Disk, DiskFile, OpenMode, durable};
use serde::{Deserialize, Serialize};

use crate::record::{JournalRecord, LogIdRecord, VoteRecord};

mod batch;
mod recovery;
mod scrub;

pub use recovery::{JournalEvidence, RecoveredLog};

use batch::{PendingBatch, encode_batch};
pub(crate) use scrub::SegmentExtent;

/// Segment size in production.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// Maximum size of the records in one batch.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Most records fit into this without a reallocation.
const RECORD_BYTES_USUAL: usize = 4096;
/// Maximum number of purged segments kept for reuse.
const SPARES_MAX: usize = 1;

/// An error opening or writing the journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error("{operation} {} failed", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "the journal is corrupt: {} at byte {offset}: {reason}. Acknowledged writes after that point may \
             be missing",
        path.display()
    )]
    Corrupt { path: PathBuf, offset: u64, reason: String },
    #[error(
        "the journal in {} ends at entry {last}, but entry {applied_index} was applied durably; the disk \
             was rolled back or journal files were removed",
        dir.display()
    )]
    BehindStateMachine { dir: PathBuf, last: u64, applied_index: u64 },
    #[error("the journal in {} has lost data: {reason}. Acknowledged writes may be missing", dir.display())]
    Truncated { dir: PathBuf, reason: String },
    #[error("{} has format {found}, but this kactor supports up to {}; use a newer kactor", path.display(), batch::FORMAT)]
    UnsupportedFormat { path: PathBuf, found: u32 },
    #[error("a batch of {n_bytes} bytes does not fit into a segment of {segment_bytes}")]
    BatchTooLarge { n_bytes: usize, segment_bytes: u64 },
    #[error("the journal rejects writes after an earlier failure")]
    Poisoned,
}

impl JournalError {
    /// Returns whether the journal is corrupt, so that reopening it cannot help.
    pub fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::Corrupt { .. } | Self::Truncated { .. } | Self::BehindStateMachine { .. }
        )
    }

    fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { operation, path: path.to_owned(), source }
    }
}

/// A position in the journal. The end of the durable data only moves forward, even when entries are truncated or
/// purged. A stored format (`tests/golden`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JournalPosition {
    pub segment: u64,
    pub offset: u64,
}

/// A full, read-only segment.
#[derive(Debug)]
struct SealedSegment {
    seq: u64,
    /// The end of its batches.
    len: u64,
    last_index: Option<u64>,
}

/// The segment being written.
struct ActiveSegment {
    seq: u64,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    offset: u64,
    last_index: Option<u64>,
}

/// The open journal, owned by a single task.
pub struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    sealed: VecDeque<SealedSegment>,
    active: ActiveSegment,
    spares: Vec<PathBuf>,
    next_spare: u64,
    vote: Option<VoteRecord>,
    purged: Option<LogIdRecord>,
    /// Checksum of the last batch.
    previous_checksum: u32,
    /// The position known to be durable: `seq * segment_bytes + offset`.
    durable_position: u64,
    failed: bool,
}

impl Journal {
    /// Opens or creates the journal in `dir`. `applied_index` is the last index that is durable in the state machine
    /// database.
    pub async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_bytes: u64,
        applied_index: Option<u64>,
    ) -> Result<(Self, RecoveredLog), JournalError> {
        let evidence = JournalEvidence { applied_index, ..JournalEvidence::default() };
        Self::open_with_evidence(disk, dir, segment_bytes, evidence).await
    }

    /// Like `open`, but fails without changing a segment if the journal has less than `evidence` shows that it had.
    pub async fn open_with_evidence(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_bytes: u64,
        evidence: JournalEvidence,
    ) -> Result<(Self, RecoveredLog), JournalError> {
        recovery::open(disk, dir, segment_bytes, evidence).await
    }

    /// The end of the durable data.
    pub fn end(&self) -> JournalPosition {
        JournalPosition { segment: self.active.seq, offset: self.active.offset }
    }

    /// Returns the durable part of each segment, oldest first.
    pub(crate) fn extents(&self) -> Vec<SegmentExtent> {
        let sealed = self.sealed.iter().map(|it| (it.seq, it.len));
        let to_extent = |(seq, len)| SegmentExtent {
            path: segment_path(&self.dir, seq),
            seq,
            len,
            file_len: self.segment_bytes,
        };
        sealed.chain([(self.active.seq, self.active.offset)]).map(to_extent).collect()
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The directory that contains the journal's directory.
    pub(crate) fn store_dir(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    /// Durably writes the records in order, in as few batches as possible, with one sync per batch.
    pub async fn write(&mut self, records: &[JournalRecord]) -> Result<(), JournalError> {
        if self.failed {
            return Err(JournalError::Poisoned);
        }
        let result = self.write_all(records).await;
        self.failed = result.is_err();
        result
    }

    async fn write_all(&mut self, records: &[JournalRecord]) -> Result<(), JournalError> {
        let half_segment = usize::try_from(self.segment_bytes / 2).unwrap_or(usize::MAX);
        let batch_max = BATCH_BYTES_MAX.min(half_segment);
        let (mut batch, mut bytes) =
            (PendingBatch::default(), Vec::with_capacity(RECORD_BYTES_USUAL));
        for record in records {
            codec::encode_into(&mut bytes, record).map_err(|error| JournalError::Corrupt {
                path: self.active.path.clone(),
                offset: self.active.offset,
                reason: format!("failed to encode a record: {error}"),
            })?;
            if !batch.is_empty() && batch.len() + bytes.len() > batch_max {
                self.write_batch(std::mem::take(&mut batch)).await?;
            }
            batch.push(&bytes);
            match record {
                JournalRecord::Entry(entry) => batch.last_index = Some(entry.id.index),
                JournalRecord::Vote(vote) => batch.vote = Some(*vote),
                JournalRecord::Purge(id) => batch.purged = Some(*id),
                JournalRecord::Head { .. } | JournalRecord::Truncate { .. } => {}
            }
        }
        self.write_batch(batch).await
    }

    async fn write_batch(&mut self, batch: PendingBatch) -> Result<(), JournalError> {
        if batch.is_empty() {
            return Ok(());
        }
        let n_bytes = batch.framed_len();
        if n_bytes > self.segment_bytes {
            let segment_bytes = self.segment_bytes;
            return Err(JournalError::BatchTooLarge { n_bytes: batch.len(), segment_bytes });
        }
        if self.active.offset + n_bytes > self.segment_bytes {
            self.rotate().await?;
        }
        if self.active.offset == 0 {
            self.append_and_sync(self.head_batch()).await?;
        }
        self.append_and_sync(batch).await
    }

    /// Appends one batch and syncs it.
    async fn append_and_sync(&mut self, batch: PendingBatch) -> Result<(), JournalError> {
        let (bytes, checksum) = encode_batch(
            &batch,
            self.active.seq,
            self.active.offset,
            self.durable_position,
            self.previous_checksum,
        );
        let active = &mut self.active;
        assert!(active.offset + bytes.len() as u64 <= self.segment_bytes, "a segment never grows");
        active
            .file
            .write_all_at(active.offset, &bytes)
            .map_err(JournalError::io("writing", &active.path))?;
        active.file.sync_data().await.map_err(JournalError::io("syncing", &active.path))?;
        active.offset += bytes.len() as u64;
        active.last_index = active.last_index.max(batch.last_index);
        self.previous_checksum = checksum;
        self.durable_position = active.seq * self.segment_bytes + active.offset;
        self.vote = batch.vote.or(self.vote);
        self.purged = self.purged.max(batch.purged);
        Ok(())
    }

    /// Builds a segment's head batch, which repeats state from earlier segments that may be purged.
    fn head_batch(&self) -> PendingBatch {
        let record = JournalRecord::Head { vote: self.vote, purged: self.purged };
        let mut batch = PendingBatch::default();
        batch.push(&codec::encode(&record).expect("a head record is small enough to encode"));
        batch
    }

    /// Switches to the next segment. Everything written so far is already durable.
    async fn rotate(&mut self) -> Result<(), JournalError> {
        let seq = self.active.seq + 1;
        assert!(self.sealed.back().is_none_or(|it| it.seq + 2 == seq), "segments have no gaps");
        let next = self.create_segment(seq).await?;
        let old = std::mem::replace(&mut self.active, next);
        self.sealed.push_back(SealedSegment {
            seq: old.seq,
            len: old.offset,
            last_index: old.last_index,
        });
        Ok(())
    }

    async fn create_segment(&mut self, seq: u64) -> Result<ActiveSegment, JournalError> {
        let path = segment_path(&self.dir, seq);
        if self.spares.is_empty() {
            self.prepare_spare()?;
        }
        let spare = self.spares.pop().expect("prepared above");
        // The spare holds no data yet, and the sync of its first batch makes its length durable.
        let renamed = durable::rename_synced_on(self.disk.as_ref(), &spare, &path).await;
        renamed.map_err(JournalError::io("renaming", &spare))?;
        let file = self
            .disk
            .open(&path, OpenMode::ReadWrite)
            .map_err(JournalError::io("opening", &path))?;
        Ok(ActiveSegment { seq, file, path, offset: 0, last_index: None })
    }

    /// Allocates a spare segment in advance, so that a full disk is detected while the active segment still has space.
    pub fn prepare_spare(&mut self) -> Result<(), JournalError> {
        if !self.spares.is_empty() {
            return Ok(());
        }
        let path = self.dir.join(format!("spare-{}", self.next_spare));
        self.next_spare += 1;
        let result = self
            .disk
            .open(&path, OpenMode::ReadWriteCreate)
            .and_then(|file| file.allocate(self.segment_bytes));
        if let Err(source) = result {
            let _ = self.disk.remove_file(&path);
            return Err(JournalError::Io { operation: "allocating", path, source });
        }
        self.spares.push(path);
        Ok(())
    }

    /// Returns whether there is no spare and the active segment is more than half full.
    pub fn needs_spare(&self) -> bool {
        self.spares.is_empty() && self.active.offset > self.segment_bytes / 2
    }

    /// How much can certainly be written without allocating. A large batch may skip the rest of the active segment.
    pub(crate) fn unused_bytes(&self) -> u64 {
        match self.spares.is_empty() {
            true => self.segment_bytes.saturating_sub(self.active.offset),
            false => self.segment_bytes,
        }
    }

    /// Purges entries up to `id` and recycles their segments. The entries must be durable in the state machine
    /// database.
    pub async fn purge(&mut self, id: LogIdRecord) -> Result<(), JournalError> {
        self.write(&[JournalRecord::Purge(id)]).await?;
        while let Some(oldest) = self.sealed.front() {
            if oldest.last_index.is_some_and(|last| last > id.index) {
                break;
            }
            let path = segment_path(&self.dir, oldest.seq);
            self.recycle_segment(&path).await?;
            self.sealed.pop_front();
        }
        Ok(())
    }

    /// Each removal is durable before the next one, so that a power cut leaves no gap between the segments.
    async fn recycle_segment(&mut self, path: &Path) -> Result<(), JournalError> {
        if self.spares.len() >= SPARES_MAX {
            self.disk.remove_file(path).map_err(JournalError::io("removing", path))?;
            let synced = self.disk.sync_dir(&self.dir).await;
            return synced.map_err(JournalError::io("syncing", &self.dir));
        }
        let spare = self.dir.join(format!("spare-{}", self.next_spare));
        self.next_spare += 1;
        let renamed = durable::rename_synced_on(self.disk.as_ref(), path, &spare).await;
        renamed.map_err(JournalError::io("renaming", path))?;
        self.spares.push(spare);
        Ok(())
    }

    /// The number of full segments whose entries are still needed.
    pub fn n_sealed(&self) -> u64 {
        self.sealed.len() as u64
    }

    /// Size on disk, including spares.
    pub fn bytes(&self) -> u64 {
        (self.n_segments() + self.spares.len() as u64) * self.segment_bytes
    }

    /// The number of segments that hold records.
    pub fn n_segments(&self) -> u64 {
        self.sealed.len() as u64 + 1
    }
}

fn segment_path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("{seq:020}.journal"))
}
