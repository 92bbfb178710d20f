//! Supervision: restart limits and backoff for failed actors, and escalation to the parent when the limit is reached.
//!
//! The supervision tree is described by `ChildSpec`s. A panic terminates the actor instance but not its mailbox: the
//! current message is lost (an ask gets `Failed`), and the others wait for the next instance. Each instance is built
//! from scratch by the factory, never resumed. When a parent stops or restarts, its children are stopped first; its new
//! instance starts them again.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_protocol::ActorName;
use kactor_protocol::frame::Rejection;
use kactor_protocol::inspection::ActorStatus;

use crate::cell::{ActorCell, ActorExit, InstanceFactory, panic_message};
use crate::env::{Env, Executor};
use crate::mailbox::ControlMessage;
use crate::message::current_scope;
use crate::system::{ActorSystem, DownReason};

/// Number of recent messages that are logged when an actor fails.
const RECENT_MESSAGES_LOGGED: usize = 8;

/// Describes how an actor is run and supervised.
#[derive(Debug, Clone)]
pub struct ChildSpec {
    pub name: Cow<'static, str>,
    /// The parent actor: this actor stops when the parent stops, and an escalation restarts the parent. `None` for a
    /// root actor.
    pub parent: Option<Cow<'static, str>>,
    pub executor: Executor,
    pub mailbox_len_max: u32,
    pub restart: SupervisionPolicy,
    pub stop_order: StopOrder,
}

/// When a root actor is stopped during host shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopOrder {
    Normal,
    /// After all other actors, because they depend on it. Used for the store.
    Last,
    /// When the executors stop. Used for tasks and pumps, which other actors need while they stop.
    WithProcess,
}

/// How often and how quickly a failed actor is restarted.
#[derive(Debug, Clone, Copy)]
pub struct SupervisionPolicy {
    /// Maximum number of restarts within `window`; one more failure exhausts them.
    pub restarts_max: u32,
    pub window: Duration,
    /// The initial backoff; each further failure within the window doubles it, up to `backoff_max`.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    pub on_exhausted: ExhaustionPolicy,
}

/// What happens when the restarts are exhausted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExhaustionPolicy {
    /// The actor stays down and its watchers are notified.
    GiveUp,
    /// The parent fails too, and is restarted with its children within its own limits. For a root actor the host fails
    /// (`ActorSystem::wait_for_failure`).
    Escalate,
}

impl SupervisionPolicy {
    /// For essential actors: up to ten restarts per minute with a backoff from 100 ms to 10 s; then the failure
    /// escalates.
    pub const ESSENTIAL: SupervisionPolicy = SupervisionPolicy {
        restarts_max: 10,
        window: Duration::from_secs(60),
        backoff_min: Duration::from_millis(100),
        backoff_max: Duration::from_secs(10),
        on_exhausted: ExhaustionPolicy::Escalate,
    };
    /// For actors that are one of many, such as pod actors: the same limits as `ESSENTIAL`, but then the actor stays
    /// down.
    pub const NON_ESSENTIAL: SupervisionPolicy = SupervisionPolicy {
        on_exhausted: ExhaustionPolicy::GiveUp,
        ..SupervisionPolicy::ESSENTIAL
    };
    /// For background work, which must neither end nor stop the host: restarts have no limit.
    pub const PERSISTENT: SupervisionPolicy =
        SupervisionPolicy { restarts_max: u32::MAX, ..SupervisionPolicy::NON_ESSENTIAL };

    /// Returns the backoff after `failure_count` failures within the window.
    pub fn backoff(&self, failure_count: u32) -> Duration {
        let doublings = failure_count.saturating_sub(1).min(31);
        self.backoff_min.saturating_mul(1 << doublings).min(self.backoff_max)
    }
}

impl ChildSpec {
    /// A root actor with `SupervisionPolicy::ESSENTIAL` and a mailbox of 256 messages.
    pub fn new(name: impl Into<Cow<'static, str>>, executor: Executor) -> Self {
        let name = name.into();
        Self {
            name,
            parent: None,
            executor,
            mailbox_len_max: 256,
            restart: SupervisionPolicy::ESSENTIAL,
            stop_order: StopOrder::Normal,
        }
    }

