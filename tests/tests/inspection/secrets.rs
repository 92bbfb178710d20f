//! Searches all inspection output for a secret value, plain and base64-encoded, while the Secret is written, mounted
//! and rejected.
//!
//! `kactor tap` prints the messages that an actor receives. `session/NODE` is the actor that serves one node's
//! requests.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::process::BackgroundProcess;
use kactor_tests::harness::rest::{RestConnection, RestRequest};
use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster, quick_or_all, wait_until};
use serde_json::json;

use crate::inspection::repl::send;

/// A string that only occurs in this test's Secrets.
const SECRET_VALUE: &str = "zq7-saffron-Kestrel-4411";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const TAPPED_ACTORS: [&str; 4] = ["session/host-a", "agent", "scheduler", "store"];

/// Sends a request and returns the status code.
fn status_code(cluster: &TestCluster, request: &RestRequest) -> u16 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut connection = RestConnection::open(&ClientAccess::admin(cluster)).await.unwrap();
        connection.send(request).await.unwrap().code
    })
}

fn merge(path: &str, patch: &serde_json::Value) -> RestRequest {
    let body = patch.to_string().into();
    RestRequest::new(http::Method::PATCH, path, body)
        .with_content_type("application/merge-patch+json")
}

/// Sends the secret into kactor in every possible way, and returns a newly issued token.
fn use_secrets(cluster: &TestCluster) -> String {
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"word": SECRET_VALUE}});
    send(cluster, &RestRequest::post(SECRETS, &secret));
    let secret_path = format!("{SECRETS}/s");
    send(cluster, &merge(&secret_path, &json!({"metadata": {"labels": {"a": "b"}}})));
    // Errors are the most likely to echo the input: an invalid key, a wrong type, a conflict.
    let bad = json!({"metadata": {"name": "bad"}, "stringData": {"a bad key": SECRET_VALUE}});
    assert_eq!(status_code(cluster, &RestRequest::post(SECRETS, &bad)), 422);
    let wrong_type = json!({"metadata": {"name": "t"}, "type": "kubernetes.io/tls", "stringData": {"tls.crt": SECRET_VALUE}});
    assert_eq!(status_code(cluster, &RestRequest::post(SECRETS, &wrong_type)), 422);
    let no_base64 =
        json!({"metadata": {"name": "n"}, "data": {"word": format!("{SECRET_VALUE}!")}});
    assert!(status_code(cluster, &RestRequest::post(SECRETS, &no_base64)) >= 400);
    let stale = json!({"metadata": {"name": "s", "resourceVersion": "1"}, "stringData": {"word": SECRET_VALUE}});
    assert_eq!(status_code(cluster, &RestRequest::put(&secret_path, &stale)), 409);
    let pod = json!({
        "metadata": {"name": "user"},
        "spec": {
            "containers": [{
                "name": "c",
                "image": "c:1",
                "envFrom": [{"secretRef": {"name": "s"}}],
                "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            }],
            "volumes": [{"name": "v", "secret": {"secretName": "s"}}],
        },
    });
    // A controller creates the ServiceAccount, and a Pod created before that is rejected.
    let account = RestRequest::get("/api/v1/namespaces/default/serviceaccounts/default");
    wait_until("the Pod's ServiceAccount exists", || match status_code(cluster, &account) {
        200 => Ok(()),
        code => Err(code.to_string()),
    });
    send(cluster, &RestRequest::post("/api/v1/namespaces/default/pods", &pod));
    wait_until("the Pod runs", || {
        let object = send(cluster, &RestRequest::get("/api/v1/namespaces/default/pods/user"));
        match object["status"]["phase"].as_str() {
            Some("Running") => Ok(()),
            phase => Err(format!("{phase:?}")),
        }
    });
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let token = send(cluster, &RestRequest::post(path, &json!({"spec": {}})));
    token["status"]["token"].as_str().unwrap().to_owned()
}

/// Collects the output of all inspection commands, as text and JSON.
fn inspection_output(cluster: &TestCluster) -> String {
    let actors = cluster.kactor(&["actors"]).stdout;
    let actors: Vec<&str> =
        actors.lines().skip(1).filter_map(|it| it.split_whitespace().next()).collect();
    assert!(actors.contains(&"store") && actors.contains(&"scheduler"), "{actors:?}");
    // `kactor dead` lists dead letters.
    let mut queries: Vec<Vec<&str>> = vec![
        vec!["actors"],
        vec!["dead"],
        vec!["raft"],
        vec!["top"],
        vec!["requests"],
        vec!["status"],
    ];
    for object in
        ["secret/s", "secret/bad", "secret/t", "secret/n", "pod/user", "serviceaccount/default"]
    {
        queries.extend([vec!["why", object], vec!["trace", object], vec!["decisions", object]]);
    }
    let handles_secrets = |actor: &&&str| {
        TAPPED_ACTORS.contains(actor) || actor.starts_with("api") || actor.contains("user")
    };
    for actor in actors.iter().filter(|it| quick_or_all(handles_secrets(it), true)) {
        queries.extend([vec!["inspect", actor], vec!["mailbox", actor]]);
    }
    let mut output = String::new();
    for query in queries {
        for format in ["text", "json"] {
            let result = cluster.kactor(&[&query[..], &["-o", format]].concat());
            output.push_str(&format!("$ {}\n{}", query.join(" "), result.combined()));
        }
    }
    output
}

/// Creates Pods until the tap on the node's session reports one. A tap skips the messages from before it started.
fn wait_for_session_tap(cluster: &TestCluster, tap: &mut BackgroundProcess) {
    let pod = json!({
        "metadata": {"generateName": "probe-"},
        "spec": {"containers": [{"name": "c", "image": "c:1"}]},
    });
    let create = RestRequest::post("/api/v1/namespaces/default/pods", &pod);
    wait_until("the tap reports a Pod", || {
        if tap.has_printed("pods probe-") {
            return Ok(());
        }
        Err(format!("the last create returned {}", status_code(cluster, &create)))
    });
}

#[test]
fn inspection_never_exposes_secrets_or_tokens() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let actors = TAPPED_ACTORS;
    // Most actors start after the API is ready, and a tap exits if its actor does not exist.
    wait_until("the tapped actors exist", || {
        let listed = cluster.kactor(&["actors"]).combined();
        let names: Vec<&str> =
            listed.lines().filter_map(|it| it.split_whitespace().next()).collect();
        if actors.iter().all(|it| names.contains(it)) { Ok(()) } else { Err(names.join(" ")) }
    });
    let mut taps: Vec<BackgroundProcess> = actors
        .into_iter()
        .flat_map(|actor| ["text", "json"].map(|format| (actor, format)))
        .map(|(actor, format)| {
            let mut command = cluster.command(&["tap", actor, "--max", "1000", "-o", format]);
            BackgroundProcess::start(command.arg("--data-dir").arg(cluster.data_dir()))
        })
        .collect();
    wait_for_session_tap(&cluster, &mut taps[0]);
    let token = use_secrets(&cluster);
    // The session handles the node's requests, so this proves that the tap works up to the Pod that mounts the Secret.
    taps[0].wait_for("pods user");
    let output = inspection_output(&cluster);
    for expected in ["secrets by kubernetes-admin", "rejected (422)", "rejected (409)"] {
        assert!(
            output.contains(expected),
            "{expected:?} is missing, so the test proves nothing:\n{output}"
        );
    }
    let taps: String = taps.into_iter().map(BackgroundProcess::kill_and_collect).collect();
    let everything = format!("{output}{taps}{}", cluster.output());
    let signature = token.rsplit('.').next().unwrap();
    for secret in [SECRET_VALUE, &STANDARD.encode(SECRET_VALUE), signature] {
        let offset = everything.find(secret);
        assert_eq!(
            offset,
            None,
            "inspection exposes the secret: …{}…",
            &everything[offset.map_or(0, |it| it.saturating_sub(300))..offset.unwrap_or(0)]
        );
    }
}
