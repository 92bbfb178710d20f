//! `kactor volume restore PVC --host NAME`: takes all claims of the PVC's pods to another host.

use anyhow::Context;
use kactor_json::Value;
use kactor_model::json;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;
use kactor_volume_model::records::claim_of;
use kactor_volume_ops::plan::{self, GroupPlan, NoCommonInstant, PlannedVolume, Stamp};

use super::backup_hosts::BackupHosts;
use super::holdings::Holdings;
use super::orders::{OrderedVolume, Orders};
use crate::flags::ConnectArgs;

/// Without a namespace, those of all.
pub(super) async fn list_pods(
    hosts: &BackupHosts,
    namespace: Option<&str>,
) -> anyhow::Result<Vec<Value>> {
    let scope = namespace.map(|it| format!("/namespaces/{it}")).unwrap_or_default();
    let pods = hosts.client.get(&format!("/api/v1{scope}/pods")).await?.json()?;
    Ok(json::list(&pods, "items").to_vec())
}

/// Checks the plans of a group, and prints what they do.
pub(super) async fn announce(orders: &Orders<'_>, group: &GroupPlan) -> anyhow::Result<()> {
    for PlannedVolume { volume, evidence, plan, .. } in &group.volumes {
        orders.announce(evidence, volume, plan, &group.volumes).await?;
    }
    group.notes.iter().for_each(|it| eprintln!("warning: {}", escape(it)));
    Ok(())
}

/// `named` is the volume that the user has asked for.
pub(super) async fn order(
    orders: &Orders<'_>,
    connect: &ConnectArgs,
    holdings: &Holdings,
    named: PlannedVolume,
    host: &str,
) -> anyhow::Result<Vec<OrderedVolume>> {
    let (hosts, claim) = (orders.hosts, claim_of(&named.volume));
    let (pods, stamp) = (list_pods(hosts, Some(&claim.namespace)).await?, Stamp::new(&hosts.env));
    let mut members = vec![named.clone()];
    for volume in plan::companions(&named, &holdings.volumes, &pods) {
        let other = claim_of(volume);
        let listing = hosts.list(host, &other).await;
        let listing = listing.with_context(|| format!("failed to list the backups of {other}"))?;
        let evidence = holdings.evidence.clone().with_backups(listing);
        let chosen = plan::choose_backup(&evidence, Some(volume), None);
        match chosen.and_then(|it| plan::replace(&evidence, volume, it, host, stamp)) {
            Ok(plan) => {
                let volume = volume.clone();
                members.push(PlannedVolume { volume, evidence, plan, is_pinned: false });
            }
            Err(error) => eprintln!(
                "warning: {other} of the same pod stays behind, so that pod cannot start yet: {}",
                escape(&error_chain(&error))
            ),
        }
    }
    let group = match plan::coordinate(members, stamp) {
        Err(error) if named.is_pinned && error.is::<NoCommonInstant>() => {
            eprintln!(
                "warning: the other claims of its pod have no backup of that instant, so only {claim} is restored"
            );
            plan::coordinate(vec![named], stamp)?
        }
        result => result?,
    };
    announce(orders, &group).await?;
    orders.confirm()?;
    let mut hosts = BackupHosts::connect(connect)?;
    if group.volumes.len() > 1 {
        // An undo must return the claims of a pod to their host together.
        hosts.client = hosts.client.with_session(hosts.env.random_u64());
    }
    let (orders, mut ordered) = (Orders { hosts: &hosts, is_confirmed: true }, Vec::new());
    for PlannedVolume { volume, evidence, plan, .. } in group.volumes {
        ordered.push(orders.store_and_select(&evidence, &volume, plan).await?);
    }
    Ok(ordered)
}
