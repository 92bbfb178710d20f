//! `kactor support-bundle`: writes one archive with the state and the recent log of every host.
//!
//! The command is needed most when the cluster is broken, so whatever cannot be collected is listed in `errors.txt`
//! and collection continues. It never reads Secrets, ConfigMaps, container logs or keys, and `redact` filters the rest.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use kactor_client::ApiClient;
use kactor_client::admin_api::status::{HostStatus, MemberRole};
use kactor_client::admin_api::{STATUS_PATH, parse};
use kactor_client::blocking::block_on;
use kactor_json::Value;
use kactor_local::{LocalCluster, NodeState};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_protocol::{ActorName, HostId, Timestamp};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use self::redact::{redact_text, reduce_object};
use self::redact_reports::{reduce_actors, reduce_log, reduce_status};
use crate::flags::monitoring::SupportBundleArgs;

mod hints;
mod redact;
mod redact_reports;

/// The resources that are collected, by API path.
const RESOURCES: &[(&str, &[&str])] = &[
    (
        "/api/v1",
        &[
            "nodes",
            "namespaces",
            "pods",
            "services",
            "events",
            "persistentvolumes",
            "persistentvolumeclaims",
        ],
    ),
    ("/apis/apps/v1", &["deployments", "replicasets", "statefulsets", "daemonsets"]),
    ("/apis/batch/v1", &["jobs", "cronjobs"]),
    ("/apis/policy/v1", &["poddisruptionbudgets"]),
    ("/apis/apiregistration.k8s.io/v1", &["apiservices"]),
];
/// The actors whose state is collected on each host that has them. `links` reports the peer connections.
const ACTORS: &[&str] = &["log", "links", "store", "host-certificate", "agent", "scheduler"];
/// The file names and paths of what is collected from each node's kubelet API.
const KUBELET_PAGES: &[(&str, &str)] = &[
    ("kubelet-metrics.txt", "metrics"),
    ("kubelet-stats.json", "stats/summary"),
    ("kubelet-config.json", "configz"),
];
const OBJECTS_PER_RESOURCE_MAX: usize = 20_000;
const CONCURRENT_HOSTS_MAX: usize = 8;

/// A path in the archive with its content, or with the reason why it is missing.
type BundleFile = (String, anyhow::Result<String>);

pub fn run(args: &SupportBundleArgs) -> anyhow::Result<ExitCode> {
    let client = args.remote.client(args.data_dir.as_deref())?;
    let now = Env::host().wall();
    let default_path = || format!("kactor-support-{}.tar.gz", now.rfc3339().replace(':', ""));
    let path = args.file.clone().unwrap_or_else(|| PathBuf::from(default_path()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("failed to create {}", path.display()))?;
    let result = match args.remote.local_cluster(args.data_dir.as_deref()) {
        Some(cluster) => collect_in_node(&cluster, file).map(|()| Vec::new()),
        None => {
            let mut archive = BundleArchive::new(file, now);
            block_on(collect(&client, &mut archive)).and_then(|()| archive.finish())
        }
    };
    if result.is_err() {
        let _ = std::fs::remove_file(&path); // Best-effort cleanup; the original error is returned.
    }
    let errors = result.with_context(|| format!("failed to write {}", path.display()))?;
    for error in &errors {
        eprintln!("kactor: not collected: {}", escape(error));
    }
    println!("wrote {}", path.display());
    println!(
        "It has no Secrets, keys or tokens, but it has names, addresses and events. Review it before you share it."
    );
    Ok(ExitCode::SUCCESS)
}

/// The machine does not reach the hosts of a local cluster, so a node writes the bundle. It reports the gaps itself.
fn collect_in_node(cluster: &LocalCluster, file: File) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"f=/tmp/kactor-support-$$; trap 'rm -f "$f"' EXIT; kactor support-bundle "$f" >/dev/null && cat "$f""#;
    let node = cluster.nodes().find(|it| matches!(it.state(), Ok(NodeState::On)));
    let node =
        node.context("no node is on and connected; `kactor cluster logs` prints their logs")?;
    let status = node.exec_command().args(["sh", "-c", SCRIPT]).stdout(file).status()?;
    ensure!(status.success(), "node {} has failed to collect it", node.name());
    Ok(())
}

