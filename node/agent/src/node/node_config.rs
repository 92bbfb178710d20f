//! The settings that all pods of a node share.

use std::path::PathBuf;

use kactor_pod::downward::NodeValues;
use kactor_pod::memory_policy::NodeMemory;
use kactor_pod::pod_files::ResolvConf;
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{ObservedPod, ObservedSandbox};

use crate::node::host_addresses::HostAddresses;

/// Node settings shared by all pods.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub node_name: String,
    /// The cluster's DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// Root of the pod logs, `ROOT/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log`; the equivalent of `/var/log/pods`.
    pub pod_logs_dir: PathBuf,
    pub host_resolver: ResolvConf,
    /// The values that the downward API takes from the node, such as its addresses and allocatable resources.
    pub node_values: NodeValues,
    pub memory_bytes: u64,
}

impl NodeConfig {
    pub(crate) fn node_memory(&self) -> NodeMemory {
        let allocatable = u64::try_from(self.node_values.allocatable_memory_bytes);
        NodeMemory {
            capacity_bytes: self.memory_bytes,
            allocatable_bytes: allocatable.unwrap_or(0),
        }
    }
}

/// Returns the downward API values of a pod that only its node knows.
pub(crate) fn node_values(
    config: &NodeConfig,
    host_addresses: &HostAddresses,
    pod: &Pod,
    observed: &ObservedPod,
) -> NodeValues {
    let mut node_values = config.node_values.clone();
    node_values.host_addresses = host_addresses.get();
    match &observed.sandbox {
        // A host-network pod uses the node's addresses; its sandbox has none.
        _ if pod.spec.host_network => {
            node_values.pod_addresses = node_values.host_addresses.clone()
        }
        ObservedSandbox::Ready { addresses, .. } => node_values.pod_addresses = addresses.clone(),
        _ => {}
    }
    node_values
}
