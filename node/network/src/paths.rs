//! Chooses the path of pod traffic to each other host from the answers to probes.
//!
//! No IO. A probe is answered on the path that it came by, so both ends measure the same round trip and reach the same
//! choice without negotiating. Until they do, each accepts traffic on every path that it has open.
//!
//! Invariants:
//! - A path is given up for a worse one only while it is silent and the other one answers. So a host that is down, or
//!   that answers no probes, keeps its path.
//! - An answer counts only with its probe's random token, and no other message reports a failure.
//! - Only a pair's candidates are opened or used. With encryption, the only candidate is the tunnel.
//! - At most `ROUNDS_PER_TICK_MAX` pairs are probed per `TICK`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::time::Duration;

use self::pair::PairState;
use self::probe::{Probe, ProbeSize, TcpOffer};
use self::tcp::TcpCheck;

pub mod liveness;
mod pair;
pub mod probe;
pub mod report;
pub mod results;
pub mod tcp;

const TICK: Duration = Duration::from_millis(250);
const ROUNDS_PER_TICK_MAX: usize = 16;
/// Between two TCP checks of a path. It grows with the cluster, so that an idle host checks at most a pair per `TICK`.
const TCP_INTERVAL_MIN: Duration = Duration::from_secs(15);

/// A way to carry pod traffic, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathKind {
    Direct,
    Vxlan,
    /// The encrypted tunnel, through a control host while the two hosts have no connection.
    Tunnel,
}

impl PathKind {
    pub const ALL: [Self; 3] = [Self::Direct, Self::Vxlan, Self::Tunnel];

    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Vxlan => "vxlan",
            Self::Tunnel => "tunnel",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == text)
    }
}

/// What the kernel must be set up for, for one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathChoice {
    pub path: PathKind,
    /// Equals `path`, except that IPv6 has no direct routes and then needs a choice of its own.
    pub ipv6_path: PathKind,
    /// The candidates up to this one can send and receive.
    pub open_up_to: PathKind,
    /// VXLAN has worked since it was opened. Until then, only probes need to pass.
    pub has_vxlan_worked: bool,
    pub is_mtu_reduced: bool,
    /// On a direct path, node ports and the host's programs send from the gateway address instead of the host's.
    pub uses_gateway_source: bool,
    /// The peer has asked this host to relay.
    pub is_relay_client: bool,
}

impl PathChoice {
    pub fn tunnels_only_ipv6(&self) -> bool {
        self.ipv6_path == PathKind::Tunnel && self.path != PathKind::Tunnel
    }

    pub fn new(path: PathKind) -> Self {
        Self {
            path,
            ipv6_path: path,
            open_up_to: path,
            has_vxlan_worked: path == PathKind::Vxlan,
            is_mtu_reduced: false,
            uses_gateway_source: false,
            is_relay_client: false,
        }
    }
}

/// The paths that a pair of hosts may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathOptions {
    /// Sorted, and never empty.
    pub candidates: Vec<PathKind>,
    /// False if the peer runs 0.2 or is known to be down.
    pub is_probed: bool,
    pub has_ipv6: bool,
    /// What the kernel has now.
    pub installed: PathChoice,
}

impl PathOptions {
    pub fn is_open(&self, path: PathKind) -> bool {
        path <= self.installed.open_up_to && self.candidates.contains(&path)
    }
}

/// What the probes say about the path in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathHealth {
    Silent,
    OnlySmallPackets,
    OnlyUdp,
    OnlyIpv4,
    Testing,
    Untested,
    Working,
}

impl PathHealth {
    pub fn name(self) -> &'static str {
        match self {
            Self::Silent => "no answer",
            Self::OnlySmallPackets => "loses large packets",
            Self::OnlyUdp => "loses TCP",
            Self::OnlyIpv4 => "carries only IPv4",
            Self::Testing => "testing",
            Self::Untested => "untested",
            Self::Working => "works",
        }
    }
}

/// The state of all pairs that this host is part of. A peer is identified by its pods' gateway address.
#[derive(Debug, Default)]
pub struct PathSelector {
    pairs: BTreeMap<Ipv4Addr, PairState>,
    next_tick: Duration,
}

