//! Recovery of the journal (the Raft WAL) after a crash.
//!
//! Invalid bytes with no durable data after them are a torn write that was never acknowledged, and are discarded.
//! Invalid bytes before a position that a later batch recorded as durable mean that acknowledged data was lost; that is
//! an error and is never repaired. So is a gap in the segments or entries, or a log that ends before the state
//! machine's last applied entry. The exception is a gap at a purge record: earlier entries are in the state machine
//! database, so the log may continue at any index. That happens after a snapshot is installed.
//!
//! A journal that has lost its end looks like a shorter one. Only what is known from other files reveals that
//! (`JournalEvidence`).

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use kactor_protocol::ErrorChain;
use kactor_protocol::codec::{self, CodecError};
use kactor_runtime::env::{Disk, OpenMode};

use super::batch::{DecodedBatch, FORMAT, decode_batch, may_be_unwritten, split_records};
use super::scrub::read_bytes;
use super::{ActiveSegment, Journal, JournalError, JournalPosition, SealedSegment, segment_path};
use crate::record::{EntryRecord, JournalRecord, LogIdRecord, VoteRecord};

/// Why a batch with a valid checksum cannot be replayed.
#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("inconsistent record lengths")]
    RecordLengths,
    #[error(transparent)]
    Decode(#[from] CodecError),
    #[error("the segment's first record does not contain the Raft vote")]
    MissingVote,
    #[error("the term of the Raft vote decreased to {term}")]
    VoteRegressed { term: u64 },
    #[error("entry {index} follows entry {last}")]
    EntryGap { index: u64, last: u64 },
}

/// What other files of the store say about the journal.
#[derive(Debug, Default, Clone, Copy)]
pub struct JournalEvidence {
    /// The last index that is durable in the state machine database.
    pub applied_index: Option<u64>,
    /// Whether a replica has started from this journal before. Its first segment was allocated and synced by then.
    pub was_started: bool,
    /// A position that the durable data had reached.
    pub end: Option<JournalPosition>,
}

/// The contents of a recovered journal.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RecoveredLog {
    pub vote: Option<VoteRecord>,
    pub purged: Option<LogIdRecord>,
    pub entries: BTreeMap<u64, EntryRecord>,
    /// Whether a torn, unacknowledged tail was discarded.
    pub had_torn_tail: bool,
}

impl RecoveredLog {
    /// Returns the last entry's log ID, or the last purged one if there are no entries.
    pub fn last_id(&self) -> Option<LogIdRecord> {
        self.entries.values().next_back().map(|it| it.id).max(self.purged)
    }

    /// Drops the entries up to `last_purged`, which are in the state machine database.
    pub(crate) fn purge(&mut self, last_purged: LogIdRecord) {
        self.purged = self.purged.max(Some(last_purged));
        self.entries = self.entries.split_off(&(last_purged.index + 1));
    }

    fn replay(&mut self, record: JournalRecord) -> Result<(), ReplayError> {
        match record {
            JournalRecord::Head { vote, purged } => {
                if let Some(last_purged) = purged {
                    self.purge(last_purged);
                }
                match vote {
                    Some(vote) => self.replay_vote(vote)?,
                    None if self.vote.is_some() => {
                        return Err(ReplayError::MissingVote);
                    }
                    None => {}
                }
            }
            JournalRecord::Vote(vote) => self.replay_vote(vote)?,
            JournalRecord::Entry(entry) => self.replay_entry(entry)?,
            JournalRecord::Truncate { from } => drop(self.entries.split_off(&from)),
            JournalRecord::Purge(last_purged) => self.purge(last_purged),
        }
        Ok(())
    }

    fn replay_vote(&mut self, vote: VoteRecord) -> Result<(), ReplayError> {
        if self.vote.is_some_and(|old| old.term > vote.term) {
            return Err(ReplayError::VoteRegressed { term: vote.term });
        }
        self.vote = Some(vote);
        Ok(())
    }

    fn replay_entry(&mut self, entry: EntryRecord) -> Result<(), ReplayError> {
        let index = entry.id.index;
        if self.purged.is_some_and(|it| index <= it.index) {
            return Ok(());
        }
        // The first entry may follow a purge record that has not been read yet, or entries whose segments were
        // recycled. `check_gap` validates the first entry later.
        match self.entries.keys().next_back().copied() {
            Some(last) if index != last + 1 => Err(ReplayError::EntryGap { index, last }),
            _ => {
                self.entries.insert(index, entry);
                Ok(())
            }
        }
    }
}

