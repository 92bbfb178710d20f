//! The pool of load balancer addresses, such as `192.0.2.64/28,192.0.2.100-192.0.2.120,2001:db8::100/120`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use crate::node_ipam::{CidrRange, address_from_bits, address_to_bits};

/// IPv4 and IPv6 address ranges, in allocation order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressPool {
    /// The first and last address of each range, which are of the same family.
    ranges: Vec<(IpAddr, IpAddr)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressFamily {
    Ipv4,
    Ipv6,
}

impl AddressFamily {
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }

    /// The name used in `ipFamilies`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "IPv4",
            Self::Ipv6 => "IPv6",
        }
    }
}

impl AddressPool {
    pub fn contains(&self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    pub fn has_family(&self, family: AddressFamily) -> bool {
        self.addresses_of(family).next().is_some()
    }

    /// The pool's IPv4 addresses.
    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.addresses_of(AddressFamily::Ipv4).filter_map(|it| match it {
            IpAddr::V4(it) => Some(it),
            IpAddr::V6(_) => None,
        })
    }

    /// The addresses of one family. For IPv6, there may be too many to iterate over.
    pub fn addresses_of(&self, family: AddressFamily) -> impl Iterator<Item = IpAddr> + '_ {
        let ranges = self.ranges.iter().filter(move |it| AddressFamily::of(it.0) == family);
        ranges.flat_map(|(first, last)| {
            (address_to_bits(*first)..=address_to_bits(*last))
                .map(|it| address_from_bits(*first, it))
        })
    }

    pub fn overlaps(&self, network: CidrRange) -> bool {
        self.ranges.iter().any(|(first, last)| *first <= network.last() && network.first <= *last)
    }
}

impl FromStr for AddressPool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ranges = text.split(',').map(|it| parse_range(it.trim()));
        Ok(Self { ranges: ranges.collect::<Result<_, _>>()? })
    }
}

fn parse_range(text: &str) -> Result<(IpAddr, IpAddr), String> {
    let address = |it: &str| it.trim().parse::<IpAddr>().ok();
    let range = if text.contains('/') {
        CidrRange::parse(text).map(host_range)
    } else if let Some((first, last)) = text.split_once('-') {
        let bounds = address(first).zip(address(last));
        bounds.filter(|(first, last)| first <= last && first.is_ipv4() == last.is_ipv4())
    } else {
        address(text).map(|it| (it, it))
    };
    range.ok_or_else(|| match text.contains(':') {
        true => format!(
            "{text:?} is neither an IPv6 network such as 2001:db8::100/120 nor a range such as 2001:db8::100-2001:db8::120"
        ),
        false => format!(
            "{text:?} is neither an IPv4 network such as 192.0.2.64/28 nor a range such as 192.0.2.100-192.0.2.120"
        ),
    })
}

/// The usable host range: without the network address and, for IPv4, the broadcast address.
fn host_range(network: CidrRange) -> (IpAddr, IpAddr) {
    let (first, last) = (address_to_bits(network.first), address_to_bits(network.last()));
    let (first, last) = match AddressFamily::of(network.first) {
        _ if last - first < 2 => (first, last),
        AddressFamily::Ipv4 => (first + 1, last - 1),
        AddressFamily::Ipv6 => (first + 1, last),
    };
    (address_from_bits(network.first, first), address_from_bits(network.first, last))
}

impl fmt::Display for AddressPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.ranges.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{first}-{last}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_networks_ranges_and_addresses() {
        for (text, expected) in [
            ("192.0.2.64/30", "192.0.2.65-192.0.2.66"),
            ("192.0.2.64/31", "192.0.2.64-192.0.2.65"),
            ("192.0.2.7/32, 192.0.2.9", "192.0.2.7-192.0.2.7,192.0.2.9-192.0.2.9"),
            ("192.0.2.10 - 192.0.2.12", "192.0.2.10-192.0.2.12"),
            ("fd00::/64", "fd00::1-fd00::ffff:ffff:ffff:ffff"),
            ("fd00::a-fd00::c,fd00::f/128", "fd00::a-fd00::c,fd00::f-fd00::f"),
        ] {
            assert_eq!(text.parse::<AddressPool>().unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "192.0.2.1/24", "192.0.2.9-192.0.2.1", "192.0.2.1-fd00::1", "192.0.2.1,"] {
            assert!(text.parse::<AddressPool>().is_err(), "{text}");
        }
    }

    #[test]
    fn detects_contained_addresses_and_overlaps() {
        let pool: AddressPool = "192.0.2.10-192.0.2.11,fd00::/64,198.51.100.0/30".parse().unwrap();
        assert_eq!(pool.addresses().count(), 4);
        assert!(pool.contains([198, 51, 100, 2]) && !pool.contains([192, 0, 2, 12]));
        let network = |text| CidrRange::parse(text).unwrap();
        assert!(pool.overlaps(network("192.0.2.0/24")) && pool.overlaps(network("0.0.0.0/0")));
        assert!(!pool.overlaps(network("10.96.0.0/16")));
    }
}
