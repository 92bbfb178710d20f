//! StatefulSet controller: runs one pod per ordinal, with a stable name and its own PVCs, in order or in parallel.
//!
//! Follows Kubernetes' pkg/controller/statefulset. It first creates pods, then scales down, then updates. An ordinal
//! never has two pods, because the replacement needs the same name. It only modifies pods that the StatefulSet
//! controls.

mod claims;
mod pods;
mod rolling;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, ControllerRevision, Meta, Object, ObjectChange, Phase, Pod, StatefulSet,
};
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner::{self, ControllerRefManager};
use crate::plan::{Plan, SendMode};
use crate::revisions::{self, POD_REVISION, RevisionOwner};

/// Maximum number of requests per reconcile, which matters with `podManagementPolicy: Parallel`.
const REQUESTS_PER_RECONCILE_MAX: usize = 500;

pub struct StatefulSetController;

impl Controller for StatefulSetController {
    const NAME: &'static str = "statefulset-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::STATEFUL_SETS,
        watches::CONTROLLER_REVISIONS,
        watches::PODS,
        watches::PVCS,
    ]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        let is_pod = matches!(change.object(), Some(Object::Pod(_)));
        if (is_pod && cache.stateful_sets().is_empty()) || owner::is_irrelevant_to_counts(change) {
            return keys;
        }
        for state in change.states() {
            match state {
                Object::StatefulSet(stateful_set) => keys.push(stateful_set.meta.key.clone()),
                Object::ControllerRevision(it) => keys.extend(owner_keys(&it.meta, cache)),
                Object::Pod(pod) => {
                    keys.extend(owner_keys(&pod.meta, cache));
                    // A StatefulSet may be waiting for this pod's name to become free, regardless of which controller
                    // owns the pod.
                    keys.extend(key_by_pod_name(&pod.meta, cache));
                }
                Object::PersistentVolumeClaim(claim) => {
                    let stateful_sets = cache.stateful_sets().in_namespace(claim.meta.namespace());
                    let owning = stateful_sets.filter(|it| it.owns_claim_name(claim.meta.name()));
                    keys.extend(owning.map(|it| it.meta.key.clone()));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(stateful_set) = ctx.cache.stateful_sets().get(ctx.key).map(|it| &**it) else {
            return plan;
        };
        let manager = ref_manager(stateful_set);
        let has_ordinal_name = |it: &Meta| stateful_set.ordinal_of(it.name()).is_some();
        let pods = manager.claim_pods(&mut plan, ctx.cache, |_| true, has_ordinal_name);
        let history_owner = RevisionOwner {
            manager,
            template: &stateful_set.template,
            collision_count: stateful_set.status.collision_count,
            hash_label: "controller.kubernetes.io/hash",
        };
        let history = history_owner.history(&mut plan, ctx.cache);
        if !plan.requests.is_empty() {
            return plan; // apply adoptions and releases first
        }
        let Some(update) = history_owner.current(&mut plan, &history, ctx.cache) else {
            return plan;
        };
        let current =
            history.iter().find(|it| it.meta.name() == stateful_set.status.current_revision);
        let current = current.unwrap_or(&update).clone();
        let mut sync = StatefulSetSync {
            ctx,
            stateful_set,
            pods: by_ordinal(stateful_set, pods),
            current_revision: current,
            update_revision: update,
            plan,
        };
        if !stateful_set.meta.is_terminating() {
            sync.step();
            sync.prune_history(&history);
        }
        sync.sync_status();
        sync.plan
    }
}

fn ref_manager(stateful_set: &StatefulSet) -> ControllerRefManager<'_> {
    ControllerRefManager {
        api_version: "apps/v1",
        kind: "StatefulSet",
        meta: &stateful_set.meta,
        selector: &stateful_set.selector,
    }
}

fn owner_keys(object: &Meta, cache: &ClusterCache) -> Vec<Key> {
    owner::owner_keys(object, cache, cache.stateful_sets(), |it| &it.selector)
}

fn key_by_pod_name(pod: &Meta, cache: &ClusterCache) -> Option<Key> {
    let (stateful_set, _) = pod.name().rsplit_once('-')?;
    let key = Key::new("apps", "statefulsets", pod.namespace(), stateful_set).ok()?;
    cache.stateful_sets().get(&key).map(|it| it.meta.key.clone())
}

fn by_ordinal(stateful_set: &StatefulSet, pods: Vec<Arc<Pod>>) -> BTreeMap<i64, Arc<Pod>> {
    pods.into_iter().filter_map(|it| Some((stateful_set.ordinal_of(it.name())?, it))).collect()
}

