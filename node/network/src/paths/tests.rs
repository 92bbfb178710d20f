//! Runs the two ends of a pair over seeded models of a network.

use std::collections::BTreeSet;

use super::PathKind::{Direct, Tunnel, Vxlan};
use super::tcp::TcpSource;
use super::*;

const PEER: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);

/// The largest packet that arrives, by path and sender.
type Capacities = [[usize; 2]; 3];
const OPEN: Capacities = [[1500; 2]; 3];
/// Only the tunnel's connection carries packets to the second host.
const NAT: Capacities = [[0, 0], [0, 1500], [1500, 1500]];

fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    *state >> 24
}

fn options(candidates: &[PathKind]) -> PathOptions {
    PathOptions {
        candidates: candidates.to_vec(),
        is_probed: true,
        has_ipv6: false,
        installed: PathChoice::new(candidates[0]),
    }
}

#[derive(Default)]
struct PairModel {
    ends: [PathSelector; 2],
    now: Duration,
    seed: u64,
    loss_percent: u64,
    /// Whether connections fail, by path and client.
    loses_tcp: [[bool; 2]; 3],
    /// The second host refuses connections from the first host's address.
    trusts_only_pods: bool,
    /// The second host runs 0.3.
    is_mixed: bool,
    /// The checks that will time out, with their client and the time.
    failing: Vec<(usize, TcpCheck, Duration)>,
    n_tcp_checks: usize,
}

impl PairModel {
    fn new(seed: u64, candidates: &[PathKind]) -> Self {
        let mut model = Self { seed, ..Self::default() };
        for end in &mut model.ends {
            end.set_peers([(PEER, &options(candidates))].into_iter());
        }
        model
    }

    fn result(&self, end: usize) -> (PathChoice, PathHealth) {
        self.ends[end].results().map(|it| (it.1, it.2)).next().unwrap()
    }

    fn restart(&mut self, end: usize, candidates: &[PathKind]) {
        let options = PathOptions { installed: self.result(end).0, ..options(candidates) };
        self.ends[end] = PathSelector::default();
        self.failing.retain(|it| it.0 != end);
        self.ends[end].set_peers([(PEER, &options)].into_iter());
    }

    /// Returns the paths that either end used. Every probe also gets an answer with a wrong token.
    fn run(&mut self, seconds: u64, network: Capacities) -> BTreeSet<PathKind> {
        let (until, mut used) = (self.now + Duration::from_secs(seconds), BTreeSet::new());
        while self.now < until {
            self.now += TICK;
            for (end, check, _) in self.failing.extract_if(.., |it| it.2 <= self.now) {
                self.ends[end].finish_tcp_check(check, false);
            }
            for end in 0..2 {
                let probes = self.ends[end].tick(self.now, &mut || next_random(&mut self.seed));
                for (_, probe, size) in probes {
                    let forged = Probe { is_answer: true, token: !probe.token, ..probe };
                    assert_eq!(self.ends[end].receive(self.now, PEER, forged), None);
                    if let Some(answer) = self.deliver(network, end, probe, size) {
                        let offer = self.ends[1 - end].tcp_offer(PEER, probe.path, NonZeroU16::MIN);
                        let answer = Probe { tcp: (!self.is_mixed).then_some(offer), ..answer };
                        assert_eq!(self.deliver(network, 1 - end, answer, size), None);
                        self.connect(end);
                    }
                }
                used.insert(self.result(end).0.path);
            }
        }
        used
    }

    fn connect(&mut self, end: usize) {
        for check in self.ends[end].start_tcp_checks(self.now, PEER) {
            self.n_tcp_checks += 1;
            let is_refused = self.trusts_only_pods && end == 0 && check.source == TcpSource::Host;
            if is_refused || self.loses_tcp[check.path as usize][end] {
                self.failing.push((end, check, self.now + Duration::from_millis(7500)));
            } else {
                self.ends[end].finish_tcp_check(check, true);
            }
        }
    }

    fn deliver(
        &mut self,
        network: Capacities,
        from: usize,
        probe: Probe,
        size: ProbeSize,
    ) -> Option<Probe> {
        let arrives = probe.path <= self.result(1 - from).0.open_up_to
            && size.packet_bytes() <= network[probe.path as usize][from]
            && next_random(&mut self.seed) % 100 >= self.loss_percent;
        if arrives { self.ends[1 - from].receive(self.now, PEER, probe) } else { None }
    }

    fn random_network(&mut self) -> Capacities {
        let mut draw = || [0, 600, 1280, 1500, 1500][(next_random(&mut self.seed) % 5) as usize];
        [[draw(), draw()], [draw(), draw()], [draw(), draw()]]
    }
}

