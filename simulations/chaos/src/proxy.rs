//! The proxy between the operator and the API server, which injects the faults of single requests.
//!
//! It passes bodies and responses on unchanged, so it works with every encoding and HTTP version of the server.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kactor_api::{Resource, Status, StatusReason};
use kactor_apiserver::query::Query;
use kactor_apiserver::route::{ApiRoute, parse_route};
use kactor_apiserver::{
    ApiServer, BODY_BYTES_MAX, ConnectionInfo, HttpHandler, ReplyBody, error_reply,
};
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_runtime::env::BoxFuture;
use parking_lot::Mutex;

use crate::baseline::Baseline;
use crate::cluster::Cluster;
use crate::fault::FaultKind;
use crate::journal::Journal;
use crate::normalize::{is_routine, object_id};
use crate::operator::Operator;

/// The server generates a name from at most this much of `generateName`.
const NAME_PREFIX_MAX: usize = 58;
const STATUS_WORDS_MAX: usize = 16;
const STATUS_WORD_LEN_MAX: usize = 64;
const STREAM_SUBRESOURCES: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];
/// Creating one of their kinds asks a question, and stores nothing.
const REVIEW_GROUPS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];
pub(crate) const REJECTIONS: [FaultKind; 2] = [FaultKind::Unavailable, FaultKind::Throttle];

pub(crate) type Reply = Response<ReplyBody>;

pub(crate) struct FaultProxy {
    pub server: Arc<ApiServer>,
    pub cluster: Cluster,
    pub operator: Arc<Operator>,
    /// `None` in the runs that it is learned from.
    pub baseline: Option<Baseline>,
    pub journal: Mutex<Journal>,
}

