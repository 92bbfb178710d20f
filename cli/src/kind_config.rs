//! Translates kind's configuration file into the description of a local cluster.
//!
//! Each setting is honored, gets a warning that says why it has no effect, or is refused by name. All refusals are
//! reported together. Upstream: kind's pkg/apis/config/v1alpha4 and pkg/cluster/internal/create.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use kactor_local::spec::{
    ClusterName, ClusterSpec, HostMount, NODES_MAX, Naming, NodeRole, NodeSpec, PublishedPort,
    check_target,
};
use kactor_model::version::MAJOR_MINOR;
use kactor_text::text_file;

use self::file::{KindFile, KindMount, KindNode, Networking, PortMapping};
use self::findings::{Findings, UpFlags};
use self::kubeadm::{NodePlace, PatchedFlags};

mod file;
mod findings;
mod kubeadm;

const API_VERSION: &str = "kind.x-k8s.io/v1alpha4";
const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane:NoSchedule";
const LOOPBACK: &str = "127.0.0.1";

#[derive(Debug)]
pub struct KindCluster {
    pub name: Option<ClusterName>,
    pub spec: ClusterSpec,
    pub warnings: Vec<String>,
}

/// Reads the file, stdin for `-`, or else takes kind's defaults. `image` replaces the images of its nodes.
///
/// As with Docker, the missing folders of mounts are created.
pub fn read(
    path: Option<&Path>,
    naming: Naming,
    image: Option<&str>,
) -> anyhow::Result<KindCluster> {
    let Some(path) = path else { return translate(KindFile::default(), naming, image) };
    let text = match path == Path::new("-") {
        true => text_file::read_from(std::io::stdin(), path),
        false => text_file::read(path),
    };
    let mut cluster = parse(&text.map_err(anyhow::Error::msg)?)
        .and_then(|it| translate(it, naming, image))
        .with_context(|| format!("cannot use {}", path.display()))?;
    fit_swap_behavior(&mut cluster, kactor_local::nodes_get_cgroup_v2);
    for mount in cluster.spec.mounts.iter().filter(|it| !it.source.exists()) {
        std::fs::create_dir_all(&mount.source)
            .with_context(|| format!("failed to create {}", mount.source.display()))?;
    }
    Ok(cluster)
}

/// Without cgroup v2, a kubelet starts and leaves this setting out, while `kactor up` refuses it.
fn fit_swap_behavior(cluster: &mut KindCluster, has_cgroup_v2: fn() -> bool) {
    let is_swap = |flag: &String| flag.starts_with("--swap-behavior=");
    if !cluster.spec.nodes.iter().any(|it| it.up_flags.iter().any(is_swap)) || has_cgroup_v2() {
        return;
    }
    let of_nodes = cluster.spec.nodes.iter_mut().map(|it| &mut it.up_flags);
    of_nodes
        .chain(&mut cluster.spec.worker_flags)
        .for_each(|flags| flags.retain(|it| !is_swap(it)));
    let warning = "memorySwap.swapBehavior has no effect: as in kind, it needs cgroup v2, which the nodes do not get here";
    cluster.warnings.push(warning.to_owned());
}

fn parse(text: &str) -> anyhow::Result<KindFile> {
    let header: kactor_json::Value = serde_saphyr::from_str(text)?;
    ensure!(
        header["kind"] == "Cluster" && header["apiVersion"] == API_VERSION,
        "expected a file of kind, with `kind: Cluster` and `apiVersion: {API_VERSION}`"
    );
    Ok(serde_saphyr::from_str(text)?)
}

