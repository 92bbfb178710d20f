//! History compaction: the `Compact` command, and pure planners for the leader's compaction and expiry proposals.
//!
//! Compaction is a log command so that all replicas discard the same versions and return 410 Gone for the same
//! requests. For each key it retains the newest version at the compaction revision (unless that is a tombstone) and all
//! later versions.
//!
//! Compaction by age uses `revision_samples`, which are periodic (timestamp, revision) samples.

use std::borrow::Cow;
use std::time::Duration;

use kactor_protocol::ids::{Revision, TraceId};
use kactor_protocol::store::{Key, Precondition, Propose, WRITES_PER_TRANSACTION_MAX, Write};
use kactor_protocol::time::Timestamp;

use crate::command::{ApplyResult, CommandOutcome};
use crate::object::KeyVersion;
use crate::state::{ClusterState, REVISION_SAMPLE_INTERVAL_MS, object_bytes};

/// Maximum number of expired objects deleted in one maintenance run.
pub const EXPIRY_BATCH_LEN_MAX: usize = WRITES_PER_TRANSACTION_MAX;
/// History is compacted however small it is, once it is this much older than its retention. Kubernetes expires a
/// revision after 5 to 10 minutes, and its conformance suite waits no longer.
const SMALL_HISTORY_DELAY: Duration = Duration::from_secs(200);

/// Controls how much history is retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionPolicy {
    pub retention: Duration,
    /// When history exceeds this size, or half the size of the live data if that is larger, its older half is compacted
    /// regardless of age.
    pub history_bytes_max: u64,
    /// The older half of the history is also compacted when it has more versions than this, because each version has a
    /// memory overhead.
    pub versions_max: usize,
    /// Age-based compaction is skipped while there are fewer old versions than this and fewer bytes than
    /// `history_bytes_min`, for up to `SMALL_HISTORY_DELAY`.
    pub versions_min: usize,
    pub history_bytes_min: u64,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        Self {
            retention: Duration::from_secs(300),
            history_bytes_max: 16 << 20,
            versions_max: 50_000,
            versions_min: 100,
            history_bytes_min: 1 << 20,
        }
    }
}

impl ClusterState {
    pub(crate) fn compact(&mut self, compact_revision: Revision) -> ApplyResult {
        if compact_revision <= self.compacted || compact_revision > self.revision {
            return ApplyResult::without_changes(CommandOutcome::Compacted(self.compacted));
        }
        self.compacted = compact_revision;
        let n_compacted =
            self.changes.partition_point(|(revision, _)| *revision <= compact_revision);
        let mut keys: Vec<Key> = self.changes.drain(..n_compacted).map(|(_, key)| key).collect();
        self.changes.shrink_to(2 * self.changes.len());
        keys.sort_unstable();
        keys.dedup();
        let mut removed = Vec::new();
        for key in keys {
            self.compact_key(key, compact_revision, &mut removed);
        }
        if self.revision_samples.len() > 1 {
            let last = self.revision_samples.len() - 1;
            let n_stale_samples = self
                .revision_samples
                .iter()
                .take(last)
                .filter(|(_, it)| *it < compact_revision)
                .count();
            self.revision_samples.drain(..n_stale_samples);
        }
        ApplyResult {
            removed_versions: removed,
            ..ApplyResult::without_changes(CommandOutcome::Compacted(compact_revision))
        }
    }

