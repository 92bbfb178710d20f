//! The parts of the host's network configuration that affect pods and can change while the node runs.

use kactor_pod::pod_files::ResolvConf;

/// The Node condition that is `True` while [`HostNetwork::problem`] reports something.
pub const HOST_NETWORK_PROBLEM_CONDITION: &str = "HostNetworkProblem";

/// A protection that is not in effect on this node, or that kactor leaves to other software.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProtectionGap {
    pub kind: ProtectionGapKind,
    /// What is unprotected, the cause, and what to do.
    pub message: String,
}

/// Ordered by severity, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtectionGapKind {
    NetworkPolicyNotEnforced,
    AntiSpoofingDisabled,
    AppArmorNotApplied,
    UnsafeShim,
    /// The user has disabled the enforcement of NetworkPolicies, which is not a problem.
    NetworkPolicyDisabled,
    /// A CNI plugin enforces NetworkPolicies, which is not a problem.
    NetworkPolicyDelegated,
    /// The runtime labels no container. Nothing has failed, so this is not a problem.
    SelinuxNotApplied,
}

impl ProtectionGapKind {
    /// The reason in the Node's condition. `kactor why` matches it.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NetworkPolicyNotEnforced => "NetworkPolicyNotEnforced",
            Self::AntiSpoofingDisabled => "AntiSpoofingDisabled",
            Self::AppArmorNotApplied => "AppArmorNotApplied",
            Self::UnsafeShim => "UnsafeShim",
            Self::NetworkPolicyDisabled => "NetworkPolicyDisabled",
            Self::NetworkPolicyDelegated => "NetworkPolicyDelegated",
            Self::SelinuxNotApplied => "SELinuxNotApplied",
        }
    }
}

/// The host's network configuration. Not available on nodes with simulated pods.
pub trait HostNetwork: Send + Sync {
    /// The current contents of the host's `resolv.conf`; `None` if the file is not watched.
    fn resolv_conf(&self) -> Option<ResolvConf>;
    /// Describes what breaks pod networking on this host and how to fix it, or returns `None` if there is no problem.
    fn problem(&self) -> Option<String>;
    /// The network's protections that pods need and that kactor does not provide right now.
    fn protection_gaps(&self) -> Vec<ProtectionGap>;
    /// Sets the cluster-wide pod CIDR, `V4` or `V4,V6`, which a firewall must allow.
    fn set_cluster_cidr(&self, cidrs: &str);
}
