//! Links, addresses and routes: the bridge with the node's gateway, and a veth pair per pod.
//!
//! Pods have their address as a network of one, and everything goes through the gateway, so that also traffic between two
//! pods of this host passes its rules: services then work without `br_netfilter`, which a plain host has not
//! loaded. Ports hairpin, because a host that has it loaded translates frames on the bridge, back to where they
//! came from included. Sockets are blocking and answered by the kernel at once; a request that finds its work
//! done succeeds.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::path::Path;

use netlink_packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo};

use self::route::{Route, Way, link};
use crate::cidr::{Cidr, Family, ipv4};
use crate::names::Names;
use crate::netns::{self, NetnsError};

pub mod announced;
mod far_end;
pub mod ipv6;
pub mod remote;
mod route;
pub mod tun;

/// The pod's end of its link.
const POD_LINK: &str = "eth0";

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("no route socket")]
    Socket(#[source] io::Error),
    #[error("{what}")]
    Refused { what: String, source: io::Error },
    #[error("{what}: the kernel's answer cannot be read: {why}")]
    Answer { what: String, why: String },
    #[error(
        "{setting} cannot be set to {value}: pods would not be reached; is /proc/sys writable?"
    )]
    Setting { setting: String, value: &'static str, source: io::Error },
    #[error(
        "the network {wanted} overlaps {address}/{prefix_len}, which link {link} of this host has: choose another with --pod-cidr or --service-cidr"
    )]
    Overlap { wanted: Cidr, address: IpAddr, prefix_len: u8, link: String },
    #[error(
        "the cluster is dual-stack, but this host has IPv6 switched off: set net.ipv6.conf.all.disable_ipv6 to 0, and boot without ipv6.disable=1"
    )]
    NoIpv6,
    #[error("there is no link {name}")]
    NoLink { name: String },
    #[error(transparent)]
    Netns(#[from] NetnsError),
}

/// What the bridge of a node carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    pub gateway: Ipv4Addr,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    pub dns_address: Ipv4Addr,
}

/// Makes the bridge and lets the host forward. The network namespace is the calling thread's.
pub fn set_up_bridge(names: &Names, bridge: &Bridge) -> Result<(), LinkError> {
    let mut route = Route::open()?;
    route.refuse_overlaps(names, &[bridge.pod_cidr, bridge.service_cidr])?;
    let index = make_bridge(&mut route, names, bridge.gateway)?;
    route.add_address(index, bridge.gateway, bridge.pod_cidr.prefix_len())?;
    lead_services(&mut route, index, bridge, bridge.gateway)
}

/// As `set_up_bridge` where plugins connect pods: the bridge has none, but the nameserver and the way to services.
pub fn set_up_services(names: &Names, bridge: &Bridge) -> Result<(), LinkError> {
    let mut route = Route::open()?;
    route.refuse_overlaps(names, &[bridge.service_cidr])?;
    // An earlier start connected pods itself: what led to them would stand in the plugins' way.
    if route.has_address(&names.bridge, bridge.gateway)? {
        route.remove(&names.bridge)?;
    }
    route.remove(&names.tunnel)?;
    remote::forget(names, &mut route)?;
    let index = make_bridge(&mut route, names, bridge.dns_address)?;
    lead_services(&mut route, index, bridge, bridge.dns_address)
}

/// The bridge's index; it is made if it is not there.
fn make_bridge(route: &mut Route, names: &Names, own: Ipv4Addr) -> Result<u32, LinkError> {
    if route.index(&names.bridge)?.is_none() {
        // An address of its own, else it would take, and change to, the lowest of its ports.
        let mut hardware = vec![0x0a, 0x58];
        hardware.extend(own.octets());
        let message = link(vec![
            LinkAttribute::IfName(names.bridge.clone()),
            LinkAttribute::Address(hardware),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]),
        ]);
        route.make_link(message, format!("making bridge {}", names.bridge))?;
    }
    let index = route.need(&names.bridge)?;
    route.up(index, &names.bridge)?;
    Ok(index)
}

fn lead_services(
    route: &mut Route,
    index: u32,
    bridge: &Bridge,
    source: Ipv4Addr,
) -> Result<(), LinkError> {
    route.add_address(index, bridge.dns_address, 32)?;
    // Without it a host that has no default route could not even address a service.
    let to_services = Way::new(bridge.service_cidr, None, Some(source.into()));
    route.add_route(index, &to_services)?;
    set("/proc/sys/net/ipv4/ip_forward", "1")
}

/// Sets a pod's loopback up, which plugins leave to the runtime.
pub fn raise_loopback(netns: &Path) -> Result<(), LinkError> {
    netns::inside(netns, || {
        let mut route = Route::open()?;
        let lo = route.need("lo")?;
        route.up(lo, "lo")
    })?
}

/// Bridged frames pass the host's rules from then on; an error means that the kernel's br_netfilter is not there.
pub fn filter_bridges() -> Result<(), LinkError> {
    set("/proc/sys/net/bridge/bridge-nf-call-iptables", "1")
}

/// Every address of this host in the family but loopback's.
pub fn own_addresses_in(family: Family) -> Result<BTreeSet<IpAddr>, LinkError> {
    let all = Route::open()?.addresses_of(family)?.into_iter().map(|(_, address, _)| address);
    Ok(all.filter(|it| !it.is_loopback()).collect())
}

