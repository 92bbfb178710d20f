//! A node watch: an API watch that the session runs on a node's behalf and delivers to the node in batches.
//! A session is the control host's end of a node's connection to the control plane.
//!
//! The watch starts after the node's position (its last acknowledged resourceVersion), or with a full list at a
//! read index. When the API watch ends, it resumes from that position. If the position was compacted, it relists and
//! marks the batches accordingly, so that the node can detect deletions. Each batch waits until the node has
//! acknowledged the previous one, so a slow node delays only its own watch. An unacknowledged batch is resent, so a
//! full mailbox or a broken connection leaves no gap. Changes that happen meanwhile go into the next batch. An API
//! watch that falls too far behind is closed by the store and resumed here.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use kactor_api::request::{Bookmarks, InitialEvents};
use kactor_api::{
    Api, Caller, EventType, ObjectWatch, Resource, ResponseFormat, Status, User, VersionMatch,
    WatchEvent, WatchRequest,
};
use kactor_model::well_known::INITIAL_EVENTS_END_ANNOTATION;
use kactor_protocol::TraceId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::Revision;
use kactor_protocol::node::{
    BatchKind, CHANGES_PER_BATCH_MAX, LOCAL_PV_NODE_LABEL, NodeWatchChange, NodeWatchKind,
    ObjectsChanged, WatchPosition,
};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_runtime::{RequestSender, TraceContext};

use crate::call::node_caller;
use crate::object_format::ObjectFormat;

/// Delay before the watch is restarted.
const REWATCH_DELAY: Duration = Duration::from_millis(100);
/// Timeout for starting a watch.
const WATCH_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before an unacknowledged batch is resent.
const RESEND_DELAY: Duration = Duration::from_millis(100);
/// How long a node may take to acknowledge a batch before it is resent.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// A batch is full at this many object bytes. A frame holds 8 MiB, and one object is at most about a quarter of that.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Returns the resource and field selector to watch.
fn watched_resource(watch_kind: NodeWatchKind, node: &str) -> (Resource, Option<String>) {
    match watch_kind {
        NodeWatchKind::Pods => {
            (Resource::new("", "v1", "pods"), Some(format!("spec.nodeName={node}")))
        }
        NodeWatchKind::Services => (Resource::new("", "v1", "services"), None),
        NodeWatchKind::EndpointSlices => {
            (Resource::new("discovery.k8s.io", "v1", "endpointslices"), None)
        }
        // All nodes share one Node watch (see `node_cache`).
        NodeWatchKind::Nodes => (Resource::new("", "v1", "nodes"), None),
        NodeWatchKind::Volumes => (Resource::new("", "v1", "persistentvolumes"), None),
        // NetworkPolicies are resolved per node (see `policy_watch`).
        NodeWatchKind::Policies => {
            (Resource::new("networking.k8s.io", "v1", "networkpolicies"), None)
        }
    }
}

/// Returns the label selector to watch with, if any.
fn label_selector(watch_kind: NodeWatchKind, node: &str) -> Option<String> {
    (watch_kind == NodeWatchKind::Volumes).then(|| format!("{LOCAL_PV_NODE_LABEL}={node}"))
}

/// Receives the batches of a node watch in order.
pub trait BatchSink: Sync {
    /// Delivers a batch for `node` and waits until it is accepted. Returns `false` if the receiver is gone for good.
    fn send_batch(
        &self,
        env: &Env,
        node: &str,
        batch: ObjectsChanged,
    ) -> impl Future<Output = bool> + Send;
}

/// Delivers to the node's agent.
impl BatchSink for RequestSender<ObjectsChanged> {
    async fn send_batch(&self, env: &Env, node: &str, batch: ObjectsChanged) -> bool {
        deliver(env, node, self, batch).await
    }
}

/// A running node watch.
pub struct NodeWatchTask<T> {
    pub api: Api,
    /// The node on whose behalf the objects are watched.
    pub node: String,
    pub watch_kind: NodeWatchKind,
    pub position: Option<WatchPosition>,
    pub format: ObjectFormat,
    pub sink: T,
}

/// Returns the store's restore epoch; revisions are comparable only within one epoch. It is the same on all control
/// hosts and increases when the cluster is restored from a backup.
pub fn restore_epoch(api: &Api) -> u64 {
    api.store().shared_state().read().restore_epoch()
}

/// The batch that is being collected.
#[derive(Default)]
struct PendingWatchBatch {
    changes: Vec<NodeWatchChange>,
    bytes: usize,
    /// The revision of the last event, even if that was only a bookmark.
    last_revision: Option<Revision>,
    /// The revision of the first object that is new to the node, such as a pod that was just bound to it.
    first_added: Option<Revision>,
}

