//! `kactor status`: shows what is running and summarizes any problems.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use kactor_client::ApiClient;
use kactor_client::admin_api::problems::{Problem, summarize};
use kactor_client::admin_api::settings::Setting;
use kactor_client::admin_api::status::{
    FeatureLevel, HostStatus, MemberStatus, RoleStatus, SnapshotStatus,
};
use kactor_client::admin_api::{STATUS_PATH, parse};
use kactor_client::blocking::block_on;
use kactor_cluster::host::HostRole;
use kactor_data_dir::DataDir;
use kactor_json::{Value, json};
use kactor_model::components::{BuiltInComponent, DisabledComponents};
use kactor_protocol::certificates::check_clock;
use kactor_replica::{SyncReport, TransferReport};
use kactor_runtime::env::Env;
use kactor_text::format::{error_chain, format_bytes, format_duration, format_micros};
use kactor_text::terminal::escape;
use schemars::JsonSchema;
use serde::Serialize;

use super::why::ClientReader;
use super::{peer_connections, pod_paths, pressure, raft};
use crate::color::{Colors, Tone};
use crate::failure::ErrorCode;
use crate::flags::{ConnectArgs, OutputFormat, StatusArgs};
use crate::print;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for the leader's status. Without it, only this host's own status is shown.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to look for the workloads' problems.
const WORKLOADS_TIMEOUT: Duration = Duration::from_secs(2);

pub fn run(args: &StatusArgs) -> anyhow::Result<ExitCode> {
    let report = block_on(async {
        let mut report = match args.wait {
            true => wait_until_ready(&args.connect, args.timeout).await?,
            false => fetch_report(&args.connect).await?,
        };
        if report.status.is_serving && report.status.control().is_some() {
            report.workloads = Some(check_workloads(&args.connect).await);
        }
        if !report.status.links.connections.is_empty()
            && let Ok(client) = args.connect.client()
        {
            report.pod_paths = pod_paths::fetch(&client, None).await;
        }
        Ok(report)
    });
    // A worker with such a clock keeps its certificates, so no command can authenticate to it.
    let report = report.map_err(|error: anyhow::Error| match check_clock(Env::host().wall()) {
        Ok(()) => error,
        Err(clock) => error.context(clock),
    })?;
    match args.connect.output {
        OutputFormat::Json => print::json(&kactor_json::to_value(report.to_output())?),
        OutputFormat::Text => print_text(&report),
    }
    let is_healthy = report.status.is_serving && (!args.strict || report.status.summary.is_none());
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the status of one host alone.
pub(super) async fn print_own(client: &ApiClient, output: OutputFormat) -> anyhow::Result<()> {
    let report = StatusReport::new(client.get(STATUS_PATH).await?.json()?, None)?;
    match output {
        OutputFormat::Json => print::json(&kactor_json::to_value(report.to_output())?),
        OutputFormat::Text => print_text(&report),
    }
    Ok(())
}

async fn fetch_report(connect: &ConnectArgs) -> anyhow::Result<StatusReport> {
    let client = connect.client()?;
    let mut report = StatusReport::new(client.get(STATUS_PATH).await?.json()?, client.pid)?;
    if let Some((leader, address)) = remote_leader(&report.status) {
        let client = client.with_address(address).with_timeout(LEADER_TIMEOUT);
        // If the leader is unreachable, show only this host's own status.
        if let Ok(leader_status) = client.status().await {
            report.merge_leader_status(&leader, &leader_status);
        }
    }
    Ok(report)
}

/// Never fails, because the host's status matters more.
async fn check_workloads(connect: &ConnectArgs) -> WorkloadSummary {
    let Ok(client) = connect.client() else { return WorkloadSummary::default() };
    let reader = ClientReader(&client);
    let search = kactor_why::find_workload_problems(&reader);
    let Ok(list) = tokio::time::timeout(WORKLOADS_TIMEOUT, search).await else {
        return WorkloadSummary::default();
    };
    WorkloadSummary { broken: list.broken(), is_complete: list.is_complete }
}

#[derive(Default, Serialize, JsonSchema)]
struct WorkloadSummary {
    /// The number of workloads that have a problem. `kactor why` lists them.
    #[serde(rename = "withProblem")]
    broken: usize,
    /// Whether all workloads were checked.
    #[serde(rename = "complete")]
    is_complete: bool,
}

impl WorkloadSummary {
    fn describe(&self) -> Option<String> {
        let at_least = if self.is_complete { "" } else { "at least " };
        let summary = match self.broken {
            0 if self.is_complete => return None,
            0 => "not all workloads were checked".to_owned(),
            1 => format!("{at_least}1 workload has a problem"),
            count => format!("{at_least}{count} workloads have a problem"),
        };
        Some(format!("{summary}; run `kactor why`"))
    }
}

/// This host's status, with the values that the command adds to it.
struct StatusReport {
    /// The response as it was received.
    response: Value,
    status: HostStatus,
    pid: Option<u32>,
    /// The snapshots that are being sent, by receiving host.
    transfers: BTreeMap<String, TransferReport>,
    /// `None` on a host that does not serve the Kubernetes API.
    workloads: Option<WorkloadSummary>,
    pod_paths: Option<pod_paths::PodPaths>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct StatusOutput<'a> {
    // A tree, so that it keeps the fields that only a newer host knows.
    #[serde(flatten)]
    #[schemars(with = "HostStatus")]
    response: Value,
    /// The process ID of `kactor up`, if the command has found the host through its data directory.
    pid: Option<u32>,
    /// Only on a control host that serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    workloads: Option<&'a WorkloadSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pod_paths: Option<&'a pod_paths::PodPaths>,
}

/// The snapshot that the leader is sending to a host.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TransferOutput {
    bytes: u64,
    bytes_total: Option<u64>,
    age_ms: u64,
}

