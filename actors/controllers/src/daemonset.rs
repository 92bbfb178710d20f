//! DaemonSet controller: runs one pod on each eligible node, pinned there by node affinity.
//!
//! Follows Kubernetes' pkg/controller/daemon. It first makes sure that each node has the right number of pods, then
//! replaces outdated pods a few at a time. It only modifies pods that the DaemonSet controls.

mod backoff;
mod pods;
mod rolling;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, ControllerRevision, DaemonSet, Meta, Node, Object, ObjectChange, Phase, Pod,
    TaintEffect,
};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::controller::{Controller, ReconcileContext};
use crate::owner::{self, ControllerRefManager};
use crate::plan::{EventSeverity, Plan, SendMode};
use crate::revisions::{self, POD_REVISION, RevisionOwner};
pub use backoff::FailedPodBackoff;

pub struct DaemonSetController;

impl Controller for DaemonSetController {
    const NAME: &'static str = "daemon-set-controller";
    const REPORTER: &'static str = "daemonset-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::DAEMON_SETS,
        watches::PODS,
        watches::CONTROLLER_REVISIONS,
        watches::NODES,
    ]);
    type KeyState = FailedPodBackoff;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::DaemonSet(daemon_set) => keys.push(daemon_set.meta.key.clone()),
                Object::Pod(it) => keys.extend(owner_keys(&it.meta, cache)),
                Object::ControllerRevision(it) => keys.extend(owner_keys(&it.meta, cache)),
                _ => {}
            }
        }
        let (before, after) = (as_node(&change.before), as_node(&change.after));
        if !has_same_placement_inputs(before, after) {
            let placement_on = |daemon_set: &DaemonSet, node: Option<&Node>| {
                node.map_or(DaemonPlacement::Forbidden, |it| placement(daemon_set, it))
            };
            let sets = cache.daemon_sets().iter();
            let affected = sets.filter(|it| placement_on(it, before) != placement_on(it, after));
            keys.extend(affected.map(|it| it.meta.key.clone()));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, backoff: &mut FailedPodBackoff) -> Plan {
        let mut plan = Plan::new();
        let Some(daemon_set) = ctx.cache.daemon_sets().get(ctx.key).map(|it| &**it) else {
            return plan;
        };
        if daemon_set.selector.is_everything() {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            plan.record_event(ctx.key, EventSeverity::Warning, "SelectingAll", message);
            return plan;
        }
        if daemon_set.meta.is_terminating() {
            return plan;
        }
        let manager = ref_manager(daemon_set);
        let pods = manager.claim_pods(&mut plan, ctx.cache, |_| true, |_| true);
        let history_owner = RevisionOwner {
            manager,
            template: &daemon_set.template,
            collision_count: daemon_set.status.collision_count,
            hash_label: POD_REVISION,
        };
        let history = history_owner.history(&mut plan, ctx.cache);
        if !plan.requests.is_empty() {
            return plan; // apply adoptions and releases first
        }
        let Some(revision) = history_owner.current(&mut plan, &history, ctx.cache) else {
            return plan;
        };
        plan.send_mode = SendMode::Concurrent;
        let mut sync =
            DaemonSetSync::new(ctx, daemon_set, hash_of(&revision).to_owned(), pods, plan);
        sync.manage_nodes(backoff);
        if sync.to_create.is_empty() && sync.to_delete.is_empty() {
            sync.rolling_update();
        }
        sync.create_and_delete_pods();
        sync.prune_history(&history, &revision);
        sync.sync_status();
        sync.plan
    }
}

fn ref_manager(daemon_set: &DaemonSet) -> ControllerRefManager<'_> {
    ControllerRefManager {
        api_version: "apps/v1",
        kind: "DaemonSet",
        meta: &daemon_set.meta,
        selector: &daemon_set.selector,
    }
}

