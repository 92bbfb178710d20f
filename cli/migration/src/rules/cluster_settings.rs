//! Derives the cluster's settings from the source's objects.
//!
//! The flags of the running control plane come first, then kubeadm's configuration. A range that neither states is
//! inferred from the addresses in use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use ipnet::IpNet;
use kactor_api::ServiceRange;
use kactor_control::cidrs;
use kactor_data_dir::tls_san::TlsSan;
use kactor_json::Value;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_objects::{json, meta};

use super::control_plane::SYSTEM_NAMESPACE;
use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;
use crate::settings::{
    self, CLUSTER_DNS, CLUSTER_DOMAIN, ClusterSettings, NODE_PORT_RANGE, POD_CIDR, SERVICE_CIDR,
    TLS_SAN,
};

const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";
const DEFAULT_POD_CIDR: &str = "10.244.0.0/16";
const DEFAULT_NODE_PORTS: (i64, i64) = (30000, 32767);
/// The usual prefix lengths of a range, for IPv4 and IPv6.
const SERVICE_PREFIX_LENS: (u8, u8) = (16, 112);
const POD_PREFIX_LENS: (u8, u8) = (16, 56);
/// Flags of the source's control plane that refer to its files or decide about access, with what to pass instead.
const FLAGS_TO_SET_AGAIN: [(&str, &str); 11] = [
    ("admission-control-config-file", "--admission-control-config-file"),
    ("audit-policy-file", "--audit-policy"),
    ("authentication-config", "--authentication-config"),
    ("authentication-token-webhook-config-file", "--authentication-token-webhook-config-file"),
    ("authorization-config", "--authorization-config"),
    ("authorization-webhook-config-file", "--authorization-config"),
    ("cloud-provider", "--cloud-provider"),
    ("config", "--scheduler-config"),
    ("enable-admission-plugins", "--enable-admission-plugins"),
    ("kubelet-certificate-authority", "--kubelet-certificate-authority"),
    ("oidc-issuer-url", "--authentication-config"),
];
/// The components of the control plane, with their sections in kubeadm's configuration.
const COMPONENTS: [(&str, &str); 3] = [
    ("kube-apiserver", "apiServer"),
    ("kube-controller-manager", "controllerManager"),
    ("kube-scheduler", "scheduler"),
];

/// The flags of the source's control plane, by their names without the dashes.
type SourceFlags = BTreeMap<String, String>;

pub(super) fn derive(
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) -> anyhow::Result<()> {
    let kubeadm = yaml_entry(inventory, "kubeadm-config", "ClusterConfiguration");
    let flags = control_plane_flags(inventory, &kubeadm);
    let flag = |name: &str| flags.get(name).map_or("", String::as_str);
    let kubelet = yaml_entry(inventory, "kubelet-config", "kubelet");
    let service_cidr = ObjectId::new("networking.k8s.io", "servicecidrs", "", "kubernetes");
    let stored_cidrs = json::texts(&inventory.get(&service_cidr).unwrap_or_default(), "spec.cidrs");
    let stored_cidrs = stored_cidrs.join(",");
    let stated = [
        (SERVICE_CIDR, stored_cidrs.as_str()),
        (SERVICE_CIDR, flag("service-cluster-ip-range")),
        (SERVICE_CIDR, json::text(&kubeadm, "networking.serviceSubnet")),
        (POD_CIDR, flag("cluster-cidr")),
        (POD_CIDR, json::text(&kubeadm, "networking.podSubnet")),
        (CLUSTER_DOMAIN, json::text(&kubelet, "clusterDomain")),
        (CLUSTER_DOMAIN, json::text(&kubeadm, "networking.dnsDomain")),
        (NODE_PORT_RANGE, flag("service-node-port-range")),
    ];
    for (name, value) in stated.into_iter().filter(|it| !it.1.is_empty()) {
        settings.set_default(name, value);
    }
    if let Some(domain) = corefile_domain(inventory) {
        settings.set_default(CLUSTER_DOMAIN, &domain);
    }
    let services: Vec<Value> =
        inventory.objects("", "services").into_iter().map(|it| it.1).collect();
    let range = resolve_ranges(inventory, settings, &services)?;
    widen_node_ports(settings, &services);
    let dns = json::texts(&kubelet, "clusterDNS");
    if let Some(address) = dns.first().filter(|it| **it != range.dns().to_string()) {
        settings.set_default(CLUSTER_DNS, address);
    }
    let endpoint = json::text(&kubeadm, "controlPlaneEndpoint");
    let host = endpoint.rsplit_once(':').map_or(endpoint, |it| it.0).trim_matches(['[', ']']);
    for name in json::texts(&kubeadm, "apiServer.certSANs").iter().map(String::as_str).chain([host])
    {
        if name.parse::<TlsSan>().is_ok() {
            settings.add(TLS_SAN, name);
        }
    }
    for (name, replacement) in FLAGS_TO_SET_AGAIN {
        // kubeadm always enables this plugin, and so does kactor.
        if !["", "NodeRestriction"].contains(&flag(name)) {
            let reason = format!("it is not carried over; start kactor with {replacement}");
            let subject = format!("the control plane's --{name}");
            match settings::is_protection(replacement.trim_start_matches('-')) {
                true => inventory.lose_protection(name, &subject, &reason),
                false => inventory.report(Outcome::WillNotWork, &subject, &reason),
            }
        }
    }
    Ok(())
}

