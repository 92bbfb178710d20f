//! Fault plans: what goes wrong in a run and when, written by hand or generated from a seed, and their injection.
//!
//! A plan is data, and each fault has a text form (`syntax.rs`), so a generated plan can be printed, put into a
//! scenario and replayed. Plans use their own random stream, so removing some faults changes nothing else about a run.
//! That is what makes shrinking possible.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::duration_range::DurationRange;
use crate::rng::SimRng;

mod active;
mod generate;
mod inject;
mod lasting;
mod syntax;

pub use active::{ActiveFaults, WebhookFault};
pub use generate::{FaultProfile, FaultTargets, UnknownProfile};
pub use inject::{FaultInjectable, inject_faults};
pub(crate) use syntax::TimedWords;

/// Slightly more than the number of mutating file operations that a control host performs while starting and installing
/// a snapshot.
const CRASH_POINTS_MAX: u64 = 64;

/// All faults of a run, ordered by start time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FaultPlan {
    pub faults: Vec<TimedFault>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedFault {
    /// The start time, relative to the start of the plan.
    pub at: Duration,
    /// How long the fault lasts, such as a crashed host's downtime. `None` means permanently.
    pub duration: Option<Duration>,
    /// The period with which the fault returns, for as long as the scenario lasts.
    pub every: Option<Duration>,
    pub fault: Fault,
}

/// The host that a fault affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostSelector {
    Host(String),
    /// The leader at the time that the fault starts.
    Leader,
}

/// A fault. Hosts are identified by name, and unknown hosts are ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// A fault of a single host.
    OnHost(HostSelector, HostFault),
    /// Hosts in different groups cannot reach each other. Hosts in no group can reach all.
    Partition(Vec<Vec<String>>),
    /// Drops all traffic from the first host to the second.
    PartitionOneWay(HostSelector, HostSelector),
    /// Drops all traffic between two hosts.
    CutLink(HostSelector, HostSelector),
    /// Resets the connection between two hosts, which then reconnect. In-flight messages have an unknown outcome.
    ResetConnection(HostSelector, HostSelector),
    /// Adds this latency to all frames.
    SlowNetwork(Duration),
    /// Tens of milliseconds of latency, with packet loss, duplication and reordering (`NetworkConditions::LOSSY`).
    LossyNetwork,
    /// This many upcoming image pulls fail on each worker.
    FailPulls(u32),
    /// Saves the cluster's state for a later restore. Not a fault by itself.
    SaveSnapshot,
    /// The leader hands over to another voter.
    ChangeLeader,
    /// Concerns a validating webhook of the simulator, which sees every write to the resource with this plural name.
    Webhook(String, WebhookFault),
    /// The bucket for scheduled snapshots cannot be reached.
    FailBucket,
    /// Pauses all hosts and clients. That time costs nothing to simulate, and whatever expires meanwhile is due after it.
    Suspend,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostFault {
    /// SIGKILL of kactor. The page cache and a worker's containers survive.
    Kill,
    /// Power loss: containers stop, and unsynced data may be lost.
    Crash,
    /// Sends SIGKILL just before a control host's `nth` mutating file operation from now. The host restarts
    /// automatically. Without a number, the run's seed chooses one. Never generated randomly, so that recorded seeds
    /// still reproduce the same runs.
    KillAtWrite(Option<u64>),
    /// Like `KillAtWrite`, but with power loss.
    CrashAtWrite(Option<u64>),
    /// An orderly shutdown and a new boot. The fault's duration is the time without power.
    Reboot,
    /// SIGSTOP of kactor. The kernel and the containers keep running.
    Pause,
    /// kactor waits up to this long for the processor, whenever it has something to do.
    Starve(Duration),
    /// No sync completes.
    StallDisk,
    /// Partitions the host from all others.
    Isolate,
    /// Adds up to this much latency to all traffic to and from the host.
    AddLatency(Duration),
    SlowDisk(DurationRange),
    /// Leaves only this many bytes of free disk space.
    FullDisk(u64),
    /// This many upcoming syncs fail and the kernel marks the data clean, so the process exits.
    FailSyncs(u32),
    /// This many upcoming writes get a flipped bit. Never generated randomly, since a corrupt journal needs manual
    /// repair.
    CorruptWrites(u32),
    /// Power loss, after which the disk is as it was when the host joined, like a restored backup. The cluster's first
    /// host had no peers at that time, so nothing could detect its rollback; that host only loses power. Never
    /// generated randomly, since rolling back two of three hosts loses acknowledged writes.
    RollBackDisk,
    /// Stops kactor on this control host, restores the last saved snapshot there, and restarts it. Never generated
    /// randomly, since writes after the save are lost.
    RestoreSnapshot,
    /// The wall clock jumps by this many milliseconds, and back when the fault ends.
    JumpClock(i64),
    /// The wall clock and the monotonic clock drift by this many parts per million.
    DriftClock(i32),
    /// Kills the `nth` running container, by signal or by OOM.
    KillContainer {
        nth: u64,
        out_of_memory: bool,
    },
    FailPulls(u32),
    /// All containers on the host fail their probes.
    FailProbes,
}

