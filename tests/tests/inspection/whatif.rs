//! `kactor whatif` predicts the effect of a change without modifying the cluster, and requires permission to list all
//! resources. In its JSON output, `held` lists the pods that a drain cannot evict, and `why` is the reason.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use serde_json::{Value, json};

use crate::control_hosts::wait_node_schedulable;

#[test]
fn predicts_new_pods_drain_and_rollout_without_changes() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", "2"]);
    cluster.wait_ready();
    for node in ["host-a", "host-a-2"] {
        wait_node_schedulable(&cluster, node);
    }
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    kubectl.ok(&["create", "deployment", "web", "--image=web:1", "--replicas=2"]);
    kubectl.ok(&["create", "pdb", "web", "--selector=app=web", "--min-available=2"]);
    kubectl
        .wait_for(&["get", "pdb/web", "-o", "jsonpath={.status.currentHealthy}"], |it| it == "2");
    let columns = "jsonpath={range .items[*]}{.metadata.uid} {.spec}{end}";
    let state = || kubectl.ok(&["get", "pods,deployments,replicasets", "-o", columns]);
    let before = state();
    let whatif = |args: &[&str]| -> Value {
        let result = cluster.kactor(&[&["whatif"], args, &["-o", "json"]].concat());
        serde_json::from_str(&result.stdout).unwrap_or_else(|_| panic!("{}", result.combined()))
    };

    let unschedulable = "{apiVersion: v1, kind: Pod, metadata: {name: unschedulable}, spec: {nodeSelector: {disk: fast}, \
         containers: [{name: c, image: c}]}}";
    let prediction = whatif(&["-f", &kubectl.write_file("unschedulable.yaml", unschedulable)]);
    let unschedulable_reason = prediction["pods"][0]["why"].as_str().unwrap();
    assert!(
        unschedulable_reason.contains("didn't match Pod's node affinity/selector"),
        "{prediction}"
    );

    let node = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[0].spec.nodeName}"]);
    let prediction = whatif(&["drain", &node]);
    let blocked_evictions = &prediction["held"];
    assert!(blocked_evictions[0]["why"].as_str().unwrap().contains("budget web"), "{prediction}");

    let prediction = whatif(&["rollout", "deployment/web", "--image", "web:2"]);
    let last = prediction["steps"].as_array().unwrap().last().unwrap();
    assert!(last.as_str().unwrap().starts_with("the rollout is complete"), "{prediction}");

    assert_eq!(state(), before);
    for (image, error) in
        [("web:1", "already uses image web:1"), ("other=web:2", "CONTAINER=IMAGE")]
    {
        let result = cluster.kactor(&["whatif", "rollout", "deployment/web", "--image", image]);
        assert!(!result.is_ok() && result.stderr.contains(error), "{}", result.combined());
    }

    // Once the PodDisruptionBudget allows it, each pod is evicted when the previous pod's replacement is running.
    kubectl.ok(&["patch", "pdb/web", "-p", r#"{"spec": {"minAvailable": 1}}"#]);
    let pinned = json!({"spec": {"nodeName": node}}).to_string();
    kubectl.ok(&["run", "bare", "--image=c", "--overrides", &pinned]);
    let prediction = whatif(&["drain", &node]);
    let moved = prediction["pods"].as_array().unwrap();
    assert!(!moved.is_empty(), "{prediction}");
    assert!(
        moved.iter().all(|it| it["node"].as_str().is_some_and(|it| it != node)),
        "{prediction}"
    );
    let unmanaged = "not managed by a controller; `kubectl drain` requires --force";
    assert_eq!(
        prediction["held"],
        json!([{"pod": "default/bare", "node": node, "why": unmanaged}])
    );

    kubectl.ok(&["create", "quota", "full", "--hard=pods=3"]);
    kubectl.wait_for(&["get", "quota/full", "-o", "jsonpath={.status.used.pods}"], |it| it == "3");
    let prediction = whatif(&["rollout", "deployment/web", "--image", "web:2"]);
    let last = prediction["steps"].as_array().unwrap().last().unwrap();
    assert_eq!(last, "the rollout is stuck: 0 of 2 pods updated, 2 available", "{prediction}");
    assert!(prediction["failures"][0]["error"].as_str().unwrap().contains("exceeded quota"));

    assert_eq!(kubectl.field(&format!("node/{node}"), ".spec.unschedulable"), "");
    let unknown = cluster.kactor(&["whatif", "drain", "nowhere"]);
    assert!(
        !unknown.is_ok() && unknown.stderr.contains("node nowhere not found"),
        "{}",
        unknown.combined()
    );
}

#[tokio::test]
async fn requires_permission_to_list_pods() {
    const PATH: &str = "/kactor/v1/whatif";
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    kubectl.ok(&["create", "serviceaccount", "viewer"]);
    kubectl.ok(&["create", "clusterrole", "whatif", "--verb=post", "--non-resource-url", PATH]);
    let binding_flags = ["--clusterrole=whatif", "--serviceaccount=default:viewer"];
    kubectl.ok(&[&["create", "clusterrolebinding", "whatif"][..], &binding_flags].concat());
    let token = kubectl.ok(&["create", "token", "viewer"]);
    let access = ClientAccess::with_token(&cluster.kubeconfig(), token.trim()).unwrap();
    let request = RestRequest::post(PATH, &json!({"drain": {"node": cluster.node()}}));
    let reply = RestConnection::open(&access).await.unwrap().send(&request).await.unwrap();
    assert_eq!(reply.code, 403, "{}", reply.text());
    assert!(reply.error_status().1.contains("cannot list"), "{}", reply.text());

    // Permission to simulate is not permission to write, or to learn what a Secret holds.
    kubectl.ok(&["create", "clusterrole", "list", "--verb=list", "--resource=*.*"]);
    let binding_flags = ["--clusterrole=list", "--serviceaccount=default:viewer"];
    kubectl.ok(&[&["create", "clusterrolebinding", "list"][..], &binding_flags].concat());
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    let request =
        RestRequest::post(PATH, &json!({"apply": {"objects": [secret], "namespace": "default"}}));
    let reply = RestConnection::open(&access).await.unwrap().send(&request).await.unwrap();
    let error = reply.object()["objects"][0]["error"].to_string();
    assert!(error.contains("default:viewer") && error.contains("cannot get"), "{}", reply.text());
}
