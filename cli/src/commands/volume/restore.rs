//! `kactor volume restore`: restores one PVC from a backup, or all that have lost their data.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use kactor_client::blocking::block_on;
use kactor_json::Value;
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_PENDING};
use kactor_model::{json, meta};
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;
use kactor_volume_model::commands::HostCommand;
use kactor_volume_model::records::{BackupRecord, RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::ReportRequest;
use kactor_volume_model::survey::SurveyRecord;
use kactor_volume_ops::evidence::{Evidence, HostAnswer, is_ready};
use kactor_volume_ops::plan::{self, Stamp};

use super::backup_hosts::BackupHosts;
use super::holdings::{Holdings, ask};
use super::orders::{OrderedVolume, Orders, WRITE_TRIES_MAX};
use crate::flags::volume_backup::VolumeRestoreArgs;
use crate::prompt::is_interactive;

pub fn run(args: &VolumeRestoreArgs) -> anyhow::Result<ExitCode> {
    block_on(async {
        let mut hosts = BackupHosts::connect(&args.connect)?;
        if args.claim.is_none() {
            // The claims of a pod must return to their host together.
            hosts.client = hosts.client.with_session(hosts.env.random_u64());
        }
        let orders = Orders { hosts: &hosts, is_confirmed: args.yes };
        match args.claim.as_deref().map(|it| hosts.claim_name(it)) {
            Some(claim) if args.cancel => cancel(&orders, &claim).await,
            Some(claim) => {
                let ordered = order_claim(&orders, &claim, args).await?;
                orders.follow(&[ordered], args.connect.output).await
            }
            None => restore_lost(&orders, args).await,
        }
    })
}

async fn order_claim(
    orders: &Orders<'_>,
    source: &ClaimName,
    args: &VolumeRestoreArgs,
) -> anyhow::Result<OrderedVolume> {
    let hosts = orders.hosts;
    let volume = match hosts.volume_of(source).await {
        Err(_) if args.to.is_some() => None,
        other => other?,
    };
    let node = hosts.choose_node(args.host.as_deref(), volume.as_ref()).await?;
    let host = meta::name(&node);
    let replaced = volume.as_ref().filter(|_| args.to.is_none());
    if let Some(old_host) = replaced.map(host_of).filter(|it| *it != host) {
        ensure!(
            args.host.is_some(),
            "{old_host} is down; name the host that takes over with --host"
        );
        let is_up = hosts.ready_nodes().await?.iter().any(|it| meta::name(it) == old_host);
        ensure!(
            !is_up,
            "the volume's host {old_host} is up; use --to, or `kactor volume move` first"
        );
    }
    let listing = hosts.list(host, source).await?;
    ensure!(!listing.backups.is_empty(), "{} has no backups", listing.repository);
    let evidence = Holdings::read(&hosts.client, ReportRequest::default())
        .await?
        .evidence
        .with_backups(listing);
    // With --to, the backups of an earlier PVC will do if this one has none.
    let owner =
        volume.as_ref().filter(|it| replaced.is_some() || !evidence.own_backups(it).is_empty());
    let chosen = plan::choose_backup(&evidence, owner, args.backup.as_deref());
    let chosen = chosen.with_context(|| format!("cannot restore {source}"))?;
    if let Some(volume) = replaced {
        return orders.replace(&evidence, volume, chosen, host).await;
    }
    if owner.is_none()
        && args.backup.is_none()
        && let Some(other) = plan::backup_of_other_claim(&evidence, &chosen)
    {
        let other = other.to_string();
        eprintln!("warning: another PVC of this name has {}; --backup takes it", escape(&other));
    }
    let is_foreign =
        owner.is_none() && chosen.as_backup().is_some_and(|it| evidence.is_ours(it) == Some(false));
    // A script may be bringing its claims to a new cluster, so it only gets the warning.
    let must_ask =
        is_foreign && (is_interactive() || plan::is_mistaken(&evidence, source, &chosen));
    let orders = Orders { hosts, is_confirmed: args.yes || args.backup.is_some() || !must_ask };
    let name = hosts.claim_name(args.to.as_deref().unwrap_or(&source.name));
    orders.create(&evidence, (source, &chosen), &name, &node).await
}

async fn restore_lost(orders: &Orders<'_>, args: &VolumeRestoreArgs) -> anyhow::Result<ExitCode> {
    let hosts = orders.hosts;
    let Holdings { volumes, nodes, evidence } =
        Holdings::read(&hosts.client, ReportRequest::default()).await?;
    let is_up = |host: &str| nodes.iter().any(|it| meta::name(it) == host && is_ready(it));
    if let Some(host) = &args.host {
        ensure!(is_up(host), "{host} is not a ready host");
    }
    let namespace = args.connect.remote.namespace.as_ref();
    let (mut planned, mut ordered, mut is_refused) = (Vec::new(), Vec::new(), false);
    for volume in &volumes {
        let (claim, survey) = (claim_of(volume), SurveyRecord::of(volume));
        let is_unused = json::text(volume, "status.phase") != "Bound"
            || meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
        if (is_unused && survey.is_none())
            || namespace.is_some_and(|it| *it != claim.namespace)
            || RestoreOrder::of(volume).is_some_and(|it| !it.only_if_missing && is_up(&it.host))
        {
            continue;
        }
        let old_host =
            survey.as_ref().map_or(host_of(volume), |it| it.destination(host_of(volume)));
        let is_home_up =
            is_up(old_host) && !is_readiness_stale(&evidence, old_host, survey.is_some());
        let Some(host) = is_home_up.then_some(old_host).or(args.host.as_deref()) else {
            eprintln!(
                "skipping {claim}: {old_host} is down; name the host that takes over with --host"
            );
            is_refused = true;
            continue;
        };
        let decision = with_backups(hosts, &evidence, volume, host).await.and_then(|it| {
            Ok((plan::restore_lost(&it, volume, host, Stamp::new(&hosts.env))?, it))
        });
        match decision {
            Ok((None, _)) => ordered.push((volume.clone(), None)),
            Ok((Some(plan), evidence)) => match orders.announce(&evidence, volume, &plan).await {
                Ok(()) => planned.push((volume, plan)),
                Err(error) => {
                    eprintln!("kactor: {}", error_chain(&error));
                    is_refused = true;
                }
            },
            Err(error) => {
                eprintln!("skipping {claim}: {}", error_chain(&error));
                // A host of 0.2 cannot say that its own volume is intact.
                is_refused |= survey.is_some() || host != old_host || !evidence.runs_0_2(host);
            }
        }
    }
    ensure!(!planned.is_empty() || !ordered.is_empty(), "there is no volume to restore");
    if planned.iter().any(|it| SurveyRecord::of(it.0).is_some()) {
        for host in evidence.missing_hosts() {
            eprintln!("warning: going on without {host}, which may have newer data");
        }
    }
    if !planned.is_empty() {
        orders.confirm()?;
    }
    for (volume, plan) in planned {
        ordered.push(orders.store(volume, plan).await?);
    }
    let code = orders.follow(&ordered, args.connect.output).await?;
    Ok(if is_refused { ExitCode::FAILURE } else { code })
}

/// While a volume waits after a restore, its Node's Ready condition may still be the snapshot's.
fn is_readiness_stale(evidence: &Evidence, host: &str, is_waiting: bool) -> bool {
    is_waiting && matches!(evidence.hosts.get(host), Some(HostAnswer::Silent(_)))
}

async fn with_backups(
    hosts: &BackupHosts,
    evidence: &Evidence,
    volume: &Value,
    host: &str,
) -> anyhow::Result<Evidence> {
    let is_intact = evidence.directory(volume).is_some() && SurveyRecord::of(volume).is_none();
    let has_none = BackupRecord::of(volume).is_none()
        && evidence.report(host).is_some_and(|it| !it.has_backup_store);
    if is_intact || has_none {
        return Ok(evidence.clone());
    }
    let claim = claim_of(volume);
    match hosts.list(host, &claim).await {
        Ok(listing) => Ok(evidence.clone().with_backups(listing)),
        Err(error) if SurveyRecord::of(volume).is_some() => {
            let error = error_chain(&error);
            eprintln!(
                "warning: going on without the backups of {claim}, which may be newer: {}",
                escape(&error)
            );
            Ok(evidence.clone())
        }
        Err(error) => Err(error),
    }
}

async fn cancel(orders: &Orders<'_>, claim: &ClaimName) -> anyhow::Result<ExitCode> {
    let hosts = orders.hosts;
    for _ in 0..WRITE_TRIES_MAX {
        let volume =
            hosts.volume_of(claim).await?.with_context(|| format!("there is no PVC {claim}"))?;
        let host =
            RestoreOrder::of(&volume).map_or_else(|| host_of(&volume).to_owned(), |it| it.host);
        // A host that has left the cluster will never finish.
        let is_host_gone = hosts.get(&format!("/api/v1/nodes/{host}")).await?.is_none();
        let mut evidence = Evidence::default();
        if plan::may_be_outdated(&volume) {
            let answer = ask(&hosts.client, host_of(&volume), ReportRequest::default()).await;
            evidence.hosts.insert(host_of(&volume).to_owned(), answer);
        }
        let annotations = plan::cancel(&evidence, &volume, is_host_gone, Stamp::new(&hosts.env))?;
        if orders.annotate(&volume, &annotations).await? {
            // A host that is down removes its copy when it starts.
            let _ = hosts.send(&host, HostCommand::StartRestores).await;
            eprintln!(
                "canceled the restore of {claim}; it keeps the data that it has, and without any its pods wait"
            );
            return Ok(ExitCode::SUCCESS);
        }
    }
    bail!("the volume of {claim} keeps changing; try again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_host_counts_as_down_only_for_a_waiting_volume() {
        for (code, is_waiting, expected) in
            [(500, true, true), (500, false, false), (404, true, false)]
        {
            let answer = HostAnswer::of_response(code, b"");
            let evidence = Evidence::new([("a".to_owned(), answer)].into(), &[]);
            assert_eq!(is_readiness_stale(&evidence, "a", is_waiting), expected);
        }
    }
}
