//! `kactor why`: connects the API client and the recorded trace events to `kactor_why`, which finds the cause.

use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::{bail, ensure};
use kactor_apiserver::ALL_HOSTS;
use kactor_client::ApiClient;
use kactor_client::admin_api::WHAT_IF_PATH;
use kactor_client::blocking::block_on;
use kactor_control::what_if::WhatIfQuery;
use kactor_json::{Value, json};
use kactor_objects::registry::registry;
use kactor_protocol::Timestamp;
use kactor_protocol::inspection::{InspectionReply, TraceEventRow};
use kactor_protocol::work::{SLOW_MS, WorkQuery, format_ms};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;
use kactor_why::{
    ApiReadError, ApiReader, Explanation, HealthVerdict, ObjectRef, TrafficDestination,
};

use super::insight::{InspectRequest, InspectResponse, object_key, query_work, send};
use super::pod_paths;
use crate::color::{Colors, Tone};
use crate::flags::{ConnectArgs, InspectCommand, OutputFormat};
use crate::print;

mod local_addresses;

const NAMESPACE_KEY_PREFIX: &str = "//namespaces//";
const NODE_KEY_PREFIX: &str = "//nodes//";
const NO_SOURCE_POD: &str =
    "--to needs a pod as the source, as in `kactor why pod/NAME --to service/NAME:80`";

/// Each call of `Env::host` starts a runtime that is never freed.
static CLOCK: LazyLock<Env> = LazyLock::new(Env::host);

/// The time by which the server's objects are judged.
pub(super) fn now(client: &ApiClient) -> Timestamp {
    client.simulated_time().unwrap_or_else(|| CLOCK.wall())
}

pub(super) struct ClientReader<'a>(pub &'a ApiClient);

#[async_trait::async_trait]
impl ApiReader for ClientReader<'_> {
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
        let body = match self.0.get(path).await {
            Ok(response) if response.code == 404 => return Ok(None),
            response => response.and_then(|it| it.json()),
        };
        body.map(Some).map_err(|error| ApiReadError { message: format!("{error:#}") })
    }

    async fn get_text(&self, path: &str) -> Result<Option<String>, ApiReadError> {
        let text = self.0.get(path).await.and_then(|it| match it.code {
            200 | 204 => Ok(Some(String::from_utf8_lossy(&it.body).into_owned())),
            _ => it.json().map(|_| None),
        });
        text.map_err(|error| ApiReadError { message: format!("{error:#}") })
    }

    fn now(&self) -> Option<Timestamp> {
        Some(now(self.0))
    }

    fn is_simulated(&self) -> bool {
        self.0.simulated_time().is_some()
    }
}

pub fn run(command: &InspectCommand) -> anyhow::Result<ExitCode> {
    block_on(async { execute(&command.connect().client()?, command.clone()).await })
}

pub(super) async fn execute(
    client: &ApiClient,
    mut command: InspectCommand,
) -> anyhow::Result<ExitCode> {
    let connect = command.connect().clone();
    let InspectCommand::Why { object, name, all_namespaces, to, verbose, .. } = &mut command else {
        bail!("expected the `why` command")
    };
    // A worker does not serve the Kubernetes API, so it has only the history.
    let api = client.get("/api").await?;
    let has_api = api.code == 200;
    let text = join_kind_and_name(object.as_deref(), name.as_deref())?;
    if !text.contains('/') {
        ensure!(to.is_none(), NO_SOURCE_POD);
        ensure!(
            api.code != 401,
            "the cluster rejected the credentials: {}",
            escape(&api.message())
        );
        ensure!(
            has_api,
            "this host does not serve the Kubernetes API (status {}); run `kactor why` on a control host, or pass \
             --kubeconfig",
            api.code
        );
        let is_one_namespace = !*all_namespaces
            && (connect.remote.namespace.is_some() || !may_list_all_pods(client).await);
        let namespace = is_one_namespace.then_some(client.namespace.as_str());
        print_problems(client, &text, namespace, connect.output).await?;
        return Ok(ExitCode::SUCCESS);
    }
    ensure!(!*all_namespaces, "-A cannot be used with a name; pass the object's namespace with -n");
    let key = resolve_key(client, &text, &client.namespace).await?;
    if let Some(destination) = to {
        return check_traffic(client, &key, destination, connect.output).await;
    }
    let verbose = *verbose;
    *object = Some(key.clone());
    let history = send(client, &InspectRequest::from_command(&command, &client.namespace)?).await;
    if let Ok(history) = &history {
        history.report_unresponsive_hosts();
    }
    if !has_api {
        return history?.print(connect.output);
    }
    print_explanation(client, &key, history, verbose, &connect).await?;
    Ok(ExitCode::SUCCESS)
}

