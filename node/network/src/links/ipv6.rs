//! What IPv6 needs of links beyond addresses and routes: leave to forward, and no way between pods but through the host.
//!
//! Policies stand where the host forwards. By link-local addresses and multicast pods of one bridge would reach each other
//! past them, so pods have none of the first, and the bridge passes none of theirs on. Without a link-local address the
//! kernel cannot ask whether a neighbour is still there; so the gateway's hardware address is written, not asked for.

use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::link::{
    InfoBridgePort, InfoPortData, InfoPortKind, LinkAttribute, LinkInfo,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::route::{Route, Way, link};
use super::{LinkError, POD_LINK, set};
use crate::cidr::Cidr;
use crate::names::Names;

/// By which the bridge asks for pods. The one that the kernel makes serves only a second after the first pod came.
const BRIDGE_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Behind `set_up_bridge`: the bridge has `gateway` in `pod_cidr` and leads to services, and the host forwards.
pub fn set_up_bridge(
    names: &Names,
    gateway: IpAddr,
    pod_cidr: Cidr,
    service_cidr: Cidr,
) -> Result<(), LinkError> {
    let (mut route, index) = open_bridge(names, &[pod_cidr, service_cidr])?;
    route.add_address(index, BRIDGE_LINK_LOCAL, 64)?;
    route.add_address(index, gateway, pod_cidr.prefix_len())?;
    route.add_route(index, &Way::new(service_cidr, None, Some(gateway)))?;
    forward(names, &mut route)
}

/// The same behind `set_up_services`, where plugins connect pods.
pub fn set_up_services(names: &Names, service_cidr: Cidr) -> Result<(), LinkError> {
    let (mut route, index) = open_bridge(names, &[service_cidr])?;
    route.add_route(index, &Way::new(service_cidr, None, None))?;
    // As `filter_bridges`, which says when the kernel has no such setting.
    let filter = "/proc/sys/net/bridge/bridge-nf-call-ip6tables";
    if Path::new(filter).exists() {
        set(filter, "1")?;
    }
    forward(names, &mut route)
}

fn open_bridge(names: &Names, networks: &[Cidr]) -> Result<(Route, u32), LinkError> {
    // What the host sends to itself passes loopback, so without that it has no IPv6.
    if !is("lo", "disable_ipv6", "0") {
        return Err(LinkError::NoIpv6);
    }
    let mut route = Route::open()?;
    route.refuse_overlaps(names, networks)?;
    set(&setting(&names.bridge, "accept_ra"), "0")?; // No pod is the host's router.
    set(&setting(&names.bridge, "disable_ipv6"), "0")?;
    let index = route.need(&names.bridge)?;
    Ok((route, index))
}

/// A link that forwards drops the routes that routers advertised and hears of no others, unless its `accept_ra` is 2
/// (the kernel's ip-sysctl.rst). So those that listen now get that first.
fn forward(names: &Names, route: &mut Route) -> Result<(), LinkError> {
    if is("all", "forwarding", "1") {
        return Ok(());
    }
    for link in route.links()?.iter().filter(|it| it.name != "lo" && !names.owns_link(&it.name)) {
        if is(&link.name, "accept_ra", "1") && is(&link.name, "forwarding", "0") {
            set(&setting(&link.name, "accept_ra"), "2")?;
        }
    }
    set(&setting("all", "forwarding"), "1")
}

/// Inside the pod's namespace, while its link is down.
pub(super) fn open_pod() -> Result<(), LinkError> {
    const NO_LINK_LOCAL: &str = "1"; // IN6_ADDR_GEN_MODE_NONE
    let all = [
        ("accept_ra", "0"),
        ("accept_redirects", "0"),
        ("addr_gen_mode", NO_LINK_LOCAL),
        ("disable_ipv6", "0"),
    ];
    all.into_iter().try_for_each(|(name, value)| set(&setting(POD_LINK, name), value))
}

/// As `open_pod`, for a pod of IPv4 alone. A kernel may have no IPv6.
pub(super) fn close_pod() -> Result<(), LinkError> {
    let path = setting(POD_LINK, "disable_ipv6");
    if Path::new(&path).exists() { set(&path, "1") } else { Ok(()) }
}

fn setting(link: &str, name: &str) -> String {
    format!("/proc/sys/net/ipv6/conf/{link}/{name}")
}

fn is(link: &str, name: &str, value: &str) -> bool {
    fs::read_to_string(setting(link, name)).is_ok_and(|it| it.trim() == value)
}

impl Route {
    /// The port gets no multicast of other ports; the bridge's own, by which it finds the pod, still comes.
    pub(super) fn keep_multicast_from(&mut self, index: u32, name: &str) -> Result<(), LinkError> {
        let port = InfoPortData::BridgePort(vec![InfoBridgePort::MulticastFlood(false)]);
        let mut message = link(vec![LinkAttribute::LinkInfo(vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(port),
        ])]);
        message.header.index = index;
        let what = format!("keeping other pods' multicast from {name}");
        self.ask(RouteNetlinkMessage::NewLink(message), 0, what).map(drop)
    }

    pub(super) fn pin_neighbour(
        &mut self,
        index: u32,
        address: IpAddr,
        hardware: &[u8],
    ) -> Result<(), LinkError> {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Inet6;
        message.header.ifindex = index;
        message.header.state = NeighbourState::Permanent;
        message.attributes = vec![
            NeighbourAttribute::Destination(address.into()),
            NeighbourAttribute::LinkLayerAddress(hardware.to_vec()),
        ];
        let what = format!("saying where the gateway {address} is");
        self.ask(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE, what)
            .map(drop)
    }
}
