//! VolumeAttributesClass protection controller: delays the deletion of a class while a PVC or PV references it.
//!
//! Follows Kubernetes' pkg/controller/volume/vacprotection.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange, PersistentVolumeClaim};
use kactor_model::well_known::VAC_PROTECTION_FINALIZER;
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::finalizers;
use crate::plan::Plan;

const GROUP: &str = "storage.k8s.io";
const CLASSES: &str = "volumeattributesclasses";

pub struct AttributesClassProtection;

impl Controller for AttributesClassProtection {
    const NAME: &'static str = "volumeattributesclass-protection-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::ATTRIBUTES_CLASSES, watches::PVCS, watches::PVS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        if change.key.group() == GROUP && change.key.resource() == CLASSES {
            return vec![change.key.clone()];
        }
        // Only a class that was referenced before the change can have become unused.
        let class_names: Vec<&String> = match &change.before {
            Some(Object::PersistentVolumeClaim(claim)) => referenced_classes(claim).collect(),
            Some(Object::PersistentVolume(volume)) => volume.attributes_class.iter().collect(),
            _ => Vec::new(),
        };
        class_names.into_iter().filter_map(|it| Key::new(GROUP, CLASSES, "", it).ok()).collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(class) = ctx.cache.meta(ctx.key) else {
            return plan;
        };
        match (class.is_terminating(), class.has_finalizer(VAC_PROTECTION_FINALIZER)) {
            (false, false) => finalizers::add(&mut plan, class, VAC_PROTECTION_FINALIZER),
            (true, true) if !is_used(class.name(), ctx.cache) => {
                finalizers::remove(&mut plan, class, VAC_PROTECTION_FINALIZER);
            }
            _ => {}
        }
        plan
    }
}

fn referenced_classes(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &String> {
    claim.attributes_class.iter().chain(claim.status_attributes_classes())
}

fn is_used(class: &str, cache: &ClusterCache) -> bool {
    cache.persistent_volumes().iter().any(|it| it.attributes_class.as_deref() == Some(class))
        || cache
            .persistent_volume_claims()
            .iter()
            .any(|it| referenced_classes(it).any(|it| it == class))
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::{self, key_of};

    use super::*;
    use crate::testing::plan;

    const REFERRERS: [&str; 4] = [
        "pv/v .spec.volumeAttributesClassName=fast",
        "pvc/c .spec.volumeAttributesClassName=fast",
        "pvc/c .status.currentVolumeAttributesClassName=fast",
        "pvc/c .status.modifyVolumeStatus.targetVolumeAttributesClassName=fast",
    ];

    fn planned(class: &str, referrer: &str) -> String {
        let cluster = format!("vac/fast {class} <- subject\n{referrer}");
        plan(&AttributesClassProtection, &cluster, 9).to_string().trim_end().to_owned()
    }

    #[test]
    fn protects_class_while_referenced() {
        let added =
            r#"patch vac/fast {"metadata":{"finalizers":["kubernetes.io/vac-protection"]}}"#;
        assert_eq!(planned("", ""), added);
        let protected = format!("finalizer=x finalizer={VAC_PROTECTION_FINALIZER}");
        assert_eq!(planned(&protected, ""), "");
        assert_eq!(planned("finalizer=x deleting=5", ""), "");
        let deleted = format!("{protected} deleting=5");
        for referrer in REFERRERS {
            assert_eq!(planned(&deleted, referrer), "", "{referrer}");
            let unreferenced = planned(&deleted, &referrer.replace("fast", "slow"));
            assert_eq!(
                unreferenced, r#"patch vac/fast {"metadata":{"finalizers":["x"]}}"#,
                "{referrer}"
            );
        }
    }

    #[test]
    fn removing_reference_requeues_class() {
        for referrer in REFERRERS {
            let mut fixture = fixture::parse(referrer);
            let change = fixture.apply_line(&referrer.replace("fast", "slow"));
            let deletion = fixture.delete(&change.key);
            for (change, class) in [(change, "vac/fast"), (deletion, "vac/slow")] {
                let keys = crate::testing::affected_keys(
                    &AttributesClassProtection,
                    &change,
                    fixture.cache(),
                );
                assert_eq!(keys, [key_of(class)], "{referrer}");
            }
        }
    }
}
