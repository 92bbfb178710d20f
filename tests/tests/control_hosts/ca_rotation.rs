//! `kactor rotate ca` on three control hosts and two workers, while one control host and one worker are offline.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::{
    ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster, process, wait_until,
};
use serde_json::{Value, json};

use super::key_rotation::{RotationFixture, StopOnDrop};
use super::{block_on, create_join_args, run_cluster_command, start_three_hosts};
use crate::backup::{SECRETS, assert_fails, assert_secret, send, stdout_of, try_send, wait_status};

const REVOKE: [&str; 3] = ["rotate", "ca", "--revoke-old"];

/// Copies the admin kubeconfig, as a user on another machine would.
pub fn copy_kubeconfig(host: &TestCluster) -> PathBuf {
    let copy = host.dir().join("old.kubeconfig");
    fs::copy(host.kubeconfig(), &copy).unwrap();
    copy
}

/// Waits until the API of `host` responds with this code to the client certificate in `kubeconfig`.
#[track_caller]
pub fn wait_for_code(host: &TestCluster, kubeconfig: &Path, code: u16) {
    wait_until(&format!("{} responds with {code}", host.node()), || {
        let access = ClientAccess::with_certificate_of(&host.kubeconfig(), kubeconfig).unwrap();
        let response = try_send(&access, &RestRequest::get("/api"))?;
        if response.code == code { Ok(()) } else { Err(response.text()) }
    });
}

fn read_kubeconfig(file: &Path) -> Value {
    serde_saphyr::from_str(&fs::read_to_string(file).unwrap()).unwrap()
}

fn ca_of(kubeconfig: &Path) -> String {
    let config = read_kubeconfig(kubeconfig);
    let data = config["clusters"][0]["cluster"]["certificate-authority-data"].as_str().unwrap();
    String::from_utf8(STANDARD.decode(data).unwrap()).unwrap()
}

/// Waits until the kubelet port of `worker` responds with this code to the client certificate in `kubeconfig`.
#[track_caller]
fn wait_for_kubelet_code(api: &TestCluster, worker: &TestCluster, kubeconfig: &Path, code: u16) {
    let mut config = read_kubeconfig(kubeconfig);
    let cas = send(api, &RestRequest::get("/kactor/v1/ca?of=kubelets")).text();
    config["clusters"][0]["cluster"]["certificate-authority-data"] = STANDARD.encode(cas).into();
    let file = worker.dir().join("kubelet.kubeconfig");
    fs::write(&file, config.to_string()).unwrap();
    wait_until(&format!("the kubelet of {} responds with {code}", worker.node()), || {
        let node = send(api, &RestRequest::get(&format!("/api/v1/nodes/{}", worker.node()))).json();
        let port = &node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"];
        let access = ClientAccess::from_kubeconfig(&file).unwrap();
        let access = access.with_server(&format!("127.0.0.1:{port}"), worker.node());
        let response = try_send(&access, &RestRequest::get("/pods"))?;
        if response.code == code { Ok(()) } else { Err(response.text()) }
    });
}

#[track_caller]
fn wait_for_published_cas(host: &TestCluster, expected: &str) {
    for (path, field) in [
        ("default/configmaps/kube-root-ca.crt", "ca.crt"),
        ("kube-system/configmaps/extension-apiserver-authentication", "client-ca-file"),
    ] {
        wait_until(&format!("{path} has the current CAs"), || {
            let object =
                send(host, &RestRequest::get(&format!("/api/v1/namespaces/{path}"))).json();
            if object["data"][field] == expected { Ok(()) } else { Err(object.to_string()) }
        });
    }
    wait_until("the only ClusterTrustBundle has the current CAs", || {
        let request = RestRequest::get("/apis/certificates.k8s.io/v1/clustertrustbundles");
        let list = send(host, &request).json();
        let is_current = list["items"][0]["spec"]["trustBundle"] == expected;
        if is_current && list["items"][1].is_null() { Ok(()) } else { Err(list.to_string()) }
    });
    let secret = send(host, &RestRequest::get(&format!("{SECRETS}/robot"))).object();
    assert_eq!(secret["data"]["ca.crt"], STANDARD.encode(expected));
}

