//! `kactor whatif` on a cluster that runs: it tells, changes nothing, and tells only who may see it all.

use kactor_tests::harness::kubectl::newest;
use kactor_tests::harness::{Access, Call, Cluster, Connection, Runtime};
use serde_json::{Value, json};

#[test]
fn new_pods_a_drain_and_a_rollout_are_told_and_nothing_changes() {
    let mut cluster = Cluster::prepared(Runtime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", "2"]);
    cluster.wait_ready();
    let Some(kubectl) = newest(&cluster) else { return };
    let kubectl = kubectl.within("default");
    kubectl.ok(&["create", "deployment", "web", "--image=web:1", "--replicas=2"]);
    kubectl.ok(&["create", "pdb", "web", "--selector=app=web", "--min-available=2"]);
    kubectl.until(&["get", "pdb/web", "-o", "jsonpath={.status.currentHealthy}"], |it| it == "2");
    let shown = "jsonpath={range .items[*]}{.metadata.uid} {.spec}{end}";
    let state = || kubectl.ok(&["get", "pods,deployments,replicasets", "-o", shown]);
    let before = state();
    let whatif = |args: &[&str]| -> Value {
        let said = cluster.kactor(&[&["whatif"], args, &["-o", "json"]].concat());
        serde_json::from_str(&said.stdout).unwrap_or_else(|_| panic!("{}", said.both()))
    };

    let picky = "{apiVersion: v1, kind: Pod, metadata: {name: picky}, \
                 spec: {nodeSelector: {disk: fast}, containers: [{name: c, image: c}]}}";
    let told = whatif(&["-f", &kubectl.file("picky.yaml", picky)]);
    let why = told["pods"][0]["why"].as_str().unwrap();
    assert!(why.contains("didn't match Pod's node affinity/selector"), "{told}");

    let node = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[0].spec.nodeName}"]);
    let told = whatif(&["drain", &node]);
    assert!(told["held"][0]["why"].as_str().unwrap().contains("budget web"), "{told}");

    let told = whatif(&["rollout", "deployment/web", "--image", "web:2"]);
    let last = told["steps"].as_array().unwrap().last().unwrap();
    assert!(last.as_str().unwrap().starts_with("the rollout is complete"), "{told}");

    assert_eq!(state(), before);
    assert_eq!(kubectl.field(&format!("node/{node}"), ".spec.unschedulable"), "");
    let unknown = cluster.kactor(&["whatif", "drain", "nowhere"]);
    assert!(!unknown.is_ok() && unknown.stderr.contains("no node nowhere"), "{}", unknown.both());
}

#[tokio::test]
async fn who_may_ask_but_not_list_pods_is_told_nothing() {
    const PATH: &str = "/kactor/v1/whatif";
    let cluster = Cluster::start(Runtime::Hollow);
    let Some(kubectl) = newest(&cluster) else { return };
    let kubectl = kubectl.within("default");
    kubectl.ok(&["create", "serviceaccount", "curious"]);
    kubectl.ok(&["create", "clusterrole", "ask", "--verb=post", "--non-resource-url", PATH]);
    let bound = ["--clusterrole=ask", "--serviceaccount=default:curious"];
    kubectl.ok(&[&["create", "clusterrolebinding", "ask"][..], &bound].concat());
    let token = kubectl.ok(&["create", "token", "curious"]);
    let access = Access::with_token(&cluster.kubeconfig(), token.trim()).unwrap();
    let call = Call::post(PATH, &json!({"drain": {"node": cluster.node()}}));
    let reply = Connection::open(&access).await.unwrap().send(&call).await.unwrap();
    assert_eq!(reply.code, 403, "{}", reply.text());
    assert!(reply.refusal().1.contains("cannot list"), "{}", reply.text());
}
