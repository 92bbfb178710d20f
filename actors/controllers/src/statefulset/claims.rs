//! A StatefulSet's PVCs. They are created before their pod, and their owner references implement the retention policy.
//!
//! A PVC that should be deleted with the StatefulSet is owned by it. One that should be deleted on scale-down is owned
//! by its pod. The garbage collector does the deletion.

use std::sync::Arc;

use kactor_cache::stateful_sets::{ClaimTemplate, Retention};
use kactor_cache::{Meta, OwnerRef, PersistentVolumeClaim, Pod, StatefulSet};
use serde_json::{Value, json};

use super::{OrdinalProgress, StatefulSetSync};
use crate::owner::{controller_ref, key_in_namespace, owners_patch};
use crate::plan::{EventSeverity, ObjectEvent};

impl StatefulSetSync<'_> {
    /// Creates the PVCs that an ordinal lacks. Returns `Wait` until they all exist.
    pub(super) fn ensure_claims(&mut self, ordinal: i64) -> OrdinalProgress {
        let (stateful_set, mut step) = (self.stateful_set, OrdinalProgress::Next);
        for template in &stateful_set.claim_templates {
            let name = stateful_set.claim_name(template, ordinal);
            if let Some(claim) = self.claim(&name) {
                if claim.meta.is_terminating() {
                    let message = format!("pvc {name} is being deleted");
                    self.plan.explain(&stateful_set.meta.key, "ClaimIsDeleted", message);
                    step = OrdinalProgress::Wait;
                }
                continue;
            }
            if self.plan.is_full() {
                return OrdinalProgress::Wait;
            }
            let (pod, owner) = (stateful_set.pod_name(ordinal), stateful_set.meta.name());
            let success_message =
                format!("Create Claim {name} Pod {pod} in StatefulSet {owner} success");
            let failure_message =
                format!("Create Claim {name} for Pod {pod} in StatefulSet {owner} failed error");
            let object = &stateful_set.meta.key;
            let key = key_in_namespace(object, "", "persistentvolumeclaims", &name);
            self.plan
                .create(key, new_claim(stateful_set, template, &name))
                .on_success(ObjectEvent::new(
                    object,
                    EventSeverity::Normal,
                    "SuccessfulCreate",
                    success_message,
                ))
                .on_failure(ObjectEvent::new(
                    object,
                    EventSeverity::Warning,
                    "FailedCreate",
                    failure_message,
                ));
            step = OrdinalProgress::Wait;
        }
        step
    }

    /// PVCs owned by the ordinal's previous pod are being deleted with it. Returns `Wait` until they are gone.
    pub(super) fn wait_for_stale_claims(&mut self, ordinal: i64) -> OrdinalProgress {
        let stateful_set = self.stateful_set;
        if stateful_set.when_scaled == Retention::Retain {
            return OrdinalProgress::Next;
        }
        let pod = stateful_set.pod_name(ordinal);
        let is_pod_owner = |it: &OwnerRef| it.kind == "Pod" && it.name == pod;
        for template in &stateful_set.claim_templates {
            let claim = self.claim(&stateful_set.claim_name(template, ordinal));
            if claim.is_some_and(|it| it.meta.owners.iter().any(is_pod_owner)) {
                let message = format!("waiting for a PVC of the previous pod {pod} to be deleted");
                self.plan.explain(&stateful_set.meta.key, "ClaimIsStale", message);
                return OrdinalProgress::Wait;
            }
        }
        OrdinalProgress::Next
    }

    /// Sets the owners of the pod's PVCs according to the retention policy. Returns `Wait` if any changed.
    pub(super) fn sync_claim_owners(&mut self, pod: &Pod, ordinal: i64) -> OrdinalProgress {
        let (stateful_set, mut step) = (self.stateful_set, OrdinalProgress::Next);
        for template in &stateful_set.claim_templates {
            let Some(claim) = self.claim(&stateful_set.claim_name(template, ordinal)) else {
                continue;
            };
            if let Some(patch) = owner_patch(stateful_set, &pod.meta, ordinal, &claim.meta) {
                self.plan.patch_if_unchanged(&claim.meta, patch);
                step = OrdinalProgress::Wait;
            }
        }
        step
    }

    fn claim(&self, name: &str) -> Option<Arc<PersistentVolumeClaim>> {
        let key = key_in_namespace(self.ctx.key, "", "persistentvolumeclaims", name);
        self.ctx.cache.persistent_volume_claims().get(&key).cloned()
    }
}

fn new_claim(stateful_set: &StatefulSet, template: &ClaimTemplate, name: &str) -> Value {
    let template_json = &template.body;
    let mut claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": stateful_set.meta.namespace()},
        "spec": template_json["spec"],
    });
    for field in ["labels", "annotations", "finalizers"] {
        if !template_json["metadata"][field].is_null() {
            claim["metadata"][field] = template_json["metadata"][field].clone();
        }
    }
    for (label, value) in stateful_set.selector.equalities() {
        claim["metadata"]["labels"][label.as_str()] = value.as_str().into();
    }
    if stateful_set.when_deleted == Retention::Delete {
        let owner = controller_ref("apps/v1", "StatefulSet", &stateful_set.meta);
        claim["metadata"]["ownerReferences"] = json!([owner]);
    }
    claim
}

/// Returns a patch if the PVC's owners need to change.
///
/// A PVC owned by an earlier object of the same name is left to the garbage collector. A PVC with a foreign controller
/// is owned by neither the StatefulSet nor the pod.
fn owner_patch(
    stateful_set: &StatefulSet,
    pod: &Meta,
    ordinal: i64,
    claim: &Meta,
) -> Option<Value> {
    let is_set_or_pod = |it: &OwnerRef| it.uid == stateful_set.meta.uid || it.uid == pod.uid;
    let is_stale = |it: &OwnerRef| {
        let has_same_name = (it.kind == "StatefulSet" && it.name == stateful_set.meta.name())
            || (it.kind == "Pod" && it.name == pod.name());
        has_same_name && !is_set_or_pod(it)
    };
    if claim.owners.iter().any(is_stale) {
        return None;
    }
    let is_condemned = !stateful_set.ordinals().contains(&ordinal);
    let desired = if claim.owners.iter().any(|it| it.is_controller && !is_set_or_pod(it)) {
        None
    } else if is_condemned && stateful_set.when_scaled == Retention::Delete {
        Some(controller_ref("v1", "Pod", pod))
    } else if stateful_set.when_deleted == Retention::Delete {
        Some(controller_ref("apps/v1", "StatefulSet", &stateful_set.meta))
    } else {
        None
    };
    let own_refs: Vec<&OwnerRef> = claim.owners.iter().filter(|it| is_set_or_pod(it)).collect();
    let is_current = match (&desired, own_refs.as_slice()) {
        (None, []) => true,
        (Some(desired), [it]) => it.is_controller && desired["uid"] == it.uid.as_str(),
        _ => false,
    };
    if is_current {
        return None;
    }
    let mut patch = owners_patch(claim, |it| !is_set_or_pod(it));
    if let Some(owners) = patch["metadata"]["ownerReferences"].as_array_mut() {
        owners.extend(desired);
    }
    Some(patch)
}
