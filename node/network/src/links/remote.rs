//! The ways to pods elsewhere, in the kernel: routes through neighbours, and one VXLAN device with its far ends; or,
//! where they are encrypted, routes into one TUN device.
//!
//! Level-triggered: `hold` looks at what is there and changes what differs, so it mends what a link that went down
//! took along, and what an earlier run left. Routes through neighbours carry kactor's protocol number and the
//! instance's metric; everything of the tunnel hangs on its device. Far ends are written, never learned or asked
//! for: no packet of a stranger changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo};

use super::far_end::FarEnd;
use super::route::{Link, Mark, Route, Way, link};
use super::{LinkError, set, tun};
use crate::cidr::{Cidr, Family, ipv4};
use crate::names::Names;
use crate::ways::{HostAddress, Ways, encrypted, tunnel_hardware};

/// The number by which `ip route` shows that a route is kactor's; free in iproute2's rt_protos.
const PROTOCOL: u8 = 107;
/// Where other pod networks have it, so firewalls that know Kubernetes let it through.
pub const TUNNEL_PORT: u16 = 8472;

/// This host's end of the tunnel.
#[derive(Debug, Clone, Copy)]
pub struct TunnelEnd {
    pub pod_cidr: Cidr,
    pub gateway: Ipv4Addr,
    pub gateway6: Option<IpAddr>,
    /// 24 bits, the same on all hosts of a cluster.
    pub network_id: u32,
}

impl TunnelEnd {
    fn gateway_of(&self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => Some(self.gateway.into()),
            Family::V6 => self.gateway6,
        }
    }
}

/// This host's addresses of IPv4, but for the instance's own links and loopback's.
pub fn host_addresses(names: &Names) -> Result<Vec<HostAddress>, LinkError> {
    let all = addresses_on_links(&mut Route::open()?, names, Family::V4)?.into_iter();
    let all = all.filter_map(|(link, address, prefix_len)| {
        Some(HostAddress { link: link.index, address: ipv4(address)?, prefix_len, mtu: link.mtu })
    });
    Ok(all.collect())
}

/// The same of either family, each with its link and the length of its prefix.
pub(super) fn addresses_on_links(
    route: &mut Route,
    names: &Names,
    family: Family,
) -> Result<Vec<(Link, IpAddr, u8)>, LinkError> {
    let links: BTreeMap<u32, Link> = route.links()?.into_iter().map(|it| (it.index, it)).collect();
    let mut out = Vec::new();
    for (index, address, prefix_len) in route.addresses_of(family)? {
        let Some(link) = links.get(&index) else { continue };
        if link.name != "lo" && link.is_up && !names.owns_link(&link.name) {
            out.push((link.clone(), address, prefix_len));
        }
    }
    Ok(out)
}

/// Makes the kernel have these ways; what it has too much goes only if `is_whole`, when all nodes are known.
///
/// One way that the kernel refuses leaves the others alone; the first refusal is returned.
pub fn hold(names: &Names, end: &TunnelEnd, ways: &Ways, is_whole: bool) -> Result<(), LinkError> {
    let mut route = Route::open()?;
    let mut refused = Vec::new();
    let mut wanted = Vec::new();
    if !ways.tunnelled.is_empty() {
        let device = set_up_tunnel(&mut route, names, end, ways.tunnel_mtu)?;
        refused.extend(hold_far_ends(&mut route, device, ways, is_whole)?);
        let through = ways.tunnelled.iter().map(|(to, peer)| {
            let family = to.family();
            let way = Way::new(*to, Some(peer.hop_of(family)), end.gateway_of(family));
            (device, Way { on_link: family == Family::V4, ..way })
        });
        wanted.extend(through);
    } else if is_whole {
        route.remove(&names.tunnel)?;
    }
    wanted.extend(
        ways.direct.iter().map(|(to, it)| (it.link, Way::new(*to, Some(it.via.into()), None))),
    );
    let mark = Mark { protocol: PROTOCOL, metric: names.route_metric };
    refused.extend(hold_routes(&mut route, mark, wanted, is_whole)?);
    refused.into_iter().next().map_or(Ok(()), Err)
}

/// As `hold` for a host that encrypts; ways in clear go at once. Returns all networks that lead into the device.
pub fn hold_encrypted(
    names: &Names,
    end: &TunnelEnd,
    ways: &encrypted::Ways,
    is_whole: bool,
) -> Result<Vec<Cidr>, LinkError> {
    let mut route = Route::open()?;
    let name = &names.encrypted;
    if route.index(name)?.is_none() {
        tun::open(name)?;
    }
    let device = route.link(name)?.ok_or_else(|| LinkError::NoLink { name: name.clone() })?;
    raise(&mut route, &device, end, ways.width.into())?;
    let mark = Mark { protocol: PROTOCOL, metric: names.route_metric };
    let mut networks = ways.networks.clone();
    if !is_whole {
        let earlier = route.routes(mark)?.into_iter().filter(|it| it.0 == device.index);
        networks.extend(earlier.map(|it| it.1.to));
    }
    let into = |to: &Cidr| (device.index, Way::new(*to, None, end.gateway_of(to.family())));
    let refused = hold_routes(&mut route, mark, networks.iter().map(into).collect(), true)?;
    route.remove(&names.tunnel)?;
    refused.into_iter().next().map_or(Ok(Vec::from_iter(networks)), Err)
}

