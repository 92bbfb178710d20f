//! Runs one child process while it is needed, keeps it up to date, and replaces it when it exits or hangs.
//!
//! The listening sockets belong to the parent, so clients wait in the kernel's queues during a replacement.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use kactor_text::format::error_chain;
use tokio::sync::{mpsc, oneshot};

use super::log::LogDestination;
use super::messages::{ChildArgs, ChildReply, ChildRequest, DrainTimes};
use super::process::ChildProcess;
use crate::protocol::ChildProblems;
use crate::sandbox::root::SandboxRoot;

const PUMP: TaskSpec = TaskSpec::new(
    "dataplane-child",
    Executor::Node,
    "runs a sandboxed process and sends it changes",
);
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before a restart doubles up to the maximum.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(10);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);
/// A child that has served for this long resets the delay.
const STABLE_TIME: Duration = Duration::from_secs(10);
/// After this many failures in a row, the child is reported as not running.
const FAILURES_MAX: u32 = 3;
/// How long `kactor status` mentions a restart.
const RESTART_REPORT_TIME: Duration = Duration::from_secs(300);
/// How long a caller waits for the child. It is shorter than the time that `kactor up` waits for the dataplane.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const QUERIES_MAX: usize = 8;
/// For the open connections of a child that is no longer needed.
const UNUSED_DRAIN: DrainTimes =
    DrainTimes { linger: Duration::ZERO, grace: Duration::from_secs(30) };

/// What a child should serve.
pub trait DesiredState: Send + Sync {
    fn is_needed(&self) -> bool;

    /// Binds the missing sockets, and returns what the child does not have yet. It is called after each ping.
    fn take_update(&self, is_new_process: bool) -> anyhow::Result<ChildUpdate>;

    /// Called when no child is needed.
    fn close_sockets(&self);
}

#[derive(Default)]
pub struct ChildUpdate {
    /// Sent before the requests.
    pub sockets: Vec<OwnedFd>,
    pub requests: Vec<ChildRequest>,
}

#[derive(Clone, Copy, Default)]
struct Instructions {
    /// Increases with every change of the desired state.
    generation: u64,
    shutdown: Option<DrainTimes>,
}

#[derive(Default)]
struct ChildStatus {
    applied_generation: u64,
    is_running: bool,
    is_shut_down: bool,
    reply: ChildReply,
    /// Why the child cannot be kept running.
    failure: Option<String>,
    last_restart: Option<Restart>,
}

struct Restart {
    at: Duration,
    /// Includes the earlier restarts that were still being reported.
    count: u32,
    cause: String,
}

/// How far one process got.
#[derive(Clone, Copy)]
enum Progress {
    Starting,
    Loading,
    ServingSince(Duration),
}

type Query = (ChildRequest, oneshot::Sender<ChildReply>);

pub struct ChildSupervisor {
    env: Env,
    args: ChildArgs,
    log: LogDestination,
    desired: Arc<dyn DesiredState>,
    instructions: watch::Sender<Instructions>,
    status: watch::Sender<ChildStatus>,
    queries: mpsc::Sender<Query>,
}

impl ChildSupervisor {
    pub fn start(
        env: &Env,
        args: ChildArgs,
        log: LogDestination,
        desired: Arc<dyn DesiredState>,
    ) -> Arc<Self> {
        let (queries, mut received) = mpsc::channel(QUERIES_MAX);
        let (instructions, status) = (watch::Sender::default(), watch::Sender::default());
        let supervisor =
            Arc::new(Self { env: env.clone(), args, log, desired, instructions, status, queries });
        let running = supervisor.clone();
        env.start_pump(PUMP, async move || running.run(&mut received).await);
        supervisor
    }

    /// Call it after the desired state has changed.
    pub fn notify(&self) {
        self.instructions.send_modify(|it| it.generation += 1);
    }

    /// Waits until the child serves the current desired state, is known to fail, or takes too long.
    pub async fn wait_until_applied(&self) {
        let generation = self.instructions.borrow().generation;
        self.wait(WAIT_TIMEOUT, Some(generation)).await;
    }

