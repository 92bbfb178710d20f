//! `kactor upgrade`: verifies a new binary on all hosts, then restarts them with it one at a time.
//!
//! Each host first runs the new binary without installing it (a trial run). Unless the command confirms that the host
//! is healthy, the host rolls back automatically. The command keeps no state; running it again skips the hosts that
//! already have the new binary.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use kactor_client::blocking::block_on;
use kactor_protocol::upgrade::UpgradeRequest;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;

use self::binary::NewBinary;
use self::client::{RETRY_TIMEOUT, UpgradeClient, UpgradeRequestError};
use self::rollout::{Rollout, TargetHost, unavailable};
use self::signature::ReleaseKey;
use crate::flags::upgrade::UpgradeArgs;
use crate::progress::Progress;

mod binary;
mod client;
mod plan;
mod rollout;
mod signature;

const NOTHING_CHANGED: &str = "no host was restarted";

type Target<'a> = (TargetHost, &'a NewBinary);

pub fn run(args: &UpgradeArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.min_ready < args.timeout, "--min-ready must be less than --timeout");
    let key = args.public_key.as_deref().map(ReleaseKey::read).transpose()?;
    let mut binaries: Vec<NewBinary> = Vec::new();
    for path in &args.files {
        let binary = NewBinary::read(path, &args.sha256, key.as_ref())?;
        let architecture = binary.architecture;
        let is_duplicate = binaries.iter().any(|it| it.architecture == architecture);
        ensure!(!is_duplicate, "several files are for {architecture}; pass only one");
        binaries.push(binary);
    }
    let client = UpgradeClient::new(args.remote.client(args.data_dir.as_deref())?);
    let rollout = Rollout {
        id: client.env.random_u64(),
        client,
        timeout_seconds: args.timeout,
        min_ready: Duration::from_secs(args.min_ready.into()),
    };
    block_on(async {
        let targets = select_hosts(&rollout, args, &binaries).await.context(NOTHING_CHANGED)?;
        let result = upgrade(&rollout, &targets, args.dry_run).await;
        for (host, _) in targets.iter().filter(|_| result.is_err() || args.dry_run) {
            // A host that misses this request deletes the staged binary at its next start.
            let discard = UpgradeRequest::Discard { id: rollout.id };
            let _ = rollout.client.send_once(&host.name, &discard).await;
        }
        result.map(|()| ExitCode::SUCCESS)
    })
}

fn report(host: &str, text: &str) {
    println!("{}", escape(&format!("{host}: {text}")));
}

/// Returns the hosts that need the new binary, in the order of their restarts.
async fn select_hosts<'a>(
    rollout: &Rollout,
    args: &UpgradeArgs,
    binaries: &'a [NewBinary],
) -> anyhow::Result<Vec<Target<'a>>> {
    let client = &rollout.client;
    let cluster = client.retry(RETRY_TIMEOUT, async || client.cluster().await).await?;
    let mut targets = Vec::new();
    for name in plan::host_order(&cluster, &args.host)? {
        let status = client.retry(RETRY_TIMEOUT, async || client.host_status(&name).await).await?;
        if !status.is_enabled {
            report(&name, "skipped, because it runs with --no-remote-upgrade; upgrade it manually");
            continue;
        }
        let mut timeout = RETRY_TIMEOUT;
        if status.is_on_trial {
            report(&name, "waiting for the trial of an earlier `kactor upgrade` to end");
            timeout += rollout.timeout();
        }
        let ready_host = async || {
            let status = client.host_status(&name).await?;
            let on_trial =
                status.is_on_trial.then_some("its trial run for another upgrade has not finished");
            if let Some(reason) = on_trial.or(status.unready_reason.as_deref()) {
                return Err(unavailable(&name, reason));
            }
            let is_ready =
                client.is_node_ready(&name).await.map_err(UpgradeRequestError::Unavailable)?;
            Ok(TargetHost { name: name.clone(), status, was_node_ready: is_ready })
        };
        let host = client.retry(timeout, ready_host).await?;
        let architecture = &host.status.architecture;
        let binary = binaries.iter().find(|it| it.architecture == *architecture).with_context(|| {
            format!("host {name} needs a binary for {architecture}; pass one, or select other hosts with --host")
        })?;
        if binary.sha256 == host.status.sha256 {
            report(&name, "already runs this binary");
            continue;
        }
        // Check this before the binary is sent, because a host runs it to verify it.
        if let Some(version) = binary.signed_version.filter(|_| !args.allow_downgrade) {
            let member = cluster.hosts.iter().find(|it| it.name == name);
            version.check_not_older(&name, member.map_or("", |it| it.version.as_str()))?;
        }
        client.retry(RETRY_TIMEOUT, async || rollout.check_quorum(&name).await).await?;
        if plan::voters(&cluster).len() < 3 && plan::voters(&cluster).contains(&name.as_str()) {
            report(
                &name,
                "the cluster has fewer than three voters, so the API pauses while it restarts",
            );
        }
        targets.push((host, binary));
    }
    Ok(targets)
}

async fn upgrade(rollout: &Rollout, targets: &[Target<'_>], dry_run: bool) -> anyhow::Result<()> {
    for (host, binary) in targets {
        let message = format!("sending the binary to {}", host.name);
        let staging = rollout.stage(&host.name, binary);
        let info = Progress::new(&rollout.client.env).during(&message, staging).await;
        let info = info.context(NOTHING_CHANGED)?;
        report(
            &host.name,
            &format!("verified kactor {} for {}", info.version, binary.architecture),
        );
    }
    if dry_run {
        println!("dry run: {} host(s) can be upgraded; {NOTHING_CHANGED}", targets.len());
        return Ok(());
    }
    for (index, (host, binary)) in targets.iter().enumerate() {
        report(&host.name, "restarting with the new binary");
        if let Err(error) = rollout.switch(host, &binary.sha256).await {
            eprintln!("{}", error_chain(&error));
            return Err(roll_back(rollout, &targets[..=index]).await);
        }
        report(&host.name, "upgraded");
    }
    println!("upgraded {} host(s)", targets.len());
    Ok(())
}

/// Rolls back the hosts in reverse order. Returns an error that describes the result.
async fn roll_back(rollout: &Rollout, attempted: &[Target<'_>]) -> anyhow::Error {
    let mut failed = Vec::new();
    for (host, _) in attempted.iter().rev() {
        match rollout.roll_back(host).await {
            Ok(true) => report(&host.name, "rolled back"),
            Ok(false) => report(&host.name, "runs its old binary"),
            Err(error) => {
                eprintln!("failed to roll back {}: {}", escape(&host.name), error_chain(&error));
                failed.push(host.name.as_str());
            }
        }
    }
    if failed.is_empty() {
        return anyhow!(
            "the upgrade failed; all hosts run the binary that they ran before the upgrade"
        );
    }
    let failed = failed.join(", ");
    anyhow!(
        "the upgrade failed, and these hosts may still run the new binary: {failed}; see `kactor status`"
    )
}
