//! Decides which hosts are suspected to have lost power or their network. This module does no IO.
//!
//! Every control host watches the keep-alives of its connections. When a host goes quiet, it probes that host's kernel,
//! which still answers while kactor is stopped, paused or starved. The leader suspects a host that is silent to itself
//! and to every other control host that it hears.
//!
//! Time is counted in ticks that this process has run, so its own pause never looks like the silence of others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use kactor_controllers::node_lifecycle::SUSPICION_DELAY;
use kactor_protocol::HostId;

pub(crate) const TICK: Duration = Duration::from_millis(250);
/// Keep-alives arrive every four ticks.
const QUIET_TICKS: u64 = 6;
const SILENT_TICKS: u64 = (SUSPICION_DELAY.as_millis() / TICK.as_millis()) as u64;
/// This many probes in a row must go unanswered, so that packet loss is not silence.
const SILENT_PROBES: u32 = 6;
/// How long a suspected host must be heard again to count as connected.
const RECOVERY_TICKS: u64 = 12;
/// How long another control host's report counts.
const REPORT_TICKS: u64 = 4;
const MINUTE_TICKS: u64 = 240;
/// Allows one retransmission of the SYN.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds the open sockets.
const PROBES_PER_TICK_MAX: usize = 32;

/// What this host sees of its live connections to another host.
#[derive(Debug, Clone, Copy)]
pub struct LinkActivity {
    /// Rises whenever a packet arrives, and falls when one of the connections closes.
    pub n_received: u64,
    /// The address that the packets come from.
    pub source: SocketAddr,
}

/// The result of probing a host's kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The connection was accepted or refused.
    Answered,
    Unanswered,
    /// This host could not send the probe, which says nothing about the other.
    NotSent,
}

/// Another member of the cluster, at one tick.
pub(crate) struct PeerSample<'a> {
    pub host: &'a HostId,
    pub is_control: bool,
    pub advertised: SocketAddr,
    pub link: Option<LinkActivity>,
}

/// All times are ticks.
#[derive(Default)]
struct PeerHealth {
    is_control: bool,
    sampled_at: u64,
    n_received: u64,
    /// The last packet from the host's kactor.
    heard_at: Option<u64>,
    /// Since when those packets have arrived without a gap.
    heard_since: u64,
    /// The last packet or answered probe.
    alive_at: u64,
    /// `None` for a host that was never heard, or only through NAT.
    probe_address: Option<SocketAddr>,
    /// Whether probes reach the host while it is up. If a firewall drops them, silence proves nothing.
    answers_probes: Option<bool>,
    probed_at: Option<u64>,
    /// The probes since `alive_at`.
    n_probes: u32,
    /// The hosts that this control host last reported as silent, and when.
    report: (u64, BTreeSet<String>),
}

impl PeerHealth {
    fn is_heard(&self, now: u64) -> bool {
        self.heard_at.is_some_and(|it| now - it < QUIET_TICKS)
    }

    fn is_recovered(&self, now: u64) -> bool {
        self.is_heard(now) && self.heard_at >= Some(self.heard_since + RECOVERY_TICKS)
    }

    fn is_quiet(&self, now: u64) -> bool {
        now - self.alive_at >= QUIET_TICKS
    }

    /// A host whose kactor is stopped is quiet for one tick before each probe that its kernel answers.
    fn is_missing(&self, now: u64) -> bool {
        let is_only_probed = self.heard_at.is_some_and(|it| it < self.alive_at);
        now - self.alive_at >= QUIET_TICKS + u64::from(is_only_probed)
    }

    fn is_silent(&self, now: u64) -> bool {
        now - self.alive_at >= SILENT_TICKS
            && (self.n_probes >= SILENT_PROBES || self.probe_address.is_none())
    }

    fn needs_probe(&self, now: u64) -> bool {
        let interval = match (self.is_quiet(now), self.answers_probes) {
            (true, _) if self.n_probes < SILENT_PROBES => 1,
            (true, _) if now - self.alive_at < MINUTE_TICKS => 4,
            (true, _) => 40,
            // These probes only test the path.
            (false, None) => SILENT_TICKS,
            (false, Some(false)) => MINUTE_TICKS,
            (false, Some(true)) => 10 * MINUTE_TICKS,
        };
        self.probe_address.is_some() && self.probed_at.is_none_or(|it| now - it >= interval)
    }
}

#[derive(Default)]
pub(crate) struct HostMonitor {
    now: u64,
    /// The last tick at which most hosts were quiet.
    mass_failure_at: Option<u64>,
    peers: BTreeMap<HostId, PeerHealth>,
}