fn translate(
    mut file: KindFile,
    naming: Naming,
    image: Option<&str>,
) -> anyhow::Result<KindCluster> {
    ensure!(file.nodes.len() <= NODES_MAX.into(), "a cluster has at most {NODES_MAX} nodes");
    if file.nodes.is_empty() {
        file.nodes.push(KindNode::default());
    }
    // The first node creates the cluster. The names count each role by itself, so they stay.
    let mut nodes = Vec::from_iter(file.nodes.iter().enumerate());
    nodes.sort_by_key(|(_, node)| node.role == NodeRole::Worker);
    ensure!(nodes[0].1.role == NodeRole::ControlPlane, "one node must have the role control-plane");
    let has_workers = file.nodes.iter().any(|it| it.role == NodeRole::Worker);

    let mut findings = Findings::new();
    check_cluster(&file, &mut findings);
    let mut spec = ClusterSpec { nodes: Vec::new(), naming, ..ClusterSpec::new(1) };
    let mut shared = PatchedFlags::default();
    add_network(&file.networking, &mut spec, &mut shared.all_hosts, &mut findings);
    if naming == Naming::Kind {
        // kind has neither, so its users install their own, with which these would compete.
        shared.control_hosts.append("disable", "ingress,metrics");
    }
    let patch = |flags: &mut PatchedFlags, place, findings: &mut Findings| {
        kubeadm::apply(&file.kubeadm_config_patches, "", place, flags, findings);
    };
    for (index, node) in nodes {
        let field = format!("nodes[{index}].");
        let mut node_spec = NodeSpec::after(&spec.nodes, naming, node.role);
        let place = if node_spec.number == 1 { NodePlace::First } else { NodePlace::Joining };
        shared.node = UpFlags::default();
        if has_workers && node.role == NodeRole::ControlPlane {
            shared.node.set("node-taint", CONTROL_PLANE_TAINT);
        }
        patch(&mut shared, place, &mut findings);
        kubeadm::apply(&node.kubeadm_config_patches, &field, place, &mut shared, &mut findings);
        for (key, value) in &node.labels {
            let label = format!("{key}={value}");
            if findings.check_flag(&format!("{field}labels"), "node-label", &label) {
                shared.node.append("node-label", &label);
            }
        }
        node_spec.up_flags = shared.for_role(node.role);
        add_node_resources(node, &field, node_spec.number, &mut spec, &mut findings);
        check_image(image.or(node.image.as_deref()), &mut findings);
        spec.nodes.push(node_spec);
    }
    shared.node = UpFlags::default();
    patch(&mut shared, NodePlace::Joining, &mut findings);
    spec.worker_flags = Some(shared.for_role(NodeRole::Worker));
    let name = file.name.as_deref().filter(|it| !it.is_empty()).map(str::parse).transpose();
    Ok(KindCluster { name: name.context("name")?, spec, warnings: findings.into_warnings()? })
}

fn check_cluster(file: &KindFile, findings: &mut Findings) {
    for (name, is_on) in &file.feature_gates {
        findings.check_gate("featureGates", name, &is_on.to_string());
    }
    for (name, value) in &file.runtime_config {
        findings.check_api("runtimeConfig", name, value);
    }
    if !file.json_patches.is_empty() {
        findings.refuse("kubeadmConfigPatchesJSON6902", "use kubeadmConfigPatches");
    }
    for (field, patches) in [
        ("containerdConfigPatches", &file.containerd_config_patches),
        ("containerdConfigPatchesJSON6902", &file.containerd_json_patches),
    ] {
        if !patches.is_empty() {
            let advice = "nodes have no containerd; push to the cluster's own registry, or mount a registries file \
                at /etc/kactor/registries.yaml";
            findings.refuse(field, advice);
        }
    }
}

fn add_network(
    network: &Networking,
    spec: &mut ClusterSpec,
    flags: &mut UpFlags,
    findings: &mut Findings,
) {
    match network.ip_family.as_str() {
        "" | "ipv4" => {}
        "dual" => {
            flags.set("pod-cidr", "10.244.0.0/16,fd00:10:244::/56");
            flags.set("service-cidr", "10.96.0.0/16,fd00:10:96::/112");
        }
        _ => findings.refuse("networking.ipFamily", "use ipv4 or dual"),
    }
    for (flag, subnet) in
        [("pod-cidr", &network.pod_subnet), ("service-cidr", &network.service_subnet)]
    {
        if !subnet.is_empty() {
            flags.set(flag, subnet);
        }
    }
    if network.disable_default_cni {
        flags.set("network", "cni");
    }
    match network.kube_proxy_mode.as_str() {
        "" | "nftables" => {}
        "none" => flags.append("disable", "service-proxy"),
        "iptables" | "ipvs" => {
            findings.warn("networking.kubeProxyMode", "kactor's rules for Services use nftables")
        }
        _ => findings.refuse("networking.kubeProxyMode", "use iptables, ipvs, nftables or none"),
    }
    if network.dns_search.is_some() {
        findings.refuse("networking.dnsSearch", "nodes use the search domains of this machine");
    }
    check_address("networking.apiServerAddress", &network.api_server_address, findings);
    match host_port(network.api_server_port) {
        Ok(port) => spec.ports.api = port,
        Err(error) => findings.refuse("networking.apiServerPort", error),
    }
}

