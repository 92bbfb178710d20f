//! Waits for a run's pods, and injects the faults of pods and nodes.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::ids::Revision;

use super::Run;
use crate::cluster::{is_ready, pod_resource};
use crate::fault::FaultKind;
use crate::normalize::object_id;

const WORKLOAD_PREFIXES: [&str; 3] =
    ["/apps/replicasets/", "/apps/statefulsets/", "/apps/daemonsets/"];
const NODE_OUTAGE: Duration = Duration::from_millis(700);

fn is_finished(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

fn is_done(pod: &Value) -> bool {
    is_finished(pod) || (is_ready(pod) && pod["spec"]["restartPolicy"] == "Always")
}

/// Whether a Job has no pod at the moment, but will start another.
fn is_backing_off(job: &Value) -> bool {
    let has_stopped = |it: &Value| {
        it["status"] == "True"
            && matches!(json::text(it, "type"), "Complete" | "Failed" | "Suspended")
    };
    json::integer(job, "status.active").unwrap_or(0) == 0
        && !json::list(job, "status.conditions").iter().any(has_stopped)
}

fn awaits_min_ready_seconds(workload: &Value) -> bool {
    let count = |name: &str| workload["status"][name].as_i64().unwrap_or(0);
    count("readyReplicas") > count("availableReplicas")
        || count("numberReady") > count("numberAvailable")
}

pub(super) fn is_owned_by_pod(object: &Value) -> bool {
    json::list(object, "metadata.ownerReferences").iter().any(|it| it["kind"] == "Pod")
}

impl Run<'_> {
    /// Whether a built-in controller or a scripted pod will continue after a pause. Every run must wait for that, or
    /// its next step would start from another state.
    pub(super) fn awaits_pods(&self) -> bool {
        let any = |prefix: &str, is_awaited: fn(&Value) -> bool| {
            let stored = self.cluster.list(prefix, None);
            let mut changed = stored.iter().filter(|it| it.modified > self.first_revision);
            changed.any(|it| is_awaited(&self.cluster.parse(it)))
        };
        let awaits_programs = || {
            !self.cluster.pods_after(self.first_revision).iter().all(is_done)
                || any("/batch/jobs/", is_backing_off)
        };
        WORKLOAD_PREFIXES.iter().any(|it| any(it, awaits_min_ready_seconds))
            || (self.scenario.programs.is_some() && awaits_programs())
    }

    /// Returns the ID of a pod that has just become ready or finished. A rollout may show no other change.
    pub(super) fn track_pods(&mut self) -> Option<String> {
        let mut pods = self.cluster.pods_after(self.first_revision);
        pods.retain(|it| is_done(it) && self.done_pods.insert(meta::uid(it).to_owned()));
        let pod = pods.first()?;
        self.pod_done_at = self.cluster.now();
        Some(object_id("pods", meta::namespace(pod), meta::name(pod)))
    }

    /// A pod that the step has kept may be replaced after a `pod` or `node` fault, together with what it owns. That
    /// must not mark them as recreated.
    pub(super) fn forget_kept_pods(&mut self) {
        if !self.proxy.journal.lock().faults.plans_pod_failure() {
            return;
        }
        for stored in self.cluster.list("/", None) {
            let Some(old) = self.before_step.get(&stored.key) else { continue };
            let object = self.cluster.parse(&stored);
            let is_kept = old.created == stored.created;
            if is_kept && (stored.key.resource() == "pods" || is_owned_by_pod(&object)) {
                self.before_step.remove(&stored.key);
            }
        }
    }

    /// Returns whether a pod or node has failed. Nobody would replace a pod that has no owner, or whose owner is a
    /// snapshot's other operator, so those are spared.
    pub(super) async fn fail_pods(&self) -> anyhow::Result<bool> {
        let mut victims = self.cluster.pods_after(self.first_revision);
        victims.retain(|it| is_ready(it) && !json::list(it, "metadata.ownerReferences").is_empty());
        let mut has_failed = false;
        for pod in &victims {
            // The hash differs between runs if the template holds a UID or a checksum of a password.
            let name = match pod["metadata"]["labels"]["pod-template-hash"].as_str() {
                Some(hash) => meta::name(pod).replace(hash, "*"),
                None => meta::name(pod).to_owned(),
            };
            let target = self.proxy.target("running", &pod_resource(pod), &name).0;
            let kinds = [FaultKind::Pod, FaultKind::Node];
            let fault = self.proxy.journal.lock().inject(&target, &kinds, self.cluster.now());
            has_failed |= fault.is_some();
            match fault {
                Some(FaultKind::Pod) => self.cluster.delete_pod(pod, None).await?,
                Some(_) => self.fail_node(json::text(pod, "spec.nodeName"), &victims).await?,
                None => {}
            }
        }
        Ok(has_failed)
    }

    async fn fail_node(&self, node: &str, victims: &[Value]) -> anyhow::Result<()> {
        let is_here = |it: &&Value| it["spec"]["nodeName"] == node && !is_finished(it);
        let is_victim = |pod: &Value| victims.iter().any(|it| meta::uid(it) == meta::uid(pod));
        // The operator may have cordoned it, and need not expect that anybody undoes that.
        let was_cordoned = self.cluster.is_cordoned(node);
        self.cluster.cordon(node, true).await?;
        // A spared pod would be marked as not ready too, and one of a snapshot would stay so.
        if self.cluster.pods_after(Revision::ZERO).iter().filter(is_here).all(is_victim) {
            self.cluster.set_node_ready(node, false).await?;
        }
        for pod in victims.iter().filter(is_here) {
            self.cluster.delete_pod(pod, Some(0)).await?;
        }
        self.pause(NODE_OUTAGE).await;
        self.cluster.set_node_ready(node, true).await?;
        self.cluster.cordon(node, was_cordoned).await
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn pauses_of_built_in_controllers_are_awaited() {
        let failed = json!([{"type": "Failed", "status": "True"}]);
        for (status, expected) in [
            (json!({"failed": 1}), true),
            (json!({"failed": 1, "active": 1}), false),
            (json!({"failed": 2, "conditions": failed}), false),
        ] {
            assert_eq!(is_backing_off(&json!({"status": status})), expected, "{status}");
        }
        for (status, expected) in [
            (json!({"readyReplicas": 1}), true),
            (json!({"numberReady": 2, "numberAvailable": 1}), true),
            (json!({"replicas": 2, "readyReplicas": 1, "availableReplicas": 1}), false),
        ] {
            assert_eq!(awaits_min_ready_seconds(&json!({"status": status})), expected, "{status}");
        }
    }
}
