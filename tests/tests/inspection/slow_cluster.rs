//! Six causes of a slow cluster. In the REPL, `top` names each one, and the command that it suggests shows the details.

use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_tests::harness::hosts::LinkProfile;
use kactor_tests::harness::intercept::{FileOperation, InterceptAction};
use kactor_tests::harness::{
    ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster, TestHosts, process,
    wait_until,
};
use serde_json::{Value, json};

use crate::inspection::repl::send;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

struct Repl(Command);

impl Repl {
    fn of(cluster: &TestCluster) -> Self {
        Self(cluster.command(&["repl", "--data-dir", cluster.data_dir().to_str().unwrap()]))
    }

    fn check(&mut self, line: &str, parts: &[&str]) -> Result<String, String> {
        let output = process::run(&mut self.0, &format!("{line}\n")).combined();
        if !parts.iter().all(|it| output.contains(it)) {
            return Err(output);
        }
        println!("kactor> {line}\n{output}");
        Ok(output)
    }

    /// Repeats a command until its output has all the parts.
    #[track_caller]
    fn wait_for(&mut self, line: &str, parts: &[&str]) -> String {
        wait_until(&format!("`{line}` shows {parts:?}"), || self.check(line, parts))
    }

    /// Runs the first command that `output` suggests after `cause`.
    #[track_caller]
    fn follow(&mut self, output: &str, cause: &str, parts: &[&str]) -> String {
        let next = output.split_once(cause).unwrap().1.split_once("Next: ").unwrap().1;
        self.wait_for(next.lines().next().unwrap(), parts)
    }
}

