//! What becomes of the objects that k3s adds to a cluster (its `manifests` directory and its controllers).

use kactor_json::{Value, json};
use kactor_model::components::BuiltInComponent;
use kactor_model::{json, meta};

use crate::dns_service::{BUILT_IN_DNS, use_built_in_dns};
use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;
use crate::settings::{self, ClusterSettings};

const SYSTEM: &str = "kube-system";
const RBAC: &str = "rbac.authorization.k8s.io";
const ENABLE_LB_LABEL: &str = "svccontroller.k3s.cattle.io/enablelb";
const EXCLUDE_LB_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The group, resource, namespace and name.
type Name = (&'static str, &'static str, &'static str, &'static str);

const COREDNS: [Name; 5] = [
    ("apps", "deployments", SYSTEM, "coredns"),
    ("", "configmaps", SYSTEM, "coredns"),
    ("", "serviceaccounts", SYSTEM, "coredns"),
    (RBAC, "clusterroles", "", "system:coredns"),
    (RBAC, "clusterrolebindings", "", "system:coredns"),
];
/// The role `system:aggregated-metrics-reader` stays, because it lets viewers read metrics.
const METRICS_SERVER: [Name; 9] = [
    ("apps", "deployments", SYSTEM, "metrics-server"),
    ("apiregistration.k8s.io", "apiservices", "", "v1beta1.metrics.k8s.io"),
    ("", "services", SYSTEM, "metrics-server"),
    ("", "endpoints", SYSTEM, "metrics-server"),
    ("", "serviceaccounts", SYSTEM, "metrics-server"),
    (RBAC, "clusterroles", "", "system:metrics-server"),
    (RBAC, "clusterrolebindings", "", "system:metrics-server"),
    (RBAC, "clusterrolebindings", "", "metrics-server:system:auth-delegator"),
    (RBAC, "rolebindings", SYSTEM, "metrics-server-auth-reader"),
];
const LOCAL_PATH_PROVISIONER: [Name; 5] = [
    ("apps", "deployments", SYSTEM, "local-path-provisioner"),
    ("", "configmaps", SYSTEM, "local-path-config"),
    ("", "serviceaccounts", SYSTEM, "local-path-provisioner-service-account"),
    (RBAC, "clusterroles", "", "local-path-provisioner-role"),
    (RBAC, "clusterrolebindings", "", "local-path-provisioner-bind"),
];
const INTERNALS: [Name; 7] = [
    ("", "secrets", SYSTEM, "k3s-serving"),
    (RBAC, "clusterroles", "", "k3s-cloud-controller-manager"),
    (RBAC, "clusterrolebindings", "", "k3s-cloud-controller-manager"),
    (RBAC, "clusterrolebindings", "", "k3s-cloud-controller-manager-auth-delegator"),
    (RBAC, "rolebindings", SYSTEM, "k3s-cloud-controller-manager-authentication-reader"),
    (RBAC, "clusterroles", "", "system:k3s-controller"),
    (RBAC, "clusterrolebindings", "", "system:k3s-controller"),
];
/// The files that k3s itself puts into `server/manifests`, by the names of their Addon objects.
const BUNDLED_MANIFESTS: &str = "aggregated-metrics-reader auth-delegator auth-reader ccm coredns gateway-api-crd \
    local-storage metrics-apiservice metrics-server-deployment metrics-server-service resource-reader rolebindings \
    runtimes traefik";
/// The starts of the lines of k3s' Corefile.
const STOCK_COREFILE: &str = ".:53 {|}|errors|health|ready|kubernetes |pods insecure|fallthrough|ttl 60|reload|loop|\
    hosts /etc/coredns/NodeHosts|prometheus :9153|forward . /etc/resolv.conf|cache 30|loadbalance|\
    import /etc/coredns/custom/|#";
const CUSTOM_DNS: &str = "the built-in DNS has no Corefile; move these settings to the ConfigMap kube-dns \
    (docs/network.md), or run your own CoreDNS with `--disable dns`";

fn id((group, resource, namespace, name): Name) -> ObjectId {
    ObjectId::new(group, resource, namespace, name)
}

fn is_disabled(settings: &ClusterSettings, component: BuiltInComponent) -> bool {
    settings.values(settings::DISABLE).iter().any(|it| it.parse() == Ok(component))
}

/// Whether the add-on is k3s' own. Users who disable it install theirs under the same names.
fn is_bundled(
    inventory: &Inventory,
    settings: &ClusterSettings,
    component: BuiltInComponent,
    deployment: Name,
) -> bool {
    let is_from_helm = |it: Value| meta::label(&it, "app.kubernetes.io/managed-by") == Some("Helm");
    !is_disabled(settings, component) && !inventory.get(&id(deployment)).is_some_and(is_from_helm)
}

