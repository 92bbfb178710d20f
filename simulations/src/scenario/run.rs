//! Runs a scenario with one seed: starts the cluster, applies the manifests, executes faults and user actions, and
//! checks the results against the scenario's expectations and the oracles (invariant checkers).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FusedFuture, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;

use super::cluster_state::{capture_final_state, check_expectation, connected_majority};
use super::effects::ScriptEffects;
use super::kubectl::{ActionFuture, SimKubectl};
use super::min_ready::{self, MinReadyOracle};
use super::pending_pods::PendingPods;
use super::syntax::Expectation;
use super::watchdog::Watchdog;
use super::{Scenario, manifests};
use crate::api_workload::{namespace_manifest, run_api_workload};
use crate::availability::Availability;
use crate::ca::{CaFlavor, SimCa};
use crate::cluster::{
    Consensus, NoHooks, SimCluster, SimClusterSpec, SimHooks, SimInstruments, webhook_manifest,
};
use crate::deadlines::{Deadlines, STEPS_MAX};
use crate::duration_range::DisplayDuration;
use crate::faults::{Fault, FaultProfile, HostFault, TimedFault, inject_faults};
use crate::oracle::{Oracle, OracleRunner, Violation};
use crate::oracles::liveness::PENDING_MAX;
use crate::oracles::{self, ConsistentApiOracle, ConvergenceOracle};
use crate::trace::Trace;
use crate::workload::run_workload;
use crate::world::SimWorld;

/// The default for `RunConfig::convergence_timeout`.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(900);
/// Poll interval for expectations.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval while the run is waiting only for Pending pods. It is long because each poll parses all objects.
const PENDING_POD_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// How long a host whose process exited may take to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the cluster must stay converged, which also gives late bugs time to show.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);

/// The configuration of a scenario run.
#[derive(Clone)]
pub struct RunConfig {
    pub scenario: Scenario,
    pub seed: u64,
    pub consensus: Consensus,
    /// Hooks between the code under test and its environment.
    pub hooks: Rc<dyn SimHooks>,
    /// Stop the run as soon as the oracle with this name reports a violation.
    pub stop_on: Option<&'static str>,
    /// How long the cluster may take to converge after the last step.
    pub convergence_timeout: Duration,
    /// Called periodically with a progress message.
    pub on_progress: Rc<dyn Fn(&str)>,
    pub debugger: Option<Debugger>,
}

/// Runs beside a scenario from the moment at which its cluster is up. The run ends when it does, and not before.
pub type Debugger = Rc<dyn Fn(Rc<SimCluster>) -> LocalBoxFuture<'static, ()>>;

impl RunConfig {
    pub fn new(scenario: Scenario, seed: u64) -> Self {
        let (consensus, hooks) = (Consensus::default(), Rc::new(NoHooks));
        let (convergence_timeout, on_progress) = (CONVERGENCE_TIMEOUT, Rc::new(|_: &str| {}));
        Self {
            scenario,
            seed,
            consensus,
            hooks,
            stop_on: None,
            convergence_timeout,
            on_progress,
            debugger: None,
        }
    }
}

/// The result of a run.
pub struct RunReport {
    pub name: String,
    pub seed: u64,
    pub simulated_time: Duration,
    /// The number of frames sent between hosts.
    pub n_messages: u64,
    /// The number of events that the oracles saw.
    pub n_events: u64,
    pub n_faults: usize,
    /// For each oracle, whether its invariant held.
    pub oracles: BTreeMap<&'static str, bool>,
    /// Empty if the run passed.
    pub failures: Vec<RunFailure>,
    pub trace: Trace,
}

/// A reason that a run failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunFailure {
    Violation(Violation),
    /// An expectation was not met, or the scenario could not be executed.
    UnmetExpectation(String),
    /// A line of the scenario selected nothing, or its time never came.
    NoEffect(String),
}

impl fmt::Display for RunFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(violation) => violation.fmt(f),
            Self::UnmetExpectation(message) | Self::NoEffect(message) => f.write_str(message),
        }
    }
}

/// Runs the scenario. The same configuration always produces the same report and a byte-identical trace.
pub fn run(config: &RunConfig) -> RunReport {
    run_traced(config, &Trace::default())
}

