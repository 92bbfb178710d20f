//! Services: defaults, checks of ports and addresses, what an update may not change.
//!
//! ClusterIPs and NodePorts are given out by the api, which owns the allocations; here `None` is all that is
//! known of them. So is a second IP family: `default_ip_families` says what holds on every cluster.

use serde_json::{Value, json};

use crate::address_forms;
use crate::meta;
use crate::names;
use crate::registry::{PutOfAbsent, Strategy, SubresourceStrategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

mod update;
mod validate;
mod warnings;

pub use update::is_checked;
pub(crate) use validate::validate_protocol;
pub use validate::{NODE_PORT_MAX, NODE_PORT_MIN};

const AFFINITY_SECONDS: i64 = 10_800;

pub const STRATEGY: Strategy = Strategy {
    default,
    prepare_create: |service| {
        tree::put(service, "status", json!({"loadBalancer": {}}));
        let ip = tree::text(service, "spec.clusterIP").to_owned();
        if !ip.is_empty() && tree::list(service, "spec.clusterIPs").is_empty() {
            tree::put(service, "spec.clusterIPs", json!([ip]));
        }
        default_ip_families(service);
    },
    prepare_update: |new, old| {
        tree::copy(new, old, "status");
        update::keep_allocations(new, old);
        update::keep_families(new, old);
        update::drop_left_over(new, old);
        default_ip_families(new);
    },
    validate: validate::service,
    validate_update: update::validate,
    warnings: warnings::of_service,
    status_warnings: |it| address_forms::of_ips_in(it, &["status.loadBalancer.ingress"]),
    // Since 1.36 a name may begin with a digit.
    name: names::dns1123_label,
    put_of_absent: PutOfAbsent::Create,
    ..Strategy::PLAIN
};

pub const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: writes::only_status, validate: |new, _| validate::status(new) };

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Type", "How the service is reached."),
        Column::text("Cluster-IP", "Its address inside the cluster."),
        Column::text("External-IP", "Its addresses outside the cluster."),
        Column::text("Port(s)", "Its ports, node ports after a colon."),
        Column::AGE,
        Column::text("Selector", "Which pods it sends to.").wide(),
    ],
    cells: |service, now| {
        let kind = tree::text(service, "spec.type");
        vec![
            json!(meta::name(service)),
            json!(kind),
            table::or_none(match kind {
                "ExternalName" => "",
                _ => tree::text(service, "spec.clusterIP"),
            }),
            json!(external_address(service)),
            table::or_none(ports(service)),
            table::age(service, now),
            table::or_none(
                crate::labels::Selector::from_map(tree::at(service, "spec.selector")).to_string(),
            ),
        ]
    },
};

/// Whether the type gets a cluster IP at all.
pub fn wants_cluster_ip(service: &Value) -> bool {
    let kind = tree::text(service, "spec.type");
    kind != "ExternalName" && tree::text(service, "spec.clusterIP") != "None"
}

/// Whether the type gets node ports.
pub fn wants_node_ports(service: &Value) -> bool {
    match tree::text(service, "spec.type") {
        "NodePort" => true,
        "LoadBalancer" => {
            tree::at(service, "spec.allocateLoadBalancerNodePorts").as_bool() != Some(false)
        }
        _ => false,
    }
}

/// Whether it is headless and has no selector: whoever writes its endpoints may give them any addresses.
pub fn is_unmanaged(service: &Value) -> bool {
    tree::text(service, "spec.clusterIP") == "None"
        && tree::is_empty(tree::at(service, "spec.selector"))
}

/// Fills in `ipFamilyPolicy` and the first of `ipFamilies`: that of the address that is asked for, else IPv4, which every cluster
/// has first. Of an unmanaged Service upstream assumes both families.
pub fn default_ip_families(service: &mut Value) {
    if tree::text(service, "spec.type") == "ExternalName" {
        return;
    }
    let unmanaged = is_unmanaged(service);
    let policy = if unmanaged { "RequireDualStack" } else { "SingleStack" };
    tree::fill(service, "spec.ipFamilyPolicy", policy);
    if tree::list(service, "spec.ipFamilies").is_empty() {
        let families = if unmanaged && tree::text(service, "spec.ipFamilyPolicy") != "SingleStack" {
            json!(["IPv4", "IPv6"])
        } else if tree::text(service, "spec.clusterIP").contains(':') {
            json!(["IPv6"])
        } else {
            json!(["IPv4"])
        };
        tree::put(service, "spec.ipFamilies", families);
    }
}

/// Whether the Service can be reached from outside of the cluster.
fn is_external(service: &Value) -> bool {
    match tree::text(service, "spec.type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => !tree::list(service, "spec.externalIPs").is_empty(),
        _ => false,
    }
}

fn default(service: &mut Value) {
    tree::fill(service, "spec.sessionAffinity", "None");
    match tree::text(service, "spec.sessionAffinity") {
        "None" => drop(tree::remove(service, "spec.sessionAffinityConfig")),
        "ClientIP" => {
            let path = "spec.sessionAffinityConfig.clientIP.timeoutSeconds";
            tree::fill(service, path, AFFINITY_SECONDS);
        }
        _ => {}
    }
    tree::fill(service, "spec.type", "ClusterIP");
    for port in tree::each_mut(service, "spec.ports") {
        tree::fill(port, "protocol", "TCP");
        let target = tree::at(port, "targetPort");
        if tree::is_empty(target) || target == 0 {
            let number = tree::at(port, "port").clone();
            tree::put(port, "targetPort", number);
        }
    }
    let kind = tree::text(service, "spec.type").to_owned();
    if is_external(service) {
        tree::fill(service, "spec.externalTrafficPolicy", "Cluster");
    }
    if matches!(kind.as_str(), "ClusterIP" | "NodePort" | "LoadBalancer") {
        tree::fill(service, "spec.internalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        tree::fill(service, "spec.allocateLoadBalancerNodePorts", true);
        for ingress in tree::each_mut(service, "status.loadBalancer.ingress") {
            if !tree::text(ingress, "ip").is_empty() {
                tree::fill(ingress, "ipMode", "VIP");
            }
        }
    }
}

fn ports(service: &Value) -> String {
    let shown: Vec<String> = tree::list(service, "spec.ports")
        .iter()
        .map(|it| {
            let (port, protocol) = (tree::at(it, "port"), tree::text(it, "protocol"));
            match tree::integer(it, "nodePort") {
                Some(node_port @ 1..) => format!("{port}:{node_port}/{protocol}"),
                _ => format!("{port}/{protocol}"),
            }
        })
        .collect();
    shown.join(",")
}

fn external_address(service: &Value) -> String {
    let listed: Vec<&str> =
        tree::list(service, "spec.externalIPs").iter().filter_map(Value::as_str).collect();
    match tree::text(service, "spec.type") {
        "ExternalName" => tree::text(service, "spec.externalName").to_owned(),
        "LoadBalancer" => {
            let ingress = tree::list(service, "status.loadBalancer.ingress");
            let mut given: Vec<&str> = ingress
                .iter()
                .map(|it| match tree::text(it, "ip") {
                    "" => tree::text(it, "hostname"),
                    ip => ip,
                })
                .collect();
            given.extend(&listed);
            match given.join(",") {
                it if it.is_empty() => "<pending>".to_owned(),
                it => it,
            }
        }
        _ if listed.is_empty() => "<none>".to_owned(),
        _ => listed.join(","),
    }
}
