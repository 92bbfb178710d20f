//! The inspection commands: send a query to the running kactor and print the reply as a table or JSON.
//!
//! The REPL and the subcommands share `execute`. This module only prints what the actors recorded.
//!
//! `links` is the command, and the actor, for connections between hosts. `dead` lists dead letters.
//! `tap`, `trace` and `why` send several queries, and have their own modules.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, bail};
use kactor_apiserver::ALL_HOSTS;
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_client::blocking::block_on;
use kactor_json::Value;
use kactor_protocol::inspection::{
    ActorRow, HandledMessageRow, InspectionQuery, InspectionReply, TraceEventRow,
};
use kactor_protocol::{ActorName, Timestamp, TraceId};
use kactor_text::terminal::{escape, escape_json};

pub(super) use self::locate::locate;
use super::{checksum, peer_connections, raft, work};
use crate::flags::{InspectCommand, OutputFormat};
use crate::print::{self, table};

mod locate;
mod tree;

/// The row limit for commands that have none of their own.
pub(super) const DEFAULT_ROW_LIMIT: u32 = 1000;

pub fn run(command: &InspectCommand) -> anyhow::Result<ExitCode> {
    let connect = command.connect();
    block_on(async {
        let client = connect.client()?;
        execute(&client, command, connect.output).await
    })
}

/// Runs one query and prints the reply. Exits with 1 if the actor or object is not found.
pub async fn execute(
    client: &ApiClient,
    command: &InspectCommand,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    if let InspectCommand::Checksum { .. } = command {
        return checksum::run(client, output).await;
    }
    let mut request = InspectRequest::from_command(command, &client.namespace)?;
    if let InspectCommand::Inspect { actor, .. } | InspectCommand::Mailbox { actor, .. } = command {
        let actor = parse_actor_name(actor)?;
        if request.host.is_none() {
            request.host = locate(client, &actor).await?;
        }
        let response = send(client, &request).await?;
        response.report_unresponsive_hosts();
        let code = response.print(output)?;
        if output == OutputFormat::Text && code == ExitCode::SUCCESS {
            work::queue::print_preview(client, request.host.as_deref(), actor).await;
        }
        return Ok(code);
    }
    let response = send(client, &request).await?;
    response.report_unresponsive_hosts();
    let reply = response.reply()?;
    if let (
        InspectCommand::Links { .. } | InspectCommand::Certs { .. },
        InspectionReply::Inspect { report },
    ) = (command, &reply)
    {
        let state = report.state.as_deref().context(
            "timed out waiting for the host to report its connections and certificates; try again",
        )?;
        let state: Value = serde_json::from_str(state)
            .context("failed to parse the host's report of its connections and certificates")?;
        match (output, command) {
            (OutputFormat::Json, _) => print::json(&state),
            (OutputFormat::Text, InspectCommand::Certs { .. }) => {
                print!("{}", peer_connections::render_certificates(&parse(&state)?))
            }
            (OutputFormat::Text, _) => print!("{}", peer_connections::render(&parse(&state)?)),
        }
        return Ok(ExitCode::SUCCESS);
    }
    if let (InspectCommand::Raft { .. }, InspectionReply::Inspect { report }) = (command, &reply) {
        let state =
            report.state.as_deref().context("the store actor did not report its state in time")?;
        let state: Value =
            serde_json::from_str(state).context("failed to parse the state of the store actor")?;
        match output {
            OutputFormat::Json => print::json(&state),
            OutputFormat::Text => print!("{}", raft::render(&parse(&state)?)),
        }
        return Ok(ExitCode::SUCCESS);
    }
    if let (InspectCommand::Actors { tree: true, .. }, InspectionReply::Actors { actors }) =
        (command, &reply)
        && output == OutputFormat::Text
        && !actors.is_empty()
    {
        print!("{}", tree::render(actors));
        return Ok(ExitCode::SUCCESS);
    }
    response.print(output)
}

/// The host in `--host` or in `ACTOR@HOST`.
pub(super) fn named_host(command: &InspectCommand) -> anyhow::Result<Option<&str>> {
    let actor_host = match command {
        InspectCommand::Inspect { actor, .. }
        | InspectCommand::Mailbox { actor, .. }
        | InspectCommand::Queue { actor, .. }
        | InspectCommand::Tap { actor, .. } => actor.split_once('@').map(|(_, host)| host),
        _ => None,
    };
    let host = command.host().or(actor_host);
    if let Some(host) = host
        && let Some(invalid) = host.chars().find(|it| !it.is_alphanumeric() && !"-.*".contains(*it))
    {
        bail!("invalid host name {host:?}: it contains {invalid:?}");
    }
    Ok(host)
}