/// `own_addresses_in` IPv4.
pub fn own_addresses() -> Result<BTreeSet<Ipv4Addr>, LinkError> {
    Ok(own_addresses_in(Family::V4)?.into_iter().filter_map(ipv4).collect())
}

/// Whether packets from `127.0.0.1` may leave by the bridge, which host ports on loopback need. Only behind the rules'
/// guard: the bridge then takes packets for loopback in as well.
pub fn open_loopback(names: &Names, is_open: bool) -> Result<(), LinkError> {
    let path = format!("/proc/sys/net/ipv4/conf/{}/route_localnet", names.bridge);
    set(&path, if is_open { "1" } else { "0" })
}

/// Connects the namespace: afterwards it has each address, a way out through its gateway, and a loopback.
pub fn connect_pod_with(
    names: &Names,
    pod_uid: &str,
    netns: &Path,
    addresses: &[(IpAddr, IpAddr)],
) -> Result<(), LinkError> {
    let mut route = Route::open()?;
    let host_end = names.pod_link(pod_uid);
    let has_addresses = || -> Result<bool, LinkError> {
        let mut route = Route::open()?;
        addresses.iter().try_fold(true, |all, it| Ok(all && route.has_address(POD_LINK, it.0)?))
    };
    if route.index(&host_end)?.is_some() {
        if netns::inside(netns, has_addresses)?? {
            return Ok(());
        }
        route.remove(&host_end)?; // Half made, or of a namespace that is gone.
    }
    let bridge = route.link(&names.bridge)?;
    let bridge = bridge.ok_or_else(|| LinkError::NoLink { name: names.bridge.clone() })?;
    let namespace = netns::open(netns)?;
    let peer = link(vec![
        LinkAttribute::IfName(POD_LINK.to_owned()),
        LinkAttribute::NetNsFd(namespace.as_raw_fd()),
    ]);
    let pair = link(vec![
        LinkAttribute::IfName(host_end.clone()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]),
    ]);
    route.make_link(pair, format!("making link {host_end} into {}", netns.display()))?;
    let index = route.need(&host_end)?;
    route.enslave(index, bridge.index, &host_end)?;
    if has_ipv6(addresses) {
        route.keep_multicast_from(index, &host_end)?;
    }
    netns::inside(netns, || set_up_pod(addresses, &bridge.hardware))?
}

/// `connect_pod_with` one address of IPv4.
pub fn connect_pod(
    names: &Names,
    pod_uid: &str,
    netns: &Path,
    (address, gateway): (Ipv4Addr, Ipv4Addr),
) -> Result<(), LinkError> {
    connect_pod_with(names, pod_uid, netns, &[(address.into(), gateway.into())])
}

fn has_ipv6(addresses: &[(IpAddr, IpAddr)]) -> bool {
    addresses.iter().any(|it| it.0.is_ipv6())
}

/// Inside the pod's namespace.
fn set_up_pod(addresses: &[(IpAddr, IpAddr)], bridge_hardware: &[u8]) -> Result<(), LinkError> {
    // The host forwards between pods through one bridge and tells senders of a shorter way. It is none: answers
    // that took it would miss the translation back.
    for name in ["all", POD_LINK] {
        set(&format!("/proc/sys/net/ipv4/conf/{name}/accept_redirects"), "0")?;
    }
    if has_ipv6(addresses) {
        ipv6::open_pod()?
    } else {
        ipv6::close_pod()?
    }
    let mut route = Route::open()?;
    let lo = route.need("lo")?;
    route.up(lo, "lo")?;
    let index = route.need(POD_LINK)?;
    route.up(index, POD_LINK)?;
    for &(address, gateway) in addresses {
        let family = Family::of(address);
        if family == Family::V6 {
            route.pin_neighbour(index, gateway, bridge_hardware)?;
        }
        route.add_route(index, &Way::new(Cidr::single(gateway), None, None))?;
        route.add_route(index, &Way::new(family.everything(), Some(gateway), None))?;
        // Last: a pod that has its addresses has everything, so a crash in between is seen.
        route.add_address(index, address, family.bits())?;
    }
    Ok(())
}

/// Removes the host's end, and the pod's with it. One that is gone is fine.
pub fn disconnect_pod(names: &Names, pod_uid: &str) -> Result<(), LinkError> {
    Route::open()?.remove(&names.pod_link(pod_uid))
}

/// Removes every link of the instance.
pub fn remove_all(names: &Names) -> Result<(), LinkError> {
    let mut route = Route::open()?;
    for link in route.links()? {
        if names.owns_link(&link.name) {
            route.remove(&link.name)?;
        }
    }
    announced::forget(names, &mut route)?;
    remote::forget(names, &mut route)
}

fn set(path: &str, value: &'static str) -> Result<(), LinkError> {
    // Reading first: in a container /proc/sys is often read-only, and set already.
    if fs::read_to_string(path).is_ok_and(|it| it.trim() == value) {
        return Ok(());
    }
    let setting = path.trim_start_matches("/proc/sys/").replace('/', ".");
    fs::write(path, value).map_err(|source| LinkError::Setting { setting, value, source })
}

#[cfg(test)]
pub(crate) mod tests;
