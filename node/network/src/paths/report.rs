//! Describes a host's paths for `status`, `why` and `links`. No IO. The size of the text is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_tunnel::PublicKey;

use super::probe::REDUCED_MTU;
use super::{PathChoice, PathHealth, PathKind};
use crate::routes::host_paths::{PathPeer, SkippedHost};

const ROWS_MAX: usize = 100;
const NAMES_MAX: usize = 8;

/// The address at the other end of each open tunnel.
pub type TunnelConnections = BTreeMap<PublicKey, IpAddr>;

#[derive(Debug, Default)]
pub struct PathReport {
    /// Broken paths first, then hosts without a path, then fallbacks.
    pub rows: Vec<PathRow>,
}

#[derive(Debug)]
pub struct PathRow {
    pub node: String,
    pub path: String,
    pub health: PathHealth,
    is_fallback: bool,
    is_pinned: bool,
    has_own_address: bool,
    candidates: Vec<PathKind>,
}

impl PathRow {
    fn advice(&self) -> &'static str {
        if self.has_own_address {
            "that Node's address is also one of this host's, so restart both with --node-ip, giving addresses at \
             which they reach each other. A host behind NAT must reach 8473/udp of the control hosts"
        } else if self.is_pinned {
            "the path is pinned, so remove the annotation kactor.dev/pod-path from both Nodes to try others"
        } else if self.health == PathHealth::OnlySmallPackets {
            "raise the MTU of the network between the hosts, or let it pass IP fragments"
        } else if self.health == PathHealth::OnlyUdp {
            "let the firewalls on and between the hosts pass all traffic from the pod CIDR, or open 8473/udp \
             (tunnel) between the hosts"
        } else if self.candidates == [PathKind::Tunnel] {
            "open 8473/udp (tunnel) between the hosts, or from both to the control hosts"
        } else {
            "open 8472/udp (VXLAN) or 8473/udp (tunnel) between the hosts. A host behind NAT must reach \
             8473/udp of the control hosts"
        }
    }
}

impl PathReport {
    pub fn new<'a>(
        results: impl Iterator<Item = (&'a PathPeer, PathChoice, PathHealth)>,
        skipped: &[SkippedHost],
        connections: &TunnelConnections,
    ) -> Self {
        let is_fallback = |peer: &PathPeer, choice: PathChoice| {
            choice.is_mtu_reduced
                || choice.uses_gateway_source
                || choice.tunnels_only_ipv6()
                || Some(&choice.path) != peer.options.candidates.first()
        };
        let mut results: Vec<_> = results.collect();
        results.sort_by_key(|it| (it.2.min(PathHealth::Testing), !is_fallback(it.0, it.1)));
        let rows = results.into_iter().take(ROWS_MAX).map(|(peer, choice, health)| {
            let mut path = choice.path.name().to_owned();
            match peer
                .key
                .filter(|_| choice.path == PathKind::Tunnel)
                .map(|it| connections.get(&it))
            {
                Some(None) if health == PathHealth::Working => path += ", relayed",
                Some(Some(seen)) if *seen != IpAddr::V4(peer.host) => {
                    path += &format!(", behind NAT at {seen}")
                }
                _ => {}
            }
            if choice.uses_gateway_source {
                path += ", from the pod CIDR";
            }
            if choice.tunnels_only_ipv6() {
                path += ", IPv6 by tunnel";
            }
            if choice.is_mtu_reduced {
                path += &format!(", MTU {REDUCED_MTU}");
            }
            let (node, candidates) = (peer.node.clone(), peer.options.candidates.clone());
            PathRow {
                node,
                path,
                health,
                is_fallback: is_fallback(peer, choice),
                is_pinned: peer.is_pinned,
                has_own_address: peer.has_own_address,
                candidates,
            }
        });
        let mut rows: Vec<PathRow> = rows.collect();
        let without_path = skipped.iter().filter(|it| !it.is_local).map(|it| PathRow {
            node: it.node.clone(),
            path: "none".to_owned(),
            health: PathHealth::Untested,
            is_fallback: false,
            is_pinned: false,
            has_own_address: false,
            candidates: Vec::new(),
        });
        let n_broken = rows.partition_point(|it| it.health < PathHealth::Testing);
        rows.splice(n_broken..n_broken, without_path);
        rows.truncate(ROWS_MAX);
        Self { rows }
    }

    pub fn summary(&self) -> Option<String> {
        list(self.rows.iter().map(|it| format!("{}: {} ({})", it.node, it.path, it.health.name())))
    }

    /// Leaves out the usual paths, or every join would change the text on every host.
    pub fn fallbacks(&self) -> Option<String> {
        list(
            self.rows
                .iter()
                .filter(|it| it.is_fallback)
                .map(|it| format!("{}: {}", it.node, it.path)),
        )
    }

    /// `kactor why` recognizes the words "no working path" and "NODE (tried".
    pub fn problem(&self, node: &str) -> Option<String> {
        let rows = self.rows.iter().filter(|it| it.health < PathHealth::Testing);
        let advice: BTreeSet<_> = rows.clone().map(PathRow::advice).collect();
        let broken = rows.map(|it| {
            let tried: Vec<_> = it.candidates.iter().map(|it| it.name()).collect();
            format!("{} (tried {}: {})", it.node, tried.join(", "), it.health.name())
        });
        Some(format!(
            "pods on {node} have no working path to pods on {}; {}",
            list(broken)?,
            Vec::from_iter(advice).join("; ")
        ))
    }
}

fn list(mut items: impl Iterator<Item = String>) -> Option<String> {
    let mut listed: Vec<String> = items.by_ref().take(NAMES_MAX).collect();
    listed.extend(items.next().map(|_| "and more".to_owned()));
    (!listed.is_empty()).then(|| listed.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_fits_the_cause() {
        for (is_pinned, health, candidates, expected) in [
            (true, PathHealth::Silent, vec![PathKind::Direct], "kactor.dev/pod-path"),
            (false, PathHealth::OnlySmallPackets, PathKind::ALL.to_vec(), "MTU"),
            (false, PathHealth::OnlyUdp, PathKind::ALL.to_vec(), "firewalls"),
            (false, PathHealth::Silent, vec![PathKind::Tunnel], "--node-ip"),
            (false, PathHealth::Silent, vec![PathKind::Tunnel], "8473"),
            (false, PathHealth::Silent, PathKind::ALL.to_vec(), "8472"),
        ] {
            let (node, path) = ("b".to_owned(), String::new());
            let row = PathRow {
                node,
                path,
                health,
                is_fallback: false,
                is_pinned,
                has_own_address: expected == "--node-ip",
                candidates,
            };
            let problem = PathReport { rows: vec![row] }.problem("a").unwrap();
            assert!(problem.contains("no working path") && problem.contains(expected), "{problem}");
            assert_eq!(problem.contains("8472"), expected == "8472", "{problem}");
        }
    }
}
