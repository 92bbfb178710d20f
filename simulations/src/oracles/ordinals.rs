//! Each StatefulSet ordinal has at most one running pod, across all nodes.
//!
//! Container events come from the nodes' runtimes, so a partitioned node is checked like any other: an ordinal's next
//! pod may start only after the previous one has exited. Reference: the "at most one" semantics of Kubernetes
//! StatefulSets (`pod-safety` in the design proposals).

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_objects::references::controller_of;
use kactor_protocol::ids::Revision;

use super::{new_changes, trim_history};
use crate::events::{ObservedChange, ObservedEvent, PodId, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct OrdinalsOracle {
    last_revision: Revision,
    /// The `namespace/name` of each pod by UID, including deleted pods, whose containers exit later.
    pod_names: BTreeMap<Arc<str>, Arc<str>>,
    /// Keyed by `namespace/name`, which ends with the ordinal.
    running: BTreeMap<Arc<str>, BTreeMap<OrdinalContainer, EventRef>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct OrdinalContainer {
    uid: Arc<str>,
    node: Arc<str>,
    name: Arc<str>,
    attempt: u32,
}

impl Oracle for OrdinalsOracle {
    fn name(&self) -> &'static str {
        "one-pod-per-ordinal"
    }

    fn invariant(&self) -> &'static str {
        "No two pods with the same StatefulSet ordinal run at the same time, on any nodes."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in
            new_changes(&mut last_revision, observed).iter().filter(|it| it.is_resource("", "pods"))
        {
            self.on_pod_changed(change);
        }
        self.last_revision = last_revision;
        match &observed.event {
            SimEvent::ContainerStarted { node, pod, container, attempt } => {
                self.on_container_started(container_of(pod, node, container, *attempt), observed)
            }
            SimEvent::ContainerExited { node, pod, container, attempt } => {
                let exited = container_of(pod, node, container, *attempt);
                self.retain(|it| *it != exited);
                Ok(())
            }
            SimEvent::HostCrashed => {
                self.retain(|it| it.node != observed.host);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn container_of(pod: &PodId, node: &Arc<str>, name: &Arc<str>, attempt: u32) -> OrdinalContainer {
    OrdinalContainer { uid: pod.uid.clone(), node: node.clone(), name: name.clone(), attempt }
}

impl OrdinalsOracle {
    fn on_pod_changed(&mut self, change: &ObservedChange) {
        let Some(current) = change.change.current.as_ref() else { return };
        let uid = current.value.uid.as_str();
        if self.pod_names.contains_key(uid) {
            return;
        }
        if controller_of(change.after()).is_some_and(|it| it.kind == "StatefulSet") {
            let name = format!("{}/{}", change.key().namespace(), change.key().name());
            self.pod_names.insert(uid.into(), name.into());
            trim_history(&mut self.pod_names);
        }
    }

    fn retain(&mut self, keep: impl Fn(&OrdinalContainer) -> bool) {
        self.running.retain(|_, running| {
            running.retain(|it, _| keep(it));
            !running.is_empty()
        });
    }

    fn on_container_started(
        &mut self,
        container: OrdinalContainer,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Some(pod) = self.pod_names.get(&container.uid).cloned() else { return Ok(()) };
        let mut others = self.running.get(&pod).into_iter().flatten();
        if let Some((other, event_ref)) = others.find(|it| it.0.uid != container.uid) {
            let message = format!(
                "{pod} runs on {} while the previous {pod} still runs on {}",
                container.node, other.node
            );
            let evidence =
                format!("{} started {} of {pod} ({})", other.node, other.name, other.uid);
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, evidence)
                .with_event(observed));
        }
        self.running.entry(pod).or_default().insert(container, EventRef::of(observed));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn create_pod(harness: &mut OracleHarness<OrdinalsOracle>, uid: &str, kind: &str) {
        let owner = json!([{"kind": kind, "name": "db", "uid": "db", "controller": true}]);
        let body = json!({"metadata": {"uid": uid, "ownerReferences": owner}});
        harness.put("//pods/d/db-0", body).unwrap();
    }

    fn start_container(
        harness: &mut OracleHarness<OrdinalsOracle>,
        uid: &str,
        node: &str,
    ) -> Result<(), Violation> {
        let pod = PodId { uid: uid.into(), name: "d/db-0".into() };
        let (node_name, container) = (node.into(), "db".into());
        harness
            .emit(node, SimEvent::ContainerStarted { node: node_name, pod, container, attempt: 0 })
    }

    fn exit_container(harness: &mut OracleHarness<OrdinalsOracle>, uid: &str, node: &str) {
        let pod = PodId { uid: uid.into(), name: "d/db-0".into() };
        let (node_name, container) = (node.into(), "db".into());
        let exited = SimEvent::ContainerExited { node: node_name, pod, container, attempt: 0 };
        harness.emit(node, exited).unwrap();
    }

    /// Pod `a` still runs on n1 but is deleted from the API, and pod `b` has its name.
    fn harness_with_replaced_pod(kind: &str) -> OracleHarness<OrdinalsOracle> {
        let mut harness = OracleHarness::new(OrdinalsOracle::default());
        create_pod(&mut harness, "a", kind);
        start_container(&mut harness, "a", "n1").unwrap();
        harness.delete("//pods/d/db-0").unwrap();
        create_pod(&mut harness, "b", kind);
        harness
    }

    #[test]
    fn passes_when_previous_pod_has_exited() {
        let mut harness = harness_with_replaced_pod("StatefulSet");
        exit_container(&mut harness, "a", "n1");
        start_container(&mut harness, "b", "n2").unwrap();
        let mut harness = harness_with_replaced_pod("StatefulSet");
        harness.emit("n1", SimEvent::HostCrashed).unwrap();
        start_container(&mut harness, "b", "n2").unwrap();
        start_container(&mut harness_with_replaced_pod("Other"), "b", "n2").unwrap();
    }

    #[test]
    fn detects_two_running_pods_with_same_ordinal() {
        for node in ["n1", "n2"] {
            let violation =
                start_container(&mut harness_with_replaced_pod("StatefulSet"), "b", node)
                    .unwrap_err();
            let expected =
                format!("d/db-0 runs on {node} while the previous d/db-0 still runs on n1");
            assert_eq!(violation.message, expected);
            assert_eq!(violation.evidence[0].message, "n1 started db of d/db-0 (a)");
        }
    }
}
