//! Tests of admission webhooks: their requests, mutations, denials and timeouts.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use kactor_json::{Value, json};
use kactor_protocol::store::{Key, Propose, Write};
use parking_lot::Mutex;

use super::fixture::{ApiFixture, config_map, deployment, pod};
use crate::egress::MockHandler;
use crate::{DryRun, Operation, User};

/// The admission requests that a webhook received, in order.
pub(super) type ReceivedRequests = Arc<Mutex<Vec<Value>>>;

/// Configures a webhook for ConfigMaps, with some fields overridden. `reply` returns its response; `Null` makes it
/// hang.
pub(super) async fn configure_webhook(
    fixture: &ApiFixture,
    (phase, name): (&str, &str),
    overrides: Value,
    reply: fn(&Value) -> Value,
) -> ReceivedRequests {
    let received = ReceivedRequests::default();
    let log = received.clone();
    let handler: MockHandler = Arc::new(move |review: &Value| {
        let request = &review["request"];
        log.lock().push(request.clone());
        let mut response = reply(request);
        if response.is_null() {
            return None;
        }
        response["uid"] = request["uid"].clone();
        let version = &review["apiVersion"];
        let review =
            json!({"apiVersion": version, "kind": "AdmissionReview", "response": response});
        Some(Ok(review))
    });
    let url = format!("https://{name}.example.com/");
    fixture.egress.register(&url, handler);
    let mut webhook = json!({
        "name": format!("{name}.hooks.example.com"),
        "clientConfig": {"url": url},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "timeoutSeconds": 1,
        "rules": [rule(&["*"], "", "configmaps")],
    });
    for (key, value) in overrides.as_object().unwrap() {
        webhook[key] = value.clone();
    }
    let configuration = json!({"metadata": {"name": name}, "webhooks": [webhook]});
    fixture.create(&format!("{phase}webhookconfigurations"), configuration).await.unwrap();
    received
}

pub(super) fn rule(operations: &[&str], group: &str, resource: &str) -> Value {
    json!({
        "operations": operations,
        "apiGroups": [group],
        "apiVersions": ["*"],
        "resources": [resource],
    })
}

fn allow(_: &Value) -> Value {
    json!({"allowed": true})
}

pub(super) fn patch_response(operations: &Value) -> Value {
    let patch = STANDARD.encode(operations.to_string());
    json!({"allowed": true, "patchType": "JSONPatch", "patch": patch})
}

fn n_received(received: &ReceivedRequests) -> usize {
    received.lock().len()
}

#[tokio::test]
async fn mutating_webhook_patches_warns_and_annotates() {
    let fixture = ApiFixture::new().await;
    let received = configure_webhook(&fixture, ("mutating", "a"), json!({}), |_| {
        let mut reply = patch_response(&json!([{"op": "add", "path": "/data/by", "value": "a"}]));
        reply["warnings"] = json!(["test warning"]);
        reply["auditAnnotations"] = json!({"why": "because"});
        reply
    })
    .await;
    let (create, body) = (Operation::Create, config_map("m"));
    let request =
        fixture.request(&User::api_server(), create, fixture.resource("configmaps"), Some(body));
    let response = fixture.api.handle(request).await.unwrap();
    assert_eq!(response.warnings, ["test warning"]);
    assert_eq!(response.annotations["a.hooks.example.com/why"], "because");
    let created = response.object.to_json();
    assert_eq!(created["data"], json!({"k": "v", "by": "a"}));
    assert_eq!(
        fixture.get("configmaps/m").await.unwrap(),
        created,
        "the response matches the stored object"
    );

    let sent = received.lock()[0].clone();
    for (field, expected) in [
        ("operation", json!("CREATE")),
        ("name", json!("m")),
        ("namespace", json!("default")),
        ("kind", json!({"group": "", "version": "v1", "kind": "ConfigMap"})),
        ("resource", json!({"group": "", "version": "v1", "resource": "configmaps"})),
        ("dryRun", json!(false)),
        ("oldObject", Value::Null),
    ] {
        assert_eq!(sent[field], expected, "{field}");
    }
    assert_eq!(sent["userInfo"]["username"], "system:apiserver");
    assert_eq!(sent["options"]["kind"], "CreateOptions");
    let metadata = &sent["object"]["metadata"];
    assert!(metadata.get("uid").is_none(), "the object has no UID yet: {metadata}");
}

