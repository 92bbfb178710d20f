//! Marks a restored cluster as a trial (see `kactor_snapshots::trial`).

use anyhow::Context;
use kactor_api::Api;
use kactor_json::json;
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::TRIAL_ANNOTATION;
use kactor_model::{json, meta};

use super::{client, core};

/// Can be repeated. Call it before any node has a session.
pub(super) async fn begin(api: &Api, reason: &str) -> anyhow::Result<()> {
    let patch = json!({ "metadata": { "annotations": { TRIAL_ANNOTATION: reason } } });
    let marked =
        client(api).merge_patch_at_startup(core("namespaces").named("kube-system"), patch).await;
    marked.context("failed to mark the cluster as a trial")?;
    update_nodes(api).await
}

/// Gives the hosts' Nodes the cluster's mark, or takes it away. Any later write of a Node would do that too.
pub(super) async fn update_nodes(api: &Api) -> anyhow::Result<()> {
    let (client, reason) = (client(api), kactor_api::trial_reason(api.store()));
    let nodes = client.list(core("nodes"), String::new()).await?;
    for node in json::list(&nodes, "items").iter().filter(|it| is_kactor_host(it)) {
        if meta::annotation(node, TRIAL_ANNOTATION) != reason.as_deref() {
            let patch =
                json!({ "metadata": { "annotations": { TRIAL_ANNOTATION: reason.as_deref() } } });
            let marked =
                client.merge_patch_at_startup(core("nodes").named(meta::name(node)), patch).await;
            marked.context("failed to tell a node whether the cluster is a trial")?;
        }
    }
    Ok(())
}
