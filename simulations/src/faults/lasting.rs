//! Generates faults that go on until a scenario's time is over: a host that is lost, and trouble that keeps returning.

use std::time::Duration;

use super::generate::FaultGenerator;
use super::{Fault, HostFault, HostSelector, TimedFault, WebhookFault};
use crate::duration_range::DurationRange;

/// The faults begin within this time, so that most of the run is left for the deadlines.
const START_MS: (u64, u64) = (0, 20_000);
/// Of a fault that repeats. It is longer than the leader's lease, and may be longer than a connection's timeout.
const EPISODE_MS: (u64, u64) = (600, 6_000);
/// The time between two episodes.
const CALM_MS: (u64, u64) = (5_000, 25_000);
const LEADER_PERIOD_MS: (u64, u64) = (20_000, 60_000);
const DRAWS_MAX: usize = 100;
const WEBHOOK_RESOURCES: [&str; 4] = ["pods", "nodes", "endpointslices", "jobs"];

/// How a fault goes on.
enum Course {
    Constant,
    Episodes,
    /// It has no duration.
    Every(Duration),
}

impl FaultGenerator<'_> {
    pub(super) fn lasting_faults(&self, (from, until): (Duration, Duration)) -> Vec<TimedFault> {
        let mut faults = Vec::new();
        let mut add = |(fault, course): (Fault, Course)| {
            let at = from + self.duration_in(START_MS);
            let (duration, every) = match course {
                Course::Constant => (Some(until.saturating_sub(at)), None),
                Course::Episodes => {
                    let episode = self.duration_in(EPISODE_MS);
                    (Some(episode), Some(episode + self.duration_in(CALM_MS)))
                }
                Course::Every(period) => (None, Some(period)),
            };
            faults.extend((at < until).then_some(TimedFault { at, duration, every, fault }));
        };
        if self.rng.percent_chance(80) {
            self.lost_host().into_iter().for_each(|it| add((it, Course::Constant)));
        }
        // A draw fails if it needs more hosts than there are.
        let n_troubles = 1 + self.rng.below(2) as usize;
        (0..DRAWS_MAX).filter_map(|_| self.trouble()).take(n_troubles).for_each(&mut add);
        faults
    }

    /// Never the only voter, whose loss would leave nothing to check.
    fn lost_host(&self) -> Option<Fault> {
        let has_one_voter = self.targets.control_hosts.len() < 3;
        let host = self.pick(self.targets.all().get(usize::from(has_one_voter)..)?)?;
        let fault = match self.rng.below(4) {
            0 => HostFault::Isolate,
            1 => HostFault::Kill,
            _ => HostFault::Crash,
        };
        Some(Fault::OnHost(HostSelector::Host(host), fault))
    }

    fn trouble(&self) -> Option<(Fault, Course)> {
        let control_host = || match self.rng.percent_chance(25) {
            true => Some(HostSelector::Leader),
            false => self.pick_control_host().map(HostSelector::Host),
        };
        let on_control_host = |fault| Some(Fault::OnHost(control_host()?, fault));
        let resource = || WEBHOOK_RESOURCES[self.rng.below(4) as usize].to_owned();
        Some(match self.rng.below(14) {
            0..=2 => (on_control_host(HostFault::Pause)?, Course::Episodes),
            3 => {
                let host = HostSelector::Host(self.pick_host()?);
                (Fault::OnHost(host, HostFault::Pause), Course::Episodes)
            }
            4 => {
                (on_control_host(HostFault::Starve(self.duration_in((20, 300))))?, Course::Constant)
            }
            5 => (on_control_host(HostFault::StallDisk)?, Course::Episodes),
            6 => {
                let sync_time = DurationRange::between(Duration::ZERO, self.duration_in((20, 300)));
                (on_control_host(HostFault::SlowDisk(sync_time))?, Course::Constant)
            }
            7 => {
                let (one, other) = self.pick_connected_pair()?;
                (Fault::CutLink(one, other), Course::Episodes)
            }
            8 => {
                let (one, other) = self.pick_connected_pair()?;
                let (from, to) =
                    if self.rng.percent_chance(50) { (one, other) } else { (other, one) };
                (Fault::PartitionOneWay(from, to), Course::Constant)
            }
            9 | 10 => (Fault::ChangeLeader, Course::Every(self.duration_in(LEADER_PERIOD_MS))),
            11 => {
                let slow = WebhookFault::Slow(self.duration_in((100, 2_000)));
                (Fault::Webhook(resource(), slow), Course::Constant)
            }
            12 => (Fault::Webhook(resource(), WebhookFault::Fails), Course::Episodes),
            _ => (Fault::FailBucket, Course::Episodes),
        })
    }
}