impl PathSelector {
    pub fn set_peers<'a>(&mut self, peers: impl Iterator<Item = (Ipv4Addr, &'a PathOptions)>) {
        let mut previous = std::mem::take(&mut self.pairs);
        for (peer, options) in peers {
            let kept = previous.remove(&peer).filter(|it| it.has_options(options));
            self.pairs.insert(peer, kept.unwrap_or_else(|| PairState::new(options)));
        }
    }

    /// Ends the rounds whose time is up, and returns the probes of new ones. `random` must be unpredictable.
    pub fn tick(
        &mut self,
        now: Duration,
        random: &mut dyn FnMut() -> u64,
    ) -> Vec<(Ipv4Addr, Probe, ProbeSize)> {
        if now < self.next_tick {
            return Vec::new();
        }
        self.next_tick = now + TICK;
        self.pairs.values_mut().for_each(|it| it.advance(now));
        let wants_relay = self.pairs.values().any(|it| it.choice().open_up_to == PathKind::Tunnel);
        let mut due: Vec<_> =
            self.pairs.iter_mut().filter(|it| it.1.can_start_round(now)).collect();
        due.sort_by_key(|it| it.1.deadline());
        // Pairs in doubt get half of the budget first. The rest goes to those that have waited longest.
        let mut n_urgent = 0;
        let (urgent, others): (Vec<_>, Vec<_>) = due.into_iter().partition(|it| {
            n_urgent += usize::from(it.1.is_in_doubt());
            it.1.is_in_doubt() && n_urgent <= ROUNDS_PER_TICK_MAX / 2
        });
        let mut out = Vec::new();
        for (peer, pair) in urgent.into_iter().chain(others).take(ROUNDS_PER_TICK_MAX) {
            for it in pair.start_round(now, random) {
                let probe = Probe {
                    is_answer: false,
                    wants_relay,
                    path: it.path,
                    token: it.token,
                    tcp: None,
                };
                out.push((*peer, probe, it.size));
            }
        }
        out
    }

    /// Handles a probe or an answer, and returns what to send back.
    pub fn receive(&mut self, now: Duration, peer: Ipv4Addr, probe: Probe) -> Option<Probe> {
        self.pairs.get_mut(&peer)?.receive(now, probe);
        (!probe.is_answer).then_some(Probe { is_answer: true, tcp: None, ..probe })
    }

    /// Returns what an answer on `path` tells the peer about TCP.
    pub fn tcp_offer(&self, peer: Ipv4Addr, path: PathKind, port: NonZeroU16) -> TcpOffer {
        let has_failed = self.pairs.get(&peer).is_some_and(|it| it.has_tcp_failed(path));
        TcpOffer { port, has_failed, wants_gateway_source: false }
    }

    /// Returns the checks that are due on the paths that have just answered. Each must be finished.
    pub fn start_tcp_checks(&mut self, now: Duration, peer: Ipv4Addr) -> Vec<TcpCheck> {
        self.pairs.get_mut(&peer).map(|it| it.start_tcp_checks(now, peer)).unwrap_or_default()
    }

    /// Returns whether `results` or `deadline` may have changed.
    pub fn finish_tcp_check(&mut self, check: TcpCheck, has_passed: bool) -> bool {
        let n_pairs = u32::try_from(self.pairs.len()).unwrap_or(u32::MAX);
        let interval = TCP_INTERVAL_MIN.max(TICK * n_pairs);
        let pair = self.pairs.get_mut(&check.peer);
        pair.is_some_and(|it| it.finish_tcp_check(check, has_passed, interval))
    }

    /// When `tick` has work next; `None` if no peer is probed.
    pub fn deadline(&self) -> Option<Duration> {
        self.pairs.values().filter_map(PairState::deadline).min().map(|it| it.max(self.next_tick))
    }

    /// Returns the peers that did not answer the last round on the path in use.
    pub fn silent_peers(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.pairs.iter().filter(|it| it.1.lost_rounds() > 0).map(|it| *it.0)
    }

    /// Returns all pairs in the order of their addresses.
    pub fn results(&self) -> impl Iterator<Item = (Ipv4Addr, PathChoice, PathHealth)> {
        self.pairs.iter().map(|(peer, it)| (*peer, it.choice(), it.health()))
    }
}

#[cfg(test)]
mod tests;
