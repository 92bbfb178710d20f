//! Keeps volumes from being deleted or replaced by empty ones, and leaves at most one default StorageClass.

use kactor_json::Value;
use kactor_objects::{json, meta};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;

const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// On kube-system, it keeps the API from creating its default StorageClass.
const CLASS_CREATED_ANNOTATION: &str = "kactor.dev/default-storage-class";
/// The volume types of a PV that a kactor node can mount.
const SUPPORTED_VOLUME_TYPES: [&str; 5] = ["csi", "hostPath", "iscsi", "local", "nfs"];
const RECLAIM_POLICY: &str = "spec.persistentVolumeReclaimPolicy";

pub(super) fn protect_volumes(inventory: &mut Inventory) {
    for id in inventory.ids("", "persistentvolumes") {
        let Some(mut volume) = inventory.get(&id) else { continue };
        if has_lost_its_claim(inventory, &volume) && json::text(&volume, RECLAIM_POLICY) != "Retain"
        {
            json::set(&mut volume, RECLAIM_POLICY, "Retain");
            inventory.update(&id, &volume);
            let reason = "its claim is gone; the reclaim policy becomes Retain, so that the import deletes no data";
            inventory.report(Outcome::Changed, &id.to_string(), reason);
        }
        if !SUPPORTED_VOLUME_TYPES.iter().any(|it| json::get(&volume, "spec")[*it].is_object()) {
            let reason = "it is copied, but a kactor host cannot mount this in-tree volume type; replace the PV \
                 with one of the CSI driver";
            inventory.report(Outcome::WillNotWork, &id.to_string(), reason);
        }
    }
}

fn has_lost_its_claim(inventory: &Inventory, volume: &Value) -> bool {
    let claim_ref = json::get(volume, "spec.claimRef");
    let text = |field: &str| json::text(claim_ref, field);
    let id = ObjectId::new("", "persistentvolumeclaims", text("namespace"), text("name"));
    !text("uid").is_empty() && inventory.get(&id).is_none_or(|it| meta::uid(&it) != text("uid"))
}

pub(super) fn keep_one_default_class(inventory: &mut Inventory) {
    let is_default = |class: &Value| {
        DEFAULT_CLASS_ANNOTATIONS.iter().any(|it| meta::annotation(class, it) == Some("true"))
    };
    let mut defaults = inventory.objects("storage.k8s.io", "storageclasses");
    defaults.retain(|(_, class)| is_default(class));
    // Kubernetes uses the newest one, and among equally old ones the first by name.
    defaults.sort_by_key(|(_, class)| std::cmp::Reverse(meta::creation_timestamp(class)));
    let has_default = !defaults.is_empty();
    for (id, mut class) in defaults.into_iter().skip(1) {
        for annotation in DEFAULT_CLASS_ANNOTATIONS {
            if meta::annotation(&class, annotation).is_some() {
                meta::set_annotation(&mut class, annotation, "false");
            }
        }
        inventory.update(&id, &class);
        let reason =
            "it is no longer marked as the default, because the source used a newer default class";
        inventory.report(Outcome::Changed, &id.to_string(), reason);
    }
    let id = ObjectId::new("", "namespaces", "", "kube-system");
    let Some(mut namespace) = inventory.get(&id) else { return };
    if meta::annotation(&namespace, CLASS_CREATED_ANNOTATION).is_some() {
        return;
    }
    if !has_default {
        if !uses_volumes_without_class(inventory) {
            let reason = "the source has no default StorageClass, so kactor adds this one";
            return inventory.report(Outcome::Note, "storageclasses.storage.k8s.io local", reason);
        }
        let reason = "kactor does not add it, because a claim without a class would get an empty volume instead \
             of one of your PVs";
        inventory.report(Outcome::Note, "a default StorageClass", reason);
    }
    meta::set_annotation(&mut namespace, CLASS_CREATED_ANNOTATION, "imported");
    inventory.update(&id, &namespace);
}

fn uses_volumes_without_class(inventory: &Inventory) -> bool {
    let has_no_class = |id: &ObjectId| {
        inventory.get(id).is_some_and(|it| json::text(&it, "spec.storageClassName").is_empty())
    };
    let resources = ["persistentvolumes", "persistentvolumeclaims"];
    resources.iter().any(|it| inventory.ids("", it).iter().any(has_no_class))
}
