//! ReplicaSet controller: keeps exactly `.spec.replicas` active pods.
//!
//! Follows Kubernetes' pkg/controller/replicaset. Invariant: it never deletes a pod that it does not own. It needs no
//! expectations cache, because a key has one plan in flight and its next reconcile sees that plan's writes.
//! ReplicationControllers use the same code (`ReplicaKind`).

mod counts;
pub(crate) mod ranking;
mod status;

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange, Pod, ReplicaSet, Table};
use kactor_protocol::store::Key;

use self::counts::{PodCounter, PodCounts};
use crate::controller::{Controller, ReconcileContext};
use crate::owner::{self, ControllerRefManager};
use crate::plan::{EventSeverity, ObjectEvent, Plan, SendMode};
use crate::write_throttle::{UNTHROTTLED_PODS_MAX, WriteThrottle};

/// Maximum number of pods created or deleted per reconcile (Kubernetes' burstReplicas).
const BURST_REPLICAS: usize = 500;
/// The minimum time between status updates of a large ReplicaSet. Each update also changes the status of its
/// Deployment.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// What the controller remembers about a large ReplicaSet.
#[derive(Debug, Default)]
pub struct ReplicaState {
    /// Counts the pods incrementally. It is created only after the first reconcile, because building it would be
    /// wasted work for a caller that discards this state.
    counter: Option<PodCounter>,
    throttle: WriteThrottle,
}

/// Describes a kind with ReplicaSet semantics.
pub(crate) struct ReplicaKind {
    pub group: &'static str,
    pub api_version: &'static str,
    pub kind: &'static str,
    pub resource: &'static str,
    pub cached_objects: fn(&ClusterCache) -> &Table<ReplicaSet>,
    /// Whether its status has `terminatingReplicas`.
    pub reports_terminating: bool,
}

const REPLICA_SETS: ReplicaKind = ReplicaKind {
    group: "apps",
    api_version: "apps/v1",
    kind: "ReplicaSet",
    resource: "replicasets",
    cached_objects: ClusterCache::replica_sets,
    reports_terminating: true,
};

pub struct ReplicaSetController;

impl Controller for ReplicaSetController {
    const NAME: &'static str = "replicaset-controller";
    const WATCHES: Watches = Watches::Only(&[watches::REPLICA_SETS, watches::PODS]);
    type KeyState = ReplicaState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        REPLICA_SETS.affected_keys(change, cache)
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut ReplicaState) -> Plan {
        REPLICA_SETS.reconcile(ctx, state)
    }
}

impl ReplicaKind {
    pub(crate) fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        if owner::is_irrelevant_to_counts(change) {
            return keys;
        }
        for state in change.states() {
            let key = &state.meta().key;
            match state {
                Object::Pod(pod) => {
                    let replica_sets = (self.cached_objects)(cache);
                    keys.extend(owner::owner_keys(&pod.meta, cache, replica_sets, |it| {
                        &it.selector
                    }));
                }
                _ if key.group() == self.group && key.resource() == self.resource => {
                    keys.push(key.clone());
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    pub(crate) fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut ReplicaState) -> Plan {
        let mut plan = Plan::new();
        let Some(replica_set) = (self.cached_objects)(ctx.cache).get(ctx.key) else {
            return plan;
        };
        let n_desired = usize::try_from(replica_set.replicas).unwrap_or(0);
        let status = &replica_set.status;
        let n_reported = status.replicas.saturating_add(status.terminating.unwrap_or(0));
        let n_pods = n_desired.max(usize::try_from(n_reported).unwrap_or(0));
        let tracked = state.counter.as_mut().and_then(|it| it.count(replica_set, ctx));
        // Adopting, releasing and deleting need the list of pods, not only their counts.
        let (counts, active) = match tracked.filter(|it| it.active <= n_desired) {
            Some(counts) => {
                if counts.active == n_desired
                    && status.observed_generation == replica_set.meta.generation
                    && let Some(postponed) = state.throttle.postponed_plan(ctx)
                {
                    return postponed;
                }
                (counts, Vec::new())
            }
            None => {
                let manager = self.ref_manager(replica_set);
                let active = manager.claim_pods(&mut plan, ctx.cache, Pod::is_active, |_| true);
                (PodCounts::of(replica_set, &active, ctx), active)
            }
        };
        if !replica_set.meta.is_terminating() {
            let n_missing = n_desired.saturating_sub(counts.active);
            let n_surplus = counts.active.saturating_sub(n_desired);
            assert!(n_missing == 0 || n_surplus == 0, "pods cannot be both missing and surplus");
            plan.pod_counts = Some((counts.active, n_desired));
            self.create_pods(&mut plan, replica_set, n_missing, ctx);
            // Deletions are sent first, so they would hit a pod whose adoption may still fail.
            if active.iter().all(|it| it.meta.is_controlled_by(&replica_set.meta.uid)) {
                let n_surplus = n_surplus.min(BURST_REPLICAS);
                self.delete_pods(&mut plan, replica_set, &active, n_surplus, ctx);
            }
        }
        status::plan_status(&mut plan, replica_set, counts, ctx, self.reports_terminating);
        if n_pods > UNTHROTTLED_PODS_MAX {
            state.counter.get_or_insert_default();
            state.throttle.record(&plan, n_pods, ctx.now, STATUS_INTERVAL);
        } else {
            *state = ReplicaState::default();
        }
        plan
    }

    fn ref_manager<'a>(&self, replica_set: &'a ReplicaSet) -> ControllerRefManager<'a> {
        ControllerRefManager {
            api_version: self.api_version,
            kind: self.kind,
            meta: &replica_set.meta,
            selector: &replica_set.selector,
        }
    }

