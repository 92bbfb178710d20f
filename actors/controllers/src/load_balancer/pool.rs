//! The addresses that a cluster may give to load balancers: `192.0.2.64/28,192.0.2.100-192.0.2.120,2001:db8::100/120`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use crate::node_ipam::{CidrRange, bits, like};

/// Ranges of addresses of both families, in the order in which they are given out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// First and last address of each, of one family.
    ranges: Vec<(IpAddr, IpAddr)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }

    /// As `ipFamilies` has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "IPv4",
            Self::Ipv6 => "IPv6",
        }
    }
}

impl Pool {
    pub fn contains(&self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    pub fn has(&self, family: Family) -> bool {
        self.addresses_of(family).next().is_some()
    }

    /// Those of IPv4.
    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.addresses_of(Family::Ipv4).filter_map(|it| match it {
            IpAddr::V4(it) => Some(it),
            IpAddr::V6(_) => None,
        })
    }

    /// Of IPv6 there may be more than anybody can count.
    pub fn addresses_of(&self, family: Family) -> impl Iterator<Item = IpAddr> + '_ {
        let ranges = self.ranges.iter().filter(move |it| Family::of(it.0) == family);
        ranges.flat_map(|(first, last)| (bits(*first)..=bits(*last)).map(|it| like(*first, it)))
    }

    pub fn overlaps(&self, network: CidrRange) -> bool {
        self.ranges.iter().any(|(first, last)| *first <= network.last() && network.first <= *last)
    }
}

impl FromStr for Pool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ranges = text.split(',').map(|it| range(it.trim()));
        Ok(Self { ranges: ranges.collect::<Result<_, _>>()? })
    }
}

fn range(text: &str) -> Result<(IpAddr, IpAddr), String> {
    let address = |it: &str| it.trim().parse::<IpAddr>().ok();
    let found = if text.contains('/') {
        CidrRange::parse(text).map(of_hosts)
    } else if let Some((first, last)) = text.split_once('-') {
        let ends = address(first).zip(address(last));
        ends.filter(|(first, last)| first <= last && first.is_ipv4() == last.is_ipv4())
    } else {
        address(text).map(|it| (it, it))
    };
    found.ok_or_else(|| match text.contains(':') {
        true => format!(
            "{text:?} is neither an IPv6 network such as 2001:db8::100/120 nor a range such as 2001:db8::100-2001:db8::120"
        ),
        false => format!(
            "{text:?} is neither an IPv4 network such as 192.0.2.64/28 nor a range such as 192.0.2.100-192.0.2.120"
        ),
    })
}

/// Of a network its own address is left out, and of IPv4 that of all its hosts: no host may have them.
fn of_hosts(network: CidrRange) -> (IpAddr, IpAddr) {
    let (first, last) = (bits(network.first), bits(network.last()));
    let (first, last) = match Family::of(network.first) {
        _ if last - first < 2 => (first, last),
        Family::Ipv4 => (first + 1, last - 1),
        Family::Ipv6 => (first + 1, last),
    };
    (like(network.first, first), like(network.first, last))
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.ranges.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{first}-{last}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_ranges_and_single_addresses_are_read() {
        for (text, shown) in [
            ("192.0.2.64/30", "192.0.2.65-192.0.2.66"),
            ("192.0.2.64/31", "192.0.2.64-192.0.2.65"),
            ("192.0.2.7/32, 192.0.2.9", "192.0.2.7-192.0.2.7,192.0.2.9-192.0.2.9"),
            ("192.0.2.10 - 192.0.2.12", "192.0.2.10-192.0.2.12"),
            ("fd00::/64", "fd00::1-fd00::ffff:ffff:ffff:ffff"),
            ("fd00::a-fd00::c,fd00::f/128", "fd00::a-fd00::c,fd00::f-fd00::f"),
        ] {
            assert_eq!(text.parse::<Pool>().unwrap().to_string(), shown, "{text}");
        }
        for text in ["", "192.0.2.1/24", "192.0.2.9-192.0.2.1", "192.0.2.1-fd00::1", "192.0.2.1,"] {
            assert!(text.parse::<Pool>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_pool_knows_its_addresses_and_neighbours() {
        let pool: Pool = "192.0.2.10-192.0.2.11,fd00::/64,198.51.100.0/30".parse().unwrap();
        assert_eq!(pool.addresses().count(), 4);
        assert!(pool.contains([198, 51, 100, 2]) && !pool.contains([192, 0, 2, 12]));
        let network = |text| CidrRange::parse(text).unwrap();
        assert!(pool.overlaps(network("192.0.2.0/24")) && pool.overlaps(network("0.0.0.0/0")));
        assert!(!pool.overlaps(network("10.96.0.0/16")));
    }
}