fn exclude_all(inventory: &mut Inventory, names: &[Name], outcome: Outcome, reason: &str) {
    names.iter().for_each(|it| inventory.exclude(&id(*it), outcome, reason));
}

pub(super) fn apply(inventory: &mut Inventory, settings: &mut ClusterSettings) {
    if is_bundled(inventory, settings, BuiltInComponent::Dns, COREDNS[0]) {
        read_corefile(inventory, settings);
        use_built_in_dns(inventory);
        exclude_all(inventory, &COREDNS, Outcome::Replaced, BUILT_IN_DNS);
    }
    if is_bundled(inventory, settings, BuiltInComponent::Metrics, METRICS_SERVER[0]) {
        exclude_all(inventory, &METRICS_SERVER, Outcome::Replaced, "kactor serves the metrics API");
    }
    if is_bundled(inventory, settings, BuiltInComponent::LocalStorage, LOCAL_PATH_PROVISIONER[0]) {
        report_custom_paths(inventory);
        let reason = "the built-in provisioner serves local-path volumes";
        exclude_all(inventory, &LOCAL_PATH_PROVISIONER, Outcome::Replaced, reason);
        // These run the provisioner's scripts as root, and one of them deletes a volume.
        for id in inventory.ids("", "pods") {
            let is_helper = ["helper-pod-create-", "helper-pod-delete-"]
                .iter()
                .any(|it| id.name.starts_with(it));
            if id.namespace == SYSTEM && is_helper {
                inventory.exclude(&id, Outcome::Replaced, reason);
            }
        }
    }
    if !is_disabled(settings, BuiltInComponent::LoadBalancer) {
        replace_service_lb(inventory);
        keep_load_balancer_nodes(inventory);
    }
    let traefik = ObjectId::new("apps", "deployments", SYSTEM, "traefik");
    let traefik = [ObjectId { resource: "daemonsets".to_owned(), ..traefik.clone() }, traefik];
    if let Some(traefik) = traefik.iter().find(|it| inventory.contains(it)) {
        settings.add(settings::DISABLE, BuiltInComponent::Ingress.name());
        let reason =
            "Traefik keeps serving Ingresses, so the built-in Ingress controller is disabled";
        inventory.report(Outcome::Note, &traefik.to_string(), reason);
    }
    release_helm_charts(inventory);
    drop_internals(inventory);
    clean_nodes(inventory);
}

/// Takes the cluster domain from the Corefile, and reports what was customized.
fn read_corefile(inventory: &mut Inventory, settings: &mut ClusterSettings) {
    let config = inventory.get(&id(COREDNS[1])).unwrap_or_default();
    let lines = config["data"]["Corefile"].as_str().unwrap_or_default().lines().map(str::trim);
    let domain =
        lines.clone().find_map(|it| it.strip_prefix("kubernetes ")?.split_whitespace().next());
    if let Some(domain) = domain.filter(|it| kactor_data_dir::tls_san::is_dns_name(it)) {
        settings.set_default(settings::CLUSTER_DOMAIN, domain);
    }
    let is_stock =
        |line: &str| line.is_empty() || STOCK_COREFILE.split('|').any(|it| line.starts_with(it));
    for line in lines.filter(|it| !is_stock(it)) {
        inventory.report(Outcome::WillNotWork, &format!("Corefile line `{line}`"), CUSTOM_DNS);
    }
    let hosts = config["data"]["NodeHosts"].as_str().unwrap_or_default();
    for line in hosts.lines().map(str::trim).filter(|it| !it.is_empty()) {
        let reason = "the built-in DNS does not know this name; if pods use it, add the line to `hosts` in the \
            ConfigMap kube-dns (docs/network.md)";
        inventory.report(Outcome::Note, &format!("NodeHosts line `{line}`"), reason);
    }
    let custom = ObjectId::new("", "configmaps", SYSTEM, "coredns-custom");
    if inventory.get(&custom).is_some_and(|it| !json::is_empty(&it["data"])) {
        inventory.report(Outcome::WillNotWork, &custom.to_string(), CUSTOM_DNS);
    }
}

/// The provisioner's ConfigMap can name a directory for each node, which in kactor is a flag of each host.
fn report_custom_paths(inventory: &mut Inventory) {
    let config = inventory.get(&id(LOCAL_PATH_PROVISIONER[1])).unwrap_or_default();
    let text = config["data"]["config.json"].as_str().unwrap_or_default();
    let config = kactor_json::parse(text.as_bytes()).unwrap_or_default();
    let paths = json::list(&config, "nodePathMap").iter().flat_map(|it| json::texts(it, "paths"));
    for path in paths.filter(|it| !it.ends_with("/k3s/storage")) {
        let reason =
            "new volumes go to this directory only on hosts that have it as --local-volume-dir";
        inventory.report(Outcome::Note, &path, reason);
    }
}