impl HttpHandler for FaultProxy {
    fn handle_http(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> BoxFuture<Reply> {
        Box::pin(self.handle(request, connection))
    }
}

pub(crate) fn rejection(kind: FaultKind) -> Option<Status> {
    match kind {
        FaultKind::Unavailable => Some(Status::service_unavailable(
            "the server is currently unable to handle the request",
        )),
        FaultKind::Throttle => {
            Some(Status::too_many_requests("Too many requests, please try again later.", 1))
        }
        _ => None,
    }
}

fn decode(request: &Request<()>, body: &Bytes) -> Value {
    let content_type = request.headers().get(CONTENT_TYPE).map(|it| it.as_bytes());
    if content_type.is_some_and(|it| it.starts_with(kactor_protobuf::MEDIA_TYPE.as_bytes())) {
        return kactor_protobuf::decode(body).map(|it| it.object).unwrap_or_default();
    }
    let yaml = || kactor_api::yaml::parse_documents(str::from_utf8(body).ok()?).ok()?.pop();
    serde_json::from_slice(body).ok().or_else(yaml).unwrap_or_default()
}

/// Whether a write fails if the object has changed. Other writes never get a Conflict.
fn has_precondition(body: &Value) -> bool {
    let tests_version = |it: &Value| it["path"] == "/metadata/resourceVersion";
    !json::text(body, "metadata.resourceVersion").is_empty()
        || body["preconditions"]["resourceVersion"].is_string()
        || body.as_array().is_some_and(|it| it.iter().any(tests_version))
}

/// Lists and watches for different owners are different requests. A selector may hold a UID or a generated name.
pub(crate) fn describe_selectors(query: &Query) -> String {
    let mut text = String::new();
    for selector in
        ["labelSelector", "fieldSelector"].map(|it| query.get_non_empty(it)).iter().flatten()
    {
        text = format!("{text} with {}", object_id("", "", selector));
    }
    text
}

/// Returns an object with the phase and the whole conditions that a JSON Patch sets.
fn patched_status(operations: &[Value]) -> Value {
    let (mut phase, mut conditions) = (&Value::Null, Vec::new());
    for operation in operations.iter().filter(|it| it["op"] != "test") {
        let value = &operation["value"];
        match json::text(operation, "path") {
            "/status" => {
                (phase, conditions) = (&value["phase"], json::list(value, "conditions").to_vec())
            }
            "/status/phase" => phase = value,
            "/status/conditions" => conditions = json::list(operation, "value").to_vec(),
            path if path.starts_with("/status/conditions/") => conditions.push(value.clone()),
            _ => {}
        }
    }
    kactor_json::json!({"status": {"phase": phase, "conditions": conditions}})
}

/// A rollout writes a status many times. The write that reports a new phase or condition is the one that matters, so it
/// is a request of its own.
fn describe_status(body: &Value) -> String {
    let body = &body.as_array().map_or_else(|| body.clone(), |it| patched_status(it));
    let conditions =
        json::list(body, "status.conditions").iter().filter(|it| it["status"] == "True");
    let words =
        conditions.map(|it| json::text(it, "type")).chain([json::text(body, "status.phase")]);
    let words: BTreeSet<&str> =
        words.filter(|it| (1..=STATUS_WORD_LEN_MAX).contains(&it.len())).collect();
    let words: Vec<&str> = words.into_iter().take(STATUS_WORDS_MAX).collect();
    if words.is_empty() { String::new() } else { format!(" to {}", words.join(", ")) }
}

/// Returns the request for the same list at exactly `revision`.
fn at_revision(path: &str, query: &str, revision: u64) -> String {
    let others = query.split('&').filter(|it| !it.starts_with("resourceVersion"));
    let others: String = others.flat_map(|it| ["&", it]).collect();
    format!("{path}?resourceVersion={revision}&resourceVersionMatch=Exact{others}")
}

/// Returns the request that lists, as plain JSON, what `deletion` of a collection selects.
fn as_list(deletion: &Request<()>) -> Request<()> {
    let mut list = Request::new(());
    *list.uri_mut() = deletion.uri().clone();
    *list.headers_mut() = deletion.headers().clone();
    list.headers_mut().remove(ACCEPT);
    list.headers_mut().remove(ACCEPT_ENCODING);
    list
}

impl FaultProxy {
    async fn handle(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Reply {
        let route = parse_route(request.uri().path());
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let ApiRoute::Resource { resource, prefixed_watch, .. } = route else {
            return self.server.clone().handle_http(request, connection).await;
        };
        let is_stream =
            resource.subresource.as_deref().is_some_and(|it| STREAM_SUBRESOURCES.contains(&it));
        let is_watch = request.method() == Method::GET
            && (prefixed_watch || (resource.name.is_none() && query.flag("watch")));
        if !is_routine(&resource.group, &resource.resource) {
            let (now, mut journal) = (self.cluster.now(), self.journal.lock());
            journal.requested = Some((journal.requested.map_or(now, |it| it.0), now));
            journal.has_watched |= is_watch;
        }
        if is_stream || (is_watch && is_routine(&resource.group, &resource.resource)) {
            return self.server.clone().handle_http(request, connection).await;
        }
        if is_watch {
            // An error event cannot be added to a compressed stream.
            request.headers_mut().remove(ACCEPT_ENCODING);
            return self.watch(request, connection, &resource, &query).await;
        }
        let (parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            return error_reply(&Status::request_too_large(BODY_BYTES_MAX), &parts.headers);
        };
        let request = Request::from_parts(parts, ());
        self.forward(request, body.to_bytes(), connection, resource, &query).await
    }

    /// Returns the verb and the object's ID, with the parts removed that differ between runs.
    pub(crate) fn target(&self, verb: &str, resource: &Resource, name: &str) -> (String, String) {
        let namespace = resource.namespace.as_deref().unwrap_or_default();
        let id = object_id(&resource.resource, namespace, name);
        let mut target = match &self.baseline {
            Some(baseline) if !name.is_empty() => format!("{verb} {}", baseline.generalize(&id)),
            _ => format!("{verb} {id}"),
        };
        target.extend(resource.subresource.iter().flat_map(|it| ["/", it.as_str()]));
        (target, id)
    }

    /// Returns the oldest revision that can be listed and then watched.
    fn oldest_revision(&self, scope: &str) -> u64 {
        let expired = self.journal.lock().oldest_revisions.get(scope).copied();
        self.cluster.0.store().compacted().0.max(expired.unwrap_or(0))
    }

    async fn list_ids(
        &self,
        list: Request<()>,
        connection: Arc<ConnectionInfo>,
        resource: &str,
    ) -> Vec<String> {
        let reply = self.server.handle_buffered(list, Bytes::new(), connection).await;
        let Ok(body) = BodyExt::collect(reply.into_body()).await else { return Vec::new() };
        let list: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        let id = |it: &Value| object_id(resource, meta::namespace(it), meta::name(it));
        json::list(&list, "items").iter().map(id).collect()
    }

    async fn forward(
        &self,
        mut request: Request<()>,
        body: Bytes,
        connection: Arc<ConnectionInfo>,
        resource: Resource,
        query: &Query,
    ) -> Reply {
        let verb = match request.method().as_str() {
            "POST" => "create",
            "PUT" => "update",
            "PATCH" => "patch",
            "DELETE" => "delete",
            _ if resource.name.is_some() => "get",
            _ => "list",
        };
        let is_review = REVIEW_GROUPS.iter().any(|it| resource.group == *it);
        let may_write =
            !["get", "list"].contains(&verb) && !is_review && query.get("dryRun").is_none();
        let object = if may_write { decode(&request, &body) } else { Value::Null };
        // client-go and kube-rs send the options of a deletion in its body.
        let is_dry_deletion =
            verb == "delete" && object["dryRun"].as_array().is_some_and(|it| !it.is_empty());
        let is_write = may_write && !is_dry_deletion;
        let name = match (&resource.name, meta::name(&object), meta::generate_name(&object)) {
            (Some(name), ..) => name.clone(),
            (None, "", "") => String::new(),
            (None, "", prefix) => prefix.chars().take(NAME_PREFIX_MAX).chain(['*']).collect(),
            (None, name, _) => name.to_owned(),
        };
        if is_routine(&resource.group, &resource.resource) {
            if is_write && verb != "delete" && !name.is_empty() && resource.resource == "leases" {
                let (lease, mut journal) = (resource.named(&name), self.journal.lock());
                journal.leases.retain(|it| *it != lease);
                journal.leases.push(lease);
            }
            return self.server.handle_buffered(request, body, connection).await;
        }
        // Requests that can get different kinds of faults are counted separately.
        let (adjective, kinds): (&str, &[FaultKind]) = match verb {
            // A later page has the revision of the first, and the server refuses another one.
            "list"
                if query.get("resourceVersion") == Some("0")
                    && query.get_non_empty("continue").is_none() =>
            {
                ("cached ", &[FaultKind::StaleRead])
            }
            "get" | "list" => ("", &[]),
            _ if is_review => ("", &[]),
            _ if !is_write => ("dry-run ", &[]),
            _ if verb != "create" && has_precondition(&object) => {
                ("conditional ", &[FaultKind::Timeout, FaultKind::Kill, FaultKind::Conflict])
            }
            _ => ("", &[FaultKind::Timeout, FaultKind::Kill]),
        };
        let kinds = [kinds, &REJECTIONS[..]].concat();
        let (target, id) = self.target(verb, &resource, &name);
        let any_status = format!("{adjective}{target}{}", describe_selectors(query));
        let target = match resource.subresource.as_deref() {
            Some("status") => format!("{any_status}{}", describe_status(&object)),
            _ => any_status.clone(),
        };
        let (fault, step_revision) = {
            let mut journal = self.journal.lock();
            journal.retries.remove(&any_status);
            (journal.faults.choose(&target, &kinds), journal.step_revision.0)
        };
        let kind = fault.as_ref().map(|it| it.kind);
        let record_fault = || {
            let (now, mut journal) = (self.cluster.now(), self.journal.lock());
            fault.iter().for_each(|it| journal.record(it.clone(), now));
            if !matches!(kind, Some(FaultKind::StaleRead | FaultKind::Kill)) {
                journal.retries.insert(any_status.clone(), now);
            }
        };
        let headers = request.headers().clone();
        if let Some(status) = kind.and_then(rejection) {
            record_fault();
            return error_reply(&status, &headers);
        }
        if kind == Some(FaultKind::Conflict) && self.cluster.rewrite(&resource).await.is_some() {
            record_fault();
        }
        let (path, text) = (request.uri().path(), request.uri().query().unwrap_or_default());
        if kind == Some(FaultKind::StaleRead)
            && self.oldest_revision(target.trim_start_matches("cached list ")) <= step_revision
            && let Ok(uri) = at_revision(path, text, step_revision).parse()
        {
            *request.uri_mut() = uri;
            record_fault();
        }
        let ids = if is_write && verb == "delete" && resource.name.is_none() {
            let list = as_list(&request);
            self.list_ids(list, connection.clone(), &resource.resource).await
        } else {
            vec![id]
        };
        if is_write {
            // An object that was there before is not leaked by an attempt to create it.
            let may_create = verb == "create"
                && resource.name.is_none()
                && !self.cluster.exists(&resource, &name);
            let mut journal = self.journal.lock();
            journal.recent_writes.record(
                &any_status,
                &format!("{} {name}", request.uri().path()),
                self.cluster.now(),
            );
            // A client that disconnects cancels this function, but perhaps not the write.
            let is_compared = |id: &&String| {
                may_create || self.baseline.as_ref().is_none_or(|it| it.generalize(id) != **id)
            };
            journal.written.extend(ids.iter().filter(is_compared).cloned());
        }
        let reply = self.server.handle_buffered(request, body, connection).await;
        if !is_write {
            return reply;
        }
        if reply.status().is_success() {
            let mut journal = self.journal.lock();
            journal.has_written = true;
            if reply.status() == StatusCode::CREATED && resource.subresource.is_none() {
                journal.written.extend(ids);
            } else if verb == "delete" && resource.resource != "pods" {
                for id in ids {
                    journal.note_deletion(&id);
                }
            }
        }
        if !reply.status().is_success()
            || !matches!(kind, Some(FaultKind::Timeout | FaultKind::Kill))
        {
            self.journal.lock().note(format!("{target}: {}", reply.status()));
            if reply.status() == StatusCode::CONFLICT {
                self.delay_conflict(&any_status).await;
            }
            if !reply.status().is_success() {
                self.journal.lock().note_failed_write(any_status, self.cluster.now());
            }
            return reply;
        }
        record_fault();
        if kind == Some(FaultKind::Kill) {
            self.operator.kill();
        }
        let message = "Timeout: request did not complete within the allotted timeout";
        error_reply(&Status::new(StatusReason::Timeout, message), &headers)
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn only_writes_with_a_resource_version_can_conflict() {
        for (body, expected) in [
            (json!({"metadata": {"resourceVersion": "5"}}), true),
            (json!({"preconditions": {"resourceVersion": "5"}}), true),
            (json!([{"op": "test", "path": "/metadata/resourceVersion", "value": "5"}]), true),
            (json!({"metadata": {"resourceVersion": ""}}), false),
            (json!({"preconditions": {"uid": "a"}}), false),
            (json!([{"op": "remove", "path": "/metadata/finalizers/0"}]), false),
        ] {
            assert_eq!(has_precondition(&body), expected, "{body}");
        }
    }

    #[test]
    fn deleted_collection_is_listed_with_its_selector_as_plain_json() {
        let uri = "/api/v1/namespaces/a/secrets?labelSelector=a%3Db";
        let deletion = Request::delete(uri)
            .header(ACCEPT, kactor_protobuf::MEDIA_TYPE)
            .header(ACCEPT_ENCODING, "gzip")
            .header("authorization", "Bearer a");
        let list = as_list(&deletion.body(()).unwrap());
        assert_eq!(list.method().as_str(), "GET");
        assert_eq!(list.uri().to_string(), uri);
        let headers: Vec<&str> = list.headers().keys().map(|it| it.as_str()).collect();
        assert_eq!(headers, ["authorization"]);
    }

    #[test]
    fn stale_list_keeps_its_other_parameters() {
        assert_eq!(
            at_revision("/a", "limit=5&resourceVersion=0&resourceVersionMatch=NotOlderThan", 7),
            "/a?resourceVersion=7&resourceVersionMatch=Exact&limit=5"
        );
    }

    #[test]
    fn status_is_known_by_its_phase_and_its_true_conditions() {
        let conditions =
            json!([{"type": "Ready", "status": "True"}, {"type": "Degraded", "status": "False"}]);
        for (status, expected) in [
            (json!({"replicas": 2}), ""),
            (json!({"phase": "Active", "conditions": conditions}), " to Active, Ready"),
        ] {
            assert_eq!(describe_status(&json!({"status": status})), expected);
            let set = |path: &str| json!({"op": "add", "path": format!("/status{path}"), "value": status.pointer(path)});
            for paths in [&[""][..], &["/phase", "/conditions"], &["/phase", "/conditions/0"]] {
                let patch = Value::Array(paths.iter().map(|it| set(it)).collect());
                assert_eq!(describe_status(&patch), expected, "{patch}");
            }
        }
    }
}