    fn compact_key(
        &mut self,
        key: Key,
        compact_revision: Revision,
        removed: &mut Vec<(Key, Revision)>,
    ) {
        let Some(history) = self.keys.get_mut(&key) else { return };
        let n_compacted = history.versions().filter(|it| it.revision() <= compact_revision).count();
        let is_tombstone = |it: &KeyVersion| it.object().is_none();
        let version_at_compact_revision =
            n_compacted.checked_sub(1).and_then(|nth| history.versions().nth(nth));
        // A tombstone at the compaction revision does not need to be retained.
        let n_removed = n_compacted
            - usize::from(version_at_compact_revision.is_some_and(|it| !is_tombstone(it)));
        if n_removed > history.older.len() {
            // The newest version is a compacted tombstone: remove the key with all its versions.
            let history = self.keys.remove(&key).expect("the key was found above");
            for version in history.versions() {
                self.history_bytes -= version.object().map_or(0, object_bytes);
                removed.push((key.clone(), version.revision()));
            }
            return;
        }
        for version in history.older.drain(..n_removed) {
            self.history_bytes -= version.object().map_or(0, object_bytes);
            removed.push((key.clone(), version.revision()));
        }
        history.older.shrink_to_fit();
        self.pack(&key);
    }

    /// Returns the revision to compact to now, if a compaction is worthwhile.
    pub fn plan_compaction(&self, policy: &CompactionPolicy, now: Timestamp) -> Option<Revision> {
        let is_worthwhile = |compact_revision: &Revision| {
            self.n_changes_until(*compact_revision) >= policy.versions_min
                || self.history_bytes >= policy.history_bytes_min
        };
        let oldest_kept = now.minus(policy.retention + SMALL_HISTORY_DELAY);
        let is_overdue = self.revision_as_of(oldest_kept).is_some_and(|it| it > self.compacted);
        let by_age = self
            .revision_as_of(now.minus(policy.retention))
            .filter(|it| is_overdue || is_worthwhile(it));
        let history_bytes_max = policy.history_bytes_max.max(self.live_bytes / 2);
        let is_too_large =
            self.history_bytes > history_bytes_max || self.changes.len() > policy.versions_max;
        let by_size = is_too_large
            .then(|| self.changes.get(self.changes.len() / 2).map(|(revision, _)| *revision))
            .flatten();
        by_age.max(by_size).filter(|compact_revision| *compact_revision > self.compacted)
    }

    /// Returns the newest revision known to have been reached by `time`.
    fn revision_as_of(&self, time: Timestamp) -> Option<Revision> {
        let (last, _) = self.revision_samples.back()?;
        if last.0.saturating_add(REVISION_SAMPLE_INTERVAL_MS) <= time.0 {
            return Some(self.revision); // Any later command would have recorded a newer timestamp.
        }
        let samples = self.revision_samples.iter().rev();
        samples.into_iter().find(|(taken_at, _)| *taken_at <= time).map(|(_, revision)| *revision)
    }

    fn n_changes_until(&self, compact_revision: Revision) -> usize {
        self.changes.partition_point(|(revision, _)| *revision <= compact_revision)
    }

    /// Returns the time at which the next object expires.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        let first = self.expiring.first().map(|(expires_at, _)| *expires_at);
        first.into_iter().chain(self.packed.next_expiry()).min()
    }

    /// Plans the deletion of objects that expired by `now`. Each deletion gets its own transaction, so that one
    /// conflict does not block the others.
    pub fn plan_expiry(&self, now: Timestamp) -> Vec<Propose> {
        let expired = self.expiring.iter().take_while(|(expires_at, _)| *expires_at <= now);
        let expired = expired.take(EXPIRY_BATCH_LEN_MAX).filter_map(|(_, key)| self.get(key));
        let packed = self.packed.expired(now, EXPIRY_BATCH_LEN_MAX).map(Cow::Owned);
        let mut expired: Vec<_> = expired.chain(packed).collect();
        expired.sort_unstable_by(|a, b| (a.expires_at, &a.key).cmp(&(b.expires_at, &b.key)));
        expired
            .iter()
            .take(EXPIRY_BATCH_LEN_MAX)
            .map(|it| Propose {
                leader_epoch: Some(self.leader_epoch),
                guards: Vec::new(),
                writes: vec![Write::Delete {
                    key: it.key.clone(),
                    precondition: Precondition::UidAndRevision(it.value.uid.clone(), it.modified),
                }],
                trace: TraceId::NONE,
            })
            .collect()
    }
}