impl StatusReport {
    fn new(response: Value, pid: Option<u32>) -> anyhow::Result<Self> {
        let status: HostStatus = parse(&response)?;
        Ok(Self {
            transfers: outgoing_transfers(&status),
            response,
            status,
            pid,
            workloads: None,
            pod_paths: None,
        })
    }

    /// Merges in what only the leader knows: the other hosts' lag, and which of them are not responding.
    fn merge_leader_status(&mut self, leader: &str, leader_status: &HostStatus) {
        self.transfers = outgoing_transfers(leader_status);
        if let RoleStatus::Control(control) = &mut self.status.role {
            for host in &mut control.hosts {
                if let Some(on_leader) =
                    leader_status.hosts().iter().find(|it| it.name == host.name)
                {
                    (host.lag, host.last_response_age_ms) =
                        (on_leader.lag, on_leader.last_response_age_ms);
                }
            }
        }
        let mut problems = self.status.listed_problems();
        let mut leader_problems = leader_status.listed_problems();
        leader_problems.retain(|it| !problems.iter().any(|local| local.is_same_as(it)));
        for problem in leader_problems {
            let message = format!("leader {leader} reports: {}", problem.message);
            problems.push(Problem { message, ..problem });
        }
        problems.sort_by(|a, b| a.kind.cmp(&b.kind));
        self.status.summary = summarize(problems.iter().map(|it| it.message.as_str()));
        self.status.problems = Some(problems);
    }

    /// The response with the added and merged values. Fields that this version does not know are preserved. The JSON
    /// field `wrong` is the one-line summary of all problems.
    fn to_output(&self) -> StatusOutput<'_> {
        let mut merged = self.response.clone();
        if let Some(host) = merged.get_mut("host").and_then(Value::as_object_mut) {
            host.remove("settings"); // `kactor config` prints them.
        }
        merged["wrong"] = json!(self.status.summary);
        if let Some(problems) = &self.status.problems {
            merged["problems"] = json!(problems);
        }
        for (index, host) in self.status.hosts().iter().enumerate() {
            let row = &mut merged["hosts"][index];
            row["lag"] = json!(host.lag);
            row["answeredAgoMs"] = json!(host.last_response_age_ms);
            let transfer = self.transfers.get(&host.name).map(|it| TransferOutput {
                bytes: it.bytes,
                bytes_total: it.bytes_total,
                age_ms: it.age_ms,
            });
            row["transfer"] = json!(transfer);
        }
        StatusOutput {
            response: merged,
            pid: self.pid,
            workloads: self.workloads.as_ref(),
            pod_paths: self.pod_paths.as_ref(),
        }
    }
}

