//! Answers the question of `kactor why` once, as text and as JSON.

use anyhow::ensure;
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_json::Value;
use kactor_protocol::inspection::{InspectionReply, TraceEventRow};
use kactor_why::{Explanation, HealthVerdict, ObjectRef, ProblemList, TrafficDestination};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    ClientReader, current_state, explain, local_addresses, render, render_state, render_verdict,
    resolve_key,
};
use crate::commands::insight::output::{HostRow, TraceEventsOutput};
use crate::commands::insight::{InspectRequest, InspectResponse, print_rows, send};
use crate::commands::pod_paths::{self, PodPaths};
use crate::failure::ErrorCode;
use crate::flags::{ConnectArgs, OutputFormat};
use crate::print::AnyObject;

const NAMESPACE_KEY_PREFIX: &str = "//namespaces//";
const NODE_KEY_PREFIX: &str = "//nodes//";

pub(super) struct Question<'a> {
    pub client: &'a ApiClient,
    pub connect: &'a ConnectArgs,
    pub subject: Subject,
}

pub(super) enum Subject {
    /// The objects of a kind, or of `all`.
    Kind {
        kind: String,
        namespace: Option<String>,
    },
    Object {
        key: String,
        history: InspectRequest,
    },
    Traffic {
        source: ObjectRef,
        destination: TrafficDestination,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// For a check during a wait, which asks no other host.
    VerdictOnly,
    Brief,
    Normal,
    Verbose,
}

/// What an answer means for a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    /// It may have notes.
    Good,
    /// Work is in progress, no rule explains the state, or there is nothing to check.
    Undecided,
    Unreadable,
    Problem,
}

impl Health {
    fn new(verdict: HealthVerdict, unreadable: &[String]) -> Self {
        match verdict {
            HealthVerdict::Healthy => Self::Good,
            HealthVerdict::Problem => Self::Problem,
            HealthVerdict::Unknown if !unreadable.is_empty() => Self::Unreadable,
            HealthVerdict::Unknown | HealthVerdict::Waiting => Self::Undecided,
        }
    }

    fn of(explanation: &Explanation) -> Self {
        match explanation.finding.verdict {
            HealthVerdict::Unknown if explanation.finding.is_note() => Self::Good,
            verdict => Self::new(verdict, &explanation.unreadable),
        }
    }
}

pub(super) struct Answer {
    pub health: Health,
    text: String,
    fields: AnswerFields,
}

