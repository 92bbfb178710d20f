//! Freezes all containers of some pods for a limited time.
//!
//! A guard process (`guard.rs`) both freezes and thaws, so a freeze ends even if kactor is killed or stopped. kactor
//! thaws too, in case the guard was. If both were killed, a record tells the next start what to thaw.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, bail, ensure};
use futures::FutureExt;
use futures::future::select_all;
use kactor_data_dir::{DataDir, data_dir_id};
use kactor_drivers::cgroups::{freezer, instance_path};
use kactor_drivers::freeze_gate::ClosedGate;
use kactor_drivers::{ContainerState, Driver, DriverError, SandboxId};
use kactor_restic::Pause;
use kactor_runtime::env::Env;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout};
use tokio::sync::{Mutex, OwnedMutexGuard};

pub use self::disk_guard::disk_guard_main;
pub(crate) use self::disks::DiskGuardProcess;
use self::guard::GuardMessage;
pub use self::guard::guard_main;

mod disk_guard;
mod disks;
pub(crate) mod guard;

/// The hidden command of the binary that runs the guard.
pub const GUARD_COMMAND: &str = "freeze-guard";
/// The same for the guard of file systems.
pub const DISK_GUARD_COMMAND: &str = "disk-guard";
/// Followed by a pod's UID. The file has the directory of a cgroup on each line.
const RECORD_PREFIX: &str = "frozen-";
/// How long calls to the runtime may keep a freeze from beginning.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// dockerd and containerd start the process of an exec only after they have answered.
const EXEC_START_TIME: Duration = Duration::from_millis(250);
/// How long the guard may take to start and to answer.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);

/// It is in memory, so a full disk does not matter, and a reboot empties it.
pub(crate) fn run_dir(node_id: &str) -> PathBuf {
    Path::new("/run/kactor").join(node_id)
}

/// Thaws what an earlier process of this data directory has left frozen. Call it before anything else touches the pods.
pub fn thaw_leftovers(dir: &DataDir) {
    thaw_recorded(&run_dir(&data_dir_id(dir)));
}

fn thaw_recorded(run_dir: &Path) {
    for entry in fs::read_dir(run_dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(RECORD_PREFIX)
            && let Ok(text) = fs::read_to_string(entry.path())
        {
            drop(FreezeRecord {
                path: entry.path(),
                cgroups: text.lines().map(PathBuf::from).collect(),
            });
        }
    }
}

/// Dropping it thaws the cgroups.
struct FreezeRecord {
    path: PathBuf,
    cgroups: Vec<PathBuf>,
}

impl FreezeRecord {
    fn save(run_dir: &Path, pod: &SandboxId, cgroups: Vec<PathBuf>) -> io::Result<Self> {
        let path = run_dir.join(format!("{RECORD_PREFIX}{pod}"));
        let lines: Vec<String> = cgroups.iter().map(|it| format!("{}\n", it.display())).collect();
        fs::create_dir_all(run_dir)?;
        fs::write(&path, lines.concat())?;
        Ok(Self { path, cgroups })
    }
}

impl Drop for FreezeRecord {
    fn drop(&mut self) {
        let mut is_thawed = true;
        for error in self.cgroups.iter().filter_map(|it| freezer::thaw(it).err()) {
            tracing::warn!(%error, "failed to thaw a pod after a backup");
            is_thawed = false;
        }
        if is_thawed {
            let _ = fs::remove_file(&self.path); // Thawing again does no harm.
        }
    }
}

/// Clones take turns, so that a backup and a standby copy never spoil each other's freeze.
#[derive(Clone)]
pub struct PodFreezer {
    env: Env,
    driver: Arc<dyn Driver>,
    node_id: String,
    turn: Arc<Mutex<()>>,
}

impl PodFreezer {
    pub fn new(env: &Env, driver: Arc<dyn Driver>, dir: &DataDir) -> Self {
        Self { env: env.clone(), driver, node_id: data_dir_id(dir), turn: Arc::default() }
    }