pub(super) fn inspection_path(host: Option<&str>) -> String {
    match host {
        Some(host) => format!("/kactor/v1/insight?host={host}"),
        None => "/kactor/v1/insight".to_owned(),
    }
}

/// A query and the host that it is for.
pub(super) struct InspectRequest {
    pub query: InspectionQuery,
    /// `None` means the host that the client is connected to.
    pub host: Option<String>,
}

impl InspectRequest {
    /// Cluster-wide queries go to all hosts unless one is named.
    pub fn from_command(command: &InspectCommand, namespace: &str) -> anyhow::Result<Self> {
        let is_cluster_wide = matches!(
            command,
            InspectCommand::Actors { .. }
                | InspectCommand::Trace { .. }
                | InspectCommand::Why { .. }
                | InspectCommand::Dead { .. }
        );
        let host = named_host(command)?.or(is_cluster_wide.then_some(ALL_HOSTS));
        Ok(Self { query: to_query(command, namespace)?, host: host.map(str::to_owned) })
    }
}

/// The raw reply, and the hosts that did not respond.
pub struct InspectResponse {
    pub json: Value,
    pub unresponsive_hosts: Vec<Value>,
}

impl InspectResponse {
    pub fn reply(&self) -> anyhow::Result<InspectionReply> {
        parse(&self.json)
    }

    pub fn report_unresponsive_hosts(&self) {
        for it in &self.unresponsive_hosts {
            eprintln!(
                "no response from host {}: {}",
                escape(as_text(&it["host"])),
                escape(as_text(&it["why"]))
            );
        }
    }

