//! Manages a Deployment's ReplicaSets: creation, revision numbers, scaling and history cleanup.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::workloads::POD_TEMPLATE_HASH;
use kactor_cache::{Deployment, Labels, ReplicaSet};
use kactor_model::well_known::LAST_APPLIED_ANNOTATION;
use serde_json::{Value, json};

use super::{DeploymentSync, max_surge};
use crate::owner;
use crate::plan::{EventSeverity, ObjectEvent};
use crate::revisions;

const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Deployment annotations that are not copied to its ReplicaSets.
const ANNOTATIONS_TO_SKIP: &[&str] = &[
    LAST_APPLIED_ANNOTATION,
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
];
/// Maximum length of the revision history annotation, as in Kubernetes.
const REVISION_HISTORY_BYTES_MAX: usize = 2000;

pub(super) fn desired_replicas_annotation(replica_set: &ReplicaSet) -> Option<i64> {
    replica_set.meta.annotation(DESIRED_REPLICAS)?.parse().ok()
}

pub(super) fn max_replicas_annotation(replica_set: &ReplicaSet) -> Option<i64> {
    replica_set.meta.annotation(MAX_REPLICAS)?.parse().ok()
}

pub(super) fn revision(replica_set: &ReplicaSet) -> i64 {
    replica_set.meta.annotation(REVISION).and_then(|it| it.parse().ok()).unwrap_or(0)
}

pub(super) fn template_hash(deployment: &Deployment) -> String {
    revisions::template_hash(&deployment.template, deployment.status.collision_count)
}

