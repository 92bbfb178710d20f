//! The events that oracles (invariant checkers) observe, each with its virtual time and host.
//!
//! Events describe what happened at component boundaries (entries applied, responses returned, watch items delivered,
//! containers started), never an actor's internal state. They are emitted by the simulated cluster and its wrappers;
//! the code under test is unaware of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_protocol::ids::{LeaderEpoch, Revision};
use kactor_protocol::store::{CommitResult, Key, Propose, ProposeError};
use kactor_state::{
    ApplyResult, Change, ClusterState, Command, CommandOutcome, RangeChecksum, StoredObject,
};
use kactor_store::{WatchClosed, WatchItem};

use crate::api_exchange::ApiExchange;
use crate::object_index::ObjectIndex;

/// The prefix of finalizers owned by simulated clients, which emit an event before removing one.
pub const CLIENT_FINALIZER_PREFIX: &str = "held.kactor.dev/";

/// An event with its time and host.
#[derive(Debug, Clone)]
pub struct ObservedEvent {
    pub at: Duration,
    pub host: Arc<str>,
    pub event: SimEvent,
}

#[derive(Debug, Clone)]
pub enum SimEvent {
    /// A control host applied a log entry. Emitted for every entry, in order.
    EntryApplied(Arc<AppliedEntry>),
    /// A control host installed a full state, from its disk at startup or from a snapshot.
    StateInstalled(Arc<InstalledState>),
    /// The host's leader-only actors became active in this leader epoch.
    BecameLeader {
        term: u64,
        leader_epoch: LeaderEpoch,
    },
    /// The host's leader-only actors stopped.
    LostLeadership,
    /// A client started a call to this host's store. Call IDs are unique within a run.
    CallStarted {
        client: u64,
        call: u64,
        op: ClientOp,
    },
    /// A call returned. From now on the client may rely on the result.
    CallReturned {
        call: u64,
        result: ClientResult,
    },
    /// An API client sent a request to this host. Request IDs are unique within a run.
    ApiRequestSent {
        request: u64,
    },
    ApiResponseReceived {
        request: u64,
        exchange: Arc<ApiExchange>,
    },
    /// A watcher started or resumed after revision `after`.
    WatchStarted {
        watcher: u64,
        prefix: Arc<str>,
        after: Revision,
    },
    WatchItemReceived {
        watcher: u64,
        item: WatchItem,
    },
    WatchEnded {
        watcher: u64,
        reason: WatchClosed,
    },
    /// The node's container runtime started a container.
    ContainerStarted {
        node: Arc<str>,
        pod: PodId,
        container: Arc<str>,
        attempt: u32,
    },
    ContainerExited {
        node: Arc<str>,
        pod: PodId,
        container: Arc<str>,
        attempt: u32,
    },
    /// When a container that runs, or is about to start, fails its probes. Without this event it never does.
    ProbesScheduled {
        pod: PodId,
        container: Arc<str>,
        health: HealthSchedule,
    },
    /// The workers that partitions now keep from the larger part of the cluster, where the clients are.
    WorkersCutOff(BTreeSet<String>),
    /// A pod's sandbox was assigned this IP address.
    PodIpAssigned {
        node: Arc<str>,
        pod: PodId,
        address: Arc<str>,
    },
    SandboxRemoved {
        node: Arc<str>,
        pod: PodId,
    },
    /// A simulated client is about to remove one of its own finalizers (`CLIENT_FINALIZER_PREFIX`).
    RemovingFinalizer {
        key: Key,
        finalizer: Arc<str>,
    },
    /// A client requested the eviction of a pod.
    EvictionRequested(Key),
    /// A new cluster was restored from this saved state, intentionally discarding everything after the save. Hosts of
    /// the former cluster are observed again once they join the new one.
    Restored(Arc<ClusterState>),
    HostStarted,
    /// The host lost power, which stopped everything on it, including containers. A control host also emits this when
    /// only its process dies.
    HostCrashed,
    FaultStarted(Arc<str>),
    FaultEnded(Arc<str>),
}

/// Identifies a pod by UID, so a recreated pod with the same name has a different ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub uid: Arc<str>,
    /// `namespace/name`.
    pub name: Arc<str>,
}

/// The health of one container run over time, chosen randomly at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HealthSchedule {
    pub started_up_at: Duration,
    pub ready_at: Duration,
    /// The start and end of the unhealthy period.
    pub unhealthy: Option<(Duration, Duration)>,
}

impl HealthSchedule {
    pub fn is_unhealthy(&self, now: Duration) -> bool {
        self.unhealthy.is_some_and(|(from, until)| (from..until).contains(&now))
    }
}

/// A log entry and its effects.
#[derive(Debug)]
pub struct AppliedEntry {
    pub index: u64,
    /// `None` for an entry without a command (a membership change or a leader's blank entry).
    pub command: Option<Command>,
    pub outcome: Option<CommandOutcome>,
    /// In revision order.
    pub changes: Vec<ObservedChange>,
    /// The checksum of all live objects after the entry.
    pub checksum: RangeChecksum,
}

