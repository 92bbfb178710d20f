//! Tests of the authorizer chain: order, caching, and unreachable or hanging webhooks.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::time::Deadline;
use parking_lot::Mutex;

use super::fixture::{ApiFixture, config_map};
use crate::{ApiOptions, Attributes, AuthorizerChain, Operation, Resource, User, WebhookEndpoint};

const URL: &str = "https://authz.example.com/review";

type ReceivedReviews = Arc<Mutex<Vec<Value>>>;

/// Returns a fixture with authorizers of these types. The webhook has no handler yet.
async fn fixture_with_authorizers(types: &[&str], settings: Value) -> ApiFixture {
    let mut webhook = json!({
        "timeout": "30s",
        "subjectAccessReviewVersion": "v1",
        "matchConditionSubjectAccessReviewVersion": "v1",
        "failurePolicy": "Deny",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": "/authz"},
    });
    webhook.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    let authorizers = types.iter().map(|it| match *it {
        "Webhook" => json!({"type": it, "name": "authz", "webhook": webhook}),
        _ => json!({"type": it, "name": it.to_lowercase()}),
    });
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1",
                      "kind": "AuthorizationConfiguration",
                      "authorizers": authorizers.collect::<Vec<_>>()});
    let load_kubeconfig = |_: &std::path::Path| {
        Ok(WebhookEndpoint { url: URL.to_owned(), ..WebhookEndpoint::default() })
    };
    let fixture = ApiFixture::empty();
    let authorization = Some(AuthorizerChain::parse(&file.to_string(), &load_kubeconfig).unwrap());
    let fixture = fixture.with_options(ApiOptions { authorization, ..ApiOptions::default() });
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    fixture.create("configmaps", config_map("m")).await.unwrap();
    let binding = json!({"metadata": {"name": "editors"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "Group", "name": "editors"}]});
    fixture.create("clusterrolebindings", binding).await.unwrap();
    fixture
}

/// Installs the webhook's handler. `decide` returns the `status` for a `spec`.
fn serve_webhook(fixture: &ApiFixture, decide: fn(&Value) -> Option<Value>) -> ReceivedReviews {
    let received = ReceivedReviews::default();
    let log = received.clone();
    let handler = move |review: &Value| {
        log.lock().push(review["spec"].clone());
        decide(&review["spec"]).map(|it| Ok(json!({"status": it})))
    };
    fixture.egress.register(URL, Arc::new(handler));
    received
}

fn decide_by_user_name(spec: &Value) -> Option<Value> {
    Some(match spec["user"].as_str().unwrap() {
        "yes" => json!({"allowed": true, "reason": "allowed by webhook"}),
        "no" => json!({"denied": true, "reason": "denied by webhook"}),
        "both" => json!({"allowed": true, "denied": true}),
        "malformed" => json!({"denied": "true"}),
        _ => json!({"allowed": false, "reason": "unknown user"}),
    })
}

fn editor(name: &str) -> User {
    User::authenticated(name, &["editors"])
}

fn unprivileged(name: &str) -> User {
    User::authenticated(name, &[])
}

/// Returns `200`, or the code and message of the error.
async fn read_config_map(fixture: &ApiFixture, user: &User) -> String {
    let result = fixture.send_as(user, Operation::Get, "configmaps/m", None).await;
    result.map_or_else(|it| format!("{} {}", it.code, it.message), |_| "200".to_owned())
}

#[track_caller]
fn assert_response(actual: &str, code: u16, expected: &str) {
    assert!(actual.starts_with(&code.to_string()) && actual.ends_with(expected), "{actual}");
}

#[tokio::test]
async fn first_allow_or_deny_decides() {
    const WEBHOOK_FIRST: &[&str] = &["Webhook", "Node", "RBAC"];
    const WEBHOOK_LAST: &[&str] = &["Node", "RBAC", "Webhook"];
    for (types, user, code, expected, n_calls) in [
        (WEBHOOK_FIRST, unprivileged("yes"), 200, "", 1),
        (WEBHOOK_FIRST, editor("no"), 403, "in the namespace \"default\": denied by webhook", 1),
        (WEBHOOK_FIRST, editor("other"), 200, "", 1),
        (WEBHOOK_FIRST, unprivileged("other"), 403, "\"default\": unknown user", 1),
        (
            WEBHOOK_FIRST,
            editor("both"),
            500,
            "\"authz\": the response sets both allowed and denied",
            1,
        ),
        (WEBHOOK_FIRST, editor("malformed"), 500, "", 1),
        (WEBHOOK_FIRST, User::authenticated("no", &["system:masters"]), 200, "", 0),
        (WEBHOOK_LAST, editor("no"), 200, "", 0),
        (WEBHOOK_LAST, unprivileged("yes"), 200, "", 1),
        (WEBHOOK_LAST, User::node("n"), 403, "\nunknown user", 1),
        (&["Webhook"], editor("other"), 403, "unknown user", 1),
        (&["Node", "RBAC"], editor("no"), 200, "", 0),
    ] {
        let fixture = fixture_with_authorizers(types, json!({})).await;
        let received = serve_webhook(&fixture, decide_by_user_name);
        assert_response(&read_config_map(&fixture, &user).await, code, expected);
        assert_eq!(received.lock().len(), n_calls, "{types:?} {}", user.name);
    }
}

