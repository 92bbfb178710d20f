//! The node agent actor: registers the node, watches its pods, and runs one actor per pod.
//!
//! It decides only which pods have an actor. A watch that cannot resume relists every existing object. Once that list
//! is complete, every local pod that is not in it is removed; before then, no pod is terminated for being absent. A
//! watch never goes backward: a batch older than the current position is rejected, and only batches from the control
//! host of the current session are accepted.
//!
//! A session is a node's connection to one control host. It carries the node's API requests, watches and heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_interfaces::{NetworkWatchSink, NoResponseError, SessionClient};
use kactor_json::{Value, json};
use kactor_pod::admission::admit;
use kactor_pod::admission::placement::NodeConstraints;
use kactor_pod::spec::{Metadata, Pod};
use kactor_pod::termination::{TerminationReason, shutdown_rejection};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{
    ApiReply, ApiTarget, ApiVerb, CallApi, Heartbeat, NodeWatchChange, NodeWatchKind,
    ObjectsChanged, StartNodeWatch, StartNodeWatchReply, WatchPosition,
};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{MessageOrigin, report};

use crate::agent_actor::housekeeping::Housekeeping;
use crate::agent_actor::pod_entry::{LatestUpdate, PodEntry, PodVersion};
use crate::agent_actor::pod_object::PodObject;
use crate::agent_actor::runtime_events::RuntimeEvent;
use crate::agent_actor::watch_state::{BatchOutcome, NodeWatchState};
use crate::api::ApiCallError;
use crate::dependencies::AgentDependencies;
use crate::node::node_object::{self, MachineInfo, NodeState};
use crate::periodic::run_every;
use crate::pod_actor::{PodActor, PodFinished, SyncPod, UpdatePod};
use crate::status_json::StatusJson;
use crate::volumes::local_volumes;

mod device_capacity;
mod eviction_manager;
mod housekeeping;
mod inspection;
pub(crate) mod network_client;
mod network_status;
pub mod node_shutdown;
mod node_status;
mod notify_deleted;
mod offline_start;
mod orphans;
mod pending_admission;
mod pod_entry;
mod pod_object;
pub(crate) mod pod_resources;
pub(crate) mod pods_api;
mod problem_conditions;
mod rejection;
mod resource_allocation;
mod runtime_events;
mod runtime_poll;
mod static_pod_sync;
mod watch_state;

/// Interval between node heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a failed control plane request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often the node status is compared with what was last reported (kubelet nodeStatusReportFrequency).
const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// How often the container runtime is polled for its images and features (kubelet imageCache).
const RUNTIME_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Mailbox capacity of a pod actor. Messages of the same type are coalesced.
const POD_MAILBOX_CAPACITY: u32 = 16;

pub struct AgentActor {
    deps: Arc<AgentDependencies>,
    system: ActorSystem,
    name: String,
    session: Arc<dyn SessionClient>,
    network: Arc<dyn NetworkWatchSink>,
    machine_info: Arc<MachineInfo>,
    node_state: NodeState,
    housekeeping: Housekeeping,
    /// Pods that have an actor, by UID.
    pods: BTreeMap<String, PodEntry>,
    /// Pods that wait for an older pod with the same name to be removed, by (namespace, name).
    waiting_for_name: BTreeMap<(String, String), NodeWatchChange>,
    pending_admission: pending_admission::PendingAdmission,
    /// Every pod on this node, by UID. The kubelet API lists these.
    pod_objects: BTreeMap<String, PodObject>,
    pod_watchers: pods_api::PodWatchers,
    /// The restore epoch of the last batch of the pod watch. It increases when the cluster is restored from a snapshot.
    restore_epoch: u64,
    watches: BTreeMap<NodeWatchKind, NodeWatchState>,
    registered: bool,
    /// Why the last registration attempt failed.
    registration_error: Option<String>,
    /// The last node status that the API server accepted.
    reported_status: Value,
    is_status_write_in_flight: bool,
    /// Whether the API server may hold a different status than `reported_status`.
    needs_status_resend: bool,
    /// The UID of the Node object, as last seen in the Node watch.
    node_uid: String,
    /// When the status was last re-sent because the node was marked Unknown, and whether another such report is due.
    last_ready_report: Option<Duration>,
    needs_ready_report: bool,
    heartbeat_count: u64,
    self_ref: Option<ActorRef<AgentActor>>,
}

