//! API requests and responses, shared by HTTP clients, controllers, the scheduler and nodes.
//!
//! A request has a caller, a target and a deadline, and is independent of HTTP headers and URLs. A body is either
//! bytes, which the API parses so that a parse error is a `Status`, or a JSON value, which saves in-process callers
//! from serializing it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kactor_json::Value;
pub use kactor_objects::table::IncludeObject;
use kactor_protocol::ids::{LeaderEpoch, Revision, TraceId};
use kactor_protocol::store::Guard;
use kactor_protocol::time::Deadline;
pub use kactor_rules::rbac::{
    GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_NODES, GROUP_SERVICE_ACCOUNTS, GROUP_UNAUTHENTICATED,
    USER_ANONYMOUS, USER_API_SERVER, User,
};
use kactor_runtime::work::RequestFacts;
use kactor_schema::managed::manager_of_user_agent;

use crate::audit::origin::HttpOrigin;
use crate::body_chunk::BodyChunk;

/// The user and the context of a request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub user: User,
    /// The authenticated user, if `user` is impersonated (see [`crate::Api::impersonate`]).
    pub impersonator: Option<User>,
    /// The `fieldManager` option. The default is the part of `user_agent` before the first `/`.
    pub field_manager: Option<String>,
    pub user_agent: String,
    pub audit_id: String,
    /// Set for HTTP requests if auditing is enabled.
    pub origin: Option<Arc<HttpOrigin>>,
    pub trace: TraceId,
    /// Set only by actors that run on the leader. The write is rejected if a new Raft leader has taken over since this
    /// epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// False for an HTTP client. A kactor host's session is in this process, and a kubelet is not.
    pub is_in_process: bool,
    /// Lets the history group the writes of one command.
    pub session: Option<crate::ClientSession>,
}

impl Caller {
    pub const CRD_CONTROLLER: &'static str = "customresourcedefinition-controller";

    pub(crate) fn is_crd_controller(&self) -> bool {
        self.is_in_process
            && self.user_agent == Self::CRD_CONTROLLER
            && self.user.name == User::controller(Self::CRD_CONTROLLER).name
    }

    /// Whether the API itself writes one of the objects that every cluster needs.
    pub(crate) fn is_bootstrap(&self) -> bool {
        self.is_in_process && self.user.name == USER_API_SERVER && self.user_agent == "kactor-api"
    }

    /// An in-process caller. `user_agent` becomes its field manager.
    pub fn internal(user: User, user_agent: &str, trace: TraceId) -> Self {
        Self {
            user,
            impersonator: None,
            field_manager: None,
            user_agent: user_agent.to_owned(),
            audit_id: String::new(),
            origin: None,
            trace,
            leader_epoch: None,
            is_in_process: true,
            session: None,
        }
    }

    /// Describes a request of this caller for `kactor requests`.
    pub fn request_facts<'a>(
        &'a self,
        verb: &'static str,
        target: &'a Resource,
    ) -> RequestFacts<'a> {
        let [namespace, name, subresource] = [&target.namespace, &target.name, &target.subresource]
            .map(|it| it.as_deref().unwrap_or_default());
        RequestFacts {
            user: if self.user.name.is_empty() { USER_ANONYMOUS } else { &self.user.name },
            user_agent: &self.user_agent,
            is_internal: self.is_in_process,
            verb,
            target: [&target.group, &target.resource, namespace, name, subresource],
            trace: self.trace,
        }
    }

    /// Returns the field manager name for `managedFields`.
    pub fn field_manager_name(&self) -> String {
        if let Some(name) = self.field_manager.as_ref().filter(|it| !it.is_empty()) {
            return name.clone();
        }
        let name = manager_of_user_agent(&self.user_agent);
        if name.is_empty() { "unknown".to_owned() } else { name }
    }
}

/// The target of a request: a collection, an object or a subresource.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    /// Plural: `pods`.
    pub resource: String,
    pub subresource: Option<String>,
    pub namespace: Option<String>,
    pub name: Option<String>,
}

impl Resource {
    pub fn new(group: &str, version: &str, resource: &str) -> Self {
        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            resource: resource.to_owned(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        self.namespace = Some(namespace.to_owned());
        self
    }

    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    #[must_use]
    pub fn subresource(mut self, subresource: &str) -> Self {
        self.subresource = Some(subresource.to_owned());
        self
    }
}

/// The three Kubernetes patch types, and server-side apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// `application/json-patch+json`
    Json,
    /// `application/merge-patch+json`
    Merge,
    /// `application/strategic-merge-patch+json`
    Strategic,
    /// `application/apply-patch+yaml`: server-side apply
    Apply,
}

/// The verb of a request. Watches use [`WatchRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Get,
    List,
    Create,
    Update,
    Patch(PatchType),
    Delete,
    DeleteCollection,
}

impl Operation {
    /// Returns the verb for authorization and audit.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch(_) => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
        }
    }

    pub fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::List)
    }
}

/// `dryRun=All` or a real write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DryRun {
    #[default]
    No,
    All,
}

/// The `fieldValidation` option: how unknown and duplicate fields are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

/// The `resourceVersionMatch` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionMatch {
    Exact,
    NotOlderThan,
}

/// The `propagationPolicy` of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionPropagation {
    Orphan,
    Background,
    Foreground,
}

/// Whether a server-side apply takes fields from other managers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ApplyConflicts {
    #[default]
    Reject,
    Force,
}

/// The preconditions of a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Preconditions {
    pub uid: Option<String>,
    pub resource_version: Option<String>,
}