/// Converts kubectl's `KIND NAME` to `KIND/NAME`. Without a name, the result has no slash.
fn join_kind_and_name(object: Option<&str>, name: Option<&str>) -> anyhow::Result<String> {
    Ok(match (object.unwrap_or("all"), name) {
        (object, None) => object.to_owned(),
        (kind, Some(name)) if !kind.contains('/') => format!("{kind}/{name}"),
        _ => bail!("name one object, as KIND/NAME or as KIND NAME"),
    })
}

async fn may_list_all_pods(client: &ApiClient) -> bool {
    !client.get("/api/v1/pods?limit=1").await.is_ok_and(|it| it.code == 403)
}

/// Lists the problems of a kind, or of `all`.
async fn print_problems(
    client: &ApiClient,
    kind: &str,
    mut namespace: Option<&str>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let reader = ClientReader(client);
    let kind = match kind {
        "all" => None,
        _ => Some(resolve_key(client, &format!("{kind}/"), namespace.unwrap_or_default()).await?),
    };
    let problems = match kind.as_deref() {
        None => kactor_why::find_problems(&reader, namespace).await,
        // The problems of a namespace are those of its objects.
        Some(NAMESPACE_KEY_PREFIX) => {
            namespace = None;
            kactor_why::find_problems(&reader, None).await
        }
        Some(key) => {
            let kind = ObjectRef::from_key(key);
            namespace = namespace.filter(|_| !kind.namespace.is_empty());
            kactor_why::find_problems_of_kind(&reader, &kind).await
        }
    };
    if let Some(name) = namespace.filter(|_| problems.checked == 0) {
        let is_missing = client.get(&format!("/api/v1/namespaces/{name}")).await?.code == 404;
        ensure!(!is_missing, "namespace {name:?} does not exist; `kubectl get ns` lists them");
    }
    match output {
        OutputFormat::Json => {
            let verdict = problems.verdict();
            print::json(&json!({ "Why": { "verdict": verdict, "problems": problems } }));
        }
        OutputFormat::Text => {
            print!("{}", render_verdict(problems.verdict(), &problems.lines(&place(namespace))))
        }
    }
    Ok(())
}

fn place(namespace: Option<&str>) -> String {
    namespace.map_or("in the cluster".to_owned(), |it| format!("in the namespace {it}"))
}

