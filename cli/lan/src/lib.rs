//! The network between hosts that run in namespaces of one machine, as arguments for `ip`.
//!
//! One namespace, the *switch*, has a bridge, and each host's `eth0` is a veth to it. Every such network is isolated, so
//! all have the same addresses. Local clusters and the black-box tests both build theirs from here.

#![forbid(unsafe_code)]

use std::net::Ipv4Addr;
use std::path::Path;

pub const BRIDGE: &str = "hosts";
pub const CIDR: &str = "10.203.0.0/24";
/// The switch's own address, which is the hosts' gateway.
pub const SWITCH_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 203, 0, 254);
pub const HOSTS_MAX: u8 = 32;

/// Hosts are numbered from 1.
pub fn address(host: u8) -> Ipv4Addr {
    assert!((1..=HOSTS_MAX).contains(&host));
    Ipv4Addr::new(10, 203, 0, host)
}

/// The name of a host's link in the switch.
pub fn port(host: u8) -> String {
    format!("h{host}")
}

/// To be run in the switch's new namespace.
pub fn set_up_switch() -> Vec<String> {
    vec![
        "link set lo up".to_owned(),
        format!("link add {BRIDGE} address 02:00:0a:cb:00:fe type bridge"),
        format!("addr add {SWITCH_ADDRESS}/24 dev {BRIDGE}"),
        format!("link set {BRIDGE} up"),
    ]
}

/// To be run in a host's new namespace. The MAC address is fixed, so that others still know it after a restart.
pub fn set_up_host(host: u8, switch_namespace: &Path) -> Vec<String> {
    let (port, switch) = (port(host), switch_namespace.display());
    let mac = format!("02:00:0a:cb:00:{host:02x}");
    vec![
        format!("link add eth0 address {mac} type veth peer name {port} netns {switch}"),
        "link set lo up".to_owned(),
        format!("addr add {}/24 dev eth0", address(host)),
        "link set eth0 up".to_owned(),
        format!("route add default via {SWITCH_ADDRESS}"),
    ]
}

/// To be run in the switch.
pub fn plug(host: u8) -> String {
    format!("link set {} master {BRIDGE} up", port(host))
}

/// To be run in the switch. The host keeps its carrier, and its packets are lost.
pub fn unplug(host: u8) -> String {
    format!("link set {} nomaster", port(host))
}