/// Like `run`, but writes to the caller's trace, which survives if the run panics.
pub fn run_traced(config: &RunConfig, trace: &Trace) -> RunReport {
    let seed = config.seed;
    let scenario = &config.scenario.with_generated_faults(seed);
    SimWorld::run_traced(seed, trace, |world| async move {
        let availability = Arc::new(Mutex::new(Availability::default()));
        let deadlines = Arc::new(Mutex::new(Deadlines::default()));
        let oracle_runner = start_oracles(scenario, &availability, &deadlines);
        let watchdog = Watchdog::new(deadlines, &oracle_runner);
        oracle_runner.set_trace(world.trace().clone());
        let effects = Arc::new(Mutex::new(ScriptEffects::new(&config.scenario)));
        oracle_runner.add_listener(&effects, ScriptEffects::on_event);
        let (written, chaos) = (&config.scenario.faults, config.scenario.chaos);
        if chaos != FaultProfile::NoFaults && scenario.faults.faults.len() == written.faults.len() {
            let line =
                format!("chaos: {} injected no fault; `lasts` gives it more time", chaos.as_str());
            effects.lock().other_lines.push(line);
        }
        let instruments = SimInstruments {
            oracles: oracle_runner.clone(),
            hooks: config.hooks.clone(),
            ca: start_ca(&world, scenario),
            ..SimInstruments::default()
        };
        let (mut unmet, mut without_effect) = (Vec::new(), Vec::new());
        let mut n_messages = 0;
        let spec = SimClusterSpec { consensus: config.consensus, ..scenario.cluster_spec() };
        let started = if config.consensus == Consensus::Model && scenario.faults.restores_snapshot()
        {
            Err("a restore needs a replica with a disk; run without --model-log".to_owned())
        } else if config.consensus == Consensus::Model && !spec.outdated_hosts.is_empty() {
            Err("an upgrade needs real replicas; run without --model-log".to_owned())
        } else {
            (config.on_progress)("starting hosts");
            let started = SimCluster::start_with(world.clone(), &spec, instruments).await;
            started.map_err(|reason| format!("the cluster failed to start: {reason}"))
        };
        match started {
            Ok(cluster) => {
                let runner = ScenarioRunner {
                    scenario,
                    cluster: &cluster,
                    oracle_runner: &oracle_runner,
                    effects: &effects,
                    availability: &availability,
                    watchdog,
                    config,
                };
                match runner.execute_with_debugger().await {
                    Ok(found) => {
                        (unmet, without_effect) =
                            (found, effects.lock().lines_without_effect(world.now()));
                    }
                    Err(reason) => unmet.push(reason),
                }
                n_messages = cluster.net.n_frames();
            }
            Err(reason) => unmet.push(reason),
        }
        unmet.iter().for_each(|it| world.trace_event(format_args!("expectation not met: {it}")));
        let violations = oracle_runner.violations().into_iter().map(RunFailure::Violation);
        RunReport {
            name: scenario.name.clone(),
            seed,
            simulated_time: world.now(),
            n_messages,
            n_events: oracle_runner.n_events(),
            n_faults: scenario.faults.faults.len(),
            oracles: oracle_runner.results(),
            failures: violations
                .chain(unmet.into_iter().map(RunFailure::UnmetExpectation))
                .chain(without_effect.into_iter().map(RunFailure::NoEffect))
                .collect(),
            trace: world.trace().clone(),
        }
    })
}

fn start_oracles(
    scenario: &Scenario,
    availability: &Arc<Mutex<Availability>>,
    deadlines: &Arc<Mutex<Deadlines>>,
) -> OracleRunner {
    let mut all = oracles::all();
    all.extend(Deadlines::oracles(deadlines));
    if scenario.has_api_clients {
        all.push(Box::new(ConsistentApiOracle::default()));
    }
    for expectation in &scenario.expectations {
        if let Expectation::MinReady { n, target } = expectation
            && let Some(key) = target.key(&scenario.kinds)
        {
            all.push(Box::new(MinReadyOracle::new(*n, (target, key), availability)));
        }
    }
    let runner = OracleRunner::new(all);
    if scenario.expectations.iter().any(|it| matches!(it, Expectation::MinReady { .. })) {
        runner.add_listener(availability, Availability::on_event);
    }
    runner
}

/// Returns a CA if an object asks for a certificate. In a scenario with faults, the CA has faults too.
fn start_ca(world: &SimWorld, scenario: &Scenario) -> Option<Arc<SimCa>> {
    const FAULT_PERCENT: u64 = 10;
    scenario.objects.iter().find(|it| kactor_ingress::asks_for_certificate(&it.object))?;
    let lifetime = Duration::from_secs(if scenario.is_long() { 90 * 24 * 3600 } else { 3600 });
    let ca = SimCa::new(world, CaFlavor::Boulder, lifetime);
    if !scenario.faults.faults.is_empty() {
        ca.inject_randomly(world.rng("faults of the CA"), FAULT_PERCENT);
    }
    Some(ca)
}

struct ScenarioRunner<'a> {
    scenario: &'a Scenario,
    cluster: &'a Rc<SimCluster>,
    oracle_runner: &'a OracleRunner,
    effects: &'a Mutex<ScriptEffects>,
    availability: &'a Mutex<Availability>,
    watchdog: Watchdog,
    config: &'a RunConfig,
}