/// Prints the cause of an object's state, followed by its history if the user asked for that or no cause is known.
/// The history is optional, because it needs a cluster-wide permission.
async fn print_explanation(
    client: &ApiClient,
    key: &str,
    history: anyhow::Result<InspectResponse>,
    verbose: bool,
    connect: &ConnectArgs,
) -> anyhow::Result<()> {
    let events = match history.as_ref().map(InspectResponse::reply) {
        Ok(Ok(InspectionReply::Why { trace_events })) => trace_events,
        _ => Vec::new(),
    };
    let mut explanation = explain(client, key, &events).await;
    if client.simulated_time().is_none()
        && let Some(cluster) = connect.remote.local_cluster(connect.data_dir.as_deref())
    {
        local_addresses::add(client, &cluster, key, &mut explanation).await;
    }
    let has_own_state =
        matches!(explanation.finding.verdict, HealthVerdict::Problem | HealthVerdict::Waiting);
    let (mut text, mut problems) = (String::new(), Value::Null);
    if let Some(namespace) = key.strip_prefix(NAMESPACE_KEY_PREFIX).filter(|_| !has_own_state) {
        let list = kactor_why::find_problems(&ClientReader(client), Some(namespace)).await;
        let place = place(Some(namespace));
        explanation.finding.verdict = list.verdict();
        (explanation.finding.code, explanation.finding.confidence) = list.worst_code();
        explanation.finding.cause = list.summary(&place);
        (text, problems) =
            (render_verdict(list.verdict(), &list.lines(&place)), kactor_json::to_value(list)?);
    }
    if let Err(error) = &history {
        let subject = "the history of rejected writes and of the controllers' decisions";
        explanation.unreadable.push(format!("{subject}: {error:#}"));
    }
    let paths = match key.strip_prefix(NODE_KEY_PREFIX) {
        Some(node) => pod_paths::fetch(client, Some(node.to_owned())).await,
        None => None,
    };
    if connect.output == OutputFormat::Json {
        let mut json = history.map_or_else(|_| json!({ "Why": { "notes": [] } }), |it| it.json);
        json["Why"]["now"] = current_state(client, key).await;
        json["Why"]["explanation"] = kactor_json::to_value(explanation)?;
        if let Some(paths) = &paths {
            json["Why"]["podPaths"] = kactor_json::to_value(paths)?;
        }
        if !problems.is_null() {
            json["Why"]["problems"] = problems;
        }
        print::json(&json);
        return Ok(());
    }
    let is_unexplained = text.is_empty()
        && explanation.finding.verdict == HealthVerdict::Unknown
        && !explanation.finding.is_note();
    if text.is_empty() {
        text = render(&explanation);
    }
    if let Some(paths) = &paths {
        text.push('\n');
        text.push_str(&paths.render());
    }
    if verbose || is_unexplained {
        text.push('\n');
        if let Ok(history) = &history {
            text.push_str(&history.render()?);
        }
        text.push_str(&render_state(&current_state(client, key).await));
    }
    print!("{text}");
    Ok(())
}

pub(super) async fn resolve_key(
    client: &ApiClient,
    object: &str,
    namespace: &str,
) -> anyhow::Result<String> {
    let discovered = match has_built_in_kind(object) {
        true => None,
        false => kactor_why::discover_key(&ClientReader(client), object, namespace).await,
    };
    discovered.map_or_else(|| object_key(object, namespace), Ok)
}

/// An empty name gives the path of the list.
pub(super) async fn object_path(client: &ApiClient, object: &ObjectRef) -> anyhow::Result<String> {
    let ObjectRef { group, resource, namespace, name } = object;
    let api_version = match registry().by_group_resource(group, resource) {
        Some(it) => it.api_version(),
        None => {
            let discovery = client.get(&format!("/apis/{group}")).await?.json()?;
            kactor_model::json::text(&discovery, "preferredVersion.groupVersion").to_owned()
        }
    };
    if [namespace, name].iter().any(|it| it.contains(['?', '#', '%', ' '])) {
        bail!("no object can have this name");
    }
    let root = if group.is_empty() { "api" } else { "apis" };
    let scope =
        if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    Ok(format!("/{root}/{api_version}{scope}/{resource}/{name}").trim_end_matches('/').to_owned())
}

pub(super) async fn is_missing(client: &ApiClient, key: &str) -> bool {
    kactor_why::is_missing(&ClientReader(client), &ObjectRef::from_key(key)).await
}

/// Replaces the argument of `kactor trace` with its store key, if it names an object.
pub async fn resolve_object(client: &ApiClient, command: &InspectCommand) -> InspectCommand {
    let mut command = command.clone();
    if let InspectCommand::Trace { target, .. } = &mut command
        && let Ok(key) = resolve_key(client, target, &client.namespace).await
    {
        *target = key;
    }
    command
}

/// The usual names of built-in kinds need no discovery requests.
fn has_built_in_kind(object: &str) -> bool {
    let name = object.split('/').next().unwrap_or_default();
    registry()
        .iter()
        .any(|it| [it.resource, it.singular].contains(&name) || it.short_names.contains(&name))
}

pub async fn explain(client: &ApiClient, key: &str, history: &[TraceEventRow]) -> Explanation {
    let rejection = last_rejection(history);
    let mut explanation =
        kactor_why::explain(&ClientReader(client), &ObjectRef::from_key(key), rejection).await;
    let finding = &mut explanation.finding;
    if matches!(finding.verdict, HealthVerdict::Waiting | HealthVerdict::Unknown)
        && let Some(wait) = describe_slow_request(client, key).await
    {
        finding.cause = format!("{} {wait}", finding.cause);
        finding.fix.get_or_insert_with(|| "`kactor top` shows what is slow.".to_owned());
    }
    explanation
}

