//! Decides when a node reclaims a deleted local PV. The PV's finalizer makes that safe across restarts.

use kactor_json::{Value, json};
use kactor_model::volume_transfer::TRANSFER_FINALIZER;
use kactor_model::well_known::PV_PROTECTION_FINALIZER;
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};

/// What to do with a volume now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReclaimAction {
    Nothing,
    /// Remove the data, then the finalizer.
    Delete,
    /// Remove only the finalizer, because the reclaim policy retains the data.
    Retain,
}

/// Decides how to reclaim a volume. One that is still bound or protected by the pv-protection finalizer is left alone.
pub fn reclaim_action(volume: &Value, node: &str) -> ReclaimAction {
    let meta = &volume["metadata"];
    let finalizers = meta["finalizers"].as_array().into_iter().flatten();
    let has_finalizer = |name: &str| finalizers.clone().any(|it| it == name);
    let is_on_this_node =
        meta["labels"][LOCAL_PV_NODE_LABEL] == node && has_finalizer(LOCAL_PV_PROVISIONER);
    let is_unused = !has_finalizer(PV_PROTECTION_FINALIZER) && volume["status"]["phase"] != "Bound";
    // A move or clone may still put the directory in place, or take the PV to another host.
    if has_finalizer(TRANSFER_FINALIZER) {
        return ReclaimAction::Nothing;
    }
    if !is_on_this_node || !is_unused || !meta["deletionTimestamp"].is_string() {
        return ReclaimAction::Nothing;
    }
    match volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" {
        true => ReclaimAction::Delete,
        false => ReclaimAction::Retain,
    }
}

/// Returns the merge patch that removes the node's finalizer from this version of the PV.
pub fn release_patch(volume: &Value) -> Value {
    let finalizers = volume["metadata"]["finalizers"].as_array().into_iter().flatten();
    let remaining: Vec<&Value> = finalizers.filter(|it| **it != LOCAL_PV_PROVISIONER).collect();
    json!({ "metadata": {
        "uid": volume["metadata"]["uid"],
        "resourceVersion": volume["metadata"]["resourceVersion"],
        "finalizers": remaining,
    } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_data_only_of_deleted_unbound_volume() {
        let with_protection = json!([LOCAL_PV_PROVISIONER, "kubernetes.io/pv-protection"]);
        let provisioner_only = json!([LOCAL_PV_PROVISIONER]);
        for (node, finalizers, phase, policy, is_deleted, expected) in [
            ("n1", &provisioner_only, "Released", "Delete", true, ReclaimAction::Delete),
            ("n1", &provisioner_only, "Released", "Retain", true, ReclaimAction::Retain),
            ("n1", &provisioner_only, "Released", "Delete", false, ReclaimAction::Nothing),
            ("n1", &provisioner_only, "Bound", "Delete", true, ReclaimAction::Nothing),
            ("n1", &with_protection, "Released", "Delete", true, ReclaimAction::Nothing),
            ("n1", &json!([]), "Released", "Delete", true, ReclaimAction::Nothing),
            ("n2", &provisioner_only, "Released", "Delete", true, ReclaimAction::Nothing),
        ] {
            let mut volume = json!({
                "metadata": {"labels": {LOCAL_PV_NODE_LABEL: "n1"}, "finalizers": finalizers},
                "spec": {"persistentVolumeReclaimPolicy": policy},
                "status": {"phase": phase},
            });
            if is_deleted {
                volume["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            }
            assert_eq!(reclaim_action(&volume, node), expected, "{node} {volume}");
        }
    }
}
