//! PodDisruptionBudgets are respected: an eviction is allowed only if enough healthy pods remain.
//!
//! Only evictions are checked, meaning deletions that follow a `SimEvent::EvictionRequested` and were not written by a
//! controller or the scheduler. Pods lost with their node or deleted by their ReplicaSet are not voluntary disruptions
//! (Kubernetes docs, "Disruptions"). A pod that became unhealthy recently (`DECISION_LAG_MAX`) may still have been
//! counted, unless it was evicted, since an eviction updates the budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::references::controller_of;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::readiness::is_ready;
use super::{DECISION_LAG_MAX, is_leader_write, new_changes};
use crate::events::{ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::{Oracle, Violation};

#[derive(Default)]
pub struct DisruptionBudgetsOracle {
    last_revision: Revision,
    budgets: BTreeMap<Key, Value>,
    replica_sets: BTreeMap<Key, ReplicaCount>,
    pods: BTreeMap<Key, TrackedPod>,
    /// Recently deleted pods that an eviction may still have counted as healthy, in deletion order.
    deleted_pods: VecDeque<(Duration, Key)>,
    /// Pods whose eviction was requested.
    eviction_requests: BTreeSet<Key>,
}

struct TrackedPod {
    labels: Value,
    /// The pod's ReplicaSet.
    replica_set: Option<Key>,
    is_healthy: bool,
    /// When the pod became unhealthy, unless an eviction caused that.
    unhealthy_since: Option<Duration>,
    is_deleted: bool,
}

struct ReplicaCount {
    current: i64,
    previous: Option<(Duration, i64)>,
}

impl Oracle for DisruptionBudgetsOracle {
    fn name(&self) -> &'static str {
        "disruption-budgets-kept"
    }

    fn invariant(&self) -> &'static str {
        "An eviction leaves at least as many healthy pods as each matching PodDisruptionBudget requires."
    }

    /// This invariant is no longer checked after the cluster was restored from a snapshot.
    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        if let SimEvent::EvictionRequested(pod) = &observed.event {
            self.eviction_requests.insert(pod.clone());
        }
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("policy", "poddisruptionbudgets") {
                match change.after() {
                    Value::Null => self.budgets.remove(change.key()),
                    budget => self.budgets.insert(change.key().clone(), budget.clone()),
                };
            } else if change.is_resource("apps", "replicasets") {
                self.on_replica_set_changed(change, observed.at);
            } else if change.is_resource("", "pods") {
                self.on_pod_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl DisruptionBudgetsOracle {
    fn on_replica_set_changed(&mut self, change: &ObservedChange, at: Duration) {
        if change.after().is_null() {
            self.replica_sets.remove(change.key());
            return;
        }
        let replicas = json::integer(change.after(), "spec.replicas").unwrap_or(1);
        let set = self
            .replica_sets
            .entry(change.key().clone())
            .or_insert(ReplicaCount { current: replicas, previous: None });
        if set.current != replicas {
            set.previous = Some((at, set.current));
            set.current = replicas;
        }
    }

    fn on_pod_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        while let Some((_, deleted_key)) =
            self.deleted_pods.pop_front_if(|it| it.0 + DECISION_LAG_MAX < observed.at)
        {
            if self.pods.get(&deleted_key).is_some_and(|it| it.is_deleted) {
                self.pods.remove(&deleted_key);
            }
        }
        let (key, after) = (change.key(), change.after());
        let is_terminating = after.is_null() || meta::is_terminating(after);
        let is_evicted =
            is_terminating && self.eviction_requests.remove(key) && !is_leader_write(observed);
        let was_healthy = self.pods.get(key).is_some_and(|it| it.is_healthy);
        let object = if after.is_null() { change.before() } else { after };
        let replica_set = controller_of(object).filter(|it| it.kind == "ReplicaSet");
        let replica_set = replica_set
            .and_then(|it| Key::new("apps", "replicasets", key.namespace(), it.name).ok());
        let is_healthy = is_ready(after);
        let unhealthy_since = match (was_healthy, is_healthy) {
            (true, false) => (!is_evicted).then_some(observed.at),
            _ => self.pods.get(key).and_then(|it| it.unhealthy_since),
        };
        let labels = meta::labels(object).clone();
        let pod = TrackedPod {
            labels,
            replica_set,
            is_healthy,
            unhealthy_since,
            is_deleted: after.is_null(),
        };
        self.pods.insert(key.clone(), pod);
        if after.is_null() {
            self.deleted_pods.push_back((observed.at, key.clone()));
        }
        if is_evicted && was_healthy { self.check(key, observed) } else { Ok(()) }
    }

    /// Checks the budgets after a pod was evicted.
    fn check(&self, evicted: &Key, observed: &ObservedEvent) -> Result<(), Violation> {
        let labels = &self.pods[evicted].labels;
        for (budget_key, budget) in
            self.budgets.iter().filter(|it| it.0.namespace() == evicted.namespace())
        {
            let selector = json::get(budget, "spec.selector");
            let Ok(selector) = LabelSelector::from_object(selector) else { continue };
            if !selector.matches(labels) {
                continue;
            }
            let selected = self.pods.iter().filter(|it| it.0.namespace() == evicted.namespace());
            let selected = selected.map(|it| it.1).filter(|it| selector.matches(&it.labels));
            let may_count = |it: &&TrackedPod| {
                it.is_healthy
                    || it
                        .unhealthy_since
                        .is_some_and(|since| since + DECISION_LAG_MAX >= observed.at)
            };
            let n_healthy = selected.clone().filter(may_count).count() as i64;
            let required = min_healthy(budget, self.expected_pods(selected, observed.at));
            if n_healthy < required {
                let message = format!(
                    "{evicted} was evicted, which leaves at most {n_healthy} healthy pods; {budget_key} requires \
                         {required}"
                );
                return Err(Violation::new(self, message).with_event(observed));
            }
        }
        Ok(())
    }

    /// Returns a lower bound on the expected pod count, allowing for recent scaling.
    fn expected_pods<'a>(&self, pods: impl Iterator<Item = &'a TrackedPod>, now: Duration) -> i64 {
        let (mut sets, mut n_unowned) = (BTreeSet::new(), 0);
        for pod in pods.filter(|it| !it.is_deleted) {
            match &pod.replica_set {
                Some(set) => drop(sets.insert(set)),
                None => n_unowned += 1,
            }
        }
        let size = |it: &ReplicaCount| {
            let before = it.previous.filter(|before| before.0 + DECISION_LAG_MAX >= now);
            before.map_or(it.current, |before| before.1.min(it.current))
        };
        n_unowned + sets.iter().filter_map(|it| self.replica_sets.get(*it)).map(size).sum::<i64>()
    }
}

