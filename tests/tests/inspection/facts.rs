//! The facts that a worker observes of its pods, as the user of their namespace reads them.

use kactor_tests::harness::{Kubectl, TestHosts, busybox, kubectl, skip, wait_until};
use serde_json::{Value, json};

use crate::containers::{pod_manifest, wait_pod_field, wait_pod_ready};

const OBJECTS: &str = r#"
{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {ports: [{port: 80}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: closed}}, policyTypes: [Ingress, Egress]}
---
"#;
const ON_WORKER: &str = "nodeName: host-2";
const FACTS: &str = "/kactor/v1/evidence/facts?namespace=default&name=";

/// Starts a control host and a worker. They have no upstream DNS server.
fn start_cluster(hosts: &mut TestHosts) -> Option<Kubectl> {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        skip("this needs kubectl and the package busybox-static");
        return None;
    };
    hosts.host(0).spawn_with(&[]);
    hosts.host(0).wait_ready();
    let join_args = hosts.join_args("worker");
    let worker = hosts.host(1);
    let resolv_conf = worker.dir().join("empty-resolv.conf");
    std::fs::write(&resolv_conf, "").unwrap();
    let mut args: Vec<&str> = join_args.iter().map(String::as_str).collect();
    args.extend(["--resolv-conf", resolv_conf.to_str().unwrap()]);
    worker.set_runtime("embedded");
    worker.spawn_with(&args);
    worker.wait_ready();
    let tarball = busybox::tarball(worker.dir());
    let imported = worker.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    Some(Kubectl::for_host(binary, &hosts.all()[0], "default"))
}

fn viewer_of(admin: &Kubectl, namespace: &str) -> Kubectl {
    let admin = admin.with_namespace(namespace);
    admin.ok(&["create", "serviceaccount", "viewer"]);
    let account = format!("--serviceaccount={namespace}:viewer");
    admin.ok(&["create", "rolebinding", "viewer", "--clusterrole=view", &account]);
    admin.with_token(namespace, admin.ok(&["create", "token", "viewer"]).trim())
}

/// Waits until the `list` of a pod's facts has these values in its `fields`, and returns all facts.
#[track_caller]
fn wait_for(user: &Kubectl, pod: &str, (list, fields): (&str, &[&str]), expected: &Value) -> Value {
    wait_until(&format!("the {list} of {pod} are {expected}"), || {
        let output = user.run(&["get", "--raw", &format!("{FACTS}{pod}")]);
        let facts: Value = serde_json::from_str(&output.stdout).map_err(|_| output.combined())?;
        let select = |entry: &Value| Value::from_iter(fields.iter().map(|it| entry[it].clone()));
        let found = facts[list].as_array().map(|it| Value::from_iter(it.iter().map(select)));
        if found.as_ref() == Some(expected) { Ok(facts) } else { Err(output.stdout) }
    })
}

#[test]
fn worker_reports_each_fact_to_the_users_of_the_namespace() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    let Some(admin) = start_cluster(&mut hosts) else { return };
    let pod = |name, script: &str, container, spec: &str| {
        pod_manifest(name, script, container, &format!("{ON_WORKER}, {spec}"))
    };
    let flapping = "touch /ready; while :; do :; done";
    let closed = "resources: {limits: {cpu: 50m}}, \
        readinessProbe: {exec: {command: [ls, /ready]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}";
    let filling = "dd if=/dev/zero of=/scratch/file bs=1M count=2; exec sleep 100000";
    let (mount, volume) = (
        "volumeMounts: [{name: scratch, mountPath: /scratch}]",
        "volumes: [{name: scratch, emptyDir: {sizeLimit: 1Mi}}]",
    );
    admin.set_up(
        &[
            OBJECTS,
            &pod("closed", flapping, closed, "restartPolicy: Always"),
            &pod("full", filling, mount, volume),
            &pod("on-host", "exec sleep 100000", "", "hostNetwork: true"),
        ]
        .concat(),
    );
    let (user, stranger) = (viewer_of(&admin, "default"), viewer_of(&admin, "kube-public"));
    wait_pod_ready(&admin, "closed");
    let service = admin.field("service/empty", ".spec.clusterIP");
    let closed = admin.field("pod/closed", ".status.podIP");
    let connections = ("failedConnections", &["failure", "peer", "port"][..]);

    // The facts of a pod outlive its sandbox and its address. `empty.default` is found on the second try.
    let script = format!(
        "nc empty.default 80; nc typo 80; nc www.example.test 80; nc -w 1 {closed} 81; \
         dd if=/dev/zero of=/dev/null bs=20M count=1; nc absolute.test. 80; exit 1"
    );
    admin.set_up(&pod("crash", &script, "", "restartPolicy: Never"));
    let gone = r#".status.conditions[?(@.type=="PodReadyToStartContainers")].status"#;
    wait_pod_field(&admin, "crash", ".status.phase", |it| it == "Failed");
    wait_pod_field(&admin, "crash", gone, |it| it == "False");
    let expected = json!([
        ["typo", "notFound"],
        ["www.example.test", "upstreamFailed"],
        ["absolute.test", "upstreamFailed"]
    ]);
    wait_for(&user, "crash", ("failedLookups", &["name", "failure"]), &expected);
    let expected = json!([["deniedByPeer", closed, 81], ["noEndpoints", service, 80]]);
    let facts = wait_for(&user, "crash", connections, &expected);
    let container = &facts["containers"][0];
    assert!(container["peakMemoryBytes"].as_u64() > Some(20 << 20), "{facts}");
    assert_eq!(container["imageUser"], "", "{facts}");

    // Its policy also keeps this pod from cluster DNS.
    let client = admin.field("pod/crash", ".status.podIP");
    let resolv_conf = admin.ok(&["exec", "closed", "--", "cat", "/etc/resolv.conf"]);
    let dns = resolv_conf.lines().find_map(|it| it.strip_prefix("nameserver ")).unwrap();
    admin.fails(&["exec", "closed", "--", "sh", "-c", &format!("rm /ready; nc -w 1 {dns} 53")]);
    wait_for(&user, "closed", ("readinessChanges", &["ready"]), &json!([[false]]));
    admin.ok(&["exec", "closed", "--", "touch", "/ready"]);
    wait_for(&user, "closed", ("readinessChanges", &["ready"]), &json!([[false], [true]]));
    let expected = json!([["egressDenied", dns, 53], ["ingressDenied", client, 81]]);
    let facts = wait_for(&user, "closed", connections, &expected);
    let container = &facts["containers"][0];
    assert!(container["throttling"]["throttledPeriods"].as_u64() > Some(0), "{facts}");
    assert!(container["unreclaimableMemoryBytes"].as_u64() > Some(0), "{facts}");
    assert_eq!(facts["failedLookups"], json!([]));

    let expected = json!([[{ "kind": "volumeLimit", "volume": "scratch" }]]);
    wait_for(&user, "full", ("evictions", &["cause"]), &expected);

    let facts = wait_for(&user, "on-host", ("containers", &["name"]), &json!([["main"]]));
    assert!(facts["failedLookups"].is_null() && facts["failedConnections"].is_null(), "{facts}");

    let error = stranger.fails(&["get", "--raw", &format!("{FACTS}crash")]);
    assert!(error.contains("Forbidden"), "{error}");
}
