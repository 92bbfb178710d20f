//! Converts an audit record to an `audit.k8s.io/v1` Event.
//!
//! Reference: k8s.io/apiserver pkg/audit/request.go.

use kactor_json::{Map, Value, json};
use kactor_objects::json::text;

use super::policy::{AuditLevel, RequestAuditConfig};
use super::{AuditRecord, AuditResponse, AuditStage};
use crate::activity::redact;
use crate::authorize::decision::AuthorizationDecision;
use crate::body;
use crate::request::{Body, Resource, User};

/// Larger objects are omitted and the event is marked as truncated. A list can be many times larger than any request
/// body.
const OBJECT_BYTES_MAX: usize = 4 << 20;
const TRUNCATED: &str = "audit.k8s.io/truncated";

/// The request and response objects of an event.
#[derive(Default)]
struct EventObjects {
    request: Option<Value>,
    response: Option<Value>,
    is_truncated: bool,
}

pub(super) fn build_event(record: &AuditRecord<'_>, config: RequestAuditConfig) -> Value {
    let caller = record.caller;
    let origin = caller.origin.as_deref();
    let objects = event_objects(record, config);
    let mut event = json!({
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": config.level.as_str(),
        "auditID": record.audit_id,
        "stage": record.stage.as_str(),
        "requestURI": origin.map_or_else(|| request_path(record.resource), |it| it.uri.clone()),
        "verb": record.verb,
        "user": user_info(caller.impersonator.as_ref().unwrap_or(&caller.user)),
        "requestReceivedTimestamp": origin.map_or(record.started_at, |it| it.started_at).rfc3339_micro(),
        "stageTimestamp": record.stage_time.rfc3339_micro(),
    });
    if caller.impersonator.is_some() {
        event["impersonatedUser"] = user_info(&caller.user);
    }
    if let Some(verb) = origin.and_then(|it| it.impersonation_constraint.get()) {
        event["authenticationMetadata"] = json!({"impersonationConstraint": verb});
    }
    if let Some(origin) = origin {
        event["sourceIPs"] = origin.source_ips.iter().map(ToString::to_string).collect();
    }
    if !caller.user_agent.is_empty() {
        event["userAgent"] = json!(caller.user_agent);
    }
    if let Some(resource) = record.resource {
        event["objectRef"] = object_ref(resource, objects.request.as_ref());
    }
    if let Some(status) = response_status(record) {
        event["responseStatus"] = status;
    }
    let annotations = annotations(record, objects.is_truncated);
    if !annotations.is_empty() {
        event["annotations"] = Value::Object(annotations);
    }
    for (field, object) in
        [("requestObject", objects.request), ("responseObject", objects.response)]
    {
        if let Some(object) = object {
            event[field] = object;
        }
    }
    event
}