#[tokio::test]
async fn rbac_extends_node_authorizer() {
    let fixture = fixture_with_authorizers(&["Node", "RBAC"], json!({})).await;
    let mut node = User::node("n");
    let actual = read_config_map(&fixture, &node).await;
    assert_response(&actual, 403, "");
    assert_eq!(
        actual,
        read_config_map(&ApiFixture::new().await, &node).await,
        "the message is the same without an AuthorizationConfiguration"
    );
    node.groups.push("editors".to_owned());
    assert_response(&read_config_map(&fixture, &node).await, 200, "");
}

#[tokio::test]
async fn caches_responses_as_configured() {
    for (settings, expected) in [
        (json!({}), [1, 1]),
        (json!({"cacheAuthorizedRequests": false}), [3, 1]),
        (json!({"cacheUnauthorizedRequests": false}), [1, 3]),
    ] {
        let fixture = fixture_with_authorizers(&["Webhook"], settings).await;
        let received = serve_webhook(&fixture, decide_by_user_name);
        for _ in 0..3 {
            assert_response(&read_config_map(&fixture, &unprivileged("yes")).await, 200, "");
            assert_response(
                &read_config_map(&fixture, &unprivileged("no")).await,
                403,
                "denied by webhook",
            );
        }
        let received = received.lock();
        let count = |name: &str| received.iter().filter(|it| it["user"] == name).count();
        assert_eq!(["yes", "no"].map(count), expected);
    }
}

#[tokio::test]
async fn unreachable_webhook_follows_failure_policy_and_conditions() {
    const UNREACHABLE: &str =
        "webhook \"authz\": Post \"https://authz.example.com/review\": no such host";
    let conditions = json!([{"expression": "request.user != 'exempt'"},
                            {"expression": "request.user != 'x' || request.extra['a'] == []"}]);
    for (policy, user, code, expected) in [
        ("Deny", editor("jane"), 500, UNREACHABLE),
        ("Deny", editor("exempt"), 200, ""),
        ("Deny", User::api_server(), 200, ""),
        ("Deny", editor("x"), 500, "no such key: a"),
        ("NoOpinion", editor("jane"), 200, ""),
        ("NoOpinion", editor("x"), 200, ""),
        ("NoOpinion", unprivileged("jane"), 500, UNREACHABLE),
        ("NoOpinion", unprivileged("exempt"), 403, "\"default\""),
    ] {
        let settings = json!({"failurePolicy": policy, "matchConditions": conditions});
        let fixture = fixture_with_authorizers(&["Webhook", "RBAC"], settings).await;
        assert_response(&read_config_map(&fixture, &user).await, code, expected);
    }
}

#[tokio::test]
async fn short_client_timeout_does_not_bypass_webhook() {
    let fixture =
        fixture_with_authorizers(&["Webhook", "RBAC"], json!({"failurePolicy": "NoOpinion"})).await;
    serve_webhook(&fixture, |_| None);
    for _ in 0..2 {
        let mut request =
            fixture.request(&editor("no"), Operation::Get, fixture.resource("configmaps/m"), None);
        request.deadline = Deadline::after(fixture.api.env().monotonic(), Duration::from_millis(1));
        let error = fixture.send(request).await.unwrap_err();
        assert!(error.message.contains("the request timed out"), "{}", error.message);
    }
}

#[tokio::test]
async fn waits_only_briefly_for_failing_webhook() {
    let settings = json!({"failurePolicy": "NoOpinion", "timeout": "6s"});
    let fixture = fixture_with_authorizers(&["Webhook", "RBAC"], settings).await;
    serve_webhook(&fixture, |_| None);
    assert_response(
        &read_config_map(&fixture, &unprivileged("first")).await,
        500,
        "timed out after 6s",
    );
    // This deadline is shorter than the webhook's timeout, so the request is allowed only if it stops waiting for the
    // webhook early.
    let deadline = Deadline::after(fixture.api.env().monotonic(), Duration::from_secs(5));
    let attributes = Attributes::new(&editor("no"), "get", &fixture.resource("configmaps/m"));
    assert!(fixture.api.authorize_with_webhooks(&attributes, deadline).await.is_allowed());

    let received = serve_webhook(&fixture, decide_by_user_name);
    let attributes = Attributes::new(&editor("no"), "list", &fixture.resource("configmaps"));
    fixture.api.authorize_with_webhooks(&attributes, fixture.deadline()).await;
    fixture.wait_until(|| fixture.api.try_authorize(&attributes).is_some()).await;
    assert_eq!(
        fixture.api.authorize(&attributes).reason(),
        "denied by webhook",
        "the webhook has recovered"
    );
    assert_eq!(received.lock().len(), 1);
}

