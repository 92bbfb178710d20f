//! `Env` on a real host: executors are threads, time comes from the kernel and the disk is the file system.
//!
//! Each executor is one thread with a current-thread tokio runtime and a `LocalSet` (an arbiter in actix terms), so an
//! actor's context never leaves the thread that created it. Threads start on first use, so a test pays only for the
//! executors that it uses. `Executor::Blocking` has several threads, because unpacking an image must not delay a mount.
//! On a host with few cores, `Executor::Links` shares the thread of `Executor::Raft`.

#![expect(
    clippy::disallowed_methods,
    reason = "this module implements Env, so it alone may use clocks and threads directly"
)]

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::{AbortHandle, Abortable};
use kactor_protocol::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::disk::HostDisk;
use super::processes::HostProcesses;
use super::{BoxFuture, Clock, Entropy, Env, Executor, LocalFuture, Spawner, TaskHandle};

/// Number of threads behind `Executor::Blocking`.
const BLOCKING_THREADS: usize = 4;
/// Upper limit on the HTTP executors that `HostRuntime::start` creates. More executors brought no gain in benchmarks.
const HTTP_EXECUTORS_MAX: usize = 4;
/// Up to this many cores, peer connections run on Raft's thread. A second thread could rarely run in parallel, and
/// every Raft message would have to wake it.
const SHARED_THREAD_CORES_MAX: usize = 2;

/// Owns the executors of a real host. Dropping it drops their tasks at their await points and joins the threads.
pub struct HostRuntime {
    env: Env,
    executors: Arc<Executors>,
}

impl HostRuntime {
    /// Starts with one HTTP executor per core, at most 4.
    pub fn start() -> HostRuntime {
        Self::with_cores(std::thread::available_parallelism().map_or(1, |it| it.get()))
    }

    fn with_cores(cores: usize) -> HostRuntime {
        let http_executors =
            u8::try_from(cores.clamp(1, HTTP_EXECUTORS_MAX)).expect("clamped to 4");
        let links_share_raft_thread = cores <= SHARED_THREAD_CORES_MAX;
        Self::new(http_executors, Executors { links_share_raft_thread, ..Executors::default() })
    }

    pub fn with_http_executors(http_executors: u8) -> HostRuntime {
        Self::new(http_executors, Executors::default())
    }

