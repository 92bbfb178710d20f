//! openraft's log storage: the journal (WAL) for recent entries, and behind it the archive (`archive.rs`).
//!
//! The journal's entries are cached in memory for readers, and are on disk before they are acknowledged. The cache
//! shares object bodies with the state. Both are bounded, because the journal *releases* entries once a checkpoint
//! covers them. openraft does not notice that; it purges only what the archive gives up.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kactor_protocol::raft::APPEND_BYTES_MAX;
use kactor_protocol::store::{Propose, Write};
use kactor_state::Command;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};

use crate::archive::Archive;
use crate::journal::RecoveredLog;
use crate::journal_writer::{JournalRequest, JournalWriter, WriteCallback};
use crate::raft_types::{Entry, LogId, RaftCommand, TypeConfig, Vote};
use crate::record::JournalRecord;
use crate::state_machine::ApplyProgress;

/// Maximum number of entries returned by one read for replication.
pub(crate) const READ_LEN_MAX: usize = 1024;
/// An upper bound on the encoded size of an entry, a write or a guard, apart from its key and body.
const OVERHEAD_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Mutex<LogCache>>,
    writer: JournalWriter,
    pub archive: Arc<Archive>,
    /// `None` in openraft's test suite, which purges entries that were never applied.
    progress: Option<Arc<ApplyProgress>>,
}

struct LogCache {
    entries: BTreeMap<u64, Entry>,
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The last entry that has left the journal. It is never before `purged`.
    released: Option<LogId>,
    /// The journal's end is final.
    is_closed: bool,
}

impl LogCache {
    /// Recovery would reject a journal that has a gap, so this is checked before it is written.
    fn assert_is_next(&self, id: LogId) {
        if let Some(last) = self.entries.values().next_back().map(|it| it.log_id) {
            assert_eq!(id.index, last.index + 1, "log indexes are contiguous");
        }
    }
}

impl LogStore {
    pub fn new(
        recovered: RecoveredLog,
        writer: JournalWriter,
        archive: Archive,
        progress: Option<Arc<ApplyProgress>>,
    ) -> Self {
        let log = LogCache {
            entries: recovered.entries.into_iter().map(|(index, it)| (index, it.into())).collect(),
            vote: recovered.vote.map(Vote::from),
            purged: recovered.purged.map(LogId::from),
            released: recovered.purged.map(LogId::from),
            is_closed: false,
        };
        Self { log: Arc::new(Mutex::new(log)), writer, archive: Arc::new(archive), progress }
    }

    pub fn vote(&self) -> Option<Vote> {
        self.log().vote
    }

    pub fn released_index(&self) -> Option<u64> {
        self.log().released.map(|it| it.index)
    }

    /// Removes the entries up to `index` from the journal, and offers them to the archive. `checkpoint` is the last
    /// entry of a durable checkpoint that covers them.
    pub async fn release(&self, index: u64, checkpoint: LogId) -> io::Result<()> {
        assert!(index <= checkpoint.index, "only entries in a checkpoint are released");
        let id = {
            let log = self.log();
            let id_at = |index| log.entries.get(&index).map(|it| it.log_id);
            // Before an installed snapshot, the log may have entries that were never committed. openraft purges those.
            id_at(index).filter(|_| !log.is_closed && id_at(checkpoint.index) == Some(checkpoint))
        };
        match id {
            Some(id) => self.purge_journal(id).await,
            None => Ok(()),
        }
    }

    async fn purge_journal(&self, id: LogId) -> io::Result<()> {
        if let Some(progress) = &self.progress {
            let durable_index = progress.durable_index.load(Ordering::SeqCst);
            assert!(id.index <= durable_index, "only entries in a durable checkpoint are purged");
        }
        {
            let mut log = self.log();
            if Some(id) <= log.released {
                return Ok(());
            }
            log.released = Some(id);
        }
        self.archive.wake_writer();
        self.writer.purge(id.into()).await.map_err(io::Error::other)
    }

    /// Frees the memory of the entries up to `index`, which have left the journal.
    pub fn evict(&self, index: u64) {
        let mut log = self.log();
        log.entries = log.entries.split_off(&(index + 1));
    }