struct JournalScan {
    journal_dir: std::path::PathBuf,
    segment_bytes: u64,
    recovered: RecoveredLog,
    previous_checksum: u32,
    /// The end of the valid data: `seq * segment_bytes + offset`.
    valid_end: u64,
    /// The offset of the last valid batch in the last segment. Everything before it is durable.
    last_batch_offset: usize,
    /// Describes a segment that is too short for a crash to explain.
    short_segment: Option<String>,
}

pub(super) async fn open(
    disk: Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
    evidence: JournalEvidence,
) -> Result<(Journal, RecoveredLog), JournalError> {
    disk.create_dir_all(dir).map_err(JournalError::io("creating", dir))?;
    sync_ancestors(disk.as_ref(), dir).await?;
    let names = disk.list(dir).map_err(JournalError::io("listing", dir))?;
    let seqs: Vec<u64> =
        names.iter().filter_map(|name| name.strip_suffix(".journal")?.parse().ok()).collect();
    let (mut spares, mut next_spare) = (Vec::new(), 0);
    for name in &names {
        let Some(number) = name.strip_prefix("spare-") else { continue };
        let path = dir.join(name);
        let len = disk.open(&path, OpenMode::Read).and_then(|it| it.len());
        // One spare stays, because a pod that is filling the disk would take its space. A new journal would mistake
        // the old batches in it for its own.
        let is_useful = spares.is_empty() && !seqs.is_empty() && len.ok() == Some(segment_bytes);
        match number.parse::<u32>() {
            Ok(number) if is_useful => (spares, next_spare) = (vec![path], u64::from(number) + 1),
            _ => disk.remove_file(&path).map_err(JournalError::io("removing", &path))?,
        }
    }
    let mut scan = JournalScan {
        journal_dir: dir.to_owned(),
        segment_bytes,
        recovered: RecoveredLog::default(),
        previous_checksum: 0,
        valid_end: 0,
        last_batch_offset: 0,
        short_segment: None,
    };
    let (sealed, active) = scan.scan_segments(disk.as_ref(), &seqs)?;
    scan.check_gap(dir)?;
    scan.check_reaches_applied_index(dir, evidence.applied_index)?;
    scan.check_nothing_is_lost(active.as_ref(), evidence)?;
    let mut journal = Journal {
        disk: disk.clone(),
        dir: dir.to_owned(),
        segment_bytes,
        sealed,
        active: match active {
            Some(active) => active,
            None => first_segment(disk.as_ref(), dir, segment_bytes)?,
        },
        spares,
        next_spare,
        vote: scan.recovered.vote,
        purged: scan.recovered.purged,
        previous_checksum: scan.previous_checksum,
        durable_position: 0,
        failed: false,
    };
    // The data just read may be unsynced if the process that wrote it crashed before the sync. Make the data durable
    // before acting on it.
    let active = &mut journal.active;
    // Complete an interrupted allocation. Such a segment's first batch was never acknowledged.
    active.file.allocate(segment_bytes).map_err(JournalError::io("allocating", &active.path))?;
    rewrite_tail(active, scan.last_batch_offset)
        .map_err(JournalError::io("writing", &active.path))?;
    active.file.sync_data().await.map_err(JournalError::io("syncing", &active.path))?;
    disk.sync_dir(dir).await.map_err(JournalError::io("syncing", dir))?;
    journal.durable_position = journal.active.seq * segment_bytes + journal.active.offset;
    Ok((journal, scan.recovered))
}

