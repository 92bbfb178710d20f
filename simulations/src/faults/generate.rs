//! Generates random fault plans according to a fault profile.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Fault, FaultPlan, HostFault, HostSelector, TimedFault};
use crate::duration_range::DurationRange;
use crate::rng::SimRng;

/// The range of intervals between fault starts, in milliseconds.
const INTERVAL_MS: (u64, u64) = (500, 8_000);
/// The ranges of fault durations: short ones below most timeouts, and long ones above them.
const SHORT_MS: (u64, u64) = (20, 3_000);
const LONG_MS: (u64, u64) = (3_000, 20_000);

/// The kinds of faults in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultProfile {
    /// No faults. This profile is named `calm` on the command line and in scenarios.
    NoFaults,
    /// Network faults. This profile is named `lossy` on the command line and in scenarios.
    Network,
    /// Process kills and power losses.
    Crashes,
    Disks,
    Clocks,
    Containers,
    /// Faults that go on or keep returning. `All` leaves them out, so that its seeds give the same faults as ever.
    Lasting,
    All,
}

impl FaultProfile {
    pub const ALL: [FaultProfile; 8] = [
        FaultProfile::NoFaults,
        FaultProfile::Network,
        FaultProfile::Crashes,
        FaultProfile::Disks,
        FaultProfile::Clocks,
        FaultProfile::Containers,
        FaultProfile::Lasting,
        FaultProfile::All,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoFaults => "calm",
            Self::Network => "lossy",
            Self::Crashes => "crashes",
            Self::Disks => "disks",
            Self::Clocks => "clocks",
            Self::Containers => "containers",
            Self::Lasting => "lasting",
            Self::All => "all",
        }
    }
}

impl fmt::Display for FaultProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The name is not a fault profile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown fault profile {0:?}; expected calm, lossy, crashes, disks, clocks, containers, lasting or all"
)]
pub struct UnknownProfile(String);

impl FromStr for FaultProfile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, UnknownProfile> {
        let found = Self::ALL.into_iter().find(|it| it.as_str() == name);
        found.ok_or_else(|| UnknownProfile(name.to_owned()))
    }
}

/// The hosts that faults may affect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FaultTargets {
    pub control_hosts: Vec<String>,
    pub workers: Vec<String>,
    pub has_control_nodes: bool,
}

impl FaultTargets {
    /// The hosts that run pods.
    pub(crate) fn nodes(&self) -> Vec<&String> {
        let control_hosts = self.control_hosts.iter().filter(|_| self.has_control_nodes);
        control_hosts.chain(&self.workers).collect()
    }

    pub(crate) fn all(&self) -> Vec<&String> {
        self.control_hosts.iter().chain(&self.workers).collect()
    }
}

impl FaultPlan {
    /// Generates faults that start between `from` and `until`. Each has a finite duration.
    pub fn generate(
        seed: u64,
        profile: FaultProfile,
        targets: &FaultTargets,
        (from, until): (Duration, Duration),
    ) -> Self {
        let generator = FaultGenerator { rng: SimRng::new(seed, "faults"), targets };
        if profile == FaultProfile::Lasting {
            return Self::new(generator.lasting_faults((from, until)));
        }
        let (mut faults, mut at) = (Vec::new(), from);
        loop {
            at += generator.duration_in(INTERVAL_MS);
            if profile == FaultProfile::NoFaults || at >= until || targets.all().is_empty() {
                return Self::new(faults);
            }
            let duration = generator.duration_in(if generator.rng.percent_chance(60) {
                SHORT_MS
            } else {
                LONG_MS
            });
            let timed = |fault| TimedFault { at, duration: Some(duration), every: None, fault };
            faults.extend(generator.fault(profile).map(timed));
        }
    }
}

pub(super) struct FaultGenerator<'a> {
    pub rng: SimRng,
    pub targets: &'a FaultTargets,
}

