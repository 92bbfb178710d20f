//! Finds a host whose pods use another network than its connections to the cluster do.

use kactor_cluster::host::{HostRecord, NO_PORT};

/// `node_addresses` are the `InternalIP`s of the host's Node. Behind NAT the two differ by design.
pub(super) fn describe(
    host: &str,
    record: &HostRecord,
    node_addresses: &[String],
) -> Option<String> {
    let (connected_at, node_address) = (record.address.ip(), node_addresses.first()?);
    let is_comparable =
        connected_at.is_ipv4() && !connected_at.is_loopback() && record.address.port() != NO_PORT;
    (is_comparable && !node_addresses.contains(&connected_at.to_string())).then(|| {
        format!(
            "host {host} reaches the cluster from {connected_at}, but its Node has the address {node_address}, so \
             its pods' traffic takes that network, which may be public; restart kactor there with `--node-ip \
             {connected_at}`, or with `--node-ip {node_address}` to keep it"
        )
    })
}