/// Removes the TUN device, and its routes with it. None is fine.
pub fn remove_encrypted(names: &Names) -> Result<(), LinkError> {
    Route::open()?.remove(&names.encrypted)
}

/// Removes the routes of the instance; those of its links went with them.
pub(super) fn forget(names: &Names, route: &mut Route) -> Result<(), LinkError> {
    let mark = Mark { protocol: PROTOCOL, metric: names.route_metric };
    for (index, way) in route.routes(mark)? {
        route.remove_route(index, &way)?;
    }
    Ok(())
}

fn hold_routes(
    route: &mut Route,
    mark: Mark,
    wanted: Vec<(u32, Way)>,
    is_whole: bool,
) -> Result<Vec<LinkError>, LinkError> {
    let found = route.routes(mark)?;
    let wanted = wanted.into_iter().map(|(index, way)| (index, Way { mark: Some(mark), ..way }));
    let wanted: Vec<(u32, Way)> = wanted.collect();
    let mut refused = Vec::new();
    for (index, way) in &wanted {
        if !found.iter().any(|it| it.0 == *index && it.1 == *way) {
            refused.extend(route.add_route(*index, way).err());
        }
    }
    let kept: BTreeSet<Cidr> = wanted.iter().map(|it| it.1.to).collect();
    for (index, way) in found.iter().filter(|it| is_whole && !kept.contains(&it.1.to)) {
        refused.extend(route.remove_route(*index, way).err());
    }
    Ok(refused)
}

/// The device's index. One whose pod network was another is made anew: others write to it by that name.
fn set_up_tunnel(
    route: &mut Route,
    names: &Names,
    end: &TunnelEnd,
    mtu: u32,
) -> Result<u32, LinkError> {
    let hop = ipv4(end.pod_cidr.first_address()).expect("a node's first network is of IPv4");
    let hardware = tunnel_hardware(hop).to_vec();
    let mut found = route.link(&names.tunnel)?;
    if found.as_ref().is_some_and(|it| it.hardware != hardware) {
        route.remove(&names.tunnel)?;
        found = None;
    }
    let found = match found {
        Some(it) => it,
        None => {
            make_tunnel(route, names, end.network_id, hardware)?;
            route
                .link(&names.tunnel)?
                .ok_or_else(|| LinkError::NoLink { name: names.tunnel.clone() })?
        }
    };
    raise(route, &found, end, mtu)?;
    Ok(found.index)
}

/// Makes a device ready to carry pods' packets.
fn raise(route: &mut Route, device: &Link, end: &TunnelEnd, mtu: u32) -> Result<(), LinkError> {
    let Link { index, name, .. } = device;
    if device.mtu != mtu {
        route.set_mtu(*index, mtu, name)?;
    }
    if !device.is_up {
        route.up(*index, name)?;
    }
    if end.gateway6.is_some() {
        set(&format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "0")?;
    }
    // Masquerading takes the device's own address, and answers find back to this node by it.
    for gateway in Family::BOTH.into_iter().filter_map(|it| end.gateway_of(it)) {
        if !route.has_address(name, gateway)? {
            route.add_address(*index, gateway, Family::of(gateway).bits())?;
        }
    }
    Ok(())
}

fn make_tunnel(
    route: &mut Route,
    names: &Names,
    network_id: u32,
    hardware: Vec<u8>,
) -> Result<(), LinkError> {
    let message = link(vec![
        LinkAttribute::IfName(names.tunnel.clone()),
        LinkAttribute::Address(hardware),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Vxlan),
            LinkInfo::Data(InfoData::Vxlan(vec![
                InfoVxlan::Id(network_id),
                InfoVxlan::Port(TUNNEL_PORT),
                InfoVxlan::Learning(false),
            ])),
        ]),
    ]);
    let what = format!("making the VXLAN device {} (needs the kernel's vxlan)", names.tunnel);
    route.make_link(message, what)
}

/// Where each far end is: its hop's hardware address, and that one's host.
fn hold_far_ends(
    route: &mut Route,
    device: u32,
    ways: &Ways,
    is_whole: bool,
) -> Result<Vec<LinkError>, LinkError> {
    let mut wanted = BTreeSet::new();
    for (to, peer) in &ways.tunnelled {
        let hardware = peer.hardware();
        wanted.insert(FarEnd::Hop { address: peer.hop_of(to.family()), hardware });
        wanted.insert(FarEnd::Host { hardware, address: peer.host });
    }
    let found = route.far_ends(device)?;
    let mut refused = Vec::new();
    for it in wanted.difference(&found) {
        refused.extend(route.add_far_end(device, it).err());
    }
    // Replaced ones are gone already: what is asked for is what is still there.
    if is_whole {
        for it in route.far_ends(device)?.difference(&wanted) {
            refused.extend(route.remove_far_end(device, it).err());
        }
    }
    Ok(refused)
}
