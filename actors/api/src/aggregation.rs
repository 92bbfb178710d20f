//! In-process requests to extension API servers: for controllers, availability checks and discovery.
//!
//! The HTTP layer (kactor-apiserver) proxies client requests as streams, whereas the functions here buffer the response
//! as a single object. The extension server is given the requesting user and does its own authorization.

use std::time::Duration;

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_objects::status::{Status, StatusReason};
use kactor_protocol::time::Deadline;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::IgnoredAny;

use crate::api::Api;
use crate::api_services::AggregatedApi;
use crate::egress::{CallError, EgressResponse, ExtensionRequest};
use crate::request::{
    ApiResponseBody, ApplyConflicts, Body, DeletionPropagation, DryRun, GROUP_MASTERS, Operation,
    Options, PatchType, Request, Response, User,
};

/// The user for the aggregator's own requests.
const AGGREGATOR: &str = "system:kube-aggregator";
/// The timeout of an availability check.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const JSON: &str = "application/json";

/// A failure to fetch a discovery or OpenAPI document from an extension API server.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryFetchError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the server responded with status {0}")]
    Status(u16),
    #[error("the response is not valid JSON")]
    Decode(#[from] serde_json::Error),
}

impl Api {
    /// Checks that an extension server responds to discovery for its group version.
    pub async fn check_discovery(
        &self,
        group: &str,
        version: &str,
        deadline: Deadline,
    ) -> Result<Response, Status> {
        let aggregated = self.aggregated_api(group, version).ok_or_else(Status::path_not_found)?;
        let path = format!("/apis/{group}/{version}");
        let url = format!("{}{path}", aggregated.server.url());
        let discovery_deadline = Deadline::after(self.env().monotonic(), DISCOVERY_TIMEOUT);
        let call = self.client().forward(
            &aggregated.server,
            aggregator_get(path),
            deadline.earlier(discovery_deadline),
        );
        let cause = match call.await {
            Ok(response) if (200..300).contains(&response.code) => {
                return Ok(Response::new(200, ApiResponseBody::from_json(&json!({}))));
            }
            Ok(response) => format!("bad status from {url}: {}", response.code),
            Err(cause) => format!("Get {url:?}: {cause}"),
        };
        let cause = format!("failing or missing response from {url}: {cause}");
        Err(Status::service_unavailable(cause))
    }

    /// Fetches a discovery or OpenAPI document from an extension server.
    pub async fn fetch_discovery_document(
        &self,
        aggregated: &AggregatedApi,
        path: &str,
        deadline: Deadline,
    ) -> Result<Value, DiscoveryFetchError> {
        let request = aggregator_get(path.to_owned());
        let response = self.client().forward(&aggregated.server, request, deadline).await?;
        match response.code {
            200 => Ok(serde_json::from_slice(&response.body)?),
            code => Err(DiscoveryFetchError::Status(code)),
        }
    }

    /// Forwards a request to the extension server of its group version.
    pub(crate) async fn forward_request(
        &self,
        request: &Request,
        aggregated: &AggregatedApi,
    ) -> Result<Response, Status> {
        // A what-if query runs on a copy of the store (a sandbox) and must not reach a real extension server.
        if !aggregated.is_available || self.admission_deps().is_sandbox {
            return Err(Status::service_unavailable("service unavailable"));
        }
        if !has_safe_path_segments(request) {
            return Err(Status::bad_request(
                "the request has a missing or invalid name or namespace",
            ));
        }
        let call = self.client().forward(
            &aggregated.server,
            to_extension_request(request),
            request.deadline,
        );
        let response = call.await.map_err(|cause| {
            Status::service_unavailable(format!("error trying to reach service: {cause}"))
        })?;
        if response.code >= 400 {
            return Err(error_status(&response));
        }
        serde_json::from_slice::<IgnoredAny>(&response.body).map_err(|cause| {
            Status::internal(&format!("{} returned invalid JSON: {cause}", aggregated.server.url()))
        })?;
        Ok(Response::new(response.code, ApiResponseBody::from(response.body)))
    }
}

/// Builds a GET request as the aggregator.
fn aggregator_get(target: String) -> ExtensionRequest {
    ExtensionRequest {
        method: "GET",
        target,
        user: User::authenticated(AGGREGATOR, &[GROUP_MASTERS]),
        content_type: JSON.to_owned(),
        body: Bytes::new(),
    }
}

/// Whether the request's URL path can refer only to the object that was authorized. A name may come from an untrusted
/// object reference and contain `..` or `/`.
fn has_safe_path_segments(request: &Request) -> bool {
    let resource = &request.resource;
    let is_collection = matches!(
        request.operation,
        Operation::List | Operation::Create | Operation::DeleteCollection
    );
    let namespace = resource.namespace.as_ref().filter(|it| !it.is_empty());
    let segments = [
        namespace,
        Some(&resource.resource),
        resource.name.as_ref(),
        resource.subresource.as_ref(),
    ];
    (is_collection || resource.name.is_some())
        && segments
            .into_iter()
            .flatten()
            .all(|it| !matches!(it.as_str(), "" | "." | "..") && !it.contains('/'))
}

