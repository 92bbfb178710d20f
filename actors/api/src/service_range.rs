//! The Service IP range from `--service-cidr`: an IPv4 network, optionally followed by an IPv6 network.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The Service networks. Methods that return one address or a count refer to IPv4, which is always the primary family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceRange {
    base: u32,
    prefix_len: u8,
    ipv6: Option<IpFamilyRange>,
}

/// The network of one IP family. The network address and the IPv4 broadcast address are never allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IpFamilyRange {
    base: IpAddr,
    prefix_len: u8,
}

/// An invalid Service IP range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceRangeError {
    #[error("invalid IPv4 CIDR {text:?}: expected a value such as 10.96.0.0/16")]
    Malformed { text: String },
    #[error(
        "invalid prefix length /{prefix_len}: the IPv4 Service range must be between /12 and /28"
    )]
    Size { prefix_len: u8 },
    #[error("invalid IPv6 CIDR {text:?}: expected a value such as fd00:10:96::/112")]
    MalformedIpv6 { text: String },
    #[error(
        "invalid prefix length /{prefix_len}: the IPv6 Service range must be between /64 and /124"
    )]
    SizeIpv6 { prefix_len: u8 },
}

impl ServiceRange {
    /// Returns the number of allocatable addresses.
    pub fn len(&self) -> u32 {
        (1 << (32 - u32::from(self.prefix_len))) - 2
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the `nth` address, counting from 0 and wrapping around at the end.
    pub fn nth(&self, nth: u32) -> Ipv4Addr {
        Ipv4Addr::from(self.base + 1 + nth % self.len())
    }

    /// Returns the IP of the `kubernetes` Service.
    pub fn first(&self) -> Ipv4Addr {
        self.nth(0)
    }

    /// Returns the cluster DNS IP, by convention the tenth address.
    pub fn dns(&self) -> Ipv4Addr {
        self.nth(9)
    }

    /// Returns how many of the first addresses are reserved for static cluster IPs.
    pub fn static_band(&self) -> u32 {
        self.ipv4().static_band()
    }

    /// Whether the address, of either family, is allocatable.
    pub fn contains(&self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.families().any(|it| it.contains(address))
    }

    pub fn is_dual_stack(&self) -> bool {
        self.ipv6.is_some()
    }

    /// Returns the range of each IP family, IPv4 first.
    pub(crate) fn families(&self) -> impl Iterator<Item = IpFamilyRange> + use<> {
        [self.ipv4()].into_iter().chain(self.ipv6)
    }

    fn ipv4(&self) -> IpFamilyRange {
        IpFamilyRange { base: Ipv4Addr::from(self.base).into(), prefix_len: self.prefix_len }
    }
}

/// Returns the family's name in `ipFamilies`.
pub(crate) fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

impl IpFamilyRange {
    /// Parses a ServiceCIDR network. Returns `None` if it has no allocatable address, or is larger than Kubernetes'
    /// allocator supports.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix_len) = parse_cidr::<IpAddr>(text)?;
        let base = match (address, prefix_len) {
            (IpAddr::V4(it), 1..=30) => {
                Ipv4Addr::from(it.to_bits() & (u32::MAX << (32 - prefix_len))).into()
            }
            (IpAddr::V6(it), 64..=127) => {
                Ipv6Addr::from(it.to_bits() & (u128::MAX << (128 - prefix_len))).into()
            }
            _ => return None,
        };
        Some(Self { base, prefix_len })
    }

    pub fn family(&self) -> &'static str {
        family_of(self.base)
    }

    /// Returns the number of allocatable addresses.
    pub fn size(&self) -> u64 {
        match self.base {
            IpAddr::V4(_) => (1 << (32 - self.prefix_len)) - 2,
            IpAddr::V6(_) => u64::MAX >> (self.prefix_len - 64),
        }
    }

    /// Returns the `nth` address, counting from 0 and wrapping around at the end.
    pub fn nth(&self, nth: u64) -> IpAddr {
        let offset = 1 + nth % self.size();
        match self.base {
            IpAddr::V4(it) => Ipv4Addr::from(it.to_bits() + offset as u32).into(),
            IpAddr::V6(it) => Ipv6Addr::from(it.to_bits() + u128::from(offset)).into(),
        }
    }

    /// Returns how many of the first addresses are reserved for static cluster IPs, including that of the `kubernetes`
    /// Service. As in Kubernetes KEP-3070, this is a sixteenth of the range, at least 16 and at most 256. A range too
    /// small for that reserves only the addresses up to the DNS IP.
    pub fn static_band(&self) -> u32 {
        let band = (self.size() / 16).clamp(16, 256);
        if band < self.size() { band as u32 } else { 10 }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        (self.nth(0)..=self.nth(self.size() - 1)).contains(&address)
    }
}