/// Returns how many of `expected` pods must stay healthy. Percentages round up for both fields, as upstream does.
fn min_healthy(budget: &Value, expected: i64) -> i64 {
    let resolve = |value: &Value| match value.as_str().and_then(|it| it.strip_suffix('%')) {
        Some(percent) => (percent.parse::<i64>().unwrap_or(0) * expected + 99) / 100,
        None => value.as_i64().unwrap_or(0),
    };
    match (json::get(budget, "spec.minAvailable"), json::get(budget, "spec.maxUnavailable")) {
        (Value::Null, Value::Null) => 0,
        (Value::Null, max_unavailable) => expected - resolve(max_unavailable),
        (min_available, _) => resolve(min_available),
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    /// Creates a ReplicaSet of four ready pods under this budget.
    fn harness(budget: Value) -> OracleHarness<DisruptionBudgetsOracle> {
        let mut harness = OracleHarness::new(DisruptionBudgetsOracle::default());
        harness.put("/apps/replicasets/d/web", json!({"spec": {"replicas": 4}})).unwrap();
        let mut spec = budget;
        spec["selector"] = json!({"matchLabels": {"app": "web"}});
        harness.put("/policy/poddisruptionbudgets/d/web", json!({"spec": spec})).unwrap();
        (0..4).for_each(|nth| pod(&mut harness, nth, true, false).unwrap());
        harness
    }

    fn pod(
        harness: &mut OracleHarness<DisruptionBudgetsOracle>,
        nth: u32,
        ready: bool,
        is_terminating: bool,
    ) -> Result<(), Violation> {
        let owner =
            json!([{"kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true}]);
        let mut metadata = json!({"labels": {"app": "web"}, "ownerReferences": owner});
        if is_terminating {
            metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        let status = if ready { "True" } else { "False" };
        let status = json!({"conditions": [{"type": "Ready", "status": status}]});
        harness.put(&format!("//pods/d/p{nth}"), json!({"metadata": metadata, "status": status}))
    }

    fn evict(
        harness: &mut OracleHarness<DisruptionBudgetsOracle>,
        nth: u32,
    ) -> Result<(), Violation> {
        let key = Key::new("", "pods", "d", &format!("p{nth}")).unwrap();
        harness.emit("client", SimEvent::EvictionRequested(key)).unwrap();
        pod(harness, nth, true, true)
    }

    #[test]
    fn detects_eviction_below_budget() {
        for budget in [
            json!({"minAvailable": 3}),
            json!({"minAvailable": "75%"}),
            json!({"maxUnavailable": 1}),
            json!({"maxUnavailable": "25%"}),
        ] {
            let mut harness = harness(budget.clone());
            evict(&mut harness, 0).unwrap();
            let violation = evict(&mut harness, 1).unwrap_err();
            assert!(
                violation.message.contains("at most 2 healthy pods"),
                "{budget}: {}",
                violation.message
            );
        }
    }

    #[test]
    fn checks_only_evictions_of_healthy_pods() {
        let mut harness = harness(json!({"minAvailable": 3}));
        pod(&mut harness, 0, true, true).unwrap();
        pod(&mut harness, 1, false, false).unwrap();
        evict(&mut harness, 1).unwrap();
        // Both became unhealthy recently, so the eviction may still have counted them.
        evict(&mut harness, 2).unwrap();
        harness.now += DECISION_LAG_MAX;
        evict(&mut harness, 3).unwrap_err();
    }
}