fn user_info(user: &User) -> Value {
    let mut info = json!({});
    if !user.name.is_empty() {
        info["username"] = json!(user.name);
    }
    if !user.uid.is_empty() {
        info["uid"] = json!(user.uid);
    }
    if !user.groups.is_empty() {
        info["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}

/// Builds the event's `objectRef`. The request body, if it is logged, supplies the UID and the resourceVersion, which
/// the URL path lacks.
fn object_ref(resource: &Resource, body: Option<&Value>) -> Value {
    let body_field = |path| body.map_or("", |it| text(it, path));
    let mut reference = Map::new();
    for (field, value) in [
        ("resource", resource.resource.as_str()),
        ("namespace", resource.namespace.as_deref().unwrap_or_default()),
        ("name", resource.name.as_deref().unwrap_or_default()),
        ("uid", body_field("metadata.uid")),
        ("apiGroup", resource.group.as_str()),
        ("apiVersion", resource.version.as_str()),
        ("resourceVersion", body_field("metadata.resourceVersion")),
        ("subresource", resource.subresource.as_deref().unwrap_or_default()),
    ] {
        if !value.is_empty() {
            reference.insert(field.to_owned(), json!(value));
        }
    }
    Value::Object(reference)
}

fn response_status(record: &AuditRecord<'_>) -> Option<Value> {
    match record.response {
        AuditResponse::Unknown => None,
        AuditResponse::Code(code) | AuditResponse::Object(code, _) => {
            Some(json!({"metadata": {}, "code": code}))
        }
        AuditResponse::Error(status) => {
            let mut status_json = status.to_json();
            if let Some(fields) = status_json.as_object_mut() {
                fields.remove("kind");
                fields.remove("apiVersion");
                let redact = |it| redact::redact_message(it, status.code, &status.message);
                if let Some(redacted) = record.resource.and_then(redact) {
                    fields.insert("message".to_owned(), redacted.into());
                    fields.remove("details");
                }
            }
            Some(status_json)
        }
    }
}

fn annotations(record: &AuditRecord<'_>, is_truncated: bool) -> Map {
    let recorded = record.annotations.into_iter().flatten();
    let mut annotations: Map = recorded.map(|(key, value)| (key.clone(), json!(value))).collect();
    if let Some(decision) = record.decision {
        let (decision_label, reason) = match decision {
            AuthorizationDecision::Allow { reason } => (Some("allow"), reason.as_str()),
            AuthorizationDecision::NoOpinion { reason }
            | AuthorizationDecision::Deny { reason } => (Some("forbid"), &**reason),
            AuthorizationDecision::Fail { .. } => (None, "internal error"),
        };
        annotations.extend(
            decision_label.map(|it| ("authorization.k8s.io/decision".to_owned(), json!(it))),
        );
        annotations.insert("authorization.k8s.io/reason", json!(reason));
    }
    if is_truncated {
        annotations.insert(TRUNCATED.to_owned(), json!("true"));
    }
    annotations
}

fn event_objects(record: &AuditRecord<'_>, config: RequestAuditConfig) -> EventObjects {
    let mut event_objects = EventObjects::default();
    if config.level < AuditLevel::Request || record.stage == AuditStage::RequestReceived {
        return event_objects;
    }
    let is_large = |body: &Body| match body {
        Body::Encoded { bytes, .. } => bytes.len() > OBJECT_BYTES_MAX,
        Body::Json(_) => false, // A parsed body has already passed the request size limit.
    };
    event_objects.is_truncated = record.body.is_some_and(is_large);
    if !event_objects.is_truncated {
        // An unparsable body was rejected, and the event's status has the reason.
        event_objects.request = record.body.and_then(|it| body::parse(it).ok()).map(|it| it.value);
    }
    if config.level == AuditLevel::RequestResponse {
        event_objects.response = match record.response {
            AuditResponse::Object(_, object) if object.bytes_len() > OBJECT_BYTES_MAX => {
                event_objects.is_truncated = true;
                None
            }
            AuditResponse::Object(_, object) => Some(object.to_json()),
            AuditResponse::Error(status) => Some(status.to_json()),
            AuditResponse::Unknown | AuditResponse::Code(_) => None,
        };
    }
    if config.omits_managed_fields {
        event_objects
            .request
            .iter_mut()
            .chain(&mut event_objects.response)
            .for_each(strip_managed_fields);
    }
    event_objects
}

/// Removes `managedFields` from an object, or from the items of a list.
fn strip_managed_fields(object: &mut Value) {
    let strip = |it: &mut Value| {
        if let Some(metadata) = it.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
    };
    strip(object);
    if let Some(items) = object.get_mut("items").and_then(Value::as_array_mut) {
        items.iter_mut().for_each(strip);
    }
}

/// Returns the URL path that an HTTP client would have used.
fn request_path(resource: Option<&Resource>) -> String {
    let Some(it) = resource else { return String::new() };
    let mut path = match it.group.as_str() {
        "" => format!("/api/{}", it.version),
        group => format!("/apis/{group}/{}", it.version),
    };
    if let Some(namespace) = it.namespace.as_deref().filter(|_| it.resource != "namespaces") {
        path.push_str(&format!("/namespaces/{namespace}"));
    }
    for part in
        [Some(&it.resource), it.name.as_ref(), it.subresource.as_ref()].into_iter().flatten()
    {
        path.push('/');
        path.push_str(part);
    }
    path
}