/// The watches that a node keeps open. NetworkPolicies come first because pods wait for them. The watches after Pods
/// only provide supporting data for running pods.
const WATCH_KINDS: [NodeWatchKind; 6] = [
    NodeWatchKind::Policies,
    NodeWatchKind::Pods,
    NodeWatchKind::Services,
    NodeWatchKind::EndpointSlices,
    NodeWatchKind::Nodes,
    NodeWatchKind::Volumes,
];

impl AgentActor {
    /// `name` is the actor's name.
    pub fn new(
        deps: AgentDependencies,
        (system, name): (ActorSystem, String),
        session: Arc<dyn SessionClient>,
        network: Arc<dyn NetworkWatchSink>,
        machine_info: Arc<MachineInfo>,
    ) -> Self {
        let n_reserved_cpus = deps.kubelet_config.n_reserved_cpus();
        let options = deps.kubelet_config.node.clone();
        // Pods can arrive before the first batch of policies, and wait only for a list that has begun.
        network.begin_relist(NodeWatchKind::Policies);
        Self {
            deps: Arc::new(deps),
            system,
            name,
            session,
            network,
            machine_info,
            node_state: NodeState {
                not_ready_reason: Some(node_object::NotReady::Starting),
                n_reserved_cpus,
                options,
                ..NodeState::default()
            },
            housekeeping: Housekeeping::default(),
            pods: BTreeMap::new(),
            waiting_for_name: BTreeMap::new(),
            pending_admission: pending_admission::PendingAdmission::default(),
            pod_objects: BTreeMap::new(),
            pod_watchers: pods_api::PodWatchers::default(),
            restore_epoch: 0,
            watches: BTreeMap::new(),
            registered: false,
            registration_error: None,
            reported_status: Value::Null,
            is_status_write_in_flight: false,
            needs_status_resend: false,
            node_uid: String::new(),
            last_ready_report: None,
            needs_ready_report: false,
            heartbeat_count: 0,
            self_ref: None,
        }
    }