#[tokio::test]
async fn denial_is_returned_and_nothing_is_written() {
    let fixture = ApiFixture::new().await;
    let received = configure_webhook(&fixture, ("validating", "a"), json!({}), |request| {
        let denied = json!({"allowed": false, "status": {"code": 403, "message": "invalid value"}});
        if request["object"]["data"]["k"] == "bad" { denied } else { allow(request) }
    })
    .await;
    fixture.create("configmaps", config_map("m")).await.unwrap();
    let mut change = fixture.get("configmaps/m").await.unwrap();
    change["data"]["k"] = json!("bad");
    let before = fixture.api.store().revision();
    let denied = fixture.update("configmaps/m", change).await.unwrap_err();
    assert_eq!(denied.code, 403);
    assert_eq!(
        denied.message,
        r#"admission webhook "a.hooks.example.com" denied the request: invalid value"#
    );
    assert_eq!(fixture.api.store().revision(), before);
    let sent = received.lock()[1].clone();
    assert_eq!(
        (&sent["operation"], &sent["oldObject"]["data"]["k"]),
        (&json!("UPDATE"), &json!("v"))
    );
}

#[tokio::test]
async fn timeout_follows_failure_policy() {
    let fixture = ApiFixture::new().await;
    let ignore = json!({"failurePolicy": "Ignore"});
    let ignored = configure_webhook(&fixture, ("mutating", "a"), ignore, |_| Value::Null).await;
    fixture.create("configmaps", config_map("m")).await.unwrap();
    assert_eq!(n_received(&ignored), 1);

    configure_webhook(&fixture, ("validating", "b"), json!({}), |_| Value::Null).await;
    let failed = fixture.create("configmaps", config_map("n")).await.unwrap_err();
    assert_eq!(failed.code, 500);
    assert_eq!(
        failed.message,
        r#"Internal error occurred: failed calling webhook "b.hooks.example.com": failed to call webhook: Post "https://b.example.com/?timeout=1s": context deadline exceeded"#
    );
    assert_eq!(fixture.get("configmaps/n").await.unwrap_err().code, 404);
}

#[tokio::test]
async fn unreachable_webhook_does_not_block_bootstrap() {
    let fixture = ApiFixture::new().await;
    fixture.delete("clusterroles/system:heapster", json!({})).await.unwrap();
    let overrides = json!({
        "clientConfig": {"url": "https://down.example.com/"},
        "rules": [rule(&["CREATE"], "rbac.authorization.k8s.io", "clusterroles")],
    });
    configure_webhook(&fixture, ("validating", "a"), overrides, allow).await;
    let own_role = fixture.create("clusterroles", json!({"metadata": {"name": "own"}})).await;
    assert_eq!(own_role.unwrap_err().code, 500);
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    fixture.get("clusterroles/system:heapster").await.unwrap();
}

#[tokio::test]
async fn hanging_webhook_leaves_time_for_the_apis_own_write() {
    use kactor_protocol::{Deadline, TraceId};
    let fixture = ApiFixture::new().await;
    let overrides = json!({"timeoutSeconds": 30});
    configure_webhook(&fixture, ("validating", "a"), overrides, |_| Value::Null).await;
    let (resource, body) = (fixture.resource("configmaps"), Some(config_map("m")));
    let mut request = fixture.request(&User::api_server(), Operation::Create, resource, body);
    request.caller = crate::Caller::internal(User::api_server(), "kactor-api", TraceId::NONE);
    request.deadline =
        Deadline::after(fixture.api.env().monotonic(), std::time::Duration::from_secs(15));
    fixture.api.handle(request).await.unwrap();
}

