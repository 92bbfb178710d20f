//! Decides between kubeadm's add-ons and kactor's built-in parts: CoreDNS, kube-proxy, the CNI and metrics-server.
//!
//! Kubelets that stay need their add-ons, and a DaemonSet cannot avoid kactor hosts without a new revision. So in a
//! cluster with several Nodes, the network add-ons stay and the built-in parts are off. An add-on that Helm manages or
//! that the user has customized stays too. k3s' add-ons have rules of their own.

use std::net::IpAddr;

use kactor_api::ServiceRange;
use kactor_json::Value;
use kactor_model::components::BuiltInComponent;
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::{CRON_TIME_ZONE_ANNOTATION, HOST_TIME_ZONE};
use kactor_objects::{json, meta};

use super::control_plane::SYSTEM_NAMESPACE;
use crate::dns_service::{BUILT_IN_DNS, use_built_in_dns};
use crate::inventory::{Inventory, ObjectId};
use crate::k3s;
use crate::plan::Outcome;
use crate::settings::{CLUSTER_DNS, ClusterSettings, DISABLE, NETWORK, SERVICE_CIDR};

/// The DaemonSets of CNI plugins, by the start of their names.
const CNI_DAEMON_SETS: [&str; 11] = [
    "antrea-agent",
    "aws-node",
    "calico-node",
    "canal",
    "cilium",
    FLANNEL,
    "kindnet",
    "kube-ovn-cni",
    "kube-router",
    "ovnkube-node",
    "weave-net",
];
const FLANNEL: &str = "kube-flannel";
/// The plugins that can proxy Services. With another one, a missing kube-proxy runs as a static pod or a service.
const PROXYING_PLUGINS: [&str; 4] = ["antrea-agent", "cilium", "kube-router", "ovnkube-node"];
/// The words with which the lines of kubeadm's Corefile start, except those that `is_stock_corefile` checks in full.
const STOCK_DIRECTIVES: [&str; 16] = [
    ".:53",
    "cache",
    "disable",
    "errors",
    "fallthrough",
    "health",
    "kubernetes",
    "lameduck",
    "loadbalance",
    "loop",
    "max_concurrent",
    "pods",
    "prometheus",
    "ready",
    "reload",
    "ttl",
];
const OTHER_NODES: &str = "the kubelets of the other Nodes need it";
const HELM_RELEASE: &str = "it is part of a Helm release";

pub(super) fn replace(inventory: &mut Inventory, settings: &mut ClusterSettings) {
    let nodes = inventory.objects("", "nodes");
    if nodes.iter().any(|(_, it)| is_kactor_host(it)) {
        return;
    }
    if k3s::is_k3s(inventory) {
        let is_off = is_disabled(settings, BuiltInComponent::Dns);
        if !is_off && !inventory.contains(&system_object("apps", "deployments", "coredns")) {
            use_built_in_dns(inventory);
        }
        return use_host_time_zone(inventory);
    }
    let mut add_ons = AddOns { inventory, settings, has_several_nodes: nodes.len() > 1 };
    add_ons.decide_dns();
    add_ons.decide_network();
    add_ons.decide_metrics();
    add_ons.decide_load_balancer();
}

struct AddOns<'a> {
    inventory: &'a mut Inventory,
    settings: &'a mut ClusterSettings,
    has_several_nodes: bool,
}

fn system_object(group: &str, resource: &str, name: &str) -> ObjectId {
    ObjectId::new(group, resource, SYSTEM_NAMESPACE, name)
}

fn is_helm_managed(object: &Value) -> bool {
    meta::annotation(object, "meta.helm.sh/release-name").is_some()
}

fn is_disabled(settings: &ClusterSettings, part: BuiltInComponent) -> bool {
    settings.values(DISABLE).iter().any(|it| it.parse::<BuiltInComponent>() == Ok(part))
}

/// k3s runs CronJobs in the host's time zone. kubeadm's controller manager is in a container and uses UTC, as kactor
/// does without this annotation.
fn use_host_time_zone(inventory: &mut Inventory) {
    let id = ObjectId::new("", "namespaces", "", SYSTEM_NAMESPACE);
    let Some(mut namespace) = inventory.get(&id) else { return };
    meta::set_annotation(&mut namespace, CRON_TIME_ZONE_ANNOTATION, HOST_TIME_ZONE);
    inventory.update(&id, &namespace);
}

fn is_stock_corefile(text: &str) -> bool {
    text.lines().all(|line| {
        let words: Vec<&str> =
            line.split_whitespace().filter(|it| !["{", "}"].contains(it)).collect();
        match words.as_slice() {
            [] | ["forward", ".", "/etc/resolv.conf"] => true,
            [first, ..] => first.starts_with('#') || STOCK_DIRECTIVES.contains(first),
        }
    })
}

