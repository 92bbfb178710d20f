//! The kubelet API with hollow pods: authentication, authorization, responses and ports.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{ClientAccess, Kubectl, NodeRuntime, TestCluster, wait_until};
use nix::sys::signal::Signal;

use crate::kubelet::client::{KubeletClient, kubelet_port, parse_metrics};

fn run_pod(kubectl: &Kubectl, pod: &str) {
    kubectl.ok(&["run", pod, "--image=example.org/app:1"]);
    kubectl.ok(&["wait", "--for=condition=Ready", &format!("pod/{pod}"), "--timeout=120s"]);
}

/// Waits until the node has sampled the pod `web`, which can happen after the pod becomes Ready.
fn wait_sampled(cluster: &TestCluster, kubectl: &Kubectl) {
    let kubelet = KubeletClient::new(cluster);
    let namespace = kubectl.field("pod/web", ".metadata.namespace");
    let labels = [("namespace", namespace.as_str()), ("pod", "web")];
    wait_until("the pod has metrics", || {
        let page = kubelet.metrics(cluster, "/metrics/resource");
        match page.samples("container_cpu_usage_seconds_total", &labels).len() {
            0 => Err("no sample yet".to_owned()),
            _ => Ok(()),
        }
    });
}

fn service_account_token(kubectl: &Kubectl, name: &str) -> String {
    kubectl.ok(&["create", "serviceaccount", name]);
    kubectl.ok(&["create", "token", name]).trim().to_owned()
}

#[test]
fn anonymous_gets_401_unauthorized_403_and_authorized_200() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubelet = KubeletClient::new(&cluster);
    let config = cluster.kubeconfig();
    let anonymous = || ClientAccess::anonymous(&config).unwrap();
    for path in ["/healthz", "/metrics/resource", "/pods", "/nothing"] {
        let reply = kubelet.get(anonymous(), path);
        assert_eq!((reply.code, reply.text().as_str()), (401, "Unauthorized"), "{path}");
    }
    let with_invalid_token = ClientAccess::with_token(&config, "a.b.c").unwrap();
    assert_eq!(kubelet.get(with_invalid_token, "/healthz").code, 401);

    let unauthorized =
        ClientAccess::with_token(&config, &service_account_token(&kubectl, "unauthorized"))
            .unwrap();
    let denied = kubelet.get(unauthorized, "/metrics/resource");
    assert_eq!(denied.code, 403);
    assert!(denied.text().contains("verb=get, resource=nodes"), "{}", denied.text());

    let token = service_account_token(&kubectl, "scraper");
    let namespace = kubectl.ok(&["get", "sa", "scraper", "-o", "jsonpath={.metadata.namespace}"]);
    let role = format!("scraper-{namespace}");
    let subject = format!("--serviceaccount={namespace}:scraper");
    let resource = "--resource=nodes/metrics";
    kubectl.ok(&["create", "clusterrole", &role, "--verb=get", resource]);
    kubectl.ok(&["create", "clusterrolebinding", &role, "--clusterrole", &role, &subject]);
    let scraper = || ClientAccess::with_token(&config, &token).unwrap();
    let impersonate = format!("--as=system:serviceaccount:{namespace}:scraper");
    let can_i = ["auth", "can-i", "get", "nodes", "--subresource=metrics", &impersonate];
    kubectl.wait_for(&can_i, |it| it.trim() == "yes");
    for path in ["/metrics/resource", "/metrics/cadvisor", "/metrics", "/metrics/probes"] {
        let reply = kubelet.get(scraper(), path);
        assert_eq!(reply.code, 200, "{path}: {}", reply.text());
        parse_metrics(&reply.text());
    }
    for path in ["/stats/summary", "/pods", "/healthz", "/containerLogs/a/b/c", "/logs/"] {
        assert_eq!(kubelet.get(scraper(), path).code, 403, "{path}");
    }
    let admin = kubelet.get(ClientAccess::admin(&cluster), "/healthz");
    assert_eq!((admin.code, admin.text().as_str()), (200, "ok"));
    assert_eq!(kubelet.head(ClientAccess::admin(&cluster), "/healthz").code, 200);
    assert_eq!(kubelet.head(scraper(), "/healthz").code, 403);
}

