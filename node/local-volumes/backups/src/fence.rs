//! Stops the pods of a volume when its lease ends, through a guard process that does not depend on kactor.
//!
//! ```text
//! /run/kactor/ID/leases/VOLUME/until      the end of the lease, in milliseconds since the boot
//! /run/kactor/ID/leases/VOLUME/pod-UID    the directory of a cgroup on each line
//! /run/kactor/ID/lease-guard.lock         locked by the guard
//! ```
//!
//! The files are in memory, so a full or failed disk does not matter, and they go with the pods at a reboot.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use kactor_data_dir::{DataDir, data_dir_id};
use kactor_drivers::cgroups::instance_path;
use kactor_drivers::{ContainerState, Driver, DriverError, SandboxId};
use kactor_runtime::env::Env;
use kactor_runtime::env::durable::{self, FileAccess};
use kactor_volume_owner::ports::{Freeze, PodFence};

pub use self::guard::lease_guard_main;
use crate::freezer::{FrozenPods, PodFreezer, run_dir};
use crate::service::HoldReason;

mod guard;

/// The hidden command of the binary that runs the guard.
pub const LEASE_GUARD_COMMAND: &str = "lease-guard";
const LEASES_DIR: &str = "leases";
const UNTIL_FILE: &str = "until";
const POD_PREFIX: &str = "pod-";
const LOCK_FILE: &str = "lease-guard.lock";
const START_POLL: Duration = Duration::from_millis(20);
const START_POLLS_MAX: u32 = 250;

/// The time since the boot, which goes on while the machine is suspended. Every process reads the same.
struct BootClock(io::Result<File>);

impl BootClock {
    /// The file stays open, so that running out of descriptors later ends no lease.
    fn open() -> Self {
        Self(File::open("/proc/uptime"))
    }

