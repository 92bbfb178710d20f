//! Recovery from quorum loss, and a host that was down for longer than the log is retained.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::hosts::TestHosts;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, wait_until};
use serde_json::{Value, json};

use crate::cluster::workload::Workload;

const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Slightly more than the number of entries that the journal retains before a checkpoint.
const LOG_ENTRIES_RETAINED: u64 = 1100;

/// Clients that write to one host until they are stopped, and record the acknowledged writes.
struct Writers {
    runtime: tokio::runtime::Runtime,
    tasks: Vec<tokio::task::JoinHandle<BTreeMap<String, u64>>>,
    is_stopped: Arc<AtomicBool>,
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

async fn write_until_stopped(
    access: ClientAccess,
    writer: usize,
    is_stopped: Arc<AtomicBool>,
) -> BTreeMap<String, u64> {
    let mut acknowledged = BTreeMap::new();
    let Ok(mut connection) = RestConnection::open(&access).await else { return acknowledged };
    for step in (1_u64..).take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
        let name = format!("w{writer}-{step}");
        let body = json!({"metadata": {"name": name}});
        let Ok(reply) = connection.send(&RestRequest::post(CONFIGMAPS, &body)).await else { break };
        // Ignore responses that arrive after the clients were stopped. At the request's deadline, a follower responds
        // without having applied the write, which may then exist only on the killed hosts.
        if reply.code == 201 && !is_stopped.load(Ordering::SeqCst) {
            acknowledged.insert(name, revision(&reply.object()));
        }
    }
    acknowledged
}

impl Writers {
    fn start(kubeconfig: &Path, n: usize) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let access = ClientAccess::from_kubeconfig(kubeconfig).unwrap();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let tasks = (0..n)
            .map(|it| runtime.spawn(write_until_stopped(access.clone(), it, is_stopped.clone())))
            .collect();
        Self { runtime, tasks, is_stopped }
    }

    /// Stops the clients, and returns the revision of each write that was acknowledged until now.
    fn stop(self) -> BTreeMap<String, u64> {
        self.is_stopped.store(true, Ordering::SeqCst);
        let results = futures::future::join_all(self.tasks);
        self.runtime.block_on(results).into_iter().flat_map(Result::unwrap).collect()
    }
}

/// Sends one request to one host. Transport errors and error responses both yield `Err`.
pub fn request(kubeconfig: &Path, rest_request: &RestRequest) -> Result<Value, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let describe = |it: anyhow::Error| format!("{it:#}");
        let mut connection =
            RestConnection::open(&ClientAccess::from_kubeconfig(kubeconfig).unwrap())
                .await
                .map_err(describe)?;
        let reply = connection.send(rest_request).await.map_err(describe)?;
        if reply.is_ok() { Ok(reply.object()) } else { Err(reply.text()) }
    })
}

/// Creates a ConfigMap. If it already exists, an earlier attempt with an unknown outcome created it.
fn create(kubeconfig: &Path, body: &Value) -> Result<(), String> {
    match request(kubeconfig, &RestRequest::post(CONFIGMAPS, body)) {
        Err(error) if !error.contains("AlreadyExists") => Err(error),
        _ => Ok(()),
    }
}

/// Returns the status code of a watch from this revision.
fn watch_status_code(kubeconfig: &Path, from: u64) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let path = format!("{CONFIGMAPS}?watch=true&resourceVersion={from}&timeoutSeconds=60");
    runtime.block_on(async {
        let connection = RestConnection::open(&ClientAccess::from_kubeconfig(kubeconfig).unwrap())
            .await
            .unwrap();
        match connection.watch(&path).await {
            Ok(mut watch) => watch.next().await.unwrap()["object"]["code"].as_u64().unwrap_or(200),
            Err(error) => error.to_string().split_whitespace().next().unwrap().parse().unwrap(),
        }
    })
}

#[test]
fn recovers_from_one_survivor_and_adds_two_new_hosts() {
    let Some(mut hosts) = TestHosts::new(5) else { return };
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    let kubeconfig = hosts.host(2).kubeconfig();
    let writers = Writers::start(&kubeconfig, 4);
    wait_until("writes are acknowledged", || {
        let list = request(&kubeconfig, &RestRequest::get(CONFIGMAPS))?;
        let n = list["items"].as_array().map_or(0, Vec::len);
        if n >= 240 { Ok(()) } else { Err(n.to_string()) }
    });
    hosts.host(0).kill();
    hosts.host(1).kill();
    let acknowledged = writers.stop();
    assert!(acknowledged.len() >= 190, "{}", acknowledged.len());
    hosts.host(2).kill();
    let recovered = hosts.host(2).kactor(&["recover", "--force-new-cluster", "--yes"]);
    assert!(recovered.is_ok(), "{}", recovered.combined());
    println!("{}", recovered.stdout);
    hosts.host(2).start();
    let check = |hosts: &mut TestHosts, index: usize| {
        let kubeconfig = hosts.host(index).kubeconfig();
        let list = wait_until("the host serves a list", || {
            request(&kubeconfig, &RestRequest::get(CONFIGMAPS))
        });
        let stored: BTreeMap<&str, u64> = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| (it["metadata"]["name"].as_str().unwrap(), revision(it)))
            .collect();
        for (name, acknowledged_revision) in &acknowledged {
            assert_eq!(
                stored.get(name.as_str()),
                Some(acknowledged_revision),
                "{name} was acknowledged"
            );
        }
        revision(&list)
    };
    let current_revision = check(&mut hosts, 2);
    let last_acknowledged = *acknowledged.values().max().unwrap();
    assert!(
        current_revision > last_acknowledged + 900_000_000,
        "{current_revision} after {last_acknowledged}: revisions must jump past any that a client holds"
    );
    assert_eq!(watch_status_code(&kubeconfig, last_acknowledged), 410, "watchers must relist");
    // The failed hosts are no longer members: two new hosts become voters by joining normally.
    hosts.join(3, "any");
    hosts.join(4, "any");
    hosts.wait_voters(3);
    for index in [3, 4] {
        check(&mut hosts, index);
    }
    hosts.host(2).kill();
    let kubeconfig = hosts.host(3).kubeconfig();
    let body = json!({"metadata": {"name": "without-the-recovered-one"}});
    wait_until("the two new hosts form a quorum", || create(&kubeconfig, &body));
    println!("{} acknowledged writes were recovered", acknowledged.len());
}

