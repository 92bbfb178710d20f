//! The addresses that Services may have, as `--service-cidr` names them: an IPv4 network, and perhaps an IPv6 one behind it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The networks of Services. What gives one address or a count speaks of IPv4, which every cluster has first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceRange {
    base: u32,
    prefix_len: u8,
    ipv6: Option<FamilyRange>,
}

/// The network of one family. Its first address is never given to a Service, nor the last one of IPv4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FamilyRange {
    base: IpAddr,
    prefix_len: u8,
}

/// Why a text is no range for Services.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceRangeError {
    #[error("{text:?} is no IPv4 network; write it as 10.96.0.0/16")]
    Malformed { text: String },
    #[error("/{prefix_len} is not between /12 and /28: too few Services, or more than are indexed")]
    Size { prefix_len: u8 },
    #[error("{text:?} is no IPv6 network; write it as fd00:10:96::/112")]
    MalformedIpv6 { text: String },
    #[error("/{prefix_len} is not between /64 and /124, as an IPv6 network of Services must be")]
    SizeIpv6 { prefix_len: u8 },
}

impl ServiceRange {
    /// How many addresses may be given out.
    pub fn len(&self) -> u32 {
        (1 << (32 - u32::from(self.prefix_len))) - 2
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The `nth` address, from 0; it wraps around at the end.
    pub fn nth(&self, nth: u32) -> Ipv4Addr {
        Ipv4Addr::from(self.base + 1 + nth % self.len())
    }

    /// The API's own address.
    pub fn first(&self) -> Ipv4Addr {
        self.nth(0)
    }

    /// Where the cluster's nameserver answers: the tenth address, as everywhere.
    pub fn dns(&self) -> Ipv4Addr {
        self.nth(9)
    }

    /// How many of the first addresses are kept for Services that name theirs.
    pub fn static_band(&self) -> u32 {
        self.ipv4().static_band()
    }

    /// Whether a Service may have this address, of whichever family.
    pub fn contains(&self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.families().any(|it| it.contains(address))
    }

    pub fn is_dual_stack(&self) -> bool {
        self.ipv6.is_some()
    }

    /// IPv4 first.
    pub(crate) fn families(&self) -> impl Iterator<Item = FamilyRange> + use<> {
        [self.ipv4()].into_iter().chain(self.ipv6)
    }

    fn ipv4(&self) -> FamilyRange {
        FamilyRange { base: Ipv4Addr::from(self.base).into(), prefix_len: self.prefix_len }
    }
}

/// As `ipFamilies` names it.
pub(crate) fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

impl FamilyRange {
    pub fn family(&self) -> &'static str {
        family_of(self.base)
    }

    /// How many addresses may be given out.
    pub fn size(&self) -> u64 {
        match self.base {
            IpAddr::V4(_) => (1 << (32 - self.prefix_len)) - 2,
            IpAddr::V6(_) => u64::MAX >> (self.prefix_len - 64),
        }
    }

    /// The `nth` address, from 0; it wraps around at the end.
    pub fn nth(&self, nth: u64) -> IpAddr {
        let step = 1 + nth % self.size();
        match self.base {
            IpAddr::V4(it) => Ipv4Addr::from(it.to_bits() + step as u32).into(),
            IpAddr::V6(it) => Ipv6Addr::from(it.to_bits() + u128::from(step)).into(),
        }
    }

    /// How many of the first addresses are kept for Services that name theirs, the API's own included (Kubernetes
    /// KEP-3070: a sixteenth, at least 16 and at most 256; the smallest ranges keep the API's and the nameserver's).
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
        let (text, second) = text.split_once(',').map_or((text, None), |it| (it.0, Some(it.1)));
        let (address, prefix_len) = network::<Ipv4Addr>(text)
            .ok_or_else(|| ServiceRangeError::Malformed { text: text.to_owned() })?;
        if !(12..=28).contains(&prefix_len) {
            return Err(ServiceRangeError::Size { prefix_len });
        }
        let mask = u32::MAX << (32 - u32::from(prefix_len));
        let ipv6 = second.map(ipv6_range).transpose()?;
        Ok(Self { base: u32::from(address) & mask, prefix_len, ipv6 })
    }
}

/// Kubernetes' allocator takes none that is larger than a /64.
fn ipv6_range(text: &str) -> Result<FamilyRange, ServiceRangeError> {
    let (address, prefix_len) = network::<Ipv6Addr>(text)
        .ok_or_else(|| ServiceRangeError::MalformedIpv6 { text: text.to_owned() })?;
    if !(64..=124).contains(&prefix_len) {
        return Err(ServiceRangeError::SizeIpv6 { prefix_len });
    }
    let base = Ipv6Addr::from(address.to_bits() & (u128::MAX << (128 - prefix_len)));
    Ok(FamilyRange { base: base.into(), prefix_len })
}

fn network<A: FromStr>(text: &str) -> Option<(A, u8)> {
    let (address, len) = text.split_once('/')?;
    address.parse().ok().zip(len.parse().ok())
}

impl fmt::Display for ServiceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.ipv4())?;
        self.ipv6.map_or(Ok(()), |it| write!(f, ",{it}"))
    }
}

impl fmt::Display for FamilyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nameservers_address_is_kept_for_it() {
        for (text, band) in [("10.96.0.0/28", 10), ("10.96.0.0/24", 16), ("10.96.0.0/16", 256)] {
            let range: ServiceRange = text.parse().unwrap();
            assert_eq!(range.static_band(), band, "{text}");
            assert_eq!(range.dns(), Ipv4Addr::new(10, 96, 0, 10));
            assert!(u32::from(range.dns()) < u32::from(range.nth(band)), "{text}");
        }
    }

    #[test]
    fn the_ends_of_the_range_are_never_given_out() {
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
            let six = range.families().last().unwrap();
            assert_eq!(six.nth(0).to_string(), first);
            assert_eq!(six.nth(six.size() - 1).to_string(), last);
            let has = |it: &str| range.contains(it.parse::<IpAddr>().unwrap());
            assert!(has(last) && has("10.96.0.1") && !has("fd00::") && !has("fd00:0:0:1::"));
        }
        for second in ["", "fd00::/63", "fd00::/125", "10.97.0.0/16", "fd00::/112,fd01::/112"] {
            assert!(format!("10.96.0.0/16,{second}").parse::<ServiceRange>().is_err(), "{second}");
        }
        assert!("fd00::/112,10.96.0.0/16".parse::<ServiceRange>().is_err());
    }
}