impl Fault {
    /// Returns the hosts that the fault names.
    pub fn hosts(&self) -> Vec<&str> {
        fn name(host: &HostSelector) -> Option<&str> {
            match host {
                HostSelector::Host(name) => Some(name),
                HostSelector::Leader => None,
            }
        }
        match self {
            Self::OnHost(host, _) => name(host).into_iter().collect(),
            Self::PartitionOneWay(one, other)
            | Self::CutLink(one, other)
            | Self::ResetConnection(one, other) => {
                name(one).into_iter().chain(name(other)).collect()
            }
            Self::Partition(groups) => groups.iter().flatten().map(String::as_str).collect(),
            Self::SlowNetwork(_)
            | Self::LossyNetwork
            | Self::FailPulls(_)
            | Self::SaveSnapshot
            | Self::ChangeLeader
            | Self::Webhook(..)
            | Self::FailBucket
            | Self::Suspend => Vec::new(),
        }
    }

    /// Whether the fault is over by itself, so that it needs no duration.
    pub(crate) fn is_momentary(&self) -> bool {
        use HostFault::{KillContainer, Reboot, RestoreSnapshot, RollBackDisk};
        matches!(
            self,
            Self::ResetConnection(..)
                | Self::SaveSnapshot
                | Self::ChangeLeader
                | Self::OnHost(_, KillContainer { .. } | Reboot | RestoreSnapshot | RollBackDisk)
        )
    }
}

impl HostFault {
    /// Returns whether the fault applies only to control hosts.
    pub(crate) fn needs_control_host(&self) -> bool {
        matches!(self, Self::KillAtWrite(_) | Self::CrashAtWrite(_) | Self::StallDisk)
    }
}

impl TimedFault {
    /// Fills in unspecified parameters randomly.
    pub(crate) fn resolve(mut self, rng: &SimRng) -> Self {
        if let Fault::OnHost(_, HostFault::KillAtWrite(nth) | HostFault::CrashAtWrite(nth)) =
            &mut self.fault
        {
            nth.get_or_insert_with(|| 1 + rng.below(CRASH_POINTS_MAX));
        }
        self
    }

    /// Returns the fault's end time, or its start time if it is permanent.
    pub fn ends_at(&self) -> Duration {
        self.at + self.duration.unwrap_or_default()
    }
}

impl FaultPlan {
    pub fn new(mut faults: Vec<TimedFault>) -> Self {
        faults.sort_by_key(|it| it.at);
        Self { faults }
    }

    pub fn restores_snapshot(&self) -> bool {
        let restores_snapshot =
            |it: &TimedFault| matches!(it.fault, Fault::OnHost(_, HostFault::RestoreSnapshot));
        self.faults.iter().any(restores_snapshot)
    }

    /// The resources whose writes a webhook must see.
    pub(crate) fn webhook_resources(&self) -> BTreeSet<&str> {
        let resources = self.faults.iter().filter_map(|it| match &it.fault {
            Fault::Webhook(resource, _) => Some(resource.as_str()),
            _ => None,
        });
        resources.collect()
    }

    /// Returns the end time of the last fault, without its repetitions.
    pub fn ends_at(&self) -> Duration {
        self.faults.iter().map(TimedFault::ends_at).max().unwrap_or_default()
    }

    /// Returns the plan without the faults in `range`.
    pub fn without(&self, range: Range<usize>) -> Self {
        let retained = self.faults.iter().enumerate().filter(|(it, _)| !range.contains(it));
        Self { faults: retained.map(|(_, it)| it.clone()).collect() }
    }
}
