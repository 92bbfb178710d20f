//! Checks what running pods do not miss, but the next pod or claim does: classes, drivers, registry credentials, and the
//! nodes that can reach a volume.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Value, json};
use kactor_model::node_affinity::pod_matches_node;
use kactor_model::taints::tolerates;
use kactor_model::{json, meta};
use kactor_why::object::path;
use kactor_why::pod::claim_names;

use super::codes::{FEWER_PODS, MISSING_REFERENCE, NO_NODE_FITS, RETIRED, ROUTE_BROKEN};
use super::report::ChangeReport;
use super::route_table::INGRESSES;
use super::state::{ClusterObjects, Workload, containers};

const STORAGE_CLASSES: &str = "/storage.k8s.io/storageclasses/";

/// Returns the class with this name, or without a name the default class.
fn find_class<'a>(state: &'a ClusterObjects, prefix: &str, name: &Value) -> Option<&'a Value> {
    let is_default = |it: &&Value| {
        json::entries(it, "metadata.annotations")
            .any(|it| it.0.ends_with("/is-default-class") && it.1 == "true")
    };
    name.as_str()
        .map_or_else(|| state.list(prefix, "").find(is_default), |it| state.get(prefix, "", it))
}

fn volumes<'a>(state: &'a ClusterObjects, workload: &'a Workload) -> Vec<&'a Value> {
    let names = workload.pods.iter().chain([&workload.pod]).flat_map(claim_names);
    let claims =
        names.filter_map(|it| state.get("//persistentvolumeclaims/", workload.namespace(), &it));
    claims
        .filter_map(|it| state.get("//persistentvolumes/", "", json::text(it, "spec.volumeName")))
        .collect()
}

/// A cordon is temporary, so it does not count.
fn can_reach(state: &ClusterObjects, workload: &Workload, volume: &Value) -> bool {
    let required = &volume["spec"]["nodeAffinity"]["required"];
    let affinity = json!({"spec": {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}});
    let pod = state.admitted(workload);
    required.is_null()
        || state.list("//nodes/", "").any(|node| {
            let labels = json::text_map(node, "metadata.labels");
            [&affinity, pod].iter().all(|it| pod_matches_node(it, meta::name(node), &labels))
                && json::list(node, "spec.taints").iter().all(|taint| {
                    taint["effect"] == "PreferNoSchedule"
                        || taint["key"] == "node.kubernetes.io/unschedulable"
                        || json::list(pod, "spec.tolerations").iter().any(|it| tolerates(it, taint))
                })
        })
}

fn registry(image: &str) -> &str {
    let host = image
        .split_once('/')
        .map(|it| it.0)
        .filter(|it| it.contains(['.', ':']) || *it == "localhost");
    host.filter(|it| !it.ends_with(".docker.io")).unwrap_or("docker.io")
}

/// Returns the registries that the pod's pull Secrets have credentials for.
fn registries(state: &ClusterObjects, workload: &Workload) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for it in json::list(state.admitted(workload), "spec.imagePullSecrets") {
        let secret = state
            .get("//secrets/", workload.namespace(), json::text(it, "name"))
            .unwrap_or_default();
        for key in [".dockerconfigjson", ".dockercfg"] {
            let text = STANDARD
                .decode(secret["data"][key].as_str().unwrap_or_default())
                .unwrap_or_default();
            let config: Value = kactor_json::parse(&text).unwrap_or_default();
            let entries = if key == ".dockercfg" { &config } else { &config["auths"] };
            let urls = json::entries(entries, "")
                .map(|it| format!("{}/", it.0.rsplit("://").next().unwrap_or_default()));
            found.extend(urls.map(|it| registry(&it).to_owned()));
        }
    }
    found
}

