//! The MVCC state: every key with its versions since the last compaction, and how commands are applied to them.
//!
//! Invariants: each changed object gets its own revision; `changes` lists every retained change above `compacted` in
//! revision order; a key is in `keys` or in `packed`, never in both; a key of `keys` is in `expiring` if and only if
//! its live object has an expiry time; `checksums` and `live_bytes` describe the live objects. Apart from what is
//! packed, all of this depends only on the commands, so equal logs produce equal states (`PartialEq`).

use std::borrow::{Borrow, Cow};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision};
use kactor_protocol::store::{
    CommitResult, Key, Propose, StoreValue, StoreWriteOutcome, WriteEffect,
};
use kactor_protocol::time::Timestamp;

use crate::checksum::{Checksums, ObjectChecksum, RangeChecksum, hash_object};
use crate::command::{ApplyResult, Change, Command, CommandOutcome, FEATURE_LEVEL_MAX};
use crate::derived::DerivedData;
use crate::object::{KeyHistory, KeyVersion, StoredObject};
use crate::packed::PackedObjects;
use crate::transaction::{TransactionPlan, WriteStep, plan_transaction};

/// Minimum revision jump when a backup is restored.
pub const RESTORE_REVISION_JUMP: u64 = 1_000_000_000;
/// Minimum interval between revision samples, which map a timestamp to a revision.
pub(crate) const REVISION_SAMPLE_INTERVAL_MS: u64 = 10_000;
/// Number of revision samples retained. They cover over an hour, far more than compaction needs.
const REVISION_SAMPLES_MAX: usize = 512;

/// The requested revision has been compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("revision {requested} has been compacted; the oldest available revision is {oldest}")]
pub struct CompactedError {
    pub requested: Revision,
    pub oldest: Revision,
}

/// One page of a list, read at a single revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub items: Vec<StoredObject>,
    pub revision: Revision,
    /// The number of keys after the last item.
    pub remaining: u64,
}

/// The replicated state.
#[derive(Debug, Clone, Default)]
pub struct ClusterState {
    pub(crate) applied_index: u64,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    /// The fencing token that each new leader increments.
    pub(crate) leader_epoch: LeaderEpoch,
    /// The replica that started the current leader epoch.
    pub(crate) epoch_leader: Option<ReplicaId>,
    /// Increases with every restore from a backup.
    pub(crate) restore_epoch: u64,
    /// The cluster-wide version that gates new behavior, like etcd's cluster version.
    pub(crate) feature_level: u32,
    /// Boxed, because a B-tree node has room for eleven values and is often half empty.
    pub(crate) keys: BTreeMap<Key, Box<KeyHistory>>,
    pub(crate) packed: PackedObjects,
    pub(crate) changes: VecDeque<(Revision, Key)>,
    pub(crate) expiring: BTreeSet<(Timestamp, Key)>,
    /// Pairs of a timestamp and the revision at that time, oldest first.
    pub(crate) revision_samples: VecDeque<(Timestamp, Revision)>,
    pub(crate) checksums: Checksums,
    pub(crate) live_bytes: u64,
    pub(crate) history_bytes: u64,
    pub(crate) n_live_objects: u64,
}

impl ClusterState {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies the log entry at `index`. Never fails: an invalid command is rejected in the outcome.
    pub fn apply(&mut self, index: u64, command: impl Borrow<Command>) -> ApplyResult {
        let command = command.borrow();
        self.applied_index = index;
        self.record_revision_sample(command.now());
        match *command {
            Command::Transact { ref proposal, .. } => self.transact(proposal),
            Command::BeginLeaderEpoch { leader, .. } => {
                self.leader_epoch = LeaderEpoch(self.leader_epoch.0.saturating_add(1));
                self.epoch_leader = Some(leader);
                ApplyResult::without_changes(CommandOutcome::LeaderEpochStarted(self.leader_epoch))
            }
            Command::Compact { revision, .. } => self.compact(revision),
            Command::SetFeatureLevel { level, .. } => {
                // A replica that does not support the level stops before this entry (`raft/replica`). The level never
                // decreases.
                if level > self.feature_level && level <= FEATURE_LEVEL_MAX {
                    self.feature_level = level;
                }
                ApplyResult::without_changes(CommandOutcome::FeatureLevel(self.feature_level))
            }
            Command::BeginRestoreEpoch { now } => self.begin_restore_epoch(now),
        }
    }

    /// Advances past a log entry that has no command (a membership change or a leader's blank entry).
    pub fn skip(&mut self, index: u64) {
        self.applied_index = index;
    }