fn replace_service_lb(inventory: &mut Inventory) {
    let reason = "every node serves LoadBalancer Services";
    for id in inventory.ids("apps", "daemonsets") {
        let label = "svccontroller.k3s.cattle.io/svcname";
        let has_label = inventory.get(&id).is_some_and(|it| meta::label(&it, label).is_some());
        if has_label || (id.namespace == SYSTEM && id.name.starts_with("svclb-")) {
            inventory.exclude(&id, Outcome::Replaced, reason);
        }
    }
    inventory.exclude(
        &ObjectId::new("", "serviceaccounts", SYSTEM, "svclb"),
        Outcome::Replaced,
        reason,
    );
    for id in inventory.ids("", "services") {
        let Some(mut service) = inventory.get(&id) else { continue };
        let spec = &service["spec"];
        if spec["type"] != "LoadBalancer" || !spec["loadBalancerClass"].is_null() {
            continue;
        }
        // Nothing would remove these finalizers, and the addresses are those of k3s' nodes.
        meta::remove_finalizer(&mut service, "service.kubernetes.io/load-balancer-cleanup");
        meta::remove_finalizer(&mut service, "svccontroller.k3s.cattle.io/daemonset");
        json::set(&mut service, "status.loadBalancer", json!({}));
        inventory.update(&id, &service);
        inventory.report(
            Outcome::Changed,
            &id.to_string(),
            "the built-in load balancer publishes its addresses",
        );
    }
}

/// Once a Node has the label `enablelb`, ServiceLB runs only where it is `true`.
fn keep_load_balancer_nodes(inventory: &mut Inventory) {
    let nodes = inventory.objects("", "nodes");
    if !nodes.iter().any(|it| meta::label(&it.1, ENABLE_LB_LABEL).is_some()) {
        return;
    }
    for (id, mut node) in nodes {
        if meta::label(&node, ENABLE_LB_LABEL) != Some("true") {
            meta::set_label(&mut node, EXCLUDE_LB_LABEL, "");
            inventory.update(&id, &node);
            let reason =
                format!("ServiceLB did not run on it, so it gets the label {EXCLUDE_LB_LABEL}");
            inventory.report(Outcome::Changed, &id.to_string(), &reason);
        } else if meta::label(&node, "svccontroller.k3s.cattle.io/lbpool").is_some() {
            let reason = "its label lbpool has no effect, so it serves the LoadBalancer Services of every pool";
            inventory.report(Outcome::WillNotWork, &id.to_string(), reason);
        }
    }
}

/// Removes the finalizers of k3s' controllers, which add them again if they are installed.
fn remove_k3s_finalizers(object: &mut Value) {
    for finalizer in json::texts(object, "metadata.finalizers") {
        if finalizer.starts_with("wrangler.cattle.io/") {
            meta::remove_finalizer(object, &finalizer);
        }
    }
}

fn release_helm_charts(inventory: &mut Inventory) {
    let reason = "its Helm release stays and `helm` can manage it, but changes to this object have no effect until \
        you install k3s' helm-controller";
    for id in inventory.ids("helm.cattle.io", "helmcharts") {
        let Some(mut chart) = inventory.get(&id) else { continue };
        remove_k3s_finalizers(&mut chart);
        inventory.update(&id, &chart);
        inventory.report(Outcome::WillNotWork, &id.to_string(), reason);
    }
}

fn drop_internals(inventory: &mut Inventory) {
    let reason = "only k3s itself uses it";
    exclude_all(inventory, &INTERNALS, Outcome::Dropped, reason);
    for id in inventory.ids("", "secrets") {
        if id.namespace == SYSTEM && id.name.ends_with(".node-password.k3s") {
            inventory.exclude(&id, Outcome::Dropped, reason);
        }
    }
    for id in inventory.ids("k3s.cattle.io", "addons") {
        if !BUNDLED_MANIFESTS.split(' ').any(|it| it == id.name) {
            let reason = "its objects are copied, but its file in server/manifests is no longer applied; move the \
                file to the directory of `kactor up --manifests`";
            inventory.report(Outcome::Note, &id.to_string(), reason);
        }
    }
}

fn clean_nodes(inventory: &mut Inventory) {
    let is_from_k3s = |key: &str| {
        let domain = key.split_once('/').map_or("", |it| it.0);
        ["k3s.io", "etcd.k3s.cattle.io", "flannel.alpha.coreos.com"].contains(&domain)
    };
    for id in inventory.ids("", "nodes") {
        let Some(mut node) = inventory.get(&id) else { continue };
        remove_k3s_finalizers(&mut node);
        if let Some(annotations) =
            json::find_mut(&mut node, "metadata.annotations").and_then(Value::as_object_mut)
        {
            annotations.retain(|key, _| !is_from_k3s(key));
        }
        if json::text(&node, "spec.providerID").starts_with("k3s://") {
            json::remove(&mut node, "spec.providerID");
        }
        inventory.update(&id, &node);
    }
}
