//! The container runtimes that a host can use.

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuntimeKind {
    /// Run real containers without a daemon. Requires root.
    Embedded,
    /// Use this host's Docker Engine (DOCKER_HOST, or /var/run/docker.sock). Requires root.
    Docker,
    /// Use containerd or another CRI runtime on this host (see --cri-endpoint). Requires root.
    Cri,
    /// Simulate pods, for tests, demos and scale experiments. Does not require root.
    Hollow,
    /// Run only the control plane, without a node. Does not require root.
    None,
}