    /// Returns once no process of these pods runs, and none can start. Each pod must be named once.
    pub async fn freeze(&self, pods: &[SandboxId], limit: Duration) -> anyhow::Result<FrozenPods> {
        let first = pods.first().context("no pod of this host uses the volume")?;
        let turn = self.turn.clone().lock_owned().await;
        let gate = self.driver.freeze_gate().context("the container runtime has no freezer")?;
        let gates: Option<Vec<ClosedGate>> = pods.iter().map(|it| gate.close(it)).collect();
        let gates = gates.context("a container is being stopped, or is frozen already")?;
        let cgroups = tokio::select! {
            biased;
            () = interrupted(&gates) => bail!("a container is being stopped"),
            cgroups = self.find_cgroups(pods, &gates) => cgroups?,
            () = self.env.sleep(DRAIN_TIMEOUT) => bail!("the container runtime is busy with them"),
        };
        let record = FreezeRecord::save(&run_dir(&self.node_id), first, cgroups);
        let record = record.context("failed to record the freeze")?;
        let mut guard = tokio::process::Command::new("/proc/self/exe")
            .arg0("kactor")
            .arg(GUARD_COMMAND)
            .arg(limit.as_millis().to_string())
            .arg(format!("{}/{GUARD_COMMAND}", instance_path(&self.node_id)))
            .args(&record.cgroups)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to start the guard process")?;
        let output = BufReader::new(guard.stdout.take().context("the guard has no pipe")?);
        let (env, started) = (self.env.clone(), self.env.monotonic());
        let mut frozen = FrozenPods {
            guard,
            output,
            _record: record,
            gates,
            _turn: turn,
            env,
            started,
            limit,
            has_ended: false,
        };
        match frozen.receive().await {
            Some(GuardMessage::Frozen) => Ok(frozen),
            Some(GuardMessage::Failed(cause)) => bail!("{cause}"),
            _ => bail!("a container is being stopped, or the guard process does not respond"),
        }
    }

    async fn find_cgroups(
        &self,
        pods: &[SandboxId],
        gates: &[ClosedGate],
    ) -> anyhow::Result<Vec<PathBuf>> {
        for gate in gates {
            gate.drained().await;
        }
        self.env.sleep(EXEC_START_TIME).await;
        let mut all = Vec::new();
        for pod in pods {
            let sandbox = match self.driver.sandbox(pod).await {
                Err(DriverError::SandboxNotFound(_)) => continue,
                sandbox => sandbox?,
            };
            let mut cgroups = self.driver.freezer_cgroups(&sandbox.spec);
            cgroups.retain(|it| it.is_dir());
            let is_running = sandbox
                .containers
                .iter()
                .any(|it| matches!(it.state, ContainerState::Running { .. }));
            let name = &sandbox.spec.name;
            ensure!(!is_running || !cgroups.is_empty(), "pod {name} has no freezer cgroup");
            all.extend(cgroups);
        }
        Ok(all)
    }
}

async fn interrupted(gates: &[ClosedGate]) {
    let mut stops = Vec::new();
    for gate in gates {
        stops.push(gate.interrupted().boxed());
    }
    let _ = select_all(stops).await;
}

/// Dropping it releases the guard, thaws the pods and opens their gates, in the order of the fields.
pub struct FrozenPods {
    guard: Child,
    output: BufReader<ChildStdout>,
    _record: FreezeRecord,
    gates: Vec<ClosedGate>,
    _turn: OwnedMutexGuard<()>,
    env: Env,
    started: Duration,
    limit: Duration,
    has_ended: bool,
}

impl FrozenPods {
    /// Returns once the freeze has ended or must end; `thaw` must follow at once. It can be canceled.
    pub(crate) async fn ended(&mut self) {
        self.wait_for_guard().await;
        self.has_ended = true;
    }

    pub(crate) async fn thaw(mut self) -> Pause {
        drop(self.guard.stdin.take());
        match self.receive().await {
            Some(GuardMessage::Thawed(pause)) => {
                Pause { has_held: pause.has_held && !self.has_ended, ..pause }
            }
            _ => Pause { length: self.env.monotonic() - self.started, has_held: false },
        }
    }

    /// Returns whether the guard has written or exited, as opposed to being late or in the way of a stop.
    async fn wait_for_guard(&mut self) -> bool {
        tokio::select! {
            biased;
            _ = self.output.fill_buf() => true,
            () = interrupted(&self.gates) => false,
            () = self.env.clock.sleep_until(self.started + self.limit + GUARD_TIMEOUT) => false,
        }
    }

    async fn receive(&mut self) -> Option<GuardMessage> {
        let mut line = String::new();
        if self.wait_for_guard().await {
            self.output.read_line(&mut line).await.ok()?; // The guard writes whole lines.
        }
        serde_json::from_str(&line).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_start_thaws_what_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let (run_dir, cgroup) = (dir.path().join("run"), dir.path().join("pod1"));
        fs::create_dir(&cgroup).unwrap();
        fs::write(cgroup.join("freezer.state"), "FROZEN").unwrap();
        let cgroups = vec![dir.path().join("removed"), cgroup.clone()];
        let record = FreezeRecord::save(&run_dir, &SandboxId("1".to_owned()), cgroups).unwrap();
        let golden = include_str!("formats/frozen.1.txt");
        let expected = golden.replace("/sys/fs/cgroup", dir.path().to_str().unwrap());
        assert_eq!(fs::read_to_string(run_dir.join("frozen-1")).unwrap(), expected);
        thaw_recorded(&run_dir);
        assert!(!freezer::is_frozen(&cgroup) && !record.path.exists());
    }
}