    fn transact(&mut self, proposal: &Propose) -> ApplyResult {
        let steps = match plan_transaction(self, proposal) {
            Err(error) => return ApplyResult::without_changes(CommandOutcome::Rejected(error)),
            Ok(TransactionPlan::Retried(outcomes)) => {
                let committed = CommitResult { revision: self.revision, outcomes };
                return ApplyResult::without_changes(CommandOutcome::Committed(committed));
            }
            Ok(TransactionPlan::New(steps)) => steps,
        };
        let mut outcomes = Vec::with_capacity(steps.len());
        let mut changes = Vec::with_capacity(steps.len());
        for step in steps {
            let (key, put) = match step {
                WriteStep::Unchanged(revision) => {
                    outcomes.push(StoreWriteOutcome { revision, effect: WriteEffect::Unchanged });
                    continue;
                }
                WriteStep::Put { key, value, expires_at } => (key, Some((value, expires_at))),
                WriteStep::Delete { key } => (key, None),
            };
            self.revision = self.revision.next();
            let revision = self.revision;
            changes.push(Arc::new(self.write(key, revision, put)));
            outcomes.push(StoreWriteOutcome { revision, effect: WriteEffect::Changed });
        }
        let committed = CommitResult { revision: self.revision, outcomes };
        ApplyResult {
            outcome: CommandOutcome::Committed(committed),
            changes,
            removed_versions: Vec::new(),
        }
    }

    /// Adds a version to the key, a tombstone if `put` is `None`, and updates all indexes.
    fn write(
        &mut self,
        key: Key,
        revision: Revision,
        put: Option<(StoreValue, Option<Timestamp>)>,
    ) -> Change {
        self.unpack(&key);
        let entry = self.keys.entry(key);
        // The versions of an object share one allocation of its key.
        let key = entry.key().clone();
        let previous = match &entry {
            Entry::Occupied(it) => it.get().newest.object().cloned(),
            Entry::Vacant(_) => None,
        };
        // A touch reuses the previous body. If that is mapped, it must stay verifiable.
        let derived_for = |value: &StoreValue| match &previous {
            Some(it)
                if it.derived.mapping().is_some()
                    && std::ptr::eq(&*it.value.body, &*value.body) =>
            {
                it.derived.clone()
            }
            _ => DerivedData::default(),
        };
        let current = put.map(|(value, expires_at)| StoredObject {
            key: key.clone(),
            derived: derived_for(&value),
            value,
            created: previous.as_ref().map_or(revision, |it| it.created),
            modified: revision,
            expires_at,
        });
        let version = KeyVersion::new(revision, current.clone());
        match entry {
            Entry::Occupied(it) => it.into_mut().push(version),
            Entry::Vacant(it) => {
                it.insert(KeyHistory::new(version));
            }
        }
        if let Some(object) = &previous {
            self.history_bytes += object_bytes(object);
        }
        self.update_indexes(previous.as_ref(), current.as_ref());
        assert!(self.changes.back().is_none_or(|it| it.0 < revision), "revisions must increase");
        self.changes.push_back((revision, key.clone()));
        Change { revision, key, previous, current, derived: DerivedData::default() }
    }

    /// Updates sizes, checksums and the expiry index when one live object replaces another.
    pub(crate) fn update_indexes(
        &mut self,
        previous: Option<&StoredObject>,
        current: Option<&StoredObject>,
    ) {
        self.checksums.replace(previous, current);
        if let Some(object) = previous {
            self.n_live_objects -= 1;
            self.live_bytes -= object_bytes(object);
            if let Some(expires_at) = object.expires_at {
                self.expiring.remove(&(expires_at, object.key.clone()));
            }
        }
        if let Some(object) = current {
            self.n_live_objects += 1;
            self.live_bytes += object_bytes(object);
            if let Some(expires_at) = object.expires_at {
                self.expiring.insert((expires_at, object.key.clone()));
            }
        }
    }

    /// A backup may be restored twice, or an older one after a newer one. The restore epoch and the revision must
    /// exceed those of every cluster that was ever restored from the backup, or a client or node could confuse two
    /// histories. Only the clock can guarantee that, so the epoch is at least the Unix time in seconds, and its first
    /// revision is at least the Unix time in microseconds.
    fn begin_restore_epoch(&mut self, now: Timestamp) -> ApplyResult {
        self.restore_epoch = self.restore_epoch.saturating_add(1).max(now.0 / 1000);
        self.leader_epoch = LeaderEpoch(self.leader_epoch.0.saturating_add(1));
        self.epoch_leader = None;
        let jumped_revision = self.revision.0.saturating_add(RESTORE_REVISION_JUMP);
        self.revision = Revision(jumped_revision.max(now.0.saturating_mul(1000)));
        let compaction_result = self.compact(self.revision);
        let outcome = CommandOutcome::RestoreEpochStarted {
            epoch: self.restore_epoch,
            revision: self.revision,
        };
        ApplyResult { outcome, ..compaction_result }
    }

