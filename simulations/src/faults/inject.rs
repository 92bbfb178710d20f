//! Injects a fault plan into a simulation, starting and ending each fault on schedule.
//!
//! Faults overlap, so the effective state is recomputed from all active ones. Ending a fault undoes only its own
//! effect, and a host held down by two faults restarts when the second one ends.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::HostId;

use super::{ActiveFaults, Fault, FaultPlan, HostFault, HostSelector, WebhookFault};
use crate::container_runtime::SimContainerRuntime;
use crate::disk::CrashKind;
use crate::duration_range::DurationRange;
use crate::events::SimEvent;
use crate::network::{NetworkConditions, SimNetwork};
use crate::world::{SimHost, SimWorld};

/// Longer than any fault, so that failing probes last until the fault ends.
const PROBE_FAILURE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long a rebooted host is without power, if the scenario does not say.
const BOOT_TIME: Duration = Duration::from_secs(20);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// What a bad network adds to a round trip, with its retransmissions.
const LOSSY_DELAY: Duration = Duration::from_millis(500);

/// A simulated cluster that faults can be injected into.
#[async_trait(?Send)]
pub trait FaultInjectable {
    fn net(&self) -> &SimNetwork;
    /// The network conditions when no fault is active.
    fn baseline_network_conditions(&self) -> NetworkConditions;
    /// The names of all hosts, in order.
    fn host_names(&self) -> Vec<String>;
    /// The current or most recent leader.
    fn leader(&self) -> Option<String>;
    fn host(&self, name: &str) -> Option<Rc<SimHost>>;
    fn is_control_host(&self, name: &str) -> bool;
    /// The container runtime of a host that runs a node.
    fn runtime(&self, name: &str) -> Option<SimContainerRuntime>;
    /// Kills the kactor process.
    async fn kill_process(&self, host: &str);
    /// Cuts the host's power, which also stops its containers.
    async fn lose_power(&self, host: &str);
    /// Cuts the power and resets a control host's disk to its state when it joined.
    async fn roll_back(&self, host: &str);
    /// Saves a snapshot of the cluster's state, replacing any earlier snapshot.
    fn save_snapshot(&self);
    /// Stops kactor on this control host and restores the saved state there as a new cluster.
    async fn restore_snapshot(&self, host: &str);
    /// Begins an orderly shutdown of the host.
    fn begin_shutdown(&self, host: &str);
    /// Whether the host may be powered off.
    fn has_shut_down(&self, host: &str) -> bool;
    /// Makes the leader hand over to another voter.
    fn change_leader(&self);
    fn set_active_faults(&self, faults: ActiveFaults);
    /// Restarts kactor.
    async fn restart(&self, host: &str);
    fn record_event(&self, event: SimEvent);
}

/// What is due for a fault of the plan. At one instant, faults start before others end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Start,
    /// Powers a rebooting host off once it has shut down.
    PowerOff,
    End,
}

/// Injects a plan that starts now, in simulated time. A repeating fault starts for the last time before `horizon`.
/// Returns when the last fault has ended or, if it is permanent, started.
pub async fn inject_faults(
    plan: &FaultPlan,
    horizon: Duration,
    world: &SimWorld,
    target: &dyn FaultInjectable,
) {
    let start = world.now();
    let starts = plan.faults.iter().enumerate().map(|(nth, it)| (it.at, Step::Start, nth));
    let mut steps: BTreeSet<(Duration, Step, usize)> = starts.collect();
    let (active_faults, blocked_paths, cut_off) = Default::default();
    let mut injector =
        FaultInjector { target, active_faults, blocked_paths, cut_off, suspended_until: None };
    while let Some((at, step, nth)) = steps.pop_first() {
        world.sleep((start + at).saturating_sub(world.now())).await;
        let timed = &plan.faults[nth];
        match step {
            Step::Start => {
                let next_at = timed.every.map(|it| at + it).filter(|it| *it < horizon);
                steps.extend(next_at.map(|it| (it, Step::Start, nth)));
                // A reboot can take longer than its period.
                if injector.active_faults.contains_key(&nth) {
                    continue;
                }
                if timed.fault == Fault::Suspend {
                    injector.suspended_until = timed.duration.map(|it| start + at + it);
                }
                injector.start_fault(nth, &timed.fault).await;
                match (&timed.fault, timed.duration) {
                    (Fault::OnHost(_, HostFault::Reboot), _) => {
                        steps.insert((at, Step::PowerOff, nth));
                    }
                    (_, Some(duration)) => drop(steps.insert((at + duration, Step::End, nth))),
                    (fault, None) if fault.is_momentary() => injector.forget(nth),
                    (_, None) => {}
                }
            }
            Step::PowerOff => {
                steps.insert(match injector.power_off_if_shut_down(nth).await {
                    true => (at + timed.duration.unwrap_or(BOOT_TIME), Step::End, nth),
                    false => (at + SHUTDOWN_POLL_INTERVAL, Step::PowerOff, nth),
                });
            }
            Step::End => injector.end_fault(nth).await,
        }
    }
}

