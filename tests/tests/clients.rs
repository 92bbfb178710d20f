//! Streams and requests from clients other than kubectl, and per-client limits.
//!
//! The Python scenarios are in `tests/python/streams.py`.

use std::path::PathBuf;
use std::process::Command;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{
    ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster, process, skip,
};
use kactor_tests::tidy::root;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::containers::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

/// Returns `KACTOR_PYTHON`, or else the venv with the official client.
fn python() -> Option<PathBuf> {
    let configured = std::env::var_os("KACTOR_PYTHON").map(PathBuf::from);
    let interpreter = configured.unwrap_or_else(|| root().join("target/python/bin/python"));
    if !interpreter.is_file() {
        skip("no Python with the kubernetes client in target/python or KACTOR_PYTHON");
        return None;
    }
    Some(interpreter)
}

#[track_caller]
fn run_python(cluster: &TestCluster, scenarios: &[&str]) {
    let Some(python) = python() else { return };
    let mut command = Command::new(python);
    command.env_remove("PYTHONDONTWRITEBYTECODE"); // Compiling the client takes seconds.
    command.arg(root().join("tests/python/streams.py")).arg(cluster.kubeconfig()).args(scenarios);
    let result = process::run(command.current_dir(cluster.dir()), "");
    assert!(result.is_ok(), "{}", result.combined());
    assert_eq!(result.stdout.lines().collect::<Vec<_>>(), scenarios, "{}", result.combined());
}

#[test]
fn websocket_watches_and_openssl_certificates_work() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(_namespace) = newest_kubectl(&cluster) else { return };
    let scenarios = [
        "watch_over_websocket",
        "table_watch_list",
        "self_signed_webhook",
        "node_certificate_at_kubelet",
    ];
    run_python(&cluster, &scenarios);
}

#[test]
fn pod_streams_work_and_only_port_forward_reaches_loopback() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let serve = "echo hello >/tmp/index.html; httpd -p 127.0.0.1:9000 -h /tmp; \
                 exec httpd -f -p 8080 -h /tmp";
    let probe = "readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}";
    kubectl.apply(&pod_manifest("web", serve, probe, ""));
    kubectl.apply(&pod_manifest("open", "cat; echo closed", "stdin: true", "restartPolicy: Never"));
    wait_pod_ready(&kubectl, "web");
    let api = "/api/v1/namespaces/test";
    for port in ["8080", "9000"] {
        let name = format!("--name=p{port}");
        kubectl.ok(&["expose", "pod", "web", &name, "--port", port]);
    }
    kubectl.wait_for(&["get", "--raw", &format!("{api}/services/p8080/proxy/")], |it| {
        it.contains("hello")
    });
    assert!(
        kubectl.ok(&["get", "--raw", &format!("{api}/pods/web:8080/proxy/")]).contains("hello")
    );
    for loopback_only in ["pods/web:9000", "services/p9000"] {
        let path = format!("{api}/{loopback_only}/proxy/");
        kubectl.wait_for_failure(&["get", "--raw", &path], ":9000: connect: connection refused");
    }
    run_python(
        &cluster,
        &["port_forward", "port_forward_at_kubelet", "missing_command", "long_message"],
    );

    // Attach and disconnect without closing the container's stdin, as `kubectl run -i --leave-stdin-open` does.
    wait_pod_ready(&kubectl, "open");
    kubectl.ok_with_stdin(&["attach", "-i", "open"], "line\n");
    assert_eq!(kubectl.wait_for(&["logs", "open"], |it| it.contains("line")).trim(), "line");
    wait_pod_field(&kubectl, "open", ".status.phase", |it| it == "Running");
}

#[tokio::test]
async fn unread_lists_and_watches_stay_within_memory_limit() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.spawn_with_memory_limit(1 << 30);
    cluster.wait_ready();
    let access = ClientAccess::admin(&cluster);
    let mut connection = RestConnection::open(&access).await.unwrap();
    for nth in 0..20 {
        let secret =
            json!({"metadata": {"name": format!("s{nth}")}, "data": {"a": "eHh4".repeat(233_000)}});
        assert_eq!(connection.send(&RestRequest::post(SECRETS, &secret)).await.unwrap().code, 201);
    }
    // Each response would be 19 MB.
    let mut unread = Vec::new();
    for query in ["timeout=60s"; 70].into_iter().chain(["watch=1"; 60]) {
        let mut stream = access.dial_with_alpn("http/1.1").await.unwrap();
        let request_head = format!("GET {SECRETS}?{query} HTTP/1.1\r\nHost: k\r\n\r\n");
        stream.write_all(request_head.as_bytes()).await.unwrap();
        unread.push(stream);
    }
    let mut n_rejected = 0;
    for stream in &mut unread {
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.unwrap();
        n_rejected += usize::from(&line == b"HTTP/1.1 429");
    }
    assert!((50..70).contains(&n_rejected), "{n_rejected} were rejected");
    let mut connection = RestConnection::open(&access).await.unwrap();
    assert_eq!(connection.send(&RestRequest::get("/readyz")).await.unwrap().text(), "ok");
    drop(unread);
    // The server releases the memory only when it notices that the connections are closed.
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    let code = loop {
        let code = connection.send(&RestRequest::get(SECRETS)).await.unwrap().code;
        if code != 429 || timeout.is_expired() {
            break code;
        }
        timeout.pause();
    };
    assert_eq!(code, 200);
}