/// A summary of an installed state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledState {
    pub index: u64,
    pub revision: Revision,
    pub leader_epoch: LeaderEpoch,
    /// Increases each time the cluster is restored from a snapshot.
    pub restore_epoch: u64,
    pub checksum: RangeChecksum,
}

/// A change whose objects are parsed lazily, once for all oracles.
#[derive(Debug)]
pub struct ObservedChange {
    pub change: Arc<Change>,
    before: OnceLock<Value>,
    after: OnceLock<Value>,
}

/// A client's request to the store.
#[derive(Debug, Clone)]
pub enum ClientOp {
    Propose(Arc<Propose>),
    /// A linearizable read of one key.
    Get(Key),
}

/// The result of a client's request.
#[derive(Debug, Clone)]
pub enum ClientResult {
    Committed(CommitResult),
    /// The store reports that nothing changed.
    Rejected(ProposeError),
    /// The outcome is unknown: it may have been committed, or still may be.
    Unknown,
    Found(Option<StoredObject>),
    /// The read failed.
    ReadFailed,
}

/// The cluster's final state, after all faults have ended and it has had time to converge.
#[derive(Debug, Clone, Default)]
pub struct FinalState {
    pub at: Duration,
    /// Control hosts, by name.
    pub hosts: BTreeMap<Arc<str>, FinalHostState>,
    /// All objects in the leader's store.
    pub objects: Vec<StoredObject>,
    /// The nodes whose hosts are running and not partitioned from any other.
    pub nodes_up: BTreeSet<Arc<str>>,
    /// The decrypted bodies of Secrets, which are encrypted in `objects`.
    pub decrypted: BTreeMap<Key, Bytes>,
    /// The Pending pods that the scenario expects.
    pub expected_pending: BTreeSet<Key>,
    pub(crate) parsed: OnceLock<ObjectIndex>,
}

/// A control host's final state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalHostState {
    pub is_up: bool,
    pub applied_index: u64,
    pub revision: Revision,
    pub checksums: BTreeMap<String, RangeChecksum>,
}

impl ObservedEvent {
    pub fn new(at: Duration, host: impl Into<Arc<str>>, event: SimEvent) -> Self {
        Self { at, host: host.into(), event }
    }
}

impl ObservedChange {
    pub fn new(change: Arc<Change>) -> Self {
        Self { change, before: OnceLock::new(), after: OnceLock::new() }
    }

    pub fn key(&self) -> &Key {
        &self.change.key
    }

    pub fn revision(&self) -> Revision {
        self.change.revision
    }

    /// The object before the change, or `Null` if there was none or its body is not JSON (a Secret).
    pub fn before(&self) -> &Value {
        self.before.get_or_init(|| body_of(self.change.previous.as_ref()))
    }

    /// The object after the change, or `Null` if it was deleted.
    pub fn after(&self) -> &Value {
        self.after.get_or_init(|| body_of(self.change.current.as_ref()))
    }

    /// Returns whether the change belongs to this resource, such as `("", "pods")`.
    pub fn is_resource(&self, group: &str, resource: &str) -> bool {
        self.key().resource() == resource && self.key().group() == group
    }
}

/// No oracle reads `managedFields`.
pub(crate) fn body_of(object: Option<&StoredObject>) -> Value {
    object.and_then(|it| parse_without_managed_fields(&it.value.body)).unwrap_or_default()
}

impl AppliedEntry {
    /// Records the effects of `command`. `state` is the state after it.
    pub fn new(command: &Command, result: &ApplyResult, state: &ClusterState) -> Self {
        Self {
            command: Some(command.clone()),
            outcome: Some(result.outcome.clone()),
            changes: result.changes.iter().cloned().map(ObservedChange::new).collect(),
            ..Self::blank(state)
        }
    }

    pub fn blank(state: &ClusterState) -> Self {
        Self {
            index: state.applied_index(),
            command: None,
            outcome: None,
            changes: Vec::new(),
            checksum: state.checksum(),
        }
    }
}

impl InstalledState {
    pub fn new(state: &ClusterState) -> Self {
        Self {
            index: state.applied_index(),
            revision: state.revision(),
            leader_epoch: state.leader_epoch(),
            restore_epoch: state.restore_epoch(),
            checksum: state.checksum(),
        }
    }
}