fn config_entry(inventory: &Inventory, name: &str, key: &str) -> Option<String> {
    let config = inventory.get(&ObjectId::new("", "configmaps", SYSTEM_NAMESPACE, name))?;
    config["data"][key].as_str().map(str::to_owned)
}

fn yaml_entry(inventory: &Inventory, name: &str, key: &str) -> Value {
    let text = config_entry(inventory, name, key);
    text.and_then(|it| serde_saphyr::from_str(&it).ok()).unwrap_or_default()
}

fn corefile_domain(inventory: &Inventory) -> Option<String> {
    let corefile = config_entry(inventory, "coredns", "Corefile")?;
    let arguments = corefile.lines().find_map(|it| it.trim().strip_prefix("kubernetes "))?;
    let domain = arguments.split_whitespace().next()?.trim_end_matches('.');
    kactor_data_dir::tls_san::is_dns_name(domain).then(|| domain.to_owned())
}

/// Returns the arguments of the source's kube-apiserver, each as `NAME=VALUE`.
pub fn api_server_arguments(inventory: &Inventory) -> Vec<String> {
    let kubeadm = yaml_entry(inventory, "kubeadm-config", "ClusterConfiguration");
    arguments(inventory, "kube-apiserver", &kubeadm["apiServer"])
}

fn control_plane_flags(inventory: &Inventory, kubeadm: &Value) -> SourceFlags {
    let all = COMPONENTS
        .iter()
        .flat_map(|(name, section)| arguments(inventory, name, &kubeadm[*section]));
    all.filter_map(|it| it.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())))
        .collect()
}

/// Returns the arguments in a component's mirror pod, or else those in its section of kubeadm's configuration.
fn arguments(inventory: &Inventory, component: &str, section: &Value) -> Vec<String> {
    let mut ids = inventory.ids("", "pods");
    ids.retain(|it| it.namespace == SYSTEM_NAMESPACE && it.name.starts_with(component));
    let mut pods = ids.iter().filter_map(|it| inventory.get(it));
    if let Some(pod) = pods.find(|it| meta::annotation(it, MIRROR_POD_ANNOTATION).is_some()) {
        let container = &pod["spec"]["containers"][0];
        let words = [json::texts(container, "command"), json::texts(container, "args")].concat();
        return words.iter().filter_map(|it| it.strip_prefix("--")).map(str::to_owned).collect();
    }
    // A map until kubeadm's v1beta3, and a list since v1beta4.
    let listed = json::list(section, "extraArgs").iter();
    let listed = listed.map(|it| format!("{}={}", json::text(it, "name"), json::text(it, "value")));
    let mapped = json::text_map(section, "extraArgs").into_iter();
    listed.chain(mapped.map(|(name, value)| format!("{name}={value}"))).collect()
}

