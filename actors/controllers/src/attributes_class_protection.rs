//! VolumeAttributesClass protection: a class that is deleted stays as long as a claim or a volume names it.
//!
//! Follows kubernetes pkg/controller/volume/vacprotection.

use kactor_protocol::store::Key;
use kactor_view::{Changed, ClusterView, Object, PersistentVolumeClaim};

use crate::controller::{Controller, NoMemory, Pass};
use crate::finalizers;
use crate::plan::Plan;

const FINALIZER: &str = "kubernetes.io/vac-protection";
const GROUP: &str = "storage.k8s.io";
const CLASSES: &str = "volumeattributesclasses";

pub struct AttributesClassProtection;

impl Controller for AttributesClassProtection {
    const NAME: &'static str = "volumeattributesclass-protection-controller";
    type Memory = NoMemory;

    fn wakes(&self, changed: &Changed, _: &ClusterView) -> Vec<Key> {
        if changed.key.group() == GROUP && changed.key.resource() == CLASSES {
            return vec![changed.key.clone()];
        }
        // Only what was named before can have become free.
        let named: Vec<&String> = match &changed.before {
            Some(Object::PersistentVolumeClaim(claim)) => named_by(claim).collect(),
            Some(Object::PersistentVolume(volume)) => volume.attributes_class.iter().collect(),
            _ => Vec::new(),
        };
        named.into_iter().filter_map(|it| Key::new(GROUP, CLASSES, "", it).ok()).collect()
    }

    fn reconcile(&self, pass: &Pass<'_>, _: &mut NoMemory) -> Plan {
        let mut plan = Plan::new();
        let Some(class) = pass.view.meta(pass.key) else {
            return plan;
        };
        match (class.is_terminating(), class.has_finalizer(FINALIZER)) {
            (false, false) => finalizers::add(&mut plan, class, FINALIZER),
            (true, true) if !is_used(class.name(), pass.view) => {
                finalizers::remove(&mut plan, class, FINALIZER);
            }
            _ => {}
        }
        plan
    }
}

fn named_by(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &String> {
    claim.attributes_class.iter().chain(&claim.held_attributes_classes)
}

fn is_used(class: &str, view: &ClusterView) -> bool {
    view.persistent_volumes().iter().any(|it| it.attributes_class.as_deref() == Some(class))
        || view.persistent_volume_claims().iter().any(|it| named_by(it).any(|it| it == class))
}

#[cfg(test)]
mod tests {
    use kactor_view::fixture::{self, key_of};

    use super::*;
    use crate::testing::plan;

    const USERS: [&str; 4] = [
        "pv/v .spec.volumeAttributesClassName=fast",
        "pvc/c .spec.volumeAttributesClassName=fast",
        "pvc/c .status.currentVolumeAttributesClassName=fast",
        "pvc/c .status.modifyVolumeStatus.targetVolumeAttributesClassName=fast",
    ];

    fn planned(class: &str, user: &str) -> String {
        let cluster = format!("vac/fast {class} <- subject\n{user}");
        plan(&AttributesClassProtection, &cluster, 9).to_string().trim_end().to_owned()
    }

    #[test]
    fn a_class_is_protected_until_nothing_names_it() {
        let added =
            r#"patch vac/fast {"metadata":{"finalizers":["kubernetes.io/vac-protection"]}}"#;
        assert_eq!(planned("", ""), added);
        let protected = format!("finalizer=x finalizer={FINALIZER}");
        assert_eq!(planned(&protected, ""), "");
        assert_eq!(planned("finalizer=x deleting=5", ""), "");
        let deleted = format!("{protected} deleting=5");
        for user in USERS {
            assert_eq!(planned(&deleted, user), "", "{user}");
            let freed = planned(&deleted, &user.replace("fast", "slow"));
            assert_eq!(freed, r#"patch vac/fast {"metadata":{"finalizers":["x"]}}"#, "{user}");
        }
    }

    #[test]
    fn a_class_is_looked_at_when_a_user_leaves_it() {
        for user in USERS {
            let mut world = fixture::parse(user);
            let changed = world.line(&user.replace("fast", "slow"));
            let gone = world.delete(&changed.key);
            for (changed, class) in [(changed, "vac/fast"), (gone, "vac/slow")] {
                let woken = AttributesClassProtection.wakes(&changed, world.view());
                assert_eq!(woken, [key_of(class)], "{user}");
            }
        }
    }
}
