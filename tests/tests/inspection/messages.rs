//! `kactor tap` and `kactor trace` show the actor messages of a rollout. `tap` prints the messages that one actor
//! receives, and `trace` follows one request across actors and hosts.

use kactor_tests::harness::process::{self, BackgroundProcess};
use kactor_tests::harness::rest::RestRequest;
use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};
use serde_json::{Value, json};

use crate::inspection::repl::send;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Creates a Deployment with one pod, and waits until it is available.
fn roll_out(cluster: &TestCluster, name: &str) {
    let template = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "image": "c:1"}]},
    });
    let spec =
        json!({"replicas": 1, "selector": {"matchLabels": {"app": name}}, "template": template});
    send(
        cluster,
        &RestRequest::post(DEPLOYMENTS, &json!({"metadata": {"name": name}, "spec": spec})),
    );
    wait_until("the Deployment is available", || {
        let object = send(cluster, &RestRequest::get(&format!("{DEPLOYMENTS}/{name}")));
        match object["status"]["availableReplicas"] == 1 {
            true => Ok(()),
            false => Err(object["status"].to_string()),
        }
    });
}

fn query(cluster: &TestCluster, args: &[&str]) -> Value {
    let result = cluster.kactor(&[args, &["-o", "json"]].concat());
    assert!(result.is_ok(), "{}", result.combined());
    serde_json::from_str(&result.stdout).unwrap()
}

/// Taps the actor until it has printed a line with each of the texts, and returns all that it printed.
fn tap_until(mut tap: std::process::Command, texts: &[&str]) -> String {
    let mut output = String::new();
    wait_until("the tap has shown all messages", || {
        output.push_str(&process::run(&mut tap, "").combined());
        match texts.iter().find(|it| !output.contains(**it)) {
            Some(missing) => Err(format!("{missing:?} is not in:\n{output}")),
            None => Ok(()),
        }
    });
    output
}

#[test]
fn tap_shows_changes_requests_and_outcomes_of_a_rollout() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    roll_out(&cluster, "first"); // The first rollout starts the `requests/*` actors, which are created on demand.
    // The actor `view` is the informer cache. A `requests/*` actor sends API requests for a controller or the
    // scheduler. A plan is the list of API requests that one reconcile produces.
    let expected: [(&str, &[&str]); 3] = [
        (
            "controller/replicaset",
            &[
                "CacheChanged from view",
                "added /apps/replicasets/default/web-",
                "PlansFinished from requests/replicaset",
            ],
        ),
        (
            "scheduler",
            &[
                "CacheChanged from view",
                "RequestsFinished from requests/scheduler",
                "binding succeeded for //pods/default/web-",
            ],
        ),
        ("requests/replicaset", &["SendPlans from controller/replicaset"]),
    ];
    let outputs = std::thread::scope(|scope| {
        let taps = expected.map(|(actor, texts)| {
            let mut tap = cluster.command(&["tap", actor, "--max", "8", "--data-dir"]);
            tap.arg(cluster.data_dir());
            scope.spawn(move || tap_until(tap, texts))
        });
        // A tap only shows messages that arrive after it has started, so keep rolling out until every tap has seen its
        // messages.
        let mut n_rollouts = 0;
        while !taps.iter().all(|it| it.is_finished()) {
            n_rollouts += 1;
            let name = format!("web-{n_rollouts}");
            roll_out(&cluster, &name);
            send(&cluster, &RestRequest::delete(&format!("{DEPLOYMENTS}/{name}")));
        }
        taps.map(|it| it.join().unwrap())
    });
    for output in &outputs {
        assert!(
            !output.contains("/deployments/"),
            "no tapped actor watches Deployments:\n{output}"
        );
        assert!(!output.contains("containers"), "a tap shows no object bodies:\n{output}");
    }
}

#[test]
fn trace_follows_a_rollout_from_the_request_to_a_node_on_another_host() {
    let control = TestCluster::start(NodeRuntime::None);
    let token = query(&control, &["token", "create", "--role", "worker"]);
    let join_args = token["line"].as_str().unwrap().strip_prefix("kactor up ").unwrap();
    let mut worker = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-b");
    worker.spawn_with(&join_args.split(' ').collect::<Vec<_>>());
    worker.wait_ready();
    let top = worker.kactor(&["top"]).combined();
    assert!(top.contains("sees only itself") && !top.contains("No bottleneck"), "{top}");
    roll_out(&control, "first"); // Once this rollout completes, the node has received its initial list of pods.
    roll_out(&control, "web");

    let why = query(&control, &["why", "deployment/web"]);
    let is_create = |it: &&Value| it["text"].as_str().unwrap().starts_with("create deployments");
    let trace_events = &why["Why"]["notes"];
    let create = trace_events.as_array().unwrap().iter().find(is_create).unwrap();
    let id = format!("{:016x}", create["trace"].as_u64().unwrap());
    wait_until("the trace has every hop", || {
        let trace = query(&control, &["trace", &id]);
        let records = trace["Trace"]["records"].as_array().unwrap();
        for (host, actor, message) in [
            ("host-a", "controller/deployment", "CacheChanged"),
            ("host-a", "requests/deployment", "SendPlans"),
            ("host-a", "controller/deployment", "PlansFinished"),
            ("host-a", "controller/replicaset", "CacheChanged"),
            ("host-a", "requests/replicaset", "SendPlans"),
            ("host-a", "scheduler", "CacheChanged"),
            ("host-a", "requests/scheduler", "SendRequests"),
            ("host-a", "scheduler", "RequestsFinished"),
            ("host-b", "agent", "ObjectsChanged"),
        ] {
            let is_hop =
                |it: &Value| it["host"] == host && it["actor"] == actor && it["message"] == message;
            if !records.iter().any(is_hop) {
                return Err(format!("{actor}@{host} has no {message} in {trace:#}"));
            }
        }
        Ok(())
    });

    // host-b has no trace event about the Deployment itself.
    let by_object = query(&control, &["trace", "deployment/web"]);
    let records = by_object["TraceOf"]["records"].as_array().unwrap();
    let is_on_worker = |it: &Value| it["host"] == "host-b" && it["trace"] == create["trace"];
    assert!(records.iter().any(is_on_worker), "{by_object:#}");

    let rollout = control.kactor(&["trace", "deployment/web"]).combined();
    assert!(rollout.lines().count() < 30, "{rollout}");
    for text in
        ["web: finished", "Request: create", "ReplicaSet web-", "images present", "on host-b"]
    {
        assert!(rollout.contains(text), "{text:?} is not in:\n{rollout}");
    }
    let listing = control.kactor(&["trace", "deployment/web", "--all"]).combined();
    assert!(listing.contains("CacheChanged"), "{listing}");

    for (object, is_missing) in [("deployment/web", false), ("deployment/absent", true)] {
        let notices = control.kactor(&["decisions", object]).stderr;
        assert_eq!(notices.contains("does not exist"), is_missing, "{object}: {notices}");
    }

    // Without --max, a tap runs until it is stopped.
    let mut tap =
        control.command(&["tap", "scheduler", "--object", "deployment/tapped", "--data-dir"]);
    let mut tap = BackgroundProcess::start(tap.arg(control.data_dir()));
    tap.wait_for("Ctrl-C");
    roll_out(&control, "other");
    roll_out(&control, "tapped");
    // A message of the rollout's trace need not name an object.
    let line = tap.wait_for("/default/");
    assert!(line.contains("/default/tapped-"), "{line}");
}
