//! Ephemeral volume controller: creates a PVC, owned by the pod, for each generic ephemeral volume.
//!
//! Follows Kubernetes' pkg/controller/volume/ephemeral. The garbage collector deletes the PVC with its pod.

use kactor_cache::stateful_sets::ClaimTemplate;
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner::{self, controller_ref};
use crate::plan::{EventSeverity, ObjectEvent, Plan};

pub struct EphemeralVolumeController;

impl Controller for EphemeralVolumeController {
    const NAME: &'static str = "ephemeral-volume-controller";
    const WATCHES: Watches = Watches::Only(&[watches::PODS, watches::PVCS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::Pod(pod)) if !pod.claim_templates.is_empty() => {
                vec![pod.meta.key.clone()]
            }
            Some(Object::PersistentVolumeClaim(claim)) if change.after.is_none() => {
                let pod = claim.meta.controller().filter(|it| it.kind == "Pod");
                let namespace = claim.meta.namespace();
                pod.and_then(|it| Key::new("", "pods", namespace, &it.name).ok())
                    .into_iter()
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(pod) = ctx.cache.pods().get(ctx.key).filter(|it| !it.meta.is_terminating()) else {
            return plan;
        };
        for template in &pod.claim_templates {
            let key =
                owner::key_in_namespace(ctx.key, "", "persistentvolumeclaims", &template.name);
            match ctx.cache.persistent_volume_claims().get(&key) {
                None if plan.is_full() => break,
                None => {
                    let message = format!("ephemeral volume: create PVC {}", template.name);
                    let on_failure =
                        ObjectEvent::new(ctx.key, EventSeverity::Warning, "FailedCreate", message);
                    plan.create(key, new_claim(&pod.meta, template)).on_failure(on_failure);
                }
                Some(claim) if !claim.meta.is_controlled_by(&pod.meta.uid) => {
                    let message = format!(
                        "PVC {}/{} was not created for pod {}/{} (pod is not owner)",
                        claim.meta.namespace(),
                        claim.meta.name(),
                        pod.meta.namespace(),
                        pod.name()
                    );
                    plan.record_event(ctx.key, EventSeverity::Warning, "FailedCreate", message);
                }
                Some(_) => {}
            }
        }
        plan
    }
}

fn new_claim(pod: &Meta, template: &ClaimTemplate) -> Value {
    let mut claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": template.name,
            "namespace": pod.namespace(),
            "ownerReferences": [controller_ref("v1", "Pod", pod)],
        },
        "spec": template.body["spec"],
    });
    for field in ["labels", "annotations"] {
        if !template.body["metadata"][field].is_null() {
            claim["metadata"][field] = template.body["metadata"][field].clone();
        }
    }
    claim
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeCluster, plan};
    use kactor_cache::fixture::key_of;

    #[test]
    fn creates_pvc_from_template() {
        let mut fake = FakeCluster::new("pod/p ephemeral=data claim=shared");
        fake.settle(&EphemeralVolumeController);
        let claim = fake.fixture.body(&key_of("pvc/p-data")).unwrap();
        assert_eq!(claim["spec"], json!({"accessModes": ["ReadWriteOnce"]}));
        assert_eq!(claim["metadata"]["ownerReferences"][0]["uid"], "uid-pod-p");
        assert!(fake.fixture.body(&key_of("pvc/shared")).is_none());
    }

    #[test]
    fn skips_foreign_pvc_and_terminating_pod() {
        for (cluster, expected) in [
            (
                "pod/p ephemeral=data <- subject\npvc/p-data",
                "warning pod/p FailedCreate: PVC default/p-data was not created for pod default/p (pod is not owner)\n",
            ),
            ("pod/p ephemeral=data <- subject\npvc/p-data owner=pod/p", ""),
            ("pod/p ephemeral=data deleting=5 <- subject", ""),
        ] {
            assert_eq!(
                plan(&EphemeralVolumeController, cluster, 9).to_string(),
                expected,
                "{cluster}"
            );
        }
    }
}
