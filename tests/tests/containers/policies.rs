//! NetworkPolicy enforcement.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::{container_cluster, pod_manifest, start_idle_pod, wait_pod_ready};

/// Returns a policy that selects `app`, with `rules` appended to its spec.
fn policy(name: &str, app: &str, rules: &str) -> String {
    format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: \
         {{podSelector: {{matchLabels: {{app: {app}}}}}, {rules}}}\n",
    )
}

#[test]
fn policy_allows_only_listed_peers_and_node_probes() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let ingress_rule =
        "from: [{podSelector: {matchLabels: {app: allowed}}}], ports: [{port: echo}]";
    kubectl.set_up(&policy("echo", "echo", &format!("ingress: [{{{ingress_rule}}}]")));
    let probe = "readinessProbe: {tcpSocket: {port: echo}, periodSeconds: 1}";
    let container = format!("ports: [{{name: echo, containerPort: 7000}}], {probe}");
    kubectl.set_up(&pod_manifest("echo", "exec nc -ll -p 7000 -e cat", &container, ""));
    wait_pod_ready(&kubectl, "echo");
    start_idle_pod(&kubectl, "allowed");
    start_idle_pod(&kubectl, "other");
    let address = kubectl.field("pod/echo", ".status.podIP");
    let request = format!("echo hello | nc -w 3 {address} 7000");
    let assert_allowed = |from: &str| {
        kubectl.wait_for(&["exec", from, "--", "sh", "-c", &request], |it| it == "hello\n");
    };
    let assert_blocked = |from: &str| {
        kubectl.wait_for_failure(&["exec", from, "--", "sh", "-c", &request], "timed out");
    };
    assert_allowed("allowed");
    assert_blocked("other");
    kubectl.set_up(&policy("deny-egress", "allowed", "policyTypes: [Egress]"));
    assert_blocked("allowed");
    kubectl.ok(&["delete", "networkpolicy", "echo"]);
    assert_allowed("other");
    assert_blocked("allowed");
    kubectl.ok(&["delete", "networkpolicy", "deny-egress"]);
    assert_allowed("allowed");
}