#[test]
fn both_ends_agree_on_the_best_path_after_any_faults_and_keep_it() {
    for seed in 0..150_usize {
        // A shared link, a router, and encryption.
        let all = PathKind::ALL;
        let candidates = &all[seed % 3..];
        let mut model = PairModel::new(seed as u64, candidates);
        for phase in 0..6 {
            model.loss_percent = next_random(&mut model.seed) % 50;
            let (seconds, network) = (next_random(&mut model.seed) % 40, model.random_network());
            assert!(model.run(seconds, network).iter().all(|it| candidates.contains(it)), "{seed}");
            if seconds < 8 {
                model.restart(phase % 2, candidates);
            }
        }
        model.loss_percent = 0;
        let network = if seed < 9 { NAT } else { model.random_network() };
        model.run(180, network);
        let capacity = |it: PathKind| network[it as usize][0].min(network[it as usize][1]);
        let Some(best) = candidates.iter().copied().find(|it| capacity(*it) >= 1280) else {
            assert!((0..2).all(|it| model.result(it).1 < PathHealth::Testing), "{seed}");
            continue;
        };
        model.restart(0, candidates);
        assert_eq!(model.run(320, network), BTreeSet::from([best]), "{seed}");
        for (choice, health) in [model.result(0), model.result(1)] {
            assert_eq!((choice.open_up_to, health), (best, PathHealth::Working), "{seed}");
            assert_eq!(choice.is_mtu_reduced, capacity(best) < 1500, "{seed}");
        }
    }
}

#[test]
fn both_ends_leave_a_path_that_loses_tcp_in_either_direction_and_return() {
    for faults in 0..64_usize {
        let mut model = PairModel::new(faults as u64, &PathKind::ALL);
        model.loses_tcp = [0, 2, 4].map(|path| [0, 1].map(|end| faults >> (path + end) & 1 == 1));
        let best = PathKind::ALL.into_iter().find(|it| model.loses_tcp[*it as usize] == [false; 2]);
        model.run(70, OPEN);
        for (choice, health) in [model.result(0), model.result(1)] {
            let expected =
                best.map_or((choice.path, PathHealth::OnlyUdp), |it| (it, PathHealth::Working));
            assert_eq!((choice.path, health), expected, "{faults:06b}");
        }
        if let Some(best) = best {
            assert_eq!(model.run(400, OPEN), BTreeSet::from([best]), "{faults:06b}");
        }
        model.loses_tcp = Default::default();
        model.run(100, OPEN);
        assert_eq!(model.run(1, OPEN), BTreeSet::from([Direct]), "{faults:06b}");
    }
}

#[test]
fn path_works_only_once_tcp_has_passed_unless_the_peer_is_too_old() {
    for (is_mixed, expected) in [(false, PathHealth::Testing), (true, PathHealth::Working)] {
        let mut model = PairModel::new(1, &PathKind::ALL);
        (model.is_mixed, model.loses_tcp) = (is_mixed, [[true; 2]; 3]);
        model.run(if is_mixed { 100 } else { 5 }, OPEN);
        assert_eq!(model.result(0), (PathChoice::new(Direct), expected));
    }
}

#[test]
fn host_address_is_given_up_only_while_it_is_refused() {
    let mut model = PairModel::new(1, &PathKind::ALL);
    for trusts_only_pods in [false, true, false] {
        model.trusts_only_pods = trusts_only_pods;
        assert_eq!(model.run(30, OPEN), BTreeSet::from([Direct]));
        model.restart(0, &PathKind::ALL);
        model.run(1, OPEN);
        let choice =
            PathChoice { uses_gateway_source: trusts_only_pods, ..PathChoice::new(Direct) };
        assert_eq!(model.result(0), (choice, PathHealth::Working));
        assert_eq!(model.result(1), (PathChoice::new(Direct), PathHealth::Working));
    }
}

#[test]
fn idle_host_opens_few_connections_in_a_cluster_of_any_size() {
    for (n_peers, expected) in [(1, 40), (400, 2400)] {
        let mut model = PairModel::default();
        let (selector, options) = (&mut model.ends[0], options(&PathKind::ALL));
        selector.set_peers((0..n_peers).map(|it| (Ipv4Addr::from_bits(it), &options)));
        for now in (0..1200).map(|it| TICK * it) {
            for (peer, probe, _) in selector.tick(now, &mut || next_random(&mut model.seed)) {
                let tcp = Some(selector.tcp_offer(peer, probe.path, NonZeroU16::MIN));
                selector.receive(now, peer, Probe { is_answer: true, tcp, ..probe });
                for check in selector.start_tcp_checks(now, peer) {
                    model.n_tcp_checks += 1;
                    selector.finish_tcp_check(check, true);
                }
            }
        }
        assert!((expected / 2..=expected).contains(&model.n_tcp_checks), "{}", model.n_tcp_checks);
    }
}

