//! Events for in-place pod resizes.
//!
//! Upstream: the kubelet's `ResizeStarted` and `ResizeCompleted` events. A resize that results in the same cgroup
//! limits starts and completes at once.

use std::collections::BTreeSet;

use kactor_drivers::interned::Interned;
use kactor_json::{Value, json};

use crate::event::{PodEvent, normal};
use crate::spec::{Container, Pod};
use crate::state_machine::{AttemptState, LifecycleStage, ObservedPod, lifecycle_stage};

#[derive(Debug, Default)]
pub(super) struct ResizeTracker {
    /// The last observed generation and its resources as JSON text, which is much smaller than a tree.
    last_seen: Option<(u64, Interned<String>)>,
    /// Whether a resize was pending when `last_seen` was recorded.
    was_pending: bool,
    /// While a resize is in progress, the containers that it affects.
    in_progress: Option<BTreeSet<String>>,
}

impl ResizeTracker {
    /// Returns the resize events since the last call.
    pub fn new_events(&mut self, pod: &Pod, observed: &ObservedPod) -> Vec<PodEvent> {
        let mut events = Vec::new();
        if lifecycle_stage(pod, observed) != LifecycleStage::Active {
            self.in_progress = None;
            return events;
        }
        let generation = pod.metadata.generation;
        let is_pending = pod.pending_resize.is_some();
        let was_pending = std::mem::replace(&mut self.was_pending, is_pending);
        let is_same_generation =
            self.last_seen.as_ref().is_some_and(|(last, _)| *last == generation);
        if !is_same_generation || was_pending != is_pending {
            let desired = Interned::new(resource_summary(pod).to_string());
            let previous = self.last_seen.replace((generation, desired.clone()));
            if previous.is_some_and(|(_, it)| it != desired) {
                self.in_progress = Some(BTreeSet::new());
                events.push(normal("ResizeStarted", self.message("started")));
            }
        }
        let Some(affected) = &mut self.in_progress else { return events };
        let resizing = observed.containers.iter().filter(|(_, it)| it.needed_resize.is_some());
        affected.extend(resizing.map(|(name, _)| name.clone()));
        // A container that resizes by restarting is done once it runs again.
        let is_done = affected.iter().filter_map(|it| observed.containers.get(it)).all(|it| {
            it.needed_resize.is_none() && matches!(it.attempt, AttemptState::Running { .. })
        });
        if is_done && !crate::state_machine::resize::is_sandbox_outdated(pod, observed) {
            self.in_progress = None;
            events.push(normal("ResizeCompleted", self.message("completed")));
        }
        events
    }

    fn message(&self, verb: &str) -> String {
        let (generation, resources) = self.last_seen.clone().unwrap_or_default();
        let mut details: Value = serde_json::from_str(&resources).unwrap_or_default();
        details["generation"] = json!(generation);
        format!("Pod resize {verb}: {details}")
    }
}

/// Returns the resources of the long-running containers (regular and sidecar).
fn resource_summary(pod: &Pod) -> Value {
    let summarize = |it: &Container| {
        let mut resources = json!({});
        for (key, amounts) in
            [("limits", &it.resources.limits), ("requests", &it.resources.requests)]
        {
            if !amounts.is_empty() {
                resources[key] = json!(amounts);
            }
        }
        json!({ "name": it.name, "resources": resources })
    };
    let mut summary =
        json!({ "containers": pod.spec.containers.iter().map(summarize).collect::<Vec<_>>() });
    let sidecars: Vec<Value> =
        pod.spec.init_containers.iter().filter(|it| it.is_sidecar()).map(summarize).collect();
    if !sidecars.is_empty() {
        summary["initContainers"] = Value::Array(sidecars);
    }
    let pod_level = &pod.spec.resources;
    if !pod_level.is_empty() {
        summary["resources"] =
            json!({ "limits": pod_level.limits, "requests": pod_level.requests });
    }
    summary
}

#[cfg(test)]
mod tests {
    use kactor_protocol::time::Timestamp;

    use super::*;
    use crate::container_spec::ResizeMethod;

    fn pod(generation: u64, cpu: &str) -> Pod {
        let text = format!(
            r#"{{"metadata":{{"uid":"u","generation":{generation}}},"spec":{{"containers":[
            {{"name":"a","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]}}}}"#
        );
        crate::spec::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn reports_resize_start_and_completion() {
        let (mut tracker, mut observed) = (ResizeTracker::default(), ObservedPod::default());
        let running = || AttemptState::Running { id: "c".to_owned(), started: Timestamp(1) };
        observed.containers.get_or_insert_default("a").attempt = running();
        // Each row: generation, CPU request, pending resize, whether the container is running, expected events.
        let steps = [
            (1, "1", None, true, ""),
            (2, "1", None, true, ""), // This generation changed another spec field, not the resources.
            (3, "2", Some(ResizeMethod::InPlace), true, "ResizeStarted"),
            (3, "2", None, true, "ResizeCompleted"),
            (4, "3", Some(ResizeMethod::ByRestart), true, "ResizeStarted"),
            (4, "3", None, false, ""),
            (4, "3", None, true, "ResizeCompleted"),
            (5, "4", None, true, "ResizeStarted ResizeCompleted"),
        ];
        let mut last_message = String::new();
        for (generation, cpu, resize, is_running, expected) in steps {
            let it = observed.containers.get_or_insert_default("a");
            it.needed_resize = resize;
            it.attempt = if is_running { running() } else { AttemptState::NotStarted };
            let events = tracker.new_events(&pod(generation, cpu), &observed);
            let reasons: Vec<&str> = events.iter().map(|it| it.reason).collect();
            assert_eq!(reasons.join(" "), expected, "{generation} {resize:?}");
            last_message = events.last().map_or(last_message, |it| it.message.clone());
        }
        let details =
            r#"{"containers":[{"name":"a","resources":{"requests":{"cpu":"4"}}}],"generation":5}"#;
        assert_eq!(last_message, format!("Pod resize completed: {details}"));
    }
}
