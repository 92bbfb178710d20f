//! Lists the networks that this host is attached to.

use std::net::IpAddr;

use kactor_control::cidrs::AttachedNetwork;
use kactor_controllers::node_ipam::CidrRange as Network;
use kactor_network::names::NetworkNames;
use nix::sys::socket::SockaddrStorage;

/// Returns the host's networks, except those that the kactor process of this data directory created in an earlier run.
pub fn host_networks(data_dir_id: &str) -> Vec<AttachedNetwork> {
    let own_names = NetworkNames::for_node(data_dir_id);
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces
        .filter(|it| !own_names.owns_link(&it.interface_name))
        .filter_map(|it| {
            let (address, mask) = (address_of(&it.address?)?, address_of(&it.netmask?)?);
            let network = Network::containing(address, ipnet::ip_mask_to_prefix(mask).ok()?);
            Some(AttachedNetwork { interface: it.interface_name, network })
        })
        .collect()
}

fn address_of(socket: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = socket.as_sockaddr_in().map(|it| it.ip().into());
    ipv4.or_else(|| socket.as_sockaddr_in6().map(|it| it.ip().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_networks_include_loopback() {
        let loopback = Network::parse("127.0.0.0/8").unwrap();
        assert!(
            host_networks("none").iter().any(|it| it.network == loopback && it.interface == "lo")
        );
    }
}
