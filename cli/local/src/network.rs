//! A cluster's network: the switch between its nodes, and the uplink through pasta.
//!
//! pasta turns packets into ordinary sockets of the machine, so no link, route or firewall rule is added to it.
//! The keeper carries the published ports, with sockets that the switch creates for it.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::time::Duration;

use anyhow::Context;
use kactor_lan::{BRIDGE, SWITCH_ADDRESS};
use nix::sched::CloneFlags;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socket_with,
    sockopt,
};
use rustix::process::{Signal, kill_current_process_group, set_parent_process_death_signal};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

use crate::cluster::{LocalCluster, LocalNode, NodeState};
use crate::proxy::{LoopbackProxy, RELAY_ADDRESS};
use crate::spec::PublishedPort;
use crate::{process, user_namespace};

pub const UPLINK: &str = "uplink";
const UPLINK_ADDRESS: &str = "10.203.1.2";
const UPLINK_GATEWAY: &str = "10.203.1.1";
/// An address of the switch, at which the keeper passes queries on to the machine's name servers.
const DNS_FORWARDER: &str = "10.203.1.53";
pub const DNS_PORT: u16 = 53;
/// The port of the switch on which nodes reach the registry.
pub const REGISTRY_PORT: u16 = 5000;
const SOCKET_RETRY_DELAY: Duration = Duration::from_millis(100);

fn ip(commands: &[String]) -> anyhow::Result<()> {
    process::run(process::program("ip").args(["-batch", "-"]), &(commands.join("\n") + "\n"))
        .context("failed to configure the cluster's network with `ip`")
}

/// Holds the cluster's user and network namespace until the keeper closes its stdin, which is a socket.
///
/// Through it, the keeper gets the sockets of the registry, of DNS and of proxies, and then new TCP sockets. The switch
/// keeps the socket's buffer full, so the keeper needs no request.
pub fn switch_main(cluster: &LocalCluster) -> anyhow::Result<()> {
    let _lock = process::report_start(set_up_switch(cluster))?;
    let new_socket =
        || socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::NONBLOCK, None);
    loop {
        match new_socket().and_then(send_socket) {
            Ok(()) => {}
            // The keeper was killed, and its process group still has pasta: AppArmor clears the parent-death signal.
            Err(Errno::PIPE | Errno::CONNRESET) => {
                return Ok(kill_current_process_group(Signal::KILL)?);
            }
            // The machine lacks memory or descriptors, which must not end the cluster's network.
            Err(_) => std::thread::sleep(SOCKET_RETRY_DELAY),
        }
    }
}

fn set_up_switch(cluster: &LocalCluster) -> anyhow::Result<File> {
    user_namespace::become_root()?;
    kactor_lan::enter_new_switch(ip)?;
    // A published port's connections come from the switch's loopback.
    for setting in ["ip_forward".to_owned(), format!("conf/{BRIDGE}/route_localnet")] {
        fs::write(format!("/proc/sys/net/ipv4/{setting}"), "1")
            .with_context(|| format!("failed to set {setting} in the cluster's network"))?;
    }
    ip(&[
        format!("addr add {DNS_FORWARDER}/32 dev lo"),
        format!("addr add {RELAY_ADDRESS}/32 dev lo"),
    ])?;
    send_socket(TcpListener::bind((SWITCH_ADDRESS, REGISTRY_PORT))?.into())?;
    send_socket(UdpSocket::bind((DNS_FORWARDER, DNS_PORT))?.into())?;
    send_socket(TcpListener::bind((DNS_FORWARDER, DNS_PORT))?.into())?;
    for proxy in LoopbackProxy::of_environment() {
        send_socket(TcpListener::bind((RELAY_ADDRESS, proxy.port))?.into())?;
    }
    // The smallest buffer holds a few sockets. Those in transit count against the user's limit of open files.
    sockopt::set_socket_send_buffer_size(io::stdin(), 0)?;
    // pasta drops most capabilities, and can then open only the namespaces of a process that has no others.
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    process::hold_lock(&cluster.switch_lock())
}

