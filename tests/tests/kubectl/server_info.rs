//! What the API server and the kubelet API say about themselves: `/statusz`, `/flagz` and the identity Leases.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const SELECTOR: &str = "apiserver.kubernetes.io/identity=kube-apiserver";
const SECRET: &str = "hunter2";

fn get_object(cluster: &TestCluster, path: &str, accept: &'static str) -> Value {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut connection = RestConnection::open(&ClientAccess::admin(cluster)).await.unwrap();
        connection.send(&RestRequest::get(path).accepting(accept)).await.unwrap().json()
    })
}

#[test]
fn statusz_and_flagz_need_permission_and_hide_credentials() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", collector.local_addr().unwrap());
    let endpoint = format!("--otlp-endpoint={url}?token={SECRET}");
    cluster.spawn_with(&["--max-pods=77", "--trace-sample-ratio=0", &endpoint]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let node = format!("/api/v1/nodes/{}/proxy", cluster.node());
    kubectl.wait_for(&["get", "--raw", &format!("{node}/healthz")], |it| it.contains("ok"));
    for (prefix, component) in [("", "kube-apiserver"), (node.as_str(), "kubelet")] {
        let (statusz, flagz) = (format!("{prefix}/statusz"), format!("{prefix}/flagz"));
        assert!(kubectl.ok(&["get", "--raw", &statusz]).contains(&format!("{component} statusz")));
        let text = kubectl.ok(&["get", "--raw", &flagz]);
        assert!(text.contains("\nmax-pods=77\n") && !text.contains(SECRET), "{text}");
        let status =
            get_object(&cluster, &statusz, "application/json;g=config.k8s.io;v=v1beta1;as=Statusz");
        assert_eq!(status["metadata"]["name"], component, "{status}");
        assert!(status["uptimeSeconds"].is_u64(), "{status}");
        let flags =
            get_object(&cluster, &flagz, "application/json;g=config.k8s.io;v=v1beta1;as=Flagz");
        assert_eq!(flags["flags"]["otlp-endpoint"], format!("{url}?<redacted>"), "{flags}");
    }
    for path in ["/statusz", "/flagz"] {
        assert!(kubectl.fails(&["get", "--raw", path, "--as=jane"]).contains("Forbidden"));
        kubectl.ok(&["get", "--raw", path, "--as=jane", "--as-group=system:monitoring"]);
    }
}

#[test]
fn identity_lease_keeps_its_name_and_expired_ones_are_deleted() {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("kube-system");
    let holders =
        ["get", "leases", "-l", SELECTOR, "-o", "jsonpath={.items[*].spec.holderIdentity}"];
    let first_holder = kubectl.wait_for(&holders, |it| it.starts_with("apiserver-"));
    let name = first_holder.split('_').next().unwrap();
    let lease = kubectl.json(&["get", "lease", name]);
    assert_eq!(lease["metadata"]["labels"]["kubernetes.io/hostname"], cluster.node());
    assert_eq!(lease["spec"]["leaseDurationSeconds"], 3600);

    for (other, component) in [("departed", "kube-apiserver"), ("foreign", "extension")] {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": other, "labels": {"apiserver.kubernetes.io/identity": component}},
            "spec": {"holderIdentity": other, "leaseDurationSeconds": 3600, "renewTime": "2020-01-01T00:00:00.000000Z"},
        });
        kubectl.apply(&lease.to_string());
    }
    cluster.stop_with(Signal::SIGTERM);
    cluster.restart();
    let is_renewed = |it: &str| it.starts_with(name) && !it.contains(first_holder.trim());
    kubectl.wait_for(&holders, |it| is_renewed(it) && !it.contains("departed"));
    kubectl.ok(&["get", "lease", "foreign"]);
}