/// Whether the reconcile may continue with the next ordinal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OrdinalProgress {
    Next,
    Wait,
}

/// One reconcile of a StatefulSet.
struct StatefulSetSync<'a> {
    ctx: &'a ReconcileContext<'a>,
    stateful_set: &'a StatefulSet,
    pods: BTreeMap<i64, Arc<Pod>>,
    /// The revision of the pods below the partition.
    current_revision: Arc<ControllerRevision>,
    /// The revision of the current template.
    update_revision: Arc<ControllerRevision>,
    plan: Plan,
}

impl StatefulSetSync<'_> {
    fn step(&mut self) {
        if self.stateful_set.is_parallel {
            self.plan.send_mode = SendMode::Concurrent;
        }
        if self.ensure_pods() == OrdinalProgress::Next && self.scale_down() == OrdinalProgress::Next
        {
            self.rolling_update();
        }
    }

    /// Ensures that each ordinal has a pod. With `OrderedReady`, an unavailable pod blocks all later ordinals.
    fn ensure_pods(&mut self) -> OrdinalProgress {
        for ordinal in self.stateful_set.ordinals() {
            let step = match self.pods.get(&ordinal).cloned() {
                None => self.create_pod(ordinal),
                Some(pod) if pod.is_terminal() => self.replace_terminal(&pod),
                Some(pod) => self.sync_pod(&pod, ordinal),
            };
            let is_full =
                self.plan.requests.len() >= REQUESTS_PER_RECONCILE_MAX || self.plan.is_full();
            if is_full || (step == OrdinalProgress::Wait && !self.stateful_set.is_parallel) {
                return OrdinalProgress::Wait;
            }
        }
        OrdinalProgress::Next
    }

    /// Deletes pods outside the ordinal range, highest first. With `OrderedReady`, an unavailable pod is deleted only
    /// if no lower one is unavailable too.
    fn scale_down(&mut self) -> OrdinalProgress {
        let range = self.stateful_set.ordinals();
        let condemned: Vec<(i64, Arc<Pod>)> = self
            .pods
            .iter()
            .rev()
            .filter(|(ordinal, _)| !range.contains(ordinal))
            .map(|(ordinal, pod)| (*ordinal, pod.clone()))
            .collect();
        let mut claims = OrdinalProgress::Next;
        for (ordinal, pod) in &condemned {
            if self.sync_claim_owners(pod, *ordinal) == OrdinalProgress::Wait {
                claims = OrdinalProgress::Wait;
            }
        }
        if claims == OrdinalProgress::Wait {
            return OrdinalProgress::Wait; // a PVC must be owned by its pod before the pod is deleted
        }
        let lowest_unavailable = condemned.iter().rev().find(|it| !self.is_available(&it.1));
        let lowest_unavailable = lowest_unavailable.map(|it| it.0);
        for (ordinal, pod) in &condemned {
            let is_next = self.is_available(pod) || lowest_unavailable == Some(*ordinal);
            if !pod.meta.is_terminating() && (is_next || self.stateful_set.is_parallel) {
                self.delete_pod(pod);
            }
            if !self.stateful_set.is_parallel {
                return OrdinalProgress::Wait;
            }
        }
        OrdinalProgress::Next
    }

    /// Whether the pod is running, ready for `minReadySeconds`, and not terminating.
    fn is_available(&self, pod: &Pod) -> bool {
        pod.phase == Phase::Running
            && !pod.meta.is_terminating()
            && pod.is_available(self.stateful_set.min_ready_seconds, self.ctx.now)
    }

    /// Deletes the oldest unused revisions beyond the history limit.
    fn prune_history(&mut self, history: &[Arc<ControllerRevision>]) {
        let mut live: BTreeSet<&str> =
            self.pods.values().filter_map(|it| revision_of(it)).collect();
        live.extend([self.current_revision.meta.name(), self.update_revision.meta.name()]);
        let unused: Vec<&Arc<ControllerRevision>> =
            history.iter().filter(|it| !live.contains(it.meta.name())).collect();
        let limit = usize::try_from(self.stateful_set.revision_history_limit).unwrap_or(0);
        revisions::prune(&mut self.plan, &unused, unused.len().saturating_sub(limit));
    }
}

/// The name of the pod's ControllerRevision.
fn revision_of(pod: &Pod) -> Option<&str> {
    pod.meta.labels.get(POD_REVISION).map(String::as_str)
}

#[cfg(test)]
mod tests;
