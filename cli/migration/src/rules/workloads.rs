//! Names the workloads that depend on something of the old machines that only a list can know.

use kactor_json::Value;
use kactor_model::json;

use crate::inventory::{Inventory, ObjectId};
use crate::k3s;
use crate::plan::Outcome;
use crate::settings::{ClusterSettings, LOCAL_API_PORT};
use crate::workloads::{self, containers};

/// The ports on which k3s and Talos serve the API on every machine's loopback address.
const LOOPBACK_API_PORTS: [&str; 2] = ["6444", "7445"];
const UPGRADE_IMAGES: [&str; 3] =
    ["rancher/k3s-upgrade", "rancher/rke2-upgrade", "rancher/system-upgrade-controller"];
const UPGRADES: &str = "it would install or restart the old Kubernetes on kactor's machines; delete it before you \
    start kactor, and upgrade with `kactor upgrade`";

pub(super) fn check(inventory: &mut Inventory, settings: &mut ClusterSettings) {
    let uses_cri = settings.get("runtime") == Some("cri");
    for workload in workloads::list(inventory) {
        let spec = &workload.pod["spec"];
        for reason in find_problems(&workload.id, spec, uses_cri) {
            inventory.report(Outcome::WillNotWork, &workload.id.to_string(), reason);
        }
        keep_loopback_port(&workload.id, spec, inventory, settings);
    }
    for id in inventory.ids("", "configmaps") {
        let config = inventory.get(&id).unwrap_or_default();
        keep_loopback_port(&id, &config["data"], inventory, settings);
    }
    for id in inventory.ids("upgrade.cattle.io", "plans") {
        inventory.report(Outcome::WillNotWork, &id.to_string(), UPGRADES);
    }
    if k3s::is_k3s(inventory) {
        let reason = "its next run would start k3s again beside kactor; remove k3s from it";
        let subject = "whatever installs k3s, such as Ansible, Terraform or cloud-init";
        inventory.report(Outcome::Note, subject, reason);
    }
}

fn find_problems(id: &ObjectId, spec: &Value, uses_cri: bool) -> Vec<&'static str> {
    let volumes = json::list(spec, "volumes").iter();
    let paths: Vec<&str> = volumes.filter_map(|it| json::opt_text(it, "hostPath.path")).collect();
    let mounts = |dirs: &[&str]| {
        let mut paths = paths.iter().map(|it| it.strip_prefix("/var").unwrap_or(it));
        paths.any(|path| dirs.iter().any(|it| path.starts_with(it)))
    };
    let is_upgrader =
        |it: &Value| UPGRADE_IMAGES.iter().any(|name| json::text(it, "image").contains(name));
    let has_kubelet_dir = containers(spec)
        .flat_map(|it| json::list(it, "env"))
        .any(|it| it["name"] == "KUBELET_ROOT_DIR");
    let problems = [
        (
            mounts(&["/run/k3s", "/lib/rancher/k3s/agent/containerd"])
                || (!uses_cri && mounts(&["/run/containerd", "/lib/containerd"])),
            "it mounts containerd's socket or files, and kactor has its own runtime; delete it, or install \
             containerd, start kactor with --runtime cri, and mount that containerd's paths",
        ),
        (
            mounts(&["/lib/rancher/k3s/data", "/lib/rancher/k3s/agent/etc/cni"]),
            "it mounts k3s' CNI directories, which kactor does not read; use /opt/cni/bin and /etc/cni/net.d, with \
             --network cni",
        ),
        (containers(spec).any(is_upgrader), UPGRADES),
        (
            id.name == "longhorn-driver-deployer" && !has_kubelet_dir,
            "it looks for a process named kubelet or k3s, and stops without one; set Longhorn's Helm value \
             csi.kubeletRootDir to /var/lib/kubelet",
        ),
    ];
    problems.into_iter().filter(|it| it.0).map(|it| it.1).collect()
}

/// A network plugin that replaces kube-proxy cannot reach the API through its Service, and uses such a port.
fn keep_loopback_port(
    id: &ObjectId,
    content: &Value,
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) {
    let text = content.to_string();
    if !text.contains("127.0.0.1") && !text.contains("localhost") {
        return;
    }
    let mut words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '.');
    let Some(port) = words.find(|it| LOOPBACK_API_PORTS.contains(it)) else { return };
    settings.set_default(LOCAL_API_PORT, port);
    let (outcome, reason) = match settings.get(LOCAL_API_PORT) {
        Some(served) if served != port => (
            Outcome::WillNotWork,
            format!("it seems to reach the API at 127.0.0.1:{port}; change the port to {served}"),
        ),
        _ => (
            Outcome::Note,
            format!(
                "it seems to reach the API at 127.0.0.1:{port}, so every host serves the API there"
            ),
        ),
    };
    inventory.report(outcome, &id.to_string(), &reason);
}
