//! Validates the pod and Service CIDRs before anything is created.
//!
//! Pods and Services are reached through this host's routes and firewall rules. A CIDR that overlaps one of the host's
//! own networks would cut the host off from its neighbors, so it is rejected with an error that names the flag to
//! change.

use std::ops::RangeInclusive;

use anyhow::{Context, bail};
use kactor_api::ServiceRange;
use kactor_controllers::node_ipam::CidrRange as Network;
use kactor_json::Value;
use kactor_protocol::store::Key;
use kactor_store::Store;

const POD_CIDR_FLAG: &str = "--pod-cidr";
const SERVICE_CIDR_FLAG: &str = "--service-cidr";
/// Kubernetes allocates at most 65,536 /64s from the pod CIDR; a node needs at least a /120.
const PODS_IPV6_PREFIXES: RangeInclusive<u8> = 48..=120;
/// Kubernetes supports no Service CIDR larger than a /64.
const SERVICES_IPV6_PREFIXES: RangeInclusive<u8> = 64..=124;

/// Splits `10.244.0.0/16,fd00:10:244::/56` into its IPv4 and IPv6 parts. CIDRs are saved and sent to joining hosts in
/// this combined form.
pub fn split(text: &str) -> (&str, Option<&str>) {
    text.split_once(',').map_or((text, None), |(first, second)| (first, Some(second)))
}

/// Parses the IPv4 and IPv6 pod CIDRs.
pub fn parse_pod_cidrs(text: &str) -> anyhow::Result<(Network, Option<Network>)> {
    parse(POD_CIDR_FLAG, text, ("10.244.0.0/16", "fd00:10:244::/56"))
}

fn parse_service_cidrs(text: &str) -> anyhow::Result<(Network, Option<Network>)> {
    parse(SERVICE_CIDR_FLAG, text, ("10.96.0.0/16", "fd00:10:96::/112"))
}

/// Checks only that the values of the two flags are CIDRs.
pub fn validate_syntax(pods: &str, services: &str) -> anyhow::Result<()> {
    parse_pod_cidrs(pods).and(parse_service_cidrs(services)).map(drop)
}

fn parse(
    flag: &str,
    text: &str,
    (example, example6): (&str, &str),
) -> anyhow::Result<(Network, Option<Network>)> {
    let (first, second) = split(text);
    if first.contains(':') {
        bail!(
            "{flag} {text} starts with IPv6, but an IPv4 range is required and must come first, as in \
                 {example},{example6}"
        );
    }
    let syntax_hint = "an address and a prefix length, with no host bits set";
    let ipv4 = Network::parse(first).with_context(|| {
        format!("{flag} {first:?} is not an IPv4 CIDR such as {example} ({syntax_hint})")
    })?;
    let ipv6 = second.map(|text| {
        Network::parse(text).filter(|it| it.first.is_ipv6()).with_context(|| {
            format!("{flag} has {text:?} after the comma, which is not an IPv6 CIDR such as {example6} ({syntax_hint})")
        })
    });
    Ok((ipv4, ipv6.transpose()?))
}

/// A network that the host is attached to, and the interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedNetwork {
    pub interface: String,
    pub network: Network,
}

/// Returns the host networks that do not overlap the pod CIDRs.
pub fn excluding_pod_cidrs(
    pods: &str,
    host_networks: Vec<AttachedNetwork>,
) -> Vec<AttachedNetwork> {
    let pods: Vec<Network> = pods.split(',').filter_map(Network::parse).collect();
    host_networks
        .into_iter()
        .filter(|it| pods.iter().all(|pods| !it.network.overlaps(*pods)))
        .collect()
}