/// Returns a host's last, applied and checkpoint indexes.
fn log_indexes(hosts: &TestHosts, index: usize) -> Result<(u64, u64, u64), String> {
    let status = hosts.status(index)?;
    let number = |it: &Value| it.as_u64().unwrap_or_default();
    let store = &status["store"];
    let checkpoint = number(&store["checkpoint"]["index"]);
    Ok((number(&store["log"]["last"]), number(&store["log"]["applied"]), checkpoint))
}

/// Returns a host's replica ID from the host records.
fn replica_of(hosts: &TestHosts, index: usize) -> Result<u64, String> {
    let status = hosts.status(index)?;
    let name = hosts.all()[index].name();
    let record = status["hosts"].as_array().into_iter().flatten().find(|it| it["name"] == name);
    record.and_then(|it| it["replica"].as_u64()).ok_or_else(|| status.to_string())
}

/// Copies a directory, preserving links and permissions.
fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[test]
fn host_with_rolled_back_disk_rejoins_as_new_replica() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, 6);
    load.wait_for_writes(50);
    let rolled_back = (hosts.leader() + 1) % 3;
    assert!(hosts.host(rolled_back).stop().success());
    let data = hosts.host(rolled_back).data_dir();
    let backup = data.with_file_name("before");
    copy(&data, &backup);
    hosts.host(rolled_back).start();
    hosts.wait_voters(3);
    load.wait_for_writes(50);
    hosts.host(rolled_back).kill();
    std::fs::remove_dir_all(&data).unwrap();
    copy(&backup, &data);
    hosts.host(rolled_back).start();
    wait_until("the host has a new replica ID", || match replica_of(&hosts, rolled_back)? {
        id if id > 3 => Ok(()),
        id => Err(format!("still replica {id}")),
    });
    hosts.wait_voters(3);
    load.wait_for_writes(50);
    let outcome = load.finish();
    println!("disk rolled back: {outcome}");
    assert!(outcome.acknowledged > 0);
}

#[test]
fn host_behind_compacted_log_catches_up_by_snapshot_under_load() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    // sled cannot create its directory, so the entries that leave the journal are gone.
    hosts.all().iter().for_each(|it| std::fs::write(it.data_dir().join("store/log"), "").unwrap());
    let load = Workload::start(&hosts, 6);
    load.wait_for_writes(50);
    let stopped_host = (hosts.leader() + 1) % 3;
    let (last_index_at_stop, _, _) =
        wait_until("the host reports its log", || log_indexes(&hosts, stopped_host));
    hosts.host(stopped_host).kill();
    let leader = hosts.leader();
    let kubeconfig = hosts.host(leader).kubeconfig();
    let text = "x".repeat(200_000);
    for nth in 0..60 {
        let body = json!({"metadata": {"name": format!("large-{nth}")}, "data": {"text": text}});
        wait_until("a large object is written", || create(&kubeconfig, &body));
    }
    for round in 0.. {
        let (last, _, checkpoint) =
            wait_until("the host reports its log", || log_indexes(&hosts, leader));
        if checkpoint > last_index_at_stop + LOG_ENTRIES_RETAINED {
            println!(
                "stopped at {last_index_at_stop}; the log starts after {} and ends at {last}",
                checkpoint - LOG_ENTRIES_RETAINED
            );
            break;
        }
        load.wait_for_writes(200);
        // Checkpoints are triggered by bytes written.
        for nth in 0..10 {
            let name = format!("more-{round}-{nth}");
            let body = json!({"metadata": {"name": name}, "data": {"text": text}});
            wait_until("a large object is written", || create(&kubeconfig, &body));
        }
    }
    hosts.host(stopped_host).start();
    hosts.wait_voters(3);
    let (leader_last_index, _, _) =
        wait_until("the host reports its log", || log_indexes(&hosts, leader));
    wait_until("the host has caught up", || match log_indexes(&hosts, stopped_host)? {
        (_, applied, _) if applied >= leader_last_index => Ok(()),
        other => Err(format!("{other:?} of {leader_last_index}")),
    });
    load.wait_for_writes(100);
    let output = hosts.all()[stopped_host].output();
    let outcome = load.finish();
    println!("snapshot under load: {outcome}");
    assert!(outcome.acknowledged > 0, "{output}");
}
