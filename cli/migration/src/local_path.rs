//! Hands the classes and volumes of Rancher's local-path-provisioner, which k3s bundles, to the built-in provisioner.
//!
//! A PV keeps its path, so no data is moved. It is marked as created, so that a missing directory is reported and never
//! replaced by an empty one.

use std::collections::BTreeMap;
use std::path::Path;

use kactor_json::Value;
use kactor_model::components::BuiltInComponent;
use kactor_model::volume_paths::{is_reserved_dir, is_volume_path};
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOSTNAME_LABEL, PROVISIONED_BY_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;
use crate::settings::{self, ClusterSettings};

const PROVISIONER: &str = "rancher.io/local-path";
const NODE_ANNOTATION: &str = "local.path.provisioner/selected-node";
const PROVISIONER_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
const CLAIM_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
const RECLAIM_POLICY: &str = "spec.persistentVolumeReclaimPolicy";

/// Does nothing if the cluster keeps a local-path-provisioner of its own. Run it after k3s' has been excluded.
pub fn adopt(inventory: &mut Inventory, settings: &ClusterSettings) {
    let disabled = settings.values(settings::DISABLE);
    if disabled.iter().any(|it| it.parse() == Ok(BuiltInComponent::LocalStorage))
        || inventory
            .ids("apps", "deployments")
            .iter()
            .any(|it| it.name.contains("local-path-provisioner"))
    {
        return;
    }
    adopt_classes(inventory);
    for id in inventory.ids("", "persistentvolumeclaims") {
        let Some(mut claim) = inventory.get(&id) else { continue };
        // The annotations of an unbound claim say which provisioner it waits for.
        if json::text(&claim, "spec.volumeName").is_empty()
            && CLAIM_ANNOTATIONS.iter().any(|it| meta::annotation(&claim, it) == Some(PROVISIONER))
        {
            for annotation in CLAIM_ANNOTATIONS {
                meta::set_annotation(&mut claim, annotation, LOCAL_PV_PROVISIONER);
            }
            inventory.update(&id, &claim);
        }
    }
    let nodes = inventory.ids("", "nodes").into_iter().filter_map(|id| {
        Some((meta::label(&inventory.get(&id)?, HOSTNAME_LABEL)?.to_owned(), id.name))
    });
    let node_by_hostname: BTreeMap<String, String> = nodes.collect();
    for id in inventory.ids("", "persistentvolumes") {
        let Some(volume) = inventory.get(&id) else { continue };
        if meta::annotation(&volume, PROVISIONED_BY_ANNOTATION) == Some(PROVISIONER) {
            adopt_volume(inventory, &id, volume, &node_by_hostname);
        }
    }
}

fn adopt_classes(inventory: &mut Inventory) {
    for id in inventory.ids("storage.k8s.io", "storageclasses") {
        let Some(mut class) = inventory.get(&id).filter(|it| it["provisioner"] == PROVISIONER)
        else {
            continue;
        };
        class["provisioner"] = LOCAL_PV_PROVISIONER.into();
        inventory.update(&id, &class);
        inventory.report(
            Outcome::Changed,
            &id.to_string(),
            "the built-in provisioner serves this class",
        );
        if !json::is_empty(&class["parameters"])
            || !json::is_empty(&class["mountOptions"])
            || class["volumeBindingMode"] != "WaitForFirstConsumer"
        {
            let reason = "its volumes work, but new PVCs need a class with WaitForFirstConsumer and without \
                parameters or mountOptions; create it again without them";
            inventory.report(Outcome::WillNotWork, &id.to_string(), reason);
        }
    }
}

fn node_of(volume: &Value, node_by_hostname: &BTreeMap<String, String>) -> Option<String> {
    let [term] = json::list(volume, "spec.nodeAffinity.required.nodeSelectorTerms") else {
        return None;
    };
    if let Some(node) = meta::annotation(volume, NODE_ANNOTATION).filter(|it| !it.is_empty()) {
        return Some(node.to_owned());
    }
    let requirement =
        json::list(term, "matchExpressions").iter().find(|it| it["key"] == HOSTNAME_LABEL)?;
    let [hostname] = json::list(requirement, "values") else { return None };
    let hostname = hostname.as_str()?;
    Some(node_by_hostname.get(hostname).map_or(hostname, String::as_str).to_owned())
}

/// Whether the PV's claim exists and stays.
fn is_claimed(inventory: &Inventory, volume: &Value) -> bool {
    let reference = &volume["spec"]["claimRef"];
    let (namespace, name) = (json::text(reference, "namespace"), json::text(reference, "name"));
    let claim = inventory.get(&ObjectId::new("", "persistentvolumeclaims", namespace, name));
    claim.is_some_and(|it| {
        !meta::is_terminating(&it) && ["", meta::uid(&it)].contains(&json::text(reference, "uid"))
    })
}

