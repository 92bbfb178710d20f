//! Disruption budgets are kept: an eviction is granted only while enough healthy pods stay.
//!
//! Judged are evictions alone, known by who asks for them (`SimEvent::Evicts`) and by not being a leader's actor's doing: pods that end
//! with their node, or with their ReplicaSet, are no voluntary disruption (Kubernetes docs, "Disruptions"). A pod that was lost a moment
//! ago (`DECIDED_MAX`) may still have been counted, unless it was evicted: that is what the budget is touched for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kactor_objects::labels::Selector;
use kactor_objects::references::controller_of;
use kactor_objects::{meta, tree};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use serde_json::Value;

use super::{DECIDED_MAX, fresh, is_leaders, is_ready};
use crate::events::{Seen, SeenChange, SimEvent};
use crate::oracle::{Broken, Oracle};

#[derive(Default)]
pub struct Budgets {
    newest: Revision,
    budgets: BTreeMap<Key, Value>,
    sets: BTreeMap<Key, Size>,
    pods: BTreeMap<Key, Pod>,
    /// Pods that are gone, in this order, and may still have been counted.
    gone: VecDeque<(Duration, Key)>,
    /// Pods whose eviction somebody asked for.
    asked: BTreeSet<Key>,
}

struct Pod {
    labels: Value,
    /// Its ReplicaSet.
    set: Option<Key>,
    is_healthy: bool,
    /// When it was last healthy, if an eviction did not end that.
    lost: Option<Duration>,
    is_gone: bool,
}

struct Size {
    now: i64,
    before: Option<(Duration, i64)>,
}

impl Oracle for Budgets {
    fn name(&self) -> &'static str {
        "disruption-budgets-kept"
    }

    fn promise(&self) -> &'static str {
        "An eviction leaves as many healthy pods as each PodDisruptionBudget of the pod asks for."
    }

    fn outlives_restores(&self) -> bool {
        false
    }

    fn see(&mut self, seen: &Seen) -> Result<(), Broken> {
        if let SimEvent::Evicts(pod) = &seen.event {
            self.asked.insert(pod.clone());
        }
        let mut newest = self.newest;
        for change in fresh(&mut newest, seen) {
            if change.is_of("policy", "poddisruptionbudgets") {
                match change.after() {
                    Value::Null => self.budgets.remove(change.key()),
                    budget => self.budgets.insert(change.key().clone(), budget.clone()),
                };
            } else if change.is_of("apps", "replicasets") {
                self.set_changed(change, seen.at);
            } else if change.is_of("", "pods") {
                self.pod_changed(change, seen)?;
            }
        }
        self.newest = newest;
        Ok(())
    }
}

impl Budgets {
    fn set_changed(&mut self, change: &SeenChange, at: Duration) {
        if change.after().is_null() {
            self.sets.remove(change.key());
            return;
        }
        let now = tree::integer(change.after(), "spec.replicas").unwrap_or(1);
        let set = self.sets.entry(change.key().clone()).or_insert(Size { now, before: None });
        if set.now != now {
            set.before = Some((at, set.now));
            set.now = now;
        }
    }

    fn pod_changed(&mut self, change: &SeenChange, seen: &Seen) -> Result<(), Broken> {
        while let Some((_, gone)) = self.gone.pop_front_if(|it| it.0 + DECIDED_MAX < seen.at) {
            if self.pods.get(&gone).is_some_and(|it| it.is_gone) {
                self.pods.remove(&gone);
            }
        }
        let (key, after) = (change.key(), change.after());
        let ends = after.is_null() || meta::is_terminating(after);
        let is_evicted = ends && self.asked.remove(key) && !is_leaders(seen);
        let was_healthy = self.pods.get(key).is_some_and(|it| it.is_healthy);
        let object = if after.is_null() { change.before() } else { after };
        let set = controller_of(object).filter(|it| it.kind == "ReplicaSet");
        let set = set.and_then(|it| Key::new("apps", "replicasets", key.namespace(), it.name).ok());
        let is_healthy = is_ready(after);
        let lost = match (was_healthy, is_healthy) {
            (true, false) => (!is_evicted).then_some(seen.at),
            _ => self.pods.get(key).and_then(|it| it.lost),
        };
        let labels = meta::labels(object).clone();
        let pod = Pod { labels, set, is_healthy, lost, is_gone: after.is_null() };
        self.pods.insert(key.clone(), pod);
        if after.is_null() {
            self.gone.push_back((seen.at, key.clone()));
        }
        if is_evicted && was_healthy { self.check(key, seen) } else { Ok(()) }
    }