impl DeploymentSync<'_> {
    /// Returns the new ReplicaSet if it exists. Plans its creation, or an update of its annotations.
    pub(super) fn ensure_new_replica_set(&mut self) -> Option<Arc<ReplicaSet>> {
        if self.new.is_some() {
            self.sync_new_replica_set();
        } else {
            self.create_new_replica_set();
        }
        self.new.clone()
    }

    /// Updates the new ReplicaSet's revision, annotations and `minReadySeconds` from the Deployment.
    pub(super) fn sync_new_replica_set(&mut self) {
        let Some(new) = self.new.clone() else { return };
        let annotations = self.new_replica_set_annotations(Some(&new));
        let changed_annotations: BTreeMap<&String, &String> = annotations
            .iter()
            .filter(|(key, value)| new.meta.annotations.get(*key) != Some(value))
            .collect();
        let min_ready = self.deployment.min_ready_seconds;
        let mut patch = json!({});
        if !changed_annotations.is_empty() {
            patch["metadata"]["annotations"] = json!(changed_annotations);
        }
        if new.min_ready_seconds != min_ready {
            patch["spec"]["minReadySeconds"] = min_ready.into();
        }
        if patch != json!({}) {
            self.plan.patch(&new.meta, patch);
        }
        self.sync_deployment_revision(annotations.get(REVISION).cloned());
    }

    fn sync_deployment_revision(&mut self, revision: Option<String>) {
        let deployment = self.deployment;
        if let Some(revision) = revision
            && deployment.meta.annotation(REVISION) != Some(&revision)
        {
            // Write through the status subresource, as Kubernetes does. Otherwise the annotation would increment the
            // generation.
            let annotations = json!({REVISION: revision});
            self.plan.patch_annotations_by_status(&deployment.meta, annotations);
        }
    }

    /// The Deployment's annotations, plus the revision and, after a rollback, the revision history.
    fn new_replica_set_annotations(&self, new: Option<&ReplicaSet>) -> Labels {
        let mut annotations: Labels = self
            .deployment
            .meta
            .annotations
            .iter()
            .filter(|(key, _)| !ANNOTATIONS_TO_SKIP.contains(&key.as_str()))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let next = self.old.iter().map(|it| revision(it)).max().unwrap_or(0) + 1;
        let current = new.map_or(0, revision);
        annotations.insert(REVISION.to_owned(), next.max(current).to_string());
        if let Some(new) = new.filter(|_| 0 < current && current < next) {
            let mut history: Vec<String> = new
                .meta
                .annotation(REVISION_HISTORY)
                .map(|it| it.split(',').map(str::to_owned).collect())
                .unwrap_or_default();
            history.push(current.to_string());
            while history.join(",").len() > REVISION_HISTORY_BYTES_MAX {
                history.remove(0);
            }
            annotations.insert(REVISION_HISTORY.to_owned(), history.join(","));
        }
        annotations
    }

    fn create_new_replica_set(&mut self) {
        let deployment = self.deployment;
        let hash = template_hash(deployment);
        let name = format!("{}-{hash}", deployment.meta.name());
        let key = owner::key_in_namespace(&deployment.meta.key, "apps", "replicasets", &name);
        if self.ctx.cache.replica_sets().get(&key).is_some() {
            // Hash collision with a ReplicaSet of another owner or template. The next reconcile uses a different name.
            let count = deployment.status.collision_count.unwrap_or(0) + 1;
            self.plan.patch_status(&deployment.meta, json!({"collisionCount": count}));
            self.plan.explain(
                &deployment.meta.key,
                "HashCollision",
                format!("ReplicaSet name {name} is already in use"),
            );
            return;
        }
        let replicas = self.new_replica_set_size(0);
        let annotations = self.new_replica_set_annotations(None);
        let body = self.new_replica_set_body(&name, &hash, replicas, &annotations);
        let message = format!("Scaled up replica set {name} from 0 to {replicas}");
        let object = &deployment.meta.key;
        let request = self.plan.create(key, body).on_failure(ObjectEvent::new(
            object,
            EventSeverity::Warning,
            "ReplicaSetCreateError",
            format!("Failed to create new replica set {name:?}"),
        ));
        if replicas > 0 {
            request.on_success(ObjectEvent::new(
                object,
                EventSeverity::Normal,
                "ScalingReplicaSet",
                message,
            ));
        }
        self.sync_deployment_revision(annotations.get(REVISION).cloned());
    }

    fn new_replica_set_body(
        &self,
        name: &str,
        hash: &str,
        replicas: i64,
        annotations: &Labels,
    ) -> Value {
        let deployment = self.deployment;
        let mut annotations = annotations.clone();
        let max = deployment.replicas + max_surge(deployment);
        annotations.insert(DESIRED_REPLICAS.to_owned(), deployment.replicas.to_string());
        annotations.insert(MAX_REPLICAS.to_owned(), max.to_string());
        let mut template = deployment.template.to_value();
        template["metadata"]["labels"][POD_TEMPLATE_HASH] = hash.into();
        let mut selector = deployment.selector_json.clone();
        selector["matchLabels"][POD_TEMPLATE_HASH] = hash.into();
        let mut spec = json!({"replicas": replicas, "selector": selector, "template": template});
        if deployment.min_ready_seconds > 0 {
            spec["minReadySeconds"] = deployment.min_ready_seconds.into();
        }
        json!({
            "apiVersion": "apps/v1",
            "kind": "ReplicaSet",
            "metadata": {
                "name": name,
                "namespace": deployment.meta.namespace(),
                "labels": template["metadata"]["labels"],
                "annotations": annotations,
                "ownerReferences": [owner::controller_ref("apps/v1", "Deployment", &deployment.meta)],
            },
            "spec": spec,
        })
    }

    /// Scales a ReplicaSet, and annotates it with the Deployment's desired and maximum replicas.
    pub(super) fn scale(&mut self, replica_set: &ReplicaSet, replicas: i64) {
        let deployment = self.deployment;
        let desired = deployment.replicas.to_string();
        let max = (deployment.replicas + max_surge(deployment)).to_string();
        let has_annotations = replica_set.meta.annotation(DESIRED_REPLICAS) == Some(&desired)
            && replica_set.meta.annotation(MAX_REPLICAS) == Some(&max);
        if replica_set.replicas == replicas && has_annotations {
            return;
        }
        let mut patch =
            json!({"metadata": {"annotations": {DESIRED_REPLICAS: desired, MAX_REPLICAS: max}}});
        if replica_set.replicas != replicas {
            patch["spec"]["replicas"] = replicas.into();
        }
        let request = self.plan.patch(&replica_set.meta, patch);
        if replica_set.replicas != replicas {
            let direction = if replicas > replica_set.replicas { "up" } else { "down" };
            let name = replica_set.meta.name();
            let from = replica_set.replicas;
            request.on_success(ObjectEvent::new(
                &deployment.meta.key,
                EventSeverity::Normal,
                "ScalingReplicaSet",
                format!("Scaled {direction} replica set {name} from {from} to {replicas}"),
            ));
        }
    }

    /// Deletes the oldest empty ReplicaSets beyond `revisionHistoryLimit`.
    pub(super) fn prune_history(&mut self) {
        let Some(limit) = self.deployment.revision_history_limit else { return };
        let mut candidates: Vec<Arc<ReplicaSet>> =
            self.old.iter().filter(|it| !it.meta.is_terminating()).cloned().collect();
        candidates.sort_by_key(|it| revision(it));
        let n_surplus = candidates.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        for replica_set in candidates.iter().take(n_surplus) {
            let is_empty = replica_set.status.replicas == 0
                && replica_set.replicas == 0
                && replica_set.meta.generation <= replica_set.status.observed_generation;
            if is_empty {
                self.plan.delete(&replica_set.meta);
            }
        }
    }
}
