//! Starts and stops the systemd services of k3s and kactor.

use std::process::Command;

use anyhow::{Context, bail, ensure};

pub const KACTOR_UNIT: &str = "kactor.service";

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
        Ok(Self { unit })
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
}
