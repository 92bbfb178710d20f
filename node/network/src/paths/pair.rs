//! The state machine of one pair of hosts. A *round* sends a probe of each size on the path in use and on all better
//! ones, and also on worse ones while the path in use is silent. VXLAN and the tunnel carry both IP families inside
//! IPv4, so their probes count for IPv6 too. A round is lost on a path that is known to lose TCP.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::probe::{Probe, ProbeSize};
use super::tcp::{PairTcp, TcpCheck};
use super::{PathChoice, PathHealth, PathKind, PathOptions, TICK};

const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const IDLE_SECONDS: u64 = 5;
/// How long a path or a relay stays open after the peer last showed a need for it. It is longer than a peer in a
/// cluster of 5,000 hosts takes to probe them all.
const LINGER: Duration = Duration::from_secs(300);
/// Rounds after which a silent path is given up for one that has answered as often.
const SWITCH_ROUNDS: i16 = 3;
const TRY_ALL_ROUNDS: i16 = 8;
const REDUCE_MTU_ROUNDS: i16 = 5;
/// Rounds without a loss before a working choice is improved, so that a flapping path is not used.
const RETURN_ROUNDS: i16 = 12;
/// A new pair's first rounds are short, so that it has a path by the time its first pods run.
const SHORT_ROUNDS: i16 = 16;
const REPORT_ROUNDS: i16 = 24;
/// Fewer, because the TCP checks have already failed for some time.
const REPORT_TCP_ROUNDS: i16 = 16;

/// The number of consecutive rounds with the same result.
#[derive(Debug, Clone, Copy, Default)]
struct Streak {
    answered: i16,
    lost: i16,
}

impl Streak {
    fn record(&mut self, is_answered: bool) {
        *self = match is_answered {
            true => Self { answered: self.answered.saturating_add(1), lost: 0 },
            false => Self { answered: 0, lost: self.lost.saturating_add(1) },
        };
    }
}

#[derive(Debug)]
pub(super) struct SentProbe {
    pub(super) path: PathKind,
    pub(super) size: ProbeSize,
    pub(super) token: u64,
    is_answered: bool,
}

#[derive(Debug)]
pub(super) struct PairState {
    candidates: Vec<PathKind>,
    is_probed: bool,
    path: PathKind,
    /// Never better than `path`.
    ipv6_path: PathKind,
    best_for_ipv6: PathKind,
    probe_up_to: PathKind,
    /// Indexed by `PathKind`.
    streaks: [Streak; 3],
    /// Of the full-size probes on `path`.
    full_size: Streak,
    is_mtu_reduced: bool,
    has_worked: bool,
    has_vxlan_worked: bool,
    had_any_answer: bool,
    /// In the last round, some path carried UDP but not TCP.
    had_only_udp: bool,
    tcp: PairTcp,
    /// A worse path that the peer may still use, and when it is closed.
    previous_path: Option<(PathKind, Duration)>,
    relay_until: Option<Duration>,
    /// Empty between rounds.
    round: Vec<SentProbe>,
    /// The end of this round, or the start of the next.
    deadline: Duration,
}

impl PairState {
    pub(super) fn new(options: &PathOptions) -> Self {
        let PathChoice { path, ipv6_path, is_mtu_reduced, has_vxlan_worked, .. } =
            options.installed;
        assert!(options.candidates.contains(&path));
        let best_for_ipv6 = best_for_ipv6(options);
        let ipv6_path = if path < best_for_ipv6 { ipv6_path.max(best_for_ipv6) } else { path };
        Self {
            candidates: options.candidates.clone(),
            is_probed: options.is_probed,
            path,
            ipv6_path,
            best_for_ipv6,
            probe_up_to: ipv6_path,
            streaks: Default::default(),
            full_size: Streak::default(),
            is_mtu_reduced,
            has_worked: false,
            has_vxlan_worked,
            had_any_answer: false,
            had_only_udp: false,
            tcp: PairTcp::new(options.installed.uses_gateway_source),
            previous_path: None,
            relay_until: None,
            round: Vec::new(),
            deadline: Duration::ZERO,
        }
    }

    pub(super) fn has_options(&self, options: &PathOptions) -> bool {
        self.candidates == options.candidates
            && self.is_probed == options.is_probed
            && self.best_for_ipv6 == best_for_ipv6(options)
    }

