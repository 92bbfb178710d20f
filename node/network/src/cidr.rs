//! The two families of addresses, and their networks in CIDR notation: what a node's pods and a cluster's services get
//! their addresses from.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// IPv4 is always there, and first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const BOTH: [Family; 2] = [Family::V4, Family::V6];

    pub fn of(address: impl Into<IpAddr>) -> Self {
        match address.into() {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    pub fn has(self, address: impl Into<IpAddr>) -> bool {
        Self::of(address) == self
    }

    /// The length of an address.
    pub fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }

    /// The network of all its addresses.
    pub fn everything(self) -> Cidr {
        Cidr { family: self, network: 0, prefix_len: 0 }
    }

    fn address(self, number: u128) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::from(u32::try_from(number).expect("it has 32 bits")).into(),
            Self::V6 => Ipv6Addr::from(number).into(),
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// As packets have it: 4 bytes or 16.
pub fn octets(address: impl Into<IpAddr>) -> Vec<u8> {
    match address.into() {
        IpAddr::V4(it) => it.octets().to_vec(),
        IpAddr::V6(it) => it.octets().to_vec(),
    }
}

/// For what only IPv4 has.
pub fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(it) => Some(it),
        IpAddr::V6(_) => None,
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(it) => u32::from(it).into(),
        IpAddr::V6(it) => it.into(),
    }
}

/// A network; the bits behind the prefix are zero. It holds no address of the other family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    family: Family,
    network: u128,
    prefix_len: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an {family} network: {why}")]
pub struct CidrError {
    pub text: String,
    /// The one that was asked for, or that the text looks like.
    pub family: Family,
    pub why: &'static str,
}

impl Cidr {
    /// The network of an address; `None` if there are no so long prefixes.
    pub fn new(address: impl Into<IpAddr>, prefix_len: u8) -> Option<Self> {
        let address = address.into();
        let mut out = Cidr { family: Family::of(address), network: number(address), prefix_len };
        (prefix_len <= out.family.bits()).then(|| {
            out.network &= !out.last_index();
            out
        })
    }

    /// The network of this address alone.
    pub fn single(address: impl Into<IpAddr>) -> Self {
        let address = address.into();
        let family = Family::of(address);
        Cidr { family, network: number(address), prefix_len: family.bits() }
    }

    /// As `parse`, where only one family will do.
    pub fn parse_of(family: Family, text: &str) -> Result<Self, CidrError> {
        let wrong = |why| CidrError { text: text.to_owned(), family, why };
        let (address, len) =
            text.split_once('/').ok_or_else(|| wrong("it has no `/` with the prefix's length"))?;
        let address = address.parse::<IpAddr>().ok().filter(|it| family.has(*it));
        let address = address.ok_or_else(|| wrong("the part before `/` is no such address"))?;
        let prefix_len: u8 = len.parse().map_err(|_| wrong("the prefix's length is no number"))?;
        Cidr::new(address, prefix_len).ok_or_else(|| wrong("the prefix is longer than an address"))
    }

    pub fn family(self) -> Family {
        self.family
    }

    pub fn prefix_len(self) -> u8 {
        self.prefix_len
    }

    pub fn first_address(self) -> IpAddr {
        self.family.address(self.network)
    }

    /// `first_address` of an IPv4 network; panics for one of IPv6.
    pub fn network(self) -> Ipv4Addr {
        ipv4(self.first_address()).expect("a network of IPv6 is asked by `first_address`")
    }

    pub fn netmask(self) -> IpAddr {
        self.family.address(self.family.everything().last_index() & !self.last_index())
    }

    /// `netmask` of an IPv4 network; panics for one of IPv6.
    pub fn mask(self) -> Ipv4Addr {
        ipv4(self.netmask()).expect("a network of IPv6 is asked by `netmask`")
    }

    /// All bits behind the prefix.
    fn last_index(self) -> u128 {
        let n_bits = u32::from(self.family.bits() - self.prefix_len);
        u128::MAX.checked_shr(128 - n_bits).unwrap_or(0)
    }

