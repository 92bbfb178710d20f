//! Starts static pods and saved pods if the node cannot register after a boot.
//!
//! The saved objects take the same path as watched ones, but no watch gets a position, and nothing is removed for being
//! absent. The first real lists then replace them, like any relist. A pod that was started here has revision 0 until
//! the API confirms it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kactor_drivers::status::{SandboxState, SandboxStatus};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{MIRROR_POD_ANNOTATION, SERVICE_NAME_LABEL};
use kactor_pod::spec::Pod;
use kactor_protocol::node::{
    ANNOUNCED_BY_ANNOTATION, NodeWatchChange, NodeWatchKind, WatchPosition,
};
use kactor_protocol::{ErrorChain, Revision};
use kactor_runtime::prelude::*;

use super::AgentActor;
use super::watch_state::BatchOutcome;
use crate::node::static_pods::mirror_pod;
use crate::offline::saved_state::{SavedState, WatchedObject};
use crate::offline::{OfflineScope, OfflineStart, rules};

/// How long the node tries to register before it starts offline.
const START_DELAY: Duration = Duration::from_secs(2);
const READINESS_INTERVAL: Duration = Duration::from_millis(250);
const MANIFEST_INTERVAL: Duration = Duration::from_secs(5);
/// How long after the registration new pods wait for outdated ones to release their ports and resources.
const ADMISSION_DELAY_MAX: Duration = Duration::from_secs(30);

fn to_change(it: &WatchedObject) -> NodeWatchChange {
    NodeWatchChange {
        namespace: it.namespace.clone(),
        name: it.name.clone(),
        uid: it.uid.as_str().into(),
        revision: Revision::default(),
        object: Some(it.json.clone().into()),
    }
}

fn parse(it: &WatchedObject) -> Value {
    kactor_json::parse(it.json.as_bytes()).unwrap_or_default()
}

fn is_mirror_pod(pod: &Pod) -> bool {
    pod.metadata.annotations.contains_key(MIRROR_POD_ANNOTATION)
}

/// Returns the state to start from, or `None` if the host has not rebooted. Its pods and its network rules then remain
/// as the previous process left them, which is newer than the saved state.
fn load(offline: &OfflineStart, node: String, sandboxes: &[SandboxStatus]) -> Option<SavedState> {
    let state = offline.host.read().and_then(|it| SavedState::decode(&it, &node));
    let state = state.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "failed to read the state for an offline start; only static pods start");
        }
        SavedState { node, ..SavedState::default() }
    });
    let has_running_pods = sandboxes.iter().any(|it| it.state == SandboxState::Ready);
    (state.is_in_use || !has_running_pods).then_some(SavedState { is_in_use: true, ..state })
}

impl AgentActor {
    pub(super) fn schedule_offline_start(&mut self, ctx: &mut Context<Self>) {
        let Some(offline) = self.deps.offline.clone() else { return };
        ctx.run_later(START_DELAY, move |actor, ctx| {
            if actor.registered {
                return;
            }
            let (deps, for_load) = (actor.deps.clone(), offline.clone());
            let work = async move {
                let sandboxes =
                    deps.driver.list().await.map_err(|it| ErrorChain(&it).to_string())?;
                let node = deps.config.node_name.clone();
                let loaded = deps.env.blocking(async move {
                    let state = load(&for_load, node, &sandboxes)?;
                    Some((state, sandboxes))
                });
                Ok::<_, String>(loaded.await.flatten())
            };
            ctx.spawn(work.into_actor(actor).map(move |result, actor, ctx| match result {
                _ if actor.registered || actor.housekeeping.shutdown.is_some() => {}
                Ok(Some((state, sandboxes))) => {
                    actor.start_offline(offline, state, &sandboxes, ctx)
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(error, "failed to list pods for an offline start; will retry");
                    actor.schedule_offline_start(ctx);
                }
            }));
        });
    }

