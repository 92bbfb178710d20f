//! The faults: how each is injected and ended, and the wait for the cluster to recover from it.
//!
//! The sleeps here only decide how long a fault lasts. No result depends on them.

use std::thread::sleep;
use std::time::Duration;

use kactor_simulations::SimRng;
use kactor_tests::harness::hosts::LinkProfile;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};

use super::control_plane::{ControlPlaneUnderTest, HOSTS};
use crate::cluster::workload::{OperationMix, Workload};

pub type InjectFault = fn(&mut FaultInjector<'_>, usize);

/// Each function gets the host to act on, and ends its fault before it returns.
pub const FAULTS: &[(&str, InjectFault)] = &[
    ("none", none),
    ("kill", kill),
    ("pause", pause),
    ("partition", partition),
    ("one-way-partition", one_way_partition),
    ("lost-replies", lost_replies),
    ("slow-links", slow_links),
    ("late-acknowledgments", late_acknowledgments),
    ("full-disk", full_disk),
    ("power-cut", power_cut),
    ("power-cut-everywhere", power_cut_everywhere),
    ("restart-alone", restart_alone),
    ("replace-member", replace_member),
];

/// Longer than other waits, because all hosts may have to start on a busy machine.
const RECOVERY_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(3);
const MS: Duration = Duration::from_millis(1);

pub struct FaultInjector<'a> {
    plane: &'a mut dyn ControlPlaneUnderTest,
    load: &'a Workload,
    rng: SimRng,
    leader: usize,
    had_full_disk: [bool; HOSTS],
}

impl<'a> FaultInjector<'a> {
    pub fn new(plane: &'a mut dyn ControlPlaneUnderTest, load: &'a Workload, seed: u64) -> Self {
        // Partitions use the relay too, because it changes a link at once.
        plane.hosts().set_link_profiles(LinkProfile::default());
        let rng = SimRng::new(seed, "faults");
        Self { plane, load, rng, leader: 0, had_full_disk: [false; HOSTS] }
    }

    /// Injects a fault under full load, and waits until every host serves again.
    pub fn run(&mut self, name: &str, inject: InjectFault) {
        self.leader = self.plane.leader();
        let host = (self.leader + [0, 0, 1, 2][self.rng.below(4) as usize]) % HOSTS;
        self.load.wait_for_writes(20);
        let leader = self.leader + 1;
        self.load.note_fault(format!("{name} (host-{}; the leader is host-{leader})", host + 1));
        inject(self, host);
        (0..HOSTS).for_each(|it| self.load.set_host_mix(it, OperationMix::Full));
        self.plane.hosts().set_link_profiles(LinkProfile::default());
        let timeout = PollTimeout::new(RECOVERY_TIMEOUT);
        loop {
            (0..HOSTS).for_each(|it| self.plane.restart_exited(it, self.had_full_disk[it]));
            let Err(problem) = self.load.read_from_all_hosts() else { break };
            assert!(!timeout.is_expired(), "the cluster did not recover from {name}: {problem}");
            timeout.pause();
        }
        self.had_full_disk = [false; HOSTS];
    }

    fn sleep_between(&self, min_ms: u32, max_ms: u32) {
        sleep(MS * (min_ms + self.rng.below(u64::from(max_ms - min_ms)) as u32));
    }

    /// Lets the fault last for a time that is sometimes shorter than an election, and usually longer.
    fn hold(&self) {
        self.sleep_between(200, 4000);
    }

    /// Lets the fault last until `is_done`, but no longer than `limit`.
    fn hold_until(&self, limit: Duration, is_done: impl Fn() -> bool) {
        let timeout = PollTimeout::new(limit);
        while !is_done() && !timeout.is_expired() {
            timeout.pause();
        }
    }

    fn drop_packets(&mut self, from: usize, to: usize) {
        let profile = LinkProfile { lost_per_mille: 1000, ..LinkProfile::default() };
        self.plane.hosts().set_link_profile(from, to, profile);
    }

    fn cut_power(&mut self, hosts: &[usize]) {
        // Paused first, so that no process sees its disk fail and reacts.
        hosts.iter().for_each(|it| self.plane.set_paused(*it, true));
        hosts.iter().for_each(|it| self.plane.hosts().host(*it).disk().cut());
        for &host in hosts {
            self.plane.kill(host);
            self.plane.hosts().host(host).disk().remount();
        }
        hosts.iter().for_each(|it| self.plane.spawn(*it));
    }
}

fn others(host: usize) -> [usize; 2] {
    [(host + 1) % HOSTS, (host + 2) % HOSTS]
}

/// A follower lags behind the leader on a healthy cluster too.
fn none(it: &mut FaultInjector<'_>, _: usize) {
    it.load.wait_for_writes(200);
}

fn kill(it: &mut FaultInjector<'_>, host: usize) {
    it.plane.kill(host);
    it.hold();
    it.plane.spawn(host);
}

