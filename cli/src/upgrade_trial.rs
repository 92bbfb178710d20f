//! The trial run of an upgrade: the new binary runs under the supervision of the installed binary before replacing it.
//!
//! ```text
//! kactor up (old) --exec--> supervisor (old) --child--> kactor up (new, on trial)
//!                              |-- confirmed: install the new binary, then exec it
//!                              `-- crashed or timed out: exec the old binary
//! ```
//!
//! The PID never changes, so this works the same under systemd, in a terminal and as PID 1. The installed file changes
//! only after the confirmation, so a kill or a power loss before that also rolls back to the old binary.
//!
//! The supervisor and its child are different versions: the exit codes and variables here must never change.
//!
//! The feature level is a version number that determines which commands the cluster may write to its Raft log.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_client::blocking::block_on;
use kactor_host::release::{self, TRIAL_VARIABLE};
use kactor_host::upgrade::executable::InstallPaths;
use kactor_host::upgrade::installer::{FAILURE_VARIABLE, UpgradeRestart};
use kactor_logging::print_progress;
use kactor_protocol::upgrade::BinaryInfo;
use kactor_runtime::env::durable;
use kactor_text::format::error_chain;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::signals::StopSignals;

/// The hidden command of the supervisor: `kactor upgrade-trial INSTALLED STAGED SECONDS ARGV...`.
pub const COMMAND: &str = "upgrade-trial";
/// The new binary exits with this code once its trial run is confirmed.
const EXIT_CONFIRMED: u8 = 85;
/// The new binary exits with this code when the operator stops it. A broken binary might exit with 0.
const EXIT_STOPPED: u8 = 86;
/// How long the new binary may take to stop after its trial has timed out.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

enum TrialOutcome {
    Confirmed,
    Stopped,
}

/// Returns the exit code for `kactor up`. During a trial, success becomes `EXIT_STOPPED`.
pub fn exit_code(code: ExitCode) -> ExitCode {
    let is_stopped_trial = code == ExitCode::SUCCESS && release::trial_feature_level().is_some();
    if is_stopped_trial { ExitCode::from(EXIT_STOPPED) } else { code }
}

/// Continues an upgrade after the host has stopped.
pub fn restart(reason: UpgradeRestart) -> anyhow::Result<ExitCode> {
    let UpgradeRestart::StartTrial { paths, timeout_seconds } = reason else {
        print_progress("upgrade: confirmed; installing the new binary and restarting");
        return Ok(ExitCode::from(EXIT_CONFIRMED));
    };
    print_progress(&format!(
        "upgrade: starting a trial run of the new binary for up to {timeout_seconds} s"
    ));
    // The exec releases every socket, lock and thread that the host may have left behind.
    let error = Command::new(paths.running())
        .arg(COMMAND)
        .args([&paths.installed, &paths.staged])
        .arg(timeout_seconds.to_string())
        .args(std::env::args_os())
        .env_remove(FAILURE_VARIABLE)
        .exec();
    Err(error).context("failed to start the upgrade; start kactor with `kactor up`")
}

/// `kactor upgrade-check ARGS...`: fails if this version does not accept the command line or the configuration file.
pub fn check_main(args: &[String]) -> ExitCode {
    let argv = ["kactor"].into_iter().chain(args.iter().map(String::as_str)).map(Into::into);
    report(crate::command_line::parse(argv.collect()).map(|_| {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let info = BinaryInfo { version, feature_level_max: release::feature_level_max() };
        println!("{}", kactor_json::json!(info));
    }))
}

/// The supervisor prints nothing unless it fails, because it does not know the host's log format.
pub fn supervisor_main(args: &[String]) -> ExitCode {
    report(supervise(args))
}

fn report(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("kactor: {}", error_chain(&error));
    ExitCode::FAILURE
}

fn supervise(args: &[String]) -> anyhow::Result<()> {
    let [installed, staged, seconds, name, up_args @ ..] = args else {
        bail!("`kactor {COMMAND}` is internal; use `kactor upgrade`");
    };
    let paths = InstallPaths { installed: installed.into(), staged: staged.into() };
    let timeout = Duration::from_secs(seconds.parse().context("invalid timeout")?);
    let up_command = |binary: &Path| {
        let mut command = Command::new(binary);
        command.arg0(name).args(up_args);
        command
    };
    let result = match block_on(run_trial(up_command(&paths.staged), timeout)) {
        Ok(TrialOutcome::Stopped) => return Ok(()),
        Ok(TrialOutcome::Confirmed) => install(&paths),
        Err(error) => Err(error),
    };
    let error = match result {
        Ok(()) => up_command(&paths.installed).exec(),
        Err(error) => up_command(paths.running()).env(FAILURE_VARIABLE, error_chain(&error)).exec(),
    };
    Err(error).context("failed to restart after the upgrade; start kactor with `kactor up`")
}

async fn run_trial(mut command: Command, timeout: Duration) -> anyhow::Result<TrialOutcome> {
    let mut signals = StopSignals::install()?;
    command.env(TRIAL_VARIABLE, release::feature_level_max().to_string());
    // SAFETY: prctl is async-signal-safe and does not touch our memory.
    unsafe {
        command.pre_exec(|| {
            // With KillMode=process, systemd would leave the child running, and it holds the data directory's lock.
            let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
            Ok(())
        });
    }
    let child = tokio::process::Command::from(command).spawn();
    let mut child = child.context("failed to start the new binary")?;
    let pid = Pid::from_raw(child.id().context("the new binary exited")?.cast_signed());
    let mut is_stopping = tokio::select! {
        biased;
        () = signals.recv() => true,
        status = child.wait() => {
            let status = status.context("failed to wait for the new binary")?;
            return match status.code().and_then(|it| u8::try_from(it).ok()) {
                Some(EXIT_CONFIRMED) => Ok(TrialOutcome::Confirmed),
                Some(EXIT_STOPPED) => Ok(TrialOutcome::Stopped),
                _ => bail!("the new binary exited ({status}); the host's log has its output"),
            };
        }
        () = tokio::time::sleep(timeout) => false,
    };
    let _ = kill(pid, Signal::SIGTERM); // It may have just exited.
    tokio::select! {
        biased;
        () = signals.recv() => is_stopping = true,
        _ = child.wait() => {}
        // At host shutdown, the child needs the pods' grace period. A second signal or systemd ends the wait.
        () = tokio::time::sleep(STOP_TIMEOUT), if !is_stopping => {}
    }
    let _ = child.kill().await;
    if is_stopping {
        return Ok(TrialOutcome::Stopped);
    }
    bail!("the new binary was not confirmed as healthy within {} s", timeout.as_secs())
}

fn install(paths: &InstallPaths) -> anyhow::Result<()> {
    // This must be durable: once the new binary raises the feature level, the old one cannot read the Raft log.
    durable::publish_file(&paths.staged, &paths.installed)
        .with_context(|| format!("failed to replace {}", paths.installed.display()))
}