#[tokio::test]
async fn reviews_impersonation_and_watches_use_chain() {
    let fixture = fixture_with_authorizers(&["Webhook", "RBAC"], json!({})).await;
    let review = async |user: &str| {
        let target = json!({"verb": "get", "resource": "pods"});
        let body = json!({"spec": {"user": user, "resourceAttributes": target}});
        fixture.create("subjectaccessreviews", body).await.unwrap()["status"].clone()
    };
    let unreachable = review("yes").await;
    assert_eq!((&unreachable["allowed"], &unreachable["denied"]), (&json!(false), &json!(true)));
    assert!(
        unreachable["evaluationError"].as_str().unwrap().ends_with("no such host"),
        "{unreachable}"
    );

    let received = serve_webhook(&fixture, decide_by_user_name);
    assert_eq!(review("yes").await, json!({"allowed": true, "reason": "allowed by webhook"}));
    let denied = json!({"allowed": false, "denied": true, "reason": "denied by webhook"});
    assert_eq!(review("no").await, denied);
    assert_eq!(review("other").await, json!({"allowed": false, "reason": "unknown user"}));
    let body = Some(json!({"spec": {"namespace": "default"}}));
    let rules = fixture
        .send_as(&unprivileged("yes"), Operation::Create, "selfsubjectrulesreviews", body)
        .await;
    assert_eq!(rules.unwrap()["status"]["incomplete"], true);

    let (api, impersonated, deadline) = (&fixture.api, editor("jane"), fixture.deadline());
    assert_eq!(
        api.impersonate(&unprivileged("yes"), &impersonated).unwrap_err().code,
        500,
        "a synchronous check cannot call the webhook"
    );
    assert_eq!(
        api.impersonate_unconstrained(&unprivileged("yes"), &impersonated, deadline).await,
        Ok(impersonated.clone())
    );
    assert_eq!(
        api.impersonate_unconstrained(&unprivileged("no"), &impersonated, deadline)
            .await
            .unwrap_err()
            .code,
        403
    );

    let mut watch = fixture.watch_request("configmaps");
    (watch.caller.user, watch.label_selector) = (editor("no"), Some("a".to_owned()));
    assert_eq!(api.watch(watch).await.err().map(|it| it.code), Some(403));
    let last = received.lock().pop().unwrap();
    assert_eq!(last["resourceAttributes"]["labelSelector"]["requirements"][0]["key"], "a");
}

#[tokio::test]
async fn admission_permission_checks_call_webhook() {
    let fixture =
        fixture_with_authorizers(&["Webhook", "RBAC"], json!({"cacheAuthorizedRequests": false}))
            .await;
    let received = serve_webhook(&fixture, |spec| {
        let verb = &spec["resourceAttributes"]["verb"];
        Some(json!({"allowed": spec["user"] == "yes" || *verb == "create"}))
    });
    let binding = json!({"metadata": {"name": "b"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "User", "name": "joe"}]});
    let bind = async |name: &str| {
        fixture
            .send_as(&unprivileged(name), Operation::Create, "rolebindings", Some(binding.clone()))
            .await
    };
    assert!(bind("other").await.unwrap_err().message.contains("permissions not currently held"));
    bind("yes").await.unwrap();
    let verbs = |it: &Value| it["resourceAttributes"]["verb"].clone();
    let verbs: Vec<Value> = received.lock().iter().map(verbs).collect();
    assert_eq!(verbs, ["create", "bind", "create", "bind"]);
    let uncached = Attributes::new(&unprivileged("yes"), "get", &Resource::new("", "v1", "nodes"));
    assert!(!fixture.api.authorize(&uncached).is_allowed());
}

#[tokio::test]
async fn admission_policies_wait_for_webhook_decision() {
    let fixture = fixture_with_authorizers(&["Webhook", "RBAC"], json!({})).await;
    serve_webhook(&fixture, decide_by_user_name);
    let can_expression =
        |verb: &str| format!("authorizer.requestResource.check('{verb}').allowed()");
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["*"],
                      "resources": ["configmaps"]});
    let target = json!({"resourceRules": [rule]});
    let named = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
    let patch = format!(
        "[JSONPatch{{op: 'replace', path: '/data/k', value: object.data.k + string({})}}]",
        can_expression("custom-verb-a")
    );
    let mutating = json!({"matchConstraints": target, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}]});
    let validation =
        format!("object.metadata.name != 'restricted' || !{}", can_expression("custom-verb-b"));
    let validating =
        json!({"matchConstraints": target, "validations": [{"expression": validation}]});
    let denying = json!({"policyName": "p", "validationActions": ["Deny"]});
    for (resource, spec) in [
        ("mutatingadmissionpolicies", mutating),
        ("mutatingadmissionpolicybindings", json!({"policyName": "p"})),
        ("validatingadmissionpolicies", validating),
        ("validatingadmissionpolicybindings", denying),
    ] {
        fixture.create(resource, named(spec)).await.unwrap();
    }
    let create = async |user: &str, name: &str| {
        fixture
            .send_as(&editor(user), Operation::Create, "configmaps", Some(config_map(name)))
            .await
    };
    assert_eq!(create("yes", "a").await.unwrap()["data"]["k"], "vtrue");
    assert!(create("yes", "restricted").await.unwrap_err().message.contains("failed expression"));
    assert_eq!(create("other", "restricted").await.unwrap()["data"]["k"], "vfalse");
}
