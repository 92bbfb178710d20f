//! Removes what only kactor can act on, and says what the user must install or change.

use kactor_json::Value;
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, LOAD_BALANCER_FINALIZER, PROVISIONED_BY_ANNOTATION,
    SERVICE_ACCOUNT_TOKEN_TYPE,
};
use kactor_objects::{json, meta};
use kactor_protocol::node::LOCAL_PV_PROVISIONER;

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;

/// The minor version from which kube-apiserver serves a resource by default, if that is after 1.31.
const NEW_RESOURCES: [(&str, &str, u32); 13] = [
    ("admissionregistration.k8s.io", "mutatingadmissionpolicies", 36),
    ("admissionregistration.k8s.io", "mutatingadmissionpolicybindings", 36),
    ("certificates.k8s.io", "clustertrustbundles", 37),
    ("certificates.k8s.io", "podcertificaterequests", 37),
    ("networking.k8s.io", "ipaddresses", 33),
    ("networking.k8s.io", "servicecidrs", 33),
    ("resource.k8s.io", "deviceclasses", 34),
    ("resource.k8s.io", "devicetaintrules", 37),
    ("resource.k8s.io", "resourceclaims", 34),
    ("resource.k8s.io", "resourceclaimtemplates", 34),
    ("resource.k8s.io", "resourceslices", 34),
    ("storage.k8s.io", "volumeattributesclasses", 34),
    ("storagemigration.k8s.io", "storageversionmigrations", 37),
];
/// Likewise for the fields of a pod spec. `*` stands for the items of a list.
const NEW_POD_FIELDS: [(&str, u32); 9] = [
    ("hostUsers", 33),
    ("resourceClaims", 34),
    ("resources", 34),
    ("containers*env*valueFrom.fileKeyRef", 35),
    ("containers*restartPolicyRules", 35),
    ("hostnameOverride", 35),
    ("volumes*image", 35),
    ("volumes*projected.sources*clusterTrustBundle", 37),
    ("volumes*projected.sources*podCertificate", 37),
];
const POD_SPECS: [&str; 2] = ["spec.template.spec", "spec.jobTemplate.spec.template.spec"];
/// The classes, with the field that names their controller.
const CLASSES: [(&str, &str, &str); 3] = [
    ("gateway.networking.k8s.io", "gatewayclasses", "spec.controllerName"),
    ("networking.k8s.io", "ingressclasses", "spec.controller"),
    ("storage.k8s.io", "storageclasses", "provisioner"),
];
/// Marks a Service whose address the built-in load balancer has assigned.
const BALANCER_CONDITION: &str = "kactor.dev/LoadBalancerAssigned";
/// The same in the data of version 0.3.
const BALANCER_ANNOTATION: &str = "kactor.dev/load-balancer-assigned";
const KUBELET_VERSION: &str = "status.nodeInfo.kubeletVersion";
const RECLAIM_POLICY: &str = "spec.persistentVolumeReclaimPolicy";

fn has_built_in_balancer(service: &Value) -> bool {
    meta::annotation(service, BALANCER_ANNOTATION).is_some()
        || json::list(service, "status.conditions")
            .iter()
            .any(|it| it["type"] == BALANCER_CONDITION)
}

pub(super) fn apply(inventory: &mut Inventory, minor_version: u32) {
    for (group, resource, since) in NEW_RESOURCES.into_iter().filter(|it| it.2 > minor_version) {
        for id in inventory.ids(group, resource) {
            // Before 1.33, kube-apiserver rebuilds its own record of the addresses from the Services.
            if resource == "ipaddresses" || (resource == "servicecidrs" && id.name == "kubernetes")
            {
                inventory.take(&id);
            } else {
                let reason = format!("it is left out, because it needs Kubernetes 1.{since}");
                inventory.exclude(&id, Outcome::WillNotWork, &reason);
            }
        }
    }
    let dns = inventory.get(&ObjectId::new("", "services", "kube-system", "kube-dns"));
    let has_built_in_dns = dns.is_some_and(|it| json::is_empty(&it["spec"]["selector"]));
    for id in inventory.all_ids() {
        let Some(original) = inventory.get(&id) else { continue };
        if is_recreated(&id, &original, has_built_in_dns) {
            let reason =
                "it describes kactor's own servers; those that replace them register again";
            inventory.exclude(&id, Outcome::Dropped, reason);
            continue;
        }
        let mut object = original.clone();
        release(inventory, &id, &mut object);
        report_new_fields(inventory, &id, &object, minor_version);
        if object != original {
            inventory.update(&id, &object);
        }
    }
    report_missing_parts(inventory, has_built_in_dns);
}

