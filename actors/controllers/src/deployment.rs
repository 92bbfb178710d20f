//! Deployment controller: scales up the ReplicaSet of the current template and scales down older ones, within the
//! strategy's limits.
//!
//! Follows Kubernetes' pkg/controller/deployment. Each reconcile takes at most one step (a scale-up or scale-downs) and
//! updates the status; the next reconcile sees the result. Invariant: it never scales the total above `replicas +
//! maxSurge`, and never scales the available pods below `replicas - maxUnavailable`.

mod replica_sets;
mod rolling;
mod scaling;
mod status;

use std::sync::Arc;

use kactor_cache::watches::{self, Watches};
use kactor_cache::workloads::DeploymentStrategy;
use kactor_cache::{ClusterCache, Deployment, Object, ObjectChange, ReplicaSet};
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner::{self, ClaimResult, ControllerRefManager};
use crate::plan::{EventSeverity, Plan};

pub struct DeploymentController;

impl Controller for DeploymentController {
    const NAME: &'static str = "deployment-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::DEPLOYMENTS, watches::REPLICA_SETS, watches::PODS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::Deployment(it) => keys.push(it.meta.key.clone()),
                Object::ReplicaSet(replica_set) => keys.extend(owner_keys(replica_set, cache)),
                // The Recreate strategy waits until all pods of the old template are gone.
                Object::Pod(pod) if change.after.is_none() || pod.is_terminal() => {
                    let replica_set = pod.meta.controller().and_then(|it| cache.by_uid(&it.uid));
                    let replica_set = replica_set.and_then(|it| cache.replica_sets().get(&it.key));
                    keys.extend(replica_set.into_iter().flat_map(|it| owner_keys(it, cache)));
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
        let Some(deployment) = ctx.cache.deployments().get(ctx.key) else {
            return plan;
        };
        if deployment.selector.is_everything() {
            let message =
                "This deployment is selecting all pods. A non-empty selector is required.";
            plan.record_event(ctx.key, EventSeverity::Warning, "SelectingAll", message);
            return plan;
        }
        let sets = claim_replica_sets(&mut plan, deployment, ctx.cache);
        let mut sync = DeploymentSync::new(ctx, deployment, sets, plan);
        sync.step();
        sync.plan
    }
}

fn owner_keys(replica_set: &ReplicaSet, cache: &ClusterCache) -> Vec<Key> {
    owner::owner_keys(&replica_set.meta, cache, cache.deployments(), |it| &it.selector)
}

fn claim_replica_sets(
    plan: &mut Plan,
    deployment: &Deployment,
    cache: &ClusterCache,
) -> Vec<Arc<ReplicaSet>> {
    let manager = ControllerRefManager {
        api_version: "apps/v1",
        kind: "Deployment",
        meta: &deployment.meta,
        selector: &deployment.selector,
    };
    cache
        .replica_sets()
        .in_namespace(deployment.meta.namespace())
        .filter(|it| {
            matches!(manager.claim(plan, &it.meta), ClaimResult::Owned | ClaimResult::Adopted)
        })
        .cloned()
        .collect()
}

/// Whether a step planned a change that must be observed before the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StepResult {
    Changed,
    Unchanged,
}

/// One reconcile of a Deployment.
struct DeploymentSync<'a> {
    ctx: &'a ReconcileContext<'a>,
    deployment: &'a Deployment,
    /// The ReplicaSet of the current template.
    new: Option<Arc<ReplicaSet>>,
    /// All other ReplicaSets, oldest first.
    old: Vec<Arc<ReplicaSet>>,
    plan: Plan,
}

impl<'a> DeploymentSync<'a> {
    fn new(
        ctx: &'a ReconcileContext<'a>,
        deployment: &'a Deployment,
        mut sets: Vec<Arc<ReplicaSet>>,
        plan: Plan,
    ) -> Self {
        sets.sort_by(|a, b| a.age_order().cmp(&b.age_order()));
        let new = sets.iter().find(|it| it.template.json == deployment.template.json).cloned();
        let old = sets
            .into_iter()
            .filter(|it| new.as_ref().is_none_or(|new| new.meta.uid != it.meta.uid))
            .collect();
        Self { ctx, deployment, new, old, plan }
    }

