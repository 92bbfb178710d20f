//! `kactor volume list`: the local PVs from the API, with what their hosts report about sizes and the trash.

use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt;
use kactor_agent::volume_report::{TrashReport, USAGE_OPERATION, VolumeNames, VolumeUsage};
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_client::blocking::block_on;
use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_model::volume_trash::TRASH_ANNOTATION;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_runtime::env::Env;
use kactor_text::format::{error_chain, format_bytes};
use kactor_volume_model::records::BackupRecord;
use serde::Serialize;

use super::operation_path;
use crate::flags::{ConnectArgs, OutputFormat};
use crate::print::{self, table};
use crate::progress::Progress;

/// A host walks every file of a volume to measure it.
pub(super) const HOST_TIMEOUT: Duration = Duration::from_secs(300);
const CONCURRENT_HOSTS: usize = 16;
const TRASH_STATE: &str = "Trash";

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VolumeRow {
    pub volume: String,
    pub namespace: String,
    pub claim: String,
    pub host: String,
    /// The PV's phase, or `Trash`.
    state: String,
    path: String,
    capacity: Option<String>,
    used_bytes: Option<u64>,
    last_backup: Option<String>,
    deleted_at: Option<String>,
    expires_at: Option<String>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct VolumeList {
    pub volumes: Vec<VolumeRow>,
    /// One for each host that did not answer.
    pub warnings: Vec<String>,
}

pub fn run(args: &ConnectArgs) -> anyhow::Result<ExitCode> {
    let list = block_on(async {
        let client = args.client()?.with_timeout(HOST_TIMEOUT);
        let list = list_all(&client, args.remote.namespace.as_deref());
        Progress::new(&Env::host()).during("measuring volumes", list).await
    })?;
    if args.output == OutputFormat::Json {
        print::json(&kactor_json::to_value(&list)?);
        return Ok(ExitCode::SUCCESS);
    }
    let header =
        ["NAMESPACE", "CLAIM", "VOLUME", "HOST", "STATE", "CAPACITY", "USED", "LAST BACKUP"];
    let rows: Vec<Vec<String>> = list.volumes.iter().map(cells).collect();
    print!("{}", table(&header, &rows));
    for warning in &list.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(ExitCode::SUCCESS)
}

fn cells(row: &VolumeRow) -> Vec<String> {
    let state = match &row.expires_at {
        Some(time) => format!("{} until {time}", row.state),
        None => row.state.clone(),
    };
    let names = [&row.namespace, &row.claim, &row.volume, &row.host, &state].map(String::clone);
    let optional =
        [row.capacity.clone(), row.used_bytes.map(format_bytes), row.last_backup.clone()];
    let cells = names.into_iter().chain(optional.map(Option::unwrap_or_default));
    cells.map(|it| if it.is_empty() { "-".to_owned() } else { it }).collect()
}

async fn list_all(client: &ApiClient, namespace: Option<&str>) -> anyhow::Result<VolumeList> {
    let is_selected = |it: &VolumeRow| namespace.is_none_or(|namespace| it.namespace == namespace);
    let volumes = client.get("/api/v1/persistentvolumes").await?.json()?;
    let rows = json::list(&volumes, "items").iter().filter_map(row_of);
    let mut rows: Vec<VolumeRow> = rows.filter(is_selected).collect();
    let mut list = list_trash(client).await?;
    list.volumes.retain(is_selected);
    rows.sort_by(|a, b| a.host.cmp(&b.host));
    let hosts = rows.chunk_by_mut(|a, b| a.host == b.host).map(|it| measure(client, it));
    let warnings: Vec<Option<String>> =
        futures::stream::iter(hosts).buffered(CONCURRENT_HOSTS).collect().await;
    list.warnings.extend(warnings.into_iter().flatten());
    list.volumes.extend(rows);
    list.volumes.sort_by_key(|it| (it.namespace.clone(), it.claim.clone(), it.deleted_at.clone()));
    Ok(list)
}

/// Returns `None` for a PV of another provisioner.
fn row_of(volume: &Value) -> Option<VolumeRow> {
    let text = |path: &str| json::text(volume, path).to_owned();
    let path = json::opt_text(volume, "spec.local.path");
    Some(VolumeRow {
        volume: meta::name(volume).to_owned(),
        namespace: text("spec.claimRef.namespace"),
        claim: text("spec.claimRef.name"),
        host: meta::label(volume, LOCAL_PV_NODE_LABEL)?.to_owned(),
        state: if meta::is_terminating(volume) {
            "Terminating".into()
        } else {
            text("status.phase")
        },
        path: path.map_or_else(|| text("spec.hostPath.path"), str::to_owned),
        capacity: Some(text("spec.capacity.storage")),
        last_backup: BackupRecord::of(volume)
            .and_then(|it| it.last_success)
            .map(Timestamp::rfc3339),
        ..VolumeRow::default()
    })
}

/// Fills in the sizes of one host's volumes. Returns a warning if it does not answer.
async fn measure(client: &ApiClient, rows: &mut [VolumeRow]) -> Option<String> {
    let host = rows.first()?.host.clone();
    let names = VolumeNames { volumes: rows.iter().map(|it| it.volume.clone()).collect() };
    let request = async {
        let (path, body) = (operation_path(&host, USAGE_OPERATION), kactor_json::to_value(&names)?);
        parse::<VolumeUsage>(&client.post(&path, &body).await?.json()?)
    };
    match request.await {
        Ok(usage) => {
            for row in rows {
                row.used_bytes = usage.used_bytes.get(&row.volume).copied();
            }
            None
        }
        Err(error) => {
            Some(format!("failed to measure the volumes of {host}: {}", error_chain(&error)))
        }
    }
}

/// Asks every host whose Node says that its trash has entries.
pub(super) async fn list_trash(client: &ApiClient) -> anyhow::Result<VolumeList> {
    let nodes = client.get("/api/v1/nodes").await?.json()?;
    let hosts = json::list(&nodes, "items")
        .iter()
        .filter(|it| is_kactor_host(it) && meta::annotation(it, TRASH_ANNOTATION).is_some())
        .map(|it| async move { (meta::name(it), trash_of(client, meta::name(it)).await) });
    let reports: Vec<_> = futures::stream::iter(hosts).buffered(CONCURRENT_HOSTS).collect().await;
    let mut list = VolumeList::default();
    for (host, report) in reports {
        match report {
            Ok(rows) => list.volumes.extend(rows),
            Err(error) => list
                .warnings
                .push(format!("failed to list the trash of {host}: {}", error_chain(&error))),
        }
    }
    Ok(list)
}

async fn trash_of(client: &ApiClient, host: &str) -> anyhow::Result<Vec<VolumeRow>> {
    let report: TrashReport = parse(&client.get(&operation_path(host, "")).await?.json()?)?;
    let rows = report.trash.into_iter().map(|it| VolumeRow {
        volume: it.volume,
        namespace: it.namespace,
        claim: it.claim,
        host: host.to_owned(),
        state: TRASH_STATE.to_owned(),
        path: it.path,
        used_bytes: it.used_bytes,
        deleted_at: Some(Timestamp(it.deleted_at_ms).rfc3339()),
        expires_at: Some(Timestamp(it.expires_at_ms).rfc3339()),
        ..VolumeRow::default()
    });
    Ok(rows.collect())
}