/// A fault with `leader` resolved to a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ResolvedFault {
    OnHost(String, HostFault),
    Partition(Vec<Vec<String>>),
    PartitionOneWay(String, String),
    CutLink(String, String),
    ResetConnection(String, String),
    SlowNetwork(Duration),
    LossyNetwork,
    FailPulls(u32),
    SaveSnapshot,
    ChangeLeader,
    Webhook(String, WebhookFault),
    FailBucket,
    Suspend,
}

struct FaultInjector<'a> {
    target: &'a dyn FaultInjectable,
    /// The active faults by index in the plan, with their descriptions.
    active_faults: BTreeMap<usize, (ResolvedFault, String)>,
    blocked_paths: BTreeSet<(HostId, HostId)>,
    cut_off: BTreeSet<String>,
    suspended_until: Option<Duration>,
}

fn host_id(name: &str) -> Option<HostId> {
    HostId::new(name).ok()
}

fn stops_host(fault: &HostFault) -> bool {
    matches!(fault, HostFault::Kill | HostFault::Crash | HostFault::Reboot)
}

fn fills_disk(fault: &HostFault) -> bool {
    matches!(fault, HostFault::FullDisk(_))
}

fn fails_probes(fault: &HostFault) -> bool {
    *fault == HostFault::FailProbes
}