/// Converts a request to its HTTP form.
fn to_extension_request(request: &Request) -> ExtensionRequest {
    let resource = &request.resource;
    let mut target = format!("/apis/{}/{}", resource.group, resource.version);
    if let Some(namespace) = resource.namespace.as_deref().filter(|it| !it.is_empty()) {
        target.push_str(&format!("/namespaces/{}", percent_encode(namespace)));
    }
    let segments =
        [Some(&resource.resource), resource.name.as_ref(), resource.subresource.as_ref()];
    for segment in segments.into_iter().flatten() {
        target.push_str(&format!("/{}", percent_encode(segment)));
    }
    let mut separator = '?';
    for (name, value) in query_parameters(request) {
        target.push_str(&format!("{separator}{name}={}", percent_encode(&value)));
        separator = '&';
    }
    let (content_type, body) = encode_body(request);
    let method = match request.operation {
        Operation::Get | Operation::List => "GET",
        Operation::Create => "POST",
        Operation::Update => "PUT",
        Operation::Patch(_) => "PATCH",
        Operation::Delete | Operation::DeleteCollection => "DELETE",
    };
    ExtensionRequest { method, target, user: request.caller.user.clone(), content_type, body }
}

fn query_parameters(request: &Request) -> Vec<(&'static str, String)> {
    let options = &request.options;
    let mut query = Vec::new();
    let mut push = |name, value: Option<String>| query.extend(value.map(|it| (name, it)));
    push("labelSelector", options.label_selector.clone());
    push("fieldSelector", options.field_selector.clone());
    push("metricLabelSelector", options.metric_selector.clone());
    push("resourceVersion", options.resource_version.clone());
    push("continue", options.continue_token.clone());
    push("limit", (options.limit > 0).then(|| options.limit.to_string()));
    if request.operation.is_write() {
        push("dryRun", (options.dry_run == DryRun::All).then(|| "All".to_owned()));
        push("fieldManager", Some(request.caller.field_manager_name()));
        push("force", (options.conflicts == ApplyConflicts::Force).then(|| "true".to_owned()));
    }
    query
}

/// Returns the content type and the body.
fn encode_body(request: &Request) -> (String, Bytes) {
    let serialize = |json: &Value| Bytes::from(json.to_string());
    match (&request.body, request.operation) {
        (Some(Body::Encoded { content_type, bytes }), _) => (content_type.clone(), bytes.clone()),
        (Some(Body::Json(json)), Operation::Patch(patch)) => {
            let content_type = match patch {
                PatchType::Json => "application/json-patch+json",
                PatchType::Merge => "application/merge-patch+json",
                PatchType::Strategic => "application/strategic-merge-patch+json",
                PatchType::Apply => "application/apply-patch+yaml",
            };
            (content_type.to_owned(), serialize(json))
        }
        (Some(Body::Json(json)), _) => (JSON.to_owned(), serialize(json)),
        (None, Operation::Delete | Operation::DeleteCollection) => {
            (JSON.to_owned(), serialize(&delete_options(&request.options)))
        }
        (None, _) => (JSON.to_owned(), Bytes::new()),
    }
}

/// A server ignores the query of a delete that has a body, so the body must contain every option.
fn delete_options(options: &Options) -> Value {
    let mut body = json!({
        "kind": "DeleteOptions",
        "apiVersion": "v1",
        "dryRun": (options.dry_run == DryRun::All).then_some(["All"]),
        "gracePeriodSeconds": options.grace_period_seconds,
        "propagationPolicy": options.propagation.map(|it| match it {
            DeletionPropagation::Orphan => "Orphan",
            DeletionPropagation::Background => "Background",
            DeletionPropagation::Foreground => "Foreground",
        }),
        "preconditions": {
            "uid": options.preconditions.uid,
            "resourceVersion": options.preconditions.resource_version,
        },
    });
    json::prune_nulls(&mut body);
    body
}

/// Converts an extension server's error response to a `Status`.
fn error_status(response: &EgressResponse) -> Status {
    let body = kactor_json::parse(&response.body).unwrap_or_default();
    let message = match json::text(&body, "message") {
        "" => format!("the server responded with status {}", response.code),
        message => message.to_owned(),
    };
    let reason = StatusReason::parse(json::text(&body, "reason"));
    Status { code: response.code, ..Status::new(reason, message) }
}

/// Percent-encodes a path segment or a query value.
fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'*');
    utf8_percent_encode(text, ESCAPED).to_string()
}