#[tokio::test]
async fn reinvokes_if_needed_webhook_after_later_change() {
    let fixture = ApiFixture::new().await;
    // The first two webhooks copy the value that the last one adds.
    fn copy_word(request: &Value) -> Value {
        let word = &request["object"]["data"]["word"];
        match word.is_null() {
            true => allow(request),
            false => patch_response(&json!([{"op": "add", "path": "/data/copy", "value": word}])),
        }
    }
    let if_needed = json!({"reinvocationPolicy": "IfNeeded"});
    let reinvoked = configure_webhook(&fixture, ("mutating", "a"), if_needed, copy_word).await;
    let not_reinvoked = configure_webhook(&fixture, ("mutating", "b"), json!({}), copy_word).await;
    let last = configure_webhook(&fixture, ("mutating", "c"), json!({}), |_| {
        patch_response(&json!([{"op": "add", "path": "/data/word", "value": "w"}]))
    })
    .await;
    let created = fixture.create("configmaps", config_map("m")).await.unwrap();
    assert_eq!(created["data"], json!({"k": "v", "word": "w", "copy": "w"}));
    assert_eq!([&reinvoked, &not_reinvoked, &last].map(n_received), [2, 1, 1]);
}

#[tokio::test]
async fn match_label_keys_are_merged_once_after_mutation() {
    let fixture = ApiFixture::new().await;
    let for_pods = json!({"rules": [rule(&["CREATE"], "", "pods")]});
    configure_webhook(&fixture, ("mutating", "a"), for_pods, |_| {
        patch_response(&json!([{"op": "replace", "path": "/metadata/labels/a", "value": "new"}]))
    })
    .await;
    let mut pod = pod("p");
    pod["metadata"]["labels"] = json!({"a": "old"});
    pod["spec"]["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}}, "matchLabelKeys": ["a"],
    }]);
    let created = fixture.create("pods", pod).await.unwrap();
    let selector = &created["spec"]["topologySpreadConstraints"][0]["labelSelector"];
    assert_eq!(
        selector["matchExpressions"],
        json!([{"key": "a", "operator": "In", "values": ["new"]}])
    );
}

#[tokio::test]
async fn passes_dry_run_flag() {
    let fixture = ApiFixture::new().await;
    let received = configure_webhook(&fixture, ("validating", "a"), json!({}), allow).await;
    let (create, body) = (Operation::Create, config_map("m"));
    let mut request =
        fixture.request(&User::api_server(), create, fixture.resource("configmaps"), Some(body));
    request.options.dry_run = DryRun::All;
    fixture.send(request).await.unwrap();
    let sent = received.lock()[0].clone();
    assert_eq!((&sent["dryRun"], &sent["options"]["dryRun"]), (&json!(true), &json!(["All"])));
    assert_eq!(fixture.get("configmaps/m").await.unwrap_err().code, 404);
}

#[tokio::test]
async fn webhook_can_deny_delete_and_connect() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("m")).await.unwrap();
    let deletes = json!({"rules": [rule(&["DELETE"], "", "configmaps")]});
    let deny = |_: &Value| json!({"allowed": false});
    let received = configure_webhook(&fixture, ("validating", "a"), deletes, deny).await;
    let denied =
        fixture.delete("configmaps/m", json!({"gracePeriodSeconds": 3})).await.unwrap_err();
    assert_eq!(
        (denied.code, denied.message.as_str()),
        (400, r#"admission webhook "a.hooks.example.com" denied the request without explanation"#)
    );
    assert!(fixture.get("configmaps/m").await.is_ok());
    let sent = received.lock()[0].clone();
    assert_eq!((&sent["object"], &sent["oldObject"]["data"]["k"]), (&Value::Null, &json!("v")));
    assert_eq!(sent["options"]["gracePeriodSeconds"], 3);

    let connects = json!({"rules": [rule(&["CONNECT"], "", "pods/exec")]});
    let received = configure_webhook(&fixture, ("validating", "b"), connects, deny).await;
    let (user, resource) = (User::api_server(), fixture.resource("pods/p/exec"));
    let caller = fixture.request(&user, Operation::Get, resource.clone(), None).caller;
    let options = json!({"command": ["sh"]});
    let result = fixture.api.admit_connect(&caller, &resource, options, fixture.deadline()).await;
    assert_eq!(result.unwrap_err().code, 400);
    let sent = received.lock()[0].clone();
    assert_eq!(sent["object"]["kind"], "PodExecOptions");
    assert_eq!((&sent["subResource"], &sent["name"]), (&json!("exec"), &json!("p")));
}