    fn start_offline(
        &mut self,
        offline: Arc<OfflineStart>,
        state: SavedState,
        sandboxes: &[SandboxStatus],
        ctx: &mut Context<Self>,
    ) {
        // Written before any pod runs, so that a restart of kactor continues from the same state.
        if let Err(error) = state.encode().and_then(|it| offline.host.write(&it)) {
            tracing::warn!(%error, "failed to record the offline start; a restart of kactor will wait for the API");
        }
        offline.set_objects(Some(state.objects));
        let (pods, others): (Vec<_>, Vec<_>) =
            state.watched.into_iter().partition(|it| it.watch == NodeWatchKind::Pods);
        // Without a saved state, the policies remain unknown, and only host network pods can run.
        if !others.is_empty() {
            self.restore_network(others, offline.clone(), ctx);
        }
        let (mirror_pods, mut pods): (Vec<_>, Vec<_>) =
            pods.into_iter().partition(|it| rules::is_static(&parse(it)));
        // A pod with neither a sandbox nor an address was torn down after the last save. With only an address, its
        // sandbox was being replaced.
        let attached = self.deps.pod_network.attached_pods();
        // A pod with another address would be taken for another pod by the saved Services and NetworkPolicies.
        let keeps_addresses = self.deps.pod_network.keeps_addresses();
        pods.retain(|it| {
            offline.scope == OfflineScope::AllPods
                && (attached.contains(&it.uid)
                    || sandboxes.iter().any(|sandbox| sandbox.spec.id.0 == it.uid))
                && (keeps_addresses || parse(it)["spec"]["hostNetwork"] == true)
        });
        tracing::warn!(
            saved_pods = pods.len(),
            "the control plane is not responding; starting static pods and saved pods without it"
        );
        let running = sandboxes.iter().filter(|it| it.state == SandboxState::Ready);
        let running = running
            .map(|it| (format!("{}/{}", it.spec.namespace, it.spec.name), it.spec.id.0.clone()));
        self.sync_offline_static_pods(offline, mirror_pods, running.collect(), ctx);
        for pod in &pods {
            self.pod_changed(to_change(pod), ctx);
        }
        // A static pod whose manifest was changed or removed would keep its host ports until the node connects.
        let suffix = format!("-{}", self.deps.config.node_name);
        let stopped = sandboxes.iter().filter(|it| it.state != SandboxState::Ready);
        let static_pods = stopped.filter(|it| it.spec.name.ends_with(&suffix));
        self.detach_unless_live(static_pods.map(|it| it.spec.id.0.clone()).collect(), ctx);
        self.reconcile_cpusets(ctx);
    }

    fn restore_network(
        &mut self,
        objects: Vec<WatchedObject>,
        offline: Arc<OfflineStart>,
        ctx: &mut Context<Self>,
    ) {
        let mut local_slices = Vec::new();
        // The Services with `publishNotReadyAddresses`, by namespace and name. Their endpoints stay as they were saved.
        let mut always_ready: BTreeSet<(&str, &str)> = BTreeSet::new();
        let kinds = [
            NodeWatchKind::Nodes,
            NodeWatchKind::Policies,
            NodeWatchKind::Services,
            NodeWatchKind::EndpointSlices,
        ];
        for kind in kinds {
            self.network.begin_relist(kind);
            for it in objects.iter().filter(|it| it.watch == kind) {
                let mut object = parse(it);
                // Another host may announce the load balancer's address by now.
                if meta::annotation(&object, ANNOUNCED_BY_ANNOTATION).is_some() {
                    meta::set_annotation(&mut object, ANNOUNCED_BY_ANNOTATION, "");
                }
                let node = self.deps.config.node_name.as_str();
                if object["spec"]["publishNotReadyAddresses"] == true {
                    always_ready.insert((it.namespace.as_str(), it.name.as_str()));
                }
                let service = meta::label(&object, SERVICE_NAME_LABEL).unwrap_or_default();
                let follows_readiness = kind == NodeWatchKind::EndpointSlices
                    && it.json.contains(node)
                    && !always_ready.contains(&(it.namespace.as_str(), service));
                if follows_readiness {
                    rules::set_local_readiness(&mut object, node, &BTreeSet::new());
                    local_slices.push(it.clone());
                }
                let object = Some(object.to_vec().into());
                self.object_changed(kind, &NodeWatchChange { object, ..to_change(it) });
            }
            self.network.complete_relist(kind);
        }
        self.sync_offline_endpoints(offline, local_slices, BTreeSet::new(), ctx);
    }

    /// Kills the pods that started from the saved state. A removed host gets no pod list that would end them.
    fn kill_saved_pods(&mut self, ctx: &mut Context<Self>) {
        for change in self.deletions(|it| !is_mirror_pod(it)) {
            if self.pod_objects.contains_key(change.uid.as_str()) {
                tracing::warn!(
                    pod = format!("{}/{}", change.namespace, change.name),
                    "killing a pod that started offline, because this host is no longer a member"
                );
                self.pod_changed(change, ctx);
            }
        }
    }

    /// Returns the changes that delete the selected pods.
    fn deletions(&self, is_selected: impl Fn(&Pod) -> bool) -> Vec<NodeWatchChange> {
        let selected = self.pods.iter().filter(|(_, it)| is_selected(&it.pod));
        let changes = selected.map(|(uid, it)| NodeWatchChange {
            namespace: it.pod.metadata.namespace.clone(),
            name: it.pod.metadata.name.clone(),
            uid: uid.as_str().into(),
            revision: Revision::default(),
            object: None,
        });
        changes.collect()
    }

    /// Sends the Services' traffic to this node's pods only while they are ready, and notices the host's removal.
    fn sync_offline_endpoints(
        &mut self,
        offline: Arc<OfflineStart>,
        slices: Vec<WatchedObject>,
        applied: BTreeSet<String>,
        ctx: &mut Context<Self>,
    ) {
        if self.registered {
            return;
        }
        if offline.is_host_removed() {
            self.kill_saved_pods(ctx);
        }
        let ready_pods = offline.ready_pods.lock().clone();
        for it in slices.iter().filter(|_| ready_pods != applied) {
            let mut slice = parse(it);
            rules::set_local_readiness(&mut slice, &self.deps.config.node_name, &ready_pods);
            self.network.object_changed(it.watch, &it.namespace, &it.name, Some(&slice));
        }
        ctx.run_later(READINESS_INTERVAL, move |actor, ctx| {
            actor.sync_offline_endpoints(offline, slices, ready_pods, ctx);
        });
    }

