//! A simulated container runtime. Its pods pull images, start, fail, stop slowly and exit according to a list of rules
//! and the RNG.
//!
//! It builds on `HollowDriver`, the fake runtime of hollow (kubemark-style) nodes, which tracks container states. This
//! module adds timing. A `SimContainerRuntime` belongs to the host: it keeps running while kactor is down, as real
//! containers do under their shims, and `lose_power` simulates a host crash. All time is virtual, and all randomness
//! comes from the simulation's seed. `real_host` runs the same code on a real clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_agent::hollow::HollowBackends;
use kactor_agent::ports::Prober;
use kactor_drivers::Driver;
use kactor_drivers::hollow::{HollowDriver, HollowExit};
use kactor_drivers::spec::{ContainerId, SandboxId, SandboxSpec};
use kactor_drivers::status::ExitReason;
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};

use crate::events::{HealthSchedule, PodId, SimEvent};
use crate::rng::SimRng;

mod behavior;
mod prober;
mod real_host;
mod sim_driver;

pub use behavior::{
    BehaviorRule, BehaviorRules, ContainerBehavior, ExitBehavior, StopBehavior, UnhealthyPeriod,
};
use prober::SimProber;
use sim_driver::SimDriver;

const EXIT_CODE_KILLED: i32 = 137;
const SIGKILL: i32 = 9;
const EXIT_CODE_TERMINATED: i32 = 143;

/// Receives container events.
pub type EventCallback = Arc<dyn Fn(SimEvent) + Send + Sync>;

/// The containers of one host. Clones share the same state.
#[derive(Clone)]
pub struct SimContainerRuntime {
    hollow: Arc<HollowDriver>,
    env: Env,
    node: Arc<str>,
    state: Arc<Mutex<RuntimeState>>,
    on_event: EventCallback,
    /// Incremented on every change, to wake tasks that wait for a container.
    changed: Arc<watch::Sender<u64>>,
    timer_task: Arc<TimerTask>,
}

struct RuntimeState {
    rng: SimRng,
    rules: BehaviorRules,
    images: BTreeSet<String>,
    pods: BTreeMap<SandboxId, PodId>,
    /// The number of pulls of each image.
    pull_counts: BTreeMap<String, u32>,
    /// The number of starts of each container, across attempts.
    start_counts: BTreeMap<(SandboxId, String), u32>,
    /// The number of upcoming pulls that fail, for any image.
    failing_pulls: u32,
    starting: BTreeMap<ContainerId, Duration>,
    running: BTreeMap<ContainerId, RunningContainer>,
    /// The number of power losses. Operations started before the last one fail.
    n_power_losses: u64,
}

/// A running container.
struct RunningContainer {
    behavior: ContainerBehavior,
    health: HealthSchedule,
    exit: Option<(Duration, HollowExit)>,
}

/// Aborts the runtime's timer task when dropped.
struct TimerTask(TaskHandle);

impl Drop for TimerTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

const EXIT_KILLED: HollowExit =
    HollowExit { code: EXIT_CODE_KILLED, signal: Some(SIGKILL), reason: ExitReason::Error };
const EXIT_OOM: HollowExit =
    HollowExit { code: EXIT_CODE_KILLED, signal: Some(SIGKILL), reason: ExitReason::OomKilled };

fn exit_with_code(code: i32) -> HollowExit {
    let reason = if code == 0 { ExitReason::Completed } else { ExitReason::Error };
    HollowExit { code, signal: None, reason }
}

impl SimContainerRuntime {
    /// `simulator_env` survives host crashes and runs the containers' timers. `host_env` provides their wall clock and
    /// disk.
    pub fn new(
        (simulator_env, host_env): (&Env, &Env),
        node: &str,
        (rng, rules): (SimRng, BehaviorRules),
        on_event: EventCallback,
    ) -> Self {
        let state = RuntimeState {
            rng,
            rules,
            images: BTreeSet::new(),
            pods: BTreeMap::new(),
            pull_counts: BTreeMap::new(),
            start_counts: BTreeMap::new(),
            failing_pulls: 0,
            starting: BTreeMap::new(),
            running: BTreeMap::new(),
            n_power_losses: 0,
        };
        let hollow = Arc::new(HollowDriver::new(host_env.clone()));
        let (state, changed) = (Arc::new(Mutex::new(state)), Arc::new(watch::Sender::new(0)));
        let (node, env): (Arc<str>, Env) = (node.into(), simulator_env.clone());
        let inner = RuntimeInner { hollow, env, node, state, on_event, changed };
        let timer_task =
            Arc::new(TimerTask(simulator_env.spawn(Executor::Node, inner.clone().run_timers())));
        let RuntimeInner { hollow, env, node, state, on_event, changed } = inner;
        Self { hollow, env, node, state, on_event, changed, timer_task }
    }

    /// Returns a runtime driver for the node agent. Each run of the agent may get its own; all share the same
    /// containers.
    pub fn driver(&self) -> Arc<dyn Driver> {
        Arc::new(SimDriver { inner: self.inner(), timer_task: None })
    }

    pub fn prober(&self) -> Arc<dyn Prober> {
        Arc::new(SimProber { inner: self.inner() })
    }

