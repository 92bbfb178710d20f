//! A seeded simulation (the "world"): one thread, a virtual clock, and hosts that each have an `Env` and can crash at
//! any await point.
//!
//! tokio's paused clock advances only when no task can run. All executors share the one thread, and nothing uses
//! tokio's own randomness (unbiased `select!`, its `watch`), so the order of events is deterministic.

#![expect(clippy::disallowed_methods, reason = "this file implements the simulated `Env`")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{AbortHandle, Abortable};
use kactor_protocol::Timestamp;
use kactor_runtime::env::gate::{self, TaskGate};
use kactor_runtime::env::{
    Clock, Env, Executor, LocalFuture, ProcessSpec, Processes, Spawner, TaskHandle,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::LocalOptions;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock::{SimClock, TimeCache};
use crate::disk::FaultyDisk;
use crate::livelock::{LivelockDetector, POLLS_MAX};
use crate::processor::{Admission, Processor};
use crate::rng::SimRng;
use crate::trace::Trace;

/// The wall-clock time at the start of a simulation: 2026-01-01T00:00:00Z.
pub const WALL_START: Timestamp = Timestamp(1_767_225_600_000);

/// A simulation. Each run creates a new one.
pub struct SimWorld {
    seed: u64,
    start: Instant,
    time: Arc<TimeCache>,
    trace: Trace,
    panics: Arc<Mutex<Vec<String>>>,
    livelock: Arc<LivelockDetector>,
    hosts: RefCell<Vec<Rc<SimHost>>>,
    /// Notified whenever no task can run, just before the clock advances.
    idle: Arc<Notify>,
}

impl SimWorld {
    /// Runs `scenario` with `seed` to completion, then drops all remaining tasks.
    ///
    /// # Panics
    /// Panics if an unsupervised task panicked, or on a livelock (`livelock.rs`).
    pub fn run<T, F>(seed: u64, scenario: impl FnOnce(Rc<SimWorld>) -> F) -> T
    where
        F: Future<Output = T>,
    {
        Self::run_traced(seed, &Trace::default(), scenario)
    }

    /// Like `run`, but writes to the caller's trace, which survives if the run panics.
    pub fn run_traced<T, F>(seed: u64, trace: &Trace, scenario: impl FnOnce(Rc<SimWorld>) -> F) -> T
    where
        F: Future<Output = T>,
    {
        Self::run_bounded(seed, (trace, POLLS_MAX), scenario)
    }

    /// Like `run_traced`, with a custom limit on the polls at one instant.
    pub(crate) fn run_bounded<T, F>(
        seed: u64,
        (trace, polls_max): (&Trace, u64),
        scenario: impl FnOnce(Rc<SimWorld>) -> F,
    ) -> T
    where
        F: Future<Output = T>,
    {
        let idle = Arc::new(Notify::new());
        let time = Arc::new(TimeCache::new());
        let (on_idle, parked, unparked) = (idle.clone(), time.clone(), time.clone());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .on_thread_park(move || {
                parked.on_park();
                on_idle.notify_waiters();
            })
            .on_thread_unpark(move || unparked.on_unpark())
            .enable_time()
            .start_paused(true)
            .build_local(LocalOptions::default())
            .expect("a timer-only runtime can always be built");
        let (world, result) = runtime.block_on(async {
            let start = Instant::now();
            let world = Rc::new(SimWorld {
                seed,
                start,
                time,
                trace: trace.clone(),
                panics: Arc::default(),
                livelock: Arc::new(LivelockDetector::new(start, polls_max)),
                hosts: RefCell::default(),
                idle,
            });
            let livelock = &world.livelock;
            let result = tokio::select! {
                biased;
                result = livelock.count_polls("world", scenario(world.clone())) => Ok(result),
                reason = livelock.wait_detected(trace) => Err(reason),
            };
            if let Err(reason) = &result {
                world.trace_event(format_args!("run aborted: {reason}"));
            }
            for host in world.hosts.borrow().iter() {
                host.tasks.abort_all();
            }
            tokio::task::yield_now().await; // Aborted tasks are dropped when they are next polled.
            (world, result)
        });
        drop(runtime);
        let panics = world.panics.lock();
        assert!(panics.is_empty(), "seed {seed}: tasks panicked: {panics:?}");
        result.unwrap_or_else(|reason| panic!("seed {seed}: {reason}"))
    }

    pub fn seed(&self) -> u64 {
        self.seed
    }

    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// The virtual time since the start of the simulation.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Writes a line to the trace.
    pub fn trace_event(&self, event: impl std::fmt::Display) {
        self.trace.write(self.now(), format_args!("world {event}"));
    }

    /// Returns the random stream called `name`.
    pub fn rng(&self, name: &str) -> SimRng {
        SimRng::new(self.seed, name)
    }

    pub async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// Completes when everything up to and including the instant `at` has happened, and nothing later. Waiting for this
    /// does not change the run.
    pub async fn run_through(&self, at: Duration) {
        tokio::time::sleep_until(self.start + at).await;
        self.idle.notified().await;
    }

    /// Creates a host with an empty disk.
    pub fn host(&self, name: &str) -> Rc<SimHost> {
        self.host_with_clock(name, Arc::new(SimClock::new(self.start, self.time.clone())))
    }

    /// Creates another host on the machine of `other`: it has an empty disk, but the same name and clocks.
    pub fn host_like(&self, other: &SimHost) -> Rc<SimHost> {
        self.host_with_clock(&other.name, other.clock.clone())
    }

    fn host_with_clock(&self, name: &str, clock: Arc<SimClock>) -> Rc<SimHost> {
        let disk = FaultyDisk::new(self.rng(&format!("disk {name}")), {
            let (trace, start, name) = (self.trace.clone(), self.start, name.to_owned());
            move |event| trace.write(start.elapsed(), format_args!("{name} disk {event}"))
        });
        let tasks = Arc::new(HostTasks {
            host: name.to_owned(),
            start: self.start,
            trace: self.trace.clone(),
            panics: self.panics.clone(),
            livelock: self.livelock.clone(),
            running: Arc::default(),
            processor: Arc::new(Mutex::new(Processor::new(self.rng(&format!("processor {name}"))))),
        });
        let nth = self.hosts.borrow().len();
        let host = Rc::new(SimHost {
            name: name.to_owned(),
            env: Env {
                clock: clock.clone(),
                entropy: Arc::new(self.rng(&format!("entropy {name}"))),
                disk: Arc::new(disk.clone()),
                processes: Arc::new(SimProcesses { id: 1000 + nth as u32 }),
                spawner: tasks.clone(),
                http_executors: 1,
                quarantine: kactor_runtime::quarantine::Quarantine::default(),
                task_supervisor: kactor_runtime::env::TaskSupervisor::default(),
                work: kactor_runtime::work::WorkRecords::new(clock.clone()),
            },
            disk,
            clock,
            tasks,
        });
        self.hosts.borrow_mut().push(host.clone());
        host
    }
}

/// A simulated host. Its disk survives crashes; its tasks do not.
pub struct SimHost {
    name: String,
    env: Env,
    disk: FaultyDisk,
    clock: Arc<SimClock>,
    tasks: Arc<HostTasks>,
}

impl SimHost {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    pub fn disk(&self) -> &FaultyDisk {
        &self.disk
    }

    /// Simulates power loss: drops every task at its current await, and randomly loses unsynced data. The host's
    /// processes can then be restarted on the same `env`.
    pub async fn crash(&self) {
        self.trace_event("crashes");
        self.tasks.abort_all();
        tokio::task::yield_now().await; // Aborted tasks are dropped when they are next polled.
        self.disk.crash();
    }

    /// Simulates SIGKILL: drops every task at its current await. The disk keeps all written data, synced or not, as a
    /// kernel would.
    pub async fn kill(&self) {
        self.trace_event("is killed");
        self.tasks.abort_all();
        tokio::task::yield_now().await; // Aborted tasks are dropped when they are next polled.
    }

    /// Simulates SIGSTOP and SIGCONT: no task runs meanwhile, but the clocks do.
    pub fn set_paused(&self, is_paused: bool) {
        self.tasks.processor.lock().set_paused(is_paused);
    }

    pub fn is_paused(&self) -> bool {
        self.tasks.processor.lock().is_paused()
    }

    /// Makes the host wait a random time of up to `wait_max` whenever it has something to do. `None` ends that.
    pub fn starve(&self, wait_max: Option<Duration>) {
        self.tasks.processor.lock().set_wait_max(wait_max);
    }

    pub fn n_tasks(&self) -> usize {
        self.tasks.lock().tasks.len()
    }

    /// Lets the tasks that start from now on run even if the host is paused or starved, so that it can be looked at.
    pub fn exempt_new_tasks(&self) {
        let next_id = self.tasks.lock().n_started + 1;
        self.tasks.processor.lock().exempt_from(next_id);
    }

    /// Writes a line to the trace.
    pub fn trace_event(&self, event: impl std::fmt::Display) {
        let now = self.clock.world_time();
        self.tasks.trace.write(now, format_args!("{} {event}", self.name));
    }

    /// Sets the wall clock. Monotonic time is not affected.
    pub fn set_wall(&self, wall: Timestamp) {
        self.clock.set_wall(wall);
    }

    /// Moves the wall clock forward or back by `ms`.
    pub fn jump_wall(&self, ms: i64) {
        self.clock.set_wall(Timestamp(self.clock.wall().0.saturating_add_signed(ms)));
    }

    /// Makes both of the host's clocks drift by `ppm` from now on, without a jump.
    pub fn set_drift(&self, ppm: i32) {
        self.clock.set_drift(ppm);
    }
}

struct SimProcesses {
    id: u32,
}

impl Processes for SimProcesses {
    fn id(&self) -> u32 {
        self.id
    }

    /// Always fails. Simulated pods run in the hollow container runtime, which starts no processes.
    fn spawn_detached(&self, command: &ProcessSpec) -> io::Result<u32> {
        let program = command.program.display();
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("{program}: a simulated host cannot start real processes"),
        ))
    }
}