    /// Drains the child, and starts no other.
    pub async fn shut_down(&self, times: DrainTimes) {
        self.instructions.send_modify(|it| it.shutdown = Some(times));
        let timeout = times.linger + times.grace + Duration::from_secs(1);
        self.wait(timeout, None).await;
    }

    /// Waits for the shutdown, or for the outcome of `generation` if there is one.
    async fn wait(&self, timeout: Duration, generation: Option<u64>) {
        let condition = move |status: &ChildStatus| {
            let is_settled = |it| status.applied_generation >= it || status.failure.is_some();
            status.is_shut_down || generation.is_some_and(is_settled)
        };
        let mut status = self.status.subscribe();
        let reached = async {
            let _ = status.wait_for(condition).await;
        };
        tokio::select! {
            biased;
            () = reached => {}
            () = self.env.sleep(timeout) => {}
        }
    }

    /// Returns `None` if no child answers in time.
    pub async fn query(&self, request: ChildRequest) -> Option<ChildReply> {
        let (sender, reply) = oneshot::channel();
        let is_running = self.status.borrow().is_running;
        if !is_running || self.queries.try_send((request, sender)).is_err() {
            return None;
        }
        tokio::select! {
            biased;
            reply = reply => reply.ok(),
            () = self.env.sleep(WAIT_TIMEOUT / 2) => None,
        }
    }

    /// The latest reply, or why the child cannot be kept running.
    pub fn last_reply(&self) -> Result<ChildReply, String> {
        let status = self.status.borrow();
        status.failure.clone().map_or_else(|| Ok(status.reply.clone()), Err)
    }

    pub fn report_problems(&self, problems: &mut ChildProblems) {
        let (status, name) = (self.status.borrow(), self.args.sandbox.role.description());
        let now = self.env.monotonic();
        let restart = status.last_restart.as_ref().filter(|it| now < it.at + RESTART_REPORT_TIME);
        if let Some(failure) = &status.failure {
            problems.failures.push(format!("{name} on this host is not running: {failure}"));
        } else if let Some(Restart { count, cause, .. }) = restart {
            let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
            problems.restarts.push(format!("{name} on this host was restarted {times}: {cause}"));
        }
    }

    async fn run(&self, queries: &mut mpsc::Receiver<Query>) {
        let mut instructions = self.instructions.subscribe();
        let mut n_failures = 0_u32;
        loop {
            let Instructions { generation, shutdown } = *instructions.borrow_and_update();
            if shutdown.is_some() {
                self.status.send_replace(ChildStatus { is_shut_down: true, ..Default::default() });
                return;
            }
            if !self.desired.is_needed() {
                self.become_unused(generation);
                n_failures = 0;
                let _ = instructions.changed().await;
                continue;
            }
            report::waits_for("the process to start");
            let mut progress = Progress::Starting;
            let result = self.run_process(&mut instructions, queries, &mut progress).await;
            let Err(error) = result else { continue };
            let now = self.env.monotonic();
            let was_stable =
                matches!(progress, Progress::ServingSince(at) if now > at + STABLE_TIME);
            n_failures = if was_stable { 1 } else { n_failures.saturating_add(1) };
            self.record_failure(error_chain(&error), progress, n_failures);
            let delay = RESTART_DELAY_MIN.saturating_mul(2_u32.saturating_pow(n_failures - 1));
            let shutdown = async {
                let _ = instructions.wait_for(|it| it.shutdown.is_some()).await;
            };
            tokio::select! {
                biased;
                () = shutdown => {}
                () = self.env.sleep(delay.min(RESTART_DELAY_MAX)) => {}
            }
        }
    }

    fn become_unused(&self, applied_generation: u64) {
        report::waits_for("something to serve");
        self.desired.close_sockets();
        self.status.send_replace(ChildStatus { applied_generation, ..Default::default() });
    }

