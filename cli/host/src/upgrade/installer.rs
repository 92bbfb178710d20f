//! Executes the steps of an upgrade on this host. None of them changes the installed binary. The new binary first runs
//! as a trial, and the process that supervises the trial installs it once the trial is confirmed.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_client::ApiClient;
use kactor_client::admin_api::problems::ProblemKind;
use kactor_data_dir::DataDir;
use kactor_data_dir::store_swap::sync_dir;
use kactor_protocol::upgrade::{
    BINARY_BYTES_MAX, BinaryInfo, TRIAL_SECONDS_MAX, UpgradeError, UpgradeReply, UpgradeRequest,
    UpgradeStatus,
};
use kactor_runtime::env::{Executor, ProcessSpec, durable};
use kactor_runtime::{ActorSystem, watch};
use kactor_text::format::{error_chain, format_bytes};
use parking_lot::{Mutex, MutexGuard};

use super::executable::{self, InstallPaths, RUNNING, open};
use crate::node::startup;
use crate::release;

/// The hidden command that parses the arguments after it and prints a [`BinaryInfo`]. Older versions run it on
/// the new binary, so its name must not change.
pub const CHECK_COMMAND: &str = "upgrade-check";
/// Set for the process that starts after a failed trial run. It holds the reason for the failure; unlike a file, a
/// variable also works on a full disk.
pub const FAILURE_VARIABLE: &str = "KACTOR_UPGRADE_FAILURE";
/// The file in the data directory with the binary that ran before the last trial.
pub const PREVIOUS_BINARY: &str = "previous-binary";
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_OUTPUT_BYTES_MAX: usize = 2048;

/// Why `kactor up` must stop the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeRestart {
    StartTrial { paths: InstallPaths, timeout_seconds: u32 },
    Confirmed,
}

pub(super) struct Installer {
    system: ActorSystem,
    dir: DataDir,
    has_node: bool,
    is_enabled: bool,
    running_sha256: OnceLock<String>,
    state: Mutex<InstallerState>,
    pub restart: watch::Sender<Option<UpgradeRestart>>,
}