/// Validates the pod and Service CIDRs. An error names the flag to change.
pub fn validate(
    pods: &str,
    services: &str,
    host_networks: &[AttachedNetwork],
) -> anyhow::Result<()> {
    let (pods4, pods6) = parse_pod_cidrs(pods)?;
    let (services4, services6) = parse_service_cidrs(services)?;
    if pods4.prefix > 24 {
        bail!("--pod-cidr {pods4} is too small: each node needs a /24; use a /24 or larger");
    }
    check_no_overlap(pods4, services4, host_networks)?;
    split(services)
        .0
        .parse::<ServiceRange>()
        .with_context(|| format!("--service-cidr {services4}"))?;
    for (flag, network) in [(POD_CIDR_FLAG, pods4), (SERVICE_CIDR_FLAG, services4)] {
        if network.first.is_multicast() {
            bail!("{flag} {network} contains multicast addresses; use a private range");
        }
    }
    match (pods6, services6) {
        (None, None) => Ok(()),
        (Some(pods), Some(services)) => {
            check_ipv6(POD_CIDR_FLAG, pods, &PODS_IPV6_PREFIXES)?;
            check_ipv6(SERVICE_CIDR_FLAG, services, &SERVICES_IPV6_PREFIXES)?;
            check_no_overlap(pods, services, host_networks)
        }
        (Some(_), None) => bail!(
            "--pod-cidr has an IPv6 range and --service-cidr has none; both need the same IP families, \
                 for example --service-cidr {services},fd00:10:96::/112"
        ),
        (None, Some(_)) => bail!(
            "--service-cidr has an IPv6 range and --pod-cidr has none; both need the same IP families, \
                 for example --pod-cidr {pods},fd00:10:244::/56"
        ),
    }
}

/// Checks the CIDRs of an existing cluster, which no flag can change, against the host's networks.
pub fn validate_fixed(
    pods: &str,
    services: &str,
    host_networks: &[AttachedNetwork],
) -> anyhow::Result<()> {
    for cidr in pods.split(',').chain(services.split(',')).filter_map(Network::parse) {
        if let Some(it) = host_networks.iter().find(|it| it.network.overlaps(cidr)) {
            bail!(
                "the cluster's CIDR {cidr} overlaps {}, this host's network on {}; the CIDR cannot be \
                 changed, so move that network to another range",
                it.network,
                it.interface
            );
        }
    }
    Ok(())
}

/// Rejects starting a dual-stack cluster as IPv4-only, as could happen after restoring a snapshot that does not record
/// the CIDRs.
pub fn check_stored(services: &str, store: &Store) -> anyhow::Result<()> {
    let key = Key::new("networking.k8s.io", "servicecidrs", "", "kubernetes")?;
    let stored = store.get(&key).and_then(|it| serde_json::from_slice(&it.value.body).ok());
    let stored: Value = stored.unwrap_or_default();
    let cidrs = &stored["spec"]["cidrs"];
    if let (None, Some(first), Some(second)) =
        (split(services).1, cidrs[0].as_str(), cidrs[1].as_str())
    {
        bail!(
            "this cluster is dual-stack, and its Services would lose their IPv6 addresses; start it once \
                 with --service-cidr {first},{second} and the --pod-cidr that `kactor snapshot restore` \
                 printed"
        );
    }
    Ok(())
}

fn check_ipv6(flag: &str, network: Network, prefixes: &RangeInclusive<u8>) -> anyhow::Result<()> {
    if !prefixes.contains(&network.prefix) {
        let size = if network.prefix < *prefixes.start() { "large" } else { "small" };
        let (shortest, longest) = (prefixes.start(), prefixes.end());
        bail!(
            "{flag} {network} is too {size}; use a prefix length between /{shortest} and /{longest}"
        );
    }
    let overlaps = |it: &str| Network::parse(it).is_some_and(|it| it.overlaps(network));
    if ["::/8", "fe80::/10", "ff00::/8"].into_iter().any(overlaps) {
        bail!(
            "{flag} {network} contains reserved, link-local or multicast addresses, which are not \
                 routable; use a part of fd00::/8 or of your global prefix"
        );
    }
    Ok(())
}

