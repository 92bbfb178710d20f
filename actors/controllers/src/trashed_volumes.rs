//! The part of the local path provisioner that brings a volume back from a host's trash.
//!
//! A PVC asks for that by naming the deleted PV in `spec.volumeName`. The PV is created again with the same name and
//! path, and its node then moves the data back. The PVC must have the namespace and name of the deleted one.

use kactor_cache::persistent_volumes::PROVISIONED_BY;
use kactor_cache::{ClusterCache, Object, ObjectChange, PersistentVolumeClaim};
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOSTNAME_LABEL};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use kactor_protocol::store::Key;
use kactor_volume_model::trash::{DeletedVolume, TRASH_ANNOTATION};
use serde_json::json;

use crate::plan::{EventSeverity, ObjectEvent, Plan};
use crate::pv_protection;

/// A claim that has lost its PV is left to its owner, because somebody deleted that PV by force.
fn waits_for_named_volume(claim: &PersistentVolumeClaim) -> bool {
    claim.volume.is_some() && !claim.is_bound() && !claim.meta.is_terminating()
}

fn trash_of(object: Option<&Object>) -> Option<&str> {
    object?.meta().annotation(TRASH_ANNOTATION)
}

/// The PVCs that may be restorable after this change.
pub(crate) fn affected_keys(change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
    let is_relevant = match change.object() {
        Some(Object::PersistentVolumeClaim(claim)) if waits_for_named_volume(claim) => {
            return vec![claim.meta.key.clone()];
        }
        Some(Object::PersistentVolume(_)) => change.after.is_none(),
        Some(Object::Node(_)) => {
            trash_of(change.before.as_ref()) != trash_of(change.after.as_ref())
        }
        _ => false,
    };
    if !is_relevant {
        return Vec::new();
    }
    let claims = cache.persistent_volume_claims().iter();
    claims.filter(|it| waits_for_named_volume(it)).map(|it| it.meta.key.clone()).collect()
}

pub(crate) fn restore(plan: &mut Plan, claim: &PersistentVolumeClaim, cache: &ClusterCache) {
    let name = claim.volume.as_deref().filter(|_| waits_for_named_volume(claim) && !claim.is_block);
    let Some(name) = name else { return };
    let Ok(key) = Key::new("", "persistentvolumes", "", name) else { return };
    if cache.persistent_volumes().get(&key).is_some() {
        return;
    }
    let deleted =
        DeletedVolume { namespace: claim.meta.namespace(), claim: claim.meta.name(), volume: name };
    let mut nodes = cache.nodes().iter().filter(|it| it.is_kactor_host());
    let found =
        nodes.find_map(|it| Some((it, deleted.find(it.meta.annotation(TRASH_ANNOTATION)?)?)));
    let Some((node, path)) = found else { return };
    let hostname = node.meta.labels.get(HOSTNAME_LABEL).map_or(node.name(), String::as_str);
    let host = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    let body = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "labels": {LOCAL_PV_NODE_LABEL: node.name()},
            // If the data has left the trash meanwhile, pods must not start on an empty directory.
            "annotations": {PROVISIONED_BY: LOCAL_PV_PROVISIONER, DIRECTORY_ANNOTATION: DIRECTORY_CREATED},
            "finalizers": [pv_protection::FINALIZER, LOCAL_PV_PROVISIONER],
        },
        "spec": {
            "capacity": {"storage": claim.requested},
            "accessModes": claim.access_modes,
            "volumeMode": "Filesystem",
            "persistentVolumeReclaimPolicy": "Delete", // No other volume gets into the trash.
            "storageClassName": claim.class(),
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": claim.meta.namespace(),
                "name": claim.meta.name(),
                "uid": claim.meta.uid.as_str(),
            },
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    });
    let object = &claim.meta.key;
    let success = format!("restoring volume {name} from the trash of host {}", node.name());
    let failure = format!("failed to restore volume {name} from the trash");
    plan.create(key, body)
        .on_success(ObjectEvent::new(object, EventSeverity::Normal, "RestoringVolume", success))
        .on_failure(ObjectEvent::new(
            object,
            EventSeverity::Warning,
            "ProvisioningFailed",
            failure,
        ));
}

#[cfg(test)]
mod tests {
    use kactor_volume_model::trash::annotation;

    use super::*;
    use crate::local_path_provisioner::LocalPathProvisioner;
    use crate::testing::plan;

    #[test]
    fn recreates_only_the_claims_own_volume_once_the_old_pv_is_gone() {
        for (namespace, claim, old_volume, is_restored) in [
            ("default", "c", "", true),
            ("default", "c", "pv/pvc-1", false),
            ("other", "c", "", false),
            ("default", "other", "", false),
        ] {
            let deleted = DeletedVolume { namespace, claim, volume: "pvc-1" };
            let trash = annotation(&[(deleted, "/srv/pvc-1".to_owned())]).unwrap();
            let annotations = json!({TRASH_ANNOTATION: trash, "kactor.dev/folders": "/data"});
            let cluster = format!(
                "pvc/c size=1Gi .spec.volumeName=pvc-1 <- subject\nnode/n1\nnode/n2 .metadata.annotations={annotations}\n{old_volume}"
            );
            let planned = plan(&LocalPathProvisioner, &cluster, 9);
            assert_eq!(planned.requests.len(), usize::from(is_restored), "{cluster}\n{planned}");
        }
    }
}
