//! PVC protection controller: delays the deletion of a PVC while a pod uses it, and sets the condition `Unused`.
//!
//! Follows Kubernetes' pkg/controller/volume/pvcprotection. A terminated pod still delays the deletion, because the pod
//! can still be inspected. It does not count for the condition, but an unscheduled pod does.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange, Pod};
use kactor_model::well_known::PVC_PROTECTION_FINALIZER;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions::WholeSeconds;
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::finalizers;
use crate::plan::Plan;

const UNUSED: &str = "Unused";

pub struct PvcProtectionController;

impl Controller for PvcProtectionController {
    const NAME: &'static str = "pvc-protection-controller";
    const WATCHES: Watches = Watches::Only(&[watches::PVCS, watches::PODS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        let [before, after] = [&change.before, &change.after].map(|state| {
            let pod = state.as_ref().and_then(Object::as_pod);
            pod.filter(|it| may_run(it)).map(|it| &it.meta.uid)
        });
        for state in change.states() {
            match state {
                Object::PersistentVolumeClaim(claim) => keys.push(claim.meta.key.clone()),
                Object::Pod(pod) => {
                    let (claims, namespace) = (pod.spec.claims.iter(), pod.meta.namespace());
                    // A pod may reference a name that is not a valid key.
                    let claims = claims.filter_map(|it| {
                        Key::new("", "persistentvolumeclaims", namespace, &it.name).ok()
                    });
                    keys.extend(claims.filter(|it| {
                        let claim = cache.persistent_volume_claims().get(it);
                        claim.is_some_and(|it| before != after || it.meta.is_terminating())
                    }));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(claim) = ctx.cache.persistent_volume_claims().get(ctx.key) else {
            return plan;
        };
        let claim = &claim.meta;
        match (claim.is_terminating(), claim.has_finalizer(PVC_PROTECTION_FINALIZER)) {
            (false, false) => finalizers::add(&mut plan, claim, PVC_PROTECTION_FINALIZER),
            (true, true) => {
                let mut pods = ctx.cache.pods().referring_to(claim.namespace(), claim.name());
                match pods.find(|it| uses_pvc(it, claim)) {
                    None => finalizers::remove(&mut plan, claim, PVC_PROTECTION_FINALIZER),
                    Some(pod) => {
                        let message = format!("the PVC is in use by pod {}", pod.name());
                        plan.explain(&claim.key, "ClaimIsUsed", message);
                    }
                }
            }
            (false, true) => sync_unused_condition(&mut plan, claim, ctx),
            (true, false) => {}
        }
        plan
    }
}

fn may_run(pod: &Pod) -> bool {
    !pod.is_terminal() && (pod.node.is_some() || !pod.meta.is_terminating())
}

fn sync_unused_condition(plan: &mut Plan, claim: &Meta, ctx: &ReconcileContext<'_>) {
    let is_used = ctx.cache.pods().referring_to(claim.namespace(), claim.name()).any(|pod| {
        let mut claims = pod.spec.claims.iter().filter(|it| it.name == claim.name());
        may_run(pod) && claims.any(|it| !it.is_ephemeral || claim.is_controlled_by(&pod.meta.uid))
    });
    let (status, reason, message) = match is_used {
        true => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let current = ctx.cache.claim_conditions(&claim.key);
    let position = current.iter().position(|it| it["type"] == UNUSED);
    if position.is_some_and(|index| current[index]["status"] == status) {
        return;
    }
    let condition = json!({
        "type": UNUSED,
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": ctx.now.whole_seconds().to_string(),
    });
    let mut conditions = current.to_vec();
    match position {
        Some(index) => conditions[index] = condition,
        None => conditions.push(condition),
    }
    plan.patch_status_if_unchanged(claim, json!({"conditions": conditions}));
}

/// An unscheduled pod does not use the PVC, and cannot be scheduled while the PVC is being deleted.
fn uses_pvc(pod: &Pod, claim: &Meta) -> bool {
    // A terminal pod that is being deleted no longer uses its ephemeral PVCs. Otherwise a foreground deletion of the
    // pod, which waits for those PVCs, would deadlock.
    let has_shut_down = pod.is_terminal() && pod.meta.is_terminating();
    let is_owner = claim.is_controlled_by(&pod.meta.uid) && !has_shut_down;
    let mut claims = pod.spec.claims.iter().filter(|it| it.name == claim.name());
    pod.node.is_some() && claims.any(|it| !it.is_ephemeral || is_owner)
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeCluster, plan};
    use kactor_cache::fixture::key_of;

    #[test]
    fn releases_pvc_without_scheduled_pods() {
        const TERMINATING: &str =
            "pvc/c deleting=5 finalizer=kubernetes.io/pvc-protection <- subject";
        const TERMINATING_EPHEMERAL: &str =
            "pvc/p-c owner=pod/p deleting=5 finalizer=kubernetes.io/pvc-protection <- subject";
        let released =
            |name: &str| format!("patch pvc/{name} {{\"metadata\":{{\"finalizers\":[]}}}}\n");
        for (claim, pod, expected) in [
            (TERMINATING, "", released("c")),
            (TERMINATING, "pod/p claim=c", released("c")),
            (TERMINATING, "pod/other/p claim=c node=n", released("c")),
            (
                TERMINATING,
                "pod/p claim=c node=n",
                "note pvc/c ClaimIsUsed: the PVC is in use by pod p\n".to_owned(),
            ),
            (
                TERMINATING,
                "pod/p claim=c node=n phase=Succeeded",
                "note pvc/c ClaimIsUsed: the PVC is in use by pod p\n".to_owned(),
            ),
            (
                TERMINATING_EPHEMERAL,
                "pod/p ephemeral=c node=n",
                "note pvc/p-c ClaimIsUsed: the PVC is in use by pod p\n".to_owned(),
            ),
            (
                TERMINATING_EPHEMERAL,
                "pod/p ephemeral=c node=n phase=Succeeded deleting=5",
                released("p-c"),
            ),
            (TERMINATING_EPHEMERAL, "pod/p ephemeral=c node=n uid=another", released("p-c")),
        ] {
            let planned = plan(&PvcProtectionController, &format!("{claim}\n{pod}"), 9).to_string();
            assert_eq!(planned, expected, "{claim} {pod}");
        }
    }

    #[test]
    fn unused_condition_counts_pods_that_may_run() {
        for (claim, pod, expected) in [
            ("pvc/c", "", "True"),
            ("pvc/c", "pod/p claim=c", "False"),
            ("pvc/c", "pod/p claim=c deleting=5", "True"),
            ("pvc/c", "pod/p claim=c node=n deleting=5", "False"),
            ("pvc/c", "pod/p claim=c node=n phase=Succeeded", "True"),
            ("pvc/p-c owner=pod/p", "pod/p ephemeral=c", "False"),
            ("pvc/p-c", "pod/p ephemeral=c", "True"),
        ] {
            let mut fake = FakeCluster::new(&format!("{claim}\n{pod}"));
            fake.settle(&PvcProtectionController);
            let statuses = fake.field("persistentvolumeclaims", "/status/conditions/0/status");
            assert_eq!(statuses[0].1, expected, "{claim} {pod}");
        }
    }

    #[test]
    fn unused_condition_keeps_other_conditions_and_its_time() {
        let resizing = json!({"type": "Resizing", "lastProbeTime": "1970-01-01T00:00:01Z"});
        let mut fake = FakeCluster::new(&format!("pvc/c .status.conditions=[{resizing}]"));
        for now in [100, 200] {
            fake.now = now;
            fake.settle(&PvcProtectionController);
        }
        let conditions = fake.fixture.cache().claim_conditions(&key_of("pvc/c"));
        assert_eq!(conditions[0], resizing);
        assert_eq!(conditions[1]["lastTransitionTime"], "1970-01-01T00:01:40Z");
    }

    #[test]
    fn adds_finalizer_and_removes_it_after_pod_deletion() {
        let mut fake = FakeCluster::new("pvc/c\npod/p claim=no/name claim=c node=n");
        fake.settle(&PvcProtectionController);
        let uid = fake.fixture.cache().meta(&key_of("pvc/c")).unwrap().uid.clone();
        fake.delete(&key_of("pvc/c"), &uid);
        fake.settle(&PvcProtectionController);
        assert!(fake.fixture.body(&key_of("pvc/c")).is_some());
        let deletion = fake.fixture.delete(&key_of("pod/p"));
        let keys = crate::testing::affected_keys(
            &PvcProtectionController,
            &deletion,
            fake.fixture.cache(),
        );
        assert_eq!(keys, [key_of("pvc/c")]);
        fake.settle(&PvcProtectionController);
        assert!(fake.fixture.body(&key_of("pvc/c")).is_none());
    }
}