    fn node_target(&self, subresource: Option<&str>, name: Option<&str>) -> ApiTarget {
        ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "nodes".to_owned(),
            subresource: subresource.map(str::to_owned),
            namespace: None,
            name: name.map(str::to_owned),
        }
    }

    fn call_api(
        &self,
        verb: ApiVerb,
        target: ApiTarget,
        body: &Value,
    ) -> impl Future<Output = Result<ApiReply, NoResponseError>> + use<> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = CallApi { verb, target, options: vec![], body: body.into() };
        let control_plane = self.deps.control_plane.clone();
        async move { control_plane.call(request).await }
    }

    /// Creates the Node object unless it exists, then reports its status and starts the watches.
    fn register(&mut self, ctx: &mut Context<Self>) {
        let name = self.deps.config.node_name.clone();
        let object = node_object::initial_node(
            &name,
            &self.machine_info,
            &self.node_state,
            self.deps.env.wall(),
        );
        let created = self.call_api(ApiVerb::Create, self.node_target(None, None), &object);
        ctx.spawn(created.into_actor(self).map(|reply, actor, ctx| match reply {
            Ok(reply) if reply.code < 300 || reply.code == 409 => {
                (actor.registered, actor.registration_error) = (true, None);
                report::success();
                actor.end_offline_start();
                actor.send_heartbeat(ctx);
                actor.update_node_metadata(ctx);
                actor.start_all_watches(ctx);
            }
            other => {
                let reason = match other {
                    Ok(reply) => ApiCallError::rejected(reply.code, &reply.body).to_string(),
                    Err(error) => error.to_string(),
                };
                if actor.registration_error.as_ref() != Some(&reason) {
                    tracing::warn!(reason, "failed to register the node; will retry");
                }
                report::attempt("failed to register the node", Some(&reason));
                actor.registration_error = Some(reason);
                ctx.run_later(RETRY_DELAY, |actor, ctx| actor.register(ctx));
            }
        }));
    }

    fn send_heartbeat(&mut self, ctx: &mut Context<Self>) {
        self.heartbeat_count += 1;
        let heartbeat = Heartbeat { at: self.deps.env.wall(), sequence: self.heartbeat_count };
        let session = self.session.clone();
        let sent = async move { session.send_heartbeat(heartbeat).await };
        ctx.spawn(sent.into_actor(self));
    }

    /// Updates the node's labels and annotations, because its kernel or hostname may have changed since it was
    /// registered.
    fn update_node_metadata(&mut self, ctx: &mut Context<Self>) {
        let name = self.deps.config.node_name.clone();
        let mut metadata =
            node_object::metadata_patch(&self.machine_info, &self.deps.volumes.local_volumes_dir());
        self.node_state.options.add_labels(&mut metadata["labels"]);
        self.node_state.options.cloud.adapt_metadata_patch(&mut metadata);
        let patch = json!({ "metadata": metadata });
        let patched =
            self.call_api(ApiVerb::StrategicPatch, self.node_target(None, Some(&name)), &patch);
        ctx.spawn(patched.into_actor(self).map(|reply, actor, ctx| {
            // Without this patch the node's local volume directory is unknown, and no PVC can be provisioned here.
            if !reply.is_ok_and(|it| it.code < 500 && it.code != 409) {
                ctx.run_later(RETRY_DELAY, |actor, ctx| actor.update_node_metadata(ctx));
            }
            actor.report_node_status(ctx);
        }));
    }

    /// Updates the node status and the pods if this host's addresses have changed.
    fn sync_node_addresses(&mut self, ctx: &mut Context<Self>) {
        if !self.deps.addresses.refresh() {
            return;
        }
        let addresses = self.deps.addresses.get();
        tracing::info!(?addresses, "the host's addresses changed");
        self.machine_info = Arc::new(MachineInfo { addresses, ..(*self.machine_info).clone() });
        self.report_node_status(ctx);
        let pods: Vec<ActorRef<PodActor>> = self.pods.values().map(|it| it.actor.clone()).collect();
        for actor in pods {
            actor.tell_from(self, ctx, SyncPod);
        }
    }

    fn start_watch(&mut self, watch_kind: NodeWatchKind, ctx: &mut Context<Self>) {
        let now = self.deps.env.monotonic();
        let (request_id, resume) = self.watches.entry(watch_kind).or_default().begin_request(now);
        let session = self.session.clone();
        let request =
            async move { session.start_watch(StartNodeWatch { watch: watch_kind, resume }).await };
        ctx.spawn(request.into_actor(self).map(move |response, _, ctx| {
            if matches!(response, Ok(StartNodeWatchReply::Resumed | StartNodeWatchReply::Relist)) {
                return;
            }
            ctx.run_later(RETRY_DELAY, move |actor, ctx| {
                if actor.watches.get(&watch_kind).is_some_and(|it| it.is_latest(request_id)) {
                    actor.start_watch(watch_kind, ctx);
                }
            });
        }));
    }

    fn start_all_watches(&mut self, ctx: &mut Context<Self>) {
        for watch_kind in WATCH_KINDS {
            let is_for_network = matches!(
                watch_kind,
                NodeWatchKind::Policies | NodeWatchKind::Services | NodeWatchKind::EndpointSlices
            );
            if !is_for_network || self.network.uses_objects() {
                self.start_watch(watch_kind, ctx);
            }
        }
    }

    /// Restarts idle watches, because a watch can break without notice.
    fn restart_idle_watches(&mut self, ctx: &mut Context<Self>) {
        let now = self.deps.env.monotonic();
        let idle: Vec<NodeWatchKind> = self
            .watches
            .iter()
            .filter(|(_, it)| it.is_idle(now))
            .map(|(watch_kind, _)| *watch_kind)
            .collect();
        for watch_kind in idle {
            self.start_watch(watch_kind, ctx);
        }
    }

    fn pod_changed(&mut self, change: NodeWatchChange, ctx: &mut Context<Self>) {
        let Some(change) = self.deps.filter_pod(change) else { return };
        let uid = change.uid.as_str().to_owned();
        let Some(json) = &change.object else {
            self.pod_objects.remove(&uid);
            if self.pod_objects.is_empty() {
                self.pod_objects.clear(); // Frees the B-tree's last node.
            }
            return self.pod_deleted(&change, ctx);
        };
        self.pod_objects
            .insert(uid.clone(), PodObject { json: json.clone(), revision: change.revision });
        match self.parse_pod(json) {
            Ok(version) => self.add_or_update_pod(change, version, ctx),
            Err(reason) if !self.pods.contains_key(&uid) => {
                let rejection = TerminationReason {
                    reason: "PodFeatureUnsupported".to_owned(),
                    message: reason.to_string(),
                };
                self.reject_pod(&change, &StatusJson::of_pod(json), &rejection, ctx);
            }
            // A running pod whose spec can no longer be parsed keeps running unchanged.
            Err(reason) => self.system.record_trace_event(
                pod_trace_key(&change),
                format!("ignoring invalid pod update: {reason}"),
            ),
        }
    }

    fn add_or_update_pod(
        &mut self,
        change: NodeWatchChange,
        PodVersion { pod, spec_json, status }: PodVersion,
        ctx: &mut Context<Self>,
    ) {
        let uid = pod.metadata.uid.clone();
        let position =
            WatchPosition { restore_epoch: self.restore_epoch, revision: change.revision };
        if let Some(entry) = self.pods.get_mut(&uid) {
            entry.spec_json = spec_json;
            let pod = self.with_allocated_resources(pod, &status);
            self.update_pod(UpdatePod { pod, status, position }, ctx);
            return self.retry_pending_resizes(ctx);
        }
        if self.is_not_to_run(&status) && pod.metadata.deletion_timestamp.is_none() {
            return; // Only its deletion matters.
        }
        let key = (change.namespace.clone(), change.name.clone());
        let mut others = self.pods.values().map(|it| &it.pod.metadata);
        if others.any(|it| it.name == key.1 && it.namespace == key.0) {
            self.waiting_for_name.insert(key, change);
            return;
        }
        let started = status.has_start_time();
        if !started && self.has_unconfirmed_pods() {
            return self.postpone_admission(change, ctx);
        }
        let node_admission = match self.housekeeping.static_pods.contains(&pod) {
            _ if self.housekeeping.shutdown.is_some() => Err(shutdown_rejection()),
            true => Ok(()),
            false => self.housekeeping.pressure.admit(&pod),
        };
        // A pod that was admitted once is not rejected after an agent restart.
        let sysctls = &self.node_state.options.unsafe_sysctls;
        let admitted = node_admission
            .and_then(|()| admit(&pod, &self.other_active_pods(&uid), self.allocatable(), sysctls))
            .and_then(|()| {
                kactor_pod::apparmor::admit(&pod, || self.deps.driver.enforces_apparmor())
            });
        if !started && let Err(rejection) = admitted {
            return self.reject_pod(&change, &status, &rejection, ctx);
        }
        if !started
            && pod.metadata.deletion_timestamp.is_none()
            && self.defer_admission(&change, ctx)
        {
            return;
        }
        let pod = if started { self.with_allocated_resources(pod, &status) } else { pod };
        // A clone has none of the spare capacity that parsing leaves in lists.
        let pod = Arc::new(Pod::clone(&pod));
        self.start_pod_actor(key, spec_json, UpdatePod { pod, status, position });
    }

    fn start_pod_actor(&mut self, key: (String, String), spec_json: Bytes, update: UpdatePod) {
        let Some(self_ref) = self.self_ref.clone() else { return };
        let (pod, is_terminal) = (update.pod.clone(), update.status.is_terminal());
        let uid = pod.metadata.uid.clone();
        let (deps, system) = (self.deps.clone(), self.system.clone());
        let on_finished = self_ref.recipient::<PodFinished>();
        let latest = LatestUpdate::new(update);
        let child = ChildSpec::new(format!("pod/{}/{}", key.0, key.1), Executor::Node)
            .with_parent(self_ref.address().name.as_str().to_owned())
            .with_mailbox_capacity(POD_MAILBOX_CAPACITY)
            .restart(SupervisionPolicy::NON_ESSENTIAL);
        let update = latest.clone();
        let factory =
            move || PodActor::new(deps.clone(), system.clone(), on_finished.clone(), update.get());
        match self.system.start(child, factory) {
            Ok(actor) => {
                self.pods.insert(uid, PodEntry { actor, pod, spec_json, is_terminal, latest });
            }
            Err(error) => {
                tracing::error!(
                    error = %ErrorChain(&error),
                    "failed to start pod actor; will retry when the pod next changes"
                )
            }
        }
    }

    /// The pod was deleted without this node's confirmation, so its containers are killed immediately.
    fn pod_deleted(&mut self, change: &NodeWatchChange, ctx: &mut Context<Self>) {
        let key = (change.namespace.clone(), change.name.clone());
        if self.waiting_for_name.get(&key).is_some_and(|it| it.uid == change.uid) {
            self.waiting_for_name.remove(&key);
        }
        if let Some(entry) = self.pods.get(change.uid.as_str()) {
            let (mut pod, latest) = ((*entry.pod).clone(), entry.latest.get());
            if !self.terminate_offline_static_pod(&mut pod, latest.position) {
                pod.metadata.deletion_timestamp = Some(self.deps.env.wall().to_string());
                pod.metadata.deletion_grace_period_seconds = Some(0);
            }
            let update = UpdatePod { pod: Arc::new(pod), ..latest };
            self.update_pod(update, ctx);
        } else {
            // If the pod terminated before this agent started, only its logs are left to remove.
            let pod = Metadata {
                namespace: change.namespace.clone(),
                name: change.name.clone(),
                uid: change.uid.as_str().to_owned(),
                ..Metadata::default()
            };
            let logs = self.deps.logs();
            ctx.spawn(async move { logs.remove_pod(&pod).await }.into_actor(self));
        }
    }

    /// Re-sends the status because the node has been marked Unknown. The status is sent immediately, but at most once
    /// per heartbeat interval, to avoid a write loop with a control plane that keeps marking the node.
    fn force_status_report(&mut self) {
        let now = self.deps.env.monotonic();
        if self.last_ready_report.is_none_or(|it| now >= it + HEARTBEAT_INTERVAL) {
            (self.last_ready_report, self.needs_ready_report) = (Some(now), false);
            (self.reported_status, self.needs_status_resend) = (Value::Null, true);
        } else {
            self.needs_ready_report = true;
        }
    }

    fn object_changed(&mut self, watch_kind: NodeWatchKind, change: &NodeWatchChange) {
        let is_this_node =
            watch_kind == NodeWatchKind::Nodes && change.name == self.deps.config.node_name;
        if !is_this_node && !self.network.uses_objects() {
            return;
        }
        let object: Option<Value> =
            change.object.as_ref().and_then(|it| kactor_json::parse(it).ok());
        // The report for a deleted Node fails with 404, which registers the node again.
        self.needs_status_resend |= is_this_node && self.node_state.stored.observe(object.as_ref());
        if let (true, Some(node)) = (is_this_node, &object) {
            self.pending_admission.constraints = Some(NodeConstraints::from_node(node));
            self.deps.volume_owner.iter().for_each(|it| it.observe_node(node));
            if let Some(cidrs) = node_object::pod_cidrs(node) {
                self.set_up_network(&cidrs);
            }
            if self.node_uid != change.uid.as_str() {
                self.node_uid = change.uid.as_str().to_owned();
                // Objects owned by the previous Node were deleted with it, so republish them immediately.
                if let Some(storage) = self.deps.volumes.csi() {
                    storage.republish_state();
                }
            }
            if node_object::is_marked_unknown(node) {
                self.force_status_report();
            }
            if node_object::is_node_info_cleared(node, &self.machine_info) {
                self.needs_status_resend = true;
            }
        }
        self.network.object_changed(watch_kind, &change.namespace, &change.name, object.as_ref());
    }
}