/// The tasks of one host, in start order.
struct HostTasks {
    host: String,
    start: Instant,
    trace: Trace,
    panics: Arc<Mutex<Vec<String>>>,
    livelock: Arc<LivelockDetector>,
    running: Arc<Mutex<RunningTasks>>,
    processor: Arc<Mutex<Processor>>,
}

/// Is open while the processor admits the task.
fn task_gate(processor: Arc<Mutex<Processor>>, start: Instant, task_id: u64) -> TaskGate {
    Arc::new(move |waker| {
        let admission = processor.lock().admit(task_id, waker, || start.elapsed());
        if let Admission::WaitForTurn(time) = admission {
            let processor = processor.clone();
            tokio::spawn(async move {
                tokio::time::sleep(time).await;
                processor.lock().begin_turn(start.elapsed());
            });
        }
        admission == Admission::Run
    })
}

#[derive(Default)]
struct RunningTasks {
    n_started: u64,
    tasks: BTreeMap<u64, AbortHandle>,
}

impl HostTasks {
    fn abort_all(&self) {
        let running = std::mem::take(&mut self.lock().tasks);
        running.values().for_each(AbortHandle::abort);
    }

    fn lock(&self) -> MutexGuard<'_, RunningTasks> {
        self.running.lock()
    }
}

