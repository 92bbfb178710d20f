//! Converts the operations of a history to HTTP requests, and the responses to answers. Pure.

use http::Method;
use kactor_tests::harness::RestRequest;
use serde_json::{Value, json};

use crate::cluster::checker::history::{
    ApiAnswer, ApiOperation, ChangeType, CollectionKind, KEYS, ObjectState, ReadVersion,
    WatchedEvent, WriteVerb,
};

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const COUNTERS: &str = "/apis/checker.example.com/v1/namespaces/default/counters";

/// The objects of one kind that belong to one workload.
#[derive(Clone, Copy)]
pub struct CollectionCodec {
    pub kind: CollectionKind,
    /// Separates the workloads that a test runs on one cluster.
    pub run: u32,
}

impl CollectionCodec {
    fn path(self) -> &'static str {
        match self.kind {
            CollectionKind::ConfigMap => CONFIG_MAPS,
            CollectionKind::Counter => COUNTERS,
        }
    }

    fn name(self, key: usize) -> String {
        format!("run-{}-key-{key}", self.run)
    }

    /// `full_uid` is the UID that a conditional delete requires, of which the operation holds only a part.
    pub fn request(self, operation: ApiOperation, full_uid: Option<&str>) -> RestRequest {
        let path = self.path();
        match operation {
            ApiOperation::Get { key, version } => {
                RestRequest::get(&format!("{path}/{}?{}", self.name(key), version_query(version)))
            }
            ApiOperation::List { version, is_paged } => {
                let options = match version {
                    ReadVersion::NotOlderThan(_) => "&resourceVersionMatch=NotOlderThan",
                    ReadVersion::Exact(_) => "&resourceVersionMatch=Exact",
                    _ if is_paged => "limit=1",
                    _ => "",
                };
                let query = version_query(version);
                RestRequest::get(&format!(
                    "{path}?labelSelector=run%3D{}&{query}{options}",
                    self.run
                ))
            }
            ApiOperation::Write { key, write, is_dry_run } => {
                self.write_request(key, write, is_dry_run, full_uid)
            }
        }
    }

    fn write_request(
        self,
        key: usize,
        write: WriteVerb,
        is_dry_run: bool,
        full_uid: Option<&str>,
    ) -> RestRequest {
        let query = if is_dry_run { "?dryRun=All" } else { "" };
        let path = |subresource| format!("{}/{}{subresource}{query}", self.path(), self.name(key));
        let patch = |subresource, body: Value| {
            RestRequest::new(Method::PATCH, &path(subresource), body.to_string().into())
                .with_content_type("application/merge-patch+json")
        };
        match write {
            WriteVerb::Create(value) => {
                RestRequest::post(&format!("{}{query}", self.path()), &self.manifest(key, value))
            }
            WriteVerb::Patch(value) => patch("", self.contents(value)),
            WriteVerb::PatchScale(value) => patch("/scale", self.contents(value)),
            WriteVerb::PatchStatus(it) => patch("/status", json!({"status": {"replicas": it}})),
            WriteVerb::Replace { value, if_revision } => {
                let mut body = self.manifest(key, value);
                body["metadata"]["resourceVersion"] = if_revision.to_string().into();
                RestRequest::put(&path(""), &body)
            }
            WriteVerb::Delete { if_uid } => {
                // If a delete has a body, its options are read from there alone.
                let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
                if if_uid.is_some() {
                    options["preconditions"] = json!({"uid": full_uid.unwrap()});
                }
                if is_dry_run {
                    options["dryRun"] = json!(["All"]);
                }
                RestRequest::new(Method::DELETE, &path(""), options.to_string().into())
            }
        }
    }

    fn contents(self, value: u64) -> Value {
        match self.kind {
            CollectionKind::ConfigMap => json!({"data": {"value": value.to_string()}}),
            CollectionKind::Counter => json!({"spec": {"replicas": value}}),
        }
    }

    fn manifest(self, key: usize, value: u64) -> Value {
        let (api_version, kind) = match self.kind {
            CollectionKind::ConfigMap => ("v1", "ConfigMap"),
            CollectionKind::Counter => ("checker.example.com/v1", "Counter"),
        };
        let mut body = self.contents(value);
        body["apiVersion"] = api_version.into();
        body["kind"] = kind.into();
        body["metadata"] = json!({"name": self.name(key), "labels": {"run": self.run.to_string()}});
        body
    }

    pub fn watch_path(self, from_revision: u64) -> String {
        let options = "watch=true&allowWatchBookmarks=true&timeoutSeconds=10";
        let (path, run) = (self.path(), self.run);
        format!("{path}?labelSelector=run%3D{run}&{options}&resourceVersion={from_revision}")
    }

    pub fn answer(self, operation: ApiOperation, code: u16, body: &Value) -> ApiAnswer {
        // A 404 can also mean that the host does not know the kind yet.
        let names_object =
            operation.key().is_some_and(|it| body["details"]["name"] == self.name(it));
        match (code, operation) {
            (200..300, ApiOperation::List { .. }) => ApiAnswer::List {
                revision: number(&body["metadata"]["resourceVersion"]),
                items: body["items"].as_array().into_iter().flatten().map(object).collect(),
            },
            (200..300, ApiOperation::Write { write: WriteVerb::Delete { .. }, .. }) => {
                let section = if body["kind"] == "Status" { "details" } else { "metadata" };
                ApiAnswer::Deleted { uid: uid(&body[section]["uid"]) }
            }
            (200..300, _) => ApiAnswer::Object(object(body)),
            (404, _) if names_object => ApiAnswer::NotFound,
            (409, _) if body["reason"] == "AlreadyExists" => ApiAnswer::AlreadyExists,
            (409, _) => ApiAnswer::Conflict,
            (400..500, _) => ApiAnswer::Rejected(code),
            _ => ApiAnswer::Unknown(Some(code)),
        }
    }
}