async fn collect(client: &ApiClient, archive: &mut BundleArchive) -> anyhow::Result<()> {
    let status_json = get_status(client).await?;
    let status: HostStatus = parse(&status_json)?;
    archive.add(("status.json".to_owned(), Ok(format!("{status_json:#}"))))?;
    if status.control().is_none() {
        let reason = "a worker collects only its own state; run the command on a control host";
        archive.errors.push(format!("other hosts and API objects: {reason}"));
        let files = inspect_host(client, &status.host.node).await;
        return files.into_iter().try_for_each(|it| archive.add(it));
    }
    let mut nodes = Vec::new();
    for (prefix, resources) in RESOURCES {
        for resource in *resources {
            let objects = list(client, &format!("{prefix}/{resource}"), status.is_serving).await;
            if let Ok(objects) = &objects {
                if *resource == "nodes" {
                    nodes = objects.iter().map(|it| it["metadata"]["name"].clone()).collect();
                }
                if objects.len() >= OBJECTS_PER_RESOURCE_MAX {
                    archive.errors.push(format!("{resource} beyond the first {}", objects.len()));
                }
            }
            let text = objects.map(|it| format!("{:#}", Value::from(it)));
            archive.add((format!("objects/{resource}.json"), text))?;
        }
    }
    // A host that is starting or being rebuilt has no host records yet.
    let mut hosts: Vec<&str> = status.hosts().iter().map(|it| it.name.as_str()).collect();
    if !hosts.contains(&status.host.node.as_str()) {
        hosts.push(&status.host.node);
    }
    let collections = hosts
        .into_iter()
        .map(|host| collect_host(client, &status, host, nodes.iter().any(|it| it == host)));
    let mut collections = futures::stream::iter(collections).buffered(CONCURRENT_HOSTS_MAX);
    while let Some(files) = collections.next().await {
        files.into_iter().try_for_each(|it| archive.add(it))?;
    }
    Ok(())
}

/// Without a quorum, this host's own copy of the objects is listed.
async fn list(client: &ApiClient, path: &str, has_quorum: bool) -> anyhow::Result<Vec<Value>> {
    let mut query = if has_quorum { "limit=500" } else { "resourceVersion=0" }.to_owned();
    let mut objects = Vec::new();
    while objects.len() < OBJECTS_PER_RESOURCE_MAX {
        let page = client.get(&format!("{path}?{query}")).await?.json()?;
        objects.extend(page["items"].as_array().into_iter().flatten().map(reduce_object));
        let Some(token) = page["metadata"]["continue"].as_str().filter(|it| !it.is_empty()) else {
            break;
        };
        let mut next = form_urlencoded::Serializer::new("limit=500".to_owned());
        query = next.append_pair("continue", token).finish();
    }
    objects.truncate(OBJECTS_PER_RESOURCE_MAX);
    Ok(objects)
}

async fn collect_host(
    client: &ApiClient,
    status: &HostStatus,
    host: &str,
    has_node: bool,
) -> Vec<BundleFile> {
    let mut files = inspect_host(client, host).await;
    let is_reachable = files.iter().any(|(_, content)| content.is_ok());
    let member = status.hosts().iter().find(|it| it.name == host && it.role != MemberRole::Worker);
    let remote = member.filter(|_| host != status.host.node).and_then(|it| it.address.parse().ok());
    let remote = remote.map(|address| client.with_address(address));
    // A control host that has lost its connections to the others may still serve its API.
    if let Some(client) = remote.as_ref().or((host == status.host.node).then_some(client)) {
        let status_text = get_status(client).await.map(|it| it.to_string());
        files.push((format!("hosts/{host}/status.json"), status_text));
        files.push((format!("hosts/{host}/metrics.txt"), get_text(client, "/metrics").await));
    }
    if has_node && is_reachable && status.is_serving {
        for (name, page) in KUBELET_PAGES {
            let text = get_text(client, &format!("/api/v1/nodes/{host}/proxy/{page}")).await;
            files.push((format!("hosts/{host}/{name}"), text));
        }
    }
    files
}