    pub fn with_parent(self, parent: impl Into<Cow<'static, str>>) -> Self {
        Self { parent: Some(parent.into()), ..self }
    }

    pub fn stop_order(self, stop_order: StopOrder) -> Self {
        Self { stop_order, ..self }
    }

    pub fn with_mailbox_capacity(self, mailbox_len_max: u32) -> Self {
        Self { mailbox_len_max, ..self }
    }

    pub fn restart(self, restart: SupervisionPolicy) -> Self {
        Self { restart, ..self }
    }
}

/// Runs an actor and restarts it after failures.
pub(crate) struct Supervisor {
    factory: InstanceFactory,
    restart: SupervisionPolicy,
    /// The times of the failures within the policy's window.
    failures: VecDeque<Duration>,
    /// Dropped last, because it reports that the actor is gone.
    guard: ShutdownGuard,
}

impl Supervisor {
    pub(crate) fn new(
        guard: ShutdownGuard,
        restart: SupervisionPolicy,
        factory: InstanceFactory,
    ) -> Self {
        Self { factory, restart, failures: VecDeque::new(), guard }
    }

    /// Every pod has one of these futures, so the rare steps are boxed to keep it small.
    pub(crate) async fn run(&mut self) {
        self.guard.reason = loop {
            let error = match run_instance(&self.guard.cell, &self.factory).await {
                ActorExit::Stopped => break DownReason::Stopped,
                ActorExit::Failed(error) => error,
            };
            if let Err(reason) = Box::pin(self.prepare_restart(error)).await {
                break reason;
            }
        };
        Box::pin(self.guard.system.stop_children(&self.guard.cell.info.address.name)).await;
    }

    /// Stops the children and waits for the backoff. Fails if the actor must stay down.
    async fn prepare_restart(&mut self, error: String) -> Result<(), DownReason> {
        let Self { restart, failures, guard: ShutdownGuard { system, cell, .. }, .. } = self;
        record_failure(cell, &error);
        system.stop_children(&cell.info.address.name).await;
        let now = cell.clock.monotonic();
        failures.push_back(now);
        while failures.front().is_some_and(|it| now.saturating_sub(*it) > restart.window) {
            failures.pop_front();
        }
        let n_failures = u32::try_from(failures.len()).unwrap_or(u32::MAX);
        if n_failures > restart.restarts_max {
            if restart.on_exhausted == ExhaustionPolicy::Escalate {
                system.escalate(&cell.info, &error);
            }
            return Err(DownReason::GaveUp { error });
        }
        if !sleep_unless_stopped(cell, restart.backoff(n_failures)).await {
            return Err(DownReason::Stopped);
        }
        cell.info.stats().restarts += 1;
        Ok(())
    }
}

async fn run_instance(cell: &Arc<ActorCell>, factory: &InstanceFactory) -> ActorExit {
    cell.info.stats().status = ActorStatus::Starting;
    // The previous instance's children are gone, so any escalation from them is stale.
    *cell.signals.escalated_error.lock() = None;
    let instance = match catch_unwind(AssertUnwindSafe(|| factory(cell.clone()))) {
        Ok(instance) => instance,
        Err(panic) => return ActorExit::Failed(panic_message(&*panic)),
    };
    cell.info.stats().status = ActorStatus::Running;
    let escalation = async {
        loop {
            cell.signals.on_escalation.notified().await;
            let mut error = cell.signals.escalated_error.lock();
            if let Some(error) = error.take() {
                return ActorExit::Failed(error);
            }
        }
    };
    tokio::select! {
        biased;
        exit = escalation => exit,
        exit = instance => exit,
    }
}

fn record_failure(cell: &ActorCell, error: &str) {
    cell.record_panic(error);
    {
        let mut stats = cell.info.stats();
        stats.status = ActorStatus::BackingOff;
        stats.current_message = None;
        stats.last_error = Some(error.to_owned());
    }
    let recent_messages = cell.info.recent_messages(RECENT_MESSAGES_LOGGED);
    let recent_messages: Vec<_> = recent_messages
        .into_iter()
        .map(|it| format!("{} from {} trace {} {}", it.message, it.from, it.trace, it.summary))
        .collect();
    tracing::error!(actor = %cell.info.address, error, ?recent_messages, "actor failed");
}

