//! Finds the running programs of another Kubernetes.

use std::fs;

/// The socket of k3s' containerd, which its shims name. They keep the containers running after k3s has stopped.
const K3S_CONTAINERD_SOCKET: &str = "/run/k3s/containerd/containerd.sock";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Program {
    K3s,
    K3sContainer,
    Kubelet,
    KubeProxy,
    Flannel,
    KubeRouter,
    MicroK8s,
}

impl Program {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::K3s => "k3s",
            Self::K3sContainer => "a container of k3s",
            Self::Kubelet => "kubelet",
            Self::KubeProxy => "kube-proxy",
            Self::Flannel => "flanneld",
            Self::KubeRouter => "kube-router",
            Self::MicroK8s => "MicroK8s",
        }
    }

    pub(super) fn stop_advice(self) -> &'static str {
        match self {
            Self::K3s => "`systemctl disable --now k3s` (or k3s-agent) and `k3s-killall.sh`",
            Self::K3sContainer => "`k3s-killall.sh` (set K3S_DATA_DIR if k3s has a data-dir)",
            Self::Kubelet => "`systemctl disable --now kubelet`",
            Self::MicroK8s => "`microk8s stop`",
            Self::KubeProxy | Self::Flannel | Self::KubeRouter => {
                "`crictl stop` or by deleting its DaemonSet"
            }
        }
    }
}

/// `name` is the process's name, which the kernel cuts at 15 bytes. k3s overwrites its arguments with one string.
pub(super) fn classify(name: &str, command_line: &dyn Fn() -> String) -> Option<Program> {
    match name {
        "k3s-server" | "k3s-agent" => Some(Program::K3s),
        "k3s" => matches!(command_line().split(['\0', ' ']).nth(1), Some("server" | "agent"))
            .then_some(Program::K3s),
        "containerd-shim" => {
            command_line().contains(K3S_CONTAINERD_SOCKET).then_some(Program::K3sContainer)
        }
        "kubelet" => Some(Program::Kubelet),
        "kube-proxy" => Some(Program::KubeProxy),
        "flanneld" => Some(Program::Flannel),
        "kube-router" => Some(Program::KubeRouter),
        "kubelite" => Some(Program::MicroK8s),
        _ => None,
    }
}

/// Returns one PID for each program. Processes in other network namespaces, such as kind's, do not disturb this host.
pub(super) fn find() -> Vec<(Program, u32)> {
    let own_namespace = fs::read_link("/proc/thread-self/ns/net").ok();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let read = |file: &str| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        let program = classify(read("comm").trim_end(), &|| read("cmdline"))?;
        (fs::read_link(entry.path().join("ns/net")).ok() == own_namespace).then_some((program, pid))
    });
    let mut found: Vec<(Program, u32)> = found.collect();
    found.sort();
    found.dedup_by_key(|it| it.0);
    found
}
