//! A node has at most one pod of each DaemonSet.
//!
//! All bound pods that have not finished count, including terminating ones, since the replacement is created only after
//! the old pod is gone. DaemonSets with `maxSurge` may temporarily have more and are not checked.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::references::controller_of;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::new_changes;
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct DaemonPodsOracle {
    last_revision: Revision,
    /// The UIDs of DaemonSets that have or had `maxSurge`.
    with_max_surge: BTreeSet<String>,
    pods: BTreeMap<Key, (DaemonPodAssignment, EventRef)>,
}

/// The node and DaemonSet of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DaemonPodAssignment {
    node: String,
    /// The DaemonSet's UID.
    daemon_set_uid: String,
}

impl Oracle for DaemonPodsOracle {
    fn name(&self) -> &'static str {
        "one-daemon-pod-per-node"
    }

    fn invariant(&self) -> &'static str {
        "A node has at most one active pod of each DaemonSet, unless it has maxSurge."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("apps", "daemonsets") {
                self.on_daemon_set_changed(change);
            } else if change.is_resource("", "pods") {
                self.on_pod_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl DaemonPodsOracle {
    fn on_daemon_set_changed(&mut self, change: &ObservedChange) {
        if has_max_surge(change.after()) {
            self.with_max_surge.insert(json::text(change.after(), "metadata.uid").to_owned());
        }
    }

    fn on_pod_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let key = change.key();
        let Some(placement) = placement_of(change.after()) else {
            self.pods.remove(key);
            return Ok(());
        };
        if self.pods.get(key).is_some_and(|it| it.0 == placement) {
            return Ok(());
        }
        let other = self.pods.iter().find(|(other, it)| *other != key && it.0 == placement);
        if let Some((other, (_, event_ref))) =
            other.filter(|_| !self.with_max_surge.contains(&placement.daemon_set_uid))
        {
            let message =
                format!("{} and {} are both on {}", other.name(), key.name(), placement.node);
            let evidence = format!("{} was bound", other.name());
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, evidence)
                .with_event(observed));
        }
        self.pods.insert(key.clone(), (placement, EventRef::of(observed)));
        Ok(())
    }
}

/// Returns `None` if the pod is unbound, finished, or not owned by a DaemonSet.
fn placement_of(pod: &Value) -> Option<DaemonPodAssignment> {
    let daemon_set = controller_of(pod).filter(|it| it.kind == "DaemonSet")?;
    let node = json::text(pod, "spec.nodeName");
    let is_finished = matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed");
    let is_active = !node.is_empty() && !is_finished;
    is_active.then(|| DaemonPodAssignment {
        node: node.to_owned(),
        daemon_set_uid: daemon_set.uid.to_owned(),
    })
}

fn has_max_surge(daemon_set: &Value) -> bool {
    match json::get(daemon_set, "spec.updateStrategy.rollingUpdate.maxSurge") {
        Value::Null => false,
        Value::String(percentage) => percentage.trim_end_matches('%') != "0",
        number => number.as_i64() != Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn harness(max_surge: Value) -> OracleHarness<DaemonPodsOracle> {
        let mut harness = OracleHarness::new(DaemonPodsOracle::default());
        let strategy = json!({"rollingUpdate": {"maxSurge": max_surge}});
        harness
            .put("/apps/daemonsets/d/log", json!({"spec": {"updateStrategy": strategy}}))
            .unwrap();
        put(&mut harness, "a", "n1", "Running").unwrap();
        harness
    }

    fn put(
        harness: &mut OracleHarness<DaemonPodsOracle>,
        name: &str,
        node: &str,
        phase: &str,
    ) -> Result<(), Violation> {
        let owner = json!([{"kind": "DaemonSet", "name": "log", "uid": "log", "controller": true}]);
        let body = json!({
            "metadata": {"ownerReferences": owner},
            "spec": {"nodeName": node},
            "status": {"phase": phase},
        });
        harness.put(&format!("//pods/d/{name}"), body)
    }

    #[test]
    fn passes_for_one_pod_per_node_at_a_time() {
        let mut harness = harness(json!(0));
        put(&mut harness, "b", "n2", "Running").unwrap();
        put(&mut harness, "c", "", "Pending").unwrap();
        put(&mut harness, "a", "n1", "Failed").unwrap();
        put(&mut harness, "c", "n1", "Pending").unwrap();
        harness.delete("//pods/d/c").unwrap();
        put(&mut harness, "d", "n1", "Pending").unwrap();
    }

    #[test]
    fn detects_second_pod_unless_surge_is_set() {
        for no_surge in [json!(null), json!(0), json!("0%")] {
            let violation = put(&mut harness(no_surge), "b", "n1", "Pending").unwrap_err();
            assert_eq!(violation.message, "a and b are both on n1");
        }
        for surge in [json!(1), json!("10%")] {
            put(&mut harness(surge), "b", "n1", "Pending").unwrap();
        }
    }
}
