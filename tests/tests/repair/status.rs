//! The status summary, its JSON, the exit code and `/readyz` report problems, and user-supplied text is escaped.

use super::*;

#[test]
fn wait_returns_only_once_the_node_has_started() {
    for _ in 0..3 {
        let mut host = TestCluster::new_stopped(NodeRuntime::Hollow);
        host.spawn();
        let waited = host.kactor(&["status", "--wait", "--timeout", "60"]);
        assert!(waited.is_ok() && !waited.stdout.contains("NotReady"), "{}", waited.combined());
        // The kubeconfig is written independently, so it may not exist yet.
        host.wait_ready();
        let node =
            send(&host, &RestRequest::get(&format!("/api/v1/nodes/{}", host.node()))).unwrap();
        let conditions = node["status"]["conditions"].as_array().unwrap();
        assert!(
            conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True"),
            "{node}"
        );
    }
}

#[test]
fn reports_unreachable_worker_with_its_pods_and_removes_it() {
    // The control host needs its own node, because no pod is evicted while all nodes are unreachable.
    let mut a = TestCluster::start(NodeRuntime::Hollow);
    let mut worker = join(&a, "host-w", "worker", NodeRuntime::Hollow);
    let mut template = pod_on("host-w", "web");
    template["metadata"] = json!({ "labels": { "app": "web" } });
    let spec = json!({ "selector": { "matchLabels": { "app": "web" } }, "template": template });
    let deployment = json!({ "metadata": { "name": "web" }, "spec": spec });
    create(&a, "/apis/apps/v1/namespaces/default/deployments", &deployment);
    let wait_for_why = |a: &TestCluster, text: &str| {
        wait_until(text, || {
            let printed = a.kactor(&["why", "deployment/web"]).stdout;
            if printed.contains(text) { Ok(printed) } else { Err(printed) }
        })
    };
    wait_for_why(&a, "1 of 1 pods ready");
    wait_healthy([&a, &worker], 1);
    let strict = a.kactor(&["status", "--strict"]);
    assert_eq!(
        strict.is_ok(),
        strict.stdout.contains("no problems found"),
        "{}",
        strict.combined()
    );

    worker.kill();
    wait_problem(&a, "host host-w has been unreachable since 20");
    let printed = a.kactor(&["status"]);
    assert!(
        printed.is_ok() && printed.stdout.contains("host host-w has been unreachable"),
        "{}",
        printed.combined()
    );
    assert_eq!(a.kactor(&["status", "--strict"]).code, 1);
    let printed = wait_for_why(&a, "will be evicted at 20");
    assert!(printed.contains("its node host-w is unreachable"), "{printed}");
    let problem = wait_problem(&a, "its Node is NotReady");
    assert_eq!(problems(&status(&a).unwrap()).next().unwrap()["kind"], "NodeUnreachable");

    follow_advice(&mut a, suggested_command(&problem, "kactor leave"));
    wait_healthy([&a], 1);
}

