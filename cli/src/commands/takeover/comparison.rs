//! Ends a takeover: prints the commands for the machines that are left, or compares the workloads with those of k3s.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::parse;
use kactor_client::admin_api::tokens::CreatedToken;
use kactor_client::{ApiClient, send_cluster_request};
use kactor_data_dir::DataDir;
use kactor_json::{Value, json};
use kactor_migration::inventory::Inventory;
use kactor_model::hosts::is_kactor_host;
use kactor_model::{json, meta};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;
use kactor_why::ObjectRef;
use kactor_why::pod::is_ready as is_pod_ready;
use serde::{Deserialize, Serialize};

use crate::commands::import::plan_text::machine_flags;
use crate::commands::why;
use crate::progress::Progress;
use crate::shell::shell_words;

const RECORD_NAME: &str = "kactor-takeover";
/// The key in the ConfigMap, with the version of the format.
const RECORD_KEY: &str = "record-1";
/// Keeps the record below the size of a ConfigMap.
const WORKLOADS_MAX: usize = 5000;
const EXPLANATIONS_MAX: usize = 50;
const TOKEN_SECONDS: u64 = 3600;

/// The number of ready pods by their workload's key, such as `/apps/deployments/default/web`.
type ReadyPods = BTreeMap<String, u32>;

/// What k3s had. It is stored with the imported objects, so that every control host can compare.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct TakeoverRecord {
    ready: ReadyPods,
    machines: Vec<OtherMachine>,
    /// The values of `--expect-file` for the other servers.
    files: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct OtherMachine {
    node: String,
    role: String,
    flags: Vec<String>,
}

/// The name of each ReplicaSet's Deployment, by the ReplicaSet's UID.
#[derive(Default)]
struct Deployments(BTreeMap<String, String>);

fn controller_of(object: &Value) -> &Value {
    let mut owners = json::list(object, "metadata.ownerReferences").iter();
    owners.find(|it| it["controller"] == true).unwrap_or(&Value::Null)
}

impl Deployments {
    fn add(&mut self, replica_set: &Value) {
        let owner = controller_of(replica_set);
        if owner["kind"] == "Deployment" {
            self.0.insert(meta::uid(replica_set).to_owned(), json::text(owner, "name").to_owned());
        }
    }

    /// A Job's pods are expected to end, so they have no key.
    fn workload_key(&self, pod: &Value) -> Option<String> {
        let owner = controller_of(pod);
        let (name, deployment) = (json::text(owner, "name"), self.0.get(json::text(owner, "uid")));
        let (resource, name) = match (json::text(owner, "kind"), deployment) {
            ("Job", _) => return None,
            ("ReplicaSet", Some(deployment)) => ("apps/deployments", deployment.as_str()),
            ("ReplicaSet", None) => ("apps/replicasets", name),
            ("StatefulSet", _) => ("apps/statefulsets", name),
            ("DaemonSet", _) => ("apps/daemonsets", name),
            _ => ("/pods", meta::name(pod)),
        };
        Some(format!("/{resource}/{}/{name}", meta::namespace(pod)))
    }

    fn count(&self, pod: &Value, ready: &mut ReadyPods) {
        if let Some(key) = self.workload_key(pod).filter(|_| is_pod_ready(pod)) {
            *ready.entry(key).or_default() += 1;
        }
    }
}

/// An imported pod shows k3s' status until its node has reported.
fn runs_on_kactor(pod: &Value) -> bool {
    let mut containers = json::list(pod, "status.containerStatuses").iter();
    containers.any(|it| json::text(it, "containerID").starts_with("embedded://"))
}

/// Adds the record to the objects that are imported.
pub fn record(inventory: &mut Inventory, files: Vec<String>) -> anyhow::Result<()> {
    let (mut ready, mut deployments) = (ReadyPods::new(), Deployments::default());
    for id in inventory.ids("apps", "replicasets") {
        deployments.add(&inventory.get(&id).unwrap_or_default());
    }
    for id in inventory.ids("", "pods") {
        deployments.count(&inventory.get(&id).unwrap_or_default(), &mut ready);
    }
    if let Some(first_left_out) = ready.keys().nth(WORKLOADS_MAX).cloned() {
        eprintln!("warning: only the first {WORKLOADS_MAX} workloads will be compared");
        ready.split_off(&first_left_out);
    }
    let machines = inventory.machines().iter().map(|it| OtherMachine {
        node: it.node.clone(),
        role: if it.is_server { "control" } else { "worker" }.to_owned(),
        flags: machine_flags(it),
    });
    let text =
        serde_json::to_string(&TakeoverRecord { ready, machines: machines.collect(), files })?;
    let metadata = json!({"name": RECORD_NAME, "namespace": "kube-system"});
    let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {RECORD_KEY: text}});
    Ok(inventory.insert("", "configmaps", &config)?)
}

async fn for_each_item(
    client: &ApiClient,
    path: &str,
    visit: &mut dyn FnMut(&Value),
) -> anyhow::Result<()> {
    let mut token = String::new();
    loop {
        let page = client.get(&format!("{path}?limit=500&continue={token}")).await?.json()?;
        json::list(&page, "items").iter().for_each(&mut *visit);
        token = form_urlencoded::byte_serialize(json::text(&page, "metadata.continue").as_bytes())
            .collect();
        if token.is_empty() {
            return Ok(());
        }
    }
}

