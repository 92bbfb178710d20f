//! The parts of the host's network configuration that affect pods and can change while the node runs.

use kactor_pod::pod_files::ResolvConf;

/// The Node condition that is `True` while [`HostNetwork::problem`] reports something.
pub const HOST_NETWORK_PROBLEM_CONDITION: &str = "HostNetworkProblem";

/// The host's network configuration. Not available on nodes with simulated pods.
pub trait HostNetwork: Send + Sync {
    /// The current contents of the host's `resolv.conf`; `None` if the file is not watched.
    fn resolv_conf(&self) -> Option<ResolvConf>;
    /// Describes what breaks pod networking on this host and how to fix it, or returns `None` if there is no problem.
    fn problem(&self) -> Option<String>;
    /// Sets the cluster-wide pod CIDR, `V4` or `V4,V6`, which a firewall must allow.
    fn set_cluster_cidr(&self, cidrs: &str);
}
