//! `kactor up` on a worker: rejoining with a new token, and startup output.

use std::convert::Infallible;
use std::process::ExitCode;

use kactor_cluster::host::HostRole;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_host::config::HostConfig;
use kactor_host::join::{self, JoinOptions, JoinTarget};
use kactor_host::network::pod_encryption;
use kactor_host::node::shutdown::terminate_pods_on_host_shutdown;
use kactor_host::upgrade::upgrade_actor::UpgradeActor;
use kactor_host::worker::WorkerHost;
use kactor_host::{local_api, systemd};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use super::report::{POLL_INTERVAL, StartupReporter, print_line, print_stopping};
use super::{DRAIN_TIMEOUT, ExitAction, join_cluster};
use crate::flags::UpArgs;
use crate::signals::StopSignals;

/// Whether the host must join: it is not in a cluster yet, or its certificate expired while it was offline.
pub(super) fn must_join(dir: &DataDir, identity: Option<&HostIdentity>, now: Timestamp) -> bool {
    let Some(identity) = identity.filter(|it| it.joined) else { return true };
    let certificate = std::fs::read_to_string(dir.host_certificate()).unwrap_or_default();
    let is_expired =
        kactor_pki::validity(&certificate).is_none_or(|(_, not_after)| not_after <= now);
    // A control host issues its own certificate at every start.
    identity.role == HostRole::Worker && is_expired
}

/// Whether a worker was given another token than the one it joined with, which often remains in its service
/// configuration.
pub(super) fn has_new_token(
    dir: &DataDir,
    identity: Option<&HostIdentity>,
    target: &JoinTarget,
) -> bool {
    identity.is_some_and(|it| it.role == HostRole::Worker) && !target.was_used(dir)
}

/// Lets a worker use a new token to discover the control hosts, for example after a restore on another host. A failed
/// join returns `None`, because it does not stop the worker.
pub(super) async fn rejoin_with_new_token(
    env: &Env,
    dir: &DataDir,
    join_target: &JoinTarget,
    options: &JoinOptions,
) -> anyhow::Result<Option<HostIdentity>> {
    let joined = join_cluster(env, dir, join_target, options).await;
    if let Err(error) = &joined {
        log_failed_rejoin(error);
        join::remove_marker(dir)?;
    }
    Ok(joined.ok())
}

pub(super) fn log_failed_rejoin(error: &anyhow::Error) {
    tracing::warn!(error = %ErrorChain(&**error),
        "failed to join with --token; using the previously known control hosts"
    );
}

pub(super) async fn serve(
    env: &Env,
    config: &HostConfig,
    args: &UpArgs,
) -> anyhow::Result<ExitAction> {
    let mut signals = StopSignals::install()?;
    let reporter = StartupReporter { env, started_at: env.monotonic() };
    print_line(&format!(
        "kactor {}: worker {} on {}",
        env!("CARGO_PKG_VERSION"),
        config.node_name,
        config.listen
    ));
    args.config_files.iter().for_each(|it| reporter.line("config", &it.display().to_string()));
    reporter.line("data", &config.dir.root().display().to_string());
    let worker = WorkerHost::start(env, config).await?;
    let _local_api = local_api::serve(env, args.local_api_port, worker.api_proxy.address())?;
    let relayed = format!("https://{}, relayed to control hosts", worker.api_proxy.address());
    reporter.line("API", &format!("{relayed} ({})", reporter.elapsed()));
    reporter.line("kubelet", &format!("https://{}", worker.kubelet.address()));
    if let Some(text) = pod_encryption::startup_message(env, &config.dir, config.runtime) {
        reporter.line("network", &text);
    }
    if args.kubeconfig.is_some() {
        reporter.line("kubeconfig", "not written: `kactor kubeconfig` on a control host prints it");
    }
    let mut upgrade = UpgradeActor::start(&worker.system, config, !args.no_remote_upgrade)?;
    let mut terminated_pods = false;
    let action = tokio::select! {
        biased;
        () = signals.recv() => {
            terminated_pods = terminate_pods_on_host_shutdown(&worker.system, config.shutdown_periods(), print_line).await;
            ExitAction::Exit(ExitCode::SUCCESS)
        }
        reason = upgrade.wait() => ExitAction::Upgrade(reason),
        reason = worker.role_change.wait() => {
            print_line(&reason);
            ExitAction::Restart
        }
        reason = worker.wait_for_failure() => {
            kactor_logging::print_error(&format!("fatal error: {}", escape(&reason)));
            ExitAction::Exit(ExitCode::FAILURE)
        }
        never = systemd::report_readiness(env, &config.dir) => match never {},
        never = report_ready(&reporter, &worker, config) => match never {},
    };
    print_stopping(terminated_pods);
    worker.stop(DRAIN_TIMEOUT).await;
    Ok(action.unless_stopped(&mut signals))
}

async fn report_ready(
    reporter: &StartupReporter<'_>,
    worker: &WorkerHost,
    config: &HostConfig,
) -> Infallible {
    while !worker.is_ready().await {
        reporter.env.sleep(POLL_INTERVAL).await;
    }
    let connected_to =
        worker.session_host().map_or(String::new(), |it| format!(", connected to {it}"));
    let ready =
        format!("node {} is Ready{connected_to} ({})", config.node_name, reporter.elapsed());
    reporter.line("ready", &ready);
    std::future::pending().await
}
