//! Creates, updates and deletes a StatefulSet's pods, with Kubernetes' Events.

use std::collections::BTreeSet;

use kactor_cache::stateful_sets::StatefulUpdate;
use kactor_cache::{ControllerRevision, Phase, Pod};
use serde_json::{Value, json};

use super::{OrdinalProgress, StatefulSetSync, ref_manager};
use crate::owner;
use crate::plan::{EventSeverity, ObjectEvent};
use crate::revisions::POD_REVISION;

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// The verb in an Event's message, and the reasons for success and failure.
type PodEventText = (&'static str, &'static str, &'static str);

const CREATE: PodEventText = ("Create", "SuccessfulCreate", "FailedCreate");
const UPDATE: PodEventText = ("Update", "SuccessfulUpdate", "FailedUpdate");
const DELETE: PodEventText = ("Delete", "SuccessfulDelete", "FailedDelete");

impl StatefulSetSync<'_> {
    pub(super) fn create_pod(&mut self, ordinal: i64) -> OrdinalProgress {
        let name = self.stateful_set.pod_name(ordinal);
        let key = owner::key_in_namespace(self.ctx.key, "", "pods", &name);
        if self.ctx.cache.pods().get(&key).is_some() {
            let message = format!("pod name {name} is already in use");
            self.plan.explain(self.ctx.key, "NameTaken", message);
            return OrdinalProgress::Wait;
        }
        if self.wait_for_stale_claims(ordinal) == OrdinalProgress::Wait
            || self.ensure_claims(ordinal) == OrdinalProgress::Wait
        {
            return OrdinalProgress::Wait;
        }
        let (on_success, on_failure) = self.outcome_events(CREATE, &name);
        let pod = self.new_pod(ordinal, &name);
        self.plan.create(key, pod).on_success(on_success).on_failure(on_failure);
        OrdinalProgress::Wait
    }

    /// Deletes a terminal pod, so that it can be recreated under the same name.
    pub(super) fn replace_terminal(&mut self, pod: &Pod) -> OrdinalProgress {
        if !pod.meta.is_terminating() {
            self.delete_pod(pod);
        }
        OrdinalProgress::Wait
    }

    pub(super) fn sync_pod(&mut self, pod: &Pod, ordinal: i64) -> OrdinalProgress {
        if pod.phase == Phase::Pending && !pod.meta.is_terminating() {
            self.ensure_claims(ordinal); // the pod may be waiting for a PVC that was deleted
        }
        if !self.stateful_set.is_parallel && !self.is_available(pod) {
            // A pod may stay pending for good, and a change to `Retain` must still protect its PVCs.
            if pod.phase == Phase::Pending {
                self.sync_claim_owners(pod, ordinal);
            }
            return OrdinalProgress::Wait;
        }
        if pod.meta.labels.get(POD_NAME).map(String::as_str) != Some(pod.name()) {
            let labels = json!({POD_NAME: pod.name(), POD_INDEX: ordinal.to_string()});
            let (on_success, on_failure) = self.outcome_events(UPDATE, pod.name());
            let patch = json!({"metadata": {"labels": labels}});
            self.plan.patch(&pod.meta, patch).on_success(on_success).on_failure(on_failure);
        }
        self.sync_claim_owners(pod, ordinal);
        OrdinalProgress::Next
    }

    pub(super) fn delete_pod(&mut self, pod: &Pod) {
        assert!(
            pod.meta.is_controlled_by(&self.stateful_set.meta.uid),
            "only pods that this StatefulSet controls may be deleted"
        );
        let (on_success, on_failure) = self.outcome_events(DELETE, pod.name());
        self.plan.delete(&pod.meta).on_success(on_success).on_failure(on_failure);
    }

    fn outcome_events(&self, action: PodEventText, pod: &str) -> (ObjectEvent, ObjectEvent) {
        let (verb, success_reason, failure_reason) = action;
        let set = &self.stateful_set.meta;
        let action_text = format!("{verb} Pod {pod} in StatefulSet {}", set.name());
        (
            ObjectEvent::new(
                &set.key,
                EventSeverity::Normal,
                success_reason,
                format!("{action_text} successful"),
            ),
            ObjectEvent::new(
                &set.key,
                EventSeverity::Warning,
                failure_reason,
                format!("{action_text} failed error"),
            ),
        )
    }

    /// Pods below the partition keep the current revision, even when they are recreated.
    fn revision_for(&self, ordinal: i64) -> &ControllerRevision {
        match self.stateful_set.update {
            StatefulUpdate::RollingUpdate { partition, .. }
                if ordinal < self.stateful_set.first_ordinal.saturating_add(partition) =>
            {
                &self.current_revision
            }
            _ => &self.update_revision,
        }
    }

    fn new_pod(&self, ordinal: i64, name: &str) -> Value {
        let set = self.stateful_set;
        let revision = self.revision_for(ordinal);
        let generate_name = format!("{}-", set.meta.name());
        let mut pod = ref_manager(set).new_pod(&revision.template, &generate_name, name);
        let labels = &mut pod["metadata"]["labels"];
        labels[POD_NAME] = name.into();
        labels[POD_INDEX] = ordinal.to_string().into();
        labels[POD_REVISION] = revision.meta.name().into();
        pod["spec"]["hostname"] = name.into();
        if !set.service_name.is_empty() {
            pod["spec"]["subdomain"] = set.service_name.as_str().into();
        }
        let volumes = self.volumes(&pod, ordinal);
        if !volumes.is_empty() {
            pod["spec"]["volumes"] = volumes.into();
        }
        pod
    }

    /// The PVC volumes, plus the template's volumes with other names.
    fn volumes(&self, pod: &Value, ordinal: i64) -> Vec<Value> {
        let set = self.stateful_set;
        let mut volumes: Vec<Value> = Vec::new();
        for template in &set.claim_templates {
            let claim = set.claim_name(template, ordinal);
            volumes.push(json!({
                "name": template.name,
                "persistentVolumeClaim": {"claimName": claim},
            }));
        }
        let claimed: BTreeSet<&str> =
            set.claim_templates.iter().map(|it| it.name.as_str()).collect();
        for volume in kactor_cache::json::list(pod, "/spec/volumes") {
            if !volume["name"].as_str().is_some_and(|it| claimed.contains(it)) {
                volumes.push(volume.clone());
            }
        }
        volumes
    }
}
