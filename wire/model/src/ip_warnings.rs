//! Warnings for IP addresses and CIDRs that are accepted but non-canonical or ambiguous.
//!
//! Messages follow apimachinery's `GetWarningsForIP` and `GetWarningsForCIDR`. Invalid addresses are left to
//! validation.

use std::net::{IpAddr, Ipv6Addr};

use kactor_json::Value;

use crate::field_error::{FieldPath, quote};
use crate::json;

pub fn for_ip(path: &FieldPath, text: &str) -> Option<String> {
    let IpAddr::V6(ip) = text.parse().ok()? else { return None };
    if let Some(ipv4) = ip.to_ipv4_mapped() {
        let (input, suggested) = (quote(text), quote(&ipv4.to_string()));
        return Some(format!(
            "{path}: non-standard IP address {input} is invalid: use {suggested}"
        ));
    }
    let canonical = ip.to_string();
    (canonical != text).then(|| {
        let (input, suggested) = (quote(text), quote(&canonical));
        format!("{path}: IPv6 address {input} should be in RFC 5952 canonical format ({suggested})")
    })
}

/// Warnings for the `ip` field of each element in the given lists of an object.
pub fn for_ip_lists(object: &Value, lists: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    for list in lists {
        for (index, address) in json::list(object, list).iter().enumerate() {
            warnings.extend(for_ip(
                &FieldPath::new(list).index(index).child("ip"),
                json::text(address, "ip"),
            ));
        }
    }
    warnings
}

pub fn for_cidr(path: &FieldPath, text: &str) -> Option<String> {
    let (ip, prefix_len) = parse_cidr(text)?;
    let (network, bits) = (network_address(ip, prefix_len), if ip.is_ipv4() { 32 } else { 128 });
    if network != ip {
        let input = quote(text);
        let (subnet, single) = (format!("{network}/{prefix_len}"), format!("{ip}/{bits}"));
        return Some(format!(
            "{path}: CIDR value {input} is ambiguous in this context (should be {} or {}?)",
            quote(&subnet),
            quote(&single)
        ));
    }
    let canonical = format!("{ip}/{prefix_len}");
    (ip.is_ipv6() && canonical != text).then(|| {
        let (input, suggested) = (quote(text), quote(&canonical));
        format!(
            "{path}: IPv6 CIDR value {input} should be in RFC 5952 canonical format ({suggested})"
        )
    })
}

/// Parses `10.0.0.0/8` into the address and the prefix length.
pub fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (ip, prefix_len) =
        text.split_once('/').filter(|(_, prefix_len)| !prefix_len.starts_with('+'))?;
    let (ip, prefix_len): (IpAddr, u32) = (ip.parse().ok()?, prefix_len.parse().ok()?);
    (prefix_len <= if ip.is_ipv4() { 32 } else { 128 }).then_some((ip, prefix_len))
}

/// Whether the CIDR contains the address. Always false if their IP families differ.
pub fn contains((network, prefix_len): (IpAddr, u32), ip: IpAddr) -> bool {
    network.is_ipv4() == ip.is_ipv4()
        && network_address(network, prefix_len) == network_address(ip, prefix_len)
}

pub fn network_address(ip: IpAddr, prefix_len: u32) -> IpAddr {
    match ip {
        IpAddr::V4(it) => {
            let mask = u32::MAX.checked_shl(32 - prefix_len).unwrap_or(0);
            IpAddr::V4((u32::from(it) & mask).into())
        }
        IpAddr::V6(it) => {
            let mask = u128::MAX.checked_shl(128 - prefix_len).unwrap_or(0);
            IpAddr::V6(Ipv6Addr::from(u128::from(it) & mask))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_non_canonical_forms() {
        let path = FieldPath::new("ip");
        for input in ["10.0.0.1", "fd00::1", "none"] {
            assert_eq!(for_ip(&path, input), None, "{input}");
        }
        for input in ["10.0.0.0/8", "0.0.0.0/0", "fd00::/8", "10.1.2.3/32", "x"] {
            assert_eq!(for_cidr(&path, input), None, "{input}");
        }
        let warnings = [
            for_ip(&path, "FD00:0::1"),
            for_ip(&path, "::ffff:10.0.0.1"),
            for_cidr(&path, "10.1.2.3/8"),
            for_cidr(&path, "FD00:0::/64"),
        ];
        let warnings: Vec<String> = warnings.into_iter().flatten().collect();
        expect_test::expect![[r#"
            ip: IPv6 address "FD00:0::1" should be in RFC 5952 canonical format ("fd00::1")
            ip: non-standard IP address "::ffff:10.0.0.1" is invalid: use "10.0.0.1"
            ip: CIDR value "10.1.2.3/8" is ambiguous in this context (should be "10.0.0.0/8" or "10.1.2.3/32"?)
            ip: IPv6 CIDR value "FD00:0::/64" should be in RFC 5952 canonical format ("fd00::/64")"#]]
        .assert_eq(&warnings.join("\n"));
    }
}
