//! Leaves out what belongs to the source's control plane, and says what happens to its Nodes and credentials.
//!
//! Nodes are copied with their Leases and pods. A kubelet can then continue with the new control plane, and a kactor
//! host with a Node's name takes over that Node.

use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_objects::{json, meta};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;

pub(super) const SYSTEM_NAMESPACE: &str = "kube-system";
const BUILT_IN: &str = "kactor is the control plane";
const LEADER_LEASES: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];
const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The annotations of kube-system in which the control hosts of a kactor source publish their flags.
const HOST_SETTINGS_PREFIX: &str = "settings.kactor.dev/";

pub(super) fn replace(inventory: &mut Inventory) {
    for id in inventory.ids("", "pods") {
        let Some(pod) = inventory.get(&id) else { continue };
        // A kactor host runs the mirror pods of its Node, and would start the old etcd.
        if meta::annotation(&pod, MIRROR_POD_ANNOTATION).is_none() {
            continue;
        }
        if meta::label(&pod, "tier") == Some("control-plane") {
            inventory.exclude(&id, Outcome::Replaced, BUILT_IN);
        } else {
            let reason = "it mirrors a static pod; a kubelet creates it again, and a kactor host needs its \
                 manifest in --pod-manifest-path";
            inventory.exclude(&id, Outcome::Dropped, reason);
        }
    }
    for (id, lease) in inventory.objects("coordination.k8s.io", "leases") {
        let is_leader_lease = LEADER_LEASES.contains(&id.name.as_str());
        let is_identity = meta::label(&lease, IDENTITY_LABEL) == Some("kube-apiserver");
        if id.namespace == SYSTEM_NAMESPACE && (is_leader_lease || is_identity) {
            inventory.exclude(&id, Outcome::Replaced, BUILT_IN);
        }
    }
    for (id, object) in inventory.objects("apiregistration.k8s.io", "apiservices") {
        let is_local = !json::get(&object, "spec.service").is_object();
        if is_local && meta::label(&object, AUTOMANAGED_LABEL).is_some() {
            inventory.exclude(&id, Outcome::Replaced, "kactor registers the APIs that it serves");
        }
    }
    for (group, resource) in [("", "endpoints"), ("discovery.k8s.io", "endpointslices")] {
        let id = ObjectId::new(group, resource, "default", "kubernetes");
        inventory.exclude(&id, Outcome::Replaced, BUILT_IN);
    }
    forget_host_settings(inventory);
}

fn forget_host_settings(inventory: &mut Inventory) {
    let id = ObjectId::new("", "namespaces", "", SYSTEM_NAMESPACE);
    let Some(mut namespace) = inventory.get(&id) else { return };
    let annotations = json::find_mut(&mut namespace, "metadata.annotations");
    if let Some(annotations) = annotations.and_then(|it| it.as_object_mut()) {
        annotations.retain(|key, _| !key.starts_with(HOST_SETTINGS_PREFIX));
        inventory.update(&id, &namespace);
    }
}

pub(super) fn describe_nodes(inventory: &mut Inventory) {
    // The kubelet of k3s cannot run without a k3s server.
    let reason = if crate::k3s::is_k3s(inventory) {
        "a kactor host with this --node-name takes over its pods and volumes; without one, its pods are evicted \
         after about five minutes"
    } else {
        "its kubelet can stay, or a kactor host with this --node-name takes over its pods and volumes; with \
         neither, its pods are evicted after about five minutes"
    };
    for id in inventory.ids("", "nodes") {
        inventory.report(Outcome::Note, &id.to_string(), reason);
    }
    for id in inventory.ids("batch", "jobs") {
        let Some(job) = inventory.get(&id) else { continue };
        if json::integer(&job, "status.active").is_some_and(|it| it > 0) {
            let reason = "it is still running; if a kactor host takes over its Node, the pod is \
                 interrupted, which counts toward the Job's backoffLimit, so let it finish before the final import";
            inventory.report(Outcome::Note, &id.to_string(), reason);
        }
    }
}

/// With new keys, the tokens in Secrets are invalid. The token controller fills in what is missing.
pub(super) fn reissue_tokens(inventory: &mut Inventory) {
    let reason = "the new cluster has another CA and token key; pass --pki to keep them working";
    inventory.report(Outcome::WillNotWork, "existing kubeconfigs, tokens and kubelets", reason);
    for id in inventory.ids("", "secrets") {
        let Some(mut secret) = inventory.get(&id) else { continue };
        if json::text(&secret, "type") != "kubernetes.io/service-account-token" {
            continue;
        }
        if let Some(data) = secret.get_mut("data").and_then(|it| it.as_object_mut()) {
            data.retain(|key, _| key != "token" && key != "ca.crt");
            inventory.update(&id, &secret);
            let reason = "it gets a new token and CA, because the keys are not imported";
            inventory.report(Outcome::Changed, &id.to_string(), reason);
        }
    }
}