#[test]
fn rotates_ca_without_downtime_and_offline_hosts_catch_up() {
    let [mut a, mut b, mut c] = start_three_hosts();
    let join_args = create_join_args(&a, &["--role", "worker"]);
    let join_args: Vec<&str> = join_args.iter().map(String::as_str).collect();
    let [mut worker, mut offline_worker] = ["host-w", "host-x"].map(|name| {
        let mut host = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name(name);
        host.spawn_with(&join_args);
        host.wait_ready();
        host
    });
    let fixture = RotationFixture::create(&a);
    run_cluster_command(&a, &["rotate", "secrets-key"]);
    assert!(run_cluster_command(&a, &REVOKE).stdout.contains("no old CA to revoke"));
    let old = copy_kubeconfig(&a);
    let worker_files = ["hosts.json", "host/host.crt"].map(|it| worker.data_dir().join(it));
    let old_worker_files = worker_files.each_ref().map(|it| fs::read(it).unwrap());
    let old_snapshot = a.dir().join("old.snapshot").to_str().unwrap().to_owned();
    run_cluster_command(&a, &["snapshot", "save", &old_snapshot]);

    // The rotation is started on a host that is then killed, and another host completes it.
    offline_worker.kill();
    let request = json!({"rotateCa": {"revokeOld": false, "force": false}});
    send(&c, &RestRequest::post("/kactor/v1/cluster", &request)).object();
    c.kill();

    // Like a pod that has read `ca.crt` once, this client trusts only the old CA throughout.
    let old_ca_client = ClientAccess::with_token(&old, fixture.old_token()).unwrap();
    let should_stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        scope.spawn(|| {
            while !should_stop.load(Ordering::SeqCst) {
                let response = try_send(&old_ca_client, &RestRequest::get("/api")).unwrap();
                assert_ne!(response.code, 401, "{}", response.text());
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
        });
        let output = run_cluster_command(&b, &["rotate", "ca"]).stdout;
        assert!(output.contains("host-x is offline"), "{output}");
        wait_for_code(&a, &old, 200);
        wait_for_code(&a, &b.kubeconfig(), 200);
        wait_for_kubelet_code(&a, &worker, &old, 200);
        wait_for_published_cas(&b, &(ca_of(&b.kubeconfig()) + &ca_of(&old)));
        wait_status(&a, "the old CA is reported", |it| {
            it["problems"].to_string().contains("--revoke-old")
        });

        block_on(async {
            let connection =
                RestConnection::open(&ClientAccess::from_kubeconfig(&old).unwrap()).await;
            let mut connection = connection.unwrap();
            assert_eq!(connection.send(&RestRequest::get("/api")).await.unwrap().code, 200);
            std::thread::scope(|it| it.spawn(|| run_cluster_command(&a, &REVOKE)).join().unwrap());
            // An open connection must not outlive the CA of its certificate.
            let mut n_left = 100_000;
            while connection.send(&RestRequest::get("/api")).await.is_ok() {
                n_left -= 1;
                assert!(n_left > 0, "the connection is still open");
            }
        });
    });
    // A worker that was briefly disconnected counts as offline until the command is repeated.
    wait_until("host-w is online for the revocation", || {
        let output = run_cluster_command(&a, &REVOKE).stdout;
        if output.contains("host-w is offline") { Err(output) } else { Ok(()) }
    });
    wait_for_published_cas(&a, &ca_of(&a.kubeconfig()));
    let mut new_host = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-y");
    assert_fails(&process::run(new_host.up_command().args(&join_args), ""), "create a new token");

    // The offline hosts return, the worker with its old token still among its flags.
    c.restart();
    offline_worker.spawn_with(&join_args);
    offline_worker.wait_ready();
    for host in [&a, &b, &c] {
        wait_for_code(host, &old, 401);
        wait_for_code(host, &a.kubeconfig(), 200);
        // A host that has returned replaces its own kubeconfig in the background.
        wait_for_code(host, &host.kubeconfig(), 200);
        fixture.assert_intact(host);
    }
    for host in [&worker, &offline_worker] {
        wait_for_kubelet_code(&c, host, &old, 401);
        wait_for_kubelet_code(&c, host, &a.kubeconfig(), 200);
        // A worker saves the CAs after it has started to use them.
        let saved = wait_until("the worker has saved the CAs", || {
            let file = host.data_dir().join("host/ca-rotation.json");
            fs::read_to_string(file).map_err(|it| it.to_string())
        });
        assert!(!saved.contains("PRIVATE KEY"));
    }
    drop(offline_worker);

    // A host that was online during the revocation cannot reconnect with its old certificate, although it has the right
    // host key.
    worker.kill();
    fs::remove_file(worker.data_dir().join("host/ca-rotation.json")).unwrap();
    fs::remove_dir_all(worker.data_dir().join("copies")).unwrap();
    for (file, content) in worker_files.iter().zip(old_worker_files) {
        fs::write(file, content).unwrap();
    }
    worker.spawn();
    wait_until("the old certificate is rejected", || {
        let log = worker.stderr();
        if log.contains("is from a revoked CA") { Ok(()) } else { Err(log) }
    });
    drop(worker);

    // A snapshot carries the new CA to a new host, and an earlier one does not bring the old CA back.
    let new_snapshot = a.dir().join("new.snapshot").to_str().unwrap().to_owned();
    run_cluster_command(&a, &["snapshot", "save", &new_snapshot]);
    for host in [&mut a, &mut b, &mut c] {
        host.kill();
    }
    stdout_of(new_host.kactor(&["snapshot", "restore", &new_snapshot, "--yes", "--force"]));
    let output = stdout_of(a.kactor(&["snapshot", "restore", &old_snapshot, "--yes", "--force"]));
    assert!(output.contains("keeping the newer CA"), "{output}");
    for host in [&mut new_host, &mut a] {
        host.restart();
        wait_for_code(host, &old, 401);
        wait_for_code(host, &b.kubeconfig(), 200);
        assert_secret(host, "s0");
    }
}