/// kube-apiserver finds a token's key by its ID, which a cluster that kactor created computes in another way. The token
/// controller fills in a token that is missing.
pub(super) fn reissue_tokens(inventory: &mut Inventory) {
    let reason = "kube-apiserver does not know their key ID; pods and token Secrets get new tokens, and you \
        must replace the copies that are used elsewhere";
    inventory.report(Outcome::WillNotWork, "service account tokens that kactor issued", reason);
    for id in inventory.ids("", "secrets") {
        let Some(mut secret) = inventory.get(&id) else { continue };
        if json::text(&secret, "type") == SERVICE_ACCOUNT_TOKEN_TYPE {
            json::remove(&mut secret, "data.token");
            json::remove(&mut secret, "immutable");
            inventory.update(&id, &secret);
            inventory.report(Outcome::Changed, &id.to_string(), "it gets a new token");
        }
    }
}

/// Whether a label, annotation, finalizer or controller has a name in one of kactor's domains.
fn is_own_name(name: &str) -> bool {
    let domain = name.split('/').next().unwrap_or_default();
    ["kactor.dev", "kactor.internal", "kactor.io"].contains(&domain)
        || domain.ends_with(".kactor.dev")
}

fn is_recreated(id: &ObjectId, object: &Value, has_built_in_dns: bool) -> bool {
    let is_own_service = |name: &str| match (id.namespace.as_str(), name) {
        ("default", "kubernetes") => true,
        ("kube-system", "kube-dns") => has_built_in_dns,
        _ => false,
    };
    match (id.group.as_str(), id.resource.as_str()) {
        ("", "endpoints") => is_own_service(&id.name),
        ("discovery.k8s.io", "endpointslices") => {
            meta::label(object, "kubernetes.io/service-name").is_some_and(is_own_service)
        }
        ("apiregistration.k8s.io", "apiservices") => !json::get(object, "spec.service").is_object(),
        ("coordination.k8s.io", "leases") => {
            meta::label(object, "apiserver.kubernetes.io/identity") == Some("kube-apiserver")
        }
        ("storage.k8s.io", "volumeattachments") => is_own_name(json::text(object, "spec.attacher")),
        _ => false,
    }
}

