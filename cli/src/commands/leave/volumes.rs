//! Names the local PVs whose data would stay behind on a host that leaves, and moves them on request.

use anyhow::{Context, ensure};
use kactor_client::ApiClient;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::VolumeTransfer;
use kactor_objects::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;
use kactor_volume_model::report::{CopyState, HostSummary, ReportRequest, SUMMARY_ANNOTATION};
use kactor_volume_ops::evidence::HostAnswer;

use crate::commands::volume::holdings;
use crate::commands::volume::move_claim::{Mover, is_ephemeral};

/// Prints what happens to the host's volumes, and returns those that will be moved to `target`.
pub(super) async fn announce(
    env: &Env,
    client: &ApiClient,
    host: &str,
    target: Option<&str>,
) -> anyhow::Result<Vec<Value>> {
    print!("{}", describe_orphans(client, host).await?);
    let (movable, others) = partition(client, list(client, host).await?).await?;
    let Some(target) = target else {
        print!("{}", describe(host, &[movable.as_slice(), others.as_slice()].concat()));
        if !movable.is_empty() {
            println!(
                "to keep the claims' data in the cluster, pass --move-volumes-to with another host"
            );
        }
        return Ok(Vec::new());
    };
    ensure!(target != host, "--move-volumes-to must name a host that stays");
    let mover = Mover { env, client, force: false, is_text: true };
    mover.check(&movable, target).await?;
    if !movable.is_empty() {
        println!("these volumes will be moved to {target}; their pods are stopped meanwhile:");
        movable.iter().for_each(|it| print!("{}", describe_volume(it)));
    }
    print!("{}", describe(host, &others));
    Ok(movable)
}

/// Names the directories that no PV refers to. Returns an empty string if there are none.
async fn describe_orphans(client: &ApiClient, host: &str) -> anyhow::Result<String> {
    let node = client.get(&format!("/api/v1/nodes/{host}")).await?.json().unwrap_or_default();
    let Some(summary) = HostSummary::parse(meta::annotation(&node, SUMMARY_ANNOTATION)) else {
        return Ok(String::new());
    };
    let mut lines = String::new();
    if let HostAnswer::Report(report) = holdings::ask(client, host, ReportRequest::default()).await
    {
        for it in report
            .copies
            .iter()
            .filter(|it| matches!(it.state, CopyState::Orphan | CopyState::Retained))
        {
            let claim = it.claim.as_ref().map_or_else(|| "unknown".to_owned(), ToString::to_string);
            lines +=
                &format!("  - {} (PVC {}) in {}\n", it.id(host), escape(&claim), escape(&it.path));
        }
    } else if summary.orphans > 0 {
        lines = format!("  - {} directories, when it last reported\n", summary.orphans);
    }
    if lines.is_empty() {
        return Ok(lines);
    }
    Ok(format!(
        "{host} holds data that no PV refers to, which is not moved and may be the only copy; to keep it, first give \
         it to a PVC with `kactor volume use PVC ID`:\n{lines}"
    ))
}

/// Cordons the host, so that it gets no new volumes, and moves its volumes. The host stays a member if that fails.
pub(super) async fn move_away(
    env: &Env,
    client: &ApiClient,
    host: &str,
    volumes: &[Value],
    target: &str,
) -> anyhow::Result<()> {
    let cordon = json!({ "spec": { "unschedulable": true } });
    let cordoned = client.merge_patch(&format!("/api/v1/nodes/{host}"), &cordon).await?;
    if cordoned.code != 404 {
        cordoned.json().context("failed to cordon the node")?;
    }
    let mover = Mover { env, client, force: false, is_text: true };
    let result = async {
        mover.move_all(volumes, target).await?;
        // A claim may have been provisioned between the confirmation and the cordon.
        let late = partition(client, list(client, host).await?).await?.0;
        mover.move_all(&late, target).await
    };
    result.await.with_context(|| format!("{host} has not left, and remains cordoned"))
}

/// Splits the volumes into those that can be moved, and those without a claim that outlives its pod.
async fn partition(
    client: &ApiClient,
    volumes: Vec<Value>,
) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let (mut movable, mut others) = (Vec::new(), Vec::new());
    for volume in volumes {
        let mut is_movable = json::text(&volume, "status.phase") == "Bound"
            && VolumeTransfer::of(&volume).is_none_or(|it| it.is_move());
        if is_movable {
            let namespace = json::text(&volume, "spec.claimRef.namespace");
            let name = json::text(&volume, "spec.claimRef.name");
            let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
            let claim = client.get(&path).await?;
            is_movable = claim.code != 404 && !is_ephemeral(&claim.json()?);
        }
        if is_movable { movable.push(volume) } else { others.push(volume) }
    }
    Ok((movable, others))
}

async fn list(client: &ApiClient, host: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/api/v1/persistentvolumes?labelSelector={LOCAL_PV_NODE_LABEL}%3D{host}");
    let volumes = client.get(&path).await?.json().context("failed to list the host's volumes")?;
    Ok(json::list(&volumes, "items").to_vec())
}

/// Returns an empty string if there are no volumes.
fn describe(host: &str, volumes: &[Value]) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    format!(
        "{host} holds the data of these volumes, which is not moved; they stay assigned to that name, and their \
         pods will wait until the host joins again, the data is restored or the PVCs are recreated:\n{}",
        volumes.iter().map(describe_volume).collect::<String>()
    )
}

fn describe_volume(volume: &Value) -> String {
    let field = |path| json::text(volume, path);
    let (namespace, claim) = (field("spec.claimRef.namespace"), field("spec.claimRef.name"));
    let claim =
        if claim.is_empty() { "no PVC".to_owned() } else { format!("PVC {namespace}/{claim}") };
    format!("  - {} ({claim}) in {}\n", meta::name(volume), field("spec.local.path"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_each_volume_with_its_claim_and_directory() {
        assert_eq!(describe("b", &[]), "");
        let volume = json!({
            "metadata": { "name": "pvc-1" },
            "spec": { "claimRef": { "namespace": "shop", "name": "db" }, "local": { "path": "/v/pvc-1" } },
        });
        let text = describe("b", &[volume]);
        assert!(text.ends_with(":\n  - pvc-1 (PVC shop/db) in /v/pvc-1\n"), "{text}");
    }
}
