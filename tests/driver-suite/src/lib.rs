//! The driver conformance suite: a table of cases that every driver must pass, and a report of the results.
//!
//! A driver connects the node agent to a container runtime. The `hollow` driver only simulates containers.
//!
//! A driver's test builds a `DriverFixture` and asserts on the report. A driver may skip the cases that it only
//! simulates (hollow runs no processes), but no others. Cases wait for conditions, never for fixed times, and clean up
//! after themselves. Commands come from Debian's busybox-static, so `BUSYBOX_IMAGE` must be present.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use kactor_drivers::driver::Driver;
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxSpec};
use kactor_drivers::status::{ContainerState, ContainerStatus, SandboxState};
use kactor_drivers::{cgroups, hollow};
use kactor_runtime::env::Env;

mod isolation;
mod lifecycle;
mod recovery;
mod streams;

/// The reference under which the test image is imported.
pub const BUSYBOX_IMAGE: &str = "docker.io/kactor/busybox:test";

/// Returns the resources of a pod, identified by its UID, that remain on the host.
pub type LeftoverFinder = Box<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// Returns the mounts, processes and cgroups on this host whose path or cgroup contains `text`.
pub fn find_leftovers(text: &str) -> Vec<String> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("procfs is mounted");
    let mut leftovers: Vec<String> =
        mounts.lines().filter(|it| it.contains(text)).map(str::to_owned).collect();
    for entry in std::fs::read_dir("/proc").expect("procfs is mounted").flatten() {
        let cgroup_file = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        // A zombie that init has not reaped yet still names its cgroup on cgroup v2. A removed cgroup cannot contain a
        // live process.
        if cgroup_file.lines().any(|it| it.contains(text) && !it.ends_with(" (deleted)")) {
            leftovers.push(format!("process {}", entry.path().display()));
        }
    }
    let mut pending = cgroups::mount_points().expect("/proc/self/mountinfo is readable");
    while let Some(dir) = pending.pop() {
        let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        pending.extend(
            entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()),
        );
        if dir.file_name().is_some_and(|it| it.to_string_lossy().contains(text)) {
            leftovers.push(dir.display().to_string());
        }
    }
    leftovers
}

/// For runtimes with a pause container: checks that a sandbox becomes `Lost` when that container dies, and that it can
/// then be removed and recreated under the same name, with a new network namespace. `kill` sends SIGKILL to a process.
pub async fn assert_sandbox_is_lost_when_pause_container_dies(driver: &dyn Driver, kill: fn(i32)) {
    let spec = SandboxSpec::new("lost-1", "default", "lost");
    let created = driver.create_sandbox(&spec).await.expect("the sandbox is created");
    let netns = created.netns.expect("a pod without hostNetwork has a namespace");
    let pid = netns.iter().nth(2).and_then(|it| it.to_str()?.parse::<i32>().ok());
    kill(pid.expect("the namespace is under /proc/PID"));
    let mut events = driver.events();
    while driver.sandbox(&spec.id).await.expect("the sandbox exists").state == SandboxState::Ready {
        events.next().await;
    }
    driver.remove_sandbox(&spec.id).await.expect("a lost sandbox is removed");
    let recreated = driver.create_sandbox(&spec).await.expect("the sandbox is created again");
    assert_eq!(recreated.state, SandboxState::Ready);
    assert!(recreated.netns.expect("the new sandbox has a namespace").exists());
    driver.remove_sandbox(&spec.id).await.expect("the new sandbox is removed");
}

/// Makes the driver's `actors` panic while a container runs, and checks its log and the event of its exit. Call this
/// before `run`, which starts further drivers with actors of the same names.
pub async fn assert_work_goes_on_after_panics(fixture: &DriverFixture, actors: &[&str]) {
    let ctx = CaseContext { fixture, uid: format!("suite-{}-panics", fixture.env.random_u64()) };
    let result = recovery::survives_panics(&ctx, actors).await;
    assert_eq!(result.and(ctx.clean_up().await), Ok(()));
}

/// Creates a new driver on the same state.
pub type RestartFn = Box<dyn Fn() -> LocalBoxFuture<'static, Arc<dyn Driver>>>;