/// Checks that the CIDRs of one IP family overlap neither each other nor the host's networks.
fn check_no_overlap(
    pods: Network,
    services: Network,
    host_networks: &[AttachedNetwork],
) -> anyhow::Result<()> {
    if pods.overlaps(services) {
        bail!(
            "--pod-cidr {pods} and --service-cidr {services} overlap, so a pod and a Service could get \
                 the same address; use separate ranges"
        );
    }
    for (flag, network) in [(POD_CIDR_FLAG, pods), (SERVICE_CIDR_FLAG, services)] {
        if let Some(it) = host_networks.iter().find(|it| it.network.overlaps(network)) {
            let hint = match it.interface.as_str() {
                name if name.starts_with("kb-") => " (pods of another kactor)",
                "cni0" | "flannel.1" => " (if another Kubernetes left it, see `kactor doctor`)",
                _ => "",
            };
            bail!(
                "{flag} {network} overlaps {}, this host's network on {}{hint}; choose another range with \
                     {flag}",
                it.network,
                it.interface
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_cidrs_are_reported_with_their_flag() {
        let host = [
            AttachedNetwork {
                interface: "eth0".to_owned(),
                network: Network::parse("192.168.7.0/24").unwrap(),
            },
            AttachedNetwork {
                interface: "kb-1".to_owned(),
                network: Network::parse("10.70.0.0/24").unwrap(),
            },
            AttachedNetwork {
                interface: "eth0".to_owned(),
                network: Network::parse("fd07::/64").unwrap(),
            },
        ];
        for (pods, services, expected) in [
            ("10.244.0.0/16", "10.96.0.0/16", ""),
            ("10.244.0.0/99", "10.96.0.0/16", "--pod-cidr \"10.244.0.0/99\" is not an IPv4 CIDR"),
            ("10.244.1.0/16", "10.96.0.0/16", "no host bits set"),
            ("fd00::/48", "10.96.0.0/16", "--pod-cidr"),
            ("10.244.0.0/16", "x", "--service-cidr \"x\""),
            ("10.244.0.0/25", "10.96.0.0/16", "too small"),
            ("10.96.0.0/16", "10.96.0.0/16", "overlap, so"),
            ("10.0.0.0/8", "10.96.0.0/16", "overlap, so"),
            (
                "192.168.0.0/16",
                "10.96.0.0/16",
                "--pod-cidr 192.168.0.0/16 overlaps 192.168.7.0/24, this host's network on eth0",
            ),
            ("10.70.0.0/16", "10.96.0.0/16", "on kb-1 (pods of another kactor); choose"),
            ("10.244.0.0/16", "192.168.7.0/28", "with --service-cidr"),
            ("0.0.0.0/0", "10.96.0.0/16", "overlap"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/112", ""),
            ("fd01::/56,10.244.0.0/16", "10.96.0.0/16,fd02::/112", "must come first"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16", "--service-cidr has none"),
            ("10.244.0.0/16", "10.96.0.0/16,fd02::/112", "--pod-cidr has none"),
            ("10.244.0.0/16,10.245.0.0/16", "10.96.0.0/16", "is not an IPv6 CIDR"),
            ("10.244.0.0/16,fd01::/56,fd03::/56", "10.96.0.0/16", "is not an IPv6 CIDR"),
            ("10.244.0.0/16,fd01::/47", "10.96.0.0/16,fd02::/112", "fd01::/47 is too large"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/125", "fd02::/125 is too small"),
            ("10.244.0.0/16,fe80::/56", "10.96.0.0/16,fd02::/112", "link-local"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd01::/112", "overlap, so"),
            ("10.244.0.0/16,fd07::/56", "10.96.0.0/16,fd02::/112", "overlaps fd07::/64"),
        ] {
            match validate(pods, services, &host) {
                Ok(()) => assert_eq!(expected, "", "{pods} {services}"),
                Err(error) => {
                    assert!(
                        !expected.is_empty() && error.to_string().contains(expected),
                        "{pods} {services}: {error}"
                    );
                }
            }
        }
    }
}
