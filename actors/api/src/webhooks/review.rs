//! Encodes AdmissionReview requests and decodes their responses, in v1 and v1beta1.
//!
//! Reference: Kubernetes apiserver pkg/admission/plugin/webhook/request, and webhook/errors for the denial messages.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::registry::{Kind, Subresource, SubresourceAccess};
use kactor_objects::status::{Status, StatusCause, StatusDetails, StatusReason};
use kactor_objects::{json, meta};
use kactor_schema::decode::DecodeError;
use serde::Serialize;

use super::call::{AdmissionAttributes, AdmissionOperation};
use super::webhook::AdmissionPhase;
use crate::request::{DeletionPropagation, FieldValidation, Options};
use crate::user_info::to_user_info;

/// Limits per response. Anything beyond them is dropped.
const WARNINGS_MAX: usize = 32;
const ANNOTATIONS_MAX: usize = 32;
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// A webhook's parsed response.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AdmissionResponse {
    pub denial: Option<Status>,
    /// An RFC 6902 patch, or empty.
    pub patch: Vec<u8>,
    pub warnings: Vec<String>,
    /// Keyed as the webhook returned them, without a prefix.
    pub annotations: BTreeMap<String, String>,
}

/// Builds the AdmissionRequest without its objects and UID. `kind` is the version that the webhook receives.
pub(super) fn request(
    attributes: &AdmissionAttributes<'_>,
    kind: &Kind,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Value {
    let url = &attributes.request.resource;
    let object_name = object.or(old).map(meta::name).unwrap_or_default();
    let name = url.name.as_deref().unwrap_or(object_name);
    // For a Namespace, the request's namespace is its own name.
    let namespace =
        if attributes.is_namespace_request() { Some(name) } else { url.namespace.as_deref() };
    let subresource = attributes.subresource;
    let mut request = json!({
        "kind": group_version_kind(kind, subresource),
        "resource": group_version_resource(kind),
        "requestKind": group_version_kind(attributes.kind, subresource),
        "requestResource": group_version_resource(attributes.kind),
        "operation": attributes.operation.as_str(),
        "userInfo": to_user_info(&attributes.request.caller.user),
        "dryRun": attributes.is_dry_run(),
        "options": options(attributes),
    });
    let subresource = subresource.map(|it| it.name);
    for (field, text) in [
        ("name", Some(name)),
        ("namespace", namespace),
        ("subResource", subresource),
        ("requestSubResource", subresource),
    ] {
        if let Some(text) = text.filter(|it| !it.is_empty()) {
            request[field] = json!(text);
        }
    }
    request
}

fn group_version_resource(kind: &Kind) -> Value {
    json!({"group": kind.group, "version": kind.version, "resource": kind.resource})
}

fn group_version_kind(kind: &Kind, subresource: Option<&Subresource>) -> Value {
    match subresource.filter(|it| !matches!(it.access, SubresourceAccess::Object(_))) {
        Some(subresource) => {
            json!({"group": subresource.group, "version": subresource.version, "kind": subresource.kind})
        }
        None => json!({"group": kind.group, "version": kind.version, "kind": kind.kind}),
    }
}

/// Builds `CreateOptions`, `UpdateOptions` or `DeleteOptions`. A patch that creates an object has `CreateOptions`.
fn options(attributes: &AdmissionAttributes<'_>) -> Value {
    let Options { field_validation, preconditions, .. } = attributes.options;
    let kind = match attributes.operation {
        AdmissionOperation::Create => "CreateOptions",
        AdmissionOperation::Update => "UpdateOptions",
        AdmissionOperation::Delete => "DeleteOptions",
        AdmissionOperation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if attributes.is_dry_run() {
        options["dryRun"] = json!(["All"]);
    }
    if attributes.operation != AdmissionOperation::Delete {
        if let Some(manager) = &attributes.request.caller.field_manager {
            options["fieldManager"] = json!(manager);
        }
        match field_validation {
            FieldValidation::Strict => options["fieldValidation"] = json!("Strict"),
            FieldValidation::Ignore => options["fieldValidation"] = json!("Ignore"),
            FieldValidation::Warn => {}
        }
        return options;
    }
    if let Some(seconds) = attributes.options.grace_period_seconds {
        options["gracePeriodSeconds"] = json!(seconds);
    }
    let policy = attributes.options.propagation.map(|it| match it {
        DeletionPropagation::Orphan => "Orphan",
        DeletionPropagation::Background => "Background",
        DeletionPropagation::Foreground => "Foreground",
    });
    if let Some(policy) = policy {
        options["propagationPolicy"] = json!(policy);
    }
    for (field, text) in
        [("uid", &preconditions.uid), ("resourceVersion", &preconditions.resource_version)]
    {
        if let Some(text) = text {
            json::set(&mut options, &format!("preconditions.{field}"), text.as_str());
        }
    }
    options
}

/// Encodes the AdmissionRequest without its UID, so that equal requests have equal bytes.
pub(super) fn encode(request: &Value, object: Option<&Value>, old: Option<&Value>) -> Vec<u8> {
    #[derive(Serialize)]
    struct FullRequest<'a> {
        #[serde(flatten)]
        request: &'a Value,
        object: Option<&'a Value>,
        #[serde(rename = "oldObject")]
        old: Option<&'a Value>,
    }
    let full = FullRequest { request, object, old };
    serde_json::to_vec(&full).expect("serializing a JSON value cannot fail")
}

/// Builds the body to post. The UID is inserted after the opening brace of the encoded request, which is never empty.
pub(super) fn review_body(version: &str, uid: &str, encoded: &[u8]) -> Bytes {
    let prefix = format!(
        r#"{{"kind":"AdmissionReview","apiVersion":"admission.k8s.io/{version}","request":{{"uid":"{uid}","#
    );
    Bytes::from([prefix.as_bytes(), &encoded[1..], b"}"].concat())
}

/// The webhook and the request that a response must correspond to.
pub(super) struct ExpectedResponse<'a> {
    pub webhook: &'a str,
    pub phase: AdmissionPhase,
    pub version: &'static str,
    pub uid: &'a str,
}