impl ScenarioRunner<'_> {
    fn should_stop(&self) -> bool {
        self.config.stop_on.is_some_and(|it| self.oracle_runner.results().get(it) == Some(&false))
    }

    async fn supervise(&self) {
        let now = self.cluster.world.now().as_secs();
        (self.config.on_progress)(&format!("{now} s simulated"));
        self.cluster.supervise().await;
        self.watchdog.watch(self.cluster).await;
    }

    async fn execute_with_debugger(&self) -> Result<Vec<String>, String> {
        let Some(debugger) = &self.config.debugger else { return self.execute().await };
        let scenario = async {
            let _ = self.execute().await; // An earlier run has reported the result.
            std::future::pending().await
        };
        // The set polls it only when it is woken itself. An extra poll for the debugger's timer would let a watch report
        // its progress earlier.
        let mut scenario = FuturesUnordered::from_iter([scenario]);
        tokio::select! {
            biased;
            never = scenario.select_next_some() => never,
            () = debugger(self.cluster.clone()) => Err("the debugger ended the run".to_owned()),
        }
    }

    /// Runs the scenario and returns its unmet expectations.
    async fn execute(&self) -> Result<Vec<String>, String> {
        let kubectl = SimKubectl::new(self.cluster, &self.scenario.kinds);
        let namespace = self.scenario.has_api_clients.then(namespace_manifest);
        let mut objects: Vec<_> = manifests::from_objects(Vec::from_iter(namespace)).collect();
        objects.extend(self.scenario.objects.iter().cloned());
        let resources = self.scenario.faults.webhook_resources();
        let webhook = (!resources.is_empty()).then(|| webhook_manifest(resources));
        objects.extend(manifests::from_objects(Vec::from_iter(webhook)));
        let applied = kubectl.apply(&objects).await;
        applied.map_err(|reason| format!("failed to apply the manifests: {reason}"))?;
        let mut unmet = self.run_steps(&kubectl).await;
        if !self.should_stop() {
            unmet.extend(self.settle().await);
        }
        Ok(unmet)
    }

    /// Runs faults, user actions and client workloads until all are done, every expectation is met or overdue, and
    /// the programs have done what the scenario says.
    async fn run_steps(&self, kubectl: &SimKubectl) -> Vec<String> {
        let mut unmet = Vec::new();
        let start = self.cluster.world.now();
        let (scenario, horizon) = (self.scenario, self.scenario.horizon());
        let faults = inject_faults(&scenario.faults, horizon, &self.cluster.world, &**self.cluster);
        let mut faults = pin!(faults.fuse());
        let mut actions: BTreeSet<(Duration, usize)> =
            scenario.actions.iter().enumerate().map(|(nth, it)| (it.at, nth)).collect();
        let mut pending: Vec<&Expectation> =
            self.scenario.expectations.iter().filter(|it| it.within() > Duration::ZERO).collect();
        let longest = pending.iter().map(|it| it.within()).max().unwrap_or_default();
        let mut in_progress: FuturesUnordered<ActionFuture> = FuturesUnordered::new();
        let mut workload = pin!(run_workload(self.cluster));
        let mut api_workload = pin!(run_api_workload(self.cluster));
        let mut finished_at = None;
        loop {
            if let Some(until) = self.cluster.suspended_until() {
                // Only the faults are polled, so the clients rest too.
                let resumed =
                    self.cluster.world.sleep(until.saturating_sub(self.cluster.world.now()));
                tokio::select! {
                    biased;
                    () = &mut faults => {}
                    () = resumed => {}
                }
            }
            self.supervise().await;
            let now = self.cluster.world.now() - start;
            while let Some(&(at, nth)) = actions.first().filter(|it| it.0 <= now) {
                actions.pop_first();
                let due = &scenario.actions[nth];
                // Times that passed while the cluster was suspended are left out.
                let next_at =
                    due.every.map(|it| at + it * (1 + (now - at).div_duration_f64(it) as u32));
                actions.extend(next_at.filter(|it| *it < horizon).map(|it| (it, nth)));
                self.cluster.world.trace_event(format_args!("user: {}", due.action));
                in_progress.push(kubectl.perform(&due.action));
            }
            pending.retain(|it| self.check(it).is_err());
            let overdue: Vec<&Expectation> =
                pending.iter().copied().filter(|it| it.within() <= now).collect();
            pending.retain(|it| it.within() > now);
            unmet.extend(overdue.into_iter().map(|it| self.describe_unmet(it, it.within())));
            let is_finished =
                faults.is_terminated() && actions.is_empty() && in_progress.is_empty();
            let has_pending = !pending.is_empty() && now < longest;
            let is_over = is_finished && now >= self.scenario.duration && !has_pending && {
                let needed = self.effects.lock().time_needed(start + now);
                now >= *finished_at.get_or_insert(now) + needed
            };
            if self.should_stop() || is_over {
                return unmet;
            }
            tokio::select! {
                biased;
                () = &mut faults => {
                    let untested = min_ready::untested_lines(self.scenario, &self.availability.lock());
                    self.effects.lock().other_lines.extend(untested);
                }
                Some(result) = in_progress.next() => unmet.extend(result.err()),
                () = &mut workload => {}
                () = &mut api_workload, if self.scenario.has_api_clients => {}
                () = self.cluster.world.sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn check(&self, expectation: &Expectation) -> Result<(), String> {
        check_expectation(self.cluster, &self.scenario.kinds, expectation)
    }

    fn describe_unmet(&self, expectation: &Expectation, after: Duration) -> String {
        let actual = self.check(expectation).err().unwrap_or_default();
        format!("expected \"{expectation}\", but after {}: {actual}", DisplayDuration(after))
    }

    /// Waits for the cluster to converge, then runs the oracles' final checks.
    async fn settle(&self) -> Vec<String> {
        let world = &self.cluster.world;
        let (converge_deadline, restart_deadline) =
            (world.now() + self.config.convergence_timeout, world.now() + RESTART_TIMEOUT);
        let mut pending_pods = PendingPods::new(self.scenario);
        let capture = |pending_pods: &mut PendingPods<'_>| {
            let mut final_state = capture_final_state(self.cluster, world.now());
            pending_pods.observe(&mut final_state);
            final_state
        };
        // While a slow disk or webhook lasts, a cluster can look converged with a write still on its way.
        let earliest_end = world.now() + self.cluster.step_delay() * STEPS_MAX;
        let mut converged_since = None;
        while world.now() < converge_deadline {
            self.supervise().await;
            let down_hosts = self.hosts_not_restarted();
            if !down_hosts.is_empty() && world.now() >= restart_deadline {
                break;
            }
            if down_hosts.is_empty() && connected_majority(self.cluster).is_empty() {
                let reason = "no majority of control hosts is up and connected at the end, so nothing can converge; \
                     give the faults a duration (`for TIME`)";
                return vec![reason.to_owned()];
            }
            let final_state = capture(&mut pending_pods);
            let is_converged =
                down_hosts.is_empty() && ConvergenceOracle.check_final(&final_state).is_ok();
            converged_since =
                if is_converged { converged_since.or(Some(world.now())) } else { None };
            let has_settled = world.now() >= earliest_end
                && converged_since.is_some_and(|it| world.now() - it >= SETTLE_PERIOD);
            // If the cluster never converges, poll the liveness oracles long enough to identify the stuck controller.
            let is_near_deadline = world.now() + PENDING_MAX + SETTLE_PERIOD >= converge_deadline;
            let should_poll = (has_settled || is_near_deadline) && !self.has_permanent_disk_fault();
            let is_pending = should_poll && self.oracle_runner.is_pending(&final_state);
            let is_idle = has_settled && !is_pending;
            if is_idle && (self.has_permanent_disk_fault() || !pending_pods.is_undecided()) {
                break;
            }
            world.sleep(if is_idle { PENDING_POD_POLL_INTERVAL } else { POLL_INTERVAL * 10 }).await;
        }
        self.oracle_runner.check_final(&capture(&mut pending_pods));
        let stayed_pending =
            if self.has_permanent_disk_fault() { Vec::new() } else { pending_pods.failures() };
        let unmet = self.scenario.expectations.iter().filter(|it| self.check(it).is_err());
        let unmet = unmet.map(|it| format!("at the end: {}", self.describe_unmet(it, world.now())));
        self.hosts_not_restarted().into_iter().chain(stayed_pending).chain(unmet).collect()
    }

    /// Returns whether a host may stay unable to write: it has a corrupt journal, which needs manual repair, or a
    /// disk that stays full or stalled.
    fn has_permanent_disk_fault(&self) -> bool {
        let is_permanent_damage = |it: &TimedFault| match it.fault {
            Fault::OnHost(_, HostFault::CorruptWrites(_)) => true,
            Fault::OnHost(_, HostFault::FullDisk(_) | HostFault::StallDisk) => {
                it.duration.is_none()
            }
            _ => false,
        };
        self.scenario.faults.faults.iter().any(is_permanent_damage)
    }

    /// Lists the control hosts that are down although no fault holds them down. The list is empty if the scenario has a
    /// permanent disk fault, which may prevent a restart.
    fn hosts_not_restarted(&self) -> Vec<String> {
        if self.has_permanent_disk_fault() {
            return Vec::new();
        }
        let hosts = self.cluster.control_hosts();
        let missing =
            hosts.iter().filter_map(|it| Some((it.id().clone(), it.unexpected_down_reason()?)));
        missing.map(|(host, reason)| format!("{host} did not restart: {reason}")).collect()
    }
}