/// Rewrites the segment's tail. After a failed sync the kernel marks the pages clean: reads return them from the page
/// cache, but no later sync writes them to disk unless they are written again (fsync(2)).
fn rewrite_tail(active: &mut ActiveSegment, start: usize) -> std::io::Result<()> {
    let start = start as u64;
    let len =
        usize::try_from(active.offset.saturating_sub(start)).map_err(std::io::Error::other)?;
    let bytes = read_bytes(active.file.as_ref(), start, len)?;
    if bytes.len() < len {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    if bytes.is_empty() { Ok(()) } else { active.file.write_all_at(start, &bytes) }
}

/// Syncs all ancestor directories, so that the journal's directory survives a crash.
async fn sync_ancestors(disk: &dyn Disk, dir: &Path) -> Result<(), JournalError> {
    for parent in dir.ancestors().skip(1).filter(|it| !it.as_os_str().is_empty()) {
        match disk.sync_dir(parent).await {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return Ok(()), // kactor did not create this ancestor, so it does not need a sync.
            synced => synced.map_err(JournalError::io("syncing", parent))?,
        }
    }
    Ok(())
}

fn first_segment(
    disk: &dyn Disk,
    dir: &Path,
    segment_bytes: u64,
) -> Result<ActiveSegment, JournalError> {
    let path = segment_path(dir, 1);
    let result = disk.open(&path, OpenMode::ReadWriteCreate).and_then(|file| {
        file.allocate(segment_bytes)?;
        Ok(file)
    });
    let file = result.map_err(JournalError::io("allocating", &path))?;
    Ok(ActiveSegment { seq: 1, file, path, offset: 0, last_index: None })
}

impl JournalScan {
    fn scan_segments(
        &mut self,
        disk: &dyn Disk,
        seqs: &[u64],
    ) -> Result<(VecDeque<SealedSegment>, Option<ActiveSegment>), JournalError> {
        let mut sealed = VecDeque::new();
        let mut active: Option<ActiveSegment> = None;
        for (nth, seq) in seqs.iter().copied().enumerate() {
            let path = segment_path(&self.journal_dir, seq);
            if let Some(previous) = active.take() {
                if seq != previous.seq + 1 {
                    let reason = format!("the preceding segment {} is missing", previous.seq + 1);
                    return Err(JournalError::Corrupt { path, offset: 0, reason });
                }
                sealed.push_back(SealedSegment {
                    seq: previous.seq,
                    len: previous.offset,
                    last_index: previous.last_index,
                });
            }
            let file = disk
                .open(&path, OpenMode::ReadWrite)
                .map_err(JournalError::io("opening", &path))?;
            let bytes = read_all(file.as_ref()).map_err(JournalError::io("reading", &path))?;
            let (offset, last_index) = self.scan_segment(&path, seq, &bytes, nth == 0)?;
            // The sync of a segment's first batch makes its length durable.
            let may_be_new = nth > 0 && nth + 1 == seqs.len() && self.last_batch_offset == 0;
            if (bytes.len() as u64) < self.segment_bytes && !may_be_new {
                let (len, expected) = (bytes.len(), self.segment_bytes);
                self.short_segment =
                    Some(format!("segment {seq} has {len} bytes instead of {expected}"));
            }
            active = Some(ActiveSegment { seq, file, path, offset, last_index });
        }
        Ok((sealed, active))
    }

    /// Replays a segment's batches. Returns the end of its valid data and its last entry index.
    fn scan_segment(
        &mut self,
        path: &Path,
        seq: u64,
        bytes: &[u8],
        is_first: bool,
    ) -> Result<(u64, Option<u64>), JournalError> {
        let mut offset = 0;
        let mut last_index = None;
        self.last_batch_offset = 0;
        while let Some(batch) = decode_batch(bytes, seq, offset) {
            if batch.format > FORMAT {
                return Err(JournalError::UnsupportedFormat {
                    path: path.to_owned(),
                    found: batch.format,
                });
            }
            let corrupt = |reason: String| JournalError::Corrupt {
                path: path.to_owned(),
                offset: offset as u64,
                reason,
            };
            let continues_chain =
                batch.previous_checksum == self.previous_checksum || (is_first && offset == 0);
            if !continues_chain {
                if batch.durable_position > self.valid_end {
                    return Err(corrupt("the preceding batch is missing".into()));
                }
                break; // Stale data from an earlier, discarded tail.
            }
            let position = seq * self.segment_bytes + offset as u64;
            if batch.durable_position > position {
                return Err(corrupt(
                    "the batch records a durable position beyond its own offset".into(),
                ));
            }
            let replayed = self.replay_batch(&batch);
            last_index =
                replayed.map_err(|it| corrupt(ErrorChain(&it).to_string()))?.max(last_index);
            self.previous_checksum = batch.checksum;
            self.last_batch_offset = offset;
            offset += batch.n_bytes;
            self.valid_end = seq * self.segment_bytes + offset as u64;
        }
        if offset == 0 && !may_be_unwritten(bytes) {
            return Err(JournalError::Corrupt {
                path: path.to_owned(),
                offset: 0,
                reason: "invalid segment header; it is corrupt or was written by a newer kactor"
                    .into(),
            });
        }
        self.check_tail(path, seq, bytes, offset)?;
        Ok((offset as u64, last_index))
    }

    fn replay_batch(&mut self, batch: &DecodedBatch<'_>) -> Result<Option<u64>, ReplayError> {
        let mut last_index = None;
        let records = split_records(batch.payload).ok_or(ReplayError::RecordLengths)?;
        for bytes in records {
            let record: JournalRecord = codec::decode(bytes)?;
            if let JournalRecord::Entry(entry) = &record {
                last_index = Some(entry.id.index);
            }
            self.recovered.replay(record)?;
        }
        Ok(last_index)
    }

    /// Checks that no batch after the valid data records the invalid bytes as durable.
    fn check_tail(
        &mut self,
        path: &Path,
        seq: u64,
        bytes: &[u8],
        end: usize,
    ) -> Result<(), JournalError> {
        let valid_end = seq * self.segment_bytes + end as u64;
        for offset in (end..bytes.len()).step_by(8) {
            let Some(batch) = decode_batch(bytes, seq, offset) else { continue };
            self.recovered.had_torn_tail = true;
            if batch.durable_position > valid_end {
                return Err(JournalError::Corrupt {
                    path: path.to_owned(),
                    offset: end as u64,
                    reason: format!(
                        "a later batch at byte {offset} records these bytes as durable"
                    ),
                });
            }
        }
        let has_nonzero_bytes = |it: &[u8]| it.iter().any(|byte| *byte != 0);
        self.recovered.had_torn_tail |= bytes.get(end..end + 48).is_some_and(has_nonzero_bytes);
        Ok(())
    }

    fn check_gap(&self, dir: &Path) -> Result<(), JournalError> {
        let first_expected = self.recovered.purged.map_or(0, |it| it.index + 1);
        match self.recovered.entries.keys().next() {
            Some(first) if *first != first_expected => Err(JournalError::Corrupt {
                path: dir.to_owned(),
                offset: 0,
                reason: format!("entry {first_expected} is missing; the first entry is {first}"),
            }),
            _ => Ok(()),
        }
    }

    fn check_nothing_is_lost(
        &self,
        active: Option<&ActiveSegment>,
        evidence: JournalEvidence,
    ) -> Result<(), JournalError> {
        let end = active.map(|it| JournalPosition { segment: it.seq, offset: it.offset });
        let reason = match (end, evidence.end, &self.short_segment) {
            (None, recorded, _) if evidence.was_started || recorded.is_some() => {
                "it has no segment, but this host has run before".to_owned()
            }
            (_, _, Some(reason)) if evidence.was_started => reason.clone(),
            (Some(end), Some(recorded), _) if end < recorded => format!(
                "it ends at byte {} of segment {}, but had reached byte {} of segment {}",
                end.offset, end.segment, recorded.offset, recorded.segment
            ),
            // A kactor that records the end does so even for an empty journal.
            (_, None, _) if evidence.was_started && self.valid_end == 0 => {
                "it is empty, but this host has run before".to_owned()
            }
            _ => return Ok(()),
        };
        Err(JournalError::Truncated { dir: self.journal_dir.clone(), reason })
    }

    fn check_reaches_applied_index(
        &self,
        dir: &Path,
        applied_index: Option<u64>,
    ) -> Result<(), JournalError> {
        let last = self.recovered.last_id().map(|it| it.index);
        match applied_index {
            Some(applied_index) if last.is_none_or(|last| last < applied_index) => {
                Err(JournalError::BehindStateMachine {
                    dir: dir.to_owned(),
                    last: last.unwrap_or(0),
                    applied_index,
                })
            }
            _ => Ok(()),
        }
    }
}

fn read_all(file: &dyn kactor_runtime::env::DiskFile) -> std::io::Result<Vec<u8>> {
    let len = usize::try_from(file.len()?).map_err(std::io::Error::other)?;
    read_bytes(file, 0, len)
}