    fn create_pods(
        &self,
        plan: &mut Plan,
        replica_set: &ReplicaSet,
        n_missing: usize,
        ctx: &ReconcileContext<'_>,
    ) {
        plan.send_mode = SendMode::Concurrent;
        let mut names: Vec<String> = Vec::new();
        let generate_name = format!("{}-", replica_set.meta.name());
        for ordinal in 0..n_missing.min(BURST_REPLICAS) {
            if plan.is_full() {
                break;
            }
            let seed = format!("{}/{}/{ordinal}", replica_set.meta.uid, ctx.cache.revision());
            let name = owner::generated_name(&generate_name, &seed, |it| {
                names.iter().any(|used| used == it)
                    || ctx
                        .cache
                        .pods()
                        .get(&owner::key_in_namespace(ctx.key, "", "pods", it))
                        .is_some()
            });
            let key = owner::key_in_namespace(ctx.key, "", "pods", &name);
            let pod =
                self.ref_manager(replica_set).new_pod(&replica_set.template, &generate_name, &name);
            let created = format!("Created pod: {name}");
            plan.create(key, pod)
                .on_success(new_event(
                    replica_set,
                    EventSeverity::Normal,
                    "SuccessfulCreate",
                    created,
                ))
                .on_failure(new_event(
                    replica_set,
                    EventSeverity::Warning,
                    "FailedCreate",
                    "Error creating",
                ));
            names.push(name);
        }
    }

    fn delete_pods(
        &self,
        plan: &mut Plan,
        replica_set: &ReplicaSet,
        active: &[Arc<Pod>],
        n_surplus: usize,
        ctx: &ReconcileContext<'_>,
    ) {
        if n_surplus == 0 {
            return;
        }
        let related_pods = ranking::related_pods_per_node(
            (self.cached_objects)(ctx.cache),
            replica_set,
            ctx.cache,
        );
        let order = ranking::deletion_order(active, &related_pods, ctx.now);
        for victim in order.into_iter().take(n_surplus) {
            assert!(
                victim.meta.is_controlled_by(&replica_set.meta.uid),
                "only pods that this ReplicaSet controls may be deleted"
            );
            let deleted = format!("Deleted pod: {}", victim.name());
            plan.delete(&victim.meta)
                .on_success(new_event(
                    replica_set,
                    EventSeverity::Normal,
                    "SuccessfulDelete",
                    deleted,
                ))
                .on_failure(new_event(
                    replica_set,
                    EventSeverity::Warning,
                    "FailedDelete",
                    "Error deleting",
                ));
        }
    }
}

fn new_event(
    replica_set: &ReplicaSet,
    severity: EventSeverity,
    reason: &'static str,
    message: impl Into<String>,
) -> ObjectEvent {
    ObjectEvent::new(&replica_set.meta.key, severity, reason, message)
}

#[cfg(test)]
mod tests;
