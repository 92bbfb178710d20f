//! A single-host kactor cluster for one test, with its own data directory, port and kubeconfig. It is killed and
//! removed on drop.
//!
//! kactor's output goes to files outside the data directory, so that a search for secrets on disk only sees what kactor
//! stores. The output is printed if the test fails.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::binary;
use super::intercept::{self, InterceptHook, Interceptor};
use super::lifecycle::{StartupLog, wait_until_unlocked};
use super::network::NetworkSlot;
use super::port::ReservedPort;
use super::process::{self, ProcessOutput};
use super::wait::{PollTimeout, WAIT_TIMEOUT, wait_until};

/// The container runtime of the host's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRuntime {
    /// Simulated pods.
    Hollow,
    /// A control plane without a node.
    None,
    /// Real containers in kactor's embedded runtime. Needs root, and `kactor down --purge` at the end.
    Embedded,
    /// Real containers in the Docker Engine at `DOCKER_HOST` or the default socket.
    Docker,
    /// Real containers in a CRI runtime, given by `--cri-endpoint` at the first start.
    Cri,
}

impl NodeRuntime {
    /// Whether the runtime creates resources on the host that must be cleaned up.
    fn is_real(self) -> bool {
        matches!(self, NodeRuntime::Embedded | NodeRuntime::Docker | NodeRuntime::Cri)
    }

    fn flag(self) -> &'static str {
        match self {
            NodeRuntime::Cri => "cri",
            NodeRuntime::Docker => "docker",
            NodeRuntime::Embedded => "embedded",
            NodeRuntime::Hollow => "hollow",
            NodeRuntime::None => "none",
        }
    }
}

/// The name of the cluster's only node.
pub const NODE: &str = "host-a";
/// How many bytes from the end of the output are shown when a test fails.
const OUTPUT_TAIL_BYTES: usize = 16 << 10;

pub struct TestCluster {
    dir: TempDir,
    port: ReservedPort,
    runtime: NodeRuntime,
    node: String,
    env_vars: Vec<(String, String)>,
    /// Only needed for real containers.
    network: Option<NetworkSlot>,
    child: Option<Child>,
    /// The output of the latest run.
    startup_log: Option<StartupLog>,
}

impl TestCluster {
    /// Starts a new cluster and waits until its API and its node are ready.
    #[track_caller]
    pub fn start(runtime: NodeRuntime) -> Self {
        let mut cluster = Self::new_stopped(runtime);
        cluster.spawn();
        cluster.wait_ready();
        wait_until("`kactor up` reports that it is ready", || {
            let is_ready = cluster.startup_log.as_ref().is_some_and(StartupLog::has_reported_ready);
            if is_ready { Ok(()) } else { Err(cluster.stdout()) }
        });
        cluster
    }

    /// Creates a cluster without starting it.
    pub fn new_stopped(runtime: NodeRuntime) -> Self {
        let dir = tempfile::Builder::new().prefix("kactor-test-").tempdir();
        let dir = dir.expect("failed to create a temporary directory");
        for it in ["home", "logs"] {
            std::fs::create_dir(dir.path().join(it)).expect("the directory is new");
        }
        let network = runtime.is_real().then(NetworkSlot::reserve);
        let (port, node, env_vars) = (ReservedPort::reserve(), NODE.to_owned(), Vec::new());
        Self { dir, port, runtime, node, env_vars, network, child: None, startup_log: None }
    }

    /// Sets the host name.
    pub fn with_node_name(mut self, node: &str) -> Self {
        node.clone_into(&mut self.node);
        self
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    /// Sets an environment variable for `kactor up`, effective from the next start.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env_vars.push((name.to_owned(), value.to_owned()));
    }

    /// Switches between two runtimes for real containers, effective from the next start.
    pub fn set_runtime(&mut self, runtime: NodeRuntime) {
        assert!(
            self.runtime.is_real() && runtime.is_real(),
            "only runtimes for real containers have a pod network"
        );
        self.runtime = runtime;
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The administrator's kubeconfig, written by `up --kubeconfig`.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("admin.kubeconfig")
    }