    fn record_failure(&self, cause: String, progress: Progress, n_failures: u32) {
        let (role, now) = (self.args.sandbox.role, self.env.monotonic());
        let failure = match progress {
            Progress::Starting => Some(cause.clone()),
            _ if n_failures < FAILURES_MAX => None,
            Progress::Loading => Some(format!(
                "it fails whenever it loads the configuration ({cause}); {}",
                role.load_failure_advice()
            )),
            Progress::ServingSince(_) => Some(format!("it keeps failing ({cause})")),
        };
        report::error("the process failed", &cause);
        report::waits_for("the next restart");
        let is_repeated = failure.is_some() && self.status.borrow().failure == failure;
        if !is_repeated {
            tracing::warn!(cause, "{} has failed; restarting it", role.description());
        }
        self.status.send_modify(|status| {
            let previous =
                status.last_restart.take().filter(|it| now < it.at + RESTART_REPORT_TIME);
            let count = previous.map_or(1, |it| it.count.saturating_add(1));
            status.last_restart = Some(Restart { at: now, count, cause });
            (status.is_running, status.failure) = (false, failure);
        });
    }

    /// Returns `Ok` when the process has been drained.
    async fn run_process(
        &self,
        instructions: &mut watch::Receiver<Instructions>,
        queries: &mut mpsc::Receiver<Query>,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let mut root = SandboxRoot::create(&self.args.sandbox)?;
        let mut process = ChildProcess::start(&self.env, &self.args, self.log).await?;
        *progress = Progress::Loading;
        let served = self.serve(&mut process, &mut root, instructions, queries, progress).await;
        let Instructions { generation, shutdown } = match served {
            Ok(last) => last,
            Err(error) => return Err(process.kill(error).await),
        };
        if let Some(times) = shutdown {
            process.drain(times).await;
        } else {
            self.become_unused(generation);
            // The next process needs the ports, so it does not wait for the old connections.
            let is_interrupted = async {
                while instructions.changed().await.is_ok() {
                    let Instructions { generation, shutdown } = *instructions.borrow_and_update();
                    if shutdown.is_some() || self.desired.is_needed() {
                        break;
                    }
                    self.become_unused(generation);
                }
            };
            tokio::select! {
                biased;
                () = process.drain(UNUSED_DRAIN) => {}
                () = is_interrupted => {}
            }
        }
        process.stop().await;
        Ok(())
    }

    /// Returns the instructions with which the process is no longer needed.
    async fn serve(
        &self,
        process: &mut ChildProcess,
        root: &mut SandboxRoot,
        instructions: &mut watch::Receiver<Instructions>,
        queries: &mut mpsc::Receiver<Query>,
        progress: &mut Progress,
    ) -> anyhow::Result<Instructions> {
        loop {
            let current = *instructions.borrow_and_update();
            if current.shutdown.is_some() || !self.desired.is_needed() {
                return Ok(current);
            }
            // After a failure the child keeps the previous files, and the next round tries again.
            if let Err(error) = root.refresh() {
                report::error("failed to refresh the sandbox's files", error);
            }
            // The ping comes first, because an update has much longer to complete.
            let mut reply = process.request(&ChildRequest::Ping).await?;
            let is_new = !matches!(progress, Progress::ServingSince(_));
            let ChildUpdate { sockets, requests } = self.desired.take_update(is_new)?;
            process.send_sockets(&sockets).await?;
            drop(sockets);
            for request in requests {
                reply = process.request(&request).await?;
            }
            if is_new {
                *progress = Progress::ServingSince(self.env.monotonic());
            }
            self.status.send_modify(|status| {
                (status.applied_generation, status.reply) = (current.generation, reply);
                (status.is_running, status.failure) = (true, None);
            });
            report::success();
            report::show("appliedGeneration", current.generation);
            report::waits_for("a change or a query");
            let query = tokio::select! {
                biased;
                () = process.closed() => bail!("it closed its connection"),
                query = queries.recv() => query,
                _ = instructions.changed() => None,
                () = self.env.sleep(PING_INTERVAL) => None,
            };
            if let Some((request, sender)) = query {
                process.request(&ChildRequest::Ping).await?;
                let _ = sender.send(process.request(&request).await?); // The caller may have given up.
            }
        }
    }
}
