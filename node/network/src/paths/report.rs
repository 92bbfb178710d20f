//! Describes a host's paths for `status`, `why` and `links`. No IO. The size of the text is bounded.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kactor_tunnel::PublicKey;

use super::probe::REDUCED_MTU;
use super::{PathChoice, PathHealth, PathKind};
use crate::routes::host_paths::PathPeer;

const ROWS_MAX: usize = 100;
const NAMES_MAX: usize = 8;

/// The address at the other end of each open tunnel.
pub type TunnelConnections = BTreeMap<PublicKey, IpAddr>;

#[derive(Debug, Default)]
pub struct PathReport {
    /// Broken paths first, then fallbacks.
    pub rows: Vec<PathRow>,
}

#[derive(Debug)]
pub struct PathRow {
    pub node: String,
    pub path: String,
    pub health: PathHealth,
    is_fallback: bool,
    candidates: Vec<PathKind>,
}

impl PathReport {
    pub fn new<'a>(
        results: impl Iterator<Item = (&'a PathPeer, PathChoice, PathHealth)>,
        connections: &TunnelConnections,
    ) -> Self {
        let is_fallback = |peer: &PathPeer, choice: PathChoice| {
            choice.is_mtu_reduced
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
            if choice.tunnels_only_ipv6() {
                path += ", IPv6 by tunnel";
            }
            if choice.is_mtu_reduced {
                path += &format!(", MTU {REDUCED_MTU}");
            }
            let (node, candidates) = (peer.node.clone(), peer.options.candidates.clone());
            PathRow { node, path, health, is_fallback: is_fallback(peer, choice), candidates }
        });
        Self { rows: rows.collect() }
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

    pub fn problem(&self, node: &str) -> Option<String> {
        let broken = self.rows.iter().filter(|it| it.health < PathHealth::Testing).map(|it| {
            let tried: Vec<_> = it.candidates.iter().map(|it| it.name()).collect();
            format!("{} (tried {}: {})", it.node, tried.join(", "), it.health.name())
        });
        Some(format!(
            "pods on {node} have no working path to pods on {}; check that kactor runs there, and open 8472/udp \
             (VXLAN) or 8473/udp (tunnel) between the hosts. A host behind NAT must reach 8473/udp of the \
             control hosts",
            list(broken)?
        ))
    }
}

fn list(mut items: impl Iterator<Item = String>) -> Option<String> {
    let mut listed: Vec<String> = items.by_ref().take(NAMES_MAX).collect();
    listed.extend(items.next().map(|_| "and more".to_owned()));
    (!listed.is_empty()).then(|| listed.join("; "))
}
