//! Chooses the addresses on which this host serves Ingresses, and reports those that it cannot open.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kactor_dataplane::Dataplane;
use kactor_ingress::IngressListen;

use crate::config::HostConfig;
use crate::host_facts;

/// For `kactor status`. Hosts with simulated pods report none, because many of them share a machine's ports in tests.
pub(crate) fn listener_problems(dataplane: &Dataplane) -> impl Iterator<Item = String> + use<> {
    let errors = dataplane.pid().map(|_| dataplane.proxy().last_status().errors);
    errors.into_iter().flatten().map(|it| format!("the Ingress proxy of this host {it}"))
}

/// Where this host serves Ingresses; `None` if they are disabled.
pub(crate) fn ingress_listen(config: &HostConfig) -> Option<IngressListen> {
    let node_ipv6 = config.node_ip.and_then(|it| it.ipv6);
    let addresses = listen_addresses(config.listen.ip(), config.is_dual_stack(), node_ipv6);
    Some(IngressListen { addresses, ports: config.ingress? })
}

fn listen_addresses(
    listen: IpAddr,
    is_dual_stack: bool,
    node_ipv6: Option<Ipv6Addr>,
) -> Vec<IpAddr> {
    match node_ipv6 {
        _ if listen.is_unspecified() => {
            vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
        }
        _ if !is_dual_stack || listen.is_loopback() => vec![listen],
        Some(ipv6) => vec![listen, ipv6.into()],
        None => {
            let addresses = host_facts::with_ipv6(vec![listen.to_string()]);
            addresses.iter().filter_map(|it| it.parse().ok()).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ingress_listens_on_the_ipv6_address_of_node_ip() {
        for (listen, expected) in [
            ("192.0.2.1", "[192.0.2.1, 2001:db8::1]"),
            ("127.0.0.1", "[127.0.0.1]"),
            ("0.0.0.0", "[0.0.0.0, ::]"),
        ] {
            let addresses =
                listen_addresses(listen.parse().unwrap(), true, "2001:db8::1".parse().ok());
            assert_eq!(format!("{addresses:?}"), expected);
        }
    }
}