    /// Returns the first entry of the range, and as many more as fit. Returns none if that one is not in memory.
    pub fn cached_entries(&self, start: u64, end: u64, bytes_max: usize) -> Vec<Entry> {
        let log = self.log();
        if start >= end || !log.entries.contains_key(&start) {
            return Vec::new();
        }
        let mut n_bytes = 0;
        let fits = |(nth, entry): &(usize, &Entry)| {
            n_bytes += entry_size_bound(entry);
            *nth == 0 || (*nth < READ_LEN_MAX && n_bytes <= bytes_max)
        };
        let entries = log.entries.range(start..end).map(|(_, it)| it).enumerate();
        entries.take_while(fits).map(|(_, it)| it.clone()).collect()
    }

    /// Whether this entry can no longer be read, even if openraft has not purged it yet.
    pub fn is_lost(&self, index: u64) -> bool {
        Some(index) <= self.archive.abandoned_index() && !self.log().entries.contains_key(&index)
    }

    /// Raft must have stopped.
    pub async fn close(&self) {
        self.log().is_closed = true;
        if let Some(index) = self.released_index() {
            self.archive.abandon(index);
        }
        self.archive.clear().await;
    }

    fn log(&self) -> MutexGuard<'_, LogCache> {
        self.log.lock()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// Only for entries after the last checkpoint, which openraft applies, and at a start, when the archive is empty.
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.log().entries.range(range).map(|(_, it)| it.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }

    /// For replication. An error would stop Raft, so entries that are lost yield an empty result. openraft then sends an
    /// empty append, which `network.rs` turns into a retry with a snapshot.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut entries = self.cached_entries(start, end, APPEND_BYTES_MAX);
        if entries.is_empty() {
            entries = self.archive.read(start).await;
            entries.truncate(end.saturating_sub(start) as usize);
        }
        Ok(entries)
    }
}

/// Returns an upper bound on an entry's size in a message.
pub(crate) fn entry_size_bound(entry: &Entry) -> usize {
    let EntryPayload::Normal(RaftCommand(command)) = &entry.payload else { return OVERHEAD_BYTES };
    let Command::Transact { proposal, .. } = &**command else { return OVERHEAD_BYTES };
    proposal_size_bound(proposal)
}

/// Returns an upper bound on a proposal's size in a message.
pub(crate) fn proposal_size_bound(proposal: &Propose) -> usize {
    let body = |it: &Write| match it {
        Write::Put { value, .. } => value.body.len(),
        Write::Delete { .. } | Write::Touch { .. } | Write::Add { .. } => 0,
    };
    let writes =
        proposal.writes.iter().map(|it| it.key().as_str().len() + body(it) + OVERHEAD_BYTES);
    let guards = proposal.guards.iter().map(|it| it.key().as_str().len() + OVERHEAD_BYTES);
    OVERHEAD_BYTES + writes.sum::<usize>() + guards.sum::<usize>()
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let log = self.log();
        let last = log.entries.values().next_back().map(|it| it.log_id);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last.or(log.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Durable on return, since a vote must be persisted before the response is sent.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let term = self.log().vote.map_or(0, |it| it.leader_id().term);
        assert!(vote.leader_id().term >= term, "the term of the vote never decreases");
        self.writer
            .write(vec![JournalRecord::Vote(vote.into())])
            .await
            .map_err(io::Error::other)?;
        self.log().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut log = self.log();
            for entry in entries {
                log.assert_is_next(entry.log_id);
                records.push(JournalRecord::Entry(entry.clone().into()));
                log.entries.insert(entry.log_id.index, entry);
            }
        }
        let request = JournalRequest::Write { records, done: WriteCallback::Raft(flushed) };
        self.writer.send(request).await.map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |it| it.index + 1);
        drop(self.log().entries.split_off(&from));
        self.writer.write(vec![JournalRecord::Truncate { from }]).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        self.archive.abandon(id.index);
        self.evict(id.index);
        {
            let mut log = self.log();
            log.purged = log.purged.max(Some(id));
        }
        self.purge_journal(id).await
    }
}

#[cfg(test)]
mod tests;
