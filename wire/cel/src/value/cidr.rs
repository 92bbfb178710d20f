//! IP addresses and CIDRs, parsed as strictly as in Kubernetes.

use std::fmt;
use std::net::IpAddr;

use crate::error::EvaluateError;

/// An address and a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrValue {
    pub(crate) ip: IpAddr,
    pub(crate) prefix_len: u8,
}

pub(crate) fn parse_ip(text: &str) -> Result<IpAddr, EvaluateError> {
    let is_ipv4_mapped =
        |it: &IpAddr| matches!(it, IpAddr::V6(it) if it.to_ipv4_mapped().is_some());
    let message = match text.parse::<IpAddr>() {
        Ok(ip) if is_ipv4_mapped(&ip) => {
            format!("IPv4-mapped IPv6 address {text:?} is not allowed")
        }
        Ok(ip) => return Ok(ip),
        Err(_) if text.contains('%') => {
            format!("IP address {text:?} with zone value is not allowed")
        }
        Err(_) => {
            let detail = format!("ParseAddr({text:?}): unable to parse IP");
            format!("IP Address {text:?} parse error during conversion from string: {detail}")
        }
    };
    Err(EvaluateError::Failed(message))
}

impl CidrValue {
    pub(crate) fn parse(text: &str) -> Result<CidrValue, EvaluateError> {
        let error = |detail: &str| {
            let message = "network address parse error during conversion from string";
            EvaluateError::failed(format!("{message}: netip.ParsePrefix({text:?}): {detail}"))
        };
        let (ip, bits) = text.split_once('/').ok_or_else(|| error("no '/'"))?;
        let ip = parse_ip(ip)?;
        let is_number = bits.bytes().all(|it| it.is_ascii_digit());
        let len: Option<u8> =
            bits.parse().ok().filter(|it: &u8| is_number && it.to_string() == bits);
        let len_max = if ip.is_ipv4() { 32 } else { 128 };
        match len {
            Some(len) if len <= len_max => Ok(CidrValue { ip, prefix_len: len }),
            Some(_) => Err(error("prefix length out of range")),
            None => Err(error("bad bits after slash")),
        }
    }

    /// The size of the address in bytes.
    pub(crate) fn size(self) -> u64 {
        if self.ip.is_ipv4() { 4 } else { 16 }
    }

    pub(crate) fn masked(self) -> CidrValue {
        let ip = match self.ip {
            IpAddr::V4(it) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(self.prefix_len)).unwrap_or(0);
                IpAddr::V4((it.to_bits() & mask).into())
            }
            IpAddr::V6(it) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(self.prefix_len)).unwrap_or(0);
                IpAddr::V6((it.to_bits() & mask).into())
            }
        };
        CidrValue { ip, prefix_len: self.prefix_len }
    }

    pub(crate) fn contains(self, ip: IpAddr) -> bool {
        self.ip.is_ipv4() == ip.is_ipv4()
            && CidrValue { ip, prefix_len: self.prefix_len }.masked() == self.masked()
    }

    pub(crate) fn covers(self, other: CidrValue) -> bool {
        self.prefix_len <= other.prefix_len && self.contains(other.ip)
    }
}

impl fmt::Display for CidrValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_len)
    }
}
