//! Simulates `kubectl drain`: cordons the node, then evicts Pods as PodDisruptionBudgets allow while replacements
//! become ready.
//!
//! Follows kubectl's pkg/drain and the eviction subresource (`disruption` in `kactor-api`).

use std::sync::Arc;

use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_protocol::store::Key;
use kactor_view::{Object, ObjectChange, Phase, Pod};
use serde_json::json;

use super::{Simulation, namespaced_name};

/// What a drain does with a Pod.
enum EvictionDecision {
    /// The Pod is evicted. Holds the PodDisruptionBudget whose allowed disruptions are decremented, if any.
    Allowed(Option<Key>),
    Blocked(String),
    /// Skipped by the drain.
    Ignored,
}

impl Simulation {
    pub(super) fn cordon(&mut self, node: String) -> Result<(), String> {
        let key = Key::new("", "nodes", "", &node).map_err(|it| it.to_string())?;
        if self.cache.nodes().get(&key).is_none() {
            return Err(format!("node {node} not found"));
        }
        self.patch(&key, &json!({"spec": {"unschedulable": true}}));
        let pdbs = self.cache.disruption_budgets().iter().cloned().map(Object::DisruptionBudget);
        self.changes.extend(pdbs.map(ObjectChange::added)); // Recompute the PodDisruptionBudgets' status, which may be stale.
        self.drained_node = Some(node);
        Ok(())
    }

    /// Evicts Pods from the drained node, if any.
    pub(super) fn evict(&mut self) {
        let Some(node) = self.drained_node.clone() else { return };
        self.blocked.clear();
        let pods: Vec<Arc<Pod>> = self.cache.pods().on_node(&node).cloned().collect();
        for pod in pods.into_iter().filter(|it| it.is_active()) {
            let key = &pod.meta.key;
            match self.decide_eviction(&pod) {
                EvictionDecision::Ignored => {}
                EvictionDecision::Blocked(reason) => {
                    self.blocked.insert(key.clone(), reason);
                }
                EvictionDecision::Allowed(pdb) => {
                    if let Some(pdb) = pdb {
                        self.consume_disruption(&pdb);
                    }
                    self.delete(key);
                    self.record_step(format!("{} is evicted", namespaced_name(key)));
                }
            }
        }
    }

    fn decide_eviction(&self, pod: &Pod) -> EvictionDecision {
        let owner = pod.meta.controller();
        if pod.meta.annotations.contains_key(MIRROR_POD_ANNOTATION)
            || owner.is_some_and(|it| it.kind == "DaemonSet")
        {
            return EvictionDecision::Ignored;
        }
        if owner.is_none() {
            let reason = "not managed by a controller; `kubectl drain` requires --force";
            return EvictionDecision::Blocked(reason.to_owned());
        }
        if pod.phase == Phase::Pending {
            return EvictionDecision::Allowed(None);
        }
        let pdbs = self.cache.disruption_budgets().in_namespace(pod.meta.namespace());
        let mut pdbs = pdbs.filter(|it| it.selector.matches(&pod.meta.labels));
        let Some(pdb) = pdbs.next() else { return EvictionDecision::Allowed(None) };
        if pdbs.next().is_some() {
            let reason = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return EvictionDecision::Blocked(reason.to_owned());
        }
        let status = &pdb.status;
        let has_enough_healthy =
            status.healthy >= status.desired_healthy && status.desired_healthy > 0;
        if !pod.is_ready()
            && (has_enough_healthy || self.always_allows_unhealthy_eviction(&pdb.meta.key))
        {
            return EvictionDecision::Allowed(None);
        }
        if status.allowed > 0 {
            return EvictionDecision::Allowed(Some(pdb.meta.key.clone()));
        }
        EvictionDecision::Blocked(format!(
            "The disruption budget {} needs {} healthy pods and has {} currently",
            pdb.meta.name(),
            status.desired_healthy,
            status.healthy
        ))
    }

    fn always_allows_unhealthy_eviction(&self, pdb: &Key) -> bool {
        let body = self.body(pdb);
        body.is_some_and(|it| it["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow")
    }

    /// Decrements the allowed disruptions, for evictions that happen before the controller recomputes the status.
    fn consume_disruption(&mut self, pdb: &Key) {
        let allowed = self.cache.disruption_budgets().get(pdb).map(|it| it.status.allowed);
        if let Some(allowed) = allowed {
            self.patch(pdb, &json!({"status": {"disruptionsAllowed": allowed - 1}}));
        }
    }
}
