//! Addresses that are taken though other programs read them in another way: what a client is warned of.
//!
//! Wording follows apimachinery's `GetWarningsForIP` and `GetWarningsForCIDR`. What is no address at all is
//! validation's business.

use std::net::{IpAddr, Ipv6Addr};

use serde_json::Value;

use crate::field_error::{Path, quote};
use crate::tree;

pub(crate) fn of_ip(path: &Path, text: &str) -> Option<String> {
    let IpAddr::V6(ip) = text.parse().ok()? else { return None };
    if let Some(inner) = ip.to_ipv4_mapped() {
        let (given, better) = (quote(text), quote(&inner.to_string()));
        return Some(format!("{path}: non-standard IP address {given} is invalid: use {better}"));
    }
    let canonical = ip.to_string();
    (canonical != text).then(|| {
        let (given, better) = (quote(text), quote(&canonical));
        format!("{path}: IPv6 address {given} should be in RFC 5952 canonical format ({better})")
    })
}

/// Of the `ip` of each element in these lists of an object.
pub(crate) fn of_ips_in(object: &Value, lists: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    for list in lists {
        for (at, it) in tree::list(object, list).iter().enumerate() {
            warnings.extend(of_ip(&Path::new(list).index(at).child("ip"), tree::text(it, "ip")));
        }
    }
    warnings
}

pub(crate) fn of_cidr(path: &Path, text: &str) -> Option<String> {
    let (ip, len) = parse_cidr(text)?;
    let (network, bits) = (masked(ip, len), if ip.is_ipv4() { 32 } else { 128 });
    if network != ip {
        let given = quote(text);
        let (subnet, single) = (format!("{network}/{len}"), format!("{ip}/{bits}"));
        return Some(format!(
            "{path}: CIDR value {given} is ambiguous in this context (should be {} or {}?)",
            quote(&subnet),
            quote(&single)
        ));
    }
    let canonical = format!("{ip}/{len}");
    (ip.is_ipv6() && canonical != text).then(|| {
        let (given, better) = (quote(text), quote(&canonical));
        format!("{path}: IPv6 CIDR value {given} should be in RFC 5952 canonical format ({better})")
    })
}

/// `10.0.0.0/8` → the address and the length of its prefix.
pub(crate) fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (ip, len) = text.split_once('/')?;
    let (ip, len): (IpAddr, u32) = (ip.parse().ok()?, len.parse().ok()?);
    (len <= if ip.is_ipv4() { 32 } else { 128 }).then_some((ip, len))
}

/// Whether an address is in a range; one of the other family never is.
pub(crate) fn contains((network, len): (IpAddr, u32), ip: IpAddr) -> bool {
    network.is_ipv4() == ip.is_ipv4() && masked(network, len) == masked(ip, len)
}

fn masked(ip: IpAddr, len: u32) -> IpAddr {
    match ip {
        IpAddr::V4(it) => {
            let mask = u32::MAX.checked_shl(32 - len).unwrap_or(0);
            IpAddr::V4((u32::from(it) & mask).into())
        }
        IpAddr::V6(it) => {
            let mask = u128::MAX.checked_shl(128 - len).unwrap_or(0);
            IpAddr::V6(Ipv6Addr::from(u128::from(it) & mask))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_forms_are_warned_of() {
        let path = Path::new("ip");
        for good in ["10.0.0.1", "fd00::1", "none"] {
            assert_eq!(of_ip(&path, good), None, "{good}");
        }
        for good in ["10.0.0.0/8", "0.0.0.0/0", "fd00::/8", "10.1.2.3/32", "x"] {
            assert_eq!(of_cidr(&path, good), None, "{good}");
        }
        let said = [
            of_ip(&path, "FD00:0::1"),
            of_ip(&path, "::ffff:10.0.0.1"),
            of_cidr(&path, "10.1.2.3/8"),
            of_cidr(&path, "FD00:0::/64"),
        ];
        let said: Vec<String> = said.into_iter().flatten().collect();
        expect_test::expect![[r#"
            ip: IPv6 address "FD00:0::1" should be in RFC 5952 canonical format ("fd00::1")
            ip: non-standard IP address "::ffff:10.0.0.1" is invalid: use "10.0.0.1"
            ip: CIDR value "10.1.2.3/8" is ambiguous in this context (should be "10.0.0.0/8" or "10.1.2.3/32"?)
            ip: IPv6 CIDR value "FD00:0::/64" should be in RFC 5952 canonical format ("fd00::/64")"#]]
        .assert_eq(&said.join("\n"));
    }
}