fn adopt_volume(
    inventory: &mut Inventory,
    id: &ObjectId,
    mut volume: Value,
    node_by_hostname: &BTreeMap<String, String>,
) {
    let path = json::opt_text(&volume, "spec.local.path")
        .or(json::opt_text(&volume, "spec.hostPath.path"));
    let path = path.unwrap_or_default().to_owned();
    let subject = format!("{id} in {path}");
    let is_removable = is_volume_path(Path::new(&path), &id.name)
        && !Path::new(&path).parent().is_some_and(is_reserved_dir);
    meta::remove_finalizer(&mut volume, PROVISIONER_FINALIZER);
    // The source may still need the data, so the first start must delete none.
    if json::text(&volume, RECLAIM_POLICY) == "Delete" && !is_claimed(inventory, &volume) {
        json::set(&mut volume, RECLAIM_POLICY, "Retain");
        let reason =
            "it has no claim, so its reclaim policy is now Retain; delete its data yourself";
        inventory.report(Outcome::Changed, &subject, reason);
    }
    if json::text(&volume, "spec.hostPath.type") == "DirectoryOrCreate" {
        json::set(&mut volume, "spec.hostPath.type", "Directory");
    }
    // A longer name is no label value.
    match node_of(&volume, node_by_hostname).filter(|it| is_removable && it.len() <= 63) {
        Some(node) => {
            meta::set_label(&mut volume, LOCAL_PV_NODE_LABEL, &node);
            meta::set_annotation(&mut volume, PROVISIONED_BY_ANNOTATION, LOCAL_PV_PROVISIONER);
            meta::set_annotation(&mut volume, DIRECTORY_ANNOTATION, DIRECTORY_CREATED);
            meta::add_finalizer(&mut volume, LOCAL_PV_PROVISIONER);
            let reason = "the built-in provisioner takes it over, and its data stays where it is";
            inventory.report(Outcome::Changed, &subject, reason);
        }
        None => {
            let reason = "it works, but kactor never deletes its data, because its path is not named after it or \
                it belongs to no single node";
            inventory.report(Outcome::Note, &subject, reason);
        }
    }
    if path.starts_with("/var/lib/rancher/k3s/") {
        let reason = "k3s-uninstall.sh deletes this directory with the volume's data; see docs/migrate-k3s.md first";
        inventory.report(Outcome::Note, &subject, reason);
    }
    inventory.update(id, &volume);
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    /// Imports the PV `pvc-1` with this source, and the claim if there is one.
    fn adopted(source: &str, path: &str, has_claim: bool, deployment: &str) -> Value {
        let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": ["n1"]});
        let mut volume = json!({
            "metadata": {"name": "pvc-1", "annotations": {PROVISIONED_BY_ANNOTATION: PROVISIONER}},
            "spec": {
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": {"namespace": "shop", "name": "db", "uid": "u"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}},
            },
        });
        json::set(&mut volume, &format!("spec.{source}.path"), path);
        let mut inventory = Inventory::default();
        inventory.insert("", "persistentvolumes", &volume).unwrap();
        let uid = if has_claim { "u" } else { "another" };
        let claim = json!({"metadata": {"namespace": "shop", "name": "db", "uid": uid}});
        inventory.insert("", "persistentvolumeclaims", &claim).unwrap();
        inventory
            .insert("apps", "deployments", &json!({"metadata": {"name": deployment}}))
            .unwrap();
        adopt(&mut inventory, &ClusterSettings::default());
        inventory.get(&ObjectId::new("", "persistentvolumes", "", "pvc-1")).unwrap()
    }

    #[test]
    fn takes_over_only_volumes_that_it_can_delete_safely() {
        for (source, path, has_claim, deployment, node, policy) in [
            ("local", "/s/pvc-1_shop_db", true, "web", Some("n1"), "Delete"),
            ("hostPath", "/s/pvc-1_shop_db", true, "web", Some("n1"), "Delete"),
            ("local", "/s/pvc-1_shop_db", false, "web", Some("n1"), "Retain"),
            ("local", "/s/shop/db", true, "web", None, "Delete"),
            ("local", "/s/pvc-1_shop_db", true, "local-path-provisioner", None, "Delete"),
        ] {
            let volume = adopted(source, path, has_claim, deployment);
            assert_eq!(meta::label(&volume, LOCAL_PV_NODE_LABEL), node, "{volume}");
            assert_eq!(
                meta::annotation(&volume, DIRECTORY_ANNOTATION),
                node.map(|_| DIRECTORY_CREATED)
            );
            assert_eq!(meta::finalizers(&volume).contains(&LOCAL_PV_PROVISIONER), node.is_some());
            assert_eq!(json::text(&volume, RECLAIM_POLICY), policy);
            assert_eq!(json::text(&volume["spec"][source], "path"), path);
        }
    }
}