impl FromStr for ServiceRange {
    type Err = ServiceRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (text, ipv6_text) = text.split_once(',').map_or((text, None), |it| (it.0, Some(it.1)));
        let (address, prefix_len) = parse_cidr::<Ipv4Addr>(text)
            .ok_or_else(|| ServiceRangeError::Malformed { text: text.to_owned() })?;
        if !(12..=28).contains(&prefix_len) {
            return Err(ServiceRangeError::Size { prefix_len });
        }
        let mask = u32::MAX << (32 - u32::from(prefix_len));
        let ipv6 = ipv6_text.map(parse_ipv6_range).transpose()?;
        Ok(Self { base: u32::from(address) & mask, prefix_len, ipv6 })
    }
}

/// Kubernetes' allocator does not support ranges larger than /64.
fn parse_ipv6_range(text: &str) -> Result<IpFamilyRange, ServiceRangeError> {
    let (address, prefix_len) = parse_cidr::<Ipv6Addr>(text)
        .ok_or_else(|| ServiceRangeError::MalformedIpv6 { text: text.to_owned() })?;
    if !(64..=124).contains(&prefix_len) {
        return Err(ServiceRangeError::SizeIpv6 { prefix_len });
    }
    let base = Ipv6Addr::from(address.to_bits() & (u128::MAX << (128 - prefix_len)));
    Ok(IpFamilyRange { base: base.into(), prefix_len })
}

fn parse_cidr<A: FromStr>(text: &str) -> Option<(A, u8)> {
    let (address, len) = text.split_once('/')?;
    address.parse().ok().zip(len.parse().ok())
}

impl fmt::Display for ServiceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.ipv4())?;
        self.ipv6.map_or(Ok(()), |it| write!(f, ",{it}"))
    }
}

impl fmt::Display for IpFamilyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_dns_address() {
        for (text, band) in [("10.96.0.0/28", 10), ("10.96.0.0/24", 16), ("10.96.0.0/16", 256)] {
            let range: ServiceRange = text.parse().unwrap();
            assert_eq!(range.static_band(), band, "{text}");
            assert_eq!(range.dns(), Ipv4Addr::new(10, 96, 0, 10));
            assert!(u32::from(range.dns()) < u32::from(range.nth(band)), "{text}");
        }
    }

    #[test]
    fn never_allocates_network_or_broadcast_address() {
        let range: ServiceRange = "10.96.0.0/28".parse().unwrap();
        assert_eq!(range.first(), Ipv4Addr::new(10, 96, 0, 1));
        assert_eq!((range.len(), range.nth(13)), (14, Ipv4Addr::new(10, 96, 0, 14)));
        assert_eq!(range.nth(14), range.first());
        for (address, inside) in
            [([10, 96, 0, 0], false), ([10, 96, 0, 14], true), ([10, 96, 0, 15], false)]
        {
            assert_eq!(range.contains(Ipv4Addr::from(address)), inside, "{address:?}");
        }
        for text in ["10.96.0.0", "10.96.0.0/8", "10.96.0.0/30", "x/16", "::/64"] {
            assert!(text.parse::<ServiceRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn ipv6_comes_second_and_has_no_broadcast_address() {
        for (network, first, last) in [
            ("fd00::/124", "fd00::1", "fd00::f"),
            ("fd00::/64", "fd00::1", "fd00::ffff:ffff:ffff:ffff"),
        ] {
            let text = format!("10.96.0.0/16,{network}");
            let range: ServiceRange = text.parse().unwrap();
            assert_eq!(range.to_string(), text);
            let ipv6 = range.families().last().unwrap();
            assert_eq!(ipv6.nth(0).to_string(), first);
            assert_eq!(ipv6.nth(ipv6.size() - 1).to_string(), last);
            let contains = |it: &str| range.contains(it.parse::<IpAddr>().unwrap());
            assert!(
                contains(last)
                    && contains("10.96.0.1")
                    && !contains("fd00::")
                    && !contains("fd00:0:0:1::")
            );
        }
        for ipv6_text in ["", "fd00::/63", "fd00::/125", "10.97.0.0/16", "fd00::/112,fd01::/112"] {
            assert!(
                format!("10.96.0.0/16,{ipv6_text}").parse::<ServiceRange>().is_err(),
                "{ipv6_text}"
            );
        }
        assert!("fd00::/112,10.96.0.0/16".parse::<ServiceRange>().is_err());
    }
}