impl FaultInjector<'_> {
    fn resolve_host(&self, selector: &HostSelector) -> Option<String> {
        match selector {
            HostSelector::Host(name) => Some(name.clone()),
            HostSelector::Leader => self.target.leader(),
        }
    }

    /// Returns `None` if the fault targets the leader and there is none.
    fn resolve(&self, fault: &Fault) -> Option<ResolvedFault> {
        Some(match fault {
            Fault::OnHost(selector, fault) => {
                ResolvedFault::OnHost(self.resolve_host(selector)?, fault.clone())
            }
            Fault::Partition(groups) => ResolvedFault::Partition(groups.clone()),
            Fault::PartitionOneWay(from, to) => {
                ResolvedFault::PartitionOneWay(self.resolve_host(from)?, self.resolve_host(to)?)
            }
            Fault::ResetConnection(one, other) => {
                ResolvedFault::ResetConnection(self.resolve_host(one)?, self.resolve_host(other)?)
            }
            Fault::CutLink(one, other) => {
                ResolvedFault::CutLink(self.resolve_host(one)?, self.resolve_host(other)?)
            }
            Fault::ChangeLeader => ResolvedFault::ChangeLeader,
            Fault::Webhook(resource, fault) => ResolvedFault::Webhook(resource.clone(), *fault),
            Fault::FailBucket => ResolvedFault::FailBucket,
            Fault::Suspend => ResolvedFault::Suspend,
            Fault::SlowNetwork(delay) => ResolvedFault::SlowNetwork(*delay),
            Fault::LossyNetwork => ResolvedFault::LossyNetwork,
            Fault::FailPulls(n) => ResolvedFault::FailPulls(*n),
            Fault::SaveSnapshot => ResolvedFault::SaveSnapshot,
        })
    }

    async fn start_fault(&mut self, nth: usize, fault: &Fault) {
        let Some(resolved) = self.resolve(fault) else { return };
        let mut description = fault.to_string();
        if let ResolvedFault::OnHost(host, _) = &resolved
            && !description.contains(host.as_str())
        {
            description.push_str(&format!(" ({host})"));
        }
        self.target.record_event(SimEvent::FaultStarted(description.as_str().into()));
        let was_down = matches!(&resolved, ResolvedFault::OnHost(host, _) if self.has_active(host, stops_host));
        self.active_faults.insert(nth, (resolved.clone(), description));
        match &resolved {
            ResolvedFault::OnHost(host, fault) => {
                self.start_host_fault(host, fault, was_down).await
            }
            ResolvedFault::ResetConnection(one, other) => {
                if let Some((one, other)) = host_id(one).zip(host_id(other)) {
                    self.target.net().reset_connection(&one, &other, "the connection was reset");
                }
            }
            ResolvedFault::FailPulls(n) => self.fail_pulls(*n),
            ResolvedFault::SaveSnapshot => self.target.save_snapshot(),
            ResolvedFault::ChangeLeader => self.target.change_leader(),
            ResolvedFault::Partition(_)
            | ResolvedFault::PartitionOneWay(..)
            | ResolvedFault::CutLink(..)
            | ResolvedFault::SlowNetwork(_)
            | ResolvedFault::LossyNetwork
            | ResolvedFault::Webhook(..)
            | ResolvedFault::FailBucket
            | ResolvedFault::Suspend => {}
        }
        self.recompute(&resolved);
    }

    /// Drops a fault that is over by itself.
    fn forget(&mut self, nth: usize) {
        self.active_faults.remove(&nth);
        self.target.set_active_faults(self.summary());
    }

    /// Returns whether the shutdown is over.
    async fn power_off_if_shut_down(&self, nth: usize) -> bool {
        let Some((ResolvedFault::OnHost(host, _), _)) = self.active_faults.get(&nth) else {
            return true;
        };
        let has_shut_down = self.target.has_shut_down(host);
        if has_shut_down {
            self.target.lose_power(host).await;
        }
        has_shut_down
    }

    async fn start_host_fault(&self, name: &str, fault: &HostFault, was_down: bool) {
        if let Some(host) = self.target.host(name) {
            match fault {
                HostFault::FailSyncs(n) => host.disk().fail_syncs(*n),
                HostFault::FullDisk(n_bytes) => host.disk().set_free_bytes(Some(*n_bytes)),
                HostFault::CorruptWrites(n) => host.disk().corrupt_next_writes(*n),
                HostFault::JumpClock(ms) => host.jump_wall(*ms),
                HostFault::KillAtWrite(nth) => {
                    host.disk().crash_at_write(nth.unwrap_or(1), CrashKind::Kill);
                }
                HostFault::CrashAtWrite(nth) => {
                    host.disk().crash_at_write(nth.unwrap_or(1), CrashKind::PowerLoss);
                }
                _ => {}
            }
        }
        if let Some(runtime) = self.target.runtime(name) {
            match fault {
                HostFault::KillContainer { nth, out_of_memory } => {
                    drop(runtime.kill_one(*nth, *out_of_memory));
                }
                HostFault::FailPulls(n) => runtime.fail_pulls(*n),
                HostFault::FailProbes => runtime.fail_probes(PROBE_FAILURE_MAX),
                _ => {}
            }
        }
        match fault {
            HostFault::Reboot => self.target.begin_shutdown(name),
            HostFault::Kill if !was_down => self.target.kill_process(name).await,
            // Applies even if the process is already dead, since the page cache and containers still exist.
            HostFault::Crash => self.target.lose_power(name).await,
            HostFault::RollBackDisk => {
                self.target.roll_back(name).await;
                if !was_down {
                    self.target.restart(name).await;
                }
            }
            HostFault::RestoreSnapshot => {
                self.target.restore_snapshot(name).await;
                if !was_down {
                    self.target.restart(name).await;
                }
            }
            _ => {}
        }
    }

    async fn end_fault(&mut self, nth: usize) {
        let Some((resolved, description)) = self.active_faults.remove(&nth) else { return };
        match &resolved {
            ResolvedFault::OnHost(host, fault) => self.end_host_fault(host, fault).await,
            ResolvedFault::FailPulls(_) => self.fail_pulls(0),
            _ => {}
        }
        self.recompute(&resolved);
        self.target.record_event(SimEvent::FaultEnded(description.into()));
    }

    async fn end_host_fault(&self, name: &str, fault: &HostFault) {
        if let Some(host) = self.target.host(name) {
            match fault {
                HostFault::FailSyncs(_) => host.disk().fail_syncs(0),
                HostFault::FullDisk(_) if !self.has_active(name, fills_disk) => {
                    host.disk().set_free_bytes(None)
                }
                HostFault::CorruptWrites(_) => host.disk().corrupt_next_writes(0),
                HostFault::KillAtWrite(_) | HostFault::CrashAtWrite(_) => {
                    host.disk().cancel_crash_point()
                }
                // The clock is corrected.
                HostFault::JumpClock(ms) => host.jump_wall(-ms),
                _ => {}
            }
        }
        if let Some(runtime) = self.target.runtime(name) {
            match fault {
                HostFault::FailPulls(_) => runtime.fail_pulls(0),
                HostFault::FailProbes if !self.has_active(name, fails_probes) => {
                    runtime.fail_probes(Duration::ZERO)
                }
                _ => {}
            }
        }
        if stops_host(fault) && !self.has_active(name, stops_host) {
            self.target.restart(name).await;
        }
    }

    fn fail_pulls(&self, n: u32) {
        let names = self.target.host_names();
        names.iter().filter_map(|it| self.target.runtime(it)).for_each(|it| it.fail_pulls(n));
    }

    fn active(&self) -> impl DoubleEndedIterator<Item = &ResolvedFault> {
        self.active_faults.values().map(|(resolved, _)| resolved)
    }

    /// Returns the result of `extract` for the host's most recently started fault that it matches.
    fn latest<T>(&self, name: &str, extract: impl Fn(&HostFault) -> Option<T>) -> Option<T> {
        self.active().rev().find_map(|it| match it {
            ResolvedFault::OnHost(host, fault) if host == name => extract(fault),
            _ => None,
        })
    }

    /// Returns whether the host has an active fault that matches `predicate`.
    fn has_active(&self, name: &str, predicate: fn(&HostFault) -> bool) -> bool {
        self.latest(name, |it| predicate(it).then_some(())).is_some()
    }

    /// Recomputes the state that a fault of this kind affects.
    fn recompute(&mut self, changed: &ResolvedFault) {
        self.target.set_active_faults(self.summary());
        match changed {
            ResolvedFault::Suspend => {
                self.target.host_names().iter().for_each(|it| self.recompute_pause(it));
            }
            ResolvedFault::OnHost(name, HostFault::Pause) => self.recompute_pause(name),
            ResolvedFault::OnHost(name, HostFault::Starve(_)) => {
                let wait_max = self.latest(name, |it| match it {
                    HostFault::Starve(wait_max) => Some(*wait_max),
                    _ => None,
                });
                self.target.host(name).inspect(|it| it.starve(wait_max));
            }
            ResolvedFault::OnHost(name, HostFault::StallDisk) => {
                let is_stalled = self.has_active(name, |it| *it == HostFault::StallDisk);
                self.target.host(name).inspect(|it| it.disk().set_stalled(is_stalled));
            }
            ResolvedFault::Partition(_)
            | ResolvedFault::CutLink(..)
            | ResolvedFault::PartitionOneWay(..)
            | ResolvedFault::OnHost(_, HostFault::Isolate) => {
                self.recompute_partitions();
            }
            ResolvedFault::LossyNetwork | ResolvedFault::SlowNetwork(_) => {
                self.recompute_network_conditions()
            }
            ResolvedFault::OnHost(name, HostFault::AddLatency(_)) => {
                let delay = self.latest(name, |it| match it {
                    HostFault::AddLatency(delay) => Some(*delay),
                    _ => None,
                });
                if let Some(host) = host_id(name) {
                    self.target.net().add_host_latency(&host, delay.unwrap_or_default());
                }
            }
            ResolvedFault::OnHost(name, HostFault::SlowDisk(_)) => {
                let sync_time = self.latest(name, |it| match it {
                    HostFault::SlowDisk(sync_time) => Some(*sync_time),
                    _ => None,
                });
                let sync_time = sync_time.unwrap_or(DurationRange::ZERO);
                self.target.host(name).inspect(|it| it.disk().set_sync_time_range(sync_time));
            }
            ResolvedFault::OnHost(name, HostFault::DriftClock(_)) => {
                let ppm = self.latest(name, |it| match it {
                    HostFault::DriftClock(ppm) => Some(*ppm),
                    _ => None,
                });
                self.target.host(name).inspect(|it| it.set_drift(ppm.unwrap_or(0)));
            }
            _ => {}
        }
    }

    fn recompute_pause(&self, name: &str) {
        let is_paused = self.has_active(name, |it| *it == HostFault::Pause)
            || self.active().any(|it| *it == ResolvedFault::Suspend);
        if let Some((host, id)) = self.target.host(name).zip(host_id(name)) {
            host.set_paused(is_paused);
            self.target.net().set_silent(&id, is_paused);
        }
    }

    fn summary(&self) -> ActiveFaults {
        let mut summary =
            ActiveFaults { n_faults: self.active_faults.len(), ..ActiveFaults::default() };
        for fault in self.active() {
            match fault {
                ResolvedFault::OnHost(
                    host,
                    HostFault::AddLatency(delay)
                    | HostFault::Starve(delay)
                    | HostFault::SlowDisk(DurationRange { max: delay, .. }),
                ) => *summary.host_delays.entry(host.clone()).or_default() += *delay,
                ResolvedFault::OnHost(
                    host,
                    HostFault::FullDisk(_)
                    | HostFault::StallDisk
                    | HostFault::FailSyncs(_)
                    | HostFault::CorruptWrites(_),
                ) => drop(summary.blocked_disks.insert(host.clone())),
                ResolvedFault::SlowNetwork(delay) => summary.network_delay += *delay,
                ResolvedFault::LossyNetwork => summary.network_delay += LOSSY_DELAY,
                ResolvedFault::Webhook(resource, fault) => {
                    let worst = summary.webhooks.entry(resource.clone()).or_insert(*fault);
                    if *worst != WebhookFault::Fails {
                        *worst = *fault;
                    }
                }
                ResolvedFault::FailBucket => summary.is_bucket_down = true,
                ResolvedFault::Suspend => summary.suspended_until = self.suspended_until,
                _ => {}
            }
        }
        summary
    }

    fn recompute_network_conditions(&self) {
        let is_lossy = self.active().any(|it| *it == ResolvedFault::LossyNetwork);
        let delay = self.active().rev().find_map(|it| match it {
            ResolvedFault::SlowNetwork(delay) => Some(*delay),
            _ => None,
        });
        let conditions = if is_lossy {
            NetworkConditions::LOSSY
        } else {
            self.target.baseline_network_conditions()
        };
        let latency = conditions.latency + delay.unwrap_or_default();
        self.target.net().set_conditions(NetworkConditions { latency, ..conditions });
    }

    fn recompute_partitions(&mut self) {
        let names = self.target.host_names();
        let mut blocked = BTreeSet::new();
        let mut partition = |one: &str, other: &str| {
            for (from, to) in [(one, other), (other, one)] {
                blocked.extend(host_id(from).zip(host_id(to)));
            }
        };
        for resolved in self.active_faults.values().map(|(resolved, _)| resolved) {
            match resolved {
                ResolvedFault::OnHost(host, HostFault::Isolate) => {
                    names.iter().filter(|it| *it != host).for_each(|it| partition(host, it));
                }
                ResolvedFault::CutLink(one, other) => partition(one, other),
                ResolvedFault::Partition(groups) => {
                    for (nth, group) in groups.iter().enumerate() {
                        let others = groups[nth + 1..].iter().flatten();
                        others.for_each(|other| group.iter().for_each(|it| partition(it, other)));
                    }
                }
                _ => {}
            }
        }
        for resolved in self.active_faults.values().map(|(resolved, _)| resolved) {
            if let ResolvedFault::PartitionOneWay(from, to) = resolved {
                blocked.extend(host_id(from).zip(host_id(to)));
            }
        }
        let net = self.target.net();
        self.blocked_paths.difference(&blocked).for_each(|(from, to)| net.heal_one_way(from, to));
        blocked
            .difference(&self.blocked_paths)
            .for_each(|(from, to)| net.partition_one_way(from, to));
        self.blocked_paths = blocked;
        self.report_cut_off_workers(&names);
    }

    /// A node is cut off if it has lost more hosts than it has left, itself included. Control hosts break a tie.
    fn report_cut_off_workers(&mut self, names: &[String]) {
        let is_worker = |name: &str| !self.target.is_control_host(name);
        let mut lost = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (from, to) in &self.blocked_paths {
            lost.entry(from.as_str()).or_default().insert(to.as_str());
            lost.entry(to.as_str()).or_default().insert(from.as_str());
        }
        let n_control = names.iter().filter(|it| !is_worker(it)).count();
        lost.retain(|host, peers| {
            let n_lost_control = peers.iter().filter(|it| !is_worker(it)).count();
            self.target.runtime(host).is_some()
                && (peers.len() * 2, n_lost_control * 2) > (names.len(), n_control)
        });
        let cut_off: BTreeSet<String> = lost.into_keys().map(str::to_owned).collect();
        if cut_off != self.cut_off {
            self.target.record_event(SimEvent::WorkersCutOff(cut_off.clone()));
            self.cut_off = cut_off;
        }
    }
}
