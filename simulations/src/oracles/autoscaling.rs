//! The target of a HorizontalPodAutoscaler returns to its replica bounds and stays within them.
//!
//! Users may scale the target too, and the autoscaler syncs every 15 seconds, so the target may be out of bounds for up
//! to `CORRECTION_TIMEOUT` while there are no faults (`stability.rs`). A target scaled to zero is left alone, as in
//! Kubernetes.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::new_changes;
use super::stability::StabilityTracker;
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// Two sync periods of the autoscaler.
const CORRECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The scalable kinds, with their resources.
const SCALABLE_KINDS: [(&str, &str); 3] =
    [("Deployment", "deployments"), ("ReplicaSet", "replicasets"), ("StatefulSet", "statefulsets")];

#[derive(Default)]
pub struct AutoscalingOracle {
    last_revision: Revision,
    autoscalers: BTreeMap<Key, AutoscalerBounds>,
    /// The desired replicas of each scalable object.
    replicas: BTreeMap<Key, i64>,
    /// The autoscalers whose target is out of bounds, each with the event at which that began.
    out_of_bounds: BTreeMap<Key, EventRef>,
    stability: StabilityTracker,
}

struct AutoscalerBounds {
    target: Key,
    min: i64,
    max: i64,
}

impl Oracle for AutoscalingOracle {
    fn name(&self) -> &'static str {
        "autoscaled-in-bounds"
    }

    fn invariant(&self) -> &'static str {
        "An autoscaler's target does not stay below its minimum or above its maximum."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        self.stability.on_event(observed);
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("autoscaling", "horizontalpodautoscalers") {
                self.on_autoscaler_changed(change, observed);
            } else if SCALABLE_KINDS.iter().any(|it| change.is_resource("apps", it.1)) {
                self.on_replicas_changed(change, observed);
            }
        }
        self.last_revision = last_revision;
        let is_overdue = |it: &(&Key, &EventRef)| {
            self.stability.is_overdue(it.1, CORRECTION_TIMEOUT, observed.at)
        };
        let Some((key, event_ref)) = self.out_of_bounds.iter().find(is_overdue) else {
            return Ok(());
        };
        let Some(AutoscalerBounds { target, min, max }) = self.autoscalers.get(key) else {
            return Ok(());
        };
        let replicas = self.replicas.get(target).copied().unwrap_or(0);
        let message = format!(
            "{} stays at {replicas} replicas, but {} allows {min} to {max}",
            target.name(),
            key.name()
        );
        Err(Violation::new(self, message)
            .with_earlier(event_ref, "the target went out of bounds")
            .with_event(observed))
    }
}

impl AutoscalingOracle {
    fn on_autoscaler_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let key = change.key();
        match autoscaler_bounds(key, change.after()) {
            Some(autoscaler) => drop(self.autoscalers.insert(key.clone(), autoscaler)),
            None => drop(self.autoscalers.remove(key)),
        }
        self.recheck(key, observed);
    }

    fn on_replicas_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let key = change.key();
        match json::integer(change.after(), "spec.replicas") {
            Some(n) => drop(self.replicas.insert(key.clone(), n)),
            None => drop(self.replicas.remove(key)),
        }
        let affected: Vec<Key> = self
            .autoscalers
            .iter()
            .filter(|it| it.1.target == *key)
            .map(|it| it.0.clone())
            .collect();
        affected.iter().for_each(|it| self.recheck(it, observed));
    }

    fn recheck(&mut self, key: &Key, observed: &ObservedEvent) {
        let is_outside = self.autoscalers.get(key).is_some_and(|it| {
            let n = self.replicas.get(&it.target).copied().unwrap_or(0);
            n > 0 && !(it.min..=it.max).contains(&n)
        });
        if is_outside {
            self.out_of_bounds.entry(key.clone()).or_insert_with(|| EventRef::of(observed));
        } else {
            self.out_of_bounds.remove(key);
        }
    }
}

/// Returns `None` if the autoscaler is deleted or its target's kind is not tracked.
fn autoscaler_bounds(key: &Key, object: &Value) -> Option<AutoscalerBounds> {
    let kind = json::text(object, "spec.scaleTargetRef.kind");
    let (_, resource) = SCALABLE_KINDS.iter().find(|it| it.0 == kind)?;
    let name = json::text(object, "spec.scaleTargetRef.name");
    let target = Key::new("apps", resource, key.namespace(), name).ok()?;
    let min = json::integer(object, "spec.minReplicas").unwrap_or(1);
    let max = json::integer(object, "spec.maxReplicas")?;
    Some(AutoscalerBounds { target, min, max })
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn scale(harness: &mut OracleHarness<AutoscalingOracle>, n: i64) {
        harness.put("/apps/deployments/d/web", json!({"spec": {"replicas": n}})).unwrap();
    }

    fn tick(harness: &mut OracleHarness<AutoscalingOracle>) -> Result<(), Violation> {
        harness.now += CORRECTION_TIMEOUT;
        harness.put("//configmaps/d/x", json!({"n": harness.now.as_millis() as u64}))
    }

    /// Creates an autoscaler for 2 to 4 replicas whose target has `n`.
    fn harness(n: i64) -> OracleHarness<AutoscalingOracle> {
        let mut harness = OracleHarness::new(AutoscalingOracle::default());
        let target = json!({"kind": "Deployment", "name": "web"});
        let spec = json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 4});
        let key = "/autoscaling/horizontalpodautoscalers/d/hpa";
        harness.put(key, json!({"spec": spec})).unwrap();
        scale(&mut harness, n);
        harness
    }

    #[test]
    fn detects_target_that_stays_out_of_bounds() {
        for n in [0, 2, 4] {
            tick(&mut harness(n)).unwrap();
        }
        let mut corrected = harness(9);
        scale(&mut corrected, 4);
        tick(&mut corrected).unwrap();
        for (n, expected) in [(1, "web stays at 1 replicas"), (5, "web stays at 5 replicas")] {
            let violation = tick(&mut harness(n)).unwrap_err();
            assert_eq!(violation.message, format!("{expected}, but hpa allows 2 to 4"));
        }
    }
}
