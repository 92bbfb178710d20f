//! `kactor rotate ca`: resends `RotateCa` until all connected hosts have completed every phase of the CA rotation.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::ca_rotation::CaRotationProgress;
use kactor_client::admin_api::parse;
use kactor_model::hosts::is_kactor_host;
use kactor_objects::{json, meta};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use super::{POLL_INTERVAL, RotationClient};
use crate::progress::Progress;

/// How long to wait for hosts to load the new CAs. The timer restarts when the set of lagging hosts changes.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(40);
const RESUME_ADVICE: &str = "stopping here is safe; run the command again to complete the rotation";

pub(super) async fn run(
    data_dir: Option<&Path>,
    revoke_old: bool,
    force: bool,
) -> anyhow::Result<()> {
    if !revoke_old && !force {
        require_only_hosts(data_dir).await?;
    }
    let progress = advance(data_dir, revoke_old, force).await?;
    for host in progress.offline.iter().chain(progress.waiting_for.keys()) {
        println!("{} is offline or behind; it gets the new CA when it returns", escape(host));
    }
    if !revoke_old {
        println!("a new CA now issues all certificates; the old one is still trusted");
        println!(
            "replace copied kubeconfigs (`kactor kubeconfig`) and other client certificates, then run \
             `kactor rotate ca --revoke-old`"
        );
    } else if progress.has_revoked {
        println!("the old CA is revoked; its certificates and earlier join tokens are now invalid");
    } else {
        println!("there is no old CA to revoke; run `kactor rotate ca` first");
    }
    Ok(())
}

/// Only kactor hosts fetch the new CA. A kubelet would stop trusting the API, and its pods would be evicted.
async fn require_only_hosts(data_dir: Option<&Path>) -> anyhow::Result<()> {
    let client = RotationClient::connect(data_dir).await?;
    // This host's own copy, so that an election does not fail the command.
    let nodes = client.api.get("/api/v1/nodes?resourceVersion=0").await?.json()?;
    let others = json::list(&nodes, "items").iter().filter(|it| !is_kactor_host(it));
    let others: Vec<&str> = others.map(meta::name).collect();
    if let Some(first) = others.first() {
        bail!(
            "{} of the nodes, such as {first}, are not kactor hosts and would lose their connection to the API; \
             pass --force to rotate anyway, and then join them again with `kactor token kubeadm`",
            others.len()
        );
    }
    Ok(())
}

async fn advance(
    data_dir: Option<&Path>,
    revoke_old: bool,
    force: bool,
) -> anyhow::Result<CaRotationProgress> {
    let env = Env::host();
    let (mut display, mut behind, mut since) =
        (Progress::new(&env), String::new(), env.monotonic());
    // A rotation waits for the hosts at up to three points, and `force` can skip each wait after a timeout. Even
    // `force` needs a quorum of control hosts to load the new CAs.
    let mut n_forced_left: u32 = if force { 3 } else { 0 };
    loop {
        let is_overdue = env.monotonic() >= since + HOSTS_TIMEOUT;
        let request_was_forced = is_overdue && n_forced_left > 0;
        n_forced_left -= u32::from(request_was_forced);
        let request = ClusterRequest::RotateCa { revoke_old, force: request_was_forced };
        // Connect again each time, because the rotation replaces the admin kubeconfig.
        let response = RotationClient::connect(data_dir).await?.post(&request).await;
        let progress: CaRotationProgress = parse(&response.context(RESUME_ADVICE)?.json()?)?;
        if progress.is_done {
            return Ok(progress);
        }
        let names: Vec<&str> = progress.waiting_for.keys().map(String::as_str).collect();
        let names = names.join(", ");
        if is_overdue && !request_was_forced && names == behind && !names.is_empty() {
            let reasons: String = progress
                .waiting_for
                .iter()
                .map(|(host, reason)| format!("\n  {}: {}", escape(host), escape(reason)))
                .collect();
            bail!(
                "some hosts failed to load the new CA; {RESUME_ADVICE}, or pass --force to \
                 treat them as offline:{reasons}"
            );
        }
        if is_overdue || names != behind {
            (behind, since) = (names, env.monotonic());
        }
        let awaited = if behind.is_empty() { "the cluster" } else { behind.as_str() };
        display.show(&format!("waiting for {}", escape(awaited)));
        env.sleep(POLL_INTERVAL).await;
    }
}
