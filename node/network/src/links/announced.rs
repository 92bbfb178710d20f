//! Load balancers' addresses on the host's own links, and the word to its neighbours that they are here.
//!
//! Such an address is added, as one alone, to the link whose network it lies in: the kernel then answers who asks for it. It carries the
//! instance's label, by which a later run finds it; IPv6 has no labels, so there it is the instance's metric. Neighbours remember who
//! had it before, and the kernel tells them nothing of a new address (`arp_notify` is for links), so a gratuitous ARP request or an
//! unsolicited advertisement goes out by a packet socket.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use nix::sys::socket::{
    AddressFamily as SocketFamily, MsgFlags, SockFlag, SockProtocol, SockType, sendto, socket,
};

use super::LinkError;
use super::remote::addresses_on_links;
use super::route::{Route, address_family};
use crate::cidr::{Cidr, Family, ipv4};
use crate::names::Names;

/// A link's index, and an address on it.
pub type Held = (u32, IpAddr);
/// As `Held`, of IPv4.
pub type Announced = (u32, Ipv4Addr);

/// Makes the host have these addresses and no others of the instance; returns those that it had not. What lies in no network
/// of the host is left out: neighbours would not ask for it.
pub fn hold_addresses(names: &Names, wanted: &BTreeSet<IpAddr>) -> Result<Vec<Held>, LinkError> {
    let mut route = Route::open()?;
    let mut host = addresses_on_links(&mut route, names, Family::V4)?;
    host.extend(addresses_on_links(&mut route, names, Family::V6)?);
    for found in route.labelled(names)? {
        if !wanted.contains(&found.1) {
            route.remove_labelled(names, found)?;
        }
    }
    let mut taken = Vec::new();
    for address in wanted.iter().filter(|it| host.iter().all(|(_, own, _)| own != *it)) {
        let near = host.iter().filter(|(_, own, prefix_len)| {
            Cidr::new(*own, *prefix_len).is_some_and(|it| it.contains(*address))
        });
        if let Some((link, ..)) = near.max_by_key(|(.., prefix_len)| *prefix_len) {
            route.add_labelled(names, (link.index, *address))?;
            taken.push((link.index, *address));
        }
    }
    Ok(taken)
}

/// `hold_addresses` where all are of IPv4.
pub fn hold(names: &Names, wanted: &BTreeSet<Ipv4Addr>) -> Result<Vec<Announced>, LinkError> {
    let taken = hold_addresses(names, &wanted.iter().copied().map(IpAddr::V4).collect())?;
    Ok(taken.into_iter().filter_map(|(link, it)| Some((link, ipv4(it)?))).collect())
}

/// Removes every address that the instance added.
pub(super) fn forget(names: &Names, route: &mut Route) -> Result<(), LinkError> {
    for found in route.labelled(names)? {
        route.remove_labelled(names, found)?;
    }
    Ok(())
}

/// Tells all neighbours on the link that the address is here.
pub fn tell((link, address): (u32, impl Into<IpAddr>)) -> Result<(), LinkError> {
    let address: IpAddr = address.into();
    let what = format!("telling the neighbours of address {address}");
    let refused = |source: io::Error| LinkError::Refused { what: what.clone(), source };
    let all = nix::ifaddrs::getifaddrs().map_err(|it| refused(it.into()))?;
    let mut places = all.filter_map(|it| it.address?.as_link_addr().copied());
    let place = places.find(|it| u32::try_from(it.ifindex()).is_ok_and(|it| it == link));
    let Some((place, hardware)) = place.and_then(|it| Some((it, it.addr()?))) else {
        return Ok(()); // The link is gone, and its addresses with it.
    };
    let protocol = None::<SockProtocol>; // It only sends.
    let socket = socket(SocketFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)
        .map_err(|it| refused(it.into()))?;
    let frame = match address {
        IpAddr::V4(it) => gratuitous(hardware, it),
        IpAddr::V6(it) => unsolicited(hardware, it),
    };
    let sent = sendto(socket.as_raw_fd(), &frame, &place, MsgFlags::empty());
    sent.map(drop).map_err(|it| refused(it.into()))
}

/// An Ethernet frame to all, with an ARP request for the sender's own address (RFC 5227, 3).
fn gratuitous(hardware: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    const TO_ALL: [u8; 6] = [0xff; 6];
    const ARP: [u8; 2] = [0x08, 0x06];
    /// Ethernet, IPv4, their addresses' lengths, a request.
    const REQUEST: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 1];
    let ip = address.octets();
    [&TO_ALL[..], &hardware, &ARP, &REQUEST, &hardware, &ip, &[0; 6], &ip].concat()
}

