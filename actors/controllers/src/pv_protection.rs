//! PV protection controller: delays the deletion of a PV while it is bound to a PVC.
//!
//! Follows Kubernetes' pkg/controller/volume/pvprotection.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange};
pub(crate) use kactor_model::well_known::PV_PROTECTION_FINALIZER as FINALIZER;
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::finalizers;
use crate::persistent_volume_binder::is_claimed;
use crate::plan::Plan;

pub struct PvProtectionController;

impl Controller for PvProtectionController {
    const NAME: &'static str = "pv-protection-controller";
    const WATCHES: Watches = Watches::Only(&[watches::PVS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::PersistentVolume(volume)) => vec![volume.meta.key.clone()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(volume) = ctx.cache.persistent_volumes().get(ctx.key) else {
            return plan;
        };
        let meta = &volume.meta;
        match (meta.is_terminating(), meta.has_finalizer(FINALIZER)) {
            (false, false) => finalizers::add(&mut plan, meta, FINALIZER),
            (true, true) if volume.phase != "Bound" && !is_claimed(volume, ctx.cache) => {
                finalizers::remove(&mut plan, meta, FINALIZER);
            }
            _ => {}
        }
        plan
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::plan;

    #[test]
    fn protects_volume_while_bound() {
        let protected = "finalizer=x finalizer=kubernetes.io/pv-protection";
        for (volume, expected) in [
            (
                "finalizer=x",
                r#"patch pv/v {"metadata":{"finalizers":["x","kubernetes.io/pv-protection"]}}"#,
            ),
            (protected, ""),
            (&*format!("{protected} deleting=5 phase=Bound"), ""),
            (
                &*format!("{protected} deleting=5 phase=Released"),
                r#"patch pv/v {"metadata":{"finalizers":["x"]}}"#,
            ),
            (&*format!("{protected} deleting=5 phase=Available claim=default/c@uid-pvc-c"), ""),
            ("deleting=5 finalizer=x phase=Released", ""),
        ] {
            let cluster = format!("pv/v {volume} <- subject\npvc/c bound=v");
            let planned = plan(&PvProtectionController, &cluster, 9);
            assert_eq!(planned.to_string().trim_end(), expected, "{volume}");
        }
    }
}
