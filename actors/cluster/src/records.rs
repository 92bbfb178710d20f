//! Reads host and join token records from the store and runs the transactions that change them.
//!
//! Every write is conditional on the revisions that it was based on, so two join handlers never assign the same replica
//! ID and a single-use token never admits two hosts. Conflicts are retried a bounded number of times. A record in a
//! newer format is never overwritten: operations on it fail with an error that names the required kactor version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision, TraceId, Uid};
use kactor_protocol::store::{
    CommitResult, Guard, Key, KeyError, Precondition, Propose, ProposeError, Retry, StoreValue,
    Write,
};
use kactor_protocol::time::Deadline;
use kactor_protocol::{HostId, Timestamp};
use kactor_store::{MirrorEvent, MirrorWatch, ReadError, Store, StoredObject};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::host::{FIRST_REPLICA, GROUP, HostRecord, HostRole, Hosts, KeyHash};
use crate::hosts_actor::HostInfo;
use crate::join_policy::{JoinGrant, JoinRejection, JoinState, JoiningHost, decide_join};
use crate::maintenance::{Maintenance, MaintenanceCache};
use crate::old_cluster::{PromotedWorkers, RemovedHosts};
use crate::origin::ClusterOrigin;
use crate::split_brain::SplitBrain;
use crate::token::{NEVER, Token, TokenRecord, TokenRole, token_limits};
use crate::unreadable::UnreadableError;

pub mod departed;
pub mod layer_holders;
mod roles;
pub(crate) mod tolerance;

/// Maximum number of hosts or tokens in one range read.
const RANGE_LIMIT: usize = 10_000;
/// Maximum number of stored tokens.
const TOKENS_MAX: usize = 1000;
/// Maximum number of attempts when a write conflicts.
const ATTEMPTS_MAX: u32 = 16;
/// Format version of these records, stored in `storage_version`.
const FORMAT: u16 = 1;

/// Hosts whose records this version cannot read, with the reason. No decisions are made about them.
pub type UnreadableHosts = BTreeMap<HostId, UnreadableError>;