fn outgoing_transfers(status: &HostStatus) -> BTreeMap<String, TransferReport> {
    let transfers = status.control().into_iter().flat_map(|it| &it.store.transfers);
    transfers.filter(|it| it.is_outgoing()).map(|it| (it.host.clone(), it.clone())).collect()
}

/// Returns the leader's name and address, if the leader is another host.
fn remote_leader(status: &HostStatus) -> Option<(String, SocketAddr)> {
    let leader = status.hosts().iter().find(|it| it.is_leader && it.name != status.host.node)?;
    Some((leader.name.clone(), leader.address.parse().ok()?))
}

/// Waits until `/readyz` returns 200 and the node has started, and returns the report that showed this.
async fn wait_until_ready(connect: &ConnectArgs, seconds: u64) -> anyhow::Result<StatusReport> {
    let target = match connect.remote.uses_kubeconfig(connect.data_dir.as_deref()) {
        true => "the cluster".to_owned(),
        false => {
            format!("kactor in {}", DataDir::find(connect.data_dir.as_deref())?.root().display())
        }
    };
    let env = Env::host();
    let deadline = env.monotonic() + Duration::from_secs(seconds);
    let mut progress = Progress::new(&env);
    loop {
        let last_error = match is_ready(connect).await {
            Ok(true) => {
                let report = fetch_report(connect).await?;
                if !report.status.expects_node_start() {
                    return Ok(report);
                }
                "the node is starting".to_owned()
            }
            Ok(false) => "it is not ready yet".to_owned(),
            Err(error) => error_chain(&error),
        };
        if env.monotonic() >= deadline {
            let message = format!("{target} is not ready after {seconds} s: {last_error}");
            return Err(ErrorCode::Timeout.error(message));
        }
        progress.show(&format!("waiting: {last_error}"));
        env.sleep(POLL_INTERVAL).await;
    }
}

async fn is_ready(connect: &ConnectArgs) -> anyhow::Result<bool> {
    Ok(connect.client()?.get("/readyz").await?.code == 200)
}

fn print_text(report: &StatusReport) {
    let verdict = match (report.status.is_serving, &report.status.summary) {
        (true, None) => Tone::Good,
        (true, Some(_)) => Tone::Warning,
        (false, _) => Tone::Bad,
    };
    let colors = Colors::of_stdout();
    for line in render(report).lines() {
        let tone = match line.split(' ').next() {
            Some("verdict") => verdict,
            Some("apps") => Tone::Warning,
            _ => Tone::Plain,
        };
        println!("{}", colors.paint(tone, line));
    }
}