    /// Prints the reply. The exit code is 1 if the actor or object is not found.
    pub fn print(&self, output: OutputFormat) -> anyhow::Result<ExitCode> {
        let reply = self.reply()?;
        match output {
            OutputFormat::Json => print::json(&self.json),
            OutputFormat::Text => print!("{}", render(&reply, &self.row_hosts())),
        }
        Ok(if matches!(reply, InspectionReply::NotFound { .. }) {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    }

    pub fn render(&self) -> anyhow::Result<String> {
        Ok(render(&self.reply()?, &self.row_hosts()))
    }

    /// Returns the host of each row, if the rows come from more than one host.
    fn row_hosts(&self) -> RowHosts {
        let fields = self.json.as_object().into_iter().flat_map(|it| it.values());
        let lists = fields.filter_map(Value::as_object).flatten();
        let lists = lists.filter_map(|(name, it)| Some((name.clone(), it.as_array()?)));
        let host = |row: &Value| as_text(&row["host"]).to_owned();
        let row_hosts: RowHosts =
            lists.map(|(name, rows)| (name.into(), rows.iter().map(host).collect())).collect();
        let distinct_hosts: BTreeSet<&String> = row_hosts.values().flatten().collect();
        if distinct_hosts.len() > 1 { row_hosts } else { RowHosts::new() }
    }
}

/// For each list in a reply, the host of every row. Empty if all rows come from one host.
type RowHosts = BTreeMap<String, Vec<String>>;

/// Renders a table, with a leading HOST column if the rows come from several hosts. `list` is the JSON key of the rows,
/// such as `notes` (trace events) or `letters` (dead letters).
fn table_with_hosts(
    hosts: &RowHosts,
    list: &str,
    header: &[&str],
    mut rows: Vec<Vec<String>>,
) -> String {
    let Some(hosts) = hosts.get(list).filter(|it| it.len() == rows.len()) else {
        return table(header, &rows);
    };
    for (row, host) in rows.iter_mut().zip(hosts) {
        row.insert(0, host.clone());
    }
    table(&[&["HOST"], header].concat(), &rows)
}

fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Posts the query to the inspection API (`insight`). The reply's key `unanswered` lists the hosts that did not
/// respond, each with its error in `why`.
pub(super) async fn send(
    client: &ApiClient,
    request: &InspectRequest,
) -> anyhow::Result<InspectResponse> {
    let path = inspection_path(request.host.as_deref());
    let response = client.post(&path, &kactor_json::to_value(&request.query)?).await?;
    let mut json = response.json()?;
    let unresponsive_hosts = json.as_object_mut().and_then(|it| it.remove("unanswered"));
    let unresponsive_hosts =
        unresponsive_hosts.and_then(|it| it.as_array().cloned()).unwrap_or_default();
    Ok(InspectResponse { json, unresponsive_hosts })
}

fn to_query(command: &InspectCommand, namespace: &str) -> anyhow::Result<InspectionQuery> {
    let limit = DEFAULT_ROW_LIMIT;
    Ok(match command {
        InspectCommand::Actors { prefix, .. } => {
            InspectionQuery::Actors { prefix: prefix.clone(), limit }
        }
        InspectCommand::Inspect { actor, .. } => {
            InspectionQuery::Inspect { actor: parse_actor_name(actor)? }
        }
        InspectCommand::Mailbox { actor, .. } => {
            InspectionQuery::Mailbox { actor: parse_actor_name(actor)?, limit }
        }
        InspectCommand::Tap { actor, .. } => {
            InspectionQuery::Tap { actor: parse_actor_name(actor)?, after: 0, limit }
        }
        InspectCommand::Trace { target, .. } => match target.parse::<TraceId>() {
            Ok(trace) if target.len() == 16 => InspectionQuery::Trace { trace, limit },
            _ => InspectionQuery::TraceOf { key: object_key(target, namespace)?, limit },
        },
        InspectCommand::Why { object, .. } => {
            let object = object.as_deref().unwrap_or_default();
            InspectionQuery::Why { key: object_key(object, namespace)?, limit }
        }
        InspectCommand::Dead { .. } => InspectionQuery::Dead { limit },
        InspectCommand::Raft { .. } => {
            InspectionQuery::Inspect { actor: parse_actor_name("store")? }
        }
        InspectCommand::Checksum { .. } => {
            bail!("`checksum` applies to the cluster, not to an actor")
        }
        InspectCommand::Links { .. } | InspectCommand::Certs { .. } => {
            InspectionQuery::Inspect { actor: parse_actor_name("links")? }
        }
        InspectCommand::Top { .. }
        | InspectCommand::Queue { .. }
        | InspectCommand::Requests { .. }
        | InspectCommand::Decisions { .. } => bail!("this command sends a work query"),
    })
}

pub(super) fn parse_actor_name(text: &str) -> anyhow::Result<ActorName> {
    let text = text.split_once('@').map_or(text, |(actor, _)| actor);
    ActorName::new(text)
        .with_context(|| format!("invalid actor name {text:?}; `kactor actors` lists the actors"))
}

/// Converts `pod/web`, `pod/default/web` or `deployments.apps/default/web` to a store key. Custom resources are given
/// by plural and group: `widgets.example.com/default/web`, or `widgets.example.com//web` if cluster-scoped.
pub fn object_key(text: &str, default_namespace: &str) -> anyhow::Result<String> {
    if text.starts_with('/') {
        return Ok(text.to_owned());
    }
    let mut parts = text.split('/');
    let kind = parts.next().unwrap_or_default();
    let (resource_name, group) = kind
        .split_once('.')
        .map_or((kind, None), |(resource_name, group)| (resource_name, Some(group)));
    let built_in_kind = kactor_objects::registry::registry().iter().find(|it| {
        let name_matches = it.resource == resource_name
            || it.singular == resource_name
            || it.short_names.contains(&resource_name);
        name_matches && group.is_none_or(|group| group == it.group)
    });
    let (group, resource, is_namespaced) = match (built_in_kind, group) {
        (Some(it), _) => (it.group, it.resource, it.is_namespaced()),
        // API groups of custom resources are domain names. Only the cluster knows which ones exist.
        (None, Some(group)) if group.contains('.') => (group, resource_name, true),
        (None, _) => {
            bail!("unknown resource type {kind:?}; `kubectl api-resources` lists the known types")
        }
    };
    let rest: Vec<&str> = parts.collect();
    let (namespace, object) = match rest.as_slice() {
        [object] if is_namespaced => (default_namespace, *object),
        [object] => ("", *object),
        [namespace, object] => (*namespace, *object),
        _ => bail!("invalid object {text:?}: expected KIND/NAME or KIND/NAMESPACE/NAME"),
    };
    Ok(format!("/{group}/{resource}/{namespace}/{object}"))
}

fn render(reply: &InspectionReply, hosts: &RowHosts) -> String {
    match reply {
        InspectionReply::Actors { actors } if actors.is_empty() => {
            "no actor name has this prefix; `actors` lists all actors\n".to_owned()
        }
        InspectionReply::Actors { actors } | InspectionReply::Top { actors } => {
            actors_table(actors, hosts)
        }
        InspectionReply::Inspect { report } => {
            let mut out = actors_table(std::slice::from_ref(&report.row), hosts);
            if let Some(handling) = &report.handling {
                out.push_str(&format!(
                    "handling {} for {} ms (trace {})\n",
                    handling.message, handling.elapsed_ms, handling.trace
                ));
            }
            match report.state.as_deref().map(serde_json::from_str::<Value>) {
                Some(Ok(state)) => out.push_str(&escape_json(&format!("state {state:#}\n"))),
                Some(Err(_)) => {
                    let state = report.state.as_deref().unwrap_or_default();
                    out.push_str(&format!("state {}\n", escape(state)));
                }
                None => out.push_str("state: the actor did not respond in time\n"),
            }
            if !report.children.is_empty() {
                let names: Vec<&str> = report.children.iter().map(ActorName::as_str).collect();
                out.push_str(&format!("children {}\n", escape(&names.join(" "))));
            }
            out.push_str(&records_table(&report.recent_messages, hosts));
            out
        }
        InspectionReply::Mailbox { messages } if messages.is_empty() => {
            "the mailbox is empty\n".to_owned()
        }
        InspectionReply::Mailbox { messages } => {
            let row = |it: &kactor_protocol::inspection::MailboxRow| {
                vec![
                    it.message.clone(),
                    it.from.clone(),
                    format!("{} ms", it.queued_ms),
                    it.trace.to_string(),
                ]
            };
            table(
                &["MESSAGE", "FROM", "WAITS", "TRACE"],
                &messages.iter().map(row).collect::<Vec<_>>(),
            )
        }
        InspectionReply::Tap { records: rows, .. } => records_table(rows, hosts),
        InspectionReply::Trace { records: rows, trace_events }
        | InspectionReply::TraceOf { records: rows, trace_events } => {
            if rows.is_empty() && trace_events.is_empty() {
                return "no records found; they may have been evicted\n".to_owned();
            }
            format!("{}{}", records_table(rows, hosts), trace_events_table(trace_events, hosts))
        }
        InspectionReply::Why { trace_events } if trace_events.is_empty() => {
            "nothing has been recorded for this object since kactor started\n".to_owned()
        }
        InspectionReply::Why { trace_events } => trace_events_table(trace_events, hosts),
        InspectionReply::Dead { dead_letters, total } => {
            let row = |it: &kactor_protocol::inspection::DeadLetterRow| {
                vec![
                    format_time(it.at),
                    it.message.clone(),
                    it.from.clone(),
                    it.to.clone(),
                    it.reason.clone(),
                ]
            };
            let rows: Vec<_> = dead_letters.iter().map(row).collect();
            format!(
                "{total} dead letters since kactor started\n{}",
                if rows.is_empty() {
                    String::new()
                } else {
                    table_with_hosts(
                        hosts,
                        "letters",
                        &["AT", "MESSAGE", "FROM", "TO", "REASON"],
                        rows,
                    )
                }
            )
        }
        InspectionReply::NotFound { what } => {
            format!("{} not found; `kactor actors` lists the actors\n", escape(what))
        }
    }
}

/// Formats a timestamp with millisecond precision.
pub(super) fn format_time(at: Timestamp) -> String {
    let micro = at.rfc3339_micro();
    format!("{}Z", &micro[..micro.len() - 4])
}

fn actors_table(actors: &[ActorRow], hosts: &RowHosts) -> String {
    let row = |it: &ActorRow| {
        vec![
            it.address.name.to_string(),
            it.kind.clone(),
            format!("{:?}", it.status),
            it.executor.clone(),
            format!("{}/{}", it.mailbox_len, it.mailbox_len_max),
            it.handled.to_string(),
            format!("{:.1}", it.busy_us as f64 / 1000.0),
            it.restarts.to_string(),
            it.last_error.clone().unwrap_or_default(),
        ]
    };
    // `LANE` is the executor that the actor runs on.
    let header = [
        "ACTOR",
        "KIND",
        "STATUS",
        "LANE",
        "MAILBOX",
        "HANDLED",
        "BUSY-MS",
        "RESTARTS",
        "LAST-ERROR",
    ];
    table_with_hosts(hosts, "actors", &header, actors.iter().map(row).collect())
}

fn records_table(rows: &[HandledMessageRow], hosts: &RowHosts) -> String {
    let row = |it: &HandledMessageRow| {
        vec![
            format_time(it.at),
            it.actor.to_string(),
            it.message.clone(),
            it.from.clone(),
            it.trace.to_string(),
            it.summary.clone(),
        ]
    };
    if rows.is_empty() {
        return String::new();
    }
    let header = ["AT", "ACTOR", "MESSAGE", "FROM", "TRACE", "NOTE"];
    table_with_hosts(hosts, "records", &header, rows.iter().map(row).collect())
}

fn trace_events_table(events: &[TraceEventRow], hosts: &RowHosts) -> String {
    let row = |it: &TraceEventRow| vec![format_time(it.at), it.actor.clone(), it.text.clone()];
    if events.is_empty() {
        return String::new();
    }
    table_with_hosts(hosts, "notes", &["AT", "WHO", "WHAT"], events.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use kactor_json::json;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(subcommand)]
        command: InspectCommand,
    }

    #[test]
    fn selects_target_hosts_by_command_flag_and_actor_name() {
        for (line, host) in [
            ("actors", Some("*")),
            ("trace pod/web", Some("*")),
            ("why pod/web --host n2", Some("n2")),
            ("inspect store", None),
            ("inspect store@n2", Some("n2")),
            ("mailbox store@n2", Some("n2")),
            ("tap store@n2 --max 1", Some("n2")),
            ("links", None),
            ("links --host n3", Some("n3")),
        ] {
            let command =
                TestCli::try_parse_from(format!("kactor {line}").split(' ')).unwrap().command;
            let request = InspectRequest::from_command(&command, "default").unwrap();
            assert_eq!(request.host.as_deref(), host, "{line}");
            if let InspectionQuery::Inspect { actor } | InspectionQuery::Mailbox { actor, .. } =
                request.query
            {
                assert!(["store", "links"].contains(&actor.as_str()), "{line}: {actor}");
            }
        }
        let invalid = TestCli::try_parse_from(["kactor", "dead", "--host", "a&b"]).unwrap().command;
        assert!(InspectRequest::from_command(&invalid, "default").is_err());
    }

    #[test]
    fn host_column_appears_only_for_multiple_hosts() {
        let event = |host: &str| {
            json!({ "at": 1, "actor": "scheduler", "key": "k", "trace": 1, "cause": 0,
                "text": "bound", "host": host })
        };
        let response = |hosts: [&str; 2]| InspectResponse {
            json: json!({ "Why": { "notes": hosts.map(event) } }),
            unresponsive_hosts: Vec::new(),
        };
        let lines =
            |response: &InspectResponse| render(&response.reply().unwrap(), &response.row_hosts());
        assert!(
            lines(&response(["a", "b"])).starts_with("HOST"),
            "{}",
            lines(&response(["a", "b"]))
        );
        assert!(lines(&response(["a", "a"])).starts_with("AT"));
    }

    #[test]
    fn object_key_accepts_kubectl_names() {
        for (text, key) in [
            ("pod/web", "//pods/default/web"),
            ("po/kube-system/dns", "//pods/kube-system/dns"),
            ("deployment/web", "/apps/deployments/default/web"),
            ("deploy/web", "/apps/deployments/default/web"),
            ("deployments.apps/ns/web", "/apps/deployments/ns/web"),
            ("node/n1", "//nodes//n1"),
            ("widgets.example.com/ns/web", "/example.com/widgets/ns/web"),
            ("//pods/a/b", "//pods/a/b"),
        ] {
            assert_eq!(object_key(text, "default").unwrap(), key);
        }
        assert!(
            object_key("nonsense/x", "default").unwrap_err().to_string().contains("api-resources")
        );
        assert!(object_key("pod", "default").unwrap_err().to_string().contains("KIND/NAME"));
    }
}
