//! What a control host does for volumes after `kactor snapshot restore` or `kactor recover`, before it starts any pod.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use kactor_api::Api;
use kactor_data_dir::DataDir;
use kactor_json::json;
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::SURVEY_ANNOTATION;
use kactor_model::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::node_calls::ClaimSelection;
use kactor_volume_model::survey::{REPLACED_NODE, RESTORED_CLUSTER};

use super::{client, core, trial};
use crate::recovery_marker::{self, RecoveryMarker};
use crate::settings::is_selected;
use crate::survey;

const RETRIES_MAX: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of the starting host.
pub struct BackupStartup<'a> {
    pub dir: &'a DataDir,
    pub node_name: &'a str,
    pub selection: ClaimSelection,
}

/// The host must not start if this fails, because its pods could get outdated data.
pub async fn prepare(api: &Api, config: &BackupStartup<'_>) -> anyhow::Result<()> {
    let Some(marker) = RecoveryMarker::read(config.dir)? else { return Ok(()) };
    let (hosts, mut n_retries) = (marker.replaced_hosts(config.node_name), 0);
    let trial_reason = match &marker.trial {
        Some(condition) => condition.check().await,
        None => None,
    };
    if let Some(reason) = &trial_reason {
        tracing::warn!(reason, "starting as a trial, without load balancer addresses and backups");
    }
    loop {
        let attempt = async {
            if let Some(reason) = &trial_reason {
                trial::begin(api, reason).await?;
            }
            hold_volumes(api, &hosts, &config.selection).await
        };
        let Err(error) = attempt.await else { break };
        if n_retries == RETRIES_MAX {
            return Err(error).context(format!(
                "failed to hold the restored cluster's volumes; to start without looking for their newest copies, \
                 delete {}",
                recovery_marker::path(config.dir).display()
            ));
        }
        n_retries += 1;
        api.env().sleep(RETRY_INTERVAL).await;
    }
    RecoveryMarker::remove(config.dir)
}

/// Holds every local PV for the leader's survey. Can be repeated. Call it before any node has a session.
pub async fn hold_volumes(
    api: &Api,
    replaced_hosts: &BTreeMap<String, String>,
    selection: &ClaimSelection,
) -> anyhow::Result<()> {
    let client = client(api);
    let claims = client.list(core("persistentvolumeclaims"), String::new()).await?;
    let selected: BTreeSet<&str> = json::list(&claims, "items")
        .iter()
        .filter(|it| is_selected(selection, it))
        .map(meta::uid)
        .collect();
    let nodes = client.list(core("nodes"), String::new()).await?;
    let has_hosts = json::list(&nodes, "items").iter().any(is_kactor_host);
    // The mark also holds for PVs that are yet to be created. One from an earlier restore no longer counts.
    for node in json::list(&nodes, "items") {
        let name = meta::name(node);
        let mark = replaced_hosts.get(name).is_some_and(|it| it != name).then_some(REPLACED_NODE);
        if meta::annotation(node, SURVEY_ANNOTATION) != mark {
            let annotations = json!({ SURVEY_ANNOTATION: mark });
            let patch = json!({ "metadata": { "annotations": annotations } });
            client.merge_patch_at_startup(core("nodes").named(name), patch).await?;
        }
    }
    // A claim that the snapshot lacks may have backups. The mark makes the provisioner ask for a check of each new PV.
    if has_hosts {
        let annotations = json!({ SURVEY_ANNOTATION: RESTORED_CLUSTER });
        let patch = json!({ "metadata": { "annotations": annotations } });
        client.merge_patch_at_startup(core("namespaces").named("kube-system"), patch).await?;
    }
    // A pending claim may have got data after the snapshot. The mark makes the provisioner create its PV on hold.
    for claim in json::list(&claims, "items") {
        if has_hosts && json::text(claim, "spec.volumeName").is_empty() {
            let resource = core("persistentvolumeclaims")
                .in_namespace(meta::namespace(claim))
                .named(meta::name(claim));
            let annotations = json!({ SURVEY_ANNOTATION: meta::uid(claim) });
            client
                .merge_patch_at_startup(
                    resource,
                    json!({ "metadata": { "annotations": annotations } }),
                )
                .await?;
        }
    }
    let volumes = client.list(core("persistentvolumes"), LOCAL_PV_NODE_LABEL.to_owned()).await?;
    for volume in json::list(&volumes, "items") {
        if survey::is_needed(volume, has_hosts) {
            let is_selected = selected.contains(json::text(volume, "spec.claimRef.uid"));
            let patch = survey::begin(volume, replaced_hosts, is_selected);
            client
                .merge_patch_at_startup(core("persistentvolumes").named(meta::name(volume)), patch)
                .await?;
        }
    }
    Ok(())
}
