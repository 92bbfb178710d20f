//! Controls kactor's systemd unit, and waits until its host is ready.

use std::process::Command;
use std::time::Duration;

use anyhow::{bail, ensure};
use kactor_client::ApiClient;
use kactor_client::admin_api::problems::ProblemKind;
use kactor_client::admin_api::status::HostStatus;
use kactor_data_dir::DataDir;
use kactor_objects::json;
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

use crate::commands::takeover::services::{KACTOR_UNIT, systemctl};
use crate::progress::Progress;

const READY_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What systemd says about the unit.
pub(super) struct Unit {
    sub_state: String,
    /// Identifies the latest start in the journal.
    invocation: String,
}

impl Unit {
    /// Returns `None` without systemd, and if the unit is missing or masked.
    pub(super) fn read() -> Option<Self> {
        let text =
            systemctl(&["show", "--property=LoadState,SubState,InvocationID", KACTOR_UNIT]).ok()?;
        let property = |name: &str| {
            let value = text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            value.unwrap_or_default().to_owned()
        };
        let unit = Self { sub_state: property("SubState"), invocation: property("InvocationID") };
        (property("LoadState") == "loaded").then_some(unit)
    }

    pub(super) fn is_running(&self) -> bool {
        ["start", "running"].contains(&self.sub_state.as_str())
    }

    fn has_failed(&self) -> bool {
        self.sub_state == "failed" || self.sub_state.contains("auto-restart")
    }

    /// Empty without a journal.
    fn last_log_lines(&self) -> String {
        let filter = format!("_SYSTEMD_INVOCATION_ID={}", self.invocation);
        let output = Command::new("journalctl")
            .args(["--quiet", "--lines=5", "--output=cat", &filter])
            .output();
        output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default()
    }
}

/// Whether this process is in the unit's cgroup.
pub(super) fn has_process(pid: u32) -> bool {
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    cgroups.split(['/', '\n']).any(|it| it == KACTOR_UNIT)
}

pub(super) fn stop() -> anyhow::Result<()> {
    systemctl(&["stop", KACTOR_UNIT])?;
    // Otherwise an earlier failure would look like one of the next start. This fails for a unit that is not in memory.
    let _ = systemctl(&["reset-failed", KACTOR_UNIT]);
    Ok(())
}

pub(super) fn enable() -> anyhow::Result<()> {
    systemctl(&["enable", "--quiet", KACTOR_UNIT]).map(drop)
}

/// Does not wait, because the unit's start has no timeout.
pub(super) fn start() -> anyhow::Result<()> {
    systemctl(&["start", "--no-block", KACTOR_UNIT]).map(drop)
}

pub(super) async fn wait_until_ready(dir: &DataDir) -> anyhow::Result<HostStatus> {
    let env = Env::host();
    let deadline = env.monotonic() + READY_TIMEOUT;
    let mut progress = Progress::new(&env);
    loop {
        let reason = match ready_status(dir).await {
            Ok(status) => return Ok(status),
            Err(error) => error_chain(&error),
        };
        if let Some(unit) = Unit::read().filter(Unit::has_failed) {
            bail!(
                "this host has joined, but {KACTOR_UNIT} fails to start; see `journalctl -u kactor`\n{}",
                unit.last_log_lines().trim_end()
            );
        }
        ensure!(
            env.monotonic() < deadline,
            "this host has joined, but is not ready after {} s: {reason}; {KACTOR_UNIT} keeps trying",
            READY_TIMEOUT.as_secs()
        );
        progress.show(&format!("waiting for {KACTOR_UNIT}: {reason}"));
        env.sleep(POLL_INTERVAL).await;
    }
}

/// The error says why the host is not ready.
async fn ready_status(dir: &DataDir) -> anyhow::Result<HostStatus> {
    let client = ApiClient::for_data_dir(dir)?;
    let status = client.status().await?;
    let has_started = status.is_serving && !status.is_node_starting && !status.expects_node_start();
    if !has_started || !is_node_ready(&client, &status).await? {
        bail!("{}", status.summary.as_deref().unwrap_or("the host is starting"));
    }
    Ok(status)
}

async fn is_node_ready(client: &ApiClient, status: &HostStatus) -> anyhow::Result<bool> {
    // A command on a worker cannot read the API, but its status has the conditions of that one Node.
    if status.control().is_none() {
        return Ok(status.listed_problems().iter().all(|it| it.kind != ProblemKind::NodeCondition));
    }
    if status.host.runtime == "none" {
        return Ok(true);
    }
    let node = client.get(&format!("/api/v1/nodes/{}", status.host.node)).await?.json()?;
    let conditions = json::list(&node, "status.conditions");
    Ok(conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True"))
}