/// The format of the objects in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ResponseFormat {
    /// The object itself, for in-process callers and protobuf.
    #[default]
    Object,
    /// The object with the keys that Kubernetes writes even if they are unset (`unset_fields.rs`), for JSON and YAML.
    CompleteObject,
    /// `as=Table;g=meta.k8s.io;v=v1`
    Table(IncludeObject),
    /// `as=PartialObjectMetadata` (`PartialObjectMetadataList` for a list)
    Metadata,
}

/// The query parameters and `DeleteOptions` fields of a request. A `DeleteOptions` body overrides them.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub dry_run: DryRun,
    pub field_validation: FieldValidation,
    pub conflicts: ApplyConflicts,
    pub label_selector: Option<String>,
    pub field_selector: Option<String>,
    /// `metricLabelSelector`, for aggregated metrics APIs.
    pub metric_selector: Option<String>,
    pub limit: u64,
    pub continue_token: Option<String>,
    /// `None` if absent, `Some("0")` for any version, and otherwise a revision.
    pub resource_version: Option<String>,
    pub version_match: Option<VersionMatch>,
    pub grace_period_seconds: Option<i64>,
    pub propagation: Option<DeletionPropagation>,
    pub preconditions: Preconditions,
    /// `ignoreStoreReadErrorWithClusterBreakingPotential`.
    pub ignore_read_error: bool,
    pub format: ResponseFormat,
    /// For in-process callers only: preconditions on other keys that the caller's decision depends on, such as the key
    /// that tracks changes to a node's set of pods. The write fails with a conflict if one does not hold.
    pub guards: Vec<Guard>,
    /// For `kactor undo` only: entries of `managedFields` that get the written fields in place of the caller.
    pub former_managers: Option<Vec<Value>>,
}

/// A request body.
#[derive(Debug, Clone)]
pub enum Body {
    /// Parsed by the API: JSON or YAML by `content_type`.
    Encoded { content_type: String, bytes: Bytes },
    /// Already parsed, from an in-process caller.
    Json(Value),
}

impl Body {
    pub fn encoded_json(bytes: impl Into<Bytes>) -> Self {
        Self::Encoded { content_type: "application/json".to_owned(), bytes: bytes.into() }
    }
}

/// One request, except a watch.
#[derive(Debug, Clone)]
pub struct Request {
    pub caller: Caller,
    pub resource: Resource,
    pub operation: Operation,
    pub options: Options,
    pub body: Option<Body>,
    pub deadline: Deadline,
}

/// A watch request.
#[derive(Debug, Clone)]
pub struct WatchRequest {
    pub caller: Caller,
    /// If `name` is set, only that object is watched.
    pub resource: Resource,
    pub label_selector: Option<String>,
    pub field_selector: Option<String>,
    pub resource_version: Option<String>,
    pub version_match: Option<VersionMatch>,
    pub initial_events: InitialEvents,
    pub bookmarks: Bookmarks,
    /// The watch ends after this many seconds. The default is a random time between 30 and 60 minutes.
    pub timeout_seconds: Option<u64>,
    pub format: ResponseFormat,
    /// The deadline for starting the watch.
    pub deadline: Deadline,
}

/// `sendInitialEvents`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InitialEvents {
    /// Determined by `resourceVersion`: "" and "0" start with the current objects.
    #[default]
    Unset,
    Send,
    Skip,
}

/// `allowWatchBookmarks`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Bookmarks {
    #[default]
    No,
    Allow,
}

/// A successful response. Errors are a `Status`.
#[derive(Debug, Clone)]
pub struct Response {
    /// 200, 201 (created) or 202.
    pub code: u16,
    pub object: ApiResponseBody,
    /// Each becomes a `Warning: 299 - "..."` header.
    pub warnings: Vec<String>,
    /// Audit annotations from admission.
    pub annotations: BTreeMap<String, String>,
    /// The revision of the object or list, if any.
    pub revision: Option<Revision>,
    /// The name of a created object, which the request path does not contain.
    pub name: Option<String>,
}

impl Response {
    /// A response without warnings, annotations or a revision.
    pub fn new(code: u16, object: ApiResponseBody) -> Self {
        Self {
            code,
            object,
            warnings: Vec::new(),
            annotations: BTreeMap::new(),
            revision: None,
            name: None,
        }
    }
}

/// A JSON response body in chunks, so that a list is never copied into one buffer.
#[derive(Debug, Clone, Default)]
pub struct ApiResponseBody {
    chunks: Vec<BodyChunk>,
}

impl ApiResponseBody {
    pub(crate) fn new(chunks: Vec<BodyChunk>) -> Self {
        Self { chunks }
    }

    pub fn from_chunks(chunks: Vec<Bytes>) -> Self {
        Self::new(chunks.into_iter().map(BodyChunk::from).collect())
    }

    pub fn from_json(value: &Value) -> Self {
        let bytes = value.to_vec();
        Self::from(Bytes::from(bytes))
    }

    pub fn chunks(&self) -> &[BodyChunk] {
        &self.chunks
    }

    pub fn into_chunks(self) -> Vec<BodyChunk> {
        self.chunks
    }

    pub fn bytes_len(&self) -> usize {
        self.chunks.iter().map(BodyChunk::bytes_len).sum()
    }

    /// Returns the body as one buffer. This does not copy if there is a single chunk.
    pub fn to_bytes(&self) -> Bytes {
        if let [chunk] = self.chunks.as_slice() {
            return chunk.clone().into_bytes();
        }
        let mut out = Vec::with_capacity(self.bytes_len());
        self.chunks.iter().for_each(|it| it.append_to(&mut out));
        Bytes::from(out)
    }

    pub fn to_json(&self) -> Value {
        kactor_json::parse(&self.to_bytes())
            .expect("API responses are JSON that the API serialized or validated itself")
    }
}

impl From<Bytes> for ApiResponseBody {
    fn from(bytes: Bytes) -> Self {
        Self { chunks: vec![bytes.into()] }
    }
}
