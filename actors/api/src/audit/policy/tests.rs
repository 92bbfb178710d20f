//! Tests of audit policy parsing, rule matching and event contents.

use std::sync::Arc;

use expect_test::expect;
use kactor_json::json;
use kactor_objects::status::{GroupResource, Status};
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::Timestamp;

use super::*;
use crate::audit::{AuditResponse, HttpOrigin};
use crate::authorize::decision::AuthorizationDecision;
use crate::request::{ApiResponseBody, Body, Caller, User};

const POLICY_HEADER: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\n";

fn policy(body: &str) -> AuditPolicy {
    AuditPolicy::parse(&format!("{POLICY_HEADER}{body}")).unwrap()
}

/// A caller named jane in the group `dev`.
fn jane(uri: &str) -> Caller {
    let user = User::authenticated("jane", &["dev"]);
    let mut caller = Caller::internal(user, "kubectl/v1.36.0", TraceId(7));
    caller.audit_id = "id".to_owned();
    let source_ips = vec![[192, 0, 2, 7].into()];
    caller.origin = Some(Arc::new(HttpOrigin::new(Timestamp::from_seconds(60), uri, source_ips)));
    caller
}

/// Returns the audit level for a resource (`secrets`, `pods/log`) named `x` in namespace `a`, or for a path
/// (`/healthz`).
fn level(policy: &AuditPolicy, verb: &str, target: &str) -> &'static str {
    let caller = jane(target);
    let (plural, subresource) =
        target.split_once('/').map_or((target, None), |(it, subresource)| (it, Some(subresource)));
    let mut resource = Resource::new("", "v1", plural).in_namespace("a").named("x");
    resource.subresource = subresource.map(str::to_owned);
    let resource = (!target.starts_with('/')).then_some(&resource);
    let mut record = AuditRecord::received(Timestamp::EPOCH, &caller, verb, resource);
    record.stage = AuditStage::ResponseComplete;
    policy.evaluate(&record).map_or("-", |it| it.level.as_str())
}

#[test]
fn first_matching_rule_applies() {
    let policy = policy(
        r#"
rules:
- {level: None, users: [bob]}
- {level: None, userGroups: [ops], verbs: [get]}
- {level: None, nonResourceURLs: ["/healthz*", /version]}
- {level: RequestResponse, resources: [{group: apps}]}
- {level: None, verbs: [watch]}
- {level: Metadata, resources: [{group: "", resources: [secrets, pods/log, "*/scale"]}]}
- {level: RequestResponse, userGroups: [dev], resources: [{resources: ["services/*"], resourceNames: [x]}]}
- {level: Request, namespaces: [a], verbs: [create, update]}
- {level: Metadata, nonResourceURLs: ["*"]}
"#,
    );
    for (verb, target, expected) in [
        ("get", "secrets", "Metadata"),
        ("watch", "secrets", "-"),
        ("get", "secrets/scale", "Metadata"),
        ("get", "pods/log", "Metadata"),
        ("get", "pods", "-"),
        ("create", "pods", "Request"),
        ("get", "services", "RequestResponse"),
        ("get", "services/proxy", "RequestResponse"),
        ("get", "/healthz/ping?verbose", "-"),
        ("get", "/version", "-"),
        ("get", "/version/x", "Metadata"),
    ] {
        assert_eq!(level(&policy, verb, target), expected, "{verb} {target}");
    }
}

#[test]
fn policy_and_rules_omit_stages() {
    let policy = policy(
        "omitStages: [RequestReceived]\nrules: [{level: Metadata, omitStages: [ResponseStarted]}]\n",
    );
    let caller = jane("/");
    let logged = AuditStage::ALL.into_iter().filter(|stage| {
        let record = AuditRecord::received(Timestamp::EPOCH, &caller, "get", None);
        policy.event(&AuditRecord { stage: *stage, ..record }).is_some()
    });
    assert_eq!(logged.collect::<Vec<_>>(), [AuditStage::ResponseComplete, AuditStage::Panic]);
}

#[test]
fn reports_policy_errors_with_field_path() {
    for (body, expected) in [
        ("", "rules: Required value: an audit policy needs at least one rule"),
        ("rules: [{}]", "rules[0].level: Required value"),
        (
            "rules: [{level: All}]",
            r#"rules[0].level: Unsupported value: "All": supported values: "Metadata", "None", "Request", "RequestResponse""#,
        ),
        ("rules: [{level: None, user: [a]}]", "rules[0].user: Forbidden: unknown field"),
        (
            "rules: [{level: None, nonResourceURLs: [healthz]}]",
            r#"rules[0].nonResourceURLs[0]: Invalid value: "healthz": non-resource URL rules must begin with a '/' character"#,
        ),
        (
            "rules: [{level: None, nonResourceURLs: ['/a*b']}]",
            r#"rules[0].nonResourceURLs[0]: Invalid value: "/a*b": non-resource URL wildcards '*' must be the final character of the rule"#,
        ),
        (
            "rules: [{level: None, nonResourceURLs: [/a], namespaces: [b]}]",
            r#"rules[0].nonResourceURLs: Invalid value: ["/a"]: rules cannot apply to both regular resources and non-resource URLs"#,
        ),
        (
            "rules: [{level: None, resources: [{resourceNames: [b]}]}]",
            r#"rules[0].resources[0].resourceNames: Invalid value: ["b"]: using resourceNames requires at least one resource"#,
        ),
        (
            "omitStages: [Late]\nrules: [{level: None}]",
            r#"omitStages[0]: Unsupported value: "Late": supported values: "Panic", "RequestReceived", "ResponseComplete", "ResponseStarted""#,
        ),
    ] {
        let error = AuditPolicy::parse(&format!("{POLICY_HEADER}{body}")).unwrap_err();
        assert_eq!(error.to_string(), expected, "{body}");
    }
}

