//! Creates the network namespaces of hosts that run on one machine, and the network between them.
//!
//! One namespace, the *switch*, has a bridge, and each host's `eth0` is a veth to it. Every such network is isolated, so
//! all have the same addresses. Local clusters and the black-box tests both build theirs from here.

#![forbid(unsafe_code)]

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use nix::sched::{CloneFlags, setns, unshare};

pub const BRIDGE: &str = "hosts";
pub const CIDR: &str = "10.203.0.0/24";
/// The switch's own address, which is the hosts' gateway.
pub const SWITCH_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 203, 0, 254);
pub const HOSTS_MAX: u8 = 32;

const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// Hosts are numbered from 1.
pub fn address(host: u8) -> Ipv4Addr {
    assert!((1..=HOSTS_MAX).contains(&host));
    Ipv4Addr::new(10, 203, 0, host)
}

/// The name of a host's link in the switch.
pub fn port(host: u8) -> String {
    format!("h{host}")
}

/// Runs `ip` with each of these lists of arguments, in the calling thread's namespace.
pub type RunIp = fn(&[String]) -> anyhow::Result<()>;

/// Moves the calling thread into the namespace of a new switch.
pub fn enter_new_switch(ip: RunIp) -> anyhow::Result<()> {
    enter_new_namespace()?;
    ip(&[
        "link set lo up".to_owned(),
        format!("link add {BRIDGE} address 02:00:0a:cb:00:fe type bridge"),
        format!("addr add {SWITCH_ADDRESS}/24 dev {BRIDGE}"),
        format!("link set {BRIDGE} up"),
    ])
}

/// Moves the calling thread from the switch into the namespace of a new host, and plugs that in. The MAC address is
/// fixed, so that others still know it after a restart.
pub fn enter_new_host(host: u8, switch_path: &Path, ip: RunIp) -> anyhow::Result<()> {
    let (port, switch) = (port(host), File::open(OWN_NAMESPACE)?);
    // The kernel removes the link of the previous boot only after a while.
    let _ = ip(&[format!("link del {port}")]);
    enter_new_namespace()?;
    let own = File::open(OWN_NAMESPACE)?;
    let (mac, switch_path) = (format!("02:00:0a:cb:00:{host:02x}"), switch_path.display());
    ip(&[
        format!("link add eth0 address {mac} type veth peer name {port} netns {switch_path}"),
        "link set lo up".to_owned(),
        format!("addr add {}/24 dev eth0", address(host)),
        "link set eth0 up".to_owned(),
        format!("route add default via {SWITCH_ADDRESS}"),
    ])?;
    setns(switch, CloneFlags::CLONE_NEWNET)?;
    ip(&[plug(host)])?;
    Ok(setns(own, CloneFlags::CLONE_NEWNET)?)
}

fn enter_new_namespace() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")
}

/// Arguments for `ip` in the switch.
pub fn plug(host: u8) -> String {
    format!("link set {} master {BRIDGE} up", port(host))
}

/// Arguments for `ip` in the switch. The host keeps its carrier, and its packets are lost.
pub fn unplug(host: u8) -> String {
    format!("link set {} nomaster", port(host))
}