/// Unregisters a task when it finishes.
struct TaskGuard {
    task_id: u64,
    running: Arc<Mutex<RunningTasks>>,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        running.tasks.remove(&self.task_id);
    }
}

impl Spawner for HostTasks {
    fn spawn_on(
        &self,
        executor: Executor,
        create_future: Box<dyn FnOnce() -> LocalFuture + Send>,
    ) -> TaskHandle {
        let (abort, registration) = AbortHandle::new_pair();
        self.trace
            .write(self.start.elapsed(), format_args!("{} spawns on {executor:?}", self.host));
        let task_id = {
            let mut running = self.lock();
            running.n_started += 1;
            let task_id = running.n_started;
            running.tasks.insert(task_id, abort.clone());
            task_id
        };
        let guard = TaskGuard { task_id, running: self.running.clone() };
        let (panics, host) = (self.panics.clone(), self.host.clone());
        let (trace, start, livelock) = (self.trace.clone(), self.start, self.livelock.clone());
        let processor = self.processor.clone();
        let task = async move {
            let _guard = guard;
            let task = livelock.count_polls(&host, async move { create_future().await });
            let task = gate::run_behind(task_gate(processor, start, task_id), task);
            let Err(panic) = AssertUnwindSafe(task).catch_unwind().await else { return };
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|it| (*it).to_owned()));
            let text = text.unwrap_or_else(|| "a panic without a message".into());
            trace.write(start.elapsed(), format_args!("{host} panics: {text}"));
            panics.lock().push(format!("{host}: {text}"));
        };
        tokio::task::spawn_local(Abortable::new(task, registration));
        TaskHandle::new(move || abort.abort())
    }
}