    fn step(&mut self) {
        if self.deployment.meta.is_terminating() {
            return self.sync_status_only();
        }
        let is_scaling_event = self.active_replica_sets().any(|it| {
            replica_sets::desired_replicas_annotation(it)
                .is_some_and(|it| it != self.deployment.replicas)
        });
        if self.deployment.is_paused || is_scaling_event {
            self.sync_new_replica_set();
            if self.scale_proportionally() == StepResult::Unchanged && self.deployment.is_paused {
                self.prune_history();
            }
            return self.sync_status_only();
        }
        match self.deployment.strategy {
            DeploymentStrategy::Recreate => self.recreate(),
            DeploymentStrategy::RollingUpdate { .. } => self.rolling_update(),
        }
    }

    fn recreate(&mut self) {
        let mut step = StepResult::Unchanged;
        for replica_set in self.old.clone() {
            if replica_set.replicas > 0 {
                self.scale(&replica_set, 0);
                step = StepResult::Changed;
            }
        }
        if step == StepResult::Changed || self.has_old_pods() {
            return self.sync_rollout_status();
        }
        match self.ensure_new_replica_set() {
            Some(new) if new.replicas != self.deployment.replicas => {
                self.scale(&new, self.deployment.replicas);
            }
            _ => self.prune_history_if_complete(),
        }
        self.sync_rollout_status();
    }

    /// Whether an old pod still exists or is still counted in a ReplicaSet's status. The status matters because a
    /// client that sums the ReplicaSets must never see pods of both templates at once.
    fn has_old_pods(&self) -> bool {
        if self.old.iter().any(|it| it.status.replicas > 0) {
            return true;
        }
        let pods = self.ctx.cache.pods();
        let mut old = self.old.iter().map(|it| &it.meta);
        old.any(|replica_set| {
            pods.owned_by(replica_set.namespace(), &replica_set.uid).any(|it| !it.is_terminal())
        })
    }

    fn rolling_update(&mut self) {
        if let Some(new) = self.ensure_new_replica_set() {
            if self.scale_up_new(&new) == StepResult::Changed
                || self.scale_down_old(&new) == StepResult::Changed
            {
                return self.sync_rollout_status();
            }
            self.prune_history_if_complete();
        }
        self.sync_rollout_status();
    }

    fn prune_history_if_complete(&mut self) {
        if status::is_complete(self.deployment, &self.compute_status()) {
            self.prune_history();
        }
    }

    fn all_replica_sets(&self) -> impl Iterator<Item = &Arc<ReplicaSet>> {
        self.old.iter().chain(&self.new)
    }

    /// The ReplicaSets with at least one desired replica.
    fn active_replica_sets(&self) -> impl Iterator<Item = &Arc<ReplicaSet>> {
        self.all_replica_sets().filter(|it| it.replicas > 0)
    }

    fn total_replicas(&self) -> i64 {
        self.all_replica_sets().map(|it| it.replicas.max(0)).sum()
    }
}

/// How many pods may exist beyond `replicas`.
fn max_surge(deployment: &Deployment) -> i64 {
    resolve_surge_and_unavailable(deployment).0
}

/// How many of `replicas` may be unavailable.
fn max_unavailable(deployment: &Deployment) -> i64 {
    resolve_surge_and_unavailable(deployment).1
}

/// Resolves `maxSurge` (rounded up) and `maxUnavailable` (rounded down). If both are zero, one pod may be unavailable,
/// so that the rollout can progress.
fn resolve_surge_and_unavailable(deployment: &Deployment) -> (i64, i64) {
    let DeploymentStrategy::RollingUpdate { max_surge, max_unavailable } = deployment.strategy
    else {
        return (0, 0);
    };
    let surge = max_surge.round_up(deployment.replicas);
    let unavailable = max_unavailable.round_down(deployment.replicas);
    if surge == 0 && unavailable == 0 && deployment.replicas > 0 {
        return (0, 1);
    }
    (surge, unavailable.min(deployment.replicas))
}

#[cfg(test)]
mod tests;