fn add_node_resources(
    node: &KindNode,
    field: &str,
    number: u8,
    spec: &mut ClusterSpec,
    findings: &mut Findings,
) {
    if !node.json_patches.is_empty() {
        findings
            .refuse(&format!("{field}kubeadmConfigPatchesJSON6902"), "use kubeadmConfigPatches");
    }
    for (index, mount) in node.extra_mounts.iter().enumerate() {
        let field = format!("{field}extraMounts[{index}]");
        if mount.selinux_relabel {
            findings.warn(&format!("{field}.selinuxRelabel"), "nodes are not confined by SELinux");
        }
        if mount.container_path.starts_with("/var/local-path-provisioner") {
            findings.warn(&field, "volumes are in the node, and `kactor cluster save` keeps them");
        }
        match to_mount(mount, number) {
            Ok(mount) => spec.mounts.push(mount),
            Err(error) => findings.refuse(&field, error),
        }
    }
    for (index, mapping) in node.extra_port_mappings.iter().enumerate() {
        let field = format!("{field}extraPortMappings[{index}]");
        check_address(&format!("{field}.listenAddress"), &mapping.listen_address, findings);
        match to_port(mapping, number) {
            Ok(port) => spec.published.push(port),
            Err(error) => findings.refuse(&field, error),
        }
    }
}

fn to_mount(mount: &KindMount, node: u8) -> anyhow::Result<HostMount> {
    ensure!(["", "None"].contains(&mount.propagation.as_str()), "propagation must be None");
    check_target(&mount.container_path)?;
    Ok(HostMount {
        source: std::path::absolute(&mount.host_path)?,
        target: mount.container_path.clone(),
        read_only: mount.read_only,
        only_node: Some(node),
    })
}

fn to_port(mapping: &PortMapping, node: u8) -> anyhow::Result<PublishedPort> {
    let protocol = &mapping.protocol;
    ensure!(
        protocol.is_empty() || protocol.eq_ignore_ascii_case("tcp"),
        "only TCP is published, not {protocol}"
    );
    let host = host_port(mapping.host_port)?;
    Ok(PublishedPort { host, node: mapping.container_port.get(), only_node: Some(node) })
}

/// Both 0 and -1 ask for any free port.
fn host_port(number: i32) -> anyhow::Result<u16> {
    u16::try_from(if number == -1 { 0 } else { number })
        .map_err(|_| anyhow!("{number} is not a port"))
}

fn check_address(field: &str, address: &str, findings: &mut Findings) {
    let reason = "ports are published on 127.0.0.1 only";
    match address {
        "" | LOOPBACK => {}
        "0.0.0.0" => findings.warn(field, reason),
        _ => findings.refuse(field, reason),
    }
}

/// An image such as `kindest/node:v1.33.1@sha256:…` chooses a version of Kubernetes, of which kactor has one.
fn check_image(image: Option<&str>, findings: &mut Findings) {
    let Some(image) = image.filter(|it| !it.is_empty()) else { return };
    let name = image.split('@').next().unwrap_or_default();
    let tag = name.rsplit_once(':').map_or("", |(_, tag)| tag.trim_start_matches('v'));
    if !format!("{tag}.").starts_with(&format!("{MAJOR_MINOR}.")) {
        findings
            .warn(&format!("the image {name}"), format!("the cluster is Kubernetes {MAJOR_MINOR}"));
    }
}

#[cfg(test)]
mod tests;