#[test]
fn outages_and_light_loss_change_no_path() {
    for seed in 0..40 {
        let mut model = PairModel::new(seed, &PathKind::ALL);
        model.loss_percent = 2;
        for network in [OPEN, [[0; 2]; 3], OPEN, [[0, 1500]; 3], OPEN] {
            assert_eq!(model.run(seed + 1, network), BTreeSet::from([Direct]), "{seed}");
        }
    }
}

#[test]
fn flapping_path_is_not_used_until_it_is_stable() {
    let (mut model, filtered) = (PairModel::new(1, &PathKind::ALL), [[0, 1500], OPEN[1], OPEN[2]]);
    model.run(3, filtered);
    for network in [OPEN, filtered].repeat(10) {
        assert_eq!(model.run(20, network), BTreeSet::from([Vxlan]));
    }
    model.run(70, OPEN);
    assert_eq!(model.run(1, OPEN), BTreeSet::from([Direct]));
}

#[test]
fn ipv6_finds_its_own_path_and_leaves_ipv4_direct() {
    let mut model = PairModel::default();
    let dual_stack = PathOptions { has_ipv6: true, ..options(&PathKind::ALL) };
    for end in &mut model.ends {
        end.set_peers([(PEER, &dual_stack)].into_iter());
    }
    for (network, expected) in [
        ([OPEN[0], [0; 2], [0; 2]], (Vxlan, PathHealth::OnlyIpv4)),
        ([OPEN[0], [0; 2], OPEN[2]], (Tunnel, PathHealth::Working)),
        (OPEN, (Vxlan, PathHealth::Working)),
    ] {
        assert_eq!(model.run(90, network), BTreeSet::from([Direct]));
        for (choice, health) in [model.result(0), model.result(1)] {
            assert_eq!((choice.ipv6_path, health), expected);
        }
    }
}

#[test]
fn vxlan_is_trusted_only_after_an_answer_and_while_it_is_needed() {
    let mut model = PairModel::new(1, &PathKind::ALL);
    for (seconds, network, expected) in [
        (30, [[0; 2]; 3], false),
        (30, NAT, false),
        (90, [[0; 2], OPEN[1], OPEN[2]], true),
        (90, OPEN, true),
        (400, OPEN, false),
    ] {
        model.run(seconds, network);
        assert_eq!(model.result(0).0.has_vxlan_worked, expected, "{seconds} {network:?}");
    }
}

#[test]
fn forged_probes_open_no_path_and_strangers_get_no_answer() {
    let mut model = PairModel::new(1, &PathKind::ALL);
    for token in 0..60 {
        let probe =
            Probe { is_answer: token < 30, wants_relay: true, path: Tunnel, token, tcp: None };
        assert_eq!(model.ends[0].receive(model.now, Ipv4Addr::new(10, 244, 1, 7), probe), None);
        model.ends[0].receive(model.now, PEER, probe);
        model.run(1, OPEN);
        assert_eq!(model.result(0).0.open_up_to, Direct);
    }
}

#[test]
fn single_host_and_old_peer_need_no_timer() {
    let mut selector = PathSelector::default();
    assert_eq!(selector.deadline(), None);
    selector
        .set_peers([(PEER, &PathOptions { is_probed: false, ..options(&[Direct]) })].into_iter());
    assert!(selector.tick(TICK, &mut || 0).is_empty());
    assert_eq!(selector.deadline(), None);
    assert!(selector.results().eq([(PEER, PathChoice::new(Direct), PathHealth::Untested)]));
}

#[test]
fn probing_of_5000_silent_hosts_is_bounded_and_skips_none() {
    let (mut selector, options) = (PathSelector::default(), options(&PathKind::ALL));
    selector.set_peers((0..5000).map(|it| (Ipv4Addr::from_bits(it), &options)));
    let mut probed = BTreeSet::new();
    for tick in 0..625_u32 {
        let probes = selector.tick(TICK * tick, &mut || 0);
        assert!(probes.len() <= ROUNDS_PER_TICK_MAX * 9);
        assert!(selector.tick(TICK * tick, &mut || 0).is_empty());
        probed.extend(probes.iter().map(|it| it.0));
    }
    assert_eq!(probed.len(), 5000);
}