/// An Ethernet frame to all nodes, with a neighbour advertisement that overrides what they know (RFC 4861, 4.4 and 7.2.6).
fn unsolicited(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    const TO_ALL: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    const ALL_NODES: [u8; 16] = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();
    const IPV6: [u8; 2] = [0x86, 0xdd];
    const ICMP: u8 = 58;
    const LEN: u8 = 32;
    /// The version, the length, and the hop limit that shows that no router was passed.
    const HEADER: [u8; 8] = [0x60, 0, 0, 0, 0, LEN, ICMP, 255];
    /// An advertisement, room for its checksum, and the flag "override".
    const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    const TARGET_HARDWARE: [u8; 2] = [2, 1];
    let ip = address.octets();
    let mut message = [&ADVERTISEMENT[..], &ip, &TARGET_HARDWARE, &hardware].concat();
    let summed = [&ip[..], &ALL_NODES, &[0, LEN, 0, ICMP], &message].concat();
    let words = summed.chunks(2).map(|it| u16::from_be_bytes([it[0], it[1]]));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, is_carried) = sum.overflowing_add(word);
        sum + u16::from(is_carried)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    [&TO_ALL[..], &hardware, &IPV6, &HEADER, &ip, &ALL_NODES, &message].concat()
}

/// What an address of the instance is known by.
fn label(names: &Names, family: Family) -> AddressAttribute {
    match family {
        Family::V4 => AddressAttribute::Label(names.address_label()),
        Family::V6 => AddressAttribute::RoutePriority(names.route_metric),
    }
}

fn message(names: &Names, (link, address): Held) -> AddressMessage {
    let family = Family::of(address);
    let mut message = AddressMessage::default();
    message.header.family = address_family(family);
    message.header.index = link;
    message.header.prefix_len = family.bits();
    message.attributes = vec![
        AddressAttribute::Local(address),
        AddressAttribute::Address(address),
        label(names, family),
    ];
    if family == Family::V6 {
        // Valid for ever and never preferred: else the host's own programs would speak from an address that may move.
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = u32::MAX;
        // The node that had it may not have let go yet, and one that is found doubled would never serve.
        let flags = AddressFlags::Nodad | AddressFlags::Noprefixroute;
        let more = [AddressAttribute::CacheInfo(lifetimes), AddressAttribute::Flags(flags)];
        message.attributes.extend(more);
    }
    message
}

impl Route {
    fn labelled(&mut self, names: &Names) -> Result<Vec<Held>, LinkError> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let answers = self.ask(request, NLM_F_DUMP, "listing addresses".to_owned())?;
        let found = answers.into_iter().filter_map(|it| {
            let RouteNetlinkMessage::NewAddress(found) = it else { return None };
            let address = found.attributes.iter().find_map(|it| match it {
                AddressAttribute::Address(address) => Some(*address),
                _ => None,
            })?;
            let is_ours = found.attributes.contains(&label(names, Family::of(address)));
            is_ours.then_some((found.header.index, address))
        });
        Ok(found.collect())
    }

    fn add_labelled(&mut self, names: &Names, it: Held) -> Result<(), LinkError> {
        let what = format!("adding address {} of a load balancer", Cidr::single(it.1));
        let message = RouteNetlinkMessage::NewAddress(message(names, it));
        self.ask(message, NLM_F_CREATE | NLM_F_REPLACE, what).map(drop)
    }

    fn remove_labelled(&mut self, names: &Names, it: Held) -> Result<(), LinkError> {
        let what = format!("removing address {} of a load balancer", Cidr::single(it.1));
        match self.ask(RouteNetlinkMessage::DelAddress(message(names, it)), 0, what) {
            // Somebody else took it away in between, or its link.
            Err(LinkError::Refused { source, .. })
                if matches!(source.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) =>
            {
                Ok(())
            }
            other => other.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::tests::host;

    #[test]
    fn a_gratuitous_request_asks_for_its_own_sender() {
        let frame = gratuitous([2, 0, 0, 0, 0, 7], Ipv4Addr::new(192, 0, 2, 65));
        let hex: String = frame.iter().map(|it| format!("{it:02x}")).collect();
        assert_eq!(
            hex,
            "ffffffffffff020000000007080600010800060400010200000000\
             07c0000241000000000000c0000241"
        );
    }

    #[test]
    fn only_addresses_of_the_instance_are_taken_away() {
        host(&[Ipv4Addr::new(192, 0, 2, 1)], &[], || {
            let (ours, theirs) = (Names::of("ours"), Names::of("theirs"));
            let mut route = Route::open().unwrap();
            let lo = route.need("lo").unwrap();
            let both = |last: u8| [format!("192.0.2.{last}"), format!("2001:db8::{last}")];
            let both = |last| both(last).map(|it| (lo, it.parse::<IpAddr>().unwrap()));
            for (names, last) in [(&ours, 65), (&theirs, 66)] {
                both(last).into_iter().for_each(|at| route.add_labelled(names, at).unwrap());
                assert_eq!(route.labelled(names).unwrap(), both(last));
            }
            assert!(hold_addresses(&ours, &BTreeSet::new()).unwrap().is_empty());
            assert_eq!(route.labelled(&ours).unwrap(), []);
            assert_eq!(route.labelled(&theirs).unwrap(), both(66));
            assert!(route.has_address("lo", Ipv4Addr::new(192, 0, 2, 1)).unwrap());
        });
    }
}
