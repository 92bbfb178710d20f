//! What oracles see of a run: one event after the other, each with its virtual time and its host.
//!
//! Events say what happened at the seams (what was applied, told, watched, started), never what an actor thinks of
//! itself. They are made by the simulated cluster and by wrappers around the seams; the code under test knows of none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{Reign, Revision};
use kactor_protocol::store::{Committed, Key, Propose, ProposeError};
use kactor_state::{Applied, Change, ClusterState, Command, Outcome, RangeSum, Stored};
use kactor_store::{WatchClosed, WatchItem};
use serde_json::Value;

use crate::oracles::duties::Objects;

/// Finalizers that begin so belong to simulated clients, which say when they take one off.
pub const HELD: &str = "held.kactor.dev/";

/// One event.
#[derive(Debug, Clone)]
pub struct Seen {
    pub at: Duration,
    pub host: Arc<str>,
    pub event: SimEvent,
}

#[derive(Debug, Clone)]
pub enum SimEvent {
    /// A control host applied an entry of the log to its state. All entries of a host's life, in order.
    Applied(Arc<AppliedEntry>),
    /// A control host's state was put there as a whole: read from its disk at a start, or from a snapshot.
    Installed(Arc<InstalledState>),
    /// From now on the host's leader actors act, with this reign.
    Leads {
        term: u64,
        reign: Reign,
    },
    /// The host's leader actors act no more.
    Deposed,
    /// A client began a call on this host's store. Calls are numbered through the run.
    Called {
        client: u64,
        call: u64,
        op: ClientOp,
    },
    /// What the client was told, after which it may rely on it.
    Returned {
        call: u64,
        told: Told,
    },
    /// A watcher began, or began again, behind revision `after`.
    Watching {
        watcher: u64,
        prefix: Arc<str>,
        after: Revision,
    },
    Watched {
        watcher: u64,
        item: WatchItem,
    },
    WatchEnded {
        watcher: u64,
        why: WatchClosed,
    },
    /// A container runs from now on, as the node's container runtime has it.
    ContainerStarted {
        node: Arc<str>,
        pod: PodId,
        container: Arc<str>,
        attempt: u32,
    },
    ContainerEnded {
        node: Arc<str>,
        pod: PodId,
        container: Arc<str>,
        attempt: u32,
    },
    /// A pod's sandbox has this address from now on.
    SandboxAddress {
        node: Arc<str>,
        pod: PodId,
        address: Arc<str>,
    },
    SandboxGone {
        node: Arc<str>,
        pod: PodId,
    },
    /// A simulated client is about to take one of its own finalizers (`HELD`) off an object.
    Releases {
        key: Key,
        finalizer: Arc<str>,
    },
    /// Somebody asks for the eviction of a pod.
    Evicts(Key),
    /// Somebody made a cluster of a saved state, which is this one: what came after the save is given up knowingly. Hosts of the
    /// former cluster are seen again once they have joined the new one.
    Restored(Arc<ClusterState>),
    HostStarted,
    /// The power of the host went: nothing of it runs any more, no container either.
    HostCrashed,
    FaultBegan(Arc<str>),
    FaultEnded(Arc<str>),
}

/// One life of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub uid: Arc<str>,
    /// `namespace/name`.
    pub name: Arc<str>,
}

/// An entry of the log and what it did.
#[derive(Debug)]
pub struct AppliedEntry {
    pub index: u64,
    /// `None`: it held no command (a membership, a leader's blank).
    pub command: Option<Command>,
    pub outcome: Option<Outcome>,
    /// In order of their revisions.
    pub changes: Vec<SeenChange>,
    /// Over all live objects, after it.
    pub sum: RangeSum,
}

/// A state that took the place of another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledState {
    pub index: u64,
    pub revision: Revision,
    pub reign: Reign,
    pub epoch: u64,
    pub sum: RangeSum,
}