fn render(report: &StatusReport) -> String {
    let (status, host, control) = (&report.status, &report.status.host, report.status.control());
    let verdict = match (status.is_serving, status.summary.as_deref()) {
        (true, None) if report.workloads.as_ref().is_some_and(|it| it.broken > 0) => {
            "serving; no problems found in kactor itself".to_owned()
        }
        (true, None) => "serving; no problems found".to_owned(),
        (true, Some(problem)) => format!("serving, but {problem}"),
        (false, problem) => format!("not serving: {}", problem.unwrap_or("the reason is unknown")),
    };
    let role = match &status.role {
        RoleStatus::Worker(worker) => match &worker.session {
            Some(it) => ("session", format!("with {it}")),
            None => ("session", "none: not connected to a control host".to_owned()),
        },
        RoleStatus::Control(control) => {
            let store = &control.store;
            let role = if store.is_leader { "leader" } else { "follower" };
            (
                "store",
                format!("revision {}, leader epoch {}, {role}", store.revision, store.leader_epoch),
            )
        }
    };
    let relayed = if control.is_none() { ", relayed to control hosts" } else { "" };
    let pid = report.pid.map(|it| format!(" (pid {it})")).unwrap_or_default();
    let mut rows = vec![
        ("kactor", format!("{}{pid}", host.version)),
        ("node", format!("{} ({})", host.node, host.runtime)),
        ("API", format!("https://{}{relayed}", host.listen)),
        ("data", host.data_dir.clone()),
        role,
    ];
    rows.extend(
        control.and_then(|it| disk_summary(&it.store.journal.sync_us)).map(|it| ("disk", it)),
    );
    rows.extend(disabled_summary(&host.settings).map(|it| ("disabled", it)));
    rows.extend(controllers_summary(&host.settings).map(|it| ("limited", it)));
    rows.push(("up for", format_duration(status.uptime_seconds)));
    rows.extend(pressure::summary(&status.pressure).map(|it| ("load", it)));
    if let Some(control) = control {
        rows.extend(feature_level_summary(&control.feature_level).map(|it| ("level", it)));
        rows.extend(raft::transfer_rows(&control.store));
        rows.extend(control.snapshots.as_ref().map(|it| ("backup", snapshot_summary(it))));
    }
    rows.extend(peer_connections::summary(&status.links).map(|it| ("links", it)));
    rows.extend(report.pod_paths.as_ref().and_then(|it| Some(("paths", it.summary.clone()?))));
    rows.extend(report.workloads.as_ref().and_then(|it| Some(("apps", it.describe()?))));
    rows.push(("verdict", verdict));
    let line = |(name, value): &(&str, String)| format!("{name:<8} {}\n", escape(value));
    let mut out: String = rows.iter().map(line).collect();
    if status.hosts().len() > 1 {
        out.push('\n');
        out.push_str(&hosts_table(status.hosts(), &report.transfers));
    }
    out
}

fn disabled_summary(settings: &[Setting]) -> Option<String> {
    let value = settings.iter().find(|it| it.name == "disable")?.value.as_deref()?;
    let disabled = DisabledComponents::from_annotation(Some(value));
    Some(match disabled.contains(BuiltInComponent::NetworkPolicy) {
        true => format!("{disabled}; kactor does not enforce NetworkPolicies on this host"),
        false => disabled.to_string(),
    })
}

/// Without this line, a cluster that reconciles nothing would look healthy.
fn controllers_summary(settings: &[Setting]) -> Option<String> {
    let value = |name: &str| settings.iter().find(|it| it.name == name)?.value.as_deref();
    let selected = value("controllers");
    if value("api-only") == Some("true") {
        let selected = selected.unwrap_or("none");
        return Some(format!("by --api-only: no scheduler; controllers: {selected}"));
    }
    selected.filter(|it| *it != "*").map(|it| format!("by --controllers {it}"))
}

/// Summarizes the latency of recent syncs; every write waits for one.
fn disk_summary(sync: &SyncReport) -> Option<String> {
    let (p50, p99) = (format_micros(sync.p50), format_micros(sync.p99));
    (sync.n_recent > 0).then(|| format!("sync latency p50 {p50}, p99 {p99}"))
}

fn snapshot_summary(snapshots: &SnapshotStatus) -> String {
    let last = snapshots.age_seconds.map_or("no scheduled snapshot yet".to_owned(), |it| {
        format!("last snapshot {} ago", format_duration(it))
    });
    let next = snapshots.due_at.as_ref().map(|it| format!(", next due at {it}"));
    format!("{last}{}", next.unwrap_or_default())
}

/// Describes the cluster's feature level while a higher one is pending.
fn feature_level_summary(level: &FeatureLevel) -> Option<String> {
    Some(format!("{}; {}", level.cluster, level.blocked_by.as_ref()?))
}