    fn record_revision_sample(&mut self, now: Timestamp) {
        let is_due = self.revision_samples.back().is_none_or(|(sampled_at, _)| {
            now.0 >= sampled_at.0.saturating_add(REVISION_SAMPLE_INTERVAL_MS)
        });
        if is_due {
            self.revision_samples.push_back((now, self.revision));
            if self.revision_samples.len() > REVISION_SAMPLES_MAX {
                self.revision_samples.pop_front();
            }
        }
    }

    // Reads.

    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest revision that can be read or watched from.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub fn epoch_leader(&self) -> Option<ReplicaId> {
        self.epoch_leader
    }

    pub fn restore_epoch(&self) -> u64 {
        self.restore_epoch
    }

    pub fn feature_level(&self) -> u32 {
        self.feature_level
    }

    pub fn n_objects(&self) -> u64 {
        self.n_live_objects
    }

    /// Total size of the keys and bodies of live objects.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Total size of the keys and bodies of retained historical versions.
    pub fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    pub fn get(&self, key: &Key) -> Option<Cow<'_, StoredObject>> {
        self.object_at(key, self.revision)
    }

    /// Reads a key at `revision`. A future revision reads the current state.
    pub fn get_at(
        &self,
        key: &Key,
        revision: Revision,
    ) -> Result<Option<Cow<'_, StoredObject>>, CompactedError> {
        self.check_readable(revision)?;
        Ok(self.object_at(key, revision))
    }

    pub(crate) fn check_readable(&self, requested: Revision) -> Result<(), CompactedError> {
        if requested < self.compacted {
            return Err(CompactedError { requested, oldest: self.compacted });
        }
        Ok(())
    }

    /// Returns up to `limit` objects whose keys start with `prefix` and sort after `after`, in key order.
    pub fn range(
        &self,
        prefix: &str,
        after: Option<&Key>,
        limit: usize,
        at_revision: Option<Revision>,
    ) -> Result<Page, CompactedError> {
        let revision = at_revision.unwrap_or(self.revision);
        self.check_readable(revision)?;
        let objects = self.objects_at(prefix, after, revision);
        let items: Vec<StoredObject> = objects.take(limit).map(Cow::into_owned).collect();
        let last = items.last().map(|it| &it.key).or(after);
        let remaining =
            if items.len() < limit { 0 } else { self.count_at(prefix, last, revision) as u64 };
        Ok(Page { items, revision, remaining })
    }

    /// Returns the objects as of `revision`, which must not be compacted, without cloning them.
    pub fn objects_at<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
        revision: Revision,
    ) -> impl Iterator<Item = Cow<'a, StoredObject>> {
        self.entries(prefix, after).filter_map(move |it| it.into_object_at(revision))
    }

    /// Returns up to `limit` changes with revisions greater than `after`, in order. An empty result means that there
    /// are none.
    pub fn changes_after(
        &self,
        after: Revision,
        limit: usize,
    ) -> Result<Vec<Change>, CompactedError> {
        self.changes_under("", after, limit)
    }

    pub(crate) fn change(&self, (revision, key): &(Revision, Key)) -> Change {
        let history = self.keys.get(key).expect("every retained change has a key history");
        let version = history.versions().find(|it| it.revision() == *revision);
        Change {
            revision: *revision,
            key: key.clone(),
            previous: history.before(*revision).and_then(|it| it.object().cloned()),
            current: version.and_then(|it| it.object().cloned()),
            derived: DerivedData::default(),
        }
    }

    /// Returns one checksum per resource (`/{group}/{resource}/`).
    pub fn checksums(&self) -> &BTreeMap<String, RangeChecksum> {
        self.checksums.ranges()
    }

    /// Total size of the keys and bodies of the live objects in one key range (one resource).
    pub fn range_bytes(&self, range: &str) -> u64 {
        self.checksums.size_of(range)
    }

    /// Returns the checksum of all live objects.
    pub fn checksum(&self) -> RangeChecksum {
        let add = |a: RangeChecksum, b: &RangeChecksum| RangeChecksum {
            n_objects: a.n_objects + b.n_objects,
            hash_sum: a.hash_sum.wrapping_add(b.hash_sum),
        };
        self.checksums().values().fold(RangeChecksum::default(), add)
    }

    /// Returns the per-object hashes of one range, to identify a mismatching object.
    pub fn object_checksums(&self, prefix: &str) -> Vec<ObjectChecksum> {
        let to_checksum = |it: Cow<'_, StoredObject>| ObjectChecksum {
            key: it.key.clone(),
            modified: it.modified,
            hash: hash_object(&it, crc32c::crc32c(&it.value.body)),
        };
        self.objects_at(prefix, None, self.revision).map(to_checksum).collect()
    }
}

pub(crate) fn object_bytes(object: &StoredObject) -> u64 {
    (object.key.as_str().len() + object.value.body.len()) as u64
}
