//! Everything that the clients of one run sent and received, and how it is printed.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of object names in a collection, including [`FENCE_KEY`].
pub const KEYS: usize = 4;
/// The object that is created last. A watch that has delivered it has delivered every change that a client saw.
pub const FENCE_KEY: usize = KEYS - 1;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClientHistory {
    pub server: ServerUnderTest,
    pub collections: Vec<CollectionHistory>,
    pub access: AccessHistory,
    /// What the test did to the cluster. Used only to explain a violation.
    pub faults: Vec<(RunTime, String)>,
}

/// The server under test. kactor promises a little more than kube-apiserver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerUnderTest {
    /// Serves all reads and watches from one state, and does not store a write that it answers with 503.
    #[default]
    Kactor,
    /// Serves watches and reads at `resourceVersion=0` from a cache, which lags behind the reads that go to etcd and
    /// starts without past changes.
    KubeApiserver,
}

/// Microseconds since the start of the run, on the one clock that all clients share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunTime(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostIdentity {
    pub index: usize,
    /// Increases when a new member with an empty disk takes the host's address, but not at a restart.
    pub generation: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionKind {
    ConfigMap,
    /// A custom resource with the subresources `status` and `scale`, which no controller writes to.
    Counter,
}

/// The history of the objects of one kind. None of them exists at the start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CollectionHistory {
    pub kind: CollectionKind,
    pub calls: Vec<ApiCall>,
    pub watches: Vec<WatchSession>,
}

/// One version of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectState {
    pub key: usize,
    /// The first half of the UID.
    pub uid: u64,
    pub revision: u64,
    pub value: u64,
    pub status: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ApiCall {
    pub host: HostIdentity,
    pub called: RunTime,
    /// When the answer arrived, or the client gave up.
    pub returned: RunTime,
    pub operation: ApiOperation,
    pub answer: ApiAnswer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiOperation {
    Get { key: usize, version: ReadVersion },
    List { version: ReadVersion, is_paged: bool },
    Write { key: usize, write: WriteVerb, is_dry_run: bool },
}

/// The `resourceVersion` and `resourceVersionMatch` of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadVersion {
    Latest,
    /// `resourceVersion=0`.
    Any,
    NotOlderThan(u64),
    /// Only for lists.
    Exact(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteVerb {
    Create(u64),
    Patch(u64),
    PatchScale(u64),
    PatchStatus(u64),
    Replace { value: u64, if_revision: u64 },
    Delete { if_uid: Option<u64> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiAnswer {
    Object(ObjectState),
    List {
        revision: u64,
        items: Vec<ObjectState>,
    },
    Deleted {
        uid: u64,
    },
    NotFound,
    AlreadyExists,
    Conflict,
    /// Another 4xx status: the request had no effect.
    Rejected(u16),
    /// There was no connection, so the request had no effect.
    NotSent,
    /// A 5xx status or no response. A write may take effect once, at any later time, or never.
    Unknown(Option<u16>),
}

/// One watch request and its events.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WatchSession {
    /// `None` if the events were derived from lists at consecutive revisions.
    pub host: Option<HostIdentity>,
    pub called: RunTime,
    pub from_revision: u64,
    pub events: Vec<(RunTime, WatchedEvent)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchedEvent {
    Change(ChangeType, ObjectState),
    Bookmark(u64),
    /// 410 Gone.
    Expired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeType {
    Added,
    Modified,
    /// The object is the last state, with the revision of the deletion.
    Deleted,
}

/// Requests with credentials that are granted once, revoked once and never granted again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AccessHistory {
    /// When each revocation was acknowledged.
    pub revocations: Vec<(GrantId, RunTime)>,
    pub probes: Vec<AccessProbe>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GrantId {
    /// Revoked by deleting the RoleBinding, and then refused with 403.
    Right(u32),
    /// Revoked by deleting the ServiceAccount, and then refused with 401.
    Token(u32),
}

/// The probes of one host follow each other without overlap.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct AccessProbe {
    pub host: HostIdentity,
    pub grant: GrantId,
    /// Probes on the same connection were answered by the same process.
    pub connection: u64,
    pub called: RunTime,
    pub is_accepted: bool,
}

impl ApiOperation {
    pub fn key(self) -> Option<usize> {
        match self {
            Self::Get { key, .. } | Self::Write { key, .. } => Some(key),
            Self::List { .. } => None,
        }
    }

    /// Returns the write, unless it is a dry run.
    pub fn real_write(self) -> Option<WriteVerb> {
        match self {
            Self::Write { write, is_dry_run: false, .. } => Some(write),
            _ => None,
        }
    }

    /// A write acts on the latest state.
    pub fn version(self) -> ReadVersion {
        match self {
            Self::Get { version, .. } | Self::List { version, .. } => version,
            Self::Write { .. } => ReadVersion::Latest,
        }
    }
}

impl ApiAnswer {
    /// Whether the server decided the request by the state of the objects.
    pub fn is_definite(&self) -> bool {
        !matches!(self, Self::Rejected(_) | Self::NotSent | Self::Unknown(_))
    }

    pub fn is_success(&self) -> bool {
        matches!(self, Self::Object(_) | Self::List { .. } | Self::Deleted { .. })
    }

    pub fn objects(&self) -> &[ObjectState] {
        match self {
            Self::Object(object) => std::slice::from_ref(object),
            Self::List { items, .. } => items,
            _ => &[],
        }
    }
}

impl WatchSession {
    pub fn changes(&self) -> impl Iterator<Item = (RunTime, ChangeType, ObjectState)> {
        self.events.iter().filter_map(|(time, event)| match event {
            WatchedEvent::Change(change, object) => Some((*time, *change, *object)),
            _ => None,
        })
    }
}

impl fmt::Display for RunTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:04} s", self.0 / 1_000_000, self.0 % 1_000_000 / 100)
    }
}

impl fmt::Display for HostIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host-{}", self.index + 1)
    }
}

impl fmt::Display for ObjectState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, uid, revision, value, status } = self;
        write!(f, "#{key}(rv {revision}, uid {:08x}, value {value}, status {status})", uid >> 32)
    }
}

impl fmt::Display for ApiCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}, {}: ", self.called, self.returned, self.host)?;
        match self.operation {
            ApiOperation::Get { key, version } => write!(f, "Get({version:?}) #{key} ->")?,
            ApiOperation::List { version, .. } => write!(f, "List({version:?}) ->")?,
            ApiOperation::Write { key, write, is_dry_run } => {
                write!(f, "{write:?} #{key}{} ->", if is_dry_run { " as a dry run" } else { "" })?;
            }
        }
        match &self.answer {
            ApiAnswer::Object(_) => {}
            ApiAnswer::List { revision, .. } => write!(f, " rv {revision}:")?,
            ApiAnswer::Deleted { uid } => write!(f, " deleted uid {:08x}", uid >> 32)?,
            other => write!(f, " {other:?}")?,
        }
        self.answer.objects().iter().try_for_each(|it| write!(f, " {it}"))
    }
}

impl fmt::Display for WatchSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host {
            Some(host) => write!(f, "{host}: the watch from rv {}", self.from_revision),
            None => write!(f, "the lists at each revision from {}", self.from_revision),
        }
    }
}