/// Makes an object independent of kactor's controllers and hosts.
fn release(inventory: &mut Inventory, id: &ObjectId, object: &mut Value) {
    let subject = id.to_string();
    // Nothing would remove them, so the object could never be deleted.
    for finalizer in json::texts(object, "metadata.finalizers") {
        if is_own_name(&finalizer) {
            meta::remove_finalizer(object, &finalizer);
        }
    }
    let class = CLASSES.iter().find(|it| it.0 == id.group && it.1 == id.resource);
    if class.is_some_and(|it| is_own_name(json::text(object, it.2))) {
        let reason = "its controller is built into kactor; install another one, and create the class again \
            under this name for that controller";
        inventory.report(Outcome::WillNotWork, &subject, reason);
    }
    match (id.group.as_str(), id.resource.as_str()) {
        ("", "nodes") => {
            remove_keys(object, "metadata.labels", is_own_name);
            remove_keys(object, "metadata.annotations", is_own_name);
            if kactor_model::hosts::is_kactor_host(object) {
                // If no kubelet ever replaces this version, a later import would take the cluster for kactor's and
                // turn on the built-in parts beside its add-ons.
                let version = json::text(object, KUBELET_VERSION).split('+').next();
                let version = version.unwrap_or_default().to_owned();
                json::set(object, KUBELET_VERSION, version);
                let reason = "start a kubelet with this name and a CNI plugin; without one, its pods are \
                    evicted after about five minutes";
                inventory.report(Outcome::WillNotWork, &subject, reason);
            }
        }
        ("", "namespaces") => {
            remove_keys(object, "metadata.annotations", |it| {
                it.starts_with("settings.kactor.dev/")
            });
        }
        ("", "services") if has_built_in_balancer(object) => {
            if let Some(Value::Array(conditions)) = json::find_mut(object, "status.conditions") {
                conditions.retain(|it| it["type"] != BALANCER_CONDITION);
            }
            remove_keys(object, "metadata.annotations", |it| it == BALANCER_ANNOTATION);
            meta::remove_finalizer(object, LOAD_BALANCER_FINALIZER);
            json::remove(object, "status.loadBalancer.ingress");
            let reason =
                "it loses the address of the built-in load balancer; install one such as MetalLB";
            inventory.report(Outcome::WillNotWork, &subject, reason);
        }
        ("", "persistentvolumes") => keep_volume(inventory, id, object),
        _ => {}
    }
}

fn remove_keys(object: &mut Value, path: &str, is_removed: fn(&str) -> bool) {
    if let Some(map) = json::find_mut(object, path).and_then(|it| it.as_object_mut()) {
        map.retain(|key, _| !is_removed(key));
    }
}

/// A local volume stays an ordinary PV with its path and its node.
fn keep_volume(inventory: &mut Inventory, id: &ObjectId, volume: &mut Value) {
    if meta::annotation(volume, PROVISIONED_BY_ANNOTATION) != Some(LOCAL_PV_PROVISIONER) {
        return;
    }
    json::set(volume, RECLAIM_POLICY, "Retain");
    let path = json::opt_text(volume, "spec.local.path");
    let path = path.unwrap_or(json::text(volume, "spec.hostPath.path"));
    let subject = format!("{id} in {path}");
    let reason = "its reclaim policy is now Retain. The data is not in the export: keep this directory on \
        its node, and use `kactor down --purge` only with --keep-data";
    inventory.report(Outcome::Changed, &subject, reason);
    if meta::annotation(volume, DIRECTORY_ANNOTATION).is_some_and(|it| it != DIRECTORY_CREATED) {
        let reason = "its directory may not exist yet; create it on its node";
        inventory.report(Outcome::WillNotWork, &subject, reason);
    }
}

fn report_new_fields(inventory: &mut Inventory, id: &ObjectId, object: &Value, minor_version: u32) {
    let paths: &[&str] = match (id.group.as_str(), id.resource.as_str()) {
        // The owner of a pod is reported in its place.
        ("", "pods") if json::list(object, "metadata.ownerReferences").is_empty() => &["spec"],
        ("apps" | "batch", resource) if resource != "replicasets" => &POD_SPECS,
        _ => return,
    };
    for (field, since) in NEW_POD_FIELDS.into_iter().filter(|it| it.1 > minor_version) {
        if paths.iter().any(|it| has_field(json::get(object, it), field)) {
            let field = field.replace('*', "[].");
            let reason = format!("{field} needs Kubernetes 1.{since}, or its feature gate");
            inventory.report(Outcome::WillNotWork, &id.to_string(), &reason);
        }
    }
}

fn has_field(value: &Value, path: &str) -> bool {
    match path.split_once('*') {
        Some((list, rest)) => json::list(value, list).iter().any(|it| has_field(it, rest)),
        None => {
            let field = json::get(value, path);
            // `hostUsers: true` is what older versions do anyway.
            field.as_bool().map_or_else(|| !json::is_empty(field), |it| !it)
        }
    }
}

