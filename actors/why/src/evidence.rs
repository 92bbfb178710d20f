//! Reads the facts that are not in API objects: a container's output, the sockets that listen in a pod, the denied
//! requests of a ServiceAccount, and an object's history. `None` means that a fact could not be read, and the
//! explanation then lists it under "Not checked". The routes are described in `docs/why-evidence.md`.

use std::time::Duration;

use kactor_facts::{CrashLog, PodFacts};
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::cluster::{ApiReadError, ApiResourceType, Cluster, LIMIT_REACHED, encode};
use crate::fix::Fix;
use crate::foreign_text::{mark, mark_value};
use crate::listeners::Listeners;
use crate::object::{ObjectRef, join_truncated, shell_word};

const OUTPUT_LINES_MAX: usize = 50;
const OUTPUT_BYTES_MAX: usize = 1 << 20;
const LINE_BYTES_MAX: usize = 500;
pub(crate) const CHANGES_MAX: usize = 20;

/// A run of a container. `Previous` is the one before the last restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Run {
    Current,
    Previous,
}

/// A request that authorization refused. The namespace is empty for a cluster-wide request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Denial {
    pub verb: String,
    pub group: String,
    /// With its subresource, such as `pods/log`.
    pub resource: String,
    pub namespace: String,
    pub name: String,
    #[serde(rename = "time", deserialize_with = "parse_time")]
    pub at: Timestamp,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Deserialize, serde::Serialize, schemars::JsonSchema,
)]
pub enum ChangeKind {
    #[serde(rename = "create")]
    Created,
    #[serde(rename = "update")]
    Updated,
    #[serde(rename = "delete")]
    Deleted,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Change {
    #[serde(rename = "operation")]
    pub kind: ChangeKind,
    #[serde(rename = "time", deserialize_with = "parse_time")]
    pub at: Timestamp,
    pub user: String,
    pub revision: u64,
    /// The paths that an update changed, such as `spec.template.spec.containers[0].image`.
    #[serde(default)]
    pub fields: Vec<String>,
    /// The paths in which the object before this change differs from today's. `None` if one of the two does not exist,
    /// and from an older host.
    #[serde(rename = "netFields")]
    pub net_fields: Option<Vec<String>>,
    /// An older host does not report it.
    #[serde(rename = "bySystem")]
    is_by_system: Option<bool>,
}

impl Change {
    pub fn is_by_controller(&self) -> bool {
        let controllers = ["system:serviceaccount:kube-system:", "system:node:", "system:kube-"];
        self.is_by_system.unwrap_or_else(|| controllers.iter().any(|it| self.user.starts_with(it)))
    }

    /// A controller would repeat its change at once, and a new object has no earlier version.
    pub fn undo(&self, lead: &str, object: &ObjectRef) -> Option<Fix> {
        let (object, revision) = (shell_word(&object.to_string()), self.revision);
        (!self.is_by_controller() && self.kind != ChangeKind::Created)
            .then(|| Fix::run(lead, &format!("kactor undo {object} --revision {revision}")))
    }

    /// Such as `changed by jane at 2026-01-01T00:00:00Z (data.mode)`.
    pub fn describe(&self) -> String {
        let (verb, fields) = match self.kind {
            ChangeKind::Created => ("created", String::new()),
            ChangeKind::Deleted => ("deleted", String::new()),
            ChangeKind::Updated if self.fields.is_empty() => ("changed", String::new()),
            ChangeKind::Updated => ("changed", format!(" ({})", join_truncated(&self.fields))),
        };
        format!("{verb} by {} at {}{fields}", self.user, self.at.rfc3339())
    }
}

fn parse_time<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}

