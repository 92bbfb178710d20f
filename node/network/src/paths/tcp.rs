//! What TCP connections have shown about the paths of one pair of hosts. No IO.
//!
//! A network can pass the UDP probes and still lose pods' traffic: a firewall opens their port, or an offload breaks
//! only TCP. So a path that answers is also checked with a connection to a random port, which the answer names. A host
//! that runs 0.3 names none, and is judged by UDP alone.
//!
//! On a direct path, node ports and the host's own programs send from the host's address, so that source is checked
//! too. It is given up only where it fails, because NetworkPolicies may admit it with an `ipBlock`.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::time::Duration;

use super::PathKind;
use super::probe::TcpOffer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpSource {
    /// The gateway address, which is in the pod CIDR.
    Gateway,
    Host,
}

/// A connection to try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpCheck {
    pub peer: Ipv4Addr,
    pub port: NonZeroU16,
    pub path: PathKind,
    pub source: TcpSource,
    started_at: Duration,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Unknown,
    Passed,
    Failed,
}

#[derive(Debug, Clone, Copy, Default)]
struct CheckState {
    verdict: Verdict,
    /// Identifies the running check. The outcome of any other is ignored.
    started_at: Option<Duration>,
    due_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct PairTcp {
    /// Both are indexed by `PathKind`.
    offers: [Option<TcpOffer>; 3],
    from_gateway: [CheckState; 3],
    from_host: CheckState,
    uses_gateway_source: bool,
}

impl PairTcp {
    pub(super) fn new(uses_gateway_source: bool) -> Self {
        Self { uses_gateway_source, ..Self::default() }
    }

    pub(super) fn uses_gateway_source(&self) -> bool {
        self.uses_gateway_source
    }

    pub(super) fn has_failed(&self, path: PathKind) -> bool {
        self.from_gateway[path as usize].verdict == Verdict::Failed
    }

    /// A firewall may refuse connections in only one direction, and both hosts must leave the path.
    pub(super) fn is_blocked(&self, path: PathKind) -> bool {
        self.has_failed(path) || self.offers[path as usize].is_some_and(|it| it.has_failed)
    }

    /// Whether all that can be checked on this path has passed.
    pub(super) fn is_proved(&self, path: PathKind) -> bool {
        let has_source = path != PathKind::Direct
            || self.uses_gateway_source
            || self.from_host.verdict == Verdict::Passed;
        let has_passed = self.from_gateway[path as usize].verdict == Verdict::Passed;
        self.offers[path as usize].is_none() || (has_passed && has_source && !self.is_blocked(path))
    }

    pub(super) fn record_offer(&mut self, path: PathKind, offer: Option<TcpOffer>) {
        let previous = std::mem::replace(&mut self.offers[path as usize], offer);
        if offer.is_none() {
            self.forget(path);
        } else if previous.map(|it| it.port) != offer.map(|it| it.port) {
            self.interrupt(path);
        }
        if path == PathKind::Direct {
            self.choose_source();
        }
    }

    /// Starts over at the next answer, because an outage or the peer's restart fails a check on any path.
    pub(super) fn interrupt(&mut self, path: PathKind) {
        for (_, it) in self.states(path) {
            *it = CheckState { verdict: it.verdict, ..CheckState::default() };
        }
    }

    pub(super) fn forget(&mut self, path: PathKind) {
        self.offers[path as usize] = None;
        self.states(path).for_each(|(_, it)| *it = CheckState::default());
    }

    pub(super) fn start(&mut self, now: Duration, peer: Ipv4Addr, path: PathKind) -> Vec<TcpCheck> {
        let Some(TcpOffer { port, .. }) = self.offers[path as usize] else { return Vec::new() };
        let due = self.states(path).filter(|(_, it)| it.started_at.is_none() && now >= it.due_at);
        due.map(|(source, it)| {
            it.started_at = Some(now);
            TcpCheck { peer, port, path, source, started_at: now }
        })
        .collect()
    }

    /// Returns whether the verdict has changed. A new failure is confirmed at once.
    pub(super) fn finish(&mut self, check: TcpCheck, has_passed: bool, interval: Duration) -> bool {
        let running = self.states(check.path).find(|(source, state)| {
            *source == check.source && state.started_at == Some(check.started_at)
        });
        let Some((_, state)) = running else { return false };
        let verdict = if has_passed { Verdict::Passed } else { Verdict::Failed };
        let has_changed = verdict != state.verdict;
        let delay = if has_changed && !has_passed { Duration::ZERO } else { interval };
        *state = CheckState { verdict, started_at: None, due_at: check.started_at + delay };
        if check.path == PathKind::Direct {
            self.choose_source();
        }
        has_changed
    }

    fn choose_source(&mut self) {
        const DIRECT: usize = PathKind::Direct as usize;
        self.uses_gateway_source = match (self.offers[DIRECT], self.from_host.verdict) {
            (Some(offer), _) if offer.wants_gateway_source => true,
            (None, _) | (_, Verdict::Passed) => false,
            (_, Verdict::Failed) if self.from_gateway[DIRECT].verdict == Verdict::Passed => true,
            _ => self.uses_gateway_source,
        };
    }

    fn states(&mut self, path: PathKind) -> impl Iterator<Item = (TcpSource, &mut CheckState)> {
        let from_host =
            (path == PathKind::Direct).then_some((TcpSource::Host, &mut self.from_host));
        [(TcpSource::Gateway, &mut self.from_gateway[path as usize])].into_iter().chain(from_host)
    }
}