fn report_missing_parts(inventory: &mut Inventory, has_built_in_dns: bool) {
    if has_built_in_dns {
        let reason = "install CoreDNS, and give the Service kube-system/kube-dns its selector";
        inventory.report(Outcome::WillNotWork, "cluster DNS", reason);
    }
    if !inventory.contains(&ObjectId::new("apps", "daemonsets", "kube-system", "kube-proxy")) {
        let reason = "install kube-proxy, unless your CNI plugin replaces it";
        inventory.report(Outcome::WillNotWork, "traffic to Services", reason);
    }
    if !inventory.contains(&ObjectId::new(
        "apiregistration.k8s.io",
        "apiservices",
        "",
        "v1beta1.metrics.k8s.io",
    )) {
        inventory.report(
            Outcome::WillNotWork,
            "kubectl top and autoscaling",
            "install metrics-server",
        );
    }
    if !inventory.ids("networking.k8s.io", "networkpolicies").is_empty() {
        let reason = "they are not enforced unless your CNI plugin does it";
        inventory.report(Outcome::WillNotWork, "NetworkPolicies", reason);
    }
    let reason = "they are not exported";
    for subject in ["Events", "the object history", "kactor's hosts and join tokens", "images"] {
        inventory.report(Outcome::Dropped, subject, reason);
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn empties_only_token_secrets() {
        for (kind, is_kept) in [(SERVICE_ACCOUNT_TOKEN_TYPE, false), ("Opaque", true)] {
            let secret =
                json!({"metadata": {"name": "s"}, "type": kind, "data": {"token": "YQ=="}});
            let mut inventory = Inventory::default();
            inventory.insert("", "secrets", &secret).unwrap();
            reissue_tokens(&mut inventory);
            let secret = inventory.get(&ObjectId::new("", "secrets", "", "s")).unwrap();
            assert_eq!(json::opt_text(&secret, "data.token").is_some(), is_kept);
        }
    }

    #[test]
    fn no_exported_node_is_a_kactor_host() {
        for (version, expected) in
            [("v1.37.0+kactor-0.2.0", "v1.37.0"), ("v1.34.3+k3s1", "v1.34.3+k3s1")]
        {
            let status = json!({"nodeInfo": {"kubeletVersion": version}});
            let node = json!({"metadata": {"name": "n"}, "status": status});
            let mut inventory = Inventory::default();
            inventory.insert("", "nodes", &node).unwrap();
            apply(&mut inventory, 34);
            let node = inventory.get(&ObjectId::new("", "nodes", "", "n")).unwrap();
            assert_eq!(json::text(&node, KUBELET_VERSION), expected);
        }
    }

    #[test]
    fn keeps_volumes_and_reports_what_the_version_lacks() {
        let finalizers = json!(["kubernetes.io/pv-protection", LOCAL_PV_PROVISIONER]);
        let volume = json!({
            "metadata": {
                "name": "v",
                "finalizers": finalizers,
                "annotations": {PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER},
            },
            "spec": {"persistentVolumeReclaimPolicy": "Delete", "local": {"path": "/data/v"}},
        });
        let pod = json!({"metadata": {"name": "p"}, "spec": {"volumes": [{"image": {"reference": "a"}}]}});
        let cidr = json!({"metadata": {"name": "extra"}});
        for (minor_version, lacks) in [(32, true), (35, false)] {
            let mut inventory = Inventory::default();
            inventory.insert("", "persistentvolumes", &volume).unwrap();
            inventory.insert("", "pods", &pod).unwrap();
            inventory.insert("networking.k8s.io", "servicecidrs", &cidr).unwrap();
            apply(&mut inventory, minor_version);
            let kept = inventory.get(&ObjectId::new("", "persistentvolumes", "", "v")).unwrap();
            assert_eq!(meta::finalizers(&kept), ["kubernetes.io/pv-protection"]);
            assert_eq!(json::text(&kept, RECLAIM_POLICY), "Retain");
            assert_eq!(inventory.ids("networking.k8s.io", "servicecidrs").is_empty(), lacks);
            let report = format!("{:?}", inventory.entries());
            assert!(report.contains("in /data/v"), "{report}");
            assert_eq!(report.contains("volumes[].image needs"), lacks, "{report}");
        }
    }
}