#[test]
fn event_includes_objects_according_to_level() {
    let mut caller = jane("/api/v1/namespaces/a/secrets?dryRun=All");
    caller.impersonator = Some(User::authenticated("root", &[]));
    let resource = Resource::new("", "v1", "secrets").in_namespace("a").named("x");
    let body = Body::Json(json!({"metadata": {"name": "x", "managedFields": []}, "data": {}}));
    let object = ApiResponseBody::from_json(&json!({"metadata": {"name": "x", "uid": "u"}}));
    let decision = AuthorizationDecision::Allow { reason: "by a role".to_owned() };
    let record = AuditRecord {
        stage: AuditStage::ResponseComplete,
        stage_time: Timestamp(61_250),
        decision: Some(&decision),
        body: Some(&body),
        response: AuditResponse::Object(201, &object),
        ..AuditRecord::received(Timestamp::EPOCH, &caller, "create", Some(&resource))
    };
    let event = policy("rules: [{level: Metadata}]").event(&record).unwrap();
    expect![[r#"
        {
          "annotations": {
            "authorization.k8s.io/decision": "allow",
            "authorization.k8s.io/reason": "by a role"
          },
          "apiVersion": "audit.k8s.io/v1",
          "auditID": "id",
          "impersonatedUser": {
            "groups": [
              "dev",
              "system:authenticated"
            ],
            "username": "jane"
          },
          "kind": "Event",
          "level": "Metadata",
          "objectRef": {
            "apiVersion": "v1",
            "name": "x",
            "namespace": "a",
            "resource": "secrets"
          },
          "requestReceivedTimestamp": "1970-01-01T00:01:00.000000Z",
          "requestURI": "/api/v1/namespaces/a/secrets?dryRun=All",
          "responseStatus": {
            "code": 201,
            "metadata": {}
          },
          "sourceIPs": [
            "192.0.2.7"
          ],
          "stage": "ResponseComplete",
          "stageTimestamp": "1970-01-01T00:01:01.250000Z",
          "user": {
            "groups": [
              "system:authenticated"
            ],
            "username": "root"
          },
          "userAgent": "kubectl/v1.36.0",
          "verb": "create"
        }"#]]
    .assert_eq(&serde_json::to_string_pretty(&event).unwrap());

    let event = policy("rules: [{level: Request}]").event(&record).unwrap();
    assert!(event["requestObject"]["metadata"]["managedFields"].is_array());
    assert!(event.get("responseObject").is_none());

    let full_policy = policy("omitManagedFields: true\nrules: [{level: RequestResponse}]");
    let event = full_policy.event(&record).unwrap();
    assert_eq!(event["requestObject"], json!({"metadata": {"name": "x"}, "data": {}}));
    assert_eq!(event["responseObject"]["metadata"]["uid"], "u");

    let large = ApiResponseBody::from_json(&json!({"data": "x".repeat(5 << 20)}));
    let event = full_policy
        .event(&AuditRecord { response: AuditResponse::Object(200, &large), ..record })
        .unwrap();
    assert!(event.get("responseObject").is_none());
    assert_eq!(event["annotations"]["audit.k8s.io/truncated"], "true");
}

#[test]
fn event_for_internal_request_has_path_and_error() {
    let caller = Caller::internal(User::controller("job-controller"), "job-controller", TraceId(7));
    let resource = Resource::new("batch", "v1", "jobs").in_namespace("a").named("x");
    let group_resource = GroupResource { group: "batch", resource: "jobs" };
    let status = Status::not_found(group_resource, "x");
    let record = AuditRecord {
        stage: AuditStage::ResponseComplete,
        response: AuditResponse::Error(&status),
        ..AuditRecord::received(Timestamp::EPOCH, &caller, "get", Some(&resource))
    };
    let event = policy("rules: [{level: RequestResponse}]").event(&record).unwrap();
    assert_eq!(event["requestURI"], "/apis/batch/v1/namespaces/a/jobs/x");
    assert_eq!(event["objectRef"]["apiGroup"], "batch");
    let response_status = &event["responseStatus"];
    assert_eq!(
        (&response_status["status"], &response_status["reason"]),
        (&json!("Failure"), &json!("NotFound"))
    );
    assert_eq!(response_status["code"], 404);
    assert_eq!(event["responseObject"]["kind"], "Status");
}
