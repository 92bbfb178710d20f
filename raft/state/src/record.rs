//! The state as flat records, for snapshots and checkpoints: one record per version, plus one of metadata.
//!
//! These structs are a stored format (golden files in `tests/golden`). Indexes, checksums and sizes are not stored:
//! they are rebuilt from the versions, so they cannot become inconsistent.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision};
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::body_copy::BodyCopy;
use crate::body_file::{BodyFile, DamageFlag};
use crate::command::FEATURE_LEVEL_MAX;
use crate::derived::DerivedData;
use crate::object::{KeyHistory, KeyVersion, StoredObject};
use crate::state::{ClusterState, object_bytes};

/// The state's metadata: applied index, revisions, epochs and feature level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaRecord {
    /// The index of the last applied log entry.
    pub applied: u64,
    pub revision: Revision,
    pub compacted: Revision,
    /// The fencing token that each new leader increments.
    pub leader_epoch: LeaderEpoch,
    /// The replica that started the current leader epoch.
    pub epoch_leader: Option<ReplicaId>,
    /// Increases with every restore from a backup.
    pub restore_epoch: u64,
    /// The cluster-wide version that gates new behavior, like etcd's cluster version.
    pub feature_level: u32,
    /// Periodic (timestamp, revision) samples, for compaction by age.
    pub time_marks: Vec<(Timestamp, Revision)>,
}

/// One version of one key. A tombstone has no object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRecord {
    pub key: Key,
    pub revision: Revision,
    pub object: Option<ObjectRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRecord {
    pub created: Revision,
    pub value: StoreValue,
    pub expires_at: Option<Timestamp>,
}

/// The records do not form a valid state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateRecordError {
    #[error("revision {revision} of {key} is duplicated or out of order")]
    OutOfOrder { key: Key, revision: Revision },
    #[error("revision {revision} of {key} is newer than the state's revision {newest}")]
    FutureRevision { key: Key, revision: Revision, newest: Revision },
    #[error("two changes have revision {revision}")]
    DuplicateRevision { revision: Revision },
    #[error("compaction revision {compacted} is newer than the state's revision {revision}")]
    CompactedAfterRevision { compacted: Revision, revision: Revision },
    #[error(
        "the data has feature level {level}, but this kactor supports up to {FEATURE_LEVEL_MAX}; use a \
             newer kactor"
    )]
    UnsupportedFeatureLevel { level: u32 },
}

impl VersionRecord {
    pub fn new(key: Key, revision: Revision, object: Option<&StoredObject>) -> Self {
        let object = object.map(|it| ObjectRecord {
            created: it.created,
            value: it.value.clone(),
            expires_at: it.expires_at,
        });
        Self { key, revision, object }
    }

    fn into_version(self) -> (Key, KeyVersion) {
        let Self { key, revision, object } = self;
        let object = object.map(|it| StoredObject {
            key: key.clone(),
            value: it.value,
            created: it.created,
            modified: revision,
            expires_at: it.expires_at,
            derived: DerivedData::default(),
        });
        (key, KeyVersion::new(revision, object))
    }
}

impl ClusterState {
    pub fn meta_record(&self) -> MetaRecord {
        MetaRecord {
            applied: self.applied_index,
            revision: self.revision,
            compacted: self.compacted,
            leader_epoch: self.leader_epoch,
            epoch_leader: self.epoch_leader,
            restore_epoch: self.restore_epoch,
            feature_level: self.feature_level,
            time_marks: self.revision_samples.iter().copied().collect(),
        }
    }

    /// Returns all retained versions, ordered by key and then by revision.
    pub fn version_records(&self) -> impl Iterator<Item = VersionRecord> + Clone {
        self.versions().map(|(key, it)| VersionRecord::new(key, it.revision(), it.object()))
    }

    /// Rebuilds a state from its records. Versions must be grouped by key, oldest first.
    pub fn from_records(
        meta: MetaRecord,
        versions: impl IntoIterator<Item = VersionRecord>,
    ) -> Result<Self, StateRecordError> {
        let mut loader = StateLoader::new(meta)?;
        versions.into_iter().try_for_each(|it| loader.push(it))?;
        loader.finish()
    }
}

/// Rebuilds a state one version at a time, so that a cold body can leave the heap before the next one is read.
pub struct StateLoader {
    /// Its `changes` are unsorted until `finish`.
    state: ClusterState,
}

impl StateLoader {
    pub fn new(meta: MetaRecord) -> Result<Self, StateRecordError> {
        let (compacted, revision) = (meta.compacted, meta.revision);
        if compacted > revision {
            return Err(StateRecordError::CompactedAfterRevision { compacted, revision });
        }
        if meta.feature_level > FEATURE_LEVEL_MAX {
            return Err(StateRecordError::UnsupportedFeatureLevel { level: meta.feature_level });
        }
        let state = ClusterState {
            applied_index: meta.applied,
            revision,
            compacted,
            leader_epoch: meta.leader_epoch,
            epoch_leader: meta.epoch_leader,
            restore_epoch: meta.restore_epoch,
            feature_level: meta.feature_level,
            revision_samples: meta.time_marks.into(),
            ..ClusterState::default()
        };
        Ok(Self { state })
    }

    /// The versions of a key must be added oldest first.
    pub fn push(&mut self, record: VersionRecord) -> Result<(), StateRecordError> {
        let (state, revision) = (&mut self.state, record.revision);
        let (key, version) = record.into_version();
        if revision > state.revision {
            return Err(StateRecordError::FutureRevision { key, revision, newest: state.revision });
        }
        state.unpack(&key);
        let previous = state.keys.get(&key).map(|it| it.newest.clone());
        if previous.as_ref().is_some_and(|it| revision <= it.revision()) {
            return Err(StateRecordError::OutOfOrder { key, revision });
        }
        let replaced = previous.as_ref().and_then(KeyVersion::object);
        state.update_indexes(replaced, version.object());
        state.history_bytes += replaced.map_or(0, object_bytes);
        if revision > state.compacted {
            state.changes.push_back((revision, key.clone()));
        }
        match state.keys.get_mut(&key) {
            Some(history) => history.push(version),
            None => drop(state.keys.insert(key, KeyHistory::new(version))),
        }
        Ok(())
    }

    /// Records that the key's last added version has a damaged body, and the CRC that it was written with. Readers then
    /// treat it like a mapped body that was damaged later.
    pub fn mark_body_damaged(&mut self, key: &Key, body_crc: u32, damage: DamageFlag) {
        self.state.unpack(key);
        let newest = self.state.keys.get_mut(key).map(|it| &mut it.newest);
        let Some(KeyVersion::Object(object)) = newest else { return };
        let loaded = object.clone();
        damage.store(true, Ordering::Relaxed);
        let file = BodyFile { contents: object.value.body.clone(), damage };
        object.derived = DerivedData::mapped(body_crc, Arc::new(file));
        let marked = object.clone();
        self.state.update_indexes(Some(&loaded), Some(&marked));
    }

    /// See `ClusterState::use_body_copy`.
    pub fn use_body_copy(&mut self, copy: BodyCopy) {
        self.state.use_body_copy(copy);
    }

    pub fn finish(mut self) -> Result<ClusterState, StateRecordError> {
        let changes = self.state.changes.make_contiguous();
        changes.sort_unstable();
        match changes.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(StateRecordError::DuplicateRevision { revision: pair[0].0 }),
            None => Ok(self.state),
        }
    }
}
