//! IP families and CIDR networks, as used for pod and Service address ranges.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use ipnet::{IpAdd, IpNet, Ipv4Net, Ipv6Net};

/// An IP family. IPv4 is always enabled and sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub const BOTH: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];

    pub fn of(address: impl Into<IpAddr>) -> Self {
        match address.into() {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    pub fn contains(self, address: impl Into<IpAddr>) -> bool {
        Self::of(address) == self
    }

    /// Returns the address length in bits.
    pub fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }

    /// Returns the network that contains every address of this family.
    pub fn all_addresses(self) -> Cidr {
        Cidr(match self {
            Self::V4 => Ipv4Net::default().into(),
            Self::V6 => Ipv6Net::default().into(),
        })
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// Returns the address in network byte order: 4 or 16 bytes.
pub fn octets(address: impl Into<IpAddr>) -> Vec<u8> {
    match address.into() {
        IpAddr::V4(it) => it.octets().to_vec(),
        IpAddr::V6(it) => it.octets().to_vec(),
    }
}

/// Returns the address if it is IPv4.
pub fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(it) => Some(it),
        IpAddr::V6(_) => None,
    }
}

fn to_u128(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(it) => u32::from(it).into(),
        IpAddr::V6(it) => it.into(),
    }
}

/// An IP network with its host bits cleared. It never contains an address of the other family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr(IpNet);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an {family} network: {reason}")]
pub struct CidrError {
    pub text: String,
    /// The expected family, or the one guessed from the text.
    pub family: IpFamily,
    pub reason: &'static str,
}

impl Cidr {
    /// Returns the network that contains `address`, or `None` if `prefix_len` is too long for its family.
    pub fn new(address: impl Into<IpAddr>, prefix_len: u8) -> Option<Self> {
        IpNet::new(address.into(), prefix_len).ok().map(|it| Self(it.trunc()))
    }

    /// Returns the network that contains only this address (/32 or /128).
    pub fn single(address: impl Into<IpAddr>) -> Self {
        let address: IpAddr = address.into();
        Self(address.into())
    }

    /// Like `parse`, but accepts only networks of `family`. ipnet's parser is not used, because it accepts leading
    /// zeros in an IPv4 address and its error does not give the reason.
    pub fn parse_with_family(family: IpFamily, text: &str) -> Result<Self, CidrError> {
        let invalid = |reason| CidrError { text: text.to_owned(), family, reason };
        let (address, len) =
            text.split_once('/').ok_or_else(|| invalid("missing `/` and prefix length"))?;
        let address = address.parse::<IpAddr>().ok().filter(|it| family.contains(*it));
        let address = address.ok_or_else(|| invalid("invalid address before `/`"))?;
        let prefix_len: u8 = len.parse().map_err(|_| invalid("prefix length is not a number"))?;
        Cidr::new(address, prefix_len).ok_or_else(|| invalid("prefix length is too large"))
    }

    pub fn family(self) -> IpFamily {
        IpFamily::of(self.0.addr())
    }

    pub fn prefix_len(self) -> u8 {
        self.0.prefix_len()
    }

    pub fn first_address(self) -> IpAddr {
        self.0.network()
    }

    pub fn netmask(self) -> IpAddr {
        self.0.netmask()
    }

    /// Returns the index of the last address, which has all host bits set.
    fn last_index(self) -> u128 {
        to_u128(self.0.hostmask())
    }

    /// Returns the number of addresses, including the network and broadcast addresses. Saturates at `u64::MAX`.
    pub fn len(self) -> u64 {
        u64::try_from(self.last_index()).unwrap_or(u64::MAX).saturating_add(1)
    }

    pub fn is_empty(self) -> bool {
        false // A network contains at least one address.
    }

    pub fn contains(self, address: impl Into<IpAddr>) -> bool {
        let address: IpAddr = address.into();
        self.0.contains(&address)
    }

    pub fn overlaps(self, other: Cidr) -> bool {
        self.contains(other.first_address()) || other.contains(self.first_address())
    }

    /// Returns the address at `index`, or `None` if it is out of range.
    pub fn address_at(self, index: u32) -> Option<IpAddr> {
        (u128::from(index) <= self.last_index()).then(|| match self.first_address() {
            IpAddr::V4(first) => first.saturating_add(index).into(),
            IpAddr::V6(first) => first.saturating_add(u128::from(index)).into(),
        })
    }

    /// `address_at` for an IPv4 network. Returns `None` for IPv6.
    pub fn ipv4_address_at(self, index: u32) -> Option<Ipv4Addr> {
        self.address_at(index).and_then(ipv4)
    }

    /// Returns the index of `address`, if it is in this network and the index fits in a `u32`.
    pub fn index_of(self, address: impl Into<IpAddr>) -> Option<u32> {
        let address = Some(address.into()).filter(|it| self.contains(*it))?;
        u32::try_from(to_u128(address) - to_u128(self.first_address())).ok()
    }
}

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Self, CidrError> {
        Self::parse_with_family(if text.contains(':') { IpFamily::V6 } else { IpFamily::V4 }, text)
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn parses_and_indexes_ipv4_networks() {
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
    fn parses_ipv6_networks_and_excludes_other_family() {
        let pods: Cidr = "fd00:10:244:3::7/64".parse().unwrap();
        assert_eq!(
            (pods.to_string().as_str(), pods.family()),
            ("fd00:10:244:3::/64", IpFamily::V6)
        );
        assert_eq!(pods.netmask(), ip("ffff:ffff:ffff:ffff::"));
        assert_eq!(pods.address_at(258), Some(ip("fd00:10:244:3::102")));
        assert_eq!(pods.index_of(ip("fd00:10:244:3::102")), Some(258));
        assert_eq!(pods.index_of(ip("fd00:10:244:3:1::")), None);
        let [all4, all6] = IpFamily::BOTH.map(IpFamily::all_addresses);
        assert_eq!((all6.to_string().as_str(), all6.len()), ("::/0", u64::MAX));
        assert!(all6.overlaps(pods) && !all4.overlaps(all6) && !all6.contains(ip("0.0.0.1")));
        let single_address = Cidr::single(ip("::1"));
        assert_eq!(
            (single_address.len(), single_address.address_at(1), single_address.prefix_len()),
            (1, None, 128)
        );
    }

    #[test]
    fn rejects_invalid_cidr_with_reason() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "fd00::/64", "10.0.0.0/x", "10.0.0/8"] {
            let error = Cidr::parse_with_family(IpFamily::V4, text).unwrap_err();
            assert!(error.to_string().starts_with(&format!("`{text}` is not an IPv4 network")));
        }
        for text in ["fd00::", "fd00::/129", "fd00:::/64"] {
            let error = text.parse::<Cidr>().unwrap_err();
            assert!(error.to_string().starts_with(&format!("`{text}` is not an IPv6 network")));
        }
    }
}
