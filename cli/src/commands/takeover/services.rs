//! Starts and stops the systemd services of k3s and kactor.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};

pub const KACTOR_UNIT: &str = "kactor.service";
const KILL_SCRIPT: &str = "k3s-killall.sh";
/// Where k3s' install script puts it, which sudo's PATH may lack.
const SCRIPT_DIRS: &str = "/usr/local/bin:/opt/bin";

fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let last_line = errors.trim().lines().last().unwrap_or_default();
    ensure!(output.status.success(), "{command:?} failed: {last_line}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub fn systemctl(args: &[&str]) -> anyhow::Result<String> {
    run(Command::new("systemctl").args(args))
}

/// Newer versions of systemctl fail if nothing matches.
fn list_units(pattern: &str) -> Vec<String> {
    let lines = systemctl(&["list-unit-files", "--no-legend", pattern]).unwrap_or_default();
    lines.lines().filter_map(|it| it.split_whitespace().next()).map(str::to_owned).collect()
}

pub fn ensure_kactor_is_installed() -> anyhow::Result<()> {
    ensure!(
        !list_units(KACTOR_UNIT).is_empty(),
        "systemd has no {KACTOR_UNIT}; install kactor with its package or with install.sh"
    );
    ensure!(
        systemctl(&["is-active", KACTOR_UNIT]).is_err()
            && systemctl(&["is-enabled", KACTOR_UNIT]).is_err(),
        "{KACTOR_UNIT} would create an empty cluster; run `systemctl disable --now kactor` first"
    );
    Ok(())
}

pub struct K3sService {
    pub unit: String,
    kill_script: PathBuf,
}

impl K3sService {
    pub fn find() -> anyhow::Result<Self> {
        let unit = match list_units("k3s*.service").as_slice() {
            [unit] => unit.clone(),
            [] => bail!(
                "systemd has no service of k3s; move this machine with `kactor import` or `kactor up --join`"
            ),
            units => bail!(
                "k3s has several services ({}); remove those that are not used",
                units.join(", ")
            ),
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&path).chain(std::env::split_paths(SCRIPT_DIRS));
        let kill_script =
            dirs.map(|it| it.join(KILL_SCRIPT)).find(|it| it.is_absolute() && it.is_file());
        let kill_script = kill_script.with_context(|| {
            format!("{KILL_SCRIPT}, which stops k3s' containers, is not in PATH; k3s' install script creates it")
        })?;
        Ok(Self { unit, kill_script })
    }

    /// A server without a quorum stays in the state `activating`.
    pub fn is_active(&self) -> bool {
        let output = Command::new("systemctl").args(["is-active", &self.unit]).output();
        output.is_ok_and(|it| it.status.success() || it.stdout.starts_with(b"activating"))
    }

    pub fn stop(&self) -> anyhow::Result<()> {
        systemctl(&["stop", &self.unit]).map(drop)
    }

    pub fn disable(&self) -> anyhow::Result<()> {
        systemctl(&["disable", &self.unit]).map(drop)
    }

    /// Does not wait, because a server starts only once most of the others do.
    pub fn enable_and_start(&self) -> anyhow::Result<()> {
        systemctl(&["enable", &self.unit])?;
        systemctl(&["start", "--no-block", &self.unit]).map(drop)
    }

    /// The script's exit code is that of its last cleanup, so the caller checks for itself that no container is left.
    pub fn kill_containers(&self, k3s_dir: &Path) -> anyhow::Result<()> {
        let disks = disks_below(k3s_dir);
        Command::new(&self.kill_script)
            .output()
            .with_context(|| format!("failed to run {KILL_SCRIPT}"))?;
        // Some versions of the script unmount everything there.
        match disks.difference(&disks_below(k3s_dir)).next() {
            Some(lost) => bail!(
                "{KILL_SCRIPT} has unmounted {lost}; mount it again, and repeat this command with that line of the \
                 script removed"
            ),
            None => Ok(()),
        }
    }
}

/// The mount points in k3s' directory, other than containerd's.
fn disks_below(k3s_dir: &Path) -> BTreeSet<String> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let paths = mounts.lines().filter_map(|it| it.split(' ').nth(1));
    let is_disk =
        |it: &&str| Path::new(it).starts_with(k3s_dir) && !it.contains("/agent/containerd/");
    paths.filter(is_disk).map(str::to_owned).collect()
}