    fn new(http_executors: u8, executors: Executors) -> HostRuntime {
        assert!(http_executors > 0, "Env requires at least one HTTP executor");
        let executors = Arc::new(executors);
        let clock = Arc::new(HostClock { start: Instant::now() });
        let env = Env {
            clock: clock.clone(),
            entropy: Arc::new(HostEntropy),
            disk: Arc::new(HostDisk),
            processes: Arc::new(HostProcesses),
            spawner: executors.clone(),
            http_executors,
            quarantine: crate::quarantine::Quarantine::default(),
            task_supervisor: super::TaskSupervisor::default(),
            work: crate::work::WorkRecords::new(clock),
        };
        HostRuntime { env, executors }
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Runs `root` to completion on the calling thread, on its own event loop, concurrently with the executors.
    pub fn block_on<F: Future>(&self, root: F) -> io::Result<F::Output> {
        let runtime = event_loop()?;
        Ok(tokio::task::LocalSet::new().block_on(&runtime, root))
    }

    /// Cancels all tasks and joins all executor threads.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for HostRuntime {
    fn drop(&mut self) {
        self.executors.stop();
    }
}

impl Env {
    /// Returns an `Env` for the real host whose executors run until the process exits. `main` uses `HostRuntime::start`
    /// instead, which can stop them.
    pub fn host() -> Env {
        let host = HostRuntime::start();
        let env = host.env.clone();
        std::mem::forget(host);
        env
    }
}

fn event_loop() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

struct HostClock {
    start: Instant,
}

impl Clock for HostClock {
    fn wall(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep_until(&self, at: Duration) -> BoxFuture<()> {
        let start = self.start;
        // Create the timer inside the future: a timer belongs to the event loop that polls it.
        Box::pin(async move {
            match start.checked_add(at) {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        })
    }
}

struct HostEntropy;

impl Entropy for HostEntropy {
    fn fill(&self, out: &mut [u8]) {
        let mut filled = 0;
        while filled < out.len() {
            let rest = &mut out[filled..];
            // SAFETY: the pointer and length come from `rest`, which outlives the call.
            let n = unsafe { libc::getrandom(rest.as_mut_ptr().cast(), rest.len(), 0) };
            match usize::try_from(n) {
                Ok(n) => filled += n,
                Err(_) => {
                    let error = io::Error::last_os_error();
                    assert_eq!(error.kind(), io::ErrorKind::Interrupted, "getrandom: {error}");
                }
            }
        }
    }
}

/// Identifies an executor thread; `Executor::Blocking` has several.
type ThreadKey = (Executor, usize);
type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Executors {
    threads: Mutex<ExecutorThreads>,
    next_blocking: AtomicUsize,
    links_share_raft_thread: bool,
}

#[derive(Default)]
struct ExecutorThreads {
    stopped: bool,
    threads: BTreeMap<ThreadKey, (Arc<SpawnQueue>, JoinHandle<()>)>,
}

/// Tasks waiting to be spawned on an executor. Unbounded like tokio's own run queue: the code that spawns tasks limits
/// their number.
#[derive(Default)]
struct SpawnQueue {
    jobs: Mutex<VecDeque<Job>>,
    wakeup: Notify,
    stop: AtomicBool,
}

impl Executors {
    fn lock(&self) -> MutexGuard<'_, ExecutorThreads> {
        self.threads.lock()
    }

    /// Returns the executor's queue, starting its thread on first use. Returns `None` after shutdown.
    fn queue(&self, executor: Executor) -> Option<Arc<SpawnQueue>> {
        let executor = match executor {
            Executor::Links if self.links_share_raft_thread => Executor::Raft,
            other => other,
        };
        let thread_index = match executor {
            Executor::Blocking => {
                self.next_blocking.fetch_add(1, Ordering::Relaxed) % BLOCKING_THREADS
            }
            _ => 0,
        };
        let mut state = self.lock();
        if state.stopped {
            return None;
        }
        let (queue, _) = state.threads.entry((executor, thread_index)).or_insert_with(|| {
            let queue = Arc::new(SpawnQueue::default());
            let name = format!("{executor:?}-{thread_index}").to_lowercase();
            let thread = std::thread::Builder::new()
                .name(name)
                .spawn({
                    let queue = queue.clone();
                    move || run_executor(queue)
                })
                .expect("failed to start an executor thread");
            (queue, thread)
        });
        Some(queue.clone())
    }

    fn stop(&self) {
        let threads = {
            let mut state = self.lock();
            state.stopped = true;
            std::mem::take(&mut state.threads)
        };
        for (queue, _) in threads.values() {
            queue.stop.store(true, Ordering::Release);
            queue.wakeup.notify_one();
        }
        for (_, thread) in threads.into_values() {
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join(); // A panic on the thread was already printed when it happened.
            }
        }
    }
}

fn run_executor(queue: Arc<SpawnQueue>) {
    let runtime = event_loop().expect("failed to create an executor's event loop");
    let tasks = tokio::task::LocalSet::new();
    // A task rather than the root future: waking the root costs an `epoll_wait` call, even from this thread.
    let spawn_loop = tasks.spawn_local(async move {
        while !queue.stop.load(Ordering::Acquire) {
            let jobs = std::mem::take(&mut *queue.jobs.lock());
            if jobs.is_empty() {
                queue.wakeup.notified().await;
            }
            jobs.into_iter().for_each(|job| job());
        }
    });
    tasks.block_on(&runtime, spawn_loop).expect("an executor's spawn loop panicked");
    drop(tasks); // Drops all tasks here, on their own thread.
}

impl Spawner for Executors {
    fn spawn_on(
        &self,
        executor: Executor,
        make_future: Box<dyn FnOnce() -> LocalFuture + Send>,
    ) -> TaskHandle {
        let (abort, registration) = AbortHandle::new_pair();
        let handle = TaskHandle::new({
            let abort = abort.clone();
            move || abort.abort()
        });
        let Some(queue) = self.queue(executor) else {
            return handle;
        };
        let job: Job = Box::new(move || {
            if !abort.is_aborted() {
                // Call `make_future` inside the task, so that a panic in it kills only the task and not the executor.
                tokio::task::spawn_local(Abortable::new(
                    async move { make_future().await },
                    registration,
                ));
            }
        });
        queue.jobs.lock().push_back(job);
        queue.wakeup.notify_one();
        handle
    }
}

#[cfg(test)]
mod tests;
