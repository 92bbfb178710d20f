//! Sample records of hosts.

use std::net::SocketAddr;

use kactor_cluster::host::HostRole;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::runtime_kind::RuntimeKind;

/// The identity of a joined control host that runs no pods.
pub fn member_identity(node: &str) -> HostIdentity {
    HostIdentity {
        node: node.to_owned(),
        role: HostRole::Control,
        joined: true,
        was_in_multi_host_cluster: false,
        ca: "CA".to_owned(),
        listen: SocketAddr::from(([127, 0, 0, 1], 7443)),
        runtime: RuntimeKind::None,
        kubelet: None,
        pod_cidr: "10.244.0.0/16".to_owned(),
        service_cidr: "10.96.0.0/16".to_owned(),
        revision: 70,
        hosts: Vec::new(),
        peers: Vec::new(),
        peer_names: Vec::new(),
        joined_from: None,
        joined_through: None,
    }
}
