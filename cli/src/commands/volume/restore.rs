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
use kactor_volume_ops::failover::{is_companion, is_pending, missing_companion};
use kactor_volume_ops::plan::{self, PlannedVolume, Stamp};

use super::backup_hosts::{BackupHosts, VOLUMES_PATH};
use super::failover;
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
                orders.follow(&ordered, args.connect.output).await
            }
            None => restore_lost(&orders, args).await,
        }
    })
}

async fn order_claim(
    orders: &Orders<'_>,
    source: &ClaimName,
    args: &VolumeRestoreArgs,
) -> anyhow::Result<Vec<OrderedVolume>> {
    let hosts = orders.hosts;
    let volume = match hosts.volume_of(source).await {
        Err(_) if args.to.is_some() => None,
        other => other?,
    };
    let node = hosts.choose_node(args.host.as_deref(), volume.as_ref()).await?;
    let host = meta::name(&node);
    let replaced = volume.as_ref().filter(|_| args.to.is_none());
    let holdings = Holdings::read(&hosts.client, ReportRequest::default()).await?;
    if let Some(volume) = replaced.filter(|it| host_of(it) != host) {
        let old_host = host_of(volume);
        ensure!(
            args.host.is_some(),
            "{old_host} is down; name the host that takes over with --host"
        );
        let is_up = hosts.ready_nodes().await?.iter().any(|it| meta::name(it) == old_host);
        ensure!(
            !is_up || holdings.evidence.has_failed_disk(volume),
            "the volume's host {old_host} is up; use --to, or `kactor volume move` first"
        );
    }
    let listing = hosts.list(host, source).await?;
    let repository = listing.repository.clone();
    let evidence = holdings.evidence.clone().with_backups(listing);
    if evidence.backups.is_empty() {
        let recorded =
            volume.as_ref().filter(|it| evidence.last_successes.contains_key(meta::name(it)));
        let advice = recorded.map(|it| format!("; {}", plan::explain_no_copy(&evidence, it, host)));
        bail!("{repository} has no backups{}", advice.unwrap_or_default());
    }
    // With --to, the backups of an earlier PVC will do if this one has none.
    let owner =
        volume.as_ref().filter(|it| replaced.is_some() || !evidence.own_backups(it).is_empty());
    let chosen = plan::choose_backup(&evidence, owner, args.backup.as_deref());
    let chosen = chosen.with_context(|| format!("cannot restore {source}"))?;
    if let Some(volume) = replaced {
        if host_of(volume) == host {
            return Ok(vec![orders.replace(&evidence, volume, chosen, host).await?]);
        }
        let plan = plan::replace(&evidence, volume, chosen, host, Stamp::new(&hosts.env))?;
        let is_pinned = args.backup.is_some();
        let named = PlannedVolume { volume: volume.clone(), evidence, plan, is_pinned };
        return failover::order(orders, &args.connect, &holdings, named, host).await;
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
    Ok(vec![orders.create(&evidence, (source, &chosen), &name, &node).await?])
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
    let is_under_way = |order: RestoreOrder| {
        !order.only_if_missing
            && is_up(&order.host)
            && missing_companion(&order, &volumes).is_none()
    };
    for volume in &volumes {
        let (claim, survey) = (claim_of(volume), SurveyRecord::of(volume));
        let is_unused = json::text(volume, "status.phase") != "Bound"
            || meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
        if (is_unused && survey.is_none())
            || namespace.is_some_and(|it| *it != claim.namespace)
            || RestoreOrder::of(volume).is_some_and(is_under_way)
        {
            continue;
        }
        let old_host =
            survey.as_ref().map_or(host_of(volume), |it| it.destination(host_of(volume)));
        let has_failed_disk = old_host == host_of(volume) && evidence.has_failed_disk(volume);
        let is_home_up = is_up(old_host)
            && !has_failed_disk
            && !is_readiness_stale(&evidence, old_host, survey.is_some());
        let Some(host) = is_home_up.then_some(old_host).or(args.host.as_deref()) else {
            let state = if has_failed_disk { "has a failed disk" } else { "is down" };
            eprintln!(
                "skipping {claim}: {old_host} {state}; name the host that takes over with --host"
            );
            is_refused = true;
            continue;
        };
        let decision = with_backups(hosts, &evidence, volume, host).await.and_then(|it| {
            Ok((plan::restore_lost(&it, volume, host, Stamp::new(&hosts.env))?, it))
        });
        match decision {
            Ok((None, _)) => ordered.push((volume.clone(), None)),
            Ok((Some(plan), evidence)) => {
                let volume = volume.clone();
                planned.push(PlannedVolume { volume, evidence, plan, is_pinned: false });
            }
            Err(error) => {
                eprintln!("skipping {claim}: {}", error_chain(&error));
                // A host of 0.2 cannot say that its own volume is intact.
                is_refused |= survey.is_some() || host != old_host || !evidence.runs_0_2(host);
            }
        }
    }
    let n_planned = planned.len();
    let planned = announce_groups(orders, planned, namespace.map(String::as_str)).await?;
    is_refused |= planned.len() < n_planned;
    ensure!(!planned.is_empty() || !ordered.is_empty(), "there is no volume to restore");
    if planned.iter().any(|it| SurveyRecord::of(&it.volume).is_some()) {
        for host in evidence.missing_hosts() {
            eprintln!("warning: going on without {host}, which may have newer data");
        }
    }
    if !planned.is_empty() {
        orders.confirm()?;
    }
    for PlannedVolume { volume, plan, .. } in planned {
        ordered.push(orders.store(&volume, plan).await?);
    }
    let code = orders.follow(&ordered, args.connect.output).await?;
    Ok(if is_refused { ExitCode::FAILURE } else { code })
}

/// Returns the volumes that can be restored. If one claim of a pod is refused, all are.
async fn announce_groups(
    orders: &Orders<'_>,
    planned: Vec<PlannedVolume>,
    namespace: Option<&str>,
) -> anyhow::Result<Vec<PlannedVolume>> {
    let pods = match planned.len() {
        0 | 1 => Vec::new(),
        _ => failover::list_pods(orders.hosts, namespace).await?,
    };
    let mut accepted = Vec::new();
    for group in plan::group(planned, &pods) {
        let announced = async {
            let group = plan::coordinate(group, Stamp::new(&orders.hosts.env))?;
            failover::announce(orders, &group).await.map(|()| group.volumes)
        };
        match announced.await {
            Ok(volumes) => accepted.extend(volumes),
            Err(error) => eprintln!("kactor: {}", error_chain(&error)),
        }
    }
    Ok(accepted)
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

/// A failover is canceled for all claims of the pod.
async fn cancel(orders: &Orders<'_>, claim: &ClaimName) -> anyhow::Result<ExitCode> {
    let order = orders.hosts.volume_of(claim).await?.as_ref().and_then(RestoreOrder::of);
    cancel_claim(orders, claim).await?;
    let Some(order) = order.filter(|it| it.failover.is_some()) else {
        return Ok(ExitCode::SUCCESS);
    };
    let volumes = orders.hosts.client.get(VOLUMES_PATH).await?.json()?;
    for volume in json::list(&volumes, "items").iter().filter(|it| is_companion(&order, it)) {
        if RestoreOrder::of(volume).is_some_and(|it| is_pending(volume, &it)) {
            cancel_claim(orders, &claim_of(volume)).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn cancel_claim(orders: &Orders<'_>, claim: &ClaimName) -> anyhow::Result<()> {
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
            return Ok(());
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