impl HostMonitor {
    /// Advances by one tick, and returns the probes to send.
    pub fn tick<'a>(
        &mut self,
        samples: impl Iterator<Item = PeerSample<'a>>,
        suspected: &BTreeSet<String>,
    ) -> Vec<(HostId, SocketAddr)> {
        self.now += 1;
        let now = self.now;
        for sample in samples {
            let new = || PeerHealth { alive_at: now, ..PeerHealth::default() };
            let peer = self.peers.entry(sample.host.clone()).or_insert_with(new);
            (peer.is_control, peer.sampled_at) = (sample.is_control, now);
            let n_before =
                std::mem::replace(&mut peer.n_received, sample.link.map_or(0, |it| it.n_received));
            let Some(link) = sample.link.filter(|it| it.n_received > n_before) else {
                continue;
            };
            if !peer.is_heard(now - 1) {
                peer.heard_since = now;
            }
            peer.heard_at = Some(now);
            (peer.alive_at, peer.n_probes) = (now, 0);
            // A host chooses its advertised address, and behind NAT that address may be another machine's.
            let is_direct = link.source.ip().to_canonical() == sample.advertised.ip();
            // Port 0 means that the host accepts no connections.
            let address = Some(sample.advertised).filter(|it| is_direct && it.port() != 0);
            if peer.probe_address != address {
                (peer.probe_address, peer.answers_probes, peer.probed_at) = (address, None, None);
            }
        }
        self.peers.retain(|_, it| it.sampled_at == now);
        self.track_mass_failure(suspected);
        let mut due: Vec<_> = self.peers.iter_mut().filter(|it| it.1.needs_probe(now)).collect();
        due.sort_by_key(|it| (!it.1.is_quiet(now), it.1.probed_at));
        let mut probes = Vec::new();
        for (host, peer) in due.into_iter().take(PROBES_PER_TICK_MAX) {
            peer.probed_at = Some(now);
            peer.n_probes = peer.n_probes.saturating_add(u32::from(peer.is_quiet(now)));
            probes.extend(peer.probe_address.map(|it| (host.clone(), it)));
        }
        probes
    }

    /// If most hosts vanish together, this host's own network is the more likely cause. When it returns, they are not
    /// all heard at the same moment, so the probes that were lost meanwhile must not count against the later ones.
    fn track_mass_failure(&mut self, suspected: &BTreeSet<String>) {
        let now = self.now;
        let trusted = || self.peers.iter().filter(|it| !suspected.contains(it.0.as_str()));
        if 2 * trusted().filter(|it| it.1.is_missing(now)).count() > trusted().count() + 1 {
            self.mass_failure_at = Some(now);
        } else if self.mass_failure_at == Some(now - 1) {
            self.peers.values_mut().for_each(|it| it.n_probes = 0);
        }
    }

    /// Returns true if this result is the first to show that probes do not reach a running host.
    pub fn record_probe(&mut self, host: &HostId, outcome: ProbeOutcome) -> bool {
        let Some(peer) = self.peers.get_mut(host) else { return false };
        match outcome {
            ProbeOutcome::Answered => {
                (peer.alive_at, peer.n_probes, peer.answers_probes) = (self.now, 0, Some(true));
            }
            ProbeOutcome::NotSent => (peer.alive_at, peer.n_probes) = (self.now, 0),
            ProbeOutcome::Unanswered if peer.is_recovered(self.now) => {
                return peer.answers_probes.replace(false) != Some(false);
            }
            ProbeOutcome::Unanswered => {}
        }
        false
    }

    pub fn record_report(&mut self, from: &HostId, silent: BTreeSet<String>) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.report = (self.now, silent);
        }
    }

    /// The silent hosts, with the length of their silence.
    pub fn silent_hosts(&self) -> impl Iterator<Item = (&HostId, Duration)> {
        let silent = self.peers.iter().filter(|it| it.1.is_silent(self.now));
        let ages = silent.map(|(host, it)| (host, self.now - it.alive_at));
        ages.map(|(host, age)| (host, TICK * age as u32))
    }

    /// The hosts that cannot be suspected, because no probe is known to reach them.
    pub fn unprobed_hosts(&self) -> impl Iterator<Item = &HostId> {
        self.peers.iter().filter(|it| it.1.answers_probes != Some(true)).map(|it| it.0)
    }

    /// The leader's decision: the hosts whose suspicion begins (true), and the suspected hosts that are connected again
    /// (false). `returning_hosts` decides when their suspicion ends.
    pub fn verdicts(&self, suspected: &BTreeSet<String>) -> Vec<(&HostId, bool)> {
        let now = self.now;
        let is_settled = self.mass_failure_at.is_none_or(|it| now - it > SILENT_TICKS);
        // A control host of an earlier version reports nothing, and so prevents any suspicion.
        let is_confirmed = |host: &HostId| {
            let mut witnesses = self.peers.values().filter(|it| it.is_control && it.is_heard(now));
            witnesses
                .all(|it| now - it.report.0 <= REPORT_TICKS && it.report.1.contains(host.as_str()))
        };
        let mut verdicts = Vec::new();
        for (host, peer) in &self.peers {
            if suspected.contains(host.as_str()) {
                verdicts.extend(peer.is_recovered(now).then_some((host, false)));
            } else if peer.is_silent(now)
                && peer.answers_probes == Some(true)
                && is_settled
                && is_confirmed(host)
            {
                verdicts.push((host, true));
            }
        }
        verdicts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a leader with two workers for ten seconds, and for ten more after `w1` has stopped sending.
    fn is_suspected(source: [u8; 4], before: ProbeOutcome, after: ProbeOutcome) -> bool {
        let hosts = ["w1", "w2"].map(|it| HostId::new(it).unwrap());
        let mut monitor = HostMonitor::default();
        for tick in 0..80_u64 {
            let samples = hosts.iter().zip([tick.min(40), tick]).map(|(host, until)| PeerSample {
                host,
                is_control: false,
                advertised: ([192, 0, 2, 1], 6443).into(),
                link: Some(LinkActivity {
                    n_received: 1 + until / 4,
                    source: (source, 6443).into(),
                }),
            });
            for (host, _) in monitor.tick(samples, &BTreeSet::new()) {
                monitor.record_probe(&host, if tick <= 40 { before } else { after });
            }
        }
        monitor.verdicts(&BTreeSet::new()) == [(&hosts[0], true)]
    }

    #[test]
    fn after_a_network_outage_only_a_host_that_stays_silent_is_suspected() {
        let hosts = ["w1", "w2", "w3", "w4"].map(|it| HostId::new(it).unwrap());
        let (address, none) = (SocketAddr::from(([192, 0, 2, 1], 6443)), BTreeSet::new());
        // The network is down from tick 40 to 400. Then w3 is slow to reconnect, and w4 has lost power.
        let reconnects_at = [400, 400, 440, u64::MAX];
        let (mut monitor, mut suspected) = (HostMonitor::default(), BTreeSet::new());
        for tick in 0..420_u64 {
            let link = LinkActivity { n_received: 1 + tick / 4, source: address };
            let samples = hosts.iter().zip(reconnects_at).map(|(host, back_at)| PeerSample {
                host,
                is_control: false,
                advertised: address,
                link: (tick < 40 || tick >= back_at).then_some(link),
            });
            for (host, _) in monitor.tick(samples, &none) {
                if tick < 40 || (tick >= 400 && host != hosts[3]) {
                    monitor.record_probe(&host, ProbeOutcome::Answered);
                }
            }
            suspected.extend(monitor.verdicts(&none).into_iter().map(|it| it.0.clone()));
        }
        assert_eq!(suspected, BTreeSet::from([hosts[3].clone()]));
    }

    #[test]
    fn a_host_is_still_silent_after_a_minute() {
        let (host, advertised) = (HostId::new("w1").unwrap(), ([192, 0, 2, 1], 6443).into());
        let mut monitor = HostMonitor::default();
        for _ in 0..2 * MINUTE_TICKS {
            let sample = PeerSample { host: &host, is_control: false, advertised, link: None };
            monitor.tick([sample].into_iter(), &BTreeSet::new());
        }
        assert_eq!(monitor.silent_hosts().count(), 1);
    }

    #[test]
    fn a_connection_that_times_out_is_no_sign_of_life() {
        let (host, address) =
            (HostId::new("w1").unwrap(), SocketAddr::from(([192, 0, 2, 1], 6443)));
        let mut monitor = HostMonitor::default();
        for n_received in [100; 16].into_iter().chain([50]) {
            let link = Some(LinkActivity { n_received, source: address });
            let sample = PeerSample { host: &host, is_control: false, advertised: address, link };
            monitor.tick([sample].into_iter(), &BTreeSet::new());
        }
        assert_eq!(monitor.silent_hosts().count(), 1);
    }

    #[test]
    fn a_stopped_kactor_does_not_hide_the_failure_of_another_host() {
        let hosts = ["stopped", "off"].map(|it| HostId::new(it).unwrap());
        let (advertised, none) = (SocketAddr::from(([192, 0, 2, 1], 6443)), BTreeSet::new());
        let mut monitor = HostMonitor::default();
        for tick in 0..60_u64 {
            let link = (tick < 40)
                .then_some(LinkActivity { n_received: 1 + tick / 4, source: advertised });
            let samples =
                hosts.iter().map(|host| PeerSample { host, is_control: false, advertised, link });
            for (host, _) in monitor.tick(samples, &none) {
                if tick < 40 || host == hosts[0] {
                    monitor.record_probe(&host, ProbeOutcome::Answered);
                }
            }
        }
        assert_eq!(monitor.verdicts(&none), [(&hosts[1], true)]);
    }

    #[test]
    fn only_a_kernel_that_stops_answering_is_suspected() {
        use ProbeOutcome::{Answered, NotSent, Unanswered};
        let (direct, nat) = ([192, 0, 2, 1], [192, 0, 2, 9]);
        assert!(is_suspected(direct, Answered, Unanswered), "power loss");
        assert!(!is_suspected(direct, Answered, Answered), "only kactor stopped");
        assert!(!is_suspected(direct, Unanswered, Unanswered), "a firewall drops the probes");
        assert!(!is_suspected(direct, Answered, NotSent), "this host has no free socket");
        assert!(!is_suspected(nat, Answered, Unanswered), "the address may be another machine's");
    }
}