impl Cluster<'_> {
    /// Returns the last lines that a container wrote.
    pub async fn output(&self, pod: &Value, container: &str, run: Run) -> Option<Vec<String>> {
        if self.reader.is_simulated() {
            return None;
        }
        let path = format!(
            "{}/{}/log?container={}&previous={}&tailLines={OUTPUT_LINES_MAX}&limitBytes={OUTPUT_BYTES_MAX}",
            ApiResourceType::PODS.path(meta::namespace(pod)),
            encode(meta::name(pod)),
            encode(container),
            run == Run::Previous,
        );
        let subject = format!("the output of container {container} in pod {}", meta::name(pod));
        let response = self.reader.get_text(&path).await;
        self.note_gap(&subject, response.as_ref().err());
        let text = self.require(&subject, response)?;
        // `limitBytes` cuts off the newest lines, which matter most.
        if text.len() >= OUTPUT_BYTES_MAX {
            self.add_failed_read(format!("{subject}: its last lines are too long"));
            self.add_gap(&subject);
            return None;
        }
        Some(last_lines(&mark(&text)))
    }

    pub async fn listeners(&self, pod: &Value) -> Option<Listeners> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let subject = format!("the ports that listen in pod {name}");
        self.fetch(&subject, "evidence/listeners?", namespace, name, "listeners").await
    }

    /// Returns what the pod's node has observed of it.
    pub async fn facts(&self, pod: &Value) -> Option<PodFacts> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let subject = format!("the lookups, connections and resources of pod {name}");
        self.fetch(&subject, "evidence/facts?", namespace, name, "").await
    }

    /// Returns the last crash of a deleted pod that has this name, or with an empty name, that matches the selector.
    pub async fn crash_log(&self, namespace: &str, name: &str, selector: &str) -> Option<CrashLog> {
        let (subject, selector) = ("the logs of deleted pods", encode(selector));
        let route = format!("evidence/crash-logs?labelSelector={selector}&");
        let logs: Vec<CrashLog> = self.fetch(subject, &route, namespace, name, "crashLogs").await?;
        logs.into_iter().next()
    }

    /// Returns the recent denied requests of a ServiceAccount, the newest first.
    pub async fn denials(&self, namespace: &str, service_account: &str) -> Option<Vec<Denial>> {
        let subject = format!("the denied requests of ServiceAccount {service_account}");
        self.fetch(&subject, "evidence/denials?", namespace, service_account, "denials").await
    }

    /// Returns the recent changes of an object, the newest first. The object may have been deleted. An unreadable
    /// history counts as empty.
    pub async fn changes(&self, object: &ObjectRef) -> Vec<Change> {
        let subject = format!("the history of {object}");
        let (group, resource) = (encode(&object.group), encode(&object.resource));
        let route = format!(
            "history?limit={CHANGES_MAX}&netFields=true&group={group}&resource={resource}&"
        );
        let changes = self.fetch(&subject, &route, &object.namespace, &object.name, "entries");
        changes.await.unwrap_or_default()
    }

    /// Returns an object as it was at that time, without its status. It may be gone, or not have existed then.
    pub async fn object_at(&self, it: &ObjectRef, time: Timestamp) -> Option<Value> {
        let [group, resource, namespace, name, time] =
            [&it.group, &it.resource, &it.namespace, &it.name, &time.rfc3339()]
                .map(|it| encode(it));
        let route = format!("/kactor/v1/history/object?group={group}&resource={resource}");
        let path = format!("{route}&at={time}&namespace={namespace}&name={name}");
        Some(mark_value(self.reader.get(&path).await.ok()??["object"].clone()))
    }

    /// Returns `None` if the current time is unknown.
    pub fn age(&self, since: Timestamp) -> Option<Duration> {
        Some(self.reader.now()?.since(since))
    }

    /// The age of the time in a field.
    pub fn age_of(&self, object: &Value, field: &str) -> Option<Duration> {
        self.age(json::time(object, field)?)
    }

    /// Reads a route and parses one field of its response, or all of it for an empty `field`.
    async fn fetch<T: DeserializeOwned>(
        &self,
        subject: &str,
        route: &str,
        namespace: &str,
        name: &str,
        field: &str,
    ) -> Option<T> {
        if self.reader.is_simulated() {
            return None;
        }
        let (namespace, name) = (encode(namespace), encode(name));
        let path = format!("/kactor/v1/{route}namespace={namespace}&name={name}");
        let response = self.reader.get(&path).await;
        // The past only adds to an answer, and the role `view` may not read the history of Secrets.
        if route.starts_with("evidence/") && !route.contains("crash-logs") {
            self.note_gap(subject, response.as_ref().err());
        }
        let response = self.require(subject, response)?;
        if let Some(message) = response["incomplete"].as_str() {
            self.add_failed_read(format!("{subject}: {message}"));
        }
        let parsed = kactor_json::from_value(json::get(&mark_value(response), field).clone());
        let invalid = |error| ApiReadError { message: format!("invalid response: {error}") };
        self.require(subject, parsed.map(Some).map_err(invalid))
    }

    /// Other errors come from nodes that have no such evidence, such as hollow nodes and other kubelets.
    fn note_gap(&self, subject: &str, error: Option<&ApiReadError>) {
        let reasons = ["is forbidden", LIMIT_REACHED];
        if error.is_some_and(|error| reasons.iter().any(|it| error.message.contains(it))) {
            self.add_gap(subject);
        }
    }

    /// Status 404 does not mean that there is nothing to see: an older host lacks the route.
    fn require<T>(&self, subject: &str, response: Result<Option<T>, ApiReadError>) -> Option<T> {
        let reason = match response {
            Ok(Some(body)) => return Some(body),
            Ok(None) => "the cluster does not provide this".to_owned(),
            Err(error) => error.message,
        };
        self.add_failed_read(format!("{subject}: {reason}"));
        None
    }
}

/// Splits output into lines, and shortens the long ones.
pub(crate) fn last_lines(text: &str) -> Vec<String> {
    let shorten = |line: &str| match line.split_at(line.floor_char_boundary(LINE_BYTES_MAX)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}…"),
    };
    let mut lines: Vec<String> = text.lines().rev().take(OUTPUT_LINES_MAX).map(shorten).collect();
    lines.reverse();
    lines
}

/// Returns a rounded-down duration, such as `17 minutes`.
pub(crate) fn describe_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (count, unit) = match seconds {
        0..120 => (seconds, "second"),
        120..7200 => (seconds / 60, "minute"),
        7200..172_800 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