/// A response that is not a valid AdmissionReview.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error("invalid JSON: {0}")]
    Json(#[from] DecodeError),
    #[error("webhook response was absent")]
    Absent,
    #[error("response.patch is not valid base64: {0}")]
    PatchEncoding(#[from] base64::DecodeError),
    #[error("expected response.uid={expected:?}, got {actual:?}")]
    WrongUid { expected: String, actual: String },
    #[error(
        "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
    )]
    WrongKind { version: String, kind: String },
    #[error("validating webhook may not return response.patch")]
    UnexpectedPatch,
    #[error("validating webhook may not return response.patchType")]
    UnexpectedPatchType,
    #[error("webhook returned response.patch but not response.patchType")]
    MissingPatchType,
    #[error("webhook returned response.patchType but not response.patch")]
    MissingPatch,
    #[error("unsupported patch type {0:?}")]
    UnsupportedPatchType(String),
}

/// Parses and validates a response.
pub(super) fn parse_response(
    bytes: &[u8],
    expected: &ExpectedResponse<'_>,
) -> Result<AdmissionResponse, ResponseError> {
    let review = kactor_schema::decode(bytes)?.value;
    let response = json::get(&review, "response");
    if !response.is_object() {
        return Err(ResponseError::Absent);
    }
    let patch = STANDARD.decode(json::text(response, "patch"))?;
    // These checks were introduced in v1. A v1beta1 response may omit the fields.
    if expected.version == "v1" {
        validate_v1_response(&review, expected, &patch)?;
    }
    let strings = |field: &str| {
        let entries = json::entries(response, field);
        entries.filter_map(|(key, it)| Some((key.to_owned(), it.as_str()?.to_owned())))
    };
    let is_short = |(key, it): &(String, String)| key.len() + it.len() <= ANNOTATION_BYTES_MAX;
    let warnings = json::list(response, "warnings").iter().filter_map(Value::as_str);
    Ok(AdmissionResponse {
        denial: (!json::is_true(response, "allowed"))
            .then(|| denial_status(expected.webhook, json::get(response, "status"))),
        patch,
        warnings: warnings.take(WARNINGS_MAX).map(str::to_owned).collect(),
        annotations: strings("auditAnnotations").filter(is_short).take(ANNOTATIONS_MAX).collect(),
    })
}

fn validate_v1_response(
    review: &Value,
    expected: &ExpectedResponse<'_>,
    patch: &[u8],
) -> Result<(), ResponseError> {
    let response = json::get(review, "response");
    let actual = json::text(response, "uid");
    if actual != expected.uid {
        return Err(ResponseError::WrongUid {
            expected: expected.uid.to_owned(),
            actual: actual.to_owned(),
        });
    }
    let (version, kind) = (meta::api_version(review), meta::kind(review));
    if (version, kind) != ("admission.k8s.io/v1", "AdmissionReview") {
        return Err(ResponseError::WrongKind {
            version: version.to_owned(),
            kind: kind.to_owned(),
        });
    }
    let patch_type = json::get(response, "patchType").as_str();
    Err(match (expected.phase, patch.is_empty(), patch_type) {
        (_, true, None) | (AdmissionPhase::Mutating, false, Some("JSONPatch")) => return Ok(()),
        (AdmissionPhase::Validating, false, _) => ResponseError::UnexpectedPatch,
        (AdmissionPhase::Validating, true, Some(_)) => ResponseError::UnexpectedPatchType,
        (AdmissionPhase::Mutating, false, None) => ResponseError::MissingPatchType,
        (AdmissionPhase::Mutating, true, Some(_)) => ResponseError::MissingPatch,
        (AdmissionPhase::Mutating, false, Some(other)) => {
            ResponseError::UnsupportedPatchType(other.to_owned())
        }
    })
}