fn pod_trace_key(change: &NodeWatchChange) -> String {
    format!("//pods/{}/{}", change.namespace, change.name)
}

impl Actor for AgentActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.self_ref = self.system.find::<AgentActor>(&self.name);
        self.watch_devices(ctx);
        self.node_state.protection_gaps = Vec::from_iter(self.unsafe_shim_gap());
        self.register(ctx);
        self.schedule_offline_start(ctx);
        run_every(ctx, &self.deps.env, HEARTBEAT_INTERVAL, |actor, ctx| {
            actor.sync_node_addresses(ctx);
            actor.check_network(ctx);
            actor.check_problems(ctx);
            actor.reconcile_cpusets(ctx);
            actor.update_qos_cgroups(ctx);
            if actor.registered {
                actor.send_heartbeat(ctx);
                actor.restart_idle_watches(ctx);
            }
            if std::mem::take(&mut actor.needs_ready_report) {
                actor.force_status_report();
                actor.report_node_status(ctx);
            }
        });
        run_every(ctx, &self.deps.env, STATUS_REPORT_INTERVAL, Self::report_node_status);
        self.check_pressure(true, ctx);
        self.poll_runtime(ctx);
        run_every(ctx, &self.deps.env, RUNTIME_POLL_INTERVAL, Self::poll_runtime);
        let mut events = self.deps.driver.events();
        let self_ref = self.self_ref.clone();
        let forward_events = async move {
            while let (Some(event), Some(self_ref)) = (events.next().await, &self_ref) {
                if self_ref.tell(RuntimeEvent(event)).await.is_err() {
                    return;
                }
            }
        };
        ctx.spawn(forward_events.into_actor(self));
    }
}