/// Formats the event as one line for traces and reports, showing only the keys of objects. `timeline/kind.rs`
/// classifies trace lines by their first words, so change both together.
impl fmt::Display for SimEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EntryApplied(entry) => entry.fmt(f),
            Self::StateInstalled(state) => {
                let InstalledState { index, revision, .. } = &**state;
                write!(f, "installed the state at entry {index}, revision {revision}")
            }
            Self::BecameLeader { term, leader_epoch } => {
                write!(f, "became leader in term {term}, leader epoch {leader_epoch}")
            }
            Self::LostLeadership => f.write_str("lost leadership"),
            Self::CallStarted { client, call, op } => {
                write!(f, "client {client} call {call}: {op}")
            }
            Self::CallReturned { call, result } => write!(f, "call {call} returned: {result}"),
            Self::ApiRequestSent { request } => write!(f, "API request {request} is sent"),
            Self::ApiResponseReceived { request, exchange } => {
                write!(f, "API request {request} returned: {}", exchange.summary)
            }
            Self::WatchStarted { watcher, prefix, after } => {
                write!(f, "watcher {watcher} watches {prefix:?} after {after}")
            }
            Self::WatchItemReceived { watcher, item: WatchItem::Change(change) } => {
                let Change { revision, key, .. } = &**change;
                write!(f, "watcher {watcher} received {key} at {revision}")
            }
            Self::WatchItemReceived { watcher, item: WatchItem::Progress(revision) } => {
                write!(f, "watcher {watcher} received progress up to {revision}")
            }
            Self::WatchEnded { watcher, reason } => write!(f, "watcher {watcher} closed: {reason}"),
            Self::ContainerStarted { node, pod, container, attempt } => {
                write!(f, "{node} started {container} of {pod}, attempt {attempt}")
            }
            Self::ContainerExited { node, pod, container, attempt } => {
                write!(f, "{container} of {pod} exited on {node}, attempt {attempt}")
            }
            Self::ProbesScheduled { pod, container, health } => {
                let ready_at = health.ready_at.max(health.started_up_at);
                write!(f, "{container} of {pod} passes its probes from {ready_at:?}")?;
                let mut unhealthy = health.unhealthy.iter();
                unhealthy.try_for_each(|(from, until)| write!(f, ", except {from:?} to {until:?}"))
            }
            Self::WorkersCutOff(workers) => write!(f, "workers that are cut off: {workers:?}"),
            Self::PodIpAssigned { node, pod, address } => {
                write!(f, "{node} assigned the address {address} to {pod}")
            }
            Self::SandboxRemoved { node, pod } => write!(f, "{node} removed the sandbox of {pod}"),
            Self::RemovingFinalizer { key, finalizer } => {
                write!(f, "removes the finalizer {finalizer} from {key}")
            }
            Self::EvictionRequested(pod) => write!(f, "requests the eviction of {pod}"),
            Self::Restored(state) => {
                write!(
                    f,
                    "is restored: restore epoch {}, revision {}",
                    state.restore_epoch(),
                    state.revision()
                )
            }
            Self::HostStarted => f.write_str("starts"),
            Self::HostCrashed => f.write_str("crashes"),
            Self::FaultStarted(description) => write!(f, "fault: {description}"),
            Self::FaultEnded(description) => write!(f, "fault ended: {description}"),
        }
    }
}

impl fmt::Display for AppliedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "applied entry {}", self.index)?;
        match &self.command {
            None => f.write_str(" (blank)")?,
            Some(Command::Transact { proposal, .. }) => {
                if let Some(leader_epoch) = proposal.leader_epoch {
                    write!(f, " of leader epoch {leader_epoch}")?;
                }
                if let Some(CommandOutcome::Rejected(error)) = &self.outcome {
                    return write!(f, ", rejected: {error}");
                }
            }
            Some(Command::BeginLeaderEpoch { leader, .. }) => {
                write!(f, ": replica {leader} starts a leader epoch")?
            }
            Some(Command::Compact { revision, .. }) => write!(f, ": compact to {revision}")?,
            Some(Command::SetFeatureLevel { level, .. }) => write!(f, ": feature level {level}")?,
            Some(Command::BeginRestoreEpoch { .. }) => f.write_str(": new restore epoch")?,
        }
        self.changes.iter().try_for_each(|it| write!(f, "; {it}"))
    }
}

impl fmt::Display for ObservedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Change { revision, key, previous, current, .. } = &*self.change;
        let verb = match (previous, current) {
            (None, _) => "created",
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "removed",
        };
        write!(f, "{key} {verb} at {revision}")
    }
}

impl fmt::Display for ClientOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(key) => write!(f, "get {key}"),
            Self::Propose(proposal) => {
                f.write_str("write")?;
                proposal.writes.iter().try_for_each(|it| write!(f, " {}", it.key()))
            }
        }
    }
}

impl fmt::Display for ClientResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed(it) => write!(f, "committed, revision {}", it.revision),
            Self::Rejected(error) => write!(f, "rejected, {error}"),
            Self::Unknown => f.write_str("outcome unknown"),
            Self::Found(Some(it)) => write!(f, "found at revision {}", it.modified),
            Self::Found(None) => f.write_str("not found"),
            Self::ReadFailed => f.write_str("read failed"),
        }
    }
}

impl fmt::Display for PodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pod {} ({})", self.name, self.uid)
    }
}
