//! Host identity: a worker's certificate as an API credential before and after it leaves, and rate limits on joining.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::cluster::TestCluster;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{
    ClientAccess, NodeRuntime, RestConnection, RestRequest, process, wait_until,
};
use serde_json::{Value, json};

use crate::control_hosts::{block_on, create_join_args, wait_node_schedulable};

fn worker(name: &str, join_args: &[String]) -> TestCluster {
    let mut host = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name(name);
    host.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
    host.wait_ready();
    host
}

/// Returns access to `control`'s API with another host's certificate.
fn as_host(control: &TestCluster, host: &TestCluster) -> ClientAccess {
    let text = std::fs::read_to_string(control.kubeconfig()).unwrap();
    let mut kubeconfig: Value = serde_saphyr::from_str(&text).unwrap();
    let file = |name: &str| STANDARD.encode(std::fs::read(host.data_dir().join(name)).unwrap());
    kubeconfig["users"][0]["user"] = json!({
        "client-certificate-data": file("host/host.crt"),
        "client-key-data": file("host/host.key"),
    });
    let path = host.dir().join("host.kubeconfig");
    std::fs::write(&path, kubeconfig.to_string()).unwrap();
    ClientAccess::from_kubeconfig(&path).unwrap()
}

#[test]
fn worker_certificate_is_revoked_on_leave_even_for_open_connections() {
    let a = TestCluster::start(NodeRuntime::None);
    let b = worker("host-b", &create_join_args(&a, &["--role", "worker"]));
    wait_node_schedulable(&a, b.node());
    let access = as_host(&a, &b);
    block_on(async {
        let mut open_connection = RestConnection::open(&access).await.unwrap();
        let node = RestRequest::get("/api/v1/nodes/host-b");
        assert_eq!(open_connection.send(&node).await.unwrap().code, 200);
        let leave = a.kactor(&["leave", "--host", "host-b", "--yes"]);
        assert!(leave.is_ok(), "{}", leave.combined());
        // The control host learns of the removal asynchronously.
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while open_connection.send(&node).await.unwrap().code != 401 {
            assert!(!timeout.is_expired(), "the certificate is still accepted");
            timeout.pause();
        }
        let mut new_connection = RestConnection::open(&access).await.unwrap();
        assert_eq!(new_connection.send(&node).await.unwrap().code, 401);
    });
}

#[test]
fn invalid_join_attempts_do_not_block_a_valid_token() {
    let a = TestCluster::start(NodeRuntime::None);
    let codes = block_on(async {
        let anonymous = ClientAccess::anonymous(&a.kubeconfig()).unwrap();
        let mut connection = RestConnection::open(&anonymous).await.unwrap();
        let guess = json!({ "token": "00000000.00000000000000000000000000000000" });
        let mut codes = Vec::new();
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        // On a loaded machine, the first 100 attempts may be too slow to reach the rate limit.
        while codes.len() < 100 || !(codes.contains(&429) || timeout.is_expired()) {
            let request = RestRequest::post("/kactor/v1/join", &guess);
            codes.push(connection.send(&request).await.unwrap().code);
        }
        codes
    });
    assert!(codes.contains(&429), "{codes:?}");
    worker("host-b", &create_join_args(&a, &["--role", "worker"]));
}

#[test]
fn failed_worker_join_leaves_name_and_token_available() {
    let a = TestCluster::start(NodeRuntime::None);
    let join_args = create_join_args(&a, &["--role", "worker", "--uses", "1"]);
    let without_node = TestCluster::new_stopped(NodeRuntime::None).with_node_name("host-b");
    let result = process::run(without_node.up_command().args(&join_args), "");
    assert!(
        !result.is_ok() && result.stderr.contains("a worker needs a node"),
        "{}",
        result.combined()
    );
    let b = worker("host-b", &join_args);
    wait_until("the worker has joined", || {
        let status = b.kactor(&["status"]);
        if status.is_ok() { Ok(()) } else { Err(status.combined()) }
    });
}