impl Handler<Ask<ObjectsChanged>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ObjectsChanged>, ctx: &mut Context<Self>) {
        let sender_host = match &ask.trace_context.from {
            MessageOrigin::Local(_) => None,
            MessageOrigin::Peer { host, .. } => Some(host),
        };
        if sender_host != self.session.host().as_ref() {
            return; // The batch is from a previous session. Dropping the request without a reply makes the sender stop that watch.
        }
        let batch = ask.body;
        annotate(format!("{:?} {:?}: {} changes", batch.watch, batch.kind, batch.changes.len()));
        self.apply_watch_batch(batch, ctx);
        ask.reply.reply(());
    }
}

impl AgentActor {
    fn apply_watch_batch(&mut self, batch: ObjectsChanged, ctx: &mut Context<Self>) {
        let outcome =
            self.watches.entry(batch.watch).or_default().apply(&batch, self.deps.env.monotonic());
        let ObjectsChanged { watch: watch_kind, changes, position, .. } = batch;
        match &outcome {
            BatchOutcome::Rejected => {
                tracing::debug!(
                    ?watch_kind,
                    "rejected watch events older than the last revision that the node has seen"
                );
                return;
            }
            BatchOutcome::StaleList => {
                tracing::warn!(
                    ?watch_kind,
                    "watch relisted at a revision older than the last revision that the node has seen; restarting \
                     the watch"
                );
                return self.start_watch(watch_kind, ctx);
            }
            BatchOutcome::Accepted { starts_relist: true } if watch_kind != NodeWatchKind::Pods => {
                self.network.begin_relist(watch_kind)
            }
            _ => {}
        }
        self.record_for_offline_start(watch_kind, &outcome, &changes);
        if watch_kind == NodeWatchKind::Pods {
            self.restore_epoch = position.restore_epoch;
        }
        let is_this_node = |it: &NodeWatchChange| it.name == self.deps.config.node_name;
        let ends_node_list =
            watch_kind == NodeWatchKind::Nodes && matches!(outcome, BatchOutcome::Complete { .. });
        let affects_this_node = ends_node_list
            || (watch_kind == NodeWatchKind::Nodes && changes.iter().any(is_this_node));
        // Since the last list, the Node may have been deleted, or restored from a snapshot with an older status.
        self.needs_status_resend |= ends_node_list && !self.node_uid.is_empty();
        let was_network_set_up = self.is_network_set_up();
        for change in changes {
            match watch_kind {
                NodeWatchKind::Pods => self.pod_changed(change, ctx),
                NodeWatchKind::Volumes => {
                    let work = local_volumes::observe(self.deps.volume_context(), change);
                    ctx.spawn(work.into_actor(self));
                }
                other => self.object_changed(other, &change),
            }
        }
        match (watch_kind, outcome) {
            (NodeWatchKind::Pods, BatchOutcome::Complete { listed }) => {
                self.remove_orphans(listed, ctx)
            }
            (NodeWatchKind::Volumes, BatchOutcome::Complete { listed }) => {
                self.deps.volume_owner.iter().for_each(|it| it.complete_list(&listed));
                self.network.complete_relist(watch_kind)
            }
            (other, BatchOutcome::Complete { .. }) => self.network.complete_relist(other),
            _ => {}
        }
        if !was_network_set_up && self.is_network_set_up() {
            self.sweep_orphans(ctx); // The pods may have been listed before the Node.
        }
        if watch_kind == NodeWatchKind::Pods {
            self.reconcile_cpusets(ctx);
            self.pod_watchers.wake();
        }
        if affects_this_node {
            self.report_node_status(ctx);
        }
    }
}

