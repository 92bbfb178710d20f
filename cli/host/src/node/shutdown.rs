//! Graceful node shutdown: how kactor distinguishes a host shutdown from a stop of kactor alone.
//!
//! The kubelet delays a shutdown with a logind inhibitor lock over D-Bus. kactor relies on unit ordering instead:
//! systemd waits for kactor to stop before it stops the container runtimes, network and file systems. A shutdown and an
//! upgrade both send SIGTERM, so pods are terminated only if `systemctl is-system-running` prints "stopping".

use std::time::Duration;

use kactor_agent::shutdown::{ShutdownEffect, ShutdownPeriods, UnfinishedShutdown, terminate_pods};
use kactor_agent::start::AGENT;
use kactor_runtime::ActorSystem;
use kactor_runtime::env::{Env, ProcessSpec};

/// How long systemd may take to respond.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long kactor itself may take to stop after its pods: the `TimeoutStopSec` of its unit.
const OWN_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the pods' last writes may take to reach their disks and servers.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// Called after a stop signal. Terminates the node's pods if the host is shutting down, and returns whether it is.
pub async fn terminate_pods_on_host_shutdown(
    system: &ActorSystem,
    periods: Option<ShutdownPeriods>,
    print_line: fn(&str),
) -> bool {
    let Some(periods) = periods else { return false };
    match is_host_stopping(system.env()).await {
        Ok(true) => {}
        Ok(false) => return false,
        // Many hosts have no systemd, and nobody has asked for it.
        Err(error) if periods == ShutdownPeriods::Default => {
            tracing::debug!(error, "cannot determine whether the host is shutting down");
            return false;
        }
        Err(error) => {
            kactor_logging::print_error(&format!(
                "--shutdown-grace-period: cannot determine whether the host is shutting down, so \
                     pods keep running: {error}"
            ));
            return false;
        }
    }
    if let Err(error) =
        extend_stop_timeout(periods.max_duration() + SYNC_TIMEOUT + OWN_STOP_TIMEOUT)
    {
        kactor_logging::print_error(&format!(
            "failed to extend systemd's stop timeout, so it may kill kactor after TimeoutStopSec: \
                 {error}"
        ));
    }
    let effect = periods.effect();
    let schedule = match &periods {
        ShutdownPeriods::Default => "stopping pods until the next boot".to_owned(),
        ShutdownPeriods::Split { regular, critical } => format!(
            "pods have {} s to terminate, then critical pods have {} s",
            regular.as_secs(),
            critical.as_secs()
        ),
        ShutdownPeriods::ByPriority(groups) => format!(
            "pods have {} s to terminate, in the order of their priority",
            groups.values().sum::<Duration>().as_secs()
        ),
    };
    print_line(&format!("the host is shutting down: {schedule}"));
    let UnfinishedShutdown { pods, has_unreported_status } =
        terminate_pods(system, AGENT, periods).await;
    if !pods.is_empty() {
        kactor_logging::print_error(&format!(
            "pods still running after their grace period: {}",
            pods.join(", ")
        ));
    } else if has_unreported_status && effect == ShutdownEffect::Fail {
        kactor_logging::print_error(
            "failed to report all terminated pods to the API; those pods will restart with this node",
        );
    }
    if effect == ShutdownEffect::StopUntilBoot {
        sync_file_systems(system.env()).await;
    }
    true
}

/// The pods' volumes stay mounted, and systemd may unmount a network disk only after the network is down. It is a
/// process of its own, because a dead server blocks the system call.
async fn sync_file_systems(env: &Env) {
    let command =
        ProcessSpec { program: "sync".into(), args: Vec::new(), env: Vec::new(), dir: None };
    let error = tokio::select! {
        biased;
        output = env.processes.run(&command, Vec::new(), 1024) => output.err().map(|it| it.to_string()),
        () = env.sleep(SYNC_TIMEOUT) => Some("`sync` did not finish in time".to_owned()),
    };
    if let Some(error) = error {
        kactor_logging::print_error(&format!("failed to flush the pods' last writes: {error}"));
    }
}

async fn is_host_stopping(env: &Env) -> Result<bool, String> {
    let args = vec!["is-system-running".to_owned()];
    let command = ProcessSpec { program: "systemctl".into(), args, env: Vec::new(), dir: None };
    let output = tokio::select! {
        biased;
        output = env.processes.run(&command, Vec::new(), 1024) => output.map_err(|it| it.to_string())?,
        () = env.sleep(SYSTEMD_TIMEOUT) => return Err("systemctl did not respond".to_owned()),
    };
    // Ignore the exit code, which is 0 only for "running".
    parse_system_state(&String::from_utf8_lossy(&output.stdout))
}

fn parse_system_state(output: &str) -> Result<bool, String> {
    match output.trim() {
        "stopping" => Ok(true),
        "initializing" | "starting" | "running" | "degraded" | "maintenance" => Ok(false),
        other => Err(format!("`systemctl is-system-running` returned {other:?}")),
    }
}

/// Extends the unit's stop timeout (sd_notify(3)), so that the configured one can stay short for upgrades. Does nothing
/// outside a systemd unit.
fn extend_stop_timeout(time: Duration) -> std::io::Result<()> {
    crate::systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stopping_state_terminates_pods() {
        for (output, expected) in [
            ("stopping\n", Some(true)),
            ("running\n", Some(false)),
            ("degraded\n", Some(false)),
            ("offline\n", None),
            ("", None),
        ] {
            assert_eq!(parse_system_state(output).ok(), expected, "{output:?}");
        }
    }
}