    /// How many addresses are in it, network and broadcast among them; `u64::MAX` stands for more as well.
    pub fn len(self) -> u64 {
        u64::try_from(self.last_index()).unwrap_or(u64::MAX).saturating_add(1)
    }

    pub fn is_empty(self) -> bool {
        false // A network has at least its own address.
    }

    pub fn contains(self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.family.has(address) && number(address) & !self.last_index() == self.network
    }

    pub fn overlaps(self, other: Cidr) -> bool {
        self.contains(other.first_address()) || other.contains(self.first_address())
    }

    /// The `index`th address; `None` behind the end.
    pub fn address_at(self, index: u32) -> Option<IpAddr> {
        let index = u128::from(index);
        (index <= self.last_index()).then(|| self.family.address(self.network + index))
    }

    /// `address_at` of an IPv4 network; `None` for one of IPv6.
    pub fn nth(self, index: u32) -> Option<Ipv4Addr> {
        self.address_at(index).and_then(ipv4)
    }

    /// Where an address of this network is in it, if `address_at` reaches so far.
    pub fn index_of(self, address: impl Into<IpAddr>) -> Option<u32> {
        let address = Some(address.into()).filter(|it| self.contains(*it))?;
        u32::try_from(number(address) - self.network).ok()
    }
}

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Self, CidrError> {
        Self::parse_of(if text.contains(':') { Family::V6 } else { Family::V4 }, text)
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first_address(), self.prefix_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn networks_are_read_and_know_their_addresses() {
        let pods: Cidr = "10.244.3.7/24".parse().unwrap();
        assert_eq!(pods.to_string(), "10.244.3.0/24");
        assert_eq!(
            (pods.address_at(1), pods.netmask()),
            (Some(ip("10.244.3.1")), ip("255.255.255.0"))
        );
        assert_eq!((pods.address_at(255).is_some(), pods.address_at(256)), (true, None));
        assert_eq!(pods.index_of(Ipv4Addr::new(10, 244, 3, 9)), Some(9));
        assert!(!pods.contains(Ipv4Addr::new(10, 244, 4, 0)));
        let all: Cidr = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains(Ipv4Addr::BROADCAST) && all.overlaps(pods) && pods.overlaps(all));
        assert!(!pods.overlaps("10.244.4.0/24".parse().unwrap()));
        assert_eq!(all.len(), 1 << 32);
    }

    #[test]
    fn those_of_ipv6_too_and_no_network_holds_the_other_family() {
        let pods: Cidr = "fd00:10:244:3::7/64".parse().unwrap();
        assert_eq!((pods.to_string().as_str(), pods.family()), ("fd00:10:244:3::/64", Family::V6));
        assert_eq!(pods.netmask(), ip("ffff:ffff:ffff:ffff::"));
        assert_eq!(pods.address_at(258), Some(ip("fd00:10:244:3::102")));
        assert_eq!(pods.index_of(ip("fd00:10:244:3::102")), Some(258));
        assert_eq!(pods.index_of(ip("fd00:10:244:3:1::")), None);
        let [all4, all6] = Family::BOTH.map(Family::everything);
        assert_eq!((all6.to_string().as_str(), all6.len()), ("::/0", u64::MAX));
        assert!(all6.overlaps(pods) && !all4.overlaps(all6) && !all6.contains(ip("0.0.0.1")));
        let one = Cidr::single(ip("::1"));
        assert_eq!((one.len(), one.address_at(1), one.prefix_len()), (1, None, 128));
    }

    #[test]
    fn what_is_no_network_is_refused_with_the_reason() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "fd00::/64", "10.0.0.0/x", "10.0.0/8"] {
            let error = Cidr::parse_of(Family::V4, text).unwrap_err();
            assert!(error.to_string().starts_with(&format!("`{text}` is not an IPv4 network")));
        }
        for text in ["fd00::", "fd00::/129", "fd00:::/64"] {
            let error = text.parse::<Cidr>().unwrap_err();
            assert!(error.to_string().starts_with(&format!("`{text}` is not an IPv6 network")));
        }
    }
}