    pub fn port(&self) -> u16 {
        self.port.number
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the cluster was started").id()
    }

    /// Builds `kactor ARGS` with this cluster's HOME and without `KUBECONFIG`.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary::kactor_for(&self.env_vars));
        command.args(args).env("HOME", self.dir.path().join("home")).env_remove("KUBECONFIG");
        command.envs([binary::NO_CONFIG_FILE]);
        command
    }

    /// Runs `kactor ARGS --data-dir DIR` to completion.
    #[track_caller]
    pub fn kactor(&self, args: &[&str]) -> ProcessOutput {
        process::run(self.command(args).arg("--data-dir").arg(self.data_dir()), "")
    }

    /// The command that `spawn` runs.
    pub fn up_command(&self) -> Command {
        let listen = format!("127.0.0.1:{}", self.port.number);
        let mut command = self.command(&["up", "--runtime", self.runtime.flag()]);
        command.args(["--listen", &listen, "--node-name", &self.node]);
        command.arg("--data-dir").arg(self.data_dir());
        command.arg("--kubeconfig").arg(self.kubeconfig());
        // Do not use the CSI drivers and device plugins of the machine that runs the tests.
        command.arg("--kubelet-dir").arg(self.dir.path().join("drivers"));
        command.envs(self.env_vars.iter().map(|(name, value)| (name, value)));
        if let Some(network) = &self.network {
            command.args([
                "--pod-cidr",
                &network.pod_cidr(),
                "--service-cidr",
                &network.service_cidr(),
            ]);
        }
        command
    }

    /// Starts kactor without waiting for it.
    #[track_caller]
    pub fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// Like `spawn`, with extra arguments.
    #[track_caller]
    pub fn spawn_with(&mut self, args: &[&str]) {
        self.spawn_with_pre_exec(args, || Ok(()));
    }

    /// Starts kactor with a limit on open files (`RLIMIT_NOFILE`).
    #[track_caller]
    pub fn spawn_with_open_files(&mut self, limit: u64) {
        self.spawn_with_pre_exec(&[], move || {
            setrlimit(Resource::RLIMIT_NOFILE, limit, limit).map_err(std::io::Error::from)
        });
    }

    /// Starts kactor with a memory limit (`RLIMIT_DATA`).
    #[track_caller]
    pub fn spawn_with_memory_limit(&mut self, bytes: u64) {
        self.spawn_with_memory_limit_and_args(bytes, &[]);
    }

    /// Like `spawn_with_memory_limit`, with extra arguments.
    #[track_caller]
    pub fn spawn_with_memory_limit_and_args(&mut self, bytes: u64, args: &[&str]) {
        self.spawn_with_pre_exec(args, move || {
            setrlimit(Resource::RLIMIT_DATA, bytes, bytes).map_err(std::io::Error::from)
        });
    }

    /// Starts kactor and calls `hook` before each change that it makes to its data directory.
    #[track_caller]
    pub fn spawn_intercepted(&mut self, args: &[&str], hook: InterceptHook) -> Interceptor {
        self.spawn_with_pre_exec(args, intercept::install_filter());
        Interceptor::attach(self.pid(), &self.data_dir(), hook)
    }

    /// `prepare` runs in the child between fork and exec, so it must be async-signal-safe.
    #[track_caller]
    fn spawn_with_pre_exec(
        &mut self,
        args: &[&str],
        prepare: impl Fn() -> std::io::Result<()> + Send + Sync + 'static,
    ) {
        assert!(self.child.is_none(), "kactor is already running");
        self.startup_log = Some(StartupLog::new(self.log_path("stdout")));
        let log = |name: &str| {
            let mut options = File::options();
            let opened = options.create(true).append(true).open(self.log_path(name));
            Stdio::from(opened.expect("the log can be written"))
        };
        let mut command = self.up_command();
        command.args(args).stdin(Stdio::null()).stdout(log("stdout")).stderr(log("stderr"));
        // SAFETY: signal and prctl are async-signal-safe and do not touch our memory.
        unsafe {
            command.pre_exec(move || {
                // Ignore SIGHUP, as under nohup. Tests check that pods do not inherit this signal disposition from
                // kactor.
                libc::signal(libc::SIGHUP, libc::SIG_IGN);
                // Kill the child when the test's thread exits for any reason.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                prepare()
            });
        }
        self.child = Some(command.spawn().expect("kactor can be started"));
    }

    /// Waits with `kactor status --wait` until the cluster is ready and its kubeconfig is written.
    ///
    /// # Panics
    /// If kactor exits or is not ready within [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait_ready(&mut self) {
        if let Err(error) = self.try_wait_ready(WAIT_TIMEOUT) {
            panic!("{error}\n{}", self.output());
        }
    }

    /// Waits until the cluster is ready, or returns the reason why it is not.
    #[track_caller]
    pub fn try_wait_ready(&mut self, time_limit: Duration) -> Result<(), String> {
        let timeout = PollTimeout::new(time_limit);
        loop {
            let state = if self.startup_log.as_ref().is_none_or(StartupLog::has_handled_kubeconfig)
            {
                let result = self.kactor(&["status", "--wait", "--timeout", "2"]);
                if result.is_ok() {
                    return Ok(());
                }
                result.combined()
            } else {
                "it has not written its kubeconfig".to_owned()
            };
            if let Some(status) = self.try_wait() {
                return Err(format!("`kactor up` exited with {status}"));
            }
            if timeout.is_expired() {
                return Err(format!("kactor is not ready: {state}"));
            }
            timeout.pause();
        }
    }

    /// Whether kactor was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.try_wait().is_none()
    }

    fn try_wait(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut().expect("the cluster was started");
        child.try_wait().expect("a child can be waited for")
    }

    /// Sends SIGKILL if kactor was started and has not been reaped.
    pub fn kill_if_started(&mut self) {
        if self.child.is_some() {
            self.kill();
        }
    }

    /// Sends SIGKILL to simulate a crash.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the cluster is running");
        child.kill().expect("a child can be killed");
        child.wait().expect("a child can be waited for");
        wait_until_unlocked(&self.data_dir());
    }

    /// Sends a signal and waits for kactor to exit.
    #[track_caller]
    pub fn stop_with(&mut self, signal: Signal) -> ExitStatus {
        let pid = i32::try_from(self.pid()).expect("pids are positive");
        kill(Pid::from_raw(pid), signal).expect("a child can be signalled");
        self.wait_exit()
    }

    /// Waits until kactor exits by itself.
    #[track_caller]
    pub fn wait_exit(&mut self) -> ExitStatus {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            if let Some(status) = self.try_wait() {
                self.child = None;
                return status;
            }
            assert!(!timeout.is_expired(), "kactor did not exit\n{}", self.output());
            timeout.pause();
        }
    }

    /// Restarts kactor with the same data directory and port, and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self) {
        self.spawn();
        self.wait_ready();
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.dir.path().join("logs").join(name)
    }

    /// Returns the stdout of all runs.
    pub fn stdout(&self) -> String {
        std::fs::read_to_string(self.log_path("stdout")).unwrap_or_default()
    }

    /// Returns the stderr of all runs.
    pub fn stderr(&self) -> String {
        std::fs::read_to_string(self.log_path("stderr")).unwrap_or_default()
    }

    /// Returns the tails of stdout and stderr across all runs.
    pub fn output(&self) -> String {
        let tail = |name: &str| {
            let bytes = std::fs::read(self.log_path(name)).unwrap_or_default();
            let start = bytes.len().saturating_sub(OUTPUT_TAIL_BYTES);
            format!("--- kactor's {name}\n{}\n", String::from_utf8_lossy(&bytes[start..]))
        };
        tail("stdout") + &tail("stderr")
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if self.runtime.is_real() {
            let purged = self.kactor(&["down", "--purge"]);
            if !purged.is_ok() && !std::thread::panicking() {
                panic!("`kactor down --purge` failed: {}", purged.combined());
            }
        }
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}
