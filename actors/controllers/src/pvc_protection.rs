//! PVC protection controller: delays the deletion of a PVC while a pod uses it.
//!
//! Follows Kubernetes' pkg/controller/volume/pvcprotection. A terminated pod still counts as using the PVC, because the
//! pod can still be inspected.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange, Pod};
use kactor_model::well_known::PVC_PROTECTION_FINALIZER;
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::finalizers;
use crate::plan::Plan;

pub struct PvcProtectionController;

impl Controller for PvcProtectionController {
    const NAME: &'static str = "pvc-protection-controller";
    const WATCHES: Watches = Watches::Only(&[watches::PVCS, watches::PODS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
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
                        claim.is_some_and(|it| it.meta.is_terminating())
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
            _ => {}
        }
        plan
    }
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