/// No object shows that a request for it is stuck. Only a user who may inspect the hosts learns of it.
async fn describe_slow_request(client: &ApiClient, key: &str) -> Option<String> {
    let query = WorkQuery::Decisions { key: key.to_owned() };
    let response = query_work(client, Some(ALL_HOSTS), query).await.ok()?;
    response.report.requests.iter().find_map(|request| {
        let wait = request.waits_for.as_ref().filter(|it| it.for_ms >= SLOW_MS)?;
        let sender = request.actor.as_ref().unwrap_or(&request.user);
        let (summary, time) = (request.summary(), format_ms(wait.for_ms));
        Some(format!("The request of {sender} to {summary} has waited {time} for {wait}."))
    })
}

/// Returns the state of the object and its pods. An unscheduled pod also gets the scheduler's reason for each node.
async fn current_state(client: &ApiClient, key: &str) -> Value {
    let mut state =
        kactor_why::current_state(&ClientReader(client), &ObjectRef::from_key(key)).await;
    if let Some(lines) = state.get_mut("scheduler") {
        let query = json!(WhatIfQuery::Pending { pod: key.to_owned() });
        if let Ok(mut result) = client.post(WHAT_IF_PATH, &query).await.and_then(|it| it.json()) {
            *lines = result["steps"].take();
        }
    }
    state
}

/// Returns the error of the most recent write, if it failed. A conflict or a missing object is routine for a client.
fn last_rejection(history: &[TraceEventRow]) -> Option<&str> {
    let is_write = |it: &&TraceEventRow| {
        it.actor == "api" && !["get ", "watch "].iter().any(|verb| it.text.starts_with(verb))
    };
    let last = history.iter().filter(is_write).max_by_key(|it| it.at)?;
    let (code, message) = last.text.split_once(": rejected (")?.1.split_once("): ")?;
    (!["404", "409"].contains(&code)).then_some(message)
}

/// Runs `kactor why POD --to DESTINATION`. Exits with 1 unless the pod can reach the destination.
async fn check_traffic(
    client: &ApiClient,
    key: &str,
    destination: &TrafficDestination,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let source = ObjectRef::from_key(key);
    if source.resource != "pods" || !source.group.is_empty() {
        bail!(NO_SOURCE_POD);
    }
    let explanation = kactor_why::check_traffic(&ClientReader(client), &source, destination).await;
    match output {
        OutputFormat::Json => print::json(&json!({ "Why": { "explanation": explanation } })),
        OutputFormat::Text => print!("{}", render(&explanation)),
    }
    let passes = explanation.finding.verdict == HealthVerdict::Healthy;
    Ok(if passes { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn render(explanation: &Explanation) -> String {
    render_verdict(explanation.finding.verdict, &explanation.lines())
}

/// The first line has the color of the verdict.
fn render_verdict(verdict: HealthVerdict, lines: &[String]) -> String {
    let first = match verdict {
        HealthVerdict::Healthy => Tone::Good,
        HealthVerdict::Problem => Tone::Bad,
        HealthVerdict::Waiting | HealthVerdict::Unknown => Tone::Warning,
    };
    let tone = |line: &String| match line.trim_start().split_once(": ").map(|it| it.0) {
        Some("Problem" | "Problem (likely)") => Tone::Bad,
        Some("Waiting" | "Unknown" | "Note" | "Recent warning") => Tone::Warning,
        Some("Fix") => Tone::Emphasis,
        _ => Tone::Plain,
    };
    let (colors, tones) =
        (Colors::of_stdout(), [first].into_iter().chain(lines.iter().skip(1).map(tone)));
    lines.iter().zip(tones).map(|(line, tone)| colors.paint(tone, line) + "\n").collect()
}

fn render_state(state: &Value) -> String {
    kactor_why::state_lines(state).iter().map(|it| format!("{}\n", escape(it))).collect()
}