/// Sleeps for `duration`. Returns false if the actor was asked to stop in the meantime.
async fn sleep_unless_stopped(cell: &ActorCell, duration: Duration) -> bool {
    let stopping = || cell.signals.stopping.load(Ordering::Acquire);
    let stopped = async {
        while !stopping() {
            cell.signals.on_stop_request.notified().await;
        }
    };
    tokio::select! {
        biased;
        () = stopped => false,
        () = cell.clock.sleep_until(cell.clock.monotonic() + duration) => true,
    }
}

/// A panic that `ActorSystem::run_step` caught. The actor itself keeps running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("panicked: {message}")]
pub struct StepPanic {
    pub message: String,
}

impl ActorSystem {
    /// Makes an actor panic before its next message, to test its recovery.
    pub fn inject_panic(&self, actor: &ActorName) {
        if let Some(cell) = self.entry(actor) {
            cell.mailbox.push_control(ControlMessage::Panic);
        }
    }

    /// Runs one step of an actor's decision logic, such as the reconcile of one object, so that a panic causes a retry
    /// of that object instead of a restart of the actor. `inspect` shows the panic as the actor's last error. The
    /// caller must discard any state that the step may have partly modified (the state for that object).
    pub fn run_step<T>(&self, step: impl FnOnce() -> T) -> Result<T, StepPanic> {
        catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
            let message = panic_message(&*panic);
            let actor = current_scope().and_then(|it| it.actor);
            tracing::error!(
                actor = actor.as_ref().map(|it| it.as_str()),
                message,
                "caught a panic in an actor"
            );
            if let Some(entry) = actor.and_then(|it| self.entry(&it)) {
                entry.info.stats().last_error = Some(message.clone());
            }
            StepPanic { message }
        })
    }
}

impl Env {
    /// For tests: makes the actor `name` and its instances `name/*` panic, and waits until each has restarted.
    ///
    /// # Panics
    /// If there is no such actor, or one of them stops instead or does not restart in time.
    pub async fn panic_actors(&self, name: &str) {
        const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
        let mut cells = self.task_supervisor.system(self).entries(name);
        cells.retain(|it| {
            let rest = &it.info.address.name.as_str()[name.len()..];
            rest.is_empty() || rest.starts_with('/')
        });
        assert!(!cells.is_empty(), "actor {name} is not running");
        for cell in cells {
            let n_restarts = cell.summary().restarts;
            let deadline = self.monotonic() + RESTART_TIMEOUT;
            cell.mailbox.push_control(ControlMessage::Panic);
            loop {
                let row = cell.summary();
                match row.status {
                    ActorStatus::Running | ActorStatus::Stopped if row.restarts > n_restarts => {
                        break;
                    }
                    ActorStatus::Stopped => panic!("{} was not restarted", row.address),
                    status if self.monotonic() >= deadline => {
                        panic!("{} is still {status:?}", row.address)
                    }
                    _ => self.sleep(Duration::from_millis(10)).await,
                }
            }
        }
    }
}

/// Cleans up when an actor is gone for any reason, even if it was aborted or never started, so that nothing waits for
/// it forever.
pub(crate) struct ShutdownGuard {
    system: ActorSystem,
    cell: Arc<ActorCell>,
    reason: DownReason,
}

impl ShutdownGuard {
    pub(crate) fn new(system: ActorSystem, cell: Arc<ActorCell>) -> Self {
        Self { system, cell, reason: DownReason::Aborted }
    }
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        let cell = &self.cell;
        {
            let mut stats = cell.info.stats();
            stats.status = ActorStatus::Stopped;
            stats.current_message = None;
        }
        for envelope in cell.mailbox.close() {
            self.system.record_dead_letter(
                &cell.info.address,
                &envelope.trace_context,
                envelope.name,
                "the actor stopped",
            );
            envelope.payload.reject(Rejection::Stopped);
        }
        self.system.request_stop_of_children(&cell.info.address.name);
        self.system.unregister(&cell.info.address, self.reason.clone());
        let signals = &cell.signals;
        signals.finished.store(true, Ordering::Release);
        signals.on_finished.notify_waiters();
    }
}