fn owner_keys(object: &Meta, cache: &ClusterCache) -> Vec<Key> {
    owner::owner_keys(object, cache, cache.daemon_sets(), |it| &it.selector)
}

fn as_node(object: &Option<Object>) -> Option<&Node> {
    match object {
        Some(Object::Node(node)) => Some(node),
        _ => None,
    }
}

/// Whether the change cannot affect any DaemonSet's placement, as with a heartbeat.
fn has_same_placement_inputs(before: Option<&Node>, after: Option<&Node>) -> bool {
    match (before, after) {
        (None, None) => true,
        (Some(before), Some(after)) => {
            before.meta.labels == after.meta.labels && before.taints == after.taints
        }
        _ => false,
    }
}

/// The value of the `controller-revision-hash` label on a revision's pods.
fn hash_of(revision: &ControllerRevision) -> &str {
    let label = revision.meta.labels.get(POD_REVISION);
    label.map_or(revision.meta.name(), String::as_str)
}

/// Whether a node should get a daemon pod, and whether an existing one may stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DaemonPlacement {
    Required,
    /// No new pod is created, but an existing one may keep running.
    Tolerated,
    Forbidden,
}

fn placement(daemon_set: &DaemonSet, node: &Node) -> DaemonPlacement {
    let matches_node_name = daemon_set.node_name.is_empty() || daemon_set.node_name == node.name();
    if !matches_node_name || !daemon_set.pod.accepts_node(node.name(), &node.meta.labels) {
        return DaemonPlacement::Forbidden;
    }
    let has_untolerated = |effect: TaintEffect| {
        node.taints.iter().any(|it| it.effect == effect && !daemon_set.pod.tolerates(it))
    };
    if has_untolerated(TaintEffect::NoExecute) {
        DaemonPlacement::Forbidden
    } else if has_untolerated(TaintEffect::NoSchedule) {
        DaemonPlacement::Tolerated
    } else {
        DaemonPlacement::Required
    }
}

/// One reconcile of a DaemonSet.
struct DaemonSetSync<'a> {
    ctx: &'a ReconcileContext<'a>,
    daemon_set: &'a DaemonSet,
    /// The `controller-revision-hash` label value of the current template.
    hash: String,
    nodes: BTreeMap<&'a str, DaemonPlacement>,
    /// The pods by node. Each list starts with the pod that is kept if the node has too many.
    pods: BTreeMap<String, Vec<Arc<Pod>>>,
    /// The nodes on which to create a pod.
    to_create: Vec<String>,
    /// The pods to delete.
    to_delete: Vec<Arc<Pod>>,
    plan: Plan,
}

impl<'a> DaemonSetSync<'a> {
    fn new(
        ctx: &'a ReconcileContext<'a>,
        daemon_set: &'a DaemonSet,
        hash: String,
        pods: Vec<Arc<Pod>>,
        plan: Plan,
    ) -> Self {
        let nodes =
            ctx.cache.nodes().iter().map(|it| (it.name(), placement(daemon_set, it))).collect();
        let (to_create, to_delete) = (Vec::new(), Vec::new());
        Self { ctx, daemon_set, hash, nodes, pods: by_node(pods), to_create, to_delete, plan }
    }

    /// Creates missing pods and deletes surplus ones on each node.
    fn manage_nodes(&mut self, backoff: &mut FailedPodBackoff) {
        for (node, placement) in self.nodes.clone() {
            let node_pods = self.pods.get(node).cloned().unwrap_or_default();
            match placement {
                DaemonPlacement::Required if node_pods.is_empty() => {
                    self.to_create.push(node.to_owned())
                }
                DaemonPlacement::Required | DaemonPlacement::Tolerated => {
                    self.manage_node_pods(node, placement, node_pods, backoff);
                }
                DaemonPlacement::Forbidden => {
                    self.to_delete
                        .extend(node_pods.into_iter().filter(|it| !it.meta.is_terminating()));
                }
            }
        }
        // No other controller deletes unscheduled pods that are pinned to a deleted node.
        for (node, pods) in &self.pods {
            if !self.nodes.contains_key(node.as_str()) {
                let unscheduled =
                    pods.iter().filter(|it| it.node.is_none() && !it.meta.is_terminating());
                self.to_delete.extend(unscheduled.cloned());
            }
        }
    }