#[test]
fn no_host_is_ready_without_quorum_and_advice_restores_it() {
    let mut hosts = start_three_hosts(NodeRuntime::None);
    let worker = join(&hosts[0], "host-w", "worker", NodeRuntime::Hollow);
    write(&hosts[0], "kept");
    let assert_not_serving = |host: &TestCluster| {
        wait_until("status fails", || match host.kactor(&["status"]) {
            it if it.code == 1 && it.stdout.contains("not serving") => Ok(()),
            it => Err(it.combined()),
        });
        assert_eq!(host.kactor(&["status", "--wait", "--timeout", "0"]).code, 1);
    };
    // An isolated leader still believes that it is the leader, and an isolated follower remembers its leader.
    for keeps_leader in [true, false] {
        let leader = wait_until("a leader is known", || {
            let status = status(&hosts[0])?;
            status["leader"].as_str().map(str::to_owned).ok_or_else(|| status.to_string())
        });
        let survivor = hosts.iter().position(|it| (leader == it.node()) == keeps_leader).unwrap();
        let killed = [(survivor + 1) % 3, (survivor + 2) % 3];
        killed.iter().for_each(|it| hosts[*it].kill());
        // Wait for the suggested fix first: before it appears, "not serving" may only mean that an election is running.
        let problem = wait_problem(&hosts[survivor], "start the other control hosts");
        assert_not_serving(&hosts[survivor]);
        assert!(
            send(&hosts[survivor], &RestRequest::get("/readyz")).unwrap_err().starts_with("500")
        );
        send(&hosts[survivor], &RestRequest::get("/livez")).unwrap();
        if keeps_leader {
            assert_not_serving(&worker);
            killed.iter().for_each(|it| hosts[*it].spawn());
            wait_healthy(hosts.iter().chain([&worker]), 3);
            continue;
        }
        follow_advice(&mut hosts[survivor], suggested_command(&problem, "kactor down"));
        hosts[survivor].restart();
        let problem = wait_problem(&hosts[survivor], "did not rejoin");
        for name in killed.map(|it| hosts[it].node().to_owned()) {
            follow_advice(
                &mut hosts[survivor],
                &suggested_command(&problem, "kactor leave").replace("NAME", &name),
            );
        }
        wait_healthy([&hosts[survivor], &worker], 1);
        assert!(is_stored(&hosts[survivor], "kept"));
    }
}

#[test]
fn reports_node_conditions_and_escapes_untrusted_text() {
    const ESCAPE_SEQUENCES: &str = "\x1b]0;title\x07\x1b[2J\u{9b}2J\r\nnow: forged";
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.set_env("KACTOR_LOG", "warn,kactor_gateway=debug,kactor_api=debug");
    cluster.restart();
    let patch_status = |path: &str, status: Value| {
        let body = json!({ "status": status }).to_string().into();
        let request = RestRequest::new(http::Method::PATCH, &format!("{path}/status"), body);
        send(&cluster, &request.with_content_type("application/merge-patch+json")).unwrap();
    };
    create(&cluster, "/api/v1/nodes", &json!({ "metadata": { "name": "n1" } }));
    let conditions = |status: &str| {
        json!({ "conditions": [
            { "type": "DiskPressure", "status": status, "reason": "Full", "message": ESCAPE_SEQUENCES },
            { "type": "HostNetworkProblem", "status": status, "message": "run: ufw allow 6443" },
        ] })
    };
    patch_status("/api/v1/nodes/n1", conditions("True"));
    let problem = wait_problem(&cluster, "node n1 has DiskPressure");
    assert!(problem.contains("node n1 has HostNetworkProblem: run: ufw allow 6443"), "{problem}");

    create(&cluster, PODS, &pod_on("n1", "hostile"));
    let terminated = json!({ "exitCode": 1, "reason": "Error", "message": ESCAPE_SEQUENCES });
    let container = json!({
        "name": "main", "image": "app:1", "imageID": "", "ready": false, "restartCount": 0,
        "state": { "terminated": terminated },
    });
    patch_status(&format!("{PODS}/hostile"), json!({ "containerStatuses": [container] }));
    send(&cluster, &RestRequest::get(&format!("{PODS}/hostile/%1B%5B2J%0Anow:%20forged")))
        .unwrap_err();

    let assert_escaped = |printed: &str| {
        assert!(!printed.contains(|it: char| it.is_control() && it != '\n'), "{printed:?}");
        assert!(!printed.lines().any(|it| it.starts_with("now: forged")), "{printed}");
    };
    for args in [&["why", "pod/hostile", "-v"][..], &["why", "node/n1", "-v"], &["status"]] {
        for output in ["text", "json"] {
            let printed = cluster.kactor(&[args, &["-o", output]].concat()).combined();
            assert!(printed.contains("forged"), "{args:?}: {printed}");
            assert_escaped(&printed);
        }
    }
    assert_escaped(&cluster.kactor(&["trace", "pod/hostile"]).combined());
    assert_escaped(&cluster.stderr());
}