/// An error from reading or changing host or token records.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(transparent)]
    Rejected(#[from] JoinRejection),
    #[error("failed to read cluster state: {0}")]
    Read(#[from] ReadError),
    #[error("failed to write cluster state: {0}")]
    Write(#[from] ProposeError),
    #[error("invalid name: {0}")]
    Key(#[from] KeyError),
    #[error("{message}")]
    Invalid { message: String },
    #[error(transparent)]
    Unreadable(#[from] UnreadableError),
    #[error("too many conflicting updates; try again")]
    Contended,
}

/// A record with its UID and revision.
#[derive(Debug, Clone, PartialEq, Eq)]
struct VersionedRecord<T> {
    record: T,
    uid: Uid,
    revision: Revision,
}

/// The next replica ID to assign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NextReplica {
    pub next: u64,
}

/// The minimum feature level that a host needs to join. Absent until first set. Its store key is named `level-bar`. A
/// feature level is a version number for the contents of the Raft log, like etcd's cluster version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MinHostLevel {
    pub level: u32,
}

/// The minimum feature level for joining, with the precondition that makes a write fail if that level has changed.
struct MinLevelWithPrecondition {
    level: u32,
    precondition: Guard,
}

/// Access to one cluster's host and token records.
#[derive(Clone)]
pub struct ClusterRecords {
    store: Store,
    /// The cluster ID.
    cluster: String,
    /// Updated incrementally, because it has many readers and there may be thousands of hosts.
    cache: Arc<Mutex<HostCache>>,
    split_brain: SplitBrain,
    promoted_workers: PromotedWorkers,
    maintenance: MaintenanceCache,
}

/// Cached host records.
struct HostCache {
    mirror: MirrorWatch,
    hosts: Arc<Hosts>,
    unreadable: Arc<UnreadableHosts>,
}

impl ClusterRecords {
    pub fn new(store: Store, cluster: String) -> Self {
        let mirror = MirrorWatch::new(&HostRecord::prefix());
        let cache = HostCache { mirror, hosts: Arc::default(), unreadable: Arc::default() };
        let cache = Arc::new(Mutex::new(cache));
        Self {
            store,
            cluster,
            cache,
            split_brain: SplitBrain::default(),
            promoted_workers: PromotedWorkers::default(),
            maintenance: MaintenanceCache::default(),
        }
    }

    /// Connects the flag that makes the store reject writes during a split brain.
    pub fn with_write_fence(self, fence: Arc<AtomicBool>) -> Self {
        Self { split_brain: SplitBrain::new(fence), ..self }
    }

    /// Whether another cluster has the same keys and claims the same hosts.
    pub fn split_brain(&self) -> &SplitBrain {
        &self.split_brain
    }

    pub fn promoted_workers(&self) -> &PromotedWorkers {
        &self.promoted_workers
    }

    /// Says for each control host that has a Node whether it is about to go down.
    pub fn maintenance(&self) -> BTreeMap<HostId, Maintenance> {
        let hosts = self.hosts();
        let control_hosts = hosts.iter().filter(|(_, it)| it.is_control()).map(|(host, _)| host);
        self.maintenance.read(&self.store, control_hosts)
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns all hosts as known to this replica. For an unreadable record this holds a best-effort parse or the last
    /// readable version, so that peer connections and listings keep working. Callers that make decisions must also
    /// check `unreadable_hosts`.
    pub fn hosts(&self) -> Arc<Hosts> {
        self.refresh_cache().0
    }

    /// Returns the hosts whose records this version cannot read.
    pub fn unreadable_hosts(&self) -> Arc<UnreadableHosts> {
        self.refresh_cache().1
    }

    fn refresh_cache(&self) -> (Arc<Hosts>, Arc<UnreadableHosts>) {
        let mut cache = self.cache.lock();
        let HostCache { mirror, hosts, unreadable } = &mut *cache;
        mirror.drain(&self.store, |event| match event {
            MirrorEvent::Reset => (*hosts, *unreadable) = Default::default(),
            MirrorEvent::Put(stored) => {
                if let Ok(host) = HostId::new(stored.key.name()) {
                    cache_host(host, stored, Arc::make_mut(hosts), Arc::make_mut(unreadable));
                }
            }
            MirrorEvent::Delete(key) => {
                if let Ok(host) = HostId::new(key.name()) {
                    Arc::make_mut(hosts).remove(&host);
                    Arc::make_mut(unreadable).remove(&host);
                }
            }
        });
        (hosts.clone(), unreadable.clone())
    }

    /// Returns the current record, or `None` if it is missing or unreadable.
    pub fn host(&self, host: &HostId) -> Option<HostRecord> {
        self.find_host(host).ok().flatten()
    }

    /// Returns the current record. If it is unreadable, the error names the required kactor version.
    pub fn find_host(&self, host: &HostId) -> Result<Option<HostRecord>, RecordError> {
        Ok(self.find::<HostRecord>(&HostRecord::key(host)?)?.map(|it| it.record))
    }

    /// Returns the minimum feature level that a host needs to join.
    pub fn min_host_level(&self) -> u32 {
        let min_level =
            min_host_level_key().ok().and_then(|it| self.find::<MinHostLevel>(&it).ok()?);
        min_level.map_or(0, |it| it.record.level)
    }

    /// Sets the minimum feature level for joining. `epoch` is the leader's fencing token. Writes of host records are
    /// conditional on this level, so no host below the new level can be added once this commits.
    pub async fn set_min_host_level(
        &self,
        level: u32,
        epoch: LeaderEpoch,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        let key = min_host_level_key()?;
        let existing = self.find::<MinHostLevel>(&key)?;
        let write = self.put(key, existing.as_ref(), &MinHostLevel { level });
        self.commit(Some(epoch), Vec::new(), vec![write], deadline).await?;
        Ok(())
    }

    fn min_level_with_precondition(&self) -> Result<MinLevelWithPrecondition, RecordError> {
        let key = min_host_level_key()?;
        let existing = self.find::<MinHostLevel>(&key)?;
        let level = existing.as_ref().map_or(0, |it| it.record.level);
        let level = level.max(self.store.shared_state().read().feature_level());
        let level_precondition = match existing {
            Some(it) => Guard::Revision { key, revision: it.revision },
            None => Guard::Absent { key },
        };
        Ok(MinLevelWithPrecondition { level, precondition: level_precondition })
    }

    /// Returns all tokens with their IDs.
    pub fn tokens(&self) -> Vec<(String, TokenRecord)> {
        let tokens = self.list::<TokenRecord>(&TokenRecord::prefix());
        tokens.into_iter().map(|(key, record)| (key.name().to_owned(), record)).collect()
    }

    /// Returns the token with this ID, as known to this replica.
    pub fn token(&self, id: &str) -> Option<TokenRecord> {
        Some(self.find::<TokenRecord>(&TokenRecord::key(id).ok()?).ok()??.record)
    }

    fn list<T: DeserializeOwned>(&self, prefix: &str) -> Vec<(Key, T)> {
        let Ok(page) = self.store.range(prefix, None, RANGE_LIMIT, None) else { return Vec::new() };
        let read = |it: StoredObject| Some((it.key.clone(), decode_record::<T>(&it).ok()?));
        page.items.into_iter().filter_map(read).collect()
    }

    fn find<T: DeserializeOwned>(
        &self,
        key: &Key,
    ) -> Result<Option<VersionedRecord<T>>, UnreadableError> {
        let Some(stored) = self.store.get(key) else { return Ok(None) };
        let record = decode_record(&stored)?;
        Ok(Some(VersionedRecord { record, uid: stored.value.uid, revision: stored.modified }))
    }

    /// Creates a token and stores the hash of its secret. `request` has its role, lifetime and number of uses.
    pub async fn create_token(
        &self,
        ca: KeyHash,
        request: (TokenRole, Duration, u32),
        deadline: Deadline,
    ) -> Result<Token, RecordError> {
        let invalid = |message: String| Err(RecordError::Invalid { message });
        let env = self.store.env();
        let now = env.wall();
        let (expires_at, uses_max) = token_limits(request, now)
            .map_err(|it| RecordError::Invalid { message: it.to_string() })?;
        if self.tokens().len() >= TOKENS_MAX {
            return invalid(format!(
                "the limit of {TOKENS_MAX} tokens is reached; tokens are deleted one day after they expire"
            ));
        }
        let token = Token::generate(env, ca);
        let record = TokenRecord {
            secret_hash: token.secret_hash(),
            role: request.0,
            created_at: now,
            expires_at,
            uses_max,
            used_by: Vec::new(),
            revoked: false,
        };
        let write = self.put(TokenRecord::key(&token.id)?, None, &record);
        let writes = vec![with_expiry(write, record.retained_until())];
        self.commit(None, Vec::new(), writes, deadline).await?;
        Ok(token)
    }

    /// Revokes a token. Returns `false` if it does not exist.
    pub async fn revoke_token(&self, id: &str, deadline: Deadline) -> Result<bool, RecordError> {
        let key = TokenRecord::key(id)?;
        for _ in 0..ATTEMPTS_MAX {
            self.store.read_index(deadline).await?;
            let Some(existing) = self.find::<TokenRecord>(&key)? else { return Ok(false) };
            let record = existing.record.to_revoked(self.store.env().wall());
            let write = self.put(key.clone(), Some(&existing), &record);
            let write = with_expiry(write, record.retained_until());
            if self.try_commit(Vec::new(), vec![write], deadline).await?.is_some() {
                return Ok(true);
            }
        }
        Err(RecordError::Contended)
    }

    /// Adds a host if `decide_join` accepts it. Its record, replica ID and token use are written in one transaction.
    pub async fn join(
        &self,
        joining_host: &JoiningHost,
        token_id: &str,
        voters: &BTreeSet<ReplicaId>,
        deadline: Deadline,
    ) -> Result<HostRecord, RecordError> {
        let token_key = TokenRecord::key(token_id)?;
        let host_key = HostRecord::key(&joining_host.host)?;
        let next_key = next_replica_key()?;
        for _ in 0..ATTEMPTS_MAX {
            self.store.read_index(deadline).await?;
            let token = self.find::<TokenRecord>(&token_key)?;
            let host = self.find::<HostRecord>(&host_key)?;
            let next = self.find::<NextReplica>(&next_key)?;
            let min_level = self.min_level_with_precondition()?;
            let state = JoinState {
                token: token.as_ref().map(|it| &it.record),
                hosts: &self.hosts(),
                voters,
                feature_level: min_level.level,
                cluster: &self.cluster,
                next_replica: next_replica_id(next.as_ref()),
            };
            let JoinGrant { record, token: updated_token } =
                decide_join(joining_host, state, self.store.env().wall())?;
            let mut writes = vec![
                with_expiry(
                    self.put(token_key.clone(), token.as_ref(), &updated_token),
                    updated_token.retained_until(),
                ),
                self.put(host_key.clone(), host.as_ref(), &record),
            ];
            // Always written, so that concurrent joins of control hosts conflict on this key.
            let next_id = state.next_replica.0 + u64::from(record.replica.is_some());
            writes.push(self.put(next_key.clone(), next.as_ref(), &NextReplica { next: next_id }));
            if self.try_commit(vec![min_level.precondition], writes, deadline).await?.is_some() {
                return Ok(record);
            }
        }
        Err(RecordError::Contended)
    }

    /// Returns the role that [`Self::join`] would grant now, or its error. Writes nothing.
    pub async fn preview_join(
        &self,
        joining_host: &JoiningHost,
        token_id: &str,
        voters: &BTreeSet<ReplicaId>,
        deadline: Deadline,
    ) -> Result<HostRole, RecordError> {
        self.store.read_index(deadline).await?;
        let token = self.find::<TokenRecord>(&TokenRecord::key(token_id)?)?;
        let state = JoinState {
            token: token.as_ref().map(|it| &it.record),
            hosts: &self.hosts_after_making_room(joining_host),
            voters,
            feature_level: self.min_level_with_precondition()?.level,
            cluster: &self.cluster,
            next_replica: next_replica_id(None), // The ID does not affect the decision.
        };
        Ok(decide_join(joining_host, state, self.store.env().wall())?.record.role)
    }

    /// Returns the record of the last restore or recovery, or `None` if there was none.
    pub fn origin(&self) -> Result<Option<ClusterOrigin>, RecordError> {
        Ok(self.find::<ClusterOrigin>(&ClusterOrigin::key()?)?.map(|it| it.record))
    }

    /// Readmits a control host from before a restore or recovery. It gets a new replica ID, because the data on its
    /// disk belongs to a different log.
    pub async fn readmit(
        &self,
        host: &HostId,
        info: &HostInfo,
        deadline: Deadline,
    ) -> Result<ReplicaId, RecordError> {
        let host_key = HostRecord::key(host)?;
        let next_key = next_replica_key()?;
        for _ in 0..ATTEMPTS_MAX {
            self.store.read_index(deadline).await?;
            let Some(existing) = self.find::<HostRecord>(&host_key)? else {
                return Err(RecordError::Invalid {
                    message: format!("{host} is not a member of this cluster"),
                });
            };
            let next = self.find::<NextReplica>(&next_key)?;
            let replica = next_replica_id(next.as_ref());
            let min_level = self.min_level_with_precondition()?;
            if info.feature_level < min_level.level {
                let (cluster, ours, version) =
                    (min_level.level, info.feature_level, info.version.clone());
                return Err(JoinRejection::TooOld { cluster, ours, version }.into());
            }
            let mut record = existing.record.clone();
            info.write_to(&mut record);
            if record.cluster != self.cluster {
                record.next_role = None; // The change was asked of the cluster from before the restore.
            }
            (record.replica, record.cluster) = (Some(replica), self.cluster.clone());
            let next_counter = NextReplica { next: replica.0 + 1 };
            let writes = vec![
                self.put(host_key.clone(), Some(&existing), &record),
                self.put(next_key.clone(), next.as_ref(), &next_counter),
            ];
            if self.try_commit(vec![min_level.precondition], writes, deadline).await?.is_some() {
                return Ok(replica);
            }
        }
        Err(RecordError::Contended)
    }

    /// Updates a host's record if `change` modifies it. A missing record is an error unless `initial_record` supplies
    /// one (for the first host). A downgrade below the minimum host level is rejected. `change` must be idempotent.
    pub async fn update_host(
        &self,
        host: &HostId,
        change: impl Fn(&mut HostRecord),
        initial_record: Option<HostRecord>,
        deadline: Deadline,
    ) -> Result<HostRecord, RecordError> {
        let key = HostRecord::key(host)?;
        for _ in 0..ATTEMPTS_MAX {
            let existing = self.find::<HostRecord>(&key)?;
            let mut record = match (&existing, &initial_record) {
                (Some(existing), _) => existing.record.clone(),
                (None, Some(initial_record)) => initial_record.clone(),
                (None, None) => {
                    let message = format!("{host} is not a member of this cluster");
                    return Err(RecordError::Invalid { message });
                }
            };
            change(&mut record);
            if existing.as_ref().is_some_and(|it| it.record == record) {
                return Ok(record);
            }
            let min_level = self.min_level_with_precondition()?;
            let is_downgrade =
                existing.as_ref().is_none_or(|it| record.feature_level < it.record.feature_level);
            if is_downgrade && record.feature_level < min_level.level {
                let (cluster, ours, version) =
                    (min_level.level, record.feature_level, record.version);
                return Err(JoinRejection::TooOld { cluster, ours, version }.into());
            }
            let write = self.put(key.clone(), existing.as_ref(), &record);
            if self
                .try_commit_repeatable(vec![min_level.precondition], vec![write], deadline)
                .await?
            {
                return Ok(record);
            }
            self.store.read_index(deadline).await?;
        }
        Err(RecordError::Contended)
    }

    /// Marks a host as leaving; the leader then removes it in steps. The last control host cannot leave.
    pub async fn leave(&self, host: &HostId, deadline: Deadline) -> Result<(), RecordError> {
        self.store.read_index(deadline).await?;
        let hosts = self.hosts();
        let others =
            hosts.iter().filter(|(name, it)| *name != host && it.stays_control_of(&self.cluster));
        let is_control = |it: &HostRecord| it.is_control_of(&self.cluster) && !it.leaving;
        if hosts.get(host).is_some_and(is_control) && others.count() == 0 {
            let message = format!(
                "{host} is the only control host and cannot leave; `kactor down --purge` deletes the cluster \
                 and its volumes"
            );
            return Err(RecordError::Invalid { message });
        }
        // This only keeps `kactor status` from reporting the host, so it must not prevent the removal.
        if let Err(error) = self.record_removal(host, deadline).await {
            tracing::warn!(%host, %error, "failed to record the removal of a host");
        }
        match self.update_host(host, |it| it.leaving = true, None, deadline).await {
            // The leader has acted on a write whose reply was lost.
            Err(RecordError::Invalid { .. })
                if hosts.contains_key(host) && self.find_host(host)?.is_none() =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Remembers a member of a restored or recovered cluster, unless it may still run the cluster from before.
    async fn record_removal(&self, host: &HostId, deadline: Deadline) -> Result<(), RecordError> {
        let Some(record) = self.find_host(host)? else { return Ok(()) };
        let is_promoted = self.promoted_workers.list(self.store.env().monotonic()).contains(host);
        if self.origin()?.is_none() || record.is_former(&self.cluster) || is_promoted {
            return Ok(());
        }
        let key = RemovedHosts::key()?;
        for _ in 0..ATTEMPTS_MAX {
            let existing = self.find::<RemovedHosts>(&key)?;
            let stored = existing.as_ref().map(|it| it.record.clone());
            let mut removed = RemovedHosts::of_cluster(stored, &self.cluster);
            removed.add(record.key_hash);
            let write = self.put(key.clone(), existing.as_ref(), &removed);
            if self.try_commit(Vec::new(), vec![write], deadline).await?.is_some() {
                return Ok(());
            }
            self.store.read_index(deadline).await?;
        }
        Err(RecordError::Contended)
    }

    /// Returns the keys of the last members that were removed since the cluster was restored or recovered.
    pub fn removed_keys(&self) -> Result<Vec<KeyHash>, RecordError> {
        let stored = self.find::<RemovedHosts>(&RemovedHosts::key()?)?.map(|it| it.record);
        Ok(RemovedHosts::of_cluster(stored, &self.cluster).keys)
    }

    /// Deletes the record of a host that left. `epoch` is the leader's fencing token.
    pub async fn delete_host(
        &self,
        host: &HostId,
        epoch: LeaderEpoch,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        let key = HostRecord::key(host)?;
        let Some(existing) = self.find::<HostRecord>(&key)? else { return Ok(()) };
        let precondition = Precondition::UidAndRevision(existing.uid, existing.revision);
        let writes = vec![Write::Delete { key, precondition }];
        self.commit(Some(epoch), Vec::new(), writes, deadline).await?;
        Ok(())
    }

    /// Reads another crate's record, as known to this replica. A missing record is the default.
    pub fn read_record<T: DeserializeOwned + Default>(&self, key: &Key) -> Result<T, RecordError> {
        Ok(self.find::<T>(key)?.map(|it| it.record).unwrap_or_default())
    }

    /// Writes such a record if `change` modifies it.
    pub async fn update_record<T: Serialize + DeserializeOwned + Default + Clone + PartialEq>(
        &self,
        key: Key,
        change: impl Fn(T) -> T,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        for _ in 0..ATTEMPTS_MAX {
            self.store.read_index(deadline).await?;
            let existing = self.find::<T>(&key)?;
            let old = existing.as_ref().map(|it| it.record.clone()).unwrap_or_default();
            let new = change(old.clone());
            if new == old {
                return Ok(());
            }
            let write = self.put(key.clone(), existing.as_ref(), &new);
            if self.try_commit(Vec::new(), vec![write], deadline).await?.is_some() {
                self.store.read_index(deadline).await?; // So that `read_record` sees the write.
                return Ok(());
            }
        }
        Err(RecordError::Contended)
    }

    fn put<T: Serialize>(
        &self,
        key: Key,
        existing: Option<&VersionedRecord<T>>,
        record: &T,
    ) -> Write {
        let (uid, precondition) = match existing {
            Some(it) => (it.uid.clone(), Precondition::UidAndRevision(it.uid.clone(), it.revision)),
            None => (self.store.env().random_uuid().into(), Precondition::Absent),
        };
        let body = serde_json::to_vec(record).expect("records always serialize to JSON");
        let value = StoreValue { storage_version: FORMAT, flags: 0, uid, body: Bytes::from(body) };
        Write::Put { key, precondition, value, expires_at: None }
    }

    async fn commit(
        &self,
        epoch: Option<LeaderEpoch>,
        preconditions: Vec<Guard>,
        writes: Vec<Write>,
        deadline: Deadline,
    ) -> Result<CommitResult, ProposeError> {
        let propose =
            Propose { leader_epoch: epoch, guards: preconditions, writes, trace: TraceId::NONE };
        self.store.propose(propose, deadline).await
    }

    /// Returns `None` on a conflict; the caller should reread and retry.
    async fn try_commit(
        &self,
        preconditions: Vec<Guard>,
        writes: Vec<Write>,
        deadline: Deadline,
    ) -> Result<Option<CommitResult>, ProposeError> {
        match self.commit(None, preconditions, writes, deadline).await {
            Ok(committed) => Ok(Some(committed)),
            Err(error) if error.outcome_is_unknown() => Err(error),
            Err(error) if error.retry() == Retry::AfterReread => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like `try_commit`, for a caller that sees in the state whether its write is there. So it also reads again if the
    /// reply is lost, as it can be when the write makes the leader step down. Returns whether the write is committed.
    async fn try_commit_repeatable(
        &self,
        preconditions: Vec<Guard>,
        writes: Vec<Write>,
        deadline: Deadline,
    ) -> Result<bool, ProposeError> {
        match self.try_commit(preconditions, writes, deadline).await {
            Err(ProposeError::Timeout) if !deadline.is_past(self.store.env().monotonic()) => {
                Ok(false)
            }
            result => result.map(|it| it.is_some()),
        }
    }
}

/// Decodes a record if its format is supported.
fn decode_record<T: DeserializeOwned>(stored: &StoredObject) -> Result<T, UnreadableError> {
    let (body, format) = (&stored.value.body, stored.value.storage_version);
    let subject = || format!("record {}", stored.key);
    if stored.verify_body().is_err() {
        return Err(UnreadableError::damaged(subject()));
    }
    if format > FORMAT {
        return Err(UnreadableError::newer_format(subject(), (format.into(), FORMAT.into()), body));
    }
    serde_json::from_slice(body).map_err(|it| UnreadableError::unparsable(subject(), &it, body))
}

fn cache_host(
    host: HostId,
    stored: &StoredObject,
    hosts: &mut Hosts,
    unreadable: &mut UnreadableHosts,
) {
    match decode_record(stored) {
        Ok(record) => {
            unreadable.remove(&host);
            hosts.insert(host, record);
        }
        Err(error) => {
            tracing::warn!(%host, %error, "cannot read host record; leaving the host unchanged");
            if let Ok(record) = serde_json::from_slice(&stored.value.body) {
                hosts.insert(host.clone(), record);
            }
            unreadable.insert(host, error);
        }
    }
}

fn min_host_level_key() -> Result<Key, KeyError> {
    // `level-bar` is the stored name of the minimum feature level for joining.
    Key::new(GROUP, "counters", "", "level-bar")
}

fn next_replica_key() -> Result<Key, KeyError> {
    Key::new(GROUP, "counters", "", "replica")
}

fn next_replica_id(existing: Option<&VersionedRecord<NextReplica>>) -> ReplicaId {
    ReplicaId(existing.map_or(FIRST_REPLICA.0 + 1, |it| it.record.next))
}

fn with_expiry(write: Write, expires_at: Timestamp) -> Write {
    match write {
        Write::Put { key, precondition, value, .. } if expires_at < NEVER => {
            Write::Put { key, precondition, value, expires_at: Some(expires_at) }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests;