#[tokio::test]
async fn calls_webhook_only_for_matching_requests() {
    let labels = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let condition = |text: &str| json!([{"name": "c", "expression": text}]);
    for (overrides, expected_calls) in [
        (json!({}), 1),
        (json!({"rules": [rule(&["UPDATE"], "", "configmaps")]}), 0),
        (json!({"rules": [rule(&["CREATE"], "*", "*")]}), 1),
        (json!({"namespaceSelector": labels("kubernetes.io/metadata.name", "default")}), 1),
        (json!({"namespaceSelector": labels("kubernetes.io/metadata.name", "other")}), 0),
        (json!({"objectSelector": labels("app", "web")}), 1),
        (json!({"objectSelector": labels("app", "other")}), 0),
        (json!({"matchConditions": condition("object.data.k == 'v'")}), 1),
        (json!({"matchConditions": condition("request.operation == 'DELETE'")}), 0),
    ] {
        let fixture = ApiFixture::new().await;
        let received =
            configure_webhook(&fixture, ("validating", "a"), overrides.clone(), allow).await;
        let mut body = config_map("m");
        body["metadata"]["labels"] = json!({"app": "web"});
        fixture.create("configmaps", body).await.unwrap();
        assert_eq!(n_received(&received), expected_calls, "{overrides}");
    }
}

#[tokio::test]
async fn equivalent_match_policy_converts_object() {
    for (policy, expected_calls) in [("Equivalent", 1), ("Exact", 0)] {
        let fixture = ApiFixture::new().await;
        let rules = [rule(&["CREATE"], "events.k8s.io", "events")];
        let overrides = json!({"rules": rules, "matchPolicy": policy});
        let received = configure_webhook(&fixture, ("mutating", "a"), overrides, |_| {
            patch_response(&json!([{"op": "replace", "path": "/note", "value": "changed"}]))
        })
        .await;
        let body = json!({"metadata": {"name": "e"}, "reason": "Started", "message": "original", "type": "Normal",
                          "involvedObject": {"kind": "Pod", "name": "a", "namespace": "default"}});
        let created = fixture.create("events", body).await.unwrap();
        assert_eq!(n_received(&received), expected_calls, "{policy}");
        assert_eq!(created["message"], if expected_calls == 1 { "changed" } else { "original" });
        for sent in &*received.lock() {
            let groups = (&sent["kind"]["group"], &sent["requestKind"]["group"]);
            assert_eq!(groups, (&json!("events.k8s.io"), &json!("")));
            assert_eq!(sent["object"]["note"], "original");
        }
    }
}

#[tokio::test]
async fn subresources_are_sent_as_their_own_kind() {
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let scales = json!({"rules": [rule(&["UPDATE"], "apps", "deployments/scale")]});
    let received = configure_webhook(&fixture, ("mutating", "a"), scales, |_| {
        patch_response(&json!([{"op": "replace", "path": "/spec/replicas", "value": 7}]))
    })
    .await;
    let mut scale = fixture.get("deployments/web/scale").await.unwrap();
    scale["spec"]["replicas"] = json!(4);
    let reply = fixture.update("deployments/web/scale", scale).await.unwrap();
    assert_eq!(reply["spec"]["replicas"], 7);
    assert_eq!(received.lock()[0]["object"]["spec"]["replicas"], 4);

    fixture.create("pods", pod("p")).await.unwrap();
    let evictions = json!({"rules": [rule(&["*"], "", "pods/*")]});
    let received = configure_webhook(&fixture, ("validating", "b"), evictions, allow).await;
    let eviction = json!({"metadata": {"name": "p"}});
    fixture.create("pods/p/eviction", eviction).await.unwrap();
    let sent = received.lock().clone();
    let kinds: Vec<&Value> = sent.iter().map(|it| &it["object"]["kind"]).collect();
    assert_eq!(kinds, ["Eviction"], "the resulting deletion is not admitted separately");
}