#[test]
fn all_endpoints_report_pods_and_metrics() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    run_pod(&kubectl, "web");
    let kubelet = KubeletClient::new(&cluster);
    let namespace = kubectl.field("pod/web", ".metadata.namespace");
    let pod_labels = [("namespace", namespace.as_str()), ("pod", "web"), ("container", "web")];

    wait_sampled(&cluster, &kubectl);
    let page = kubelet.metrics(&cluster, "/metrics/resource");
    let cpu = page.single_sample("container_cpu_usage_seconds_total", &pod_labels);
    assert_eq!(cpu.value, 0.0, "a hollow pod uses no CPU");
    assert!(cpu.timestamp_ms.is_some_and(|it| it > 1_700_000_000_000), "{cpu:?}");
    assert!(page.single_sample("node_cpu_usage_seconds_total", &[]).value > 0.0);
    assert!(page.single_sample("node_memory_working_set_bytes", &[]).value > 1e6);
    assert!(page.single_sample("container_start_time_seconds", &pod_labels).value > 1.7e9);
    assert_eq!(page.samples("pod_memory_working_set_bytes", &pod_labels[..2]).len(), 1);
    assert_eq!(page.single_sample("scrape_error", &[]).value, 0.0);

    let page = kubelet.metrics(&cluster, "/metrics/cadvisor");
    let sample = page.single_sample("container_memory_working_set_bytes", &pod_labels);
    assert_eq!(sample.labels["image"], "example.org/app:1");
    assert!(page.single_sample("container_cpu_usage_seconds_total", &[("id", "/")]).value > 0.0);

    let summary = kubelet.json(&cluster, "/stats/summary");
    assert_eq!(summary["node"]["nodeName"], NODE);
    let pods = summary["pods"].as_array().unwrap();
    let pod = pods.iter().find(|it| it["podRef"]["namespace"] == namespace.as_str()).unwrap();
    assert_eq!(pod["containers"][0]["name"], "web");

    let uid = kubectl.field("pod/web", ".metadata.uid");
    for path in ["/pods", "/runningpods/"] {
        let list = kubelet.json(&cluster, path);
        assert_eq!(list["kind"], "PodList");
        let items = list["items"].as_array().unwrap().iter();
        assert_eq!(items.filter(|it| it["metadata"]["uid"] == uid.as_str()).count(), 1, "{path}");
    }
    assert_eq!(
        kubelet.metrics(&cluster, "/metrics").single_sample("kubelet_node_name", &[]).value,
        1.0
    );
    let config = kubelet.json(&cluster, "/configz");
    assert_eq!(config["kubeletconfig"]["port"].to_string(), kubelet_port(&cluster).to_string());
    let log = kubelet.text(&cluster, &format!("/containerLogs/{namespace}/web/web?tailLines=1"));
    assert_eq!(log, kubectl.ok(&["logs", "web", "--tail=1"]));
    for (path, code) in [
        (format!("/containerLogs/{namespace}/none/web"), 404),
        (format!("/containerLogs/{namespace}/web/web?tailLines=x"), 400),
        ("/logs/".to_owned(), 200),
        ("/logs/syslog".to_owned(), 404),
        ("/logs/?query=kubelet".to_owned(), 400),
        (format!("/exec/{namespace}/web/web?command=ls&output=1"), 400),
    ] {
        assert_eq!(kubelet.get(ClientAccess::admin(&cluster), &path).code, code, "{path}");
    }
}