    /// After the pod was evicted.
    fn check(&self, evicted: &Key, seen: &Seen) -> Result<(), Broken> {
        let labels = &self.pods[evicted].labels;
        for (name, budget) in
            self.budgets.iter().filter(|it| it.0.namespace() == evicted.namespace())
        {
            let selector = tree::at(budget, "spec.selector");
            let Ok(selector) = Selector::from_object(selector) else { continue };
            if !selector.matches(labels) {
                continue;
            }
            let theirs = self.pods.iter().filter(|it| it.0.namespace() == evicted.namespace());
            let theirs = theirs.map(|it| it.1).filter(|it| selector.matches(&it.labels));
            let may_count =
                |it: &&Pod| it.is_healthy || it.lost.is_some_and(|at| at + DECIDED_MAX >= seen.at);
            let left = theirs.clone().filter(may_count).count() as i64;
            let least = least(budget, self.expected(theirs, seen.at));
            if left < least {
                let what = format!(
                    "{evicted} was evicted, which leaves at most {left} healthy pods; {name} asks for {least}"
                );
                return Err(Broken::of(self, what).by(seen));
            }
        }
        Ok(())
    }

    /// How many pods there should be, at least, as it was a moment ago.
    fn expected<'a>(&self, pods: impl Iterator<Item = &'a Pod>, now: Duration) -> i64 {
        let (mut sets, mut alone) = (BTreeSet::new(), 0);
        for pod in pods.filter(|it| !it.is_gone) {
            match &pod.set {
                Some(set) => drop(sets.insert(set)),
                None => alone += 1,
            }
        }
        let size = |it: &Size| {
            let before = it.before.filter(|before| before.0 + DECIDED_MAX >= now);
            before.map_or(it.now, |before| before.1.min(it.now))
        };
        alone + sets.iter().filter_map(|it| self.sets.get(*it)).map(size).sum::<i64>()
    }
}

/// Healthy pods that must stay of `expected`; shares are rounded up, as upstream does for both fields.
fn least(budget: &Value, expected: i64) -> i64 {
    let share = |value: &Value| match value.as_str().and_then(|it| it.strip_suffix('%')) {
        Some(percent) => (percent.parse::<i64>().unwrap_or(0) * expected + 99) / 100,
        None => value.as_i64().unwrap_or(0),
    };
    match (tree::at(budget, "spec.minAvailable"), tree::at(budget, "spec.maxUnavailable")) {
        (Value::Null, Value::Null) => 0,
        (Value::Null, most_missing) => expected - share(most_missing),
        (least, _) => share(least),
    }
}

#[cfg(test)]
mod tests {
    use super::super::bench::Bench;
    use super::*;
    use serde_json::json;

    /// A ReplicaSet of four ready pods under this budget.
    fn bench(budget: Value) -> Bench<Budgets> {
        let mut bench = Bench::new(Budgets::default());
        bench.put("/apps/replicasets/d/web", json!({"spec": {"replicas": 4}})).unwrap();
        let mut spec = budget;
        spec["selector"] = json!({"matchLabels": {"app": "web"}});
        bench.put("/policy/poddisruptionbudgets/d/web", json!({"spec": spec})).unwrap();
        (0..4).for_each(|nth| pod(&mut bench, nth, true, false).unwrap());
        bench
    }

    fn pod(bench: &mut Bench<Budgets>, nth: u32, ready: bool, ends: bool) -> Result<(), Broken> {
        let owner =
            json!([{"kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true}]);
        let mut metadata = json!({"labels": {"app": "web"}, "ownerReferences": owner});
        if ends {
            metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        let status = if ready { "True" } else { "False" };
        let status = json!({"conditions": [{"type": "Ready", "status": status}]});
        bench.put(&format!("//pods/d/p{nth}"), json!({"metadata": metadata, "status": status}))
    }

    fn evict(bench: &mut Bench<Budgets>, nth: u32) -> Result<(), Broken> {
        let key = Key::new("", "pods", "d", &format!("p{nth}")).unwrap();
        bench.note("client", SimEvent::Evicts(key)).unwrap();
        pod(bench, nth, true, true)
    }

    #[test]
    fn evictions_leave_what_the_budget_asks_for() {
        for budget in [
            json!({"minAvailable": 3}),
            json!({"minAvailable": "75%"}),
            json!({"maxUnavailable": 1}),
            json!({"maxUnavailable": "25%"}),
        ] {
            let mut bench = bench(budget.clone());
            evict(&mut bench, 0).unwrap();
            let broken = evict(&mut bench, 1).unwrap_err();
            assert!(broken.what.contains("at most 2 healthy pods"), "{budget}: {}", broken.what);
        }
    }

    #[test]
    fn only_evictions_count_and_of_pods_that_are_healthy() {
        let mut bench = bench(json!({"minAvailable": 3}));
        pod(&mut bench, 0, true, true).unwrap();
        pod(&mut bench, 1, false, false).unwrap();
        evict(&mut bench, 1).unwrap();
        // Both were lost a moment ago: whoever decided may have counted them.
        evict(&mut bench, 2).unwrap();
        bench.at += DECIDED_MAX;
        evict(&mut bench, 3).unwrap_err();
    }
}