fn hosts_table(hosts: &[MemberStatus], transfers: &BTreeMap<String, TransferReport>) -> String {
    // The lag and the last response are unknown for the leader itself, and for all hosts while there is no leader.
    let or_dash = |it: Option<String>| it.unwrap_or_else(|| "-".to_owned());
    let row = |it: &MemberStatus| {
        let role = match it.next_role {
            _ if it.leaving => format!("{}, leaving", it.role),
            Some(HostRole::Control) => format!("{}, being promoted", it.role),
            Some(HostRole::Worker) => format!("{}, being demoted", it.role),
            None if it.is_leader => format!("{}, leader", it.role),
            None => it.role.to_string(),
        };
        let progress = transfers.get(&it.name).map(snapshot_progress);
        vec![
            it.name.clone(),
            role,
            it.address.clone(),
            or_dash(progress.or_else(|| it.lag.map(|it| it.to_string()))),
            or_dash(it.last_response_age_ms.map(|it| format!("{it} ms ago"))),
            it.version.clone(),
            or_dash(it.feature_level_max.map(|it| it.to_string())),
            or_dash(it.certificate_seconds_left.map(format_duration)),
        ]
    };
    let header =
        ["HOST", "ROLE", "ADDRESS", "LAG", "ANSWERED", "VERSION", "LEVEL", "CERTIFICATE-LEFT"];
    print::table(&header, &hosts.iter().map(row).collect::<Vec<_>>())
}

/// The progress of a host that is receiving a snapshot, for which a lag in entries is meaningless.
fn snapshot_progress(transfer: &TransferReport) -> String {
    match transfer.bytes_total.filter(|it| *it > 0) {
        Some(total) => {
            format!("receiving snapshot: {} %", transfer.bytes.saturating_mul(100) / total)
        }
        None => format!("receiving snapshot: {}", format_bytes(transfer.bytes)),
    }
}

// The tests use the released JSON keys: `serves` (is ready), `wrong` (summary of problems), `leads` (is leader),
// `waits` (what blocks the next feature level) and `of_last` (number of samples).
#[cfg(test)]
mod tests {
    use super::*;

    fn status_report(response: Value) -> StatusReport {
        StatusReport::new(response, Some(7)).unwrap()
    }

    fn render(response: &Value) -> String {
        super::render(&status_report(response.clone()))
    }

    #[test]
    fn json_preserves_unknown_fields_and_adds_only_pid() {
        let response = json!({ "serves": true, "wrong": null, "new": 1 });
        let expected = json!({ "serves": true, "wrong": null, "new": 1, "pid": 7 });
        assert_eq!(json!(status_report(response).to_output()), expected);
    }

    #[test]
    fn renders_overall_health() {
        let status =
            json!({ "serves": false, "wrong": "the disk is full", "host": {}, "store": {} });
        assert!(render(&status).ends_with("verdict  not serving: the disk is full\n"));
        assert!(render(&json!({ "serves": true })).contains("serving; no problems found"));
    }

    #[test]
    fn shows_disk_only_after_syncs_were_measured() {
        let sync = |n: u64| json!({ "of_last": n, "p50": 400, "p99": 12_340 });
        let status =
            |n: u64| json!({ "serves": true, "store": { "journal": { "sync_us": sync(n) } } });
        let output = render(&status(64));
        assert!(output.contains("disk     sync latency p50 0.4 ms, p99 12.3 ms\n"), "{output}");
        assert!(!render(&status(0)).contains("disk"));
    }

    #[test]
    fn follower_merges_leader_status() {
        let row = |name: &str, is_leader: bool, lag: Value| {
            let address = "192.0.2.1:6443";
            json!({ "name": name, "leads": is_leader, "address": address, "lag": lag, "answeredAgoMs": lag })
        };
        let status_of = |node: &str, lag: Value, problem: Value| {
            let hosts = [row("a", true, Value::Null), row("b", false, lag)];
            status_report(json!({ "host": { "node": node }, "wrong": problem, "hosts": hosts }))
        };
        let mut status = status_of("b", Value::Null, Value::Null);
        let leader = ("a".to_owned(), "192.0.2.1:6443".parse().unwrap());
        assert_eq!(remote_leader(&status.status), Some(leader));
        assert_eq!(
            remote_leader(&status_of("a", Value::Null, Value::Null).status),
            None,
            "the leader needs no second request"
        );
        status.merge_leader_status(
            "a",
            &status_of("a", json!(7), json!("c is not responding")).status,
        );
        assert_eq!(json!(status.to_output())["hosts"][1]["lag"], 7);
        assert_eq!(json!(status.to_output())["wrong"], "leader a reports: c is not responding");
        status.merge_leader_status("a", &status_of("a", json!(0), json!("another problem")).status);
        assert_eq!(
            json!(status.to_output())["wrong"],
            "leader a reports: c is not responding",
            "an existing problem of the same kind takes precedence"
        );
        let problems = json!([{ "kind": "Store", "message": "c is behind" }]);
        status.merge_leader_status("a", &status_report(json!({ "problems": problems })).status);
        assert_eq!(
            json!(status.to_output())["problems"][0]["message"],
            "leader a reports: c is behind"
        );
    }