/// A change, with its objects read at most once for all oracles.
#[derive(Debug)]
pub struct SeenChange {
    pub change: Arc<Change>,
    before: OnceLock<Value>,
    after: OnceLock<Value>,
}

/// What a client asked of a store.
#[derive(Debug, Clone)]
pub enum ClientOp {
    Propose(Arc<Propose>),
    /// A linearizable read of one key.
    Get(Key),
}

/// What a client was told.
#[derive(Debug, Clone)]
pub enum Told {
    Committed(Committed),
    /// Nothing was changed, says the store.
    Refused(ProposeError),
    /// It may have been committed, or may still be.
    Unknown,
    Found(Option<Stored>),
    /// A read that could not be made.
    NotRead,
}

/// The cluster as it is at the end, when faults have ended and it had its time to converge.
#[derive(Debug, Clone, Default)]
pub struct Picture {
    pub at: Duration,
    /// Control hosts, by name.
    pub hosts: BTreeMap<Arc<str>, HostPicture>,
    /// The objects, as the leader has them.
    pub objects: Vec<Stored>,
    /// Nodes whose hosts run and are cut off from nobody.
    pub nodes_up: BTreeSet<Arc<str>>,
    /// The bodies of Secrets, which are encrypted in `objects`.
    pub opened: BTreeMap<Key, Bytes>,
    pub(crate) read: OnceLock<Objects>,
}

/// A control host at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPicture {
    pub is_up: bool,
    pub index: u64,
    pub revision: Revision,
    pub sums: BTreeMap<String, RangeSum>,
}

impl Seen {
    pub fn new(at: Duration, host: impl Into<Arc<str>>, event: SimEvent) -> Self {
        Self { at, host: host.into(), event }
    }
}

impl SeenChange {
    pub fn new(change: Arc<Change>) -> Self {
        Self { change, before: OnceLock::new(), after: OnceLock::new() }
    }

    pub fn key(&self) -> &Key {
        &self.change.key
    }

    pub fn revision(&self) -> Revision {
        self.change.revision
    }

    /// The object before the change; `Null` when there was none, or its body is no JSON (a Secret).
    pub fn before(&self) -> &Value {
        self.before.get_or_init(|| body_of(self.change.previous.as_ref()))
    }

    /// The object after it; `Null` when it was removed.
    pub fn after(&self) -> &Value {
        self.after.get_or_init(|| body_of(self.change.current.as_ref()))
    }

    /// Whether the change is of an object of this resource, such as `("", "pods")`.
    pub fn is_of(&self, group: &str, resource: &str) -> bool {
        self.key().resource() == resource && self.key().group() == group
    }
}

fn body_of(object: Option<&Stored>) -> Value {
    object.and_then(|it| serde_json::from_slice(&it.value.body).ok()).unwrap_or_default()
}

impl AppliedEntry {
    /// What `command` did, and `state` after it.
    pub fn new(command: &Command, applied: &Applied, state: &ClusterState) -> Self {
        Self {
            command: Some(command.clone()),
            outcome: Some(applied.outcome.clone()),
            changes: applied.changes.iter().cloned().map(SeenChange::new).collect(),
            ..Self::blank(state)
        }
    }

    pub fn blank(state: &ClusterState) -> Self {
        Self {
            index: state.applied_index(),
            command: None,
            outcome: None,
            changes: Vec::new(),
            sum: state.checksum(),
        }
    }
}

impl InstalledState {
    pub fn of(state: &ClusterState) -> Self {
        Self {
            index: state.applied_index(),
            revision: state.revision(),
            reign: state.reign(),
            epoch: state.epoch(),
            sum: state.checksum(),
        }
    }
}