/// Infers the CIDRs that are still unknown, and checks both against the objects. Returns the Service range.
fn resolve_ranges(
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
    services: &[Value],
) -> anyhow::Result<ServiceRange> {
    let cluster_ips = services.iter().flat_map(|it| json::texts(it, "spec.clusterIPs"));
    let cluster_ips: Vec<IpNet> =
        cluster_ips.filter_map(|it| it.parse::<IpAddr>().ok()).map(IpNet::from).collect();
    let api_service = inventory.get(&ObjectId::new("", "services", "default", "kubernetes"));
    let api_address =
        api_service.and_then(|it| json::text(&it, "spec.clusterIP").parse::<IpAddr>().ok());
    let node_cidrs: Vec<IpNet> = (inventory.objects("", "nodes").iter())
        .flat_map(|(_, node)| json::texts(node, "spec.podCIDRs"))
        .filter_map(|it| it.parse().ok())
        .collect();
    // The API has the first address, which shows where a range smaller than usual begins.
    let service_prefix_len = match api_address {
        Some(IpAddr::V4(it)) => 32 - it.to_bits().wrapping_sub(1).trailing_zeros().min(16) as u8,
        _ => SERVICE_PREFIX_LENS.0,
    };
    for (flag, used, prefix_lens, fallback) in [
        (
            SERVICE_CIDR,
            &cluster_ips,
            (service_prefix_len, SERVICE_PREFIX_LENS.1),
            DEFAULT_SERVICE_CIDR,
        ),
        (POD_CIDR, &node_cidrs, POD_PREFIX_LENS, DEFAULT_POD_CIDR),
    ] {
        if settings.get(flag).is_none() {
            settings.set(
                flag,
                &covering_cidrs(used, prefix_lens).unwrap_or_else(|| fallback.to_owned()),
            );
            let reason = format!(
                "the source does not state it, so it is inferred from the addresses in use; if it is wrong, pass \
                 --{flag} to the import"
            );
            inventory.report(Outcome::Note, flag, &reason);
        }
    }
    let pods = settings.get(POD_CIDR).unwrap_or_default();
    let service_cidr = settings.get(SERVICE_CIDR).unwrap_or_default();
    cidrs::validate(pods, service_cidr, &[])
        .context("kactor cannot run with the source's networks")?;
    let range: ServiceRange = service_cidr.parse()?;
    if let Some(address) = api_address {
        ensure!(
            address == range.first(),
            "the Service `kubernetes` has the address {address}, which is not the first of {service_cidr}; pass \
             the source's range as --service-cidr"
        );
    }
    let pod_ranges: Vec<IpNet> = pods.split(',').filter_map(|it| it.parse().ok()).collect();
    for cidr in node_cidrs.iter().filter(|node| !pod_ranges.iter().any(|it| it.contains(*node))) {
        let reason =
            format!("it is outside the pod CIDR {pods}; pass the source's range as --pod-cidr");
        inventory.report(Outcome::WillNotWork, &format!("a Node's pod CIDR {cidr}"), &reason);
    }
    Ok(range)
}

/// Returns the smallest range of each IP family that contains everything in use, but none smaller than `prefix_lens`.
fn covering_cidrs(used: &[IpNet], prefix_lens: (u8, u8)) -> Option<String> {
    let cover = |(is_ipv4, prefix_len): (bool, u8)| {
        let family: Vec<&IpNet> = used.iter().filter(|it| it.addr().is_ipv4() == is_ipv4).collect();
        let first = family.first()?.addr();
        let mut ranges = (0..=prefix_len).rev().filter_map(|len| IpNet::new(first, len).ok());
        let range = ranges.find(|range| family.iter().all(|it| range.contains(*it)))?;
        Some(range.trunc().to_string())
    };
    let families = [(true, prefix_lens.0), (false, prefix_lens.1)];
    let ranges: Vec<String> = families.into_iter().filter_map(cover).collect();
    (!ranges.is_empty()).then(|| ranges.join(","))
}

/// Without the source's range, uses one that contains every node port. A Service with a port outside the range could
/// not be updated.
fn widen_node_ports(settings: &mut ClusterSettings, services: &[Value]) {
    let (mut first, mut last) = DEFAULT_NODE_PORTS;
    for service in services {
        let ports =
            json::list(service, "spec.ports").iter().map(|it| json::integer(it, "nodePort"));
        let ports = ports.chain([json::integer(service, "spec.healthCheckNodePort")]);
        for port in ports.flatten().filter(|it| *it > 0) {
            (first, last) = (first.min(port), last.max(port));
        }
    }
    if (first, last) != DEFAULT_NODE_PORTS {
        settings.set_default(NODE_PORT_RANGE, &format!("{first}-{last}"));
    }
}