    #[test]
    fn shows_snapshot_transfer_progress_on_every_host() {
        let sent =
            json!({ "direction": "to", "host": "b", "bytes": 30, "bytes_total": 120, "age_ms": 7 });
        let leader = json!({ "store": { "transfers": [sent] } });
        let hosts = json!([{ "name": "a", "lag": null }, { "name": "b", "lag": 9000 }]);
        let mut status = status_report(json!({ "serves": true, "hosts": hosts, "store": {} }));
        assert_eq!(json!(status.to_output())["hosts"][1]["transfer"], Value::Null);
        status.merge_leader_status("a", &status_report(leader).status);
        let transfer = json!({ "bytes": 30, "bytesTotal": 120, "ageMs": 7 });
        assert_eq!(json!(status.to_output())["hosts"][1]["transfer"], transfer);
        assert_eq!(json!(status.to_output())["hosts"][0]["transfer"], Value::Null);
        let output = super::render(&status);
        assert!(output.contains("receiving snapshot: 25 %"), "{output}");
    }

    #[test]
    fn shows_feature_level_only_while_pending() {
        let blocked_by = "feature level 2 is blocked by b, which supports only 1";
        let status = |blocked_by: Value| json!({ "serves": true, "featureLevel": { "cluster": 1, "waits": blocked_by } });
        let output = render(&status(json!(blocked_by)));
        assert!(output.contains(&format!("level    1; {blocked_by}\n")), "{output}");
        assert!(!render(&status(Value::Null)).contains("level"));
    }

    #[test]
    fn worker_shows_session_instead_of_store() {
        let host = json!({ "node": "w", "listen": "192.0.2.7:6443" });
        let output =
            render(&json!({ "role": "worker", "session": "a", "host": host, "serves": true }));
        assert!(
            output.contains("API      https://192.0.2.7:6443, relayed to control hosts\n"),
            "{output}"
        );
        assert!(output.contains("session  with a\n") && !output.contains("store"), "{output}");
    }

    #[test]
    fn shows_host_table_only_for_multiple_hosts() {
        let host = |name: &str, is_leader: bool| {
            json!({
                "name": name, "role": "voter", "leads": is_leader, "address": "192.0.2.1:6443", "version": "0.1.0",
                "featureLevelMax": 2, "certificateSecondsLeft": 90, "lag": if is_leader { Value::Null } else { json!(7) }, "answeredAgoMs": 40,
            })
        };
        let one_host = render(&json!({ "serves": true, "hosts": [host("a", true)] }));
        assert!(!one_host.contains("HOST"), "{one_host}");
        let two_hosts =
            render(&json!({ "serves": true, "hosts": [host("a", true), host("b", false)] }));
        assert!(
            two_hosts.contains(
                "a     voter, leader  192.0.2.1:6443  -    40 ms ago  0.1.0    2      1m30s\n"
            ),
            "{two_hosts}"
        );
        let connection = json!({ "host": "b", "live": true, "round_trip_us": 300 });
        let connected = render(&json!({ "serves": true, "links": { "links": [connection] } }));
        assert!(
            connected.contains("links    1 of 1 other hosts connected, slowest 0.3 ms\n"),
            "{connected}"
        );
        assert!(two_hosts.contains("b     voter          192.0.2.1:6443  7 "), "{two_hosts}");
    }
}
