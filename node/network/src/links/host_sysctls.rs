//! The host's sysctls that pod networking depends on, and that other programs can reset at any time.

use std::io::ErrorKind;

use super::remote::PROTOCOL;
use super::route_socket::RouteSocket;
use super::{LinkError, ipv6, set_sysctl};
use crate::cidr::IpFamily;
use crate::names::NetworkNames;

pub(super) const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";

pub fn is_forwarding_off(family: IpFamily) -> bool {
    let path = match family {
        IpFamily::V4 => IP_FORWARD,
        IpFamily::V6 => "/proc/sys/net/ipv6/conf/all/forwarding",
    };
    is_off(path)
}

fn is_off(path: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|it| it.trim() == "0")
}

fn forwarding_path(link: &str) -> String {
    format!("/proc/sys/net/ipv4/conf/{link}/forwarding")
}

/// Lists the interfaces whose IPv4 packets are not forwarded. IPv6's setting of the same name stops no packets.
pub fn links_without_forwarding(names: &NetworkNames) -> Vec<String> {
    let entries = std::fs::read_dir("/proc/sys/net/ipv4/conf").into_iter().flatten().flatten();
    let links = entries.filter_map(|it| it.file_name().into_string().ok());
    links.filter(|it| !names.is_pod_link(it) && is_off(&forwarding_path(it))).collect()
}

/// Turns forwarding on for the interfaces that pod traffic uses, and reports each. Others may be off on purpose.
pub fn restore_link_forwarding(
    names: &NetworkNames,
    report: impl Fn(&str),
) -> Result<(), LinkError> {
    let links = links_without_forwarding(names);
    if links.is_empty() {
        return Ok(());
    }
    let mut netlink = RouteSocket::open()?;
    let uplinks = netlink.uplinks(PROTOCOL)?;
    for link in links {
        if netlink
            .link_index(&link)?
            .is_some_and(|it| names.owns_link(&link) || uplinks.contains(&it))
        {
            set_sysctl(&forwarding_path(&link), "1")?;
            report(&link);
        }
    }
    Ok(())
}

/// Sets the sysctls that have a wrong value. A failure does not affect the others, and the first one is returned.
pub fn restore(names: &NetworkNames, families: &[IpFamily]) -> Result<(), LinkError> {
    let mut result = set_sysctl(IP_FORWARD, "1");
    if families.contains(&IpFamily::V6) {
        result = result.and(ipv6::enable_forwarding(names));
    }
    for link in [&names.bridge, &names.tunnel, &names.flannel_tunnel, &names.encrypted_tunnel] {
        result = result.and(ignore_routers(link));
    }
    result
}

/// Makes the host ignore router advertisements and redirects on a link that pods can send to, so that no pod becomes
/// the host's router (CVE-2020-10749). An IPv4 cluster needs this too, because the host still has IPv6.
pub(super) fn ignore_routers(link: &str) -> Result<(), LinkError> {
    for (family, name) in
        [("ipv6", "accept_ra"), ("ipv6", "accept_redirects"), ("ipv4", "accept_redirects")]
    {
        match set_sysctl(&format!("/proc/sys/net/{family}/conf/{link}/{name}"), "0") {
            // The link does not exist, or has no IPv6.
            Err(LinkError::Sysctl { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}