    /// Replaces terminal pods and leaves one pod on the node, or two during a surge update.
    fn manage_node_pods(
        &mut self,
        node: &str,
        placement: DaemonPlacement,
        node_pods: Vec<Arc<Pod>>,
        backoff: &mut FailedPodBackoff,
    ) {
        let describe = |it: &Pod| format!("{}/{} on node {node}", it.meta.namespace(), it.name());
        let (mut running, mut is_backing_off) = (Vec::new(), false);
        for pod in node_pods.into_iter().filter(|it| !it.meta.is_terminating()) {
            match pod.phase {
                Phase::Failed => {
                    let generation = self.daemon_set.meta.generation;
                    if let Err(retry_at) = backoff.try_replace(generation, node, self.ctx.now) {
                        self.plan.requeue_at(retry_at);
                        is_backing_off = true;
                        continue;
                    }
                    let message =
                        format!("Found failed daemon pod {}, will try to kill it", describe(&pod));
                    let reason = "FailedDaemonPod";
                    self.plan.record_event(self.ctx.key, EventSeverity::Warning, reason, message);
                    self.to_delete.push(pod);
                }
                Phase::Succeeded => {
                    let message = format!(
                        "Found succeeded daemon pod {}, will try to delete it",
                        describe(&pod)
                    );
                    let reason = "SucceededDaemonPod";
                    self.plan.record_event(self.ctx.key, EventSeverity::Normal, reason, message);
                    self.to_delete.push(pod);
                }
                _ => running.push(pod),
            }
        }
        if !self.allows_surge() {
            self.to_delete.extend(running.into_iter().skip(1));
        } else if running.is_empty() && !is_backing_off && placement == DaemonPlacement::Required {
            self.to_create.push(node.to_owned());
        } else if running.len() > 1 {
            self.prune_surge_pods(running);
        }
    }

    /// Deletes the oldest unused revisions beyond the history limit.
    fn prune_history(&mut self, history: &[Arc<ControllerRevision>], current: &ControllerRevision) {
        let live: BTreeSet<&str> = self
            .pods
            .values()
            .flatten()
            .filter_map(|it| it.meta.labels.get(POD_REVISION).map(String::as_str))
            .collect();
        let old: Vec<&Arc<ControllerRevision>> =
            history.iter().filter(|it| it.meta.uid != current.meta.uid).collect();
        let limit = usize::try_from(self.daemon_set.revision_history_limit).unwrap_or(0);
        let n_surplus = old.len().saturating_sub(limit);
        let unused: Vec<_> = old.into_iter().filter(|it| !live.contains(hash_of(it))).collect();
        revisions::prune(&mut self.plan, &unused, n_surplus);
    }
}

fn by_node(pods: Vec<Arc<Pod>>) -> BTreeMap<String, Vec<Arc<Pod>>> {
    let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in pods {
        let is_finished = pod.is_terminal() && pod.meta.is_terminating();
        let node = pod.node.as_deref().or_else(|| pod.spec.named_node()).map(str::to_owned);
        if let Some(node) = node.filter(|_| !is_finished) {
            by_node.entry(node).or_default().push(pod);
        }
    }
    for pods in by_node.values_mut() {
        pods.sort_by(|a, b| keep_order(a).cmp(&keep_order(b)));
    }
    by_node
}

/// Sort key for the pod to keep on a node: scheduled pods first, then the oldest.
fn keep_order(pod: &Pod) -> (bool, Timestamp, &str) {
    (pod.node.is_none(), pod.meta.created, pod.name())
}

#[cfg(test)]
mod tests;