    pub(super) fn choice(&self) -> PathChoice {
        PathChoice {
            path: self.path,
            ipv6_path: self.ipv6_path,
            open_up_to: self.previous_path.map_or(self.path, |it| it.0).max(self.probe_up_to),
            has_vxlan_worked: self.has_vxlan_worked,
            is_mtu_reduced: self.is_mtu_reduced,
            uses_gateway_source: self.path == PathKind::Direct && self.tcp.uses_gateway_source(),
            is_relay_client: self.relay_until.is_some(),
        }
    }

    pub(super) fn health(&self) -> PathHealth {
        match self.lost_rounds() {
            _ if !self.is_probed => PathHealth::Untested,
            _ if self.had_only_udp && self.streak(self.path).lost >= REPORT_TCP_ROUNDS => {
                PathHealth::OnlyUdp
            }
            REPORT_ROUNDS.. if self.streak(self.path).lost < REPORT_ROUNDS => PathHealth::OnlyIpv4,
            REPORT_ROUNDS.. if self.had_any_answer => PathHealth::OnlySmallPackets,
            REPORT_ROUNDS.. => PathHealth::Silent,
            0 if self.has_worked && self.tcp.is_proved(self.path) => PathHealth::Working,
            _ => PathHealth::Testing,
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.is_probed.then_some(self.deadline)
    }

    pub(super) fn can_start_round(&self, now: Duration) -> bool {
        self.is_probed && self.round.is_empty() && now >= self.deadline
    }

    /// Whether the next few rounds may change the choice.
    pub(super) fn is_in_doubt(&self) -> bool {
        let may_leave = |path: PathKind, best: PathKind| match self.streak(path).lost {
            0 => false,
            lost => lost < REPORT_ROUNDS || self.best_answering(best, 1).is_some(),
        };
        let loses_full_size = self.streak(self.path).lost == 0 && self.full_size.lost > 0;
        may_leave(self.path, PathKind::Direct)
            || may_leave(self.ipv6_path, self.best_for_ipv6)
            || (loses_full_size && !self.is_mtu_reduced)
    }

    pub(super) fn start_round(
        &mut self,
        now: Duration,
        random: &mut dyn FnMut() -> u64,
    ) -> &[SentProbe] {
        assert!(self.can_start_round(now));
        let is_short = !self.has_worked && self.lost_rounds() < SHORT_ROUNDS;
        self.deadline = now + if is_short { TICK } else { ROUND_TIMEOUT };
        for &path in self.candidates.iter().filter(|it| **it <= self.probe_up_to) {
            for size in ProbeSize::ALL {
                self.round.push(SentProbe { path, size, token: random(), is_answered: false });
            }
        }
        &self.round
    }

    pub(super) fn receive(&mut self, now: Duration, probe: Probe) {
        if probe.is_answer {
            for sent in self.round.iter_mut().filter(|it| it.token == probe.token) {
                sent.is_answered = true;
                self.tcp.record_offer(sent.path, probe.tcp);
            }
            return;
        }
        if probe.wants_relay && self.is_probed {
            self.relay_until = Some(now + LINGER);
        }
        if let Some((_, until)) = self.previous_path.as_mut().filter(|it| it.0 == probe.path) {
            *until = now + LINGER;
        }
    }

    pub(super) fn has_tcp_failed(&self, path: PathKind) -> bool {
        self.tcp.has_failed(path)
    }

    pub(super) fn start_tcp_checks(&mut self, now: Duration, peer: Ipv4Addr) -> Vec<TcpCheck> {
        let answered = self.round.iter().filter(|it| it.is_answered && it.size > ProbeSize::Small);
        answered.flat_map(|it| self.tcp.start(now, peer, it.path)).collect()
    }

    pub(super) fn finish_tcp_check(
        &mut self,
        check: TcpCheck,
        has_passed: bool,
        interval: Duration,
    ) -> bool {
        let has_changed = self.tcp.finish(check, has_passed, interval);
        if has_changed && !has_passed && self.round.is_empty() {
            self.deadline = Duration::ZERO;
        }
        has_changed
    }

    pub(super) fn advance(&mut self, now: Duration) {
        self.previous_path = self.previous_path.filter(|it| now < it.1);
        self.relay_until = self.relay_until.filter(|it| now < *it);
        if self.round.is_empty() || now < self.deadline {
            return;
        }
        self.record_round();
        self.choose(now);
        // Idle pairs share one wake-up.
        let next_idle = Duration::from_secs((now.as_secs() + 1).next_multiple_of(IDLE_SECONDS));
        self.deadline = if self.is_in_doubt() { now } else { next_idle };
    }

    fn streak(&self, path: PathKind) -> Streak {
        self.streaks[path as usize]
    }

    pub(super) fn lost_rounds(&self) -> i16 {
        self.streak(self.path).lost.max(self.streak(self.ipv6_path).lost)
    }

    /// Leaves out the candidates that are better than `best`.
    fn best_answering(&self, best: PathKind, rounds: i16) -> Option<PathKind> {
        self.candidates
            .iter()
            .copied()
            .find(|it| *it >= best && self.streak(*it).answered >= rounds)
    }

    fn record_round(&mut self) {
        let round = std::mem::take(&mut self.round);
        let carries = |path: PathKind, size: ProbeSize| {
            round.iter().any(|it| it.is_answered && it.path == path && it.size >= size)
        };
        self.had_only_udp = false;
        for path in PathKind::ALL {
            let carries_udp = carries(path, ProbeSize::Reduced);
            if round.iter().all(|it| it.path != path) {
                self.tcp.forget(path);
            } else if !carries_udp {
                self.tcp.interrupt(path);
            }
            self.had_only_udp |= carries_udp && self.tcp.is_blocked(path);
            self.streaks[path as usize].record(carries_udp && !self.tcp.is_blocked(path));
        }
        // UDP is enough, because the TCP checks need the VXLAN guard to open.
        self.has_vxlan_worked |= carries(PathKind::Vxlan, ProbeSize::Reduced);
        if carries(self.path, ProbeSize::Reduced) {
            self.full_size.record(carries(self.path, ProbeSize::Full));
        }
        self.had_any_answer = round.iter().any(|it| it.is_answered);
    }

    fn choose(&mut self, now: Duration) {
        let path = self.next_path(self.path, PathKind::Direct);
        let ipv6_path = match path < self.best_for_ipv6 {
            true => self.next_path(self.ipv6_path, self.best_for_ipv6),
            false => path,
        };
        if ipv6_path < self.ipv6_path {
            self.previous_path = Some((self.choice().open_up_to, now + LINGER));
        }
        if path != self.path {
            (self.full_size, self.is_mtu_reduced) = (Streak::default(), false);
        }
        (self.path, self.ipv6_path) = (path, ipv6_path);
        self.is_mtu_reduced |= self.full_size.lost >= REDUCE_MTU_ROUNDS;
        self.is_mtu_reduced &= self.full_size.answered < RETURN_ROUNDS;
        self.has_worked |= self.lost_rounds() == 0;
        self.probe_up_to = self.worst_to_probe(path).max(self.worst_to_probe(ipv6_path));
        self.has_vxlan_worked &= self.choice().open_up_to >= PathKind::Vxlan;
    }

    fn next_path(&self, current: PathKind, best: PathKind) -> PathKind {
        let replacement = if self.streak(current).lost >= SWITCH_ROUNDS {
            self.best_answering(best, SWITCH_ROUNDS)
        } else {
            self.best_answering(best, RETURN_ROUNDS).filter(|it| *it < current)
        };
        replacement.unwrap_or(current)
    }

    fn worst_to_probe(&self, current: PathKind) -> PathKind {
        let mut worse = self.candidates.iter().copied().filter(|it| *it > current);
        let fallback = match self.streak(current).lost {
            TRY_ALL_ROUNDS.. => worse.next_back(),
            SWITCH_ROUNDS..TRY_ALL_ROUNDS => worse.next(),
            _ => None,
        };
        fallback.unwrap_or(current)
    }
}

/// `Direct` means that there is no choice for IPv6.
fn best_for_ipv6(options: &PathOptions) -> PathKind {
    match options.has_ipv6 && options.candidates.contains(&PathKind::Vxlan) {
        true => PathKind::Vxlan,
        false => PathKind::Direct,
    }
}