fn send_socket(socket: OwnedFd) -> rustix::io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let fds = [socket.as_fd()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&fds)));
    sendmsg(io::stdin(), &[IoSlice::new(b"s")], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Returns the next socket from the switch, whose namespace an ordinary user's keeper could not leave again.
pub fn receive_socket(switch: impl AsFd) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(switch, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let socket = control.drain().find_map(|it| match it {
        RecvAncillaryMessage::ScmRights(mut fds) => fds.next(),
        _ => None,
    });
    socket.ok_or_else(|| io::Error::other("the switch has sent no socket"))
}

/// Becomes pasta.
pub fn uplink_main(cluster: &LocalCluster) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let switch = cluster.switch()?;
    let open = |name| File::open(switch.proc_path(name)).context("failed to open a namespace");
    // Debian 12's AppArmor profile lets pasta open only its own entries in /proc, so it inherits the namespaces. They
    // take the place of the standard streams, because newer versions close all other descriptors.
    let mut pasta = process::program("pasta");
    pasta.stdin(open("ns/net")?).args(["--netns", "/proc/self/fd/0"]);
    match nix::unistd::geteuid().is_root() {
        true => pasta.args(["--runas", "0:0"]),
        false => pasta.stdout(open("ns/user")?).args(["--userns", "/proc/self/fd/1"]),
    };
    pasta.args(["--foreground", "--quiet", "--config-net", "--ipv4-only", "--no-netns-quit"]);
    // With everything given, pasta copies nothing from the machine's default route, and works without one.
    pasta.args(["-i", "lo", "-I", UPLINK, "-M", "02:00:0a:cb:01:01", "-n", "24"]);
    pasta.args(["-a", UPLINK_ADDRESS, "-g", UPLINK_GATEWAY]);
    // Pods must not reach what listens on the machine's loopback.
    pasta.args(["--no-map-gw", "-T", "none", "-U", "none"]);
    pasta.args(["-t", "none", "-u", "none"]);
    Err(pasta.exec()).context("failed to run pasta")
}

/// Moves this process from the switch into a new network namespace for the node.
pub fn enter_new_node_namespace(node: LocalNode<'_>) -> anyhow::Result<()> {
    kactor_lan::enter_new_host(node.number, &node.cluster.switch()?.proc_path("ns/net"), ip)
}

/// Plugs in the nodes that are not cut off, and leads the published ports to the first of them.
pub fn rewire(cluster: &LocalCluster) -> anyhow::Result<()> {
    cluster.switch()?.enter(CloneFlags::CLONE_NEWNET)?;
    let read_states = || cluster.nodes().map(|it| it.state()).collect::<anyhow::Result<Vec<_>>>();
    loop {
        let states = read_states()?;
        let result = wire(cluster, &states);
        // A node that stops meanwhile takes its link with it. The cluster is locked, so none can come back.
        if read_states()? == states {
            return result;
        }
    }
}

fn wire(cluster: &LocalCluster, states: &[NodeState]) -> anyhow::Result<()> {
    let (mut commands, mut connected) = (Vec::new(), Vec::new());
    for (node, state) in cluster.nodes().zip(states) {
        match state {
            NodeState::On => {
                commands.push(kactor_lan::plug(node.number));
                connected.push(kactor_lan::address(node.number));
            }
            NodeState::CutOff => commands.push(kactor_lan::unplug(node.number)),
            NodeState::Off => {}
        }
    }
    ip(&commands)?;
    let rules = rules(&cluster.spec.forwarded_ports(), &connected);
    process::run(process::program("nft").args(["-f", "-"]), &rules)
        .context("failed to configure the cluster's network with `nft`")
}

/// The keeper connects to the published port's number on the switch's loopback. In a cluster that 0.3 has started, pasta
/// does so, or connects to the uplink's address, depending on its version.
fn rules(ports: &[PublishedPort], nodes: &[Ipv4Addr]) -> String {
    let forward = |it: &PublishedPort| {
        let address = match it.only_node {
            Some(number) => Some(kactor_lan::address(number)).filter(|it| nodes.contains(it))?,
            None => *nodes.first()?,
        };
        Some(format!("tcp dport {} dnat to {address}:{};", it.host, it.node))
    };
    let published: String = ports.iter().filter_map(forward).collect();
    format!(
        "table ip kactor_local
        delete table ip kactor_local
        table ip kactor_local {{
            chain published {{ {published} }}
            chain prerouting {{ type nat hook prerouting priority -100; iifname {UPLINK} jump published; }}
            chain output {{
                type nat hook output priority -100; ip daddr {{ 127.0.0.1, {UPLINK_ADDRESS} }} jump published;
            }}
            chain postrouting {{
                type nat hook postrouting priority 100; oifname {UPLINK} masquerade; ct status dnat masquerade;
            }}
        }}\n"
    )
}

/// Returns a node's resolv.conf, which has the machine's search domains and options.
pub fn resolv_conf(of_machine: &str) -> String {
    let is_kept =
        |it: &&str| matches!(it.split_whitespace().next(), Some("search" | "domain" | "options"));
    let others = of_machine.lines().filter(is_kept).map(|it| format!("{it}\n"));
    format!("nameserver {DNS_FORWARDER}\n{}", String::from_iter(others))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_ask_the_keeper_with_the_machines_options() {
        let machine = "# a\nnameserver 127.0.0.53\nsearch lan\noptions edns0";
        assert_eq!(resolv_conf(machine), "nameserver 10.203.1.53\nsearch lan\noptions edns0\n");
    }
}