/// A driver under test.
pub struct DriverFixture {
    pub driver: Arc<dyn Driver>,
    pub env: Env,
    /// A test-owned directory for logs and volumes.
    pub dir: PathBuf,
    /// Creates a new driver on the same state, as after an agent restart.
    pub restart: RestartFn,
    /// Returns the resources of a pod, identified by its UID, that remain on the host.
    pub leftovers: LeftoverFinder,
    /// Cases to skip because this driver only simulates them, with the reason.
    pub skipped: BTreeMap<&'static str, &'static str>,
}

/// One conformance case.
pub struct SuiteCase {
    pub name: &'static str,
    run: for<'a> fn(&'a CaseContext<'a>) -> LocalBoxFuture<'a, CaseResult>,
}

/// The result of a case; the error is the failure message.
type CaseResult = Result<(), String>;

pub const CASES: &[SuiteCase] = &[
    SuiteCase { name: "exit code", run: |it| lifecycle::exit_code(it).boxed_local() },
    SuiteCase { name: "log in CRI format", run: |it| lifecycle::cri_log(it).boxed_local() },
    SuiteCase { name: "log rotation", run: |it| lifecycle::log_rotation(it).boxed_local() },
    SuiteCase { name: "program not found", run: |it| lifecycle::start_failure(it).boxed_local() },
    SuiteCase { name: "image not present", run: |it| lifecycle::no_image(it).boxed_local() },
    SuiteCase { name: "stop within grace", run: |it| lifecycle::stop_gracefully(it).boxed_local() },
    SuiteCase { name: "kill after grace", run: |it| lifecycle::kill_after_grace(it).boxed_local() },
    SuiteCase { name: "freeze", run: |it| lifecycle::freeze(it).boxed_local() },
    SuiteCase { name: "out of memory", run: |it| lifecycle::out_of_memory(it).boxed_local() },
    SuiteCase {
        name: "repeated requests",
        run: |it| lifecycle::repeated_requests(it).boxed_local(),
    },
    SuiteCase { name: "exit event", run: |it| lifecycle::exit_event(it).boxed_local() },
    SuiteCase { name: "image in use", run: |it| lifecycle::image_in_use(it).boxed_local() },
    SuiteCase { name: "remove leaves nothing", run: |it| lifecycle::remove_all(it).boxed_local() },
    SuiteCase {
        name: "recover running container",
        run: |it| recovery::recovers_running_container(it).boxed_local(),
    },
    SuiteCase {
        name: "recover exited container",
        run: |it| recovery::recovers_exited_container(it).boxed_local(),
    },
    SuiteCase { name: "exec stdin and exit code", run: |it| streams::exec(it).boxed_local() },
    SuiteCase { name: "exec program not found", run: |it| streams::exec_failure(it).boxed_local() },
    SuiteCase {
        name: "exec killed when dropped",
        run: |it| streams::exec_dropped(it).boxed_local(),
    },
    SuiteCase {
        name: "exec terminal and resize",
        run: |it| streams::exec_terminal(it).boxed_local(),
    },
    SuiteCase { name: "attach", run: |it| streams::attach(it).boxed_local() },
    SuiteCase {
        name: "container terminal",
        run: |it| streams::container_terminal(it).boxed_local(),
    },
    SuiteCase { name: "env, workdir, user", run: |it| isolation::env_and_user(it).boxed_local() },
    SuiteCase { name: "mounts and read-only", run: |it| isolation::mounts(it).boxed_local() },
    SuiteCase {
        name: "recursive read-only mount",
        run: |it| isolation::recursive_read_only(it).boxed_local(),
    },
    SuiteCase { name: "limits in the cgroup", run: |it| isolation::limits(it).boxed_local() },
    SuiteCase { name: "in-place resize", run: |it| isolation::resize_in_place(it).boxed_local() },
    SuiteCase { name: "cpuset", run: |it| isolation::cpuset(it).boxed_local() },
    SuiteCase { name: "image volume", run: |it| isolation::image_volume(it).boxed_local() },
    SuiteCase {
        name: "cgroup is read-only",
        run: |it| isolation::cgroup_is_read_only(it).boxed_local(),
    },
    SuiteCase { name: "capabilities", run: |it| isolation::capabilities(it).boxed_local() },
    SuiteCase { name: "device access", run: |it| isolation::devices(it).boxed_local() },
    SuiteCase { name: "seccomp default", run: |it| isolation::seccomp(it).boxed_local() },
    SuiteCase { name: "32-bit programs", run: |it| isolation::elf32_binary(it).boxed_local() },
    SuiteCase { name: "run as non-root", run: |it| isolation::non_root(it).boxed_local() },
    SuiteCase { name: "shared pod network", run: |it| isolation::shared_network(it).boxed_local() },
    SuiteCase { name: "host network", run: |it| isolation::host_network(it).boxed_local() },
    SuiteCase { name: "host pids", run: |it| isolation::host_pids(it).boxed_local() },
    SuiteCase {
        name: "shared process namespace",
        run: |it| isolation::shared_pids(it).boxed_local(),
    },
    SuiteCase { name: "target PID namespace", run: |it| isolation::target_pids(it).boxed_local() },
    SuiteCase { name: "stats", run: |it| isolation::stats(it).boxed_local() },
    SuiteCase {
        name: "writable layer usage",
        run: |it| isolation::writable_layer_usage(it).boxed_local(),
    },
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaseOutcome {
    Ok,
    Skipped(&'static str),
    Failed(String),
}

/// The outcome of each case for one driver.
#[derive(Debug)]
pub struct SuiteReport {
    pub driver: &'static str,
    pub results: Vec<(&'static str, CaseOutcome)>,
}

/// Runs all cases in sequence.
pub async fn run(fixture: &DriverFixture) -> SuiteReport {
    let mut results = Vec::new();
    for (index, case) in CASES.iter().enumerate() {
        if let Some(reason) = fixture.skipped.get(case.name) {
            results.push((case.name, CaseOutcome::Skipped(reason)));
            continue;
        }
        let ctx =
            CaseContext { fixture, uid: format!("suite-{}-{index}", fixture.env.random_u64()) };
        let outcome = match (case.run)(&ctx).await.and(ctx.clean_up().await) {
            Ok(()) => CaseOutcome::Ok,
            Err(reason) => {
                let _ = ctx.clean_up().await; // Report the first failure, not the cleanup's.
                CaseOutcome::Failed(reason)
            }
        };
        results.push((case.name, outcome));
    }
    SuiteReport { driver: fixture.driver.name(), results }
}

impl SuiteReport {
    pub fn failure_count(&self) -> usize {
        self.results.iter().filter(|(_, it)| matches!(it, CaseOutcome::Failed(_))).count()
    }
}

impl fmt::Display for SuiteReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (case, outcome) in &self.results {
            let text = match outcome {
                CaseOutcome::Ok => "ok".to_owned(),
                CaseOutcome::Skipped(reason) => format!("skip ({reason})"),
                CaseOutcome::Failed(reason) => format!("FAIL: {reason}"),
            };
            writeln!(f, "{:<10} {case:<26} {text}", self.driver)?;
        }
        Ok(())
    }
}

/// One case's pod, and the helpers that cases use.
pub(crate) struct CaseContext<'a> {
    fixture: &'a DriverFixture,
    uid: String,
}