impl PendingWatchBatch {
    fn push(&mut self, event: &WatchEvent, format: ObjectFormat) {
        if event.event_type == EventType::Added {
            self.first_added.get_or_insert(event.revision);
        }
        let Some(change) = to_object_change(event, format) else { return };
        self.bytes += change.object.as_ref().map_or(0, Bytes::len);
        self.last_revision = Some(change.revision);
        self.changes.push(change);
    }

    /// Returns the revision of the write whose trace ID is attached to the batch.
    fn trace_revision(&self) -> Option<Revision> {
        self.first_added.or(self.changes.first().map(|it| it.revision))
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= CHANGES_PER_BATCH_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

/// Why a watch stopped.
enum WatchEnd {
    /// Resume from the current position.
    Resume,
    /// The position has been compacted.
    Relist,
    /// The node no longer accepts batches.
    NodeGone,
}

impl<T: BatchSink> NodeWatchTask<T> {
    /// Runs until the node is gone. The session aborts this task when the node restarts the watch.
    pub async fn run(mut self) {
        loop {
            match self.watch_once().await {
                Ok(WatchEnd::Resume) => {}
                Ok(WatchEnd::Relist) => self.position = None,
                Ok(WatchEnd::NodeGone) => return,
                Err(status) => {
                    tracing::debug!(node = self.node, watch = ?self.watch_kind, %status, "failed to start a watch for a node; will retry");
                    if status.to_json()["code"] == 410 {
                        self.position = None;
                    }
                }
            }
            // Wait even after a successful start, because a stopped store ends every watch immediately.
            self.api.env().sleep(REWATCH_DELAY).await;
        }
    }

    fn request(&self, restore_epoch: u64) -> WatchRequest {
        let (resource, field_selector) = watched_resource(self.watch_kind, &self.node);
        let resume = self.position.filter(|it| it.restore_epoch == restore_epoch);
        WatchRequest {
            caller: self.caller(),
            resource,
            label_selector: label_selector(self.watch_kind, &self.node),
            field_selector,
            resource_version: resume.map(|it| it.revision.0.to_string()),
            // Setting `sendInitialEvents` requires an explicit `resourceVersionMatch`.
            version_match: Some(VersionMatch::NotOlderThan),
            initial_events: if resume.is_some() {
                InitialEvents::Skip
            } else {
                InitialEvents::Send
            },
            bookmarks: Bookmarks::Allow,
            timeout_seconds: None,
            format: ResponseFormat::Object,
            deadline: Deadline::after(self.api.env().monotonic(), WATCH_START_TIMEOUT),
        }
    }

    /// Returns the identity that the watch runs as. Pods are watched as the node. Services, EndpointSlices, Nodes and
    /// NetworkPolicies are needed by the node's Service proxy, so they are watched as `system:kube-proxy` (role
    /// `system:node-proxier`).
    fn caller(&self) -> Caller {
        match self.watch_kind {
            NodeWatchKind::Pods => node_caller(&self.node, TraceId::NONE),
            NodeWatchKind::Services
            | NodeWatchKind::EndpointSlices
            | NodeWatchKind::Nodes
            | NodeWatchKind::Policies => {
                let user = User::authenticated("system:kube-proxy", &[]);
                Caller::internal(user, "kube-proxy", TraceId::NONE)
            }
            // A node may not watch PersistentVolumes, so a controller identity watches them on the node's behalf.
            NodeWatchKind::Volumes => {
                let name = "persistent-volume-binder";
                Caller::internal(User::controller(name), name, TraceId::NONE)
            }
        }
    }

    async fn watch_once(&mut self) -> Result<WatchEnd, Status> {
        let restore_epoch = restore_epoch(&self.api);
        let request = self.request(restore_epoch);
        let is_relist = request.resource_version.is_none();
        // Each node has several of these futures, so the steps that run only once are boxed.
        let mut watch = Box::pin(self.api.watch(request)).await?;
        if is_relist
            && let Some(watch_end) =
                Box::pin(self.send_initial_events(&mut watch, restore_epoch)).await
        {
            return Ok(watch_end);
        }
        let mut batch = PendingWatchBatch::default();
        loop {
            // Add the events that are ready to the batch, and send it when no more are ready.
            let ready = match batch.last_revision {
                None => Some(watch.next().await),
                Some(_) if batch.is_full() => None,
                Some(_) => watch.next().now_or_never(),
            };
            match ready {
                Some(Some(event)) => match event.event_type {
                    EventType::Error => return Ok(WatchEnd::Relist),
                    EventType::Bookmark => batch.last_revision = Some(event.revision),
                    _ => batch.push(&event, self.format),
                },
                Some(None) if batch.last_revision.is_none() => return Ok(WatchEnd::Resume),
                None | Some(None) => {
                    let state_machine = self.api.store().shared_state();
                    let trace = batch
                        .trace_revision()
                        .map_or(TraceId::NONE, |it| state_machine.trace_of(it));
                    let PendingWatchBatch { changes, last_revision, .. } =
                        std::mem::take(&mut batch);
                    let revision = last_revision.unwrap_or_default();
                    let position = WatchPosition { restore_epoch, revision };
                    let sent = self.send(BatchKind::Continue, changes, position);
                    if !TraceContext::resume(trace, sent).await {
                        return Ok(WatchEnd::NodeGone);
                    }
                    self.position = Some(position);
                }
            }
        }
    }

    /// Sends all existing objects, up to the bookmark that ends the initial events. Returns `None` on success.
    async fn send_initial_events(
        &mut self,
        watch: &mut ObjectWatch,
        restore_epoch: u64,
    ) -> Option<WatchEnd> {
        let start = WatchPosition { restore_epoch, revision: Revision::default() };
        let mut batch = PendingWatchBatch::default();
        // An empty batch makes the node discard any unfinished relist.
        if !self.send(BatchKind::Relist, vec![], start).await {
            return Some(WatchEnd::NodeGone);
        }
        loop {
            // The watch ended before the list was complete, so the list must start over.
            let Some(event) = watch.next().await else { return Some(WatchEnd::Relist) };
            match event.event_type {
                EventType::Error => return Some(WatchEnd::Relist),
                EventType::Bookmark if is_initial_events_end(&event) => {
                    let position = WatchPosition { restore_epoch, revision: event.revision };
                    let sent = self.send(BatchKind::Complete, batch.changes, position).await;
                    self.position = Some(position);
                    return (!sent).then_some(WatchEnd::NodeGone);
                }
                EventType::Bookmark => {}
                _ => batch.push(&event, self.format),
            }
            if batch.is_full() {
                let PendingWatchBatch { changes, .. } = std::mem::take(&mut batch);
                if !self.send(BatchKind::Relist, changes, start).await {
                    return Some(WatchEnd::NodeGone);
                }
            }
        }
    }

    async fn send(
        &self,
        kind: BatchKind,
        changes: Vec<NodeWatchChange>,
        position: WatchPosition,
    ) -> bool {
        let batch = ObjectsChanged { watch: self.watch_kind, kind, position, changes };
        self.sink.send_batch(self.api.env(), &self.node, batch).await
    }
}

/// Resends a batch until the node acknowledges it. Returns `false` if the node will never do so.
pub(crate) async fn deliver(
    env: &Env,
    node: &str,
    agent: &RequestSender<ObjectsChanged>,
    batch: ObjectsChanged,
) -> bool {
    loop {
        let deadline = Deadline::after(env.monotonic(), BATCH_TIMEOUT);
        match agent.ask(batch.clone(), deadline).await {
            Ok(()) => return true,
            Err(rejection) if is_transient(&rejection) => env.sleep(RESEND_DELAY).await,
            Err(rejection) => {
                tracing::debug!(
                    node,
                    watch = ?batch.watch,
                    %rejection,
                    "stopping a node watch because the node rejected a batch of watch events"
                );
                return false;
            }
        }
    }
}

/// Whether a retry may succeed. If the agent drops the request without a reply, it has canceled the watch from this
/// host, so the batch is not resent.
fn is_transient(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::Overloaded
            | Rejection::DeadlineExceeded
            | Rejection::Unreachable { .. }
            | Rejection::Lost { .. }
    )
}

fn is_initial_events_end(event: &WatchEvent) -> bool {
    let object = kactor_json::parse(&event.object).unwrap_or_default();
    object["metadata"]["annotations"][INITIAL_EVENTS_END_ANNOTATION] == "true"
}

/// Returns `None` for bookmarks and errors.
fn to_object_change(event: &WatchEvent, format: ObjectFormat) -> Option<NodeWatchChange> {
    let (key, uid) = event.object_id.as_ref()?;
    Some(NodeWatchChange {
        namespace: key.namespace().to_owned(),
        name: key.name().to_owned(),
        uid: uid.clone(),
        revision: event.revision,
        object: (event.event_type != EventType::Deleted).then(|| format.text_of(event)),
    })
}