fn pause(it: &mut FaultInjector<'_>, host: usize) {
    it.plane.set_paused(host, true);
    it.hold();
    it.plane.set_paused(host, false);
}

fn partition(it: &mut FaultInjector<'_>, host: usize) {
    for other in others(host) {
        it.drop_packets(host, other);
        it.drop_packets(other, host);
    }
    it.sleep_between(2000, 5000);
}

/// The host cannot send to, or cannot receive from, one or both of the others.
fn one_way_partition(it: &mut FaultInjector<'_>, host: usize) {
    let (is_sending, n_links) = (it.rng.percent_chance(50), 1 + it.rng.below(2) as usize);
    for other in others(host).into_iter().take(n_links) {
        if is_sending { it.drop_packets(host, other) } else { it.drop_packets(other, host) }
    }
    it.hold();
}

/// A follower's writes are committed, but it hears nothing of that until the leader has died. It must not repeat them.
fn lost_replies(it: &mut FaultInjector<'_>, host: usize) {
    let leader = it.leader;
    let follower = if host == leader { others(leader)[0] } else { host };
    // A repeated create does harm once its object has been deleted. Other writes fail their revision precondition.
    (0..HOSTS).for_each(|host| it.load.set_host_mix(host, OperationMix::Deletes));
    it.sleep_between(300, 500);
    others(follower).into_iter().for_each(|other| it.drop_packets(other, follower));
    it.load.set_host_mix(follower, OperationMix::Creates);
    it.load.acknowledged(); // Keeps the full rate.
    it.sleep_between(700, 1500);
    it.plane.kill(leader);
    it.plane.hosts().set_link_profiles(LinkProfile::default());
    it.sleep_between(1000, 2500);
    it.plane.spawn(leader);
}

fn slow_links(it: &mut FaultInjector<'_>, _: usize) {
    let delay = MS * it.rng.below(200) as u32;
    it.plane.hosts().set_link_profiles(LinkProfile {
        delay,
        jitter: delay,
        lost_per_mille: 30,
        duplicated_per_mille: 50,
        reordered_per_mille: 100,
        reorder_delay: 4 * delay,
    });
    it.sleep_between(2000, 5000);
}

/// The acknowledgments of the leader's last appends reach it after the others have elected a new leader. It must not
/// take them as proof that it still leads.
fn late_acknowledgments(it: &mut FaultInjector<'_>, _: usize) {
    let leader = it.leader;
    for follower in others(leader) {
        let delay = MS * (1000 + it.rng.below(600) as u32);
        let profile = LinkProfile { delay, ..LinkProfile::default() };
        it.plane.hosts().set_link_profile(follower, leader, profile);
    }
    it.sleep_between(30, 100);
    // With further writes, the late acknowledgments would not be those of the end of its log.
    it.load.set_host_mix(leader, OperationMix::Reads);
    it.sleep_between(80, 150);
    others(leader).into_iter().for_each(|follower| it.drop_packets(leader, follower));
    it.load.acknowledged(); // Keeps the full rate until the acknowledgments have arrived.
    it.sleep_between(2000, 3000);
}

/// Fills the disks of one, two or all hosts.
fn full_disk(it: &mut FaultInjector<'_>, host: usize) {
    let hosts: Vec<usize> = (0..=it.rng.below(3) as usize).map(|n| (host + n) % HOSTS).collect();
    for &host in &hosts {
        it.had_full_disk[host] = true;
        it.plane.hosts().host(host).disk().fill();
    }
    it.sleep_between(3000, 6000);
    hosts.iter().for_each(|host| it.plane.hosts().host(*host).disk().free_space());
}

fn power_cut(it: &mut FaultInjector<'_>, host: usize) {
    it.cut_power(&[host]);
}

fn power_cut_everywhere(it: &mut FaultInjector<'_>, _: usize) {
    it.cut_power(&[0, 1, 2]);
}

/// A host restarts without a quorum, from a checkpoint that is older than what it has served and refused.
fn restart_alone(it: &mut FaultInjector<'_>, host: usize) {
    const LIMIT: Duration = Duration::from_secs(10);
    it.load.write_large_objects();
    let revocations = it.load.revocations();
    it.hold_until(LIMIT, || it.load.revocations() >= revocations + 2);
    it.sleep_between(1200, 1500); // Long enough to probe each recent grant once.
    if it.rng.percent_chance(50) {
        it.plane.stop(host)
    } else {
        it.plane.kill(host)
    }
    others(host).into_iter().for_each(|other| it.plane.kill(other));
    let responses = it.load.responses_from(host);
    it.plane.spawn(host);
    it.hold_until(LIMIT, || it.load.responses_from(host) >= responses + 10);
    it.sleep_between(1200, 1500);
    others(host).into_iter().for_each(|other| it.plane.spawn(other));
}

fn replace_member(it: &mut FaultInjector<'_>, host: usize) {
    it.plane.remove_member(host);
    it.load.note_replaced_host(host);
    it.plane.add_member(host);
}