#[derive(Clone, Default)]
pub(super) struct InstallerState {
    pub staged: Option<StagedBinary>,
    /// Why the last trial run of a new binary failed.
    pub trial_failure: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct StagedBinary {
    pub id: u64,
    pub size_bytes: u64,
    pub is_verified: bool,
}

impl Installer {
    pub fn new(system: &ActorSystem, dir: &DataDir, has_node: bool, is_enabled: bool) -> Self {
        let is_on_trial = release::trial_feature_level().is_some();
        let trial_failure = std::env::var(FAILURE_VARIABLE).ok();
        if let Some(reason) = &trial_failure {
            tracing::warn!(%reason, "the upgrade failed; running the previous binary again");
        }
        if !is_on_trial && let Ok(paths) = InstallPaths::of_this_process(dir) {
            let _ = fs::remove_file(paths.staged); // It exists only after an unfinished upgrade.
        }
        Self {
            system: system.clone(),
            dir: dir.clone(),
            has_node,
            is_enabled,
            running_sha256: OnceLock::new(),
            state: Mutex::new(InstallerState { staged: None, trial_failure }),
            restart: watch::Sender::new(None),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, InstallerState> {
        self.state.lock()
    }

    /// Requests must not overlap.
    pub async fn handle(
        self: Arc<Self>,
        request: UpgradeRequest,
    ) -> Result<UpgradeReply, UpgradeError> {
        let env = self.system.env().clone();
        let result = match request {
            UpgradeRequest::Status => self.status().await.map(UpgradeReply::Status),
            _ if !self.is_enabled => Err(UpgradeError::Disabled.into()),
            request => {
                env.run_on(Executor::Blocking, async move { self.execute(request).await }).await
            }
        };
        result.map_err(|error| {
            error.downcast().unwrap_or_else(|it| UpgradeError::Failed { reason: error_chain(&it) })
        })
    }

    async fn execute(&self, request: UpgradeRequest) -> anyhow::Result<UpgradeReply> {
        let is_on_trial = release::trial_feature_level().is_some();
        let paths = InstallPaths::of_this_process(&self.dir)?;
        let is_restarting = self.restart.borrow().is_some();
        match request {
            UpgradeRequest::Status => {}
            // If an earlier confirmation has taken effect, there is nothing left to do.
            UpgradeRequest::Confirm { sha256 } => {
                ensure!(
                    sha256 == self.running_sha256()?,
                    "the host is not running the expected binary"
                );
                if is_on_trial {
                    self.restart.send_replace(Some(UpgradeRestart::Confirmed));
                }
            }
            UpgradeRequest::StartTrial { id, .. } if is_restarting => _ = self.staged(id)?,
            _ if is_on_trial || is_restarting => {
                bail!("the host is restarting for another upgrade")
            }
            UpgradeRequest::Begin { id, size_bytes } => self.begin(&paths, id, size_bytes)?,
            UpgradeRequest::Write { id, offset, data } => {
                let staged = self.staged(id)?;
                ensure!(!staged.is_verified, "the staged binary is already complete");
                let end = offset.saturating_add(data.len() as u64);
                ensure!(end <= staged.size_bytes, "the binary is larger than its declared size");
                let file = OpenOptions::new().write(true).open(&paths.staged);
                file.and_then(|it| it.write_all_at(&data, offset))
                    .with_context(|| format!("failed to write {}", paths.staged.display()))?;
            }
            UpgradeRequest::StagePrevious { id } => {
                let previous = self.previous();
                self.begin(&paths, id, open(&previous)?.metadata()?.len())?;
                fs::copy(&previous, &paths.staged)
                    .with_context(|| format!("failed to write {}", paths.staged.display()))?;
            }
            UpgradeRequest::Verify { id, sha256 } => {
                let staged = self.staged(id)?;
                let info = self.verify(&paths.staged, &sha256).await?;
                self.state().staged = Some(StagedBinary { is_verified: true, ..staged });
                return Ok(UpgradeReply::Verified(info));
            }
            UpgradeRequest::StartTrial { id, timeout_seconds } => {
                ensure!(self.staged(id)?.is_verified, "the staged binary has not been verified");
                self.save_running_binary(&paths)?;
                let timeout_seconds = timeout_seconds.min(TRIAL_SECONDS_MAX);
                let restart = UpgradeRestart::StartTrial { paths, timeout_seconds };
                self.restart.send_replace(Some(restart));
            }
            UpgradeRequest::Discard { id } => {
                self.staged(id)?;
                self.state().staged = None;
                remove_if_exists(&paths.staged)?;
            }
        }
        Ok(UpgradeReply::Done)
    }

    async fn status(self: Arc<Self>) -> anyhow::Result<UpgradeStatus> {
        // Only the first request reads the file, so later ones do not wait for the node's blocking work.
        let this = self.clone();
        let sha256 = match self.running_sha256.get() {
            Some(sha256) => sha256.clone(),
            None => {
                self.system
                    .env()
                    .run_on(Executor::Blocking, async move { this.running_sha256() })
                    .await?
            }
        };
        let unready_reason = self.check_ready().await.err().map(|it| error_chain(&it));
        let state = self.state().clone();
        Ok(UpgradeStatus {
            architecture: executable::architecture(open(Path::new(RUNNING))?)?.to_owned(),
            sha256,
            is_enabled: self.is_enabled,
            is_on_trial: release::trial_feature_level().is_some(),
            staged_id: state.staged.map(|it| it.id),
            unready_reason,
            trial_failure: state.trial_failure,
        })
    }

    /// Asks this host's own server, as `kactor status` does, which also proves that it accepts connections.
    async fn check_ready(&self) -> anyhow::Result<()> {
        let status = ApiClient::for_data_dir(&self.dir)?.status().await?;
        ensure!(
            status.is_serving,
            "{}",
            status.summary.as_deref().unwrap_or("the host is starting")
        );
        let problems = status.listed_problems();
        if let Some(problem) = problems.iter().find(|it| it.kind == ProblemKind::Dataplane) {
            bail!("{}", problem.message);
        }
        let is_registered = !self.has_node || startup::is_registered(&self.system).await;
        ensure!(is_registered, "the host's Node has not registered yet");
        Ok(())
    }

    fn running_sha256(&self) -> anyhow::Result<String> {
        if let Some(sha256) = self.running_sha256.get() {
            return Ok(sha256.clone());
        }
        let sha256 = executable::sha256(open(Path::new(RUNNING))?)?;
        Ok(self.running_sha256.get_or_init(|| sha256).clone())
    }

    fn staged(&self, id: u64) -> Result<StagedBinary, UpgradeError> {
        self.state().staged.filter(|it| it.id == id).ok_or(UpgradeError::NotStaged)
    }

    fn previous(&self) -> PathBuf {
        self.dir.root().join(PREVIOUS_BINARY)
    }

    fn begin(&self, paths: &InstallPaths, id: u64, size_bytes: u64) -> anyhow::Result<()> {
        ensure!(size_bytes <= BINARY_BYTES_MAX, "the binary is too large");
        *self.state() = InstallerState::default();
        let directory = paths.directory().display();
        let unwritable = || {
            format!(
                "failed to write to {directory}; make it writable, move kactor with `install.sh --prefix`, or \
                 upgrade this host manually"
            )
        };
        remove_if_exists(&paths.staged).with_context(unwritable)?;
        self.check_free_space(paths.directory(), size_bytes)?;
        // The staged file becomes executable only once its checksum is known to be correct.
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&paths.staged);
        file.with_context(unwritable)?;
        self.state().staged = Some(StagedBinary { id, size_bytes, is_verified: false });
        Ok(())
    }

    fn check_free_space(&self, directory: &Path, size_bytes: u64) -> anyhow::Result<()> {
        // The store may be on the same file system.
        let needed = size_bytes + kactor_disk_budget::STORE_BYTES;
        let free = self.system.env().disk.free_bytes(directory).unwrap_or(u64::MAX);
        let (directory, needed_text) = (directory.display(), format_bytes(needed));
        ensure!(free >= needed, "{directory} has less than {needed_text} of free space");
        Ok(())
    }

    async fn verify(&self, staged: &Path, expected: &str) -> anyhow::Result<BinaryInfo> {
        let (file, running) = (open(staged)?, open(Path::new(RUNNING))?);
        let actual = executable::sha256(&file)?;
        ensure!(actual == expected, "the staged binary has the SHA-256 {actual}, not {expected}");
        let binary_arch = executable::architecture(open(staged)?).context("invalid binary")?;
        let host_arch = executable::architecture(&running)?;
        ensure!(
            binary_arch == host_arch,
            "the binary is built for {binary_arch}, but this host is {host_arch}"
        );
        file.set_permissions(running.metadata()?.permissions())
            .and_then(|()| file.sync_all())
            .with_context(|| format!("failed to write {}", staged.display()))?;
        tokio::select! {
            biased;
            info = self.run_check(staged) => info,
            () = self.system.env().sleep(CHECK_TIMEOUT) => {
                bail!("the binary did not report its version within {} s", CHECK_TIMEOUT.as_secs())
            }
        }
    }

    /// Proves that the binary runs here, and that it accepts this host's flags and configuration file.
    async fn run_check(&self, staged: &Path) -> anyhow::Result<BinaryInfo> {
        let env = self.system.env();
        let args = [CHECK_COMMAND.to_owned()].into_iter().chain(std::env::args().skip(1)).collect();
        let command = ProcessSpec { program: staged.to_owned(), args, env: Vec::new(), dir: None };
        let output = loop {
            match env.processes.run(&command, Vec::new(), CHECK_OUTPUT_BYTES_MAX).await {
                // A child that was forked during a write has the file open until it calls exec.
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => {
                    env.sleep(Duration::from_millis(50)).await;
                }
                output => break output.context("failed to run the binary")?,
            }
        };
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !stderr.contains(&format!("subcommand '{CHECK_COMMAND}'")),
            "the binary is too old to support `kactor upgrade`; install it manually"
        );
        ensure!(output.code == Some(0), "the binary cannot run here: {}", stderr.trim());
        serde_json::from_slice(&output.stdout).ok().context("the binary is not kactor")
    }

    fn save_running_binary(&self, paths: &InstallPaths) -> anyhow::Result<()> {
        let previous = self.previous();
        remove_if_exists(&previous)?;
        if paths.running() == paths.installed && fs::hard_link(&paths.installed, &previous).is_ok()
        {
            return sync_dir(self.dir.root());
        }
        self.check_free_space(self.dir.root(), fs::metadata(RUNNING)?.len())?;
        let temporary = previous.with_added_extension("new");
        fs::copy(RUNNING, &temporary)
            .and_then(|_| durable::publish_file(&temporary, &previous))
            .inspect_err(|_| drop(fs::remove_file(&temporary)))
            .with_context(|| format!("failed to save the running binary as {}", previous.display()))
    }
}

fn remove_if_exists(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