async fn get_status(client: &ApiClient) -> anyhow::Result<Value> {
    let mut status = client.get(STATUS_PATH).await?.json()?;
    reduce_status(&mut status);
    Ok(status)
}

async fn get_text(client: &ApiClient, path: &str) -> anyhow::Result<String> {
    let response = client.get(path).await?;
    response.json()?; // Fails with the API's message if the request failed.
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// Collects the state of a host's actors. These queries do not go through Raft, so they need no quorum.
async fn inspect_host(client: &ApiClient, host: &str) -> Vec<BundleFile> {
    let path = |name: &str| format!("hosts/{host}/{name}.json");
    let all_actors = InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX };
    let mut files = match inspect(client, host, &all_actors).await {
        Ok(mut actors) => {
            reduce_actors(&mut actors);
            vec![(path("actors"), Ok(format!("{actors:#}")))]
        }
        Err(error) => return vec![(format!("hosts/{host}"), Err(error))],
    };
    let dead_letters = inspect(client, host, &InspectionQuery::Dead { limit: ROWS_MAX }).await;
    files.push((path("dead-letters"), dead_letters.map(|it| format!("{it:#}"))));
    for name in ACTORS {
        files.extend(actor_state(client, host, name).await.transpose().map(|it| (path(name), it)));
    }
    files
}

/// Posts a query to the inspection API (`insight`). If the host does not respond, the error is in `unanswered`.
async fn inspect(client: &ApiClient, host: &str, query: &InspectionQuery) -> anyhow::Result<Value> {
    // The name also becomes a directory of the archive.
    let host = HostId::new(host).context("invalid host name")?;
    let path = format!("/kactor/v1/insight?host={host}");
    let reply = client.post(&path, &kactor_json::to_value(query)?).await?.json()?;
    if let Some(reason) = reply["unanswered"][0]["why"].as_str() {
        bail!("{reason}");
    }
    Ok(reply)
}

/// Returns `None` if the host has no such actor.
async fn actor_state(client: &ApiClient, host: &str, name: &str) -> anyhow::Result<Option<String>> {
    let query = InspectionQuery::Inspect { actor: ActorName::new(name)? };
    let InspectionReply::Inspect { report } = parse(&inspect(client, host, &query).await?)? else {
        return Ok(None);
    };
    let mut state: Value =
        serde_json::from_str(&report.state.context("the actor is not responding")?)?;
    // An error may quote a Secret.
    if state["results"].is_object()
        && let Some(results) = state["results"].as_object_mut()
    {
        results.remove("lastError");
    }
    if name == "log" {
        reduce_log(&mut state);
    }
    Ok(Some(format!("{state:#}")))
}

struct BundleArchive {
    tar: tar::Builder<GzEncoder<File>>,
    created_at: Timestamp,
    errors: Vec<String>,
}

impl BundleArchive {
    fn new(file: File, created_at: Timestamp) -> Self {
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        Self { tar, created_at, errors: Vec::new() }
    }

    fn add(&mut self, (path, content): BundleFile) -> anyhow::Result<()> {
        let text = match content {
            Ok(text) => redact_text(&text).into_owned(),
            Err(error) => {
                self.errors.push(format!("{path}: {error:#}"));
                return Ok(());
            }
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.created_at.0 / 1000);
        Ok(self.tar.append_data(&mut header, format!("kactor-support/{path}"), text.as_bytes())?)
    }

    /// Returns what could not be collected.
    fn finish(mut self) -> anyhow::Result<Vec<String>> {
        let errors = self.errors.iter().map(|it| format!("{}\n", escape(it))).collect();
        self.add(("errors.txt".to_owned(), Ok(errors)))?;
        self.tar.into_inner()?.finish()?;
        Ok(self.errors)
    }
}