impl AddOns<'_> {
    /// Returns why a network add-on stays, if it does.
    fn reason_to_stay(&self, workload: &Value, part: BuiltInComponent) -> Option<&'static str> {
        if is_disabled(self.settings, part) {
            Some("you chose so")
        } else if is_helm_managed(workload) {
            Some(HELM_RELEASE)
        } else {
            self.has_several_nodes.then_some(OTHER_NODES)
        }
    }

    fn keep(&mut self, id: &ObjectId, part: BuiltInComponent, why: &str) {
        self.settings.add(DISABLE, part.name());
        let reason = format!("it stays, with --disable {}, because {why}", part.name());
        self.inventory.report(Outcome::Note, &id.to_string(), &reason);
    }

    fn decide_dns(&mut self) {
        let range = self.settings.get(SERVICE_CIDR).and_then(|it| it.parse::<ServiceRange>().ok());
        let Some(built_in_address) = range.map(|it| IpAddr::from(it.dns()).to_string()) else {
            return;
        };
        let service_id = system_object("", "services", "kube-dns");
        let Some(service) = self.inventory.get(&service_id) else {
            // Another name for the Service, as Kubespray and Helm charts use.
            let mut services = self.inventory.objects("", "services").into_iter();
            let address = self.settings.get(CLUSTER_DNS).unwrap_or(&built_in_address).to_owned();
            if let Some((id, _)) =
                services.find(|(_, it)| json::text(it, "spec.clusterIP") == address)
            {
                self.keep(&id, BuiltInComponent::Dns, "it has the address of cluster DNS");
            }
            return;
        };
        if !json::get(&service, "spec.selector").is_object() {
            return;
        }
        let address = json::text(&service, "spec.clusterIP").to_owned();
        let id = system_object("apps", "deployments", "coredns");
        let config_id = system_object("", "configmaps", "coredns");
        let config = self.inventory.get(&config_id).unwrap_or_default();
        let why = match self.inventory.get(&id) {
            _ if address != built_in_address => {
                self.settings.set_default(CLUSTER_DNS, &address);
                Some("it is not at the tenth address of the Service CIDR")
            }
            None => Some("it is not kubeadm's CoreDNS"),
            Some(_)
                if !is_stock_corefile(config["data"]["Corefile"].as_str().unwrap_or_default()) =>
            {
                Some("its Corefile is customized")
            }
            Some(deployment) => self.reason_to_stay(&deployment, BuiltInComponent::Dns),
        };
        if let Some(why) = why {
            return self.keep(&service_id, BuiltInComponent::Dns, why);
        }
        for id in [id, config_id] {
            self.inventory.exclude(&id, Outcome::Replaced, BUILT_IN_DNS);
        }
        use_built_in_dns(self.inventory);
    }

    fn decide_network(&mut self) {
        let mut plugins = self.inventory.objects("apps", "daemonsets");
        plugins.retain(|(id, _)| CNI_DAEMON_SETS.iter().any(|it| id.name.starts_with(it)));
        // Flannel has no features or objects that the built-in network lacks.
        let is_replaceable =
            |(id, it): &(ObjectId, Value)| id.name.starts_with(FLANNEL) && !is_helm_managed(it);
        let keeps_cni = self.settings.get(NETWORK) == Some("cni")
            || self.has_several_nodes
            || !plugins.iter().all(is_replaceable);
        for (id, _) in &plugins {
            if keeps_cni {
                self.settings.set_default(NETWORK, "cni");
                let reason = "it stays and connects the pods, with --network cni";
                self.inventory.report(Outcome::Note, &id.to_string(), reason);
            } else {
                self.inventory.exclude(
                    id,
                    Outcome::Replaced,
                    "the built-in network connects the pods",
                );
            }
        }
        if !keeps_cni
            && !plugins.is_empty()
            && !is_disabled(self.settings, BuiltInComponent::NetworkPolicy)
        {
            for id in self.inventory.ids("networking.k8s.io", "networkpolicies") {
                let reason = "flannel ignores it, but the built-in network enforces it";
                self.inventory.report(Outcome::Note, &id.to_string(), reason);
            }
        }
        if plugins.is_empty() && self.has_several_nodes && self.settings.get(NETWORK).is_none() {
            let reason = "no known CNI plugin was found, so kactor hosts use the built-in network; if the Nodes \
                 have a plugin, start kactor with --network cni";
            self.inventory.report(Outcome::Note, "the pod network", reason);
        }

        let (id, part) =
            (system_object("apps", "daemonsets", "kube-proxy"), BuiltInComponent::ServiceProxy);
        match self.inventory.get(&id).map(|it| self.reason_to_stay(&it, part)) {
            Some(Some(why)) => self.keep(&id, part, why),
            // Its ConfigMap and roles stay, because `kubeadm join` reads them.
            Some(None) => {
                self.inventory.exclude(&id, Outcome::Replaced, "every host proxies Services")
            }
            None => {
                let proxies = |id: &&ObjectId| PROXYING_PLUGINS.contains(&id.name.as_str());
                if let Some(id) = plugins.iter().map(|it| &it.0).find(proxies) {
                    self.keep(id, part, "it also does the job of kube-proxy");
                }
            }
        }
    }

    fn decide_metrics(&mut self) {
        let id = system_object("apps", "deployments", "metrics-server");
        let Some(deployment) = self.inventory.get(&id) else { return };
        if is_helm_managed(&deployment) {
            let reason = format!(
                "it stays and serves `kubectl top`, because {HELM_RELEASE}; uninstall that to use the built-in metrics"
            );
            return self.inventory.report(Outcome::Note, &id.to_string(), &reason);
        }
        if is_disabled(self.settings, BuiltInComponent::Metrics) {
            return;
        }
        for id in [
            id,
            system_object("", "services", "metrics-server"),
            system_object("", "endpoints", "metrics-server"),
            ObjectId::new("apiregistration.k8s.io", "apiservices", "", "v1beta1.metrics.k8s.io"),
        ] {
            self.inventory.exclude(&id, Outcome::Replaced, "kactor serves metrics.k8s.io");
        }
    }

    /// Kubernetes has no load balancer, so an address comes from a controller that must keep the Service.
    fn decide_load_balancer(&mut self) {
        let has_address = |service: &Value| {
            !json::list(service, "status.loadBalancer.ingress").is_empty()
                && json::text(service, "spec.loadBalancerClass").is_empty()
        };
        for (id, service) in self.inventory.objects("", "services") {
            if has_address(&service) {
                self.settings.add(DISABLE, BuiltInComponent::LoadBalancer.name());
                let reason = "its address stays with the controller that assigned it, with --disable load-balancer";
                self.inventory.report(Outcome::Note, &id.to_string(), reason);
            }
        }
    }
}