#[derive(Serialize, JsonSchema)]
pub enum WhyOutput<'a> {
    Why(&'a AnswerFields),
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AnswerFields {
    verdict: HealthVerdict,
    /// For one object, or for traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    explanation: Option<Explanation>,
    /// For a kind, a namespace or the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<ProblemList>,
    /// For a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pod_paths: Option<PodPaths>,
    /// The history of one object: its trace events, newest last. Missing with `--brief`.
    #[serde(skip_serializing_if = "Option::is_none")]
    notes: Option<Vec<HostRow<TraceEventRow>>>,
    /// A summary of the current state of one object and its pods, whose fields depend on the kind. Missing with
    /// `--brief`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<AnyObject>")]
    now: Option<Value>,
}

impl AnswerFields {
    fn new(verdict: HealthVerdict) -> Self {
        Self { verdict, explanation: None, problems: None, pod_paths: None, notes: None, now: None }
    }
}

impl Answer {
    fn of_explanation(explanation: Explanation) -> Self {
        let (health, text) = (Health::of(&explanation), render(&explanation));
        let fields = AnswerFields::new(explanation.finding.verdict);
        Self { health, text, fields: AnswerFields { explanation: Some(explanation), ..fields } }
    }

    fn of_problems(problems: ProblemList, namespace: Option<&str>) -> Self {
        let verdict = problems.verdict();
        Self {
            health: Health::new(verdict, &problems.unreadable),
            text: render_verdict(verdict, &problems.lines(&place(namespace))),
            fields: AnswerFields { problems: Some(problems), ..AnswerFields::new(verdict) },
        }
    }

    pub fn print(&self, output: OutputFormat) -> anyhow::Result<()> {
        match output {
            OutputFormat::Json => print_rows(&WhyOutput::Why(&self.fields))?,
            OutputFormat::Text => print!("{}", self.text),
        }
        Ok(())
    }

    /// Whether the object has ended, as a failed Job has, so that its health can no longer change.
    pub fn is_final(&self) -> bool {
        self.fields.explanation.as_ref().is_some_and(|it| it.is_final)
    }

    pub fn headline(&self) -> &str {
        let cause = self.fields.explanation.as_ref().map(|it| &it.finding.cause);
        let first_group = self.fields.problems.as_ref().and_then(|it| it.groups.first());
        cause.or(first_group.map(|it| &it.cause)).map_or("nothing was checked", String::as_str)
    }
}

fn place(namespace: Option<&str>) -> String {
    namespace.map_or("in the cluster".to_owned(), |it| format!("in the namespace {it}"))
}

impl Question<'_> {
    pub async fn answer(&self, detail: Detail) -> anyhow::Result<Answer> {
        match &self.subject {
            Subject::Kind { kind, namespace } => {
                self.list_problems(kind, namespace.as_deref()).await
            }
            Subject::Object { key, .. } if detail == Detail::VerdictOnly => {
                let (reader, object) = (ClientReader(self.client), ObjectRef::from_key(key));
                let explanation = kactor_why::explain(&reader, &object, None).await;
                Ok(self.add_contents(key, explanation).await)
            }
            Subject::Object { key, history } => self.explain_object(key, history, detail).await,
            Subject::Traffic { source, destination } => {
                let reader = ClientReader(self.client);
                let explanation = kactor_why::check_traffic(&reader, source, destination).await;
                // A note is no proof that the traffic passes.
                let health = Health::new(explanation.finding.verdict, &explanation.unreadable);
                Ok(Answer { health, ..Answer::of_explanation(explanation) })
            }
        }
    }

    async fn list_problems(
        &self,
        kind: &str,
        mut namespace: Option<&str>,
    ) -> anyhow::Result<Answer> {
        let (client, reader) = (self.client, ClientReader(self.client));
        let kind = match kind {
            "all" => None,
            _ => {
                Some(resolve_key(client, &format!("{kind}/"), namespace.unwrap_or_default()).await?)
            }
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
        // After a failed read, the list says more than another failure would, and a wait can go on.
        if let Some(name) = namespace.filter(|_| problems.checked == 0) {
            let response = client.get(&format!("/api/v1/namespaces/{name}")).await;
            let message = format!("namespace {name:?} does not exist; `kubectl get ns` lists them");
            ensure!(!response.is_ok_and(|it| it.code == 404), ErrorCode::NotFound.error(message));
        }
        Ok(Answer::of_problems(problems, namespace))
    }

    /// A Namespace that is fine by itself gets the verdict of its objects.
    async fn add_contents(&self, key: &str, mut explanation: Explanation) -> Answer {
        let finding = &mut explanation.finding;
        let has_own_state =
            matches!(finding.verdict, HealthVerdict::Problem | HealthVerdict::Waiting);
        let Some(namespace) = key.strip_prefix(NAMESPACE_KEY_PREFIX).filter(|_| !has_own_state)
        else {
            return Answer::of_explanation(explanation);
        };
        let list = kactor_why::find_problems(&ClientReader(self.client), Some(namespace)).await;
        finding.verdict = list.verdict();
        (finding.code, finding.confidence) = list.worst_code();
        finding.cause = list.summary(&place(Some(namespace)));
        let mut answer = Answer::of_problems(list, Some(namespace));
        answer.fields.explanation = Some(explanation);
        answer
    }

    /// The text has the history if the user asked for it or no cause is known. The history is optional, because it needs
    /// a cluster-wide permission.
    async fn explain_object(
        &self,
        key: &str,
        history: &InspectRequest,
        detail: Detail,
    ) -> anyhow::Result<Answer> {
        let (client, connect) = (self.client, self.connect);
        let history =
            send(client, history).await.inspect(InspectResponse::report_unresponsive_hosts);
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
        let health_by_objects = Health::of(&explanation);
        let is_unexplained =
            explanation.finding.verdict == HealthVerdict::Unknown && !explanation.finding.is_note();
        if let Err(error) = &history {
            let subject = "the history of rejected writes and of the controllers' decisions";
            explanation.unreadable.push(format!("{subject}: {error:#}"));
        }
        let mut answer = self.add_contents(key, explanation).await;
        let is_list = answer.fields.problems.is_some();
        if !is_list {
            answer.health = health_by_objects;
        }
        if let Some(node) = key.strip_prefix(NODE_KEY_PREFIX)
            && let Some(paths) = pod_paths::fetch(client, Some(node.to_owned())).await
        {
            answer.text += &format!("\n{}", paths.render());
            answer.fields.pod_paths = Some(paths);
        }
        match (connect.output, detail) {
            (_, Detail::Brief | Detail::VerdictOnly) => {}
            (OutputFormat::Json, _) => {
                let notes = history.and_then(|it| parse::<TraceEventsOutput>(&it.json));
                let notes = notes.map(|TraceEventsOutput::Why { notes }| notes);
                answer.fields.notes = Some(notes.unwrap_or_default());
                answer.fields.now = Some(current_state(client, key).await);
            }
            (OutputFormat::Text, Detail::Normal) if is_list || !is_unexplained => {}
            (OutputFormat::Text, _) => {
                answer.text.push('\n');
                if let Ok(history) = &history {
                    answer.text += &history.render()?;
                }
                answer.text += &render_state(&current_state(client, key).await);
            }
        }
        Ok(answer)
    }
}
