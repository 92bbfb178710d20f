//! `kactor up` on a control host: starts the host, installs the admin kubeconfig, and waits for a reason to stop.

use std::process::ExitCode;

use kactor_data_dir::DataDir;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_host::config::HostConfig;
use kactor_host::control::ControlHost;
use kactor_host::network::{pod_encryption, pod_network};
use kactor_host::node::shutdown::terminate_pods_on_host_shutdown;
use kactor_host::upgrade::upgrade_actor::UpgradeActor;
use kactor_host::{local_api, systemd};
use kactor_json::Value;
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;

use super::report::{StartupReporter, print_line, print_stopping};
use super::{DRAIN_TIMEOUT, ExitAction, admin_renewal};
use crate::commands::doctor;
use crate::flags::UpArgs;
use crate::kubeconfig_file::{self, MergeOutcome};
use crate::signals::StopSignals;

pub(super) async fn serve(
    env: &Env,
    config: &HostConfig,
    args: &UpArgs,
) -> anyhow::Result<ExitAction> {
    // Install the handlers first, so that a signal during startup also stops the host cleanly.
    let mut signals = StopSignals::install()?;
    let reporter = StartupReporter { env, started_at: env.monotonic() };
    print_line(&format!(
        "kactor {}: node {} on {}",
        env!("CARGO_PKG_VERSION"),
        config.node_name,
        config.listen
    ));
    args.config_files.iter().for_each(|it| reporter.line("config", &it.display().to_string()));
    reporter.line("data", &config.dir.root().display().to_string());
    if !config.dir.store().exists() && !config.dir.cluster_name_file().exists() {
        reporter.line("cluster", "creating a new cluster, because the data directory holds none");
    }
    let host = ControlHost::start(env, config).await?;
    let address = host.listener.address();
    let _local_api = local_api::serve(env, args.local_api_port, address)?;
    reporter.line("API", &format!("https://{address} ({})", reporter.elapsed()));
    if args.api_only || !args.controllers.is_empty() {
        let selected = if args.controllers.is_empty() {
            "none".to_owned()
        } else {
            args.controllers.join(",")
        };
        let scheduler = if args.api_only { "; no scheduler" } else { "" };
        reporter.line("note", &format!("controllers: {selected}{scheduler}"));
    }
    let runs_containers = !matches!(config.runtime, RuntimeKind::Hollow | RuntimeKind::None);
    if runs_containers && doctor::lacks_cgroups() {
        reporter.line("note", doctor::NO_LIMITS);
    }
    if address.ip().is_loopback() && runs_containers {
        reporter.line(
            "note",
            &format!(
                "pods cannot reach the API, which listens only on {}; omit --listen, or set it to a \
                     non-loopback address of this host",
                address.ip()
            ),
        );
    }
    if let Some(kubelet) = &host.kubelet {
        reporter.line("kubelet", &format!("https://{}", kubelet.address()));
    }
    let admin_kubeconfig = host.kubeconfig_issuer.issue()?;
    let merged = install_kubeconfig(&config.dir, args, &admin_kubeconfig)?;
    reporter.line("kubeconfig", &describe_merge(&merged));
    if let Some(text) = pod_encryption::startup_message(env, &config.dir, config.runtime) {
        reporter.line("network", &text);
    }
    if let Some(text) = pod_network::missing_config_hint(env, &config.dir, config.runtime) {
        reporter.line("network", text);
    }
    let mut upgrade = UpgradeActor::start(&host.system, config, !args.no_remote_upgrade)?;
    let mut terminated_pods = false;
    let action = tokio::select! {
        biased;
        () = signals.recv() => {
            terminated_pods = terminate_pods_on_host_shutdown(&host.system, config.shutdown_periods(), print_line).await;
            ExitAction::Exit(ExitCode::SUCCESS)
        }
        reason = upgrade.wait() => ExitAction::Upgrade(reason),
        reason = host.role_change.wait() => {
            print_line(&reason);
            ExitAction::Restart
        }
        reason = host.rejoin.wait() => {
            kactor_logging::print_error(&reason.to_string());
            ExitAction::Restart
        }
        () = host.wait_until_entry_rejected() => {
            kactor_logging::print_error("the log entry that blocked the store was rejected; restarting to skip it");
            ExitAction::Restart
        }
        reason = host.wait_for_failure() => {
            kactor_logging::print_error(&format!("fatal error: {}", escape(&reason)));
            ExitAction::Exit(ExitCode::FAILURE)
        }
        never = admin_renewal::keep_renewed(env, &config.dir, &host.kubeconfig_issuer, &admin_kubeconfig) => match never {},
        never = systemd::report_readiness(env, &config.dir) => match never {},
        never = reporter.run(&host, config, args, &merged) => match never {},
    };
    print_stopping(terminated_pods);
    host.stop(DRAIN_TIMEOUT).await;
    Ok(action.unless_stopped(&mut signals))
}

/// Writes the admin kubeconfig to the data directory and merges it into the user's kubeconfig.
fn install_kubeconfig(
    dir: &DataDir,
    args: &UpArgs,
    admin_kubeconfig: &Value,
) -> anyhow::Result<MergeOutcome> {
    kubeconfig_file::write(&dir.kubeconfig(), admin_kubeconfig)?;
    if let Some(file) = &args.kubeconfig {
        let merged =
            kubeconfig_file::add_context(dir, std::slice::from_ref(file), admin_kubeconfig)?;
        super::kubeconfig_access::apply(dir, args, admin_kubeconfig)?;
        return Ok(merged);
    }
    if let Err(error) = super::kubeconfig_access::apply(dir, args, admin_kubeconfig) {
        kactor_logging::print_error(&format!(
            "failed to share the kubeconfig: {}",
            error_chain(&error)
        ));
    }
    let merged = kubeconfig_file::default_files()
        .and_then(|files| kubeconfig_file::add_context(dir, &files, admin_kubeconfig));
    merged.or_else(|error| {
        // Not fatal: the cluster works without the merge, and only the user can fix their kubeconfig.
        kactor_logging::print_error(&format!(
            "failed to merge the kubeconfig: {}",
            error_chain(&error)
        ));
        let context = admin_kubeconfig["current-context"].as_str().unwrap_or_default().to_owned();
        Ok(MergeOutcome { file: dir.kubeconfig(), context, is_current: true })
    })
}

fn describe_merge(merged: &MergeOutcome) -> String {
    let current = if merged.is_current { ", current" } else { ", not current" };
    format!("{} (context {}{current})", merged.file.display(), merged.context)
}
