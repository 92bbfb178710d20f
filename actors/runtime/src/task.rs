//! Background tasks: supervised actors for work that recurs for as long as the process runs.
//!
//! ```text
//! start, timer, Task::changed, TaskRef::activate --Activate--> actor --> Task::activate --> Next or TaskError
//! ```
//!
//! A task contains no endless loop. Each activation reads the current state, lets a pure function decide, and acts. The
//! runtime owns the waiting, the backoff, the logging of errors and the record of results. A loop that only accepts
//! connections or drains a stream has no activations, and runs as a *pump*.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;

use crate::ActorRef;
use crate::env::{Env, Executor, TaskHandle};
use crate::supervise::{ChildSpec, StopOrder, SupervisionPolicy};

mod pump_actor;
mod schedule;
mod task_actor;

use task_actor::{Activate, TaskActor};

/// Recurring work. After a panic, the value is built again and activated.
pub trait Task: 'static {
    /// Does the work once. Activations never overlap, and one may come earlier than `Next` asked for.
    fn activate(&mut self) -> impl Future<Output = TaskResult>;

    /// Completes when an input has changed. It is polled only between activations, and may be dropped at any time.
    fn changed(&mut self) -> impl Future<Output = ()> {
        std::future::pending()
    }

    /// What `kactor inspect` shows, as of the end of the last activation. Must not contain object bodies or secrets.
    fn state(&self) -> Value {
        Value::Null
    }
}

pub type TaskResult = Result<Next, TaskError>;

/// When a task that succeeded is activated again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// After this time, or earlier on a change.
    After(Duration),
    OnChange,
    /// The work is complete, and the actor stops.
    Stop,
}

/// Why an activation failed. The text goes to the log and to `kactor status`, so it must not contain secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskError {
    messages: Vec<String>,
    retry_after: Option<Duration>,
}

impl TaskError {
    pub fn new(message: impl fmt::Display) -> Self {
        Self::several(vec![format!("{message:#}")])
    }

    /// For work on several items, with one message for each that failed.
    pub fn several(messages: Vec<String>) -> Self {
        assert!(!messages.is_empty());
        Self { messages, retry_after: None }
    }

    /// For `map_err`: puts what failed before the error and its causes.
    pub fn context<E: std::error::Error>(what: &str) -> impl FnOnce(E) -> Self {
        move |error| Self::new(format_args!("{what}: {}", ErrorChain(&error)))
    }

    /// Replaces the backoff, for a task that has a schedule of its own.
    pub fn retry_after(self, delay: Duration) -> Self {
        Self { retry_after: Some(delay), ..self }
    }
}

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self::new(ErrorChain(&error))
    }
}

/// Describes a task or a pump.
#[derive(Debug, Clone)]
pub struct TaskSpec {
    name: Cow<'static, str>,
    description: &'static str,
    executor: Executor,
    retry_min: Duration,
    retry_max: Duration,
    stuck_after: Option<Duration>,
    start_delay: Duration,
    /// How long errors last before they are logged.
    log_after: Duration,
}

impl TaskSpec {
    /// `description` completes the sentence "This actor …". By default, the backoff grows from 1 s to 30 s, and an
    /// activation is reported as stuck after 10 minutes.
    pub const fn new(name: &'static str, executor: Executor, description: &'static str) -> Self {
        Self {
            name: Cow::Borrowed(name),
            description,
            executor,
            retry_min: Duration::from_secs(1),
            retry_max: Duration::from_secs(30),
            stuck_after: Some(Duration::from_secs(600)),
            start_delay: Duration::ZERO,
            log_after: Duration::ZERO,
        }
    }

    pub const fn with_backoff(mut self, retry_min: Duration, retry_max: Duration) -> Self {
        (self.retry_min, self.retry_max) = (retry_min, retry_max);
        self
    }

    /// Delays the first activation. After a panic there is no such delay.
    pub const fn with_start_delay(mut self, start_delay: Duration) -> Self {
        self.start_delay = start_delay;
        self
    }

    /// Logs errors only once they last, for work that fails during every election.
    pub const fn quiet(mut self) -> Self {
        self.log_after = crate::health::ERROR_GRACE;
        self
    }

    /// For work whose duration depends on the amount of data, such as an upload.
    pub const fn without_time_limit(mut self) -> Self {
        self.stuck_after = None;
        self
    }

    /// Names the actor `NAME/INSTANCE`, for one of several. Any text is accepted, and made fit for a name.
    pub fn instance(self, instance: impl fmt::Display) -> Self {
        const CHARS_MAX: usize = 320;
        let is_allowed = |it: char| it.is_ascii_graphic() && !matches!(it, '#' | '@');
        let name = format!("{}/{instance}", self.name);
        let name = name.chars().take(CHARS_MAX).map(|it| if is_allowed(it) { it } else { '_' });
        Self { name: name.collect(), ..self }
    }

    fn child_spec(&self) -> ChildSpec {
        ChildSpec::new(self.name.clone(), self.executor)
            .restart(SupervisionPolicy::PERSISTENT)
            .stop_order(StopOrder::WithProcess)
    }
}

/// A running task. Dropping this leaves it running.
#[derive(Clone)]
pub struct TaskRef {
    actor: ActorRef<TaskActor>,
    supervisor: TaskHandle,
}

impl TaskRef {
    /// Activates the task now, or once more after the current activation.
    pub fn activate(&self) {
        let _ = self.actor.try_tell(Activate::Request); // Fails only if the task has stopped.
    }

    /// Stops the task at its current await point.
    pub fn abort(&self) {
        self.supervisor.abort();
    }
}

impl From<TaskRef> for TaskHandle {
    fn from(task: TaskRef) -> Self {
        task.supervisor
    }
}

struct FnTask<F>(F);

impl<F: AsyncFnMut() -> TaskResult + 'static> Task for FnTask<F> {
    async fn activate(&mut self) -> TaskResult {
        (self.0)().await
    }
}

impl Env {
    /// Starts a task and activates it. `factory` builds it at the start and after each panic.
    pub fn start_task<T: Task>(
        &self,
        spec: TaskSpec,
        factory: impl Fn() -> T + Send + 'static,
    ) -> TaskRef {
        task_actor::start(self, spec, Box::new(move || Box::new(factory())))
    }

    /// Starts a task that has no input but its timer. A panic resets what `activate` has captured.
    pub fn start_task_fn(
        &self,
        spec: TaskSpec,
        activate: impl AsyncFnMut() -> TaskResult + Clone + Send + 'static,
    ) -> TaskRef {
        self.start_task(spec, move || FnTask(activate.clone()))
    }

    /// Supervises a loop that accepts connections or drains a stream. After a panic, `pump` is called again, with
    /// everything that it has captured. The actor stops when `pump` returns.
    pub fn start_pump(
        &self,
        spec: TaskSpec,
        pump: impl AsyncFnMut() + Send + 'static,
    ) -> TaskHandle {
        pump_actor::start(self, spec, Arc::new(tokio::sync::Mutex::new(pump)))
    }
}