pub async fn report(env: &Env, dir: &DataDir, timeout: Duration) -> anyhow::Result<ExitCode> {
    let client = ApiClient::for_data_dir(dir)?;
    let response =
        client.get(&format!("/api/v1/namespaces/kube-system/configmaps/{RECORD_NAME}")).await?;
    ensure!(
        response.code != 404,
        "the ConfigMap kube-system/{RECORD_NAME} is gone, so there is nothing to compare"
    );
    let text = response.json()?["data"][RECORD_KEY].as_str().unwrap_or_default().to_owned();
    let mut record: TakeoverRecord = serde_json::from_str(&text)
        .with_context(|| format!("the ConfigMap kube-system/{RECORD_NAME} is invalid"))?;
    let mut left = BTreeSet::new();
    let mut add_if_left =
        |it: &Value| left.extend((!is_kactor_host(it)).then(|| meta::name(it).to_owned()));
    for_each_item(&client, "/api/v1/nodes", &mut add_if_left).await?;
    record.machines.retain(|it| left.contains(&it.node));
    if record.machines.is_empty() {
        return compare(env, &client, &record.ready, timeout).await;
    }
    print_commands(&client, &record).await?;
    Ok(ExitCode::SUCCESS)
}

async fn print_commands(client: &ApiClient, record: &TakeoverRecord) -> anyhow::Result<()> {
    println!(
        "\nMove the other machines now: after five minutes without its machine, a Node's pods are evicted."
    );
    for role in ["control", "worker"] {
        let machines: Vec<_> = record.machines.iter().filter(|it| it.role == role).collect();
        if machines.is_empty() {
            continue;
        }
        let uses = u32::try_from(machines.len())?;
        let request =
            ClusterRequest::CreateToken { role: role.to_owned(), ttl_seconds: TOKEN_SECONDS, uses };
        let CreatedToken { address, token, .. } =
            parse(&send_cluster_request(client, &request).await?)?;
        for OtherMachine { node, flags, .. } in machines {
            let expected = record.files.iter().filter(|_| role == "control");
            let mut args: Vec<String> = expected.map(|it| format!("--expect-file={it}")).collect();
            args.push("--".to_owned());
            args.extend_from_slice(flags);
            println!(
                "\nOn {}, which becomes a {role} host:\n  kactor takeover --join {address} --token {token} {}",
                escape(node),
                escape(&shell_words(&args))
            );
        }
    }
    println!(
        "\nThen run `kactor takeover` here again, to compare the workloads. It also prints new tokens."
    );
    Ok(())
}

async fn compare(
    env: &Env,
    client: &ApiClient,
    before: &ReadyPods,
    timeout: Duration,
) -> anyhow::Result<ExitCode> {
    let (deadline, mut progress) = (env.monotonic() + timeout, Progress::new(env));
    let missing = loop {
        let (mut now, mut deployments) = (ReadyPods::new(), Deployments::default());
        for_each_item(client, "/apis/apps/v1/replicasets", &mut |it| deployments.add(it)).await?;
        let mut add = |pod: &Value| {
            if runs_on_kactor(pod) {
                deployments.count(pod, &mut now);
            }
        };
        for_each_item(client, "/api/v1/pods", &mut add).await?;
        let both =
            before.iter().map(|(key, before)| (key, now.get(key).copied().unwrap_or(0), *before));
        let missing: Vec<_> = both.filter(|(_, now, before)| now < before).collect();
        if missing.is_empty() || env.monotonic() >= deadline {
            break missing;
        }
        progress.show(&format!("waiting for {} of {} workloads", missing.len(), before.len()));
        env.sleep(Duration::from_secs(1)).await;
    };
    drop(progress);
    println!(
        "\n{} of the {} workloads that were ready in k3s are ready",
        before.len() - missing.len(),
        before.len()
    );
    for (index, (key, now, before)) in missing.iter().enumerate() {
        println!(
            "  {}: {now} ready, {before} before",
            escape(&ObjectRef::from_key(key).to_string())
        );
        if index < EXPLANATIONS_MAX {
            let finding = why::explain(client, key, &[]).await.finding;
            println!(
                "    -> {}",
                escape(format!("{} {}", finding.summary(), finding.fix.unwrap_or_default()).trim())
            );
        }
    }
    Ok(if missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_ready_pods_by_workload_in_the_first_format() {
        let mut inventory = Inventory::default();
        let owners = json!([{"controller": true, "kind": "Deployment", "name": "web"}]);
        let metadata = json!({"name": "adopted", "uid": "adopted", "ownerReferences": owners});
        inventory.insert("apps", "replicasets", &json!({"metadata": metadata})).unwrap();
        for (name, kind, owner, is_ready) in [
            ("a", "ReplicaSet", "adopted", "True"),
            ("b", "ReplicaSet", "adopted", "True"),
            ("c", "ReplicaSet", "adopted", "False"),
            ("f", "ReplicaSet", "rollout-5d", "True"),
            ("d", "Job", "once", "True"),
            ("e", "Cluster", "db", "True"),
        ] {
            let owners = json!([{"controller": true, "kind": kind, "name": owner, "uid": owner}]);
            let labels = json!({"pod-template-hash": "5d"});
            let metadata = json!({"name": name, "namespace": "n", "labels": labels, "ownerReferences": owners});
            let status = json!({"conditions": [{"type": "Ready", "status": is_ready}]});
            inventory.insert("", "pods", &json!({"metadata": metadata, "status": status})).unwrap();
        }
        record(&mut inventory, vec!["audit-policy:0a:/a".to_owned()]).unwrap();
        let golden = concat!(
            r#"{"ready":{"//pods/n/e":1,"/apps/deployments/n/web":2,"/apps/replicasets/n/rollout-5d":1},"#,
            r#""machines":[],"files":["audit-policy:0a:/a"]}"#
        );
        assert_eq!(inventory.objects("", "configmaps")[0].1["data"]["record-1"], golden);
        let with_machine =
            golden.replace("[]", r#"[{"node":"b","role":"worker","flags":["--node-name=b"]}]"#);
        let parsed: TakeoverRecord = serde_json::from_str(&with_machine).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), with_machine);
    }
}
