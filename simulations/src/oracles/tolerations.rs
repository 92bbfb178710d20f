//! Taints evict a pod only after its tolerations have expired.
//!
//! Time is counted from when the taint appeared in the Raft log. The controller counts from when it decided to add the
//! taint, up to `DECISION_LAG_MAX` earlier, so shorter tolerations are not checked. Nothing is checked after a clock
//! fault, because taints use wall-clock time.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::ids::Revision;

use super::{DECISION_LAG_MAX, new_changes};
use crate::events::{ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct TolerationsOracle {
    last_revision: Revision,
    /// The `NoExecute` taints, by node and key.
    taints: BTreeMap<(String, String), TrackedTaint>,
    had_clock_fault: bool,
}

struct TrackedTaint {
    value: String,
    since: EventRef,
    /// When the taint was removed. An eviction decided earlier may still be committed afterwards.
    removed_at: Option<Duration>,
}

impl Oracle for TolerationsOracle {
    fn name(&self) -> &'static str {
        "tolerations-kept"
    }

    fn invariant(&self) -> &'static str {
        "A pod stays on a tainted node for as long as its toleration allows."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        if let SimEvent::FaultStarted(description) = &observed.event {
            self.had_clock_fault |= description.contains(" clock of ");
        }
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("", "nodes") {
                self.on_node_changed(change, observed);
            } else if change.is_resource("", "pods") && !self.had_clock_fault {
                self.on_pod_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl TolerationsOracle {
    fn on_node_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let node = change.key().name();
        let is_no_execute = |it: &&Value| json::text(it, "effect") == "NoExecute";
        let taints = json::list(change.after(), "spec.taints").iter().filter(is_no_execute);
        let taints: BTreeMap<&str, &str> =
            taints.map(|it| (json::text(it, "key"), json::text(it, "value"))).collect();
        for ((_, key), tracked) in self.taints.iter_mut().filter(|it| it.0.0 == node) {
            if !taints.contains_key(key.as_str()) {
                tracked.removed_at.get_or_insert(observed.at);
            }
        }
        self.taints.retain(|_, it| {
            it.removed_at.is_none_or(|removed_at| removed_at + DECISION_LAG_MAX > observed.at)
        });
        for (key, value) in taints {
            let (value, since) = (value.to_owned(), EventRef::of(observed));
            let taint_key = (node.to_owned(), key.to_owned());
            let tracked = self.taints.entry(taint_key).or_insert(TrackedTaint {
                value,
                since,
                removed_at: None,
            });
            tracked.removed_at = None;
        }
    }

    fn on_pod_changed(
        &self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (before, pod) = (change.before(), change.after());
        if !is_evicted(pod) || is_evicted(before) {
            return Ok(());
        }
        let node = json::text(pod, "spec.nodeName");
        let mut taints = self.taints.iter().filter(|it| it.0.0 == node).peekable();
        let Some((_, TrackedTaint { since, .. })) = taints.peek().copied() else { return Ok(()) };
        let is_expired = |((_, key), taint): (&(String, String), &TrackedTaint)| {
            let tolerated = toleration_period(pod, key, &taint.value);
            tolerated.is_none_or(|period| taint.since.at + period <= observed.at + DECISION_LAG_MAX)
        };
        if taints.any(is_expired) {
            return Ok(());
        }
        let message = format!(
            "{} was evicted from {node} before its toleration expired",
            change.key().name()
        );
        Err(Violation::new(self, message)
            .with_earlier(since, format!("{node} was tainted"))
            .with_event(observed))
    }
}

/// Returns whether the taint eviction controller has marked the pod for deletion.
fn is_evicted(pod: &Value) -> bool {
    let mut conditions = json::list(pod, "status.conditions").iter();
    conditions.any(|it| json::text(it, "reason") == "DeletionByTaintManager")
}

/// Returns how long the pod tolerates a taint: the shortest matching `tolerationSeconds`, or forever. Returns `None` if
/// no toleration matches.
fn toleration_period(pod: &Value, key: &str, value: &str) -> Option<Duration> {
    let is_match = |it: &&Value| {
        let (toleration_key, effect) = (json::text(it, "key"), json::text(it, "effect"));
        let is_exists = json::text(it, "operator") == "Exists";
        (toleration_key == key || (toleration_key.is_empty() && is_exists))
            && (is_exists || json::text(it, "value") == value)
            && matches!(effect, "" | "NoExecute")
    };
    let matching: Vec<&Value> =
        json::list(pod, "spec.tolerations").iter().filter(is_match).collect();
    let seconds = matching.iter().filter_map(|it| json::integer(it, "tolerationSeconds")).min();
    let forever = u64::from(u32::MAX);
    let time = seconds.map_or(forever, |it| u64::try_from(it).unwrap_or(0));
    (!matching.is_empty()).then(|| Duration::from_secs(time))
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

    /// Evicts a pod `after` seconds after its node became unreachable.
    fn evict_after(tolerations: &Value, after: u64, fault: &str) -> Result<(), Violation> {
        let mut harness = OracleHarness::new(TolerationsOracle::default());
        harness.emit("net", SimEvent::FaultStarted(fault.into())).unwrap();
        let spec = json!({"nodeName": "n1", "tolerations": tolerations});
        harness.put("//pods/d/web", json!({"spec": spec})).unwrap();
        let taints = json!([{"key": UNREACHABLE, "effect": "NoExecute"}]);
        harness.put("//nodes//n1", json!({"spec": {"taints": taints}})).unwrap();
        harness.now += Duration::from_secs(after);
        let condition = json!({"type": "DisruptionTarget", "reason": "DeletionByTaintManager"});
        let status = json!({"conditions": [condition]});
        harness.put("//pods/d/web", json!({"spec": spec, "status": status}))
    }

    #[test]
    fn eviction_requires_expired_or_missing_toleration() {
        let five_minutes =
            json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300}]);
        let forever = json!([{"operator": "Exists"}]);
        evict_after(&five_minutes, 300, "isolate w1").unwrap();
        evict_after(&json!([{"key": "other", "operator": "Exists"}]), 0, "isolate w1").unwrap();
        evict_after(&five_minutes, 0, "jump clock of c1 by 1h").unwrap();
        for (tolerations, after) in [(&five_minutes, 200), (&forever, 3000)] {
            let violation = evict_after(tolerations, after, "isolate w1").unwrap_err();
            assert_eq!(violation.message, "web was evicted from n1 before its toleration expired");
        }
    }
}