impl FaultGenerator<'_> {
    pub fn duration_in(&self, (min, max): (u64, u64)) -> Duration {
        Duration::from_millis(min + self.rng.below(max - min + 1))
    }

    pub fn pick(&self, candidates: &[&String]) -> Option<String> {
        let nth = self.rng.below(candidates.len() as u64);
        candidates.get(usize::try_from(nth).unwrap_or(0)).map(|it| (*it).clone())
    }

    pub fn pick_host(&self) -> Option<String> {
        self.pick(&self.targets.all())
    }

    /// Picks a control host, the only kind with a store on its disk.
    pub fn pick_control_host(&self) -> Option<String> {
        self.pick(&Vec::from_iter(&self.targets.control_hosts))
    }

    fn pick_node(&self) -> Option<String> {
        self.pick(&self.targets.nodes())
    }

    /// Picks two hosts that are connected, which requires one to be a control host.
    pub fn pick_connected_pair(&self) -> Option<(HostSelector, HostSelector)> {
        let one = self.pick_control_host()?;
        let others: Vec<_> = self.targets.all().into_iter().filter(|it| **it != one).collect();
        let other = self.pick(&others)?;
        Some((HostSelector::Host(one), HostSelector::Host(other)))
    }

    /// Returns `None` if the chosen fault has no possible target.
    fn fault(&self, profile: FaultProfile) -> Option<Fault> {
        let on_host = |(host, fault)| Fault::OnHost(HostSelector::Host(host), fault);
        match profile {
            FaultProfile::NoFaults | FaultProfile::Lasting => None,
            FaultProfile::Network => self.network_fault(),
            FaultProfile::Crashes => self.process_fault().map(on_host),
            FaultProfile::Disks => self.disk_fault().map(on_host),
            FaultProfile::Clocks => self.clock_fault().map(on_host),
            FaultProfile::Containers => self.container_fault().map(on_host),
            FaultProfile::All => match self.rng.below(100) {
                0..35 => self.network_fault(),
                35..60 => self.process_fault().map(on_host),
                60..75 => self.disk_fault().map(on_host),
                75..85 => self.clock_fault().map(on_host),
                _ => self.container_fault().map(on_host),
            },
        }
    }

    fn network_fault(&self) -> Option<Fault> {
        Some(match self.rng.below(6) {
            0 => Fault::Partition(self.random_groups()?),
            1 => Fault::OnHost(HostSelector::Host(self.pick_host()?), HostFault::Isolate),
            2 => {
                let (one, other) = self.pick_connected_pair()?;
                match self.rng.percent_chance(50) {
                    true => Fault::PartitionOneWay(one, other),
                    false => Fault::PartitionOneWay(other, one),
                }
            }
            3 => {
                let (one, other) = self.pick_connected_pair()?;
                Fault::ResetConnection(one, other)
            }
            4 => Fault::LossyNetwork,
            _ => Fault::OnHost(
                HostSelector::Host(self.pick_host()?),
                HostFault::AddLatency(self.duration_in((50, 1_500))),
            ),
        })
    }

    /// Splits the hosts randomly into two groups.
    fn random_groups(&self) -> Option<Vec<Vec<String>>> {
        let (mut first_group, mut second_group) = (Vec::new(), Vec::new());
        for host in self.targets.all() {
            let group =
                if self.rng.percent_chance(50) { &mut first_group } else { &mut second_group };
            group.push(host.clone());
        }
        (!first_group.is_empty() && !second_group.is_empty())
            .then(|| vec![first_group, second_group])
    }

    fn process_fault(&self) -> Option<(String, HostFault)> {
        let fault = if self.rng.percent_chance(60) { HostFault::Crash } else { HostFault::Kill };
        Some((self.pick_host()?, fault))
    }

    fn disk_fault(&self) -> Option<(String, HostFault)> {
        let fault = match self.rng.below(10) {
            0..4 => {
                let max = self.duration_in((20, 3_000));
                HostFault::SlowDisk(DurationRange::between(max / 2, max))
            }
            4..6 => HostFault::FullDisk(self.rng.below(64 << 10)),
            6 => HostFault::FailSyncs(1 + self.rng.below(3) as u32),
            // Torn and lost writes only show after a power loss.
            _ => HostFault::Crash,
        };
        Some((self.pick_control_host()?, fault))
    }

    fn clock_fault(&self) -> Option<(String, HostFault)> {
        let random_sign = |it: i64| if self.rng.percent_chance(50) { it } else { -it };
        let fault = match self.rng.percent_chance(60) {
            true => {
                let limit = [900, 30_000, 3_600_000][self.rng.below(3) as usize];
                HostFault::JumpClock(random_sign(1 + self.rng.below(limit) as i64))
            }
            false => HostFault::DriftClock(random_sign(self.rng.below(2_000) as i64) as i32),
        };
        Some((self.pick_host()?, fault))
    }

    fn container_fault(&self) -> Option<(String, HostFault)> {
        let fault = match self.rng.below(4) {
            0 => HostFault::FailPulls(1 + self.rng.below(4) as u32),
            1 => HostFault::FailProbes,
            _ => {
                let out_of_memory = self.rng.percent_chance(50);
                HostFault::KillContainer { nth: self.rng.below(16), out_of_memory }
            }
        };
        Some((self.pick_node()?, fault))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn targets() -> FaultTargets {
        let names = |prefix: &str, n: u32| (1..=n).map(|it| format!("{prefix}{it}")).collect();
        FaultTargets {
            control_hosts: names("c", 3),
            workers: names("w", 2),
            has_control_nodes: false,
        }
    }

    fn plan(seed: u64, profile: FaultProfile) -> FaultPlan {
        let (from, until) = (Duration::from_secs(10), Duration::from_secs(300));
        FaultPlan::generate(seed, profile, &targets(), (from, until))
    }

    #[test]
    fn plan_is_deterministic_ordered_and_within_bounds() {
        for seed in 0..20 {
            let first = plan(seed, FaultProfile::All);
            assert_eq!(first, plan(seed, FaultProfile::All));
            assert_ne!(first, plan(seed + 1, FaultProfile::All));
            assert!(first.faults.windows(2).all(|it| it[0].at <= it[1].at));
            let (from, until) = (Duration::from_secs(10), Duration::from_secs(300));
            assert!(first.faults.iter().all(|it| (from..until).contains(&it.at)));
            assert!(first.ends_at() >= first.faults.last().unwrap().at);
            assert!(first.faults.len() > 30, "{}", first.faults.len());
        }
    }

    #[test]
    fn each_profile_generates_only_its_own_fault_kinds() {
        assert!(plan(1, FaultProfile::NoFaults).faults.is_empty());
        assert_eq!(plan(1, FaultProfile::NoFaults).ends_at(), Duration::ZERO);
        // Reduce each fault to its keywords, without host names and numbers.
        let kinds = |profile| {
            let keywords = |it: &TimedFault| {
                let text = it.fault.to_string();
                let words = text
                    .split_whitespace()
                    .take(2)
                    .filter(|it| !it.contains('|') && !it.chars().any(|it| it.is_ascii_digit()));
                words.collect::<Vec<_>>().join(" ")
            };
            let plans = (0..20).flat_map(|seed| plan(seed, profile).faults);
            plans.map(|it| keywords(&it)).collect::<BTreeSet<_>>()
        };
        let set_of = |it: &[&str]| it.iter().map(|it| (*it).to_owned()).collect::<BTreeSet<_>>();
        assert_eq!(kinds(FaultProfile::Crashes), set_of(&["crash", "kill"]));
        assert_eq!(kinds(FaultProfile::Clocks), set_of(&["drift clock", "jump clock"]));
        assert_eq!(
            kinds(FaultProfile::Disks),
            set_of(&["slow disk", "fill disk", "fail", "crash"])
        );
        // `cut` is a one-way partition, `break link` is a connection reset, and `slow` is added latency.
        let network = set_of(&["partition", "isolate", "cut", "break link", "bad network", "slow"]);
        assert_eq!(kinds(FaultProfile::Network), network);
        let containers =
            set_of(&["image pull", "fail probes", "kill container", "oom-kill container"]);
        assert_eq!(kinds(FaultProfile::Containers), containers);
        assert_eq!(kinds(FaultProfile::All).len(), 6 + 2 + 3 + 2 + 4);
    }

    #[test]
    fn lasting_faults_go_on_until_the_end_and_round_trip() {
        for seed in 0..200 {
            for it in plan(seed, FaultProfile::Lasting).faults {
                assert!(it.every.is_some() || it.ends_at() == Duration::from_secs(300), "{it}");
                assert_eq!(it.to_string().parse(), Ok(it));
            }
        }
    }

    #[test]
    fn generated_plan_round_trips_and_shrinks() {
        let plan = plan(3, FaultProfile::All);
        let lines = plan.to_string();
        let parsed: Result<Vec<TimedFault>, _> = lines.lines().map(str::parse).collect();
        assert_eq!(parsed, Ok(plan.faults.clone()));
        let smaller = plan.without(2..3);
        assert_eq!(smaller.faults.len(), plan.faults.len() - 1);
        assert_eq!(
            (&smaller.faults[..2], &smaller.faults[2..]),
            (&plan.faults[..2], &plan.faults[3..])
        );
        assert_eq!("lossy".parse(), Ok(FaultProfile::Network));
        assert!("unknown".parse::<FaultProfile>().unwrap_err().to_string().contains("crashes"));
    }
}
