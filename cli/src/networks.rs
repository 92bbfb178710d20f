//! Whether the networks of pods and services can be what was asked for: judged before anything is made.
//!
//! Pods and services are reached by routes and rules of this host. A network that overlaps one of the host's own would
//! cut it off from its neighbours, so it is refused with the flag that mends it.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use anyhow::{Context, bail};
use kactor_controllers::node_ipam::CidrRange as Network;
use kactor_network::names::Names;
use kactor_protocol::store::Key;
use kactor_store::Store;
use nix::sys::socket::SockaddrStorage;
use serde_json::Value;

const PODS: &str = "--pod-cidr";
const SERVICES: &str = "--service-cidr";
/// Kubernetes cuts at most 65,536 /64s from the network of pods; a node takes at least a /120.
const PODS_IPV6_PREFIXES: RangeInclusive<u8> = 48..=120;
/// Kubernetes gives out addresses of nothing larger than a /64.
const SERVICES_IPV6_PREFIXES: RangeInclusive<u8> = 64..=124;

/// The IPv4 and the IPv6 part of `10.244.0.0/16,fd00:10:244::/56`. Networks are kept, saved and told to joining hosts as that
/// one text.
pub fn split(text: &str) -> (&str, Option<&str>) {
    text.split_once(',').map_or((text, None), |(first, second)| (first, Some(second)))
}

/// The networks of pods, IPv4 and IPv6.
pub fn of_pods(text: &str) -> anyhow::Result<(Network, Option<Network>)> {
    parse(PODS, text, ("10.244.0.0/16", "fd00:10:244::/56"))
}

fn parse(
    flag: &str,
    text: &str,
    (example, example6): (&str, &str),
) -> anyhow::Result<(Network, Option<Network>)> {
    let (first, second) = split(text);
    if first.contains(':') {
        bail!(
            "{flag} {text} begins with IPv6, and a cluster has IPv4 always and first; write both, as in {example},{example6}"
        );
    }
    let form = "an address, its length, no bits behind it";
    let ipv4 = Network::parse(first).with_context(|| {
        format!("{flag} {first:?} is no IPv4 network such as {example} ({form})")
    })?;
    let ipv6 = second.map(|text| {
        Network::parse(text).filter(|it| it.first.is_ipv6()).with_context(|| {
            format!("{flag} has {text:?} behind its comma, which is no IPv6 network such as {example6} ({form})")
        })
    });
    Ok((ipv4, ipv6.transpose()?))
}

/// A network that the host is in, and by which link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostNetwork {
    pub link: String,
    pub network: Network,
}

/// The host's networks, without those of this instance, which an earlier start made.
pub fn of_host(instance: &str) -> Vec<HostNetwork> {
    let own = Names::of(instance);
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter(|it| !own.owns_link(&it.interface_name))
        .filter_map(|it| {
            let (address, prefix) = (address_of(&it.address?)?, address_of(&it.netmask?)?);
            let prefix = match prefix {
                IpAddr::V4(it) => it.to_bits().count_ones(),
                IpAddr::V6(it) => it.to_bits().count_ones(),
            };
            let network = Network::around(address, prefix as u8);
            Some(HostNetwork { link: it.interface_name, network })
        })
        .collect()
}

fn address_of(socket: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = socket.as_sockaddr_in().map(|it| it.ip().into());
    ipv4.or_else(|| socket.as_sockaddr_in6().map(|it| it.ip().into()))
}

/// Those that have nothing of the pods' networks.
pub fn outside(pods: &str, host: Vec<HostNetwork>) -> Vec<HostNetwork> {
    let pods: Vec<Network> = pods.split(',').filter_map(Network::parse).collect();
    host.into_iter().filter(|it| pods.iter().all(|pods| !it.network.overlaps(*pods))).collect()
}

/// Both networks as they may be used, or a sentence that names the flag.
pub fn check(pods: &str, services: &str, host: &[HostNetwork]) -> anyhow::Result<()> {
    let (pods4, pods6) = of_pods(pods)?;
    let (services4, services6) = parse(SERVICES, services, ("10.96.0.0/16", "fd00:10:96::/112"))?;
    if pods4.prefix > 24 {
        bail!(
            "--pod-cidr {pods4} is too small: a node takes a /24 of it; take one of /24 or shorter"
        );
    }
    check_free(pods4, services4, host)?;
    match (pods6, services6) {
        (None, None) => Ok(()),
        (Some(pods), Some(services)) => {
            check_ipv6(PODS, pods, &PODS_IPV6_PREFIXES)?;
            check_ipv6(SERVICES, services, &SERVICES_IPV6_PREFIXES)?;
            check_free(pods, services, host)
        }
        (Some(_), None) => bail!(
            "--pod-cidr has an IPv6 network and --service-cidr has none; pods and services need the same families, as with --service-cidr {services},fd00:10:96::/112"
        ),
        (None, Some(_)) => bail!(
            "--service-cidr has an IPv6 network and --pod-cidr has none; pods and services need the same families, as with --pod-cidr {pods},fd00:10:244::/56"
        ),
    }
}