    /// Returns the agent's other dependencies, as on a hollow node.
    pub fn hollow_dependencies(&self) -> Arc<HollowBackends> {
        Arc::new(HollowBackends::new(self.hollow.clone()))
    }

    /// Simulates power loss: all containers stop, and their sandboxes remain but are marked dead. Images are kept.
    pub fn lose_power(&self) {
        let inner = self.inner();
        let stopped = {
            let mut state = inner.lock();
            state.n_power_losses += 1;
            state.starting.clear();
            std::mem::take(&mut state.running)
        };
        inner.hollow.simulate_power_failure();
        stopped.into_keys().for_each(|id| inner.report_exit(&id));
        inner.wake();
    }

    /// Makes the next `n` image pulls on this host fail.
    pub fn fail_pulls(&self, n: u32) {
        self.inner().lock().failing_pulls = n;
    }

    /// Kills the `nth` running container, if any, by OOM or by SIGKILL. Returns its ID.
    pub fn kill_one(&self, nth: u64, out_of_memory: bool) -> Option<ContainerId> {
        let inner = self.inner();
        let id = {
            let state = inner.lock();
            let nth = usize::try_from(nth).unwrap_or(0) % state.running.len().max(1);
            state.running.keys().nth(nth).cloned()?
        };
        inner.exit_container(&id, if out_of_memory { EXIT_OOM } else { EXIT_KILLED });
        Some(id)
    }

    /// Makes all running containers fail their probes for `duration`.
    pub fn fail_probes(&self, duration: Duration) {
        let inner = self.inner();
        let now = inner.env.monotonic();
        let mut changed = Vec::new();
        for (id, container) in &mut inner.lock().running {
            container.health.unhealthy = Some((now, now + duration));
            changed.push((id.clone(), container.health));
        }
        changed.into_iter().for_each(|(id, health)| inner.report_health(&id, health));
    }

    pub fn n_running(&self) -> usize {
        self.inner().lock().running.len()
    }

    fn inner(&self) -> RuntimeInner {
        RuntimeInner {
            hollow: self.hollow.clone(),
            env: self.env.clone(),
            node: self.node.clone(),
            state: self.state.clone(),
            on_event: self.on_event.clone(),
            changed: self.changed.clone(),
        }
    }
}

/// The state shared by the runtime driver, the prober and the timer task.
#[derive(Clone)]
struct RuntimeInner {
    hollow: Arc<HollowDriver>,
    env: Env,
    node: Arc<str>,
    state: Arc<Mutex<RuntimeState>>,
    on_event: EventCallback,
    changed: Arc<watch::Sender<u64>>,
}

impl RuntimeInner {
    fn lock(&self) -> MutexGuard<'_, RuntimeState> {
        self.state.lock()
    }

    fn wake(&self) {
        self.changed.send_modify(|it| *it += 1);
    }

    /// Exits containers at their scheduled time, even if nothing is waiting for them.
    async fn run_timers(self) {
        let mut changes = self.changed.subscribe();
        loop {
            let next = {
                let state = self.lock();
                let exits = state.running.iter().filter_map(|(id, it)| Some((it.exit?.0, id)));
                exits.min().map(|(exit_at, id)| (exit_at, id.clone()))
            };
            let Some((exit_at, id)) = next else {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            };
            if exit_at > self.env.monotonic() {
                tokio::select! {
                    biased;
                    changed = changes.changed() => if changed.is_err() { return },
                    () = self.env.clock.sleep_until(exit_at) => {}
                }
                continue;
            }
            let exit = self.lock().running.get(&id).and_then(|it| it.exit);
            if let Some((_, exit)) = exit {
                self.exit_container(&id, exit);
            }
        }
    }

    /// Exits a running container now.
    fn exit_container(&self, id: &ContainerId, exit: HollowExit) {
        if self.lock().running.remove(id).is_some() {
            self.hollow.simulate_exit(id, exit);
            self.report_exit(id);
            self.wake();
        }
    }

    fn report_exit(&self, id: &ContainerId) {
        let ContainerId { name, attempt, .. } = id;
        (self.on_event)(SimEvent::ContainerExited {
            node: self.node.clone(),
            pod: self.pod_of(&id.sandbox),
            container: name.as_str().into(),
            attempt: *attempt,
        });
    }

    fn report_health(&self, id: &ContainerId, health: HealthSchedule) {
        let (pod, container) = (self.pod_of(&id.sandbox), id.name.as_str().into());
        (self.on_event)(SimEvent::ProbesScheduled { pod, container, health });
    }

    fn report_start(&self, id: &ContainerId) {
        let ContainerId { name, attempt, .. } = id;
        (self.on_event)(SimEvent::ContainerStarted {
            node: self.node.clone(),
            pod: self.pod_of(&id.sandbox),
            container: name.as_str().into(),
            attempt: *attempt,
        });
    }

    fn pod_of(&self, id: &SandboxId) -> PodId {
        let pod = self.lock().pods.get(id).cloned();
        pod.unwrap_or_else(|| PodId { uid: id.0.as_str().into(), name: "?".into() })
    }

    fn register_pod(&self, spec: &SandboxSpec) -> PodId {
        let name = format!("{}/{}", spec.namespace, spec.name);
        let pod = PodId { uid: spec.id.0.as_str().into(), name: name.into() };
        self.lock().pods.insert(spec.id.clone(), pod.clone());
        pod
    }
}