fn version_query(version: ReadVersion) -> String {
    match version {
        ReadVersion::Latest => String::new(),
        ReadVersion::Any => "resourceVersion=0".to_owned(),
        ReadVersion::NotOlderThan(it) | ReadVersion::Exact(it) => format!("resourceVersion={it}"),
    }
}

/// Returns `None` for an error other than 410.
pub fn watch_event(event: &Value) -> Option<WatchedEvent> {
    let body = &event["object"];
    let change = match event["type"].as_str()? {
        "ADDED" => ChangeType::Added,
        "MODIFIED" => ChangeType::Modified,
        "DELETED" => ChangeType::Deleted,
        "BOOKMARK" => return Some(WatchedEvent::Bookmark(object(body).revision)),
        _ => return (body["code"] == 410).then_some(WatchedEvent::Expired),
    };
    Some(WatchedEvent::Change(change, object(body)))
}

/// Reads a ConfigMap, a Counter or a Scale. Missing fields become 0, so that the checker reports the answer as wrong.
fn object(body: &Value) -> ObjectState {
    let metadata = &body["metadata"];
    let key = metadata["name"].as_str().and_then(|it| it.rsplit('-').next()?.parse().ok());
    ObjectState {
        key: key.filter(|it| *it < KEYS).unwrap_or(0),
        uid: uid(&metadata["uid"]),
        revision: number(&metadata["resourceVersion"]),
        value: number(&body["data"]["value"]).max(number(&body["spec"]["replicas"])),
        status: number(&body["status"]["replicas"]),
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0)
}

fn uid(value: &Value) -> u64 {
    let digits = value.as_str().unwrap_or_default().chars().filter_map(|it| it.to_digit(16));
    digits.take(16).fold(0, |uid, digit| uid << 4 | u64::from(digit))
}

pub fn create_counter_definition() -> RestRequest {
    let replicas = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": replicas, "status": replicas}});
    let scale =
        json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "counters.checker.example.com"},
        "spec": {
            "group": "checker.example.com",
            "scope": "Namespaced",
            "names": {"plural": "counters", "kind": "Counter"},
            "versions": [{
                "name": "v1",
                "served": true,
                "storage": true,
                "schema": {"openAPIV3Schema": schema},
                "subresources": {"status": {}, "scale": scale},
            }],
        },
    });
    RestRequest::post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition)
}