fn compare_workload(
    [before, after]: [&ClusterObjects; 2],
    [old, new]: [&Workload; 2],
    report: &mut ChangeReport,
) {
    let is_lost = |prefix: &str, namespace: &str, name: &str| {
        before.get(prefix, namespace, name).is_some()
            && after.get(prefix, namespace, name).is_none()
    };
    let own = json::list(&new.pod, "spec.volumes");
    let templates = json::list(&new.object, "spec.volumeClaimTemplates").iter();
    for template in
        templates.chain(own.iter().filter_map(|it| json::find(it, "ephemeral.volumeClaimTemplate")))
    {
        let name = &template["spec"]["storageClassName"];
        if [before, after].map(|it| find_class(it, STORAGE_CLASSES, name).is_some())
            == [true, false]
        {
            let class = name
                .as_str()
                .map_or("default StorageClass".to_owned(), |it| format!("StorageClass {it}"));
            report.proved(
                MISSING_REFERENCE,
                &new.path,
                format!("Its next claim gets no volume, because there is no {class}."),
            );
        }
    }
    let mut needed = vec![
        ("RuntimeClass", "/node.k8s.io/runtimeclasses/", "", &new.pod["spec"]["runtimeClassName"]),
        (
            "PriorityClass",
            "/scheduling.k8s.io/priorityclasses/",
            "",
            &new.pod["spec"]["priorityClassName"],
        ),
    ];
    let driver = "/storage.k8s.io/csidrivers/";
    needed.extend(own.iter().map(|it| ("CSIDriver", driver, "", &it["csi"]["driver"])));
    for volume in volumes(after, new) {
        needed.push(("CSIDriver", driver, "", &volume["spec"]["csi"]["driver"]));
        let earlier = before.find("//persistentvolumes/", volume);
        if earlier.is_some_and(|it| can_reach(before, old, it)) && !can_reach(after, new, volume) {
            report.proved(
                NO_NODE_FITS,
                &new.path,
                format!(
                    "No node that can reach the volume {} accepts its next pod.",
                    meta::name(volume)
                ),
            );
        }
    }
    for it in json::list(&new.pod, "spec.resourceClaims") {
        needed.push((
            "ResourceClaim",
            "/resource.k8s.io/resourceclaims/",
            new.namespace(),
            &it["resourceClaimName"],
        ));
        needed.push((
            "ResourceClaimTemplate",
            "/resource.k8s.io/resourceclaimtemplates/",
            new.namespace(),
            &it["resourceClaimTemplateName"],
        ));
    }
    for (kind, prefix, namespace, name) in needed {
        let Some(name) = name.as_str() else { continue };
        if is_lost(prefix, namespace, name) {
            report.proved(
                MISSING_REFERENCE,
                &new.path,
                format!("{kind} {name} is deleted, but its next pod needs it."),
            );
        } else if let [Some(from), Some(to)] =
            [before, after].map(|it| it.get(prefix, namespace, name))
            && from["handler"] != to["handler"]
        {
            report.not_verified(&path(to), "The nodes may lack its new handler.");
        }
    }
    let (had, has) = (registries(before, old), registries(after, new));
    for host in containers(&new.pod).map(|it| registry(json::text(it, "image"))) {
        if had.contains(host) && !has.contains(host) {
            report.likely(
                MISSING_REFERENCE,
                &new.path,
                format!("Its next pod no longer has credentials for the registry {host}."),
            );
        }
    }
    if new.kind() == "DaemonSet" && new.replicas < old.replicas {
        report.note(
            FEWER_PODS,
            &new.path,
            format!("It runs on {} nodes instead of {}.", new.replicas, old.replicas),
        );
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    before.kept(after).for_each(|(old, new)| compare_workload([before, after], [old, new], report));
    if let Some(class) = find_class(before, STORAGE_CLASSES, &Value::Null)
        && find_class(after, STORAGE_CLASSES, &Value::Null).is_none()
    {
        report.note(
            RETIRED,
            &path(class),
            "No StorageClass is the default, so new claims without a class get no volume.",
        );
    }
    for old in before.list(INGRESSES, "") {
        let Some(new) = after.find(INGRESSES, old) else { continue };
        let [from, to] = [(before, old), (after, new)].map(|(state, it)| {
            find_class(state, "/networking.k8s.io/ingressclasses/", &it["spec"]["ingressClassName"])
                .map(|it| &it["spec"]["controller"])
        });
        if from.is_some() && from != to && !report.has(&path(new), &[ROUTE_BROKEN]) {
            report.not_verified(
                &path(new),
                "Its IngressClass no longer names the same controller, and no other may serve it.",
            );
        }
    }
}