/// How long a case waits for a condition. Generous, for slow hosts.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Polls back off, because each is a request to the runtime.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

pub(crate) fn ensure(condition: bool, message: impl FnOnce() -> String) -> CaseResult {
    match condition {
        true => Ok(()),
        false => Err(message()),
    }
}

fn error_message(error: DriverError) -> String {
    let mut text = error.to_string();
    if let Some(source) = std::error::Error::source(&error) {
        text.push_str(&format!(": {source}"));
    }
    text
}

impl CaseContext<'_> {
    fn driver(&self) -> &dyn Driver {
        &*self.fixture.driver
    }

    fn dir(&self) -> PathBuf {
        self.fixture.dir.join(&self.uid)
    }

    fn sandbox_spec(&self) -> SandboxSpec {
        SandboxSpec::new(self.uid.clone(), "default", "suite-pod")
    }

    fn container_id(&self, name: &str) -> ContainerId {
        ContainerId { sandbox: self.sandbox_spec().id, name: name.to_owned(), attempt: 0 }
    }

    /// Returns the spec of a container that runs a shell script.
    fn shell_container(&self, name: &str, script: &str) -> ContainerSpec {
        let log = self.dir().join(format!("logs/{name}/0.log"));
        let mut spec = ContainerSpec::new(self.container_id(name), BUSYBOX_IMAGE, log);
        spec.command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        // Simulated pods cannot run a script, but an annotation makes them exit.
        if script == "exit 0" {
            spec.annotations.insert(hollow::COMPLETES_ANNOTATION.to_owned(), "true".to_owned());
        }
        spec
    }

    async fn create_pod(&self, spec: &SandboxSpec) -> CaseResult {
        self.driver().create_sandbox(spec).await.map(|_| ()).map_err(error_message)
    }

    async fn start(&self, spec: &ContainerSpec) -> CaseResult {
        self.driver().create_container(spec).await.map_err(error_message)?;
        self.driver().start_container(&spec.id).await.map_err(error_message)
    }

    /// Runs a single-container pod to completion and returns the final state and the log.
    async fn run(&self, spec: &ContainerSpec) -> Result<(ContainerState, String), String> {
        self.run_in(&self.sandbox_spec(), spec).await
    }

    async fn run_in(
        &self,
        pod: &SandboxSpec,
        spec: &ContainerSpec,
    ) -> Result<(ContainerState, String), String> {
        self.create_pod(pod).await?;
        self.start(spec).await?;
        let state = self.wait_for_exit(&spec.id).await?;
        Ok((state, read_log(&spec.log_path)))
    }

    /// Runs a script in a temporary pod and returns its output lines.
    async fn run_for_output(
        &self,
        pod: &SandboxSpec,
        spec: &ContainerSpec,
    ) -> Result<Vec<String>, String> {
        let (state, log) = self.run_in(pod, spec).await?;
        let lines = log_messages(&log);
        self.clean_up().await?;
        match state {
            ContainerState::Exited { exit_code: 0, .. } => Ok(lines),
            other => Err(format!("the script exited with {other:?} after printing {lines:?}")),
        }
    }

    async fn run_script(&self, script: &str) -> Result<Vec<String>, String> {
        self.run_for_output(&self.sandbox_spec(), &self.shell_container("main", script)).await
    }

    async fn status(&self, id: &ContainerId) -> Result<ContainerStatus, String> {
        let pod = self.driver().sandbox(&id.sandbox).await.map_err(error_message)?;
        let container = pod.containers.into_iter().find(|it| it.id() == id);
        container.ok_or_else(|| format!("{id} is not listed"))
    }

    async fn wait_for_exit(&self, id: &ContainerId) -> Result<ContainerState, String> {
        self.wait_until(&format!("{id} exits"), async || {
            let state = self.status(id).await?.state;
            Ok(matches!(state, ContainerState::Exited { .. }).then_some(state))
        })
        .await
    }

    async fn wait_for_log(&self, spec: &ContainerSpec, text: &str) -> CaseResult {
        self.wait_until(&format!("the log contains {text:?}"), async || {
            Ok(read_log(&spec.log_path).contains(text).then_some(()))
        })
        .await
    }

    /// Polls until `poll` returns a value.
    async fn wait_until<T>(
        &self,
        description: &str,
        mut poll: impl AsyncFnMut() -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        let mut slept = Duration::ZERO;
        while slept < WAIT_TIMEOUT {
            if let Some(value) = poll().await? {
                return Ok(value);
            }
            let interval = (slept / 2).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
            self.fixture.env.sleep(interval).await;
            slept += interval;
        }
        Err(format!("timed out waiting until {description}"))
    }

    async fn clean_up(&self) -> CaseResult {
        self.driver().remove_sandbox(&self.sandbox_spec().id).await.map_err(error_message)?;
        let _ = std::fs::remove_dir_all(self.dir()); // Contains only what the case created.
        Ok(())
    }
}

fn read_log(log: &Path) -> String {
    std::fs::read_to_string(log).unwrap_or_default()
}

/// Returns the log's messages without timestamps and tags.
fn log_messages(log: &str) -> Vec<String> {
    log.lines().map(|it| it.splitn(4, ' ').nth(3).unwrap_or_default().to_owned()).collect()
}