/// Refuses to start a dual-stack cluster with IPv4 alone, as after a restore into an empty folder without the flags.
pub fn check_stored(services: &str, store: &Store) -> anyhow::Result<()> {
    let key = Key::new("networking.k8s.io", "servicecidrs", "", "kubernetes")?;
    let stored = store.get(&key).and_then(|it| serde_json::from_slice(&it.value.body).ok());
    let stored: Value = stored.unwrap_or_default();
    let cidrs = &stored["spec"]["cidrs"];
    if let (None, Some(first), Some(second)) =
        (split(services).1, cidrs[0].as_str(), cidrs[1].as_str())
    {
        bail!(
            "this cluster is dual-stack, and its services would lose their IPv6 addresses; start it once with --service-cidr {first},{second} and its --pod-cidr, as `kactor snapshot restore` has printed them"
        );
    }
    Ok(())
}

fn check_ipv6(flag: &str, network: Network, prefixes: &RangeInclusive<u8>) -> anyhow::Result<()> {
    if !prefixes.contains(&network.prefix) {
        let how = if network.prefix < *prefixes.start() { "large" } else { "small" };
        let (shortest, longest) = (prefixes.start(), prefixes.end());
        bail!("{flag} {network} is too {how}; take one between /{shortest} and /{longest}");
    }
    let is_in = |it: &str| Network::parse(it).is_some_and(|it| it.overlaps(network));
    if ["::/8", "fe80::/10", "ff00::/8"].into_iter().any(is_in) {
        bail!(
            "{flag} {network} has reserved, link-local or multicast addresses, which are not routed; take a part of fd00::/8 or of your global network"
        );
    }
    Ok(())
}

/// Of one family.
fn check_free(pods: Network, services: Network, host: &[HostNetwork]) -> anyhow::Result<()> {
    if pods.overlaps(services) {
        bail!(
            "--pod-cidr {pods} and --service-cidr {services} overlap, so an address could be a pod's and a service's; name two that do not"
        );
    }
    for (flag, network) in [(PODS, pods), (SERVICES, services)] {
        if let Some(it) = host.iter().find(|it| it.network.overlaps(network)) {
            let whose = if it.link.starts_with("kb-") { " (pods of another kactor)" } else { "" };
            bail!(
                "{flag} {network} overlaps {}, which this host is in by {}{whose}; name another network with {flag}",
                it.network,
                it.link
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_that_cannot_be_used_are_named_with_their_flag() {
        let host = [
            HostNetwork {
                link: "eth0".to_owned(),
                network: Network::parse("192.168.7.0/24").unwrap(),
            },
            HostNetwork {
                link: "kb-1".to_owned(),
                network: Network::parse("10.70.0.0/24").unwrap(),
            },
            HostNetwork { link: "eth0".to_owned(), network: Network::parse("fd07::/64").unwrap() },
        ];
        for (pods, services, words) in [
            ("10.244.0.0/16", "10.96.0.0/16", ""),
            ("10.244.0.0/99", "10.96.0.0/16", "--pod-cidr \"10.244.0.0/99\" is no IPv4 network"),
            ("10.244.1.0/16", "10.96.0.0/16", "no bits behind it"),
            ("fd00::/48", "10.96.0.0/16", "--pod-cidr"),
            ("10.244.0.0/16", "x", "--service-cidr \"x\""),
            ("10.244.0.0/25", "10.96.0.0/16", "too small"),
            ("10.96.0.0/16", "10.96.0.0/16", "overlap, so"),
            ("10.0.0.0/8", "10.96.0.0/16", "overlap, so"),
            (
                "192.168.0.0/16",
                "10.96.0.0/16",
                "--pod-cidr 192.168.0.0/16 overlaps 192.168.7.0/24, which this host is in by eth0",
            ),
            ("10.70.0.0/16", "10.96.0.0/16", "by kb-1 (pods of another kactor); name"),
            ("10.244.0.0/16", "192.168.7.0/28", "with --service-cidr"),
            ("0.0.0.0/0", "10.96.0.0/16", "overlap"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/112", ""),
            ("fd01::/56,10.244.0.0/16", "10.96.0.0/16,fd02::/112", "IPv4 always and first"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16", "--service-cidr has none"),
            ("10.244.0.0/16", "10.96.0.0/16,fd02::/112", "--pod-cidr has none"),
            ("10.244.0.0/16,10.245.0.0/16", "10.96.0.0/16", "is no IPv6 network"),
            ("10.244.0.0/16,fd01::/56,fd03::/56", "10.96.0.0/16", "is no IPv6 network"),
            ("10.244.0.0/16,fd01::/47", "10.96.0.0/16,fd02::/112", "fd01::/47 is too large"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/125", "fd02::/125 is too small"),
            ("10.244.0.0/16,fe80::/56", "10.96.0.0/16,fd02::/112", "link-local"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd01::/112", "overlap, so"),
            ("10.244.0.0/16,fd07::/56", "10.96.0.0/16,fd02::/112", "overlaps fd07::/64"),
        ] {
            match check(pods, services, &host) {
                Ok(()) => assert_eq!(words, "", "{pods} {services}"),
                Err(error) => {
                    assert!(
                        !words.is_empty() && error.to_string().contains(words),
                        "{pods} {services}: {error}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_host_is_in_its_loopback_network() {
        let loopback = Network::parse("127.0.0.0/8").unwrap();
        assert!(of_host("none").iter().any(|it| it.network == loopback && it.link == "lo"));
    }
}
