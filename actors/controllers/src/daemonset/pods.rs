//! Creates and deletes a DaemonSet's pods.

use std::collections::BTreeSet;

use kactor_cache::daemon_sets::add_tolerations;
use kactor_cache::{DaemonSet, Pod};
use serde_json::{Value, json};

use super::{DaemonSetSync, ref_manager};
use crate::owner;
use crate::plan::{EventSeverity, ObjectEvent};
use crate::revisions::POD_REVISION;

/// Maximum number of creations, and of deletions, per reconcile (Kubernetes' BurstReplicas).
const BURST_REPLICAS: usize = 250;
const POD_GENERATION_LABEL: &str = "pod-template-generation";
/// The annotation in which the API counts template changes.
const TEMPLATE_GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";

impl DaemonSetSync<'_> {
    /// Plans the creations in `to_create` and the deletions in `to_delete`.
    pub(super) fn create_and_delete_pods(&mut self) {
        let daemon_set = self.daemon_set;
        let new_event = |severity, reason, message: String| {
            ObjectEvent::new(&daemon_set.meta.key, severity, reason, message)
        };
        let mut names: BTreeSet<String> = BTreeSet::new();
        let generate_name = format!("{}-", daemon_set.meta.name());
        for node in self.to_create.iter().take(BURST_REPLICAS) {
            if self.plan.is_full() {
                break;
            }
            let seed = format!("{}/{}/{node}", daemon_set.meta.uid, self.ctx.cache.revision());
            let name = owner::generated_name(&generate_name, &seed, |it| {
                let key = owner::key_in_namespace(self.ctx.key, "", "pods", it);
                names.contains(it) || self.ctx.cache.pods().get(&key).is_some()
            });
            let key = owner::key_in_namespace(self.ctx.key, "", "pods", &name);
            let mut pod =
                ref_manager(daemon_set).new_pod(&daemon_set.template, &generate_name, &name);
            prepare_daemon_pod(&mut pod, daemon_set, &self.hash, node);
            let created = format!("Created pod: {name}");
            let failed = "Error creating".to_owned();
            self.plan
                .create(key, pod)
                .on_success(new_event(EventSeverity::Normal, "SuccessfulCreate", created))
                .on_failure(new_event(EventSeverity::Warning, "FailedCreate", failed));
            names.insert(name);
        }
        for pod in self.to_delete.iter().take(BURST_REPLICAS) {
            assert!(
                pod.meta.is_controlled_by(&daemon_set.meta.uid),
                "only pods that this DaemonSet controls may be deleted"
            );
            let deleted = format!("Deleted pod: {}", pod.name());
            let failed = "Error deleting".to_owned();
            self.plan
                .delete(&pod.meta)
                .on_success(new_event(EventSeverity::Normal, "SuccessfulDelete", deleted))
                .on_failure(new_event(EventSeverity::Warning, "FailedDelete", failed));
        }
    }

    /// Whether the pod has the current template, by hash or by template generation.
    pub(super) fn is_updated(&self, pod: &Pod) -> bool {
        let has_label =
            |label: &str, value: &str| pod.meta.labels.get(label).is_some_and(|it| it == value);
        has_label(POD_REVISION, &self.hash)
            || self
                .daemon_set
                .meta
                .annotation(TEMPLATE_GENERATION_ANNOTATION)
                .is_some_and(|it| has_label(POD_GENERATION_LABEL, it))
    }
}

/// Adds the default tolerations and revision labels, and pins the pod to the node.
fn prepare_daemon_pod(pod: &mut Value, daemon_set: &DaemonSet, hash: &str, node: &str) {
    add_tolerations(pod);
    pod["metadata"]["labels"][POD_REVISION] = hash.into();
    if let Some(generation) = daemon_set.meta.annotation(TEMPLATE_GENERATION_ANNOTATION) {
        pod["metadata"]["labels"][POD_GENERATION_LABEL] = generation.into();
    }
    // Replace the template's required node affinity, which was already used to choose the node.
    let this_node = json!({"key": "metadata.name", "operator": "In", "values": [node]});
    pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
        json!({"nodeSelectorTerms": [{"matchFields": [this_node]}]});
}