fn deployment(replicas: u32) -> RestRequest {
    let labels = json!({"app": "web"});
    let spec = json!({"containers": [{"name": "c", "image": "c:1"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    RestRequest::post(DEPLOYMENTS, &json!({"metadata": {"name": "web"}, "spec": spec}))
}

fn create(cluster: &TestCluster, resource: &str, object: &Value) -> Value {
    send(cluster, &RestRequest::post(&format!("{NAMESPACE}/{resource}"), object))
}

/// Sends a request several times, and returns the last status code.
fn repeat(access: &ClientAccess, request: &RestRequest, times: usize) -> u16 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut connection = runtime.block_on(RestConnection::open(access)).unwrap();
    (0..times).fold(0, |_, _| runtime.block_on(connection.send(request)).unwrap().code)
}

#[test]
fn slow_webhook() {
    const CAUSE: &str = "admission webhook audit.example.com";
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook = json!({"metadata": {"name": "audit"}, "webhooks": [{
        "name": "audit.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "failurePolicy": "Ignore", "timeoutSeconds": 25,
        "clientConfig": {"url": format!("https://{}/", silent.local_addr().unwrap())},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    send(&cluster, &RestRequest::post(path, &webhook));
    send(&cluster, &deployment(4));
    let (mut repl, cause) = (Repl::of(&cluster), format!("wait for {CAUSE}"));
    let top = repl.wait_for("top", &[&cause, "FOR\ncontroller/replicaset "]);
    repl.follow(&top, &cause, &["replicaset-controller", "create pods/default", CAUSE]);
    repl.wait_for("top --by wait", &["FOR\ncontroller/replicaset "]);
    repl.wait_for("why deployment/web", &[CAUSE]);
    let [queue, ..] = ["queue", "mailbox", "inspect"].map(|command| {
        let line = format!("{command} controller/replicaset");
        repl.wait_for(&line, &["replicasets/default/web-", "Running", CAUSE])
    });

    drop(silent);
    let waited = "\"pod created\" waited up to";
    let trace = repl.wait_for("trace deployment/web", &["4 of 4", "images present", waited, CAUSE]);
    assert!(!trace.contains("whole seconds"), "{trace}");
    repl.follow(&queue, CAUSE, &["Trigger:", "0 of 4 pods exist", "create pods/default/", CAUSE]);
    repl.wait_for("requests", &["Last slow requests", CAUSE]);
    repl.wait_for("actors --tree", &["├─ controller/replicaset", "│  └─ requests/replicaset"]);
}

#[test]
fn slow_disk() {
    let is_slow = Arc::new(AtomicBool::new(false));
    let (mut cluster, flag) = (TestCluster::new_stopped(NodeRuntime::None), is_slow.clone());
    let hook = move |operation: &FileOperation| {
        if operation.kind == "sync" && flag.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_secs(1));
        }
        InterceptAction::Continue
    };
    cluster.spawn_intercepted(&[], Box::new(hook));
    cluster.wait_ready();
    is_slow.store(true, Ordering::Relaxed);
    let (mut repl, cause) = (Repl::of(&cluster), "The disk of host-a is slow");
    let top = wait_until("`requests` names the commit, and `top` the disk", || {
        create(&cluster, "configmaps", &json!({"metadata": {"generateName": "a"}}));
        // Only the last slow requests are kept, and the controllers' are slow too.
        repl.check("requests --user kubernetes-admin", &["create configmaps", "the commit"])?;
        repl.check("top", &[cause])
    });
    is_slow.store(false, Ordering::Relaxed);
    repl.follow(&top, cause, &["sync"]);
}

#[test]
fn flooding_client() {
    let cluster = TestCluster::start(NodeRuntime::None);
    create(&cluster, "serviceaccounts", &json!({"metadata": {"name": "bot"}}));
    let token = create(&cluster, "serviceaccounts/bot/token", &json!({"spec": {}}));
    let token = token["status"]["token"].as_str().unwrap();
    let bot = ClientAccess::with_token(&cluster.kubeconfig(), token).unwrap();
    let (mut repl, cause) = (Repl::of(&cluster), "system:serviceaccount:default:bot floods host-a");
    let top = wait_until("`top` names the client", || {
        repeat(&bot, &RestRequest::get(&format!("{NAMESPACE}/pods")), 300);
        repl.check("top", &[cause])
    });
    let requests = repl.follow(&top, cause, &["list pods/default", "403 pods is forbidden"]);
    assert!(!requests.contains("kubernetes-admin"), "{requests}");

    let query = json!({"Work": {"Requests": {"limit": 1}}});
    let query = RestRequest::post("/kactor/v1/insight", &query);
    assert_eq!([bot, ClientAccess::admin(&cluster)].map(|it| repeat(&it, &query, 1)), [403, 200]);
}

#[test]
fn two_controllers_fight_over_a_field() {
    let cluster = TestCluster::start(NodeRuntime::None);
    send(&cluster, &deployment(0));
    create(&cluster, "secrets", &json!({"metadata": {"name": "s"}}));
    for round in 0..3 {
        for (manager, replicas) in [("autoscaler", 2), ("gitops", 1)] {
            // Both also change an annotation, but never back to an earlier value.
            let metadata = json!({"annotations": {"seen": format!("{manager}-{round}")}});
            let scale = json!({"metadata": metadata, "spec": {"replicas": replicas}});
            let secret = json!({"stringData": {"hidden-key": format!("hidden-{manager}")}});
            for (path, patch) in
                [(format!("{DEPLOYMENTS}/web"), scale), (format!("{NAMESPACE}/secrets/s"), secret)]
            {
                let path = format!("{path}?fieldManager={manager}");
                let patch = RestRequest::new(http::Method::PATCH, &path, patch.to_string().into());
                send(&cluster, &patch.with_content_type("application/merge-patch+json"));
            }
        }
    }
    let cause = "autoscaler (kubernetes-admin) and gitops (kubernetes-admin) fight over spec.replicas of \
                 deployments/default/web";
    let mut repl = Repl::of(&cluster);
    let top = repl.wait_for("top", &[cause, "fight over data of secrets/default/s"]);
    assert_eq!(top.matches("fight over").count(), 2, "{top}");
    repl.follow(&top, cause, &["a request by gitops", "change spec.replicas"]);
    let secret = repl.wait_for("decisions secret/s -o json", &["change data"]);
    assert!(!secret.contains("hidden"), "{secret}");
}

#[test]
fn quota_refuses() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let quota = json!({"metadata": {"name": "small"}, "spec": {"hard": {"pods": "1"}}});
    create(&cluster, "resourcequotas", &quota);
    let (mut repl, cause) = (Repl::of(&cluster), "exceeded quota: small");
    wait_until("the quota is in force", || {
        let quota = send(&cluster, &RestRequest::get(&format!("{NAMESPACE}/resourcequotas/small")));
        quota["status"]["used"].as_object().map(drop).ok_or(quota.to_string())
    });
    send(&cluster, &deployment(2));
    let top = repl.wait_for("top", &[cause]);
    let queue = repl.follow(&top, cause, &["replicasets/default/web-", "Retrying", cause]);
    repl.follow(&queue, cause, &["Trigger: retry", "1 of 2 pods exist", cause]);

    let queue = repl.wait_for("queue scheduler", &["pods/default/web-", "Unschedulable"]);
    repl.follow(&queue, "Unschedulable", &["no nodes available"]);
}

#[test]
fn slow_link_to_one_host() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let leader = hosts.leader();
    let [near, far] = [1, 2].map(|it| (leader + it) % 3);
    let [leader_name, far_name] = [leader, far].map(|it| hosts.all()[it].name().to_owned());
    let host = &hosts.all()[near];
    let admin = ClientAccess::from_kubeconfig(&host.kubeconfig()).unwrap();
    let mut repl = Repl(host.command(&["repl", "--data-dir", host.data_dir().to_str().unwrap()]));

    // From a follower, the actors of other hosts are found without naming the host.
    let elsewhere = json!({"key": "metadata.name", "operator": "NotIn", "values": [host.name()]});
    let required = json!({"nodeSelectorTerms": [{"matchFields": [elsewhere]}]});
    let pod = json!({"metadata": {"name": "p"}, "spec": {
        "containers": [{"name": "c", "image": "c:1"}],
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}},
    }});
    wait_until("the nodes have no taints", || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut connection = runtime.block_on(RestConnection::open(&admin)).unwrap();
        let nodes = runtime.block_on(connection.send(&RestRequest::get("/api/v1/nodes")));
        let nodes = nodes.unwrap().text();
        if nodes.contains("\"taints\"") { Err(nodes) } else { Ok(()) }
    });
    assert_eq!(repeat(&admin, &RestRequest::post(&format!("{NAMESPACE}/pods"), &pod), 1), 201);
    let rejection = format!("{}: node(s) didn't", host.name());
    repl.wait_for("decisions pod/p", &["highest score", "NodeAffinity", &rejection, "total"]);
    repl.wait_for("inspect pod/default/p", &["pod/default/p runs on host-", "state {"]);
    repl.wait_for("mailbox scheduler", &[&format!("scheduler runs on {leader_name}")]);

    let slow = LinkProfile { delay: Duration::from_millis(150), ..LinkProfile::default() };
    hosts.set_link_profile(leader, far, slow);
    hosts.set_link_profile(near, far, slow);
    let cause = format!("The link to {far_name} is slow");
    let top = repl.wait_for("top", &[&cause]);
    repl.follow(&top, &cause, &[&leader_name]);
}