    /// Runs the pods of the manifests. A pod with a saved mirror pod has its UID, and so survives the registration.
    /// `unadopted` has the UIDs of the pods that the previous process left running, by full name.
    fn sync_offline_static_pods(
        &mut self,
        offline: Arc<OfflineStart>,
        mirror_pods: Vec<WatchedObject>,
        mut unadopted: BTreeMap<String, String>,
        ctx: &mut Context<Self>,
    ) {
        let Some(source) = self.deps.static_pod_source.clone() else { return };
        if self.registered || self.housekeeping.shutdown.is_some() {
            return;
        }
        let (files, node) = (source.read(), self.deps.config.node_name.clone());
        self.housekeeping.static_pods.update(&files, &node);
        let removed =
            self.deletions(|it| is_mirror_pod(it) && !self.housekeeping.static_pods.contains(it));
        for change in removed {
            self.pod_changed(change, ctx);
        }
        let (mut errors, mut names) = (files.errors.clone(), BTreeSet::new());
        for mut pod in files.pods.iter().map(|it| mirror_pod(it, &node)) {
            let name = meta::full_name(&pod);
            if !rules::can_start(&pod) || !names.insert(name.clone()) {
                continue;
            }
            let hash = meta::annotation(&pod, MIRROR_POD_ANNOTATION).unwrap_or_default().to_owned();
            let has_hash = |it: &&WatchedObject| {
                meta::annotation(&parse(it), MIRROR_POD_ANNOTATION) == Some(hash.as_str())
            };
            let change = if let Some(saved) = mirror_pods.iter().find(has_hash) {
                to_change(saved)
            } else if let Err(error) = offline.host.default_and_validate(&mut pod) {
                errors.push(format!("pod {name}: {error}"));
                continue;
            } else {
                pod["metadata"]["uid"] = json!(hash.repeat(2));
                NodeWatchChange {
                    namespace: meta::namespace(&pod).to_owned(),
                    name: meta::name(&pod).to_owned(),
                    uid: meta::uid(&pod).into(),
                    revision: Revision::default(),
                    object: Some(pod.to_vec().into()),
                }
            };
            let uid = change.uid.as_str();
            // The manifest changed while kactor was stopped. Without an actor, nothing would stop the earlier pod.
            if unadopted.get(&name).is_some_and(|it| it != uid) {
                errors.push(format!(
                    "pod {name}: an earlier version is still running; it is replaced when the node connects"
                ));
                continue;
            }
            unadopted.remove(&name);
            if !self.pod_objects.contains_key(uid) && !self.pods.contains_key(uid) {
                self.admit_without_node_lookup(change, ctx);
            }
        }
        self.report_static_pod_errors(errors);
        ctx.run_later(MANIFEST_INTERVAL, move |actor, ctx| {
            actor.sync_offline_static_pods(offline, mirror_pods, unadopted, ctx);
        });
    }

    /// If `pod` is a static pod that was started offline, marks it as deleted with its grace period and returns true.
    /// Nobody forced its deletion, and its successor waits for the name.
    pub(super) fn terminate_offline_static_pod(
        &self,
        pod: &mut Pod,
        position: WatchPosition,
    ) -> bool {
        let is_offline_static_pod = self.deps.offline.is_some()
            && position == WatchPosition::default()
            && is_mirror_pod(pod);
        if is_offline_static_pod && pod.metadata.deletion_timestamp.is_none() {
            let deadline = self.deps.env.wall().plus(pod.spec.grace_period());
            pod.metadata.deletion_timestamp = Some(deadline.to_string());
        }
        is_offline_static_pod
    }

    /// Called when the node has registered.
    pub(super) fn end_offline_start(&mut self) {
        if let Some(offline) = self.deps.offline.as_ref().filter(|it| it.is_offline()) {
            tracing::info!(
                "connected to the control plane; reconciling the pods that started without it"
            );
            offline.set_objects(None);
            self.housekeeping.delay_admission_until =
                self.deps.env.monotonic() + ADMISSION_DELAY_MAX;
        }
    }

    /// Whether pods run that the API has not confirmed. A new pod must not be rejected because of them.
    pub(super) fn has_unconfirmed_pods(&self) -> bool {
        self.deps.env.monotonic() < self.housekeeping.delay_admission_until
            && self.pods.values().any(|it| it.latest.get().position == WatchPosition::default())
    }

    pub(super) fn record_for_offline_start(
        &self,
        kind: NodeWatchKind,
        outcome: &BatchOutcome,
        changes: &[NodeWatchChange],
    ) {
        let Some(offline) = &self.deps.offline else { return };
        if *outcome == (BatchOutcome::Accepted { starts_relist: true }) {
            offline.begin_relist(kind);
        }
        offline.record_changes(kind, changes, matches!(outcome, BatchOutcome::Complete { .. }));
    }
}