    fn now(&self) -> Option<Duration> {
        let mut text = [0; 64];
        let len = self.0.as_ref().ok()?.read_at(&mut text, 0).ok()?;
        let seconds = std::str::from_utf8(&text[..len]).ok()?.split(' ').next()?.parse().ok()?;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// Returns `None` if another process has the lock.
fn try_lock(run_dir: &Path) -> io::Result<Option<File>> {
    let file = File::create(run_dir.join(LOCK_FILE))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Each pod's file, with its cgroups.
fn covered_pods(lease: &Path) -> Vec<(PathBuf, Vec<PathBuf>)> {
    let files = fs::read_dir(lease).into_iter().flatten().flatten();
    let files = files
        .filter(|it| it.file_name().to_string_lossy().starts_with(POD_PREFIX))
        .map(|it| it.path());
    files
        .map(|it| {
            (
                it.clone(),
                fs::read_to_string(it).unwrap_or_default().lines().map(PathBuf::from).collect(),
            )
        })
        .collect()
}

/// Ends all leases of this data directory, and so its guard. Its pods must be about to be removed.
pub fn remove_leases(dir: &DataDir) {
    let _ = fs::remove_dir_all(run_dir(&data_dir_id(dir)).join(LEASES_DIR)); // Usually there are none.
}

pub struct HostFence {
    env: Env,
    driver: Arc<dyn Driver>,
    freezer: PodFreezer,
    clock: BootClock,
    node_id: String,
    hold_reason: HoldReason,
    /// Held while the guard is looked for or started.
    guard_turn: tokio::sync::Mutex<()>,
}

impl HostFence {
    pub fn new(
        env: &Env,
        driver: Arc<dyn Driver>,
        freezer: PodFreezer,
        dir: &DataDir,
        hold_reason: HoldReason,
    ) -> Self {
        let (env, node_id, guard_turn) =
            (env.clone(), data_dir_id(dir), tokio::sync::Mutex::default());
        Self { env, driver, freezer, clock: BootClock::open(), node_id, hold_reason, guard_turn }
    }

    fn lease_dir(&self, volume: &str) -> PathBuf {
        run_dir(&self.node_id).join(LEASES_DIR).join(volume)
    }

    fn write(&self, volume: &str, name: &str, text: &str) -> anyhow::Result<()> {
        let dir = self.lease_dir(volume);
        let write =
            || durable::replace_disposable(&dir.join(name), text.as_bytes(), FileAccess::Owner);
        fs::create_dir_all(&dir)
            .and_then(|()| write())
            .with_context(|| format!("failed to write to {}", dir.display()))
    }

    async fn ensure_guard(&self) -> anyhow::Result<()> {
        let (_turn, run_dir) = (self.guard_turn.lock().await, run_dir(&self.node_id));
        if try_lock(&run_dir)?.is_none() {
            return Ok(());
        }
        let mut guard = tokio::process::Command::new("/proc/self/exe")
            .arg0(LEASE_GUARD_COMMAND)
            .arg(LEASE_GUARD_COMMAND)
            .arg(format!("{}/{LEASE_GUARD_COMMAND}", instance_path(&self.node_id)))
            .arg(&run_dir)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("failed to start the guard process")?;
        for _ in 0..START_POLLS_MAX {
            self.env.sleep(START_POLL).await;
            if try_lock(&run_dir)?.is_none() {
                return Ok(());
            }
            ensure!(guard.try_wait()?.is_none(), "the guard process has ended");
        }
        bail!("the guard process does not start")
    }
}

#[async_trait]
impl PodFence for HostFence {
    fn now(&self) -> Duration {
        self.clock.now().unwrap_or_default() // `extend` then fails.
    }

    async fn extend(&self, volume: &str, until: Duration) -> anyhow::Result<()> {
        self.clock.now().context("failed to read /proc/uptime")?;
        self.write(volume, UNTIL_FILE, &until.as_millis().to_string())?;
        self.ensure_guard().await
    }

    async fn cover(&self, volume: &str, pod_uid: &str) -> anyhow::Result<()> {
        let sandbox = match self.driver.sandbox(&SandboxId(pod_uid.to_owned())).await {
            Err(DriverError::SandboxNotFound(_)) => return Ok(()),
            sandbox => sandbox?,
        };
        let cgroups = self.driver.pod_cgroups(&sandbox.spec);
        let is_running =
            sandbox.containers.iter().any(|it| matches!(it.state, ContainerState::Running { .. }));
        let has_cgroup =
            if is_running { cgroups.iter().any(|it| it.is_dir()) } else { !cgroups.is_empty() };
        ensure!(has_cgroup, "pod {} has no freezer cgroup", sandbox.spec.name);
        for (file, _) in covered_pods(&self.lease_dir(volume)) {
            let uid = file
                .file_name()
                .and_then(|it| it.to_str()?.strip_prefix(POD_PREFIX))
                .unwrap_or_default();
            if matches!(
                self.driver.sandbox(&SandboxId(uid.to_owned())).await,
                Err(DriverError::SandboxNotFound(_))
            ) {
                let _ = fs::remove_file(&file); // It only saves the guard some work.
            }
        }
        let lines = Vec::from_iter(cgroups.iter().map(|it| format!("{}\n", it.display())));
        self.write(volume, &format!("{POD_PREFIX}{pod_uid}"), &lines.concat())
    }

    async fn lift(&self, volume: &str) -> anyhow::Result<()> {
        match fs::remove_dir_all(self.lease_dir(volume)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn freeze(
        &self,
        pod_uids: &[String],
        limit: Duration,
    ) -> anyhow::Result<Box<dyn Freeze>> {
        let pods = Vec::from_iter(pod_uids.iter().cloned().map(SandboxId));
        Ok(Box::new(self.freezer.freeze(&pods, limit).await?))
    }

    fn hold_reason(&self) -> Option<String> {
        (self.hold_reason)()
    }
}

#[async_trait]
impl Freeze for FrozenPods {
    async fn thaw(self: Box<Self>) -> bool {
        FrozenPods::thaw(*self).await.has_held
    }
}
