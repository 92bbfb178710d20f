//! Kubernetes' IP and CIDR libraries. IPv4-mapped IPv6 addresses, zones and leading zeros are rejected, as in
//! Kubernetes.

use std::net::IpAddr;

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Int, Opaque, Str};
use crate::overload::{Overload, TypePattern, function, method, string_arg};
use crate::value::Value;
use crate::value::cidr::{CidrValue, parse_ip};

const IP: TypePattern = Opaque("net.IP");
const CIDR: TypePattern = Opaque("net.CIDR");

pub(super) const FUNCTIONS: &[Overload] = &[
    function("ip", &[Str], IP, CostRule::StringLength(0, 1), |it| {
        parse_ip(string_arg(it, 0)?).map(Value::Ip)
    }),
    function("isIP", &[Str], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(parse_ip(string_arg(it, 0)?).is_ok()))
    }),
    function("ip.isCanonical", &[Str], Bool, CostRule::StringLength(0, 2), |it| {
        let text = string_arg(it, 0)?;
        Ok(Value::Bool(parse_ip(text)?.to_string() == text))
    }),
    method("family", &[IP], Int, CostRule::One, |it| {
        Ok(Value::Int(if ip(it)?.is_ipv4() { 4 } else { 6 }))
    }),
    method("isUnspecified", &[IP], Bool, CostRule::One, |it| {
        Ok(Value::Bool(ip(it)?.is_unspecified()))
    }),
    method("isLoopback", &[IP], Bool, CostRule::One, |it| Ok(Value::Bool(ip(it)?.is_loopback()))),
    method("isLinkLocalMulticast", &[IP], Bool, CostRule::One, |it| {
        Ok(Value::Bool(match ip(it)? {
            IpAddr::V4(it) => it.octets()[..3] == [224, 0, 0],
            IpAddr::V6(it) => it.segments()[0] & 0xff0f == 0xff02,
        }))
    }),
    method("isLinkLocalUnicast", &[IP], Bool, CostRule::One, |it| {
        Ok(Value::Bool(is_link_local(ip(it)?)))
    }),
    method("isGlobalUnicast", &[IP], Bool, CostRule::One, |it| {
        let ip = ip(it)?;
        let is_broadcast = matches!(ip, IpAddr::V4(it) if it.is_broadcast());
        let is_special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast();
        Ok(Value::Bool(!is_broadcast && !is_special && !is_link_local(ip)))
    }),
    function("cidr", &[Str], CIDR, CostRule::StringLength(0, 1), |it| {
        CidrValue::parse(string_arg(it, 0)?).map(Value::Cidr)
    }),
    function("isCIDR", &[Str], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(CidrValue::parse(string_arg(it, 0)?).is_ok()))
    }),
    method("containsIP", &[CIDR, Str], Bool, CostRule::StringLength(1, 2), |it| {
        Ok(Value::Bool(cidr(it, 0)?.contains(parse_ip(string_arg(it, 1)?)?)))
    }),
    method("containsIP", &[CIDR, IP], Bool, CostRule::StringLength(1, 2), |it| {
        Ok(Value::Bool(cidr(it, 0)?.contains(ip(&it[1..])?)))
    }),
    method("containsCIDR", &[CIDR, Str], Bool, CostRule::StringLength(1, 3), |it| {
        Ok(Value::Bool(cidr(it, 0)?.covers(CidrValue::parse(string_arg(it, 1)?)?)))
    }),
    method("containsCIDR", &[CIDR, CIDR], Bool, CostRule::StringLength(1, 3), |it| {
        Ok(Value::Bool(cidr(it, 0)?.covers(cidr(it, 1)?)))
    }),
    method("ip", &[CIDR], IP, CostRule::One, |it| Ok(Value::Ip(cidr(it, 0)?.ip))),
    method("prefixLength", &[CIDR], Int, CostRule::One, |it| {
        Ok(Value::Int(i64::from(cidr(it, 0)?.prefix_len)))
    }),
    method("masked", &[CIDR], CIDR, CostRule::One, |it| Ok(Value::Cidr(cidr(it, 0)?.masked()))),
];

fn ip(arguments: &[Value<'_>]) -> Result<IpAddr, EvaluateError> {
    match arguments.first() {
        Some(Value::Ip(it)) => Ok(*it),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn cidr(arguments: &[Value<'_>], index: usize) -> Result<CidrValue, EvaluateError> {
    match arguments.get(index) {
        Some(Value::Cidr(it)) => Ok(*it),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(it) => it.is_link_local(),
        IpAddr::V6(it) => it.segments()[0] & 0xffc0 == 0xfe80,
    }
}
