//! `Env`: every source of nondeterminism available to an actor: time, randomness, disk, network, processes and
//! spawning.
//!
//! In production it is backed by the real host (`env/host.rs`); in the simulator, by a deterministic model driven by a
//! seed. No code above this layer uses a clock, an RNG, a socket, a thread or a file directly. Invariant: two runs with
//! equal `Env`s and equal inputs behave identically.

use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kactor_protocol::time::Timestamp;

use crate::quarantine::{self, Quarantine};
use crate::work::WorkRecords;

pub mod dial;
mod disk;
pub mod durable;
pub mod gate;
mod host;
pub mod open_files;
mod processes;
mod tasks;
pub mod tree;

pub use crate::clock::{BoxFuture, Clock};
pub use crate::disk::{Disk, DiskFile, OpenMode};
pub use crate::system::background::TaskSupervisor;
pub use host::HostRuntime;
pub use tasks::{TaskSet, TooManyTasks};

/// A future that stays on the executor where it was created.
pub type LocalFuture = Pin<Box<dyn Future<Output = ()> + 'static>>;

/// Where a task runs. On a real host each executor is a thread with its own event loop; in a simulation all share one.
///
/// The variant names are visible in thread names and in the output of `kactor actors`, so they must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Executor {
    /// Control plane actors: controllers, the scheduler and node sessions.
    Control,
    /// Raft and its timers. Nothing that may block runs here.
    Raft,
    /// Durable writes, mainly of the Raft write-ahead log. May block in fdatasync.
    Journal,
    /// Peer connections to other hosts: QUIC packets, encryption and timers. Nothing that may block runs here, because
    /// it shares Raft's thread on a host with few cores.
    Links,
    /// HTTP connections of the API server and the Ingress proxy. The index is less than `Env::http_executors`.
    Http(u8),
    /// The node agent and its pod actors.
    Node,
    /// Blocking work of a node, such as mounting and unpacking.
    Blocking,
    /// High-volume API requests from control plane actors: node calls, bindings, Leases and Events.
    Api,
    /// The encrypted pod tunnel, which pods can keep busy all the time.
    Tunnel,
}

/// A source of random bytes: the operating system on a real host, a seeded RNG in a simulation.
pub trait Entropy: Send + Sync {
    fn fill(&self, out: &mut [u8]);
}

/// The variable in which systemd passes the socket that controls the state of kactor's unit. No child process may
/// inherit it: container runtimes, for example, would hand the socket to their containers.
pub const NOTIFY_SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Describes a child process to start, such as the dataplane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessSpec {
    pub program: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub dir: Option<PathBuf>,
}

/// The exit code and truncated output of a finished process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessOutput {
    /// `None` if the process was killed by a signal.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

/// Starts processes and identifies the current one.
pub trait Processes: Send + Sync {
    /// The PID of the current process.
    fn id(&self) -> u32;
    /// Starts a daemonized process that outlives this one. Its standard streams are /dev/null.
    fn spawn_detached(&self, command: &ProcessSpec) -> io::Result<u32>;
    /// Runs a process to completion with `input` as its stdin. Captures up to `output_bytes_max` bytes each of stdout
    /// and stderr and discards the rest. Dropping the future kills the process and its children.
    fn run(
        &self,
        command: &ProcessSpec,
        _input: Vec<u8>,
        _output_bytes_max: usize,
    ) -> BoxFuture<io::Result<ProcessOutput>> {
        let message = format!(
            "cannot run {}: this environment does not support processes",
            command.program.display()
        );
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::Unsupported, message)) })
    }
}

/// Runs futures. Panics in a task are caught by the runtime's supervision, never here.
pub trait Spawner: Send + Sync {
    /// Calls `make_future` on `executor` and runs the returned future there.
    fn spawn_on(
        &self,
        executor: Executor,
        make_future: Box<dyn FnOnce() -> LocalFuture + Send>,
    ) -> TaskHandle;
}

/// Aborts its task on request; dropping it leaves the task running.
#[derive(Clone)]
pub struct TaskHandle {
    abort: Arc<dyn Fn() + Send + Sync>,
}

impl TaskHandle {
    pub fn new(abort: impl Fn() + Send + Sync + 'static) -> Self {
        Self { abort: Arc::new(abort) }
    }

    /// Drops the task's future at its current await point.
    pub fn abort(&self) {
        (self.abort)();
    }
}

struct AbortOnDrop(TaskHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// All access to the world outside the process, as one cloneable value.
#[derive(Clone)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub disk: Arc<dyn Disk>,
    pub processes: Arc<dyn Processes>,
    pub spawner: Arc<dyn Spawner>,
    /// The number of executors that serve the API server's HTTP connections; at least 1.
    pub http_executors: u8,
    /// The API objects that are skipped because processing them crashed earlier runs of this host.
    pub quarantine: Quarantine,
    /// Where `start_task` and `start_pump` register their actors.
    pub task_supervisor: TaskSupervisor,
    /// What this host's requests wait for, and what its actors decided.
    pub work: WorkRecords,
}

impl Env {
    pub fn wall(&self) -> Timestamp {
        self.clock.wall()
    }

    pub fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    pub fn sleep(&self, time: Duration) -> BoxFuture<()> {
        self.clock.sleep_until(self.clock.monotonic() + time)
    }

    /// Runs `future` on `executor`, unsupervised. Work that outlasts a request or a connection uses `start_task`.
    pub fn spawn<F>(&self, executor: Executor, future: F) -> TaskHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawner.spawn_on(executor, Box::new(move || Box::pin(future)))
    }

    /// Runs `work` on the blocking executor, to completion even if the caller stops waiting. Returns `None` if the
    /// executor has stopped.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (result_sender, result) = tokio::sync::oneshot::channel();
        let work = quarantine::inherit(work);
        self.spawn(Executor::Blocking, async move {
            let _ = result_sender.send(work.await); // The caller may have stopped waiting.
        });
        result.await.ok()
    }

    /// Runs `work` on `executor` as if it were awaited in place: dropping the future cancels it, and a panic propagates
    /// to the caller. Never completes if the runtime is shutting down.
    pub async fn run_on<T: Send + 'static>(
        &self,
        executor: Executor,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (result_sender, result) = tokio::sync::oneshot::channel();
        let work = quarantine::inherit(work);
        let _task = AbortOnDrop(self.spawn(executor, async move {
            let _ = result_sender.send(AssertUnwindSafe(work).catch_unwind().await); // The caller may have stopped waiting.
        }));
        match result.await {
            Ok(outcome) => outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => std::future::pending().await,
        }
    }

    pub fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.entropy.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns a lowercase version 4 UUID (RFC 9562), as used in `metadata.uid`.
    pub fn random_uuid(&self) -> String {
        let mut bytes = [0_u8; 16];
        self.entropy.fill(&mut bytes);
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        let mut text = String::with_capacity(36);
        for (nth, byte) in bytes.into_iter().enumerate() {
            if matches!(nth, 4 | 6 | 8 | 10) {
                text.push('-');
            }
            text.extend(
                [byte >> 4, byte & 15].map(|it| char::from(b"0123456789abcdef"[usize::from(it)])),
            );
        }
        text
    }
}
