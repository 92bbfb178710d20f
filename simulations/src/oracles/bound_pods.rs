//! A pod belongs to one node: its binding never changes, no two nodes run its containers, and no container runs twice
//! concurrently.
//!
//! Bindings come from the log, and containers from the nodes' runtimes. Reference: Kubernetes guarantees that a pod is
//! never rescheduled, only replaced (`pod-safety` in the design proposals).

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_objects::json;
use kactor_protocol::ids::Revision;

use super::{new_changes, trim_history};
use crate::events::{ObservedChange, ObservedEvent, PodId, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct BoundPodsOracle {
    last_revision: Revision,
    /// The node of each pod by UID, including deleted pods, whose containers exit later.
    bindings: BTreeMap<Arc<str>, (Arc<str>, EventRef)>,
    running: BTreeMap<Arc<str>, BTreeMap<ContainerRun, EventRef>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ContainerRun {
    node: Arc<str>,
    name: Arc<str>,
    attempt: u32,
}

impl Oracle for BoundPodsOracle {
    fn name(&self) -> &'static str {
        "pod-on-one-node"
    }

    fn invariant(&self) -> &'static str {
        "A pod is bound once and runs on no other node, and none of its containers runs twice concurrently."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in
            new_changes(&mut last_revision, observed).iter().filter(|it| it.is_resource("", "pods"))
        {
            self.check_binding(change, observed)?;
        }
        self.last_revision = last_revision;
        match &observed.event {
            SimEvent::ContainerStarted { node, pod, container, attempt } => {
                let (node, name) = (node.clone(), container.clone());
                self.on_container_started(
                    pod,
                    ContainerRun { node, name, attempt: *attempt },
                    observed,
                )
            }
            SimEvent::ContainerExited { node, pod, container, attempt } => {
                let (node, name) = (node.clone(), container.clone());
                if let Some(running) = self.running.get_mut(&pod.uid) {
                    running.remove(&ContainerRun { node, name, attempt: *attempt });
                    if running.is_empty() {
                        self.running.remove(&pod.uid);
                    }
                }
                Ok(())
            }
            SimEvent::HostCrashed => {
                self.running.retain(|_, running| {
                    running.retain(|it, _| it.node != observed.host);
                    !running.is_empty()
                });
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl BoundPodsOracle {
    fn check_binding(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let node = |pod| Some(json::text(pod, "spec.nodeName")).filter(|it| !it.is_empty());
        let Some(current) = change.change.current.as_ref() else { return Ok(()) };
        let uid: Arc<str> = current.value.uid.as_str().into();
        let key = change.key();
        match (self.bindings.get(&uid), node(change.after())) {
            (Some((bound, event_ref)), new_node) if new_node != Some(bound) => {
                let new_node = new_node.unwrap_or("no node");
                let message = format!(
                    "pod {} ({uid}) was bound to {bound} and then to {new_node}",
                    key.name()
                );
                let evidence = format!("pod {} was bound to {bound}", key.name());
                Err(Violation::new(self, message)
                    .with_earlier(event_ref, evidence)
                    .with_event(observed))
            }
            (None, Some(node)) => {
                self.bindings.insert(uid, (node.into(), EventRef::of(observed)));
                trim_history(&mut self.bindings);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn on_container_started(
        &mut self,
        pod: &PodId,
        container: ContainerRun,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let node = &container.node;
        if let Some((bound, event_ref)) = self.bindings.get(&pod.uid).filter(|it| it.0 != *node) {
            let message = format!("{pod} is bound to {bound} but runs on {node}");
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, format!("{pod} was bound"))
                .with_event(observed));
        }
        let running = self.running.entry(pod.uid.clone()).or_default();
        let conflicts = |it: &&ContainerRun| it.node != *node || it.name == container.name;
        let conflict = running.iter().find(|it| conflicts(&it.0));
        if let Some((other, event_ref)) = conflict.map(|it| (it.0.clone(), it.1.clone())) {
            let message = match other.node == *node {
                true => format!("{} of {pod} runs twice on {node}", other.name),
                false => format!("{} and {node} both run {pod}", other.node),
            };
            let evidence =
                format!("{} started {}, attempt {}", other.node, other.name, other.attempt);
            return Err(Violation::new(self, message)
                .with_earlier(&event_ref, evidence)
                .with_event(observed));
        }
        running.insert(container, EventRef::of(observed));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn container(node: &str, name: &str, attempt: u32, is_start: bool) -> SimEvent {
        let pod = PodId { uid: "p".into(), name: "d/p".into() };
        let (node, container) = (node.into(), name.into());
        match is_start {
            true => SimEvent::ContainerStarted { node, pod, container, attempt },
            false => SimEvent::ContainerExited { node, pod, container, attempt },
        }
    }

    fn harness_with_bound_pod() -> OracleHarness<BoundPodsOracle> {
        let mut harness = OracleHarness::new(BoundPodsOracle::default());
        harness.put("//pods/d/p", json!({"spec": {}})).unwrap();
        harness.put("//pods/d/p", json!({"spec": {"nodeName": "n1"}})).unwrap();
        harness.emit("n1", container("n1", "a", 0, true)).unwrap();
        harness
    }

    #[test]
    fn passes_for_sequential_containers_on_bound_node() {
        let mut harness = harness_with_bound_pod();
        harness.emit("n1", container("n1", "b", 0, true)).unwrap();
        harness.emit("n1", container("n1", "a", 0, false)).unwrap();
        harness.emit("n1", container("n1", "a", 1, true)).unwrap();
        harness.emit("n1", SimEvent::HostCrashed).unwrap();
        harness.emit("n1", container("n1", "a", 2, true)).unwrap();
        harness.delete("//pods/d/p").unwrap();
        let recreated = json!({"metadata": {"uid": "other"}, "spec": {"nodeName": "n2"}});
        harness.put("//pods/d/p", recreated).unwrap();
    }

    #[test]
    fn detects_rebinding_wrong_node_and_duplicate_run() {
        let message = |result: Result<(), Violation>| result.unwrap_err().message;
        let rebound =
            harness_with_bound_pod().put("//pods/d/p", json!({"spec": {"nodeName": "n2"}}));
        assert_eq!(message(rebound), "pod p (p) was bound to n1 and then to n2");
        let unbound = harness_with_bound_pod().put("//pods/d/p", json!({"spec": {}}));
        assert_eq!(message(unbound), "pod p (p) was bound to n1 and then to no node");
        let wrong_node = harness_with_bound_pod().emit("n2", container("n2", "a", 0, true));
        assert_eq!(message(wrong_node), "pod d/p (p) is bound to n1 but runs on n2");
        let twice = harness_with_bound_pod().emit("n1", container("n1", "a", 1, true));
        assert_eq!(message(twice), "a of pod d/p (p) runs twice on n1");
        let mut without_binding = OracleHarness::new(BoundPodsOracle::default());
        without_binding.emit("n1", container("n1", "a", 0, true)).unwrap();
        let both = without_binding.emit("n2", container("n2", "a", 0, true));
        assert_eq!(message(both), "n1 and n2 both run pod d/p (p)");
    }
}