#[test]
fn node_proxy_reaches_kubelet_when_authorized() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    run_pod(&kubectl, "web");
    wait_sampled(&cluster, &kubectl);
    let proxy_path = |path: &str| format!("/api/v1/nodes/{NODE}/proxy/{path}");
    let page = kubectl.ok(&["get", "--raw", &proxy_path("metrics/resource")]);
    let namespace = kubectl.field("pod/web", ".metadata.namespace");
    let pod_labels = [("namespace", namespace.as_str()), ("pod", "web")];
    assert_eq!(parse_metrics(&page).samples("pod_cpu_usage_seconds_total", &pod_labels).len(), 1);
    let summary = kubectl.ok(&["get", "--raw", &proxy_path("stats/summary")]);
    let summary: serde_json::Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(summary["node"]["nodeName"], NODE);
    let with_port = format!("/api/v1/nodes/https:{NODE}:{}/proxy/healthz", kubelet_port(&cluster));
    assert_eq!(kubectl.ok(&["get", "--raw", &with_port]), "ok");
    let with_port = format!("/api/v1/nodes/{NODE}:{}/proxy/logs/", kubelet_port(&cluster));
    for path in [proxy_path("logs/"), with_port] {
        let listing = kubectl.ok(&["get", "--raw", &path]);
        assert!(listing.contains("<pre>\n</pre>"), "a hollow node lists nothing: {listing}");
    }
    kubectl.fails(&["get", "--raw", &format!("/api/v1/nodes/{NODE}:1/proxy/healthz")]);
    kubectl.fails(&["get", "--raw", "/api/v1/nodes/none/proxy/healthz"]);

    let token = service_account_token(&kubectl, "unauthorized");
    let unauthorized = kubectl.with_token("unauthorized", &token);
    let denied = unauthorized.fails(&["get", "--raw", &proxy_path("healthz")]);
    assert!(denied.contains("nodes/proxy") || denied.contains("forbidden"), "{denied}");
}

#[test]
fn two_hosts_on_one_machine_keep_distinct_ports() {
    let first = TestCluster::start(NodeRuntime::Hollow);
    let second = TestCluster::start(NodeRuntime::Hollow);
    assert_ne!(kubelet_port(&first), kubelet_port(&second));
    // Either host may have the default port, which another test could take during a restart.
    let (mut host, _other) =
        if kubelet_port(&second) == 10250 { (first, second) } else { (second, first) };
    let port = kubelet_port(&host);
    let line = format!("kubelet    https://127.0.0.1:{port}");
    wait_until("the port is printed", || match host.output() {
        output if output.contains(&line) => Ok(()),
        output => Err(output),
    });
    assert!(host.stop_with(Signal::SIGTERM).success());
    host.restart();
    assert_eq!(kubelet_port(&host), port, "the port is unchanged after a restart");
    assert_eq!(KubeletClient::with_port(port).text(&host, "/healthz"), "ok");
}

#[test]
fn api_metrics_parse_strictly_and_include_actors() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    // The node agent starts after the API is ready.
    kubectl.wait_for(&["get", "nodes"], |it| it.contains(" Ready"));
    let page = parse_metrics(&kubectl.ok(&["get", "--raw", "/metrics"]));
    let list_labels = [("verb", "LIST"), ("resource", "nodes"), ("code", "200")];
    assert!(page.single_sample("apiserver_request_total", &list_labels).value >= 1.0);
    // The test's parser puts a histogram sample's suffix into the label `__part__`.
    let duration_count_labels = [("verb", "LIST"), ("resource", "nodes"), ("__part__", "_count")];
    assert!(
        page.single_sample("apiserver_request_duration_seconds", &duration_count_labels).value
            >= 1.0
    );
    let agent = [("actor", "agent"), ("kind", "NodeAgent")];
    assert!(page.single_sample("kactor_actor_handled_total", &agent).value > 0.0);
    assert_eq!(page.single_sample("kactor_actor_restarts_total", &agent).value, 0.0);
    // "letters" in this metric's name means messages.
    let mailbox_capacity = page.single_sample("kactor_actor_mailbox_letters_max", &agent);
    assert!(mailbox_capacity.value > 0.0);
    assert_eq!(page.single_sample("workqueue_depth", &[("name", "cronjob")]).value, 0.0);
    let verbose = kubectl.ok(&["get", "--raw", "/readyz?verbose"]);
    assert!(verbose.contains("[+]store ok"), "{verbose}");
    assert!(verbose.contains("readyz check passed"), "{verbose}");
}