#[tokio::test]
async fn webhook_configurations_bypass_webhooks() {
    let fixture = ApiFixture::new().await;
    let match_all = json!({"rules": [rule(&["*"], "*", "*/*")]});
    let received =
        configure_webhook(&fixture, ("validating", "a"), match_all, |_| json!({"allowed": false}))
            .await;
    assert_eq!(fixture.create("configmaps", config_map("m")).await.unwrap_err().code, 400);
    fixture.delete("validatingwebhookconfigurations/a", json!({})).await.unwrap();
    fixture.create("configmaps", config_map("m")).await.unwrap();
    assert_eq!(n_received(&received), 1);
}

#[tokio::test]
async fn retry_with_generated_name_calls_webhook_once() {
    let fixture = ApiFixture::new().await;
    configure_webhook(&fixture, ("validating", "a"), json!({}), allow).await;
    let (store, deadline) = (fixture.api.store().clone(), fixture.deadline());
    let n_calls = Arc::new(Mutex::new(0));
    let count = n_calls.clone();
    let deny = move |review: &Value| {
        *count.lock() += 1;
        // A concurrent write makes the API retry after the denial.
        let key = Key::new("kactor.internal", "tests", "", "others").unwrap();
        let other = store.propose(Propose::single_write(Write::Touch { key }), deadline);
        other.now_or_never().expect("an in-memory store commits immediately").unwrap();
        let status = json!({"reason": "Forbidden", "code": 403});
        let response = json!({"uid": review["request"]["uid"], "allowed": false, "status": status});
        let version = &review["apiVersion"];
        Some(Ok(json!({"apiVersion": version, "kind": "AdmissionReview", "response": response})))
    };
    fixture.egress.register("https://a.example.com/", Arc::new(deny));
    let body = json!({"metadata": {"generateName": "m-"}});
    assert_eq!(fixture.create("configmaps", body).await.unwrap_err().code, 403);
    assert_eq!(*n_calls.lock(), 1);
}

#[tokio::test]
async fn webhooks_see_and_may_remove_resource_version_of_create() {
    let fixture = ApiFixture::new().await;
    let mut body = config_map("m");
    body["metadata"]["resourceVersion"] = json!("7");
    let received_version = |received: &ReceivedRequests| {
        received.lock().last().unwrap()["object"]["metadata"]["resourceVersion"].clone()
    };
    let validating = configure_webhook(&fixture, ("validating", "v"), json!({}), allow).await;
    let status = fixture.create("configmaps", body.clone()).await.unwrap_err();
    assert_eq!(status.message, "resourceVersion should not be set on objects to be created");
    assert_eq!(received_version(&validating), "7");

    let mutating = configure_webhook(&fixture, ("mutating", "a"), json!({}), |_| {
        patch_response(&json!([{"op": "remove", "path": "/metadata/resourceVersion"}]))
    })
    .await;
    fixture.create("configmaps", body).await.unwrap();
    assert_eq!(received_version(&mutating), "7");
    assert_eq!(received_version(&validating), Value::Null);
}

#[tokio::test]
async fn webhooks_never_receive_reviews() {
    let fixture = ApiFixture::new().await;
    let rules = json!({"rules": [rule(&["*"], "*", "*")]});
    let mutating = configure_webhook(&fixture, ("mutating", "a"), rules.clone(), allow).await;
    let validating = configure_webhook(&fixture, ("validating", "b"), rules, allow).await;
    fixture.create("selfsubjectreviews", json!({})).await.unwrap();
    assert_eq!((n_received(&mutating), n_received(&validating)), (0, 0));
    fixture.create("configmaps", json!({"metadata": {"name": "c"}})).await.unwrap();
    assert_eq!((n_received(&mutating), n_received(&validating)), (1, 1));
}

#[tokio::test]
async fn pod_level_defaults_include_injected_containers() {
    let fixture = ApiFixture::new().await;
    let rules = json!({"rules": [rule(&["CREATE"], "", "pods")]});
    configure_webhook(&fixture, ("mutating", "a"), rules, |_| {
        let sidecar = json!({"name": "proxy", "image": "i", "resources": {"limits": {"cpu": "2"}}});
        patch_response(&json!([{"op": "add", "path": "/spec/containers/-", "value": sidecar}]))
    })
    .await;
    let mut sent = pod("p");
    sent["spec"]["resources"] = json!({"requests": {"memory": "1Gi"}});
    sent["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1"}});
    let created = fixture.create("pods", sent).await.unwrap();
    let expected = json!({"requests": {"cpu": "3", "memory": "1Gi"}, "limits": {"cpu": "3"}});
    assert_eq!(created["spec"]["resources"], expected);
}

