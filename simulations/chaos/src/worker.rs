//! Both ends of a worker process, which performs one run. It reads one line of JSON and prints the result. It stops
//! when its stdin is closed, so that no operator outlives `kactor chaos`.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use kactor_apiserver::kubeconfig::to_yaml;
use kactor_fork::{Fork, SourceCluster, forbid_connections_in_new_threads};
use kactor_runtime::env::{Env, HostRuntime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use crate::baseline::Baseline;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::journal::Journal;
use crate::operator::{Operator, UNFILTERED};
use crate::proxy::FaultProxy;
use crate::run::{Run, RunResult};
use crate::scenario::Scenario;

/// The hidden command of a worker.
pub const WORKER_COMMAND: &str = "chaos-worker";
const N_NODES: u8 = 3;
/// How much of the operator's output an error quotes.
const QUOTED_LINES: usize = 10;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RunSpec {
    pub scenario: Scenario,
    pub(crate) faults: Vec<Fault>,
    pub(crate) baseline: Option<Baseline>,
    /// How many revisions are used up before the first step.
    pub(crate) n_skipped_revisions: u64,
    /// If not empty, the `step_ends` of another run. This one takes at least as long, and ends in the same step.
    pub(crate) pace: Vec<Duration>,
}

impl RunSpec {
    pub fn read_stdin() -> anyhow::Result<Self> {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

pub struct WorkerSetup {
    /// Its threads start the operator.
    pub outside: Env,
    /// `None` for a new cluster.
    pub source: Option<SourceCluster>,
    pub command: Box<dyn Fn() -> Command + Send + Sync>,
    /// Kills what is left of the operator outside its process group, as behind `timeout` in a script.
    pub kill_orphans: fn(),
    pub kubeconfig_file: PathBuf,
    pub log_file: PathBuf,
}

/// The calling thread cannot open sockets afterwards.
pub fn run_worker(spec: RunSpec, setup: WorkerSetup) -> anyhow::Result<RunResult> {
    let WorkerSetup { outside, source, command, kill_orphans, kubeconfig_file, log_file: log } =
        setup;
    let mut source = source.map_or_else(|| SourceCluster::with_nodes(N_NODES), Ok)?;
    source.programs = spec.scenario.behavior()?;
    let socket =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot listen on 127.0.0.1")?;
    futures::executor::block_on(outside.run_on(UNFILTERED, async {}));
    forbid_connections_in_new_threads()
        .context("failed to isolate the cluster; it needs a kernel with seccomp")?;
    let operator =
        Arc::new(Operator { outside, command, kill_orphans, log, child: Mutex::default() });
    let runtime = HostRuntime::with_http_executors(1);
    let result = runtime.block_on(async {
        let mut stdin = Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut proxy = None;
        let fork = Fork::start_behind(runtime.env(), &source, socket, &mut |server, api| {
            let created = Arc::new(FaultProxy {
                server,
                cluster: Cluster(api.clone()),
                operator: operator.clone(),
                baseline: spec.baseline.clone(),
                journal: Mutex::new(Journal::new(spec.faults.clone())),
            });
            proxy = Some(created.clone());
            created
        })
        .await?;
        std::fs::write(&kubeconfig_file, to_yaml(&fork.kubeconfig))?;
        let proxy: Arc<FaultProxy> = proxy.context("the API has no proxy")?;
        if spec.scenario.snapshot.is_none() {
            proxy.cluster.add_load_balancer_pool().await?;
        }
        proxy.cluster.skip_revisions(spec.n_skipped_revisions).await;
        let run = Run::new(&spec.scenario, &spec.pace, proxy)?;
        tokio::select! {
            biased;
            _ = stdin.read_u8() => Err(anyhow!("interrupted")),
            _ = terminate.recv() => Err(anyhow!("interrupted")),
            reason = fork.wait_for_failure() => Err(anyhow!("the cluster failed: {reason}")),
            result = run.execute() => result,
        }
    });
    operator.kill();
    // The process is about to exit, and nothing of the cluster outlives it.
    std::mem::forget(runtime);
    let log = operator.read_log();
    match result? {
        Ok(result) if result.findings.is_empty() => Ok(result),
        Ok(result) => Ok(RunResult { log, ..result }),
        Err(error) => {
            let lines: Vec<&str> = log.lines().collect();
            let quoted = lines[lines.len().saturating_sub(QUOTED_LINES)..].iter();
            let quoted: String = quoted.flat_map(|it| ["\n  operator: ", *it]).collect();
            Err(anyhow!("{error:#}{quoted}"))
        }
    }
}

pub fn print_result(result: anyhow::Result<RunResult>) {
    let result = result.map_err(|it| format!("{it:#}"));
    let _ = std::io::stdout().write_all(&serde_json::to_vec(&result).unwrap_or_default());
    let _ = std::io::stdout().flush();
}

struct WorkerProcess(Child);

impl Drop for WorkerProcess {
    /// `wait` first closes the worker's stdin.
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// Performs a run in a new process. Dropping the future stops that process and its operator.
pub(crate) async fn run_in_worker(spec: RunSpec, argv: &[String]) -> anyhow::Result<RunResult> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("kactor").arg(WORKER_COMMAND).args(argv).process_group(0);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut worker = WorkerProcess(child.context("failed to start a worker process")?);
    let (stdin, stdout) =
        worker.0.stdin.as_mut().zip(worker.0.stdout.take()).context("no pipes")?;
    stdin.write_all((serde_json::to_string(&spec)? + "\n").as_bytes())?;
    let mut output = Vec::new();
    Receiver::from_owned_fd(stdout.into())?.read_to_end(&mut output).await?;
    let result: Result<RunResult, String> =
        serde_json::from_slice(&output).context("a worker process ended without a result")?;
    result.map_err(|it| anyhow!(it))
}