impl Handler<Tell<PodFinished>> for AgentActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PodFinished>, ctx: &mut Context<Self>) {
        let Some(finished) = self.pods.remove(&tell.body.uid) else { return };
        self.deps.volume_owner.iter().for_each(|it| it.release_pod(&tell.body.uid));
        if self.pods.is_empty() {
            self.pods.clear(); // Frees the B-tree's last node.
        }
        self.retry_pending_resizes(ctx);
        if let Some(change) = self.waiting_for_name.remove(&finished.key()) {
            // The actor name becomes free once the old actor has stopped.
            ctx.run_later(Duration::from_millis(20), move |actor, ctx| {
                // The pod may have been deleted during the delay.
                if actor.pod_objects.contains_key(change.uid.as_str()) {
                    actor.pod_changed(change, ctx);
                }
                actor.reconcile_cpusets(ctx);
            });
        }
    }
}

/// Requests the JSON of this node's pods.
#[derive(Debug, Clone, Copy)]
pub struct ListPods;

impl ActorMessage for ListPods {
    type Reply = Vec<Bytes>;
    const NAME: &'static str = "ListPods";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Shed;
}

impl Handler<Ask<ListPods>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ListPods>, _: &mut Context<Self>) {
        ask.reply.reply(self.pod_objects.values().map(PodObject::to_listed_json).collect());
    }
}

/// The session has a new peer (the peer restarted or moved to another host), so every watch must be restarted.
#[derive(Debug, Clone, Copy)]
pub struct SessionRenewed;

impl ActorMessage for SessionRenewed {
    type Reply = ();
    const NAME: &'static str = "SessionRenewed";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

impl Handler<Tell<SessionRenewed>> for AgentActor {
    type Result = ();

    fn handle(&mut self, _: Tell<SessionRenewed>, ctx: &mut Context<Self>) {
        if self.registered {
            self.send_heartbeat(ctx);
            self.start_all_watches(ctx);
        }
    }
}

#[cfg(test)]
mod tests;