/// One line, for traces and reports; of objects only their keys.
impl fmt::Display for SimEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied(entry) => entry.fmt(f),
            Self::Installed(state) => {
                let InstalledState { index, revision, .. } = &**state;
                write!(f, "has a state of entry {index}, revision {revision}")
            }
            Self::Leads { term, reign } => write!(f, "leads with reign {reign} in term {term}"),
            Self::Deposed => f.write_str("leads no more"),
            Self::Called { client, call, op } => write!(f, "client {client} call {call}: {op}"),
            Self::Returned { call, told } => write!(f, "call {call} was told: {told}"),
            Self::Watching { watcher, prefix, after } => {
                write!(f, "watcher {watcher} watches {prefix:?} behind {after}")
            }
            Self::Watched { watcher, item: WatchItem::Change(change) } => {
                let Change { revision, key, .. } = &**change;
                write!(f, "watcher {watcher} was told {key} at {revision}")
            }
            Self::Watched { watcher, item: WatchItem::Progress(revision) } => {
                write!(f, "watcher {watcher} was told that nothing is left up to {revision}")
            }
            Self::WatchEnded { watcher, why } => write!(f, "watcher {watcher} ended: {why}"),
            Self::ContainerStarted { node, pod, container, attempt } => {
                write!(f, "{node} started {container} of {pod}, attempt {attempt}")
            }
            Self::ContainerEnded { node, pod, container, attempt } => {
                write!(f, "{node} saw {container} of {pod} end, attempt {attempt}")
            }
            Self::SandboxAddress { node, pod, address } => {
                write!(f, "{node} gave {pod} the address {address}")
            }
            Self::SandboxGone { node, pod } => write!(f, "{node} removed the sandbox of {pod}"),
            Self::Releases { key, finalizer } => write!(f, "takes {finalizer} off {key}"),
            Self::Evicts(pod) => write!(f, "asks for the eviction of {pod}"),
            Self::Restored(state) => {
                write!(f, "is restored: epoch {}, revision {}", state.epoch(), state.revision())
            }
            Self::HostStarted => f.write_str("starts"),
            Self::HostCrashed => f.write_str("crashes"),
            Self::FaultBegan(what) => write!(f, "fault: {what}"),
            Self::FaultEnded(what) => write!(f, "fault over: {what}"),
        }
    }
}

impl fmt::Display for AppliedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "applied entry {}", self.index)?;
        match &self.command {
            None => f.write_str(" (blank)")?,
            Some(Command::Transact { propose, .. }) => {
                if let Some(reign) = propose.reign {
                    write!(f, " of reign {reign}")?;
                }
                if let Some(Outcome::Refused(error)) = &self.outcome {
                    return write!(f, ", refused: {error}");
                }
            }
            Some(Command::BeginReign { leader, .. }) => write!(f, ": replica {leader} reigns")?,
            Some(Command::Compact { revision, .. }) => write!(f, ": compact to {revision}")?,
            Some(Command::SetFeatureLevel { level, .. }) => write!(f, ": feature level {level}")?,
            Some(Command::BeginEpoch { .. }) => f.write_str(": a new epoch")?,
        }
        self.changes.iter().try_for_each(|it| write!(f, "; {it}"))
    }
}

impl fmt::Display for SeenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Change { revision, key, previous, current } = &*self.change;
        let what = match (previous, current) {
            (None, _) => "created",
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "removed",
        };
        write!(f, "{key} {what} at {revision}")
    }
}

impl fmt::Display for ClientOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(key) => write!(f, "get {key}"),
            Self::Propose(propose) => {
                f.write_str("write")?;
                propose.writes.iter().try_for_each(|it| write!(f, " {}", it.key()))
            }
        }
    }
}

impl fmt::Display for Told {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed(it) => write!(f, "committed, revision {}", it.revision),
            Self::Refused(error) => write!(f, "refused, {error}"),
            Self::Unknown => f.write_str("its fate is unknown"),
            Self::Found(Some(it)) => write!(f, "found at revision {}", it.modified),
            Self::Found(None) => f.write_str("not there"),
            Self::NotRead => f.write_str("it could not be read"),
        }
    }
}

impl fmt::Display for PodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pod {} ({})", self.name, self.uid)
    }
}