#[tokio::test]
async fn next_webhook_sees_the_defaults_of_an_injected_container() {
    let fixture = ApiFixture::new().await;
    let rules = json!({"rules": [rule(&["CREATE"], "", "pods")]});
    configure_webhook(&fixture, ("mutating", "a"), rules.clone(), |_| {
        let sidecar = json!({"name": "proxy", "image": "i:1"});
        patch_response(&json!([{"op": "add", "path": "/spec/containers/-", "value": sidecar}]))
    })
    .await;
    let received = configure_webhook(&fixture, ("mutating", "b"), rules, allow).await;
    fixture.create("pods", pod("p")).await.unwrap();
    let sidecar = received.lock()[0]["object"]["spec"]["containers"][1].clone();
    assert_eq!(sidecar["imagePullPolicy"], "IfNotPresent");
}

#[tokio::test]
async fn webhook_may_set_generate_name() {
    let fixture = ApiFixture::new().await;
    configure_webhook(&fixture, ("mutating", "a"), json!({}), |_| {
        patch_response(&json!([{"op": "add", "path": "/metadata/generateName", "value": "gen-"}]))
    })
    .await;
    let created = fixture.create("configmaps", json!({"metadata": {}})).await.unwrap();
    let suffix = created["metadata"]["name"].as_str().unwrap().strip_prefix("gen-");
    assert_eq!(suffix.map(str::len), Some(5));
}

#[tokio::test]
async fn mutating_webhooks_run_before_preparation() {
    let fixture = ApiFixture::new().await;
    // A Job without labels has those of its template.
    let selector = json!({"matchLabels": {"app": "x"}});
    let rules = json!({"rules": [rule(&["*"], "batch", "jobs")], "objectSelector": selector});
    let received = configure_webhook(&fixture, ("mutating", "a"), rules, |request| {
        match request["operation"] == "CREATE" {
            true => patch_response(&json!([{"op": "add", "path": "/metadata/name", "value": "b"}])),
            false => allow(request),
        }
    })
    .await;
    let mut spec = pod("p")["spec"].clone();
    spec["restartPolicy"] = json!("Never");
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": spec});
    let job = json!({"metadata": {"name": "a"}, "spec": {"template": template}});
    let mut job = fixture.create("jobs", job).await.unwrap();
    assert_eq!(job["spec"]["template"]["metadata"]["labels"]["job-name"], "b");
    assert_eq!(job["metadata"]["labels"], json!({"app": "x"}));

    job["spec"]["parallelism"] = json!(2);
    job["status"]["active"] = json!(1);
    let updated = fixture.update("jobs/b", job).await.unwrap();
    let state = |it: &Value| json!([it["metadata"]["generation"], it["status"]["active"]]);
    assert_eq!(state(&updated), json!([2, null]));
    let seen: Vec<Value> = received.lock().iter().map(|it| state(&it["object"])).collect();
    assert_eq!(seen, [json!([null, null]), json!([1, 1])]);
}

#[tokio::test]
async fn denial_has_the_warnings_of_all_webhooks() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("old")).await.unwrap();
    let warn = |_: &Value| json!({"allowed": true, "warnings": ["first"]});
    configure_webhook(&fixture, ("mutating", "a"), json!({}), warn).await;
    let deny = |_: &Value| json!({"allowed": false, "warnings": ["second"]});
    configure_webhook(&fixture, ("validating", "b"), json!({}), deny).await;

    let mut object = config_map("new");
    object["typo"] = json!(1);
    let denied = fixture.create("configmaps", object).await.unwrap_err();
    assert_eq!(denied.warnings, [r#"unknown field "typo""#, "first", "second"]);
    let denied = fixture.delete("configmaps/old", json!({})).await.unwrap_err();
    assert_eq!(denied.warnings, ["first", "second"]);
}