/// Builds the error for the client from the webhook's status. It names the webhook and always has an error code.
fn denial_status(webhook: &str, status: &Value) -> Status {
    let prefix = format!("admission webhook {webhook:?} denied the request");
    let message = match (json::text(status, "message"), json::text(status, "reason")) {
        ("", "") => format!("{prefix} without explanation"),
        ("", detail) | (detail, _) => format!("{prefix}: {detail}"),
    };
    let code = json::integer(status, "code").and_then(|it| u16::try_from(it).ok());
    let mut denial = Status::new(StatusReason::parse(json::text(status, "reason")), message);
    denial.code = code.filter(|it| (400..600).contains(it)).unwrap_or(400);
    let causes: Vec<StatusCause> = json::list(status, "details.causes")
        .iter()
        .map(|it| StatusCause {
            reason: json::text(it, "reason").to_owned(),
            message: json::text(it, "message").to_owned(),
            field: json::text(it, "field").to_owned(),
        })
        .collect();
    let [name, group, kind, uid] =
        ["name", "group", "kind", "uid"].map(|it| json::text(&status["details"], it).to_owned());
    let retry_after = json::integer(status, "details.retryAfterSeconds").filter(|it| *it > 0);
    let retry_after_seconds = retry_after.and_then(|it| u32::try_from(it).ok());
    let details = StatusDetails { name, group, kind, uid, causes, retry_after_seconds };
    denial.details = (details != StatusDetails::default()).then(|| Box::new(details));
    denial
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(
        phase: AdmissionPhase,
        version: &'static str,
        review: &Value,
    ) -> Result<AdmissionResponse, ResponseError> {
        let expected = ExpectedResponse { webhook: "a.b.c", phase, version, uid: "7" };
        parse_response(review.to_string().as_bytes(), &expected)
    }

    fn v1(response: Value) -> Value {
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
    }

    #[test]
    fn denial_names_webhook_and_has_error_code() {
        for (status, code, message) in [
            (
                json!(null),
                400,
                r#"admission webhook "a.b.c" denied the request without explanation"#,
            ),
            (
                json!({"message": "no", "reason": "Forbidden", "code": 403}),
                403,
                r#"admission webhook "a.b.c" denied the request: no"#,
            ),
            (
                json!({"reason": "Conflict", "code": 200}),
                400,
                r#"admission webhook "a.b.c" denied the request: Conflict"#,
            ),
        ] {
            let review = v1(json!({"uid": "7", "allowed": false, "status": status}));
            let denial = parse(AdmissionPhase::Validating, "v1", &review).unwrap().denial.unwrap();
            assert_eq!((denial.code, denial.message.as_str()), (code, message));
        }
    }

    #[test]
    fn denial_keeps_details() {
        let cause = json!({"reason": "FieldValueInvalid", "message": "no", "field": "spec"});
        let details = json!({"name": "a", "group": "g", "kind": "K", "causes": [cause]});
        let denial = denial_status("a.b.c", &json!({"details": details}));
        assert_eq!(denial.to_json()["details"], details);
    }

    #[test]
    fn limits_warnings() {
        for (n_sent, n_kept) in [(32, 32), (33, 32)] {
            let review = v1(json!({"uid": "7", "allowed": true, "warnings": vec!["w"; n_sent]}));
            assert_eq!(
                parse(AdmissionPhase::Validating, "v1", &review).unwrap().warnings.len(),
                n_kept
            );
        }
    }

    #[test]
    fn rejects_invalid_responses() {
        let patch = STANDARD.encode("[]");
        let both = json!({"uid": "7", "allowed": true, "patch": patch, "patchType": "JSONPatch"});
        for (phase, review, expected_error) in [
            (AdmissionPhase::Mutating, v1(both.clone()), ""),
            (
                AdmissionPhase::Validating,
                v1(both),
                "validating webhook may not return response.patch",
            ),
            (AdmissionPhase::Mutating, json!({}), "webhook response was absent"),
            (
                AdmissionPhase::Mutating,
                v1(json!({"uid": "8", "allowed": true})),
                r#"expected response.uid="7", got "8""#,
            ),
            (
                AdmissionPhase::Mutating,
                json!({"apiVersion": "v1", "kind": "Pod", "response": {"uid": "7"}}),
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got v1, Kind=Pod",
            ),
            (
                AdmissionPhase::Mutating,
                v1(json!({"uid": "7", "allowed": true, "patch": patch})),
                "webhook returned response.patch but not response.patchType",
            ),
        ] {
            let actual =
                parse(phase, "v1", &review).err().map(|it| it.to_string()).unwrap_or_default();
            assert_eq!(actual, expected_error, "{review}");
        }
        let v1beta1_review = json!({"response": {"allowed": true, "patch": patch}});
        assert_eq!(
            parse(AdmissionPhase::Mutating, "v1beta1", &v1beta1_review).unwrap().patch,
            b"[]"
        );
    }
}
