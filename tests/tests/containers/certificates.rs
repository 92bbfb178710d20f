//! ClusterTrustBundles and pod certificates, from the API to the files in a container.
//!
//! | Kubernetes' conformance tests | Checked by |
//! |---|---|
//! | ClusterTrustBundle and PodCertificateRequest API operations (2) | `api_serves_both_kinds_and_checks_permissions` |
//! | A bundle by name, by four kinds of selector, and several volumes (6) | `pod_mounts_trust_bundles` |
//! | More than 100 bundles (1) | `pod_mounts_many_trust_bundles` |
//! | A missing bundle, by name and by selector, blocks the pod (2) | `pod_mounts_trust_bundles` |
//! | Default and custom lifetime, user annotations, mutual TLS (4) | `pods_get_certificates_for_mutual_tls` |
//! | A lifetime that is too short or too long is rejected (2) | `api_serves_both_kinds_and_checks_permissions` |

mod mutual_tls;
mod signer;

use kactor_tests::harness::hosts::FakeClock;
use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};
use serde_json::{Value, json};

use self::signer::{SIGNER, TestSigner, condition, requests_of, wait_for_request, write_status};
use super::{
    container_cluster, container_cluster_with, pod_manifest, wait_node_started, wait_pod_ready,
};
use crate::control_hosts::{run_cluster_command, wait_node_schedulable};

/// Lets every node ask a signer that its pods do not mount.
const OTHER_SIGNER_GRANT: &str = "apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: other}
rules: [{verbs: [request-podcertificate-signer], apiGroups: [certificates.k8s.io], resources: [example.com/other]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: other}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: other}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: 'system:nodes'}]
";

/// A pod with one projected volume for each list of sources, mounted at `/v0`, `/v1` and so on.
fn pod_with(name: &str, volumes: &[Value]) -> String {
    let (mut mounts, mut specs) = (Vec::new(), Vec::new());
    for (index, sources) in volumes.iter().enumerate() {
        mounts.push(json!({"name": format!("v{index}"), "mountPath": format!("/v{index}")}));
        specs.push(json!({"name": format!("v{index}"), "projected": {"sources": sources}}));
    }
    let (mounts, specs) = (Value::from(mounts), Value::from(specs));
    let (container, spec) = (format!("volumeMounts: {mounts}"), format!("volumes: {specs}"));
    pod_manifest(name, "exec sleep 100000", &container, &spec)
}

/// A bundle of `SIGNER`.
fn bundle(suffix: &str, state: &str, pem: &str) -> Value {
    json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": bundle_name(suffix), "labels": {"state": state}},
        "spec": {"signerName": SIGNER, "trustBundle": pem},
    })
}

fn bundle_name(suffix: &str) -> String {
    format!("example.com:test:{suffix}")
}

fn create_all(kubectl: &Kubectl, objects: &[Value]) {
    // kubectl takes input that starts with a brace for JSON, which has no separators.
    kubectl.set_up(&objects.iter().map(|it| format!("---\n{it}\n")).collect::<Vec<_>>().concat());
}

fn by_name(suffix: &str, path: &str, optional: bool) -> Value {
    json!({"clusterTrustBundle": {"name": bundle_name(suffix), "path": path, "optional": optional}})
}

fn by_selector(selector: Value, path: &str, optional: bool) -> Value {
    json!({"clusterTrustBundle": {
        "signerName": SIGNER, "labelSelector": selector, "path": path, "optional": optional,
    }})
}

fn certificate(key_type: &str, path: &str) -> Value {
    json!({"podCertificate": {
        "signerName": SIGNER, "keyType": key_type, "credentialBundlePath": path,
    }})
}

/// With this source, a change of the pod's labels refreshes its volumes at once instead of within a minute.
fn labels_source() -> Value {
    let item = json!({"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}});
    json!({"downwardAPI": {"items": [item]}})
}

/// Refreshes the pod's volumes until `check` succeeds.
#[track_caller]
fn refresh_until<T>(kubectl: &Kubectl, pod: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let mut round = 0;
    wait_until("a refresh of the volumes has its effect", || {
        round += 1;
        kubectl.ok(&["label", "--overwrite", "pod", pod, &format!("round={round}")]);
        check().ok_or_else(|| "not yet".to_owned())
    })
}

fn read(kubectl: &Kubectl, pod: &str, path: &str) -> String {
    kubectl.ok(&["exec", pod, "--", "cat", path])
}

#[track_caller]
fn assert_has_exactly(file: &str, expected: &[&String]) {
    assert!(expected.iter().all(|it| file.contains(it.as_str())), "{file}");
    assert_eq!(file.len(), expected.iter().map(|it| it.len()).sum::<usize>(), "{file}");
}

/// Waits for an Event of the pod, and checks that the pod has not started.
#[track_caller]
fn wait_blocked(kubectl: &Kubectl, pod: &str, reason: &str, text: &str) {
    let selector = format!("involvedObject.name={pod},reason={reason}");
    let messages = "jsonpath={.items[*].message}";
    let args = ["get", "events", "--field-selector", selector.as_str(), "-o", messages];
    kubectl.wait_for(&args, |it| it.contains(text));
    assert_eq!(kubectl.field(&format!("pod/{pod}"), ".status.phase"), "Pending");
}

#[test]
fn pod_mounts_trust_bundles() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let [a, b, c] = [(); 3].map(|()| TestSigner::new().ca_pem);
    let untidy = format!("A comment\n{a}{b}");
    create_all(
        &kubectl,
        &[bundle("a", "live", &a), bundle("ab", "live", &untidy), bundle("c", "old", &c)],
    );
    let state = |value: &str| json!({"matchLabels": {"state": value}});
    let serving = json!({"clusterTrustBundle": {
        "signerName": "kubernetes.io/kube-apiserver-serving", "labelSelector": {}, "path": "api",
    }});
    let first = json!([by_name("a", "name", false), by_name("x", "absent", true), labels_source()]);
    let second = json!([
        by_selector(state("live"), "live", false),
        by_selector(json!({}), "all", false),
        by_selector(Value::Null, "unset", true),
        by_selector(state("other"), "unmatched", true),
        serving,
    ]);
    kubectl.set_up(&pod_with("reader", &[first, second]));
    kubectl.set_up(&pod_with("no-name", &[json!([by_name("x", "ca", false)])]));
    kubectl.set_up(&pod_with("no-match", &[json!([by_selector(state("other"), "ca", false)])]));
    wait_pod_ready(&kubectl, "reader");
    let file = |path: &str| read(&kubectl, "reader", path);
    assert_eq!(file("/v0/name"), a);
    assert_has_exactly(&file("/v1/live"), &[&a, &b]);
    assert_has_exactly(&file("/v1/all"), &[&a, &b, &c]);
    let script = "stat -L -c '%a %s' /v0/absent /v1/unset /v1/unmatched";
    assert_eq!(kubectl.ok(&["exec", "reader", "--", "sh", "-c", script]), "644 0\n".repeat(3));
    let root_ca = file("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt");
    assert_eq!(file("/v1/api"), root_ca);
    wait_blocked(&kubectl, "no-name", "FailedMount", "\"example.com:test:x\" not found");
    wait_blocked(&kubectl, "no-match", "FailedMount", "matched zero ClusterTrustBundles");
    let patch = json!({"spec": {"trustBundle": c}}).to_string();
    kubectl.ok(&["patch", "clustertrustbundle", &bundle_name("a"), "--type=merge", "-p", &patch]);
    refresh_until(&kubectl, "reader", || (file("/v0/name") == c).then_some(()));
}

#[test]
fn pod_mounts_many_trust_bundles() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let pems: Vec<String> = (0..101).map(|_| TestSigner::new().ca_pem).collect();
    let (mut bundles, mut sources) = (Vec::new(), Vec::new());
    for (index, pem) in pems.iter().enumerate() {
        let name = index.to_string();
        bundles.push(bundle(&name, "live", pem));
        sources.push(by_name(&name, &name, false));
    }
    create_all(&kubectl, &bundles);
    let mut volumes: Vec<Value> = sources.iter().map(|it| json!([it])).collect();
    volumes.extend([Value::from(sources), json!([by_selector(json!({}), "all", false)])]);
    kubectl.set_up(&pod_with("reader", &volumes));
    wait_pod_ready(&kubectl, "reader");
    assert_eq!(read(&kubectl, "reader", "/v100/100"), pems[100]);
    assert_eq!(read(&kubectl, "reader", "/v101/57"), pems[57]);
    assert_has_exactly(&read(&kubectl, "reader", "/v102/all"), &pems.iter().collect::<Vec<_>>());
}

#[test]
fn pods_get_certificates_for_mutual_tls() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let signer = TestSigner::new();
    create_all(&kubectl, &[bundle("ca", "live", &signer.ca_pem)]);
    let annotations = json!({"example.com/path": "/workload"});
    let split = json!({"podCertificate": {
        "signerName": SIGNER, "keyType": "ECDSAP384", "keyPath": "key", "certificateChainPath": "chain",
        "maxExpirationSeconds": 3600, "userAnnotations": annotations,
    }});
    let trust = by_name("ca", "ca", false);
    kubectl.set_up(&pod_with("client", &[json!([split, trust])]));
    kubectl.set_up(&pod_with("server", &[json!([certificate("RSA3072", "both"), trust])]));
    let request = wait_for_request(&kubectl, "client");
    assert_eq!(request["spec"]["maxExpirationSeconds"], 3600);
    assert_eq!(request["spec"]["unverifiedUserAnnotations"], annotations);
    let client_chain = signer.issue(&kubectl, &request);
    let request = wait_for_request(&kubectl, "server");
    assert_eq!(request["spec"]["maxExpirationSeconds"], 86_400);
    let server_chain = signer.issue(&kubectl, &request);
    wait_pod_ready(&kubectl, "client");
    wait_pod_ready(&kubectl, "server");
    assert_eq!(read(&kubectl, "client", "/v0/chain"), client_chain);
    let client = read(&kubectl, "client", "/v0/key") + client_chain.as_str();
    let server = read(&kubectl, "server", "/v0/both");
    assert!(server.starts_with("-----BEGIN PRIVATE KEY-----\n") && server.ends_with(&server_chain));
    mutual_tls::handshake(&client, &server, "server", &read(&kubectl, "server", "/v0/ca"));
    assert!(read(&kubectl, "server", "/proc/mounts").contains(" /v0 tmpfs "));
    assert!(!cluster.output().contains(server.lines().nth(2).unwrap()), "a key is in the log");
}

#[test]
fn pod_certificate_is_renewed_and_survives_a_restart() {
    let mut clock = None;
    let cluster = container_cluster_with(&[], |cluster| {
        let fake = clock.insert(FakeClock::new(cluster.dir().join("clock")));
        for (name, value) in fake.env_vars() {
            cluster.set_env(&name, &value);
        }
    });
    let (Some(mut cluster), Some(clock)) = (cluster, clock) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let signer = TestSigner::new();
    kubectl.set_up(&pod_with("web", &[json!([certificate("ED25519", "both"), labels_source()])]));
    let first_request = wait_for_request(&kubectl, "web");
    let first_chain = signer.issue(&kubectl, &first_request);
    wait_pod_ready(&kubectl, "web");
    let file = || read(&kubectl, "web", "/v0/both");
    let first = file();
    assert!(first.ends_with(&first_chain));

    // Past `beginRefreshAt`, the jitter, and the age at which requests are deleted.
    clock.set_offset(1000);
    let request = refresh_until(&kubectl, "web", || signer::unanswered(&kubectl, "web"));
    assert_eq!(file(), first);
    let chain = signer.issue(&kubectl, &request);
    let second = refresh_until(&kubectl, "web", || Some(file()).filter(|it| it.ends_with(&chain)));
    assert_ne!(second.strip_suffix(&chain), first.strip_suffix(&first_chain), "the key is new");
    // The cleaner's timer is monotonic, so it needs a change to notice the new time.
    let name = first_request["metadata"]["name"].as_str().unwrap();
    kubectl.run(&["label", "podcertificaterequest", name, "changed=true"]);
    kubectl.wait_for(&["get", "podcertificaterequests", "-o", "name"], |it| !it.contains(name));

    cluster.kill();
    cluster.spawn();
    cluster.wait_ready();
    wait_node_started(&cluster);
    let request = wait_for_request(&kubectl, "web");
    assert_eq!(file(), second, "the files stay while the signer has not answered");
    let chain = signer.issue(&kubectl, &request);
    refresh_until(&kubectl, "web", || file().ends_with(&chain).then_some(()));
    assert_eq!(kubectl.field("pod/web", ".status.containerStatuses[0].restartCount"), "0");
}

#[test]
fn pod_on_worker_waits_for_its_signer() {
    let control = TestCluster::start(NodeRuntime::None);
    let token =
        run_cluster_command(&control, &["token", "create", "-o", "json", "--role", "worker"]);
    let token: Value = serde_json::from_str(&token.stdout).unwrap();
    let join_args = token["line"].as_str().unwrap().strip_prefix("kactor up ").unwrap();
    let mut worker = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-b");
    worker.spawn_with(&join_args.split(' ').collect::<Vec<_>>());
    worker.wait_ready();
    wait_node_schedulable(&control, worker.node());
    let Some(kubectl) = newest_kubectl(&control) else { return };
    let signer = TestSigner::new();
    create_all(&kubectl, &[bundle("ca", "live", &signer.ca_pem)]);
    for (pod, key_type) in [("late", "ECDSAP256"), ("denied", "ECDSAP521"), ("failed", "ED25519")] {
        let sources = json!([certificate(key_type, "both"), by_selector(json!({}), "ca", false)]);
        kubectl.set_up(&pod_with(pod, &[sources]));
    }
    for (pod, outcome) in [("denied", "Denied"), ("failed", "Failed")] {
        let request = wait_for_request(&kubectl, pod);
        write_status(&kubectl, &request, &json!({"conditions": [condition(outcome)]}));
        wait_blocked(&kubectl, pod, outcome, "reason=\"Test\"");
    }
    wait_blocked(&kubectl, "late", "FailedMount", "waiting for the signer example.com/test");
    let why = control.kactor(&["why", "pod/late", "-n", "test"]).combined();
    assert!(why.contains("Check that a controller for that signer is running"), "{why}");
    let request = wait_for_request(&kubectl, "late");
    signer.issue(&kubectl, &request);

    // A node may ask only for what its own pods mount.
    let create = ["create", "-f", "-", "--validate=false", "--as-group=system:nodes"];
    let create = [create.as_slice(), ["--as=system:node:host-b"].as_slice()].concat();
    for (field, value, expected) in [
        ("nodeName", "host-c", "not the requesting node"),
        ("podUID", "other", "not found"),
        ("serviceAccountName", "admin", "differs from running pod"),
        ("signerName", "example.com/other", "has no podCertificate volume"),
    ] {
        let mut changed = request.clone();
        changed["metadata"] = json!({"name": "changed"});
        changed["spec"][field] = json!(value);
        let error = kubectl.fails_with_stdin(&create, &changed.to_string());
        assert!(error.contains(expected), "{field}: {error}");
    }
    kubectl.set_up(OTHER_SIGNER_GRANT);
    let mut other = request;
    other["metadata"] = json!({"name": "other"});
    other["spec"]["signerName"] = json!("example.com/other");
    wait_until("the role allows the other signer", || {
        let output = kubectl.run_with_stdin(&create, &other.to_string());
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
    wait_pod_ready(&kubectl, "late");
    assert_eq!(requests_of(&kubectl, "denied").len(), 1, "a denial is final");
}

#[test]
fn api_serves_both_kinds_and_checks_permissions() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let signer = TestSigner::new();
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
        "metadata": {"name": "r"},
        "spec": {
            "signerName": SIGNER, "podName": "p", "podUID": "1", "nodeName": "n", "nodeUID": "2",
            "serviceAccountName": "s", "serviceAccountUID": "3",
            "stubPKCS10Request": signer::new_stub_request(),
        },
    });
    // `editor` may write both kinds, but has no permission on the signer.
    let metadata = json!({"name": "editor"});
    let resources =
        ["clustertrustbundles", "podcertificaterequests", "podcertificaterequests/status"];
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": metadata,
        "rules": [{"apiGroups": ["certificates.k8s.io"], "resources": resources, "verbs": ["*"]}],
    });
    create_all(&kubectl, &[bundle("a", "live", &signer.ca_pem), request, role]);
    kubectl.ok(&[
        "create",
        "clusterrolebinding",
        "editor",
        "--clusterrole=editor",
        "--user=editor",
    ]);
    let denial = json!({"status": {"conditions": [condition("Denied")]}}).to_string();
    let patch = ["patch", "podcertificaterequest/r", "--subresource=status", "--type=merge"];
    let patch = [patch.as_slice(), ["--as=editor", "-p", denial.as_str()].as_slice()].concat();
    kubectl.wait_for_failure(&patch, "is not permitted to \"sign\"");
    let error =
        kubectl.fails(&["label", "clustertrustbundle", &bundle_name("a"), "a=b", "--as=editor"]);
    assert!(error.contains("not permitted to attest"), "{error}");
    signer.issue(&kubectl, &wait_for_request(&kubectl, "p"));
    assert!(kubectl.ok(&["get", "podcertificaterequests"]).contains("Issued"));

    let selector = format!("--field-selector=spec.signerName={SIGNER}");
    for (resource, name) in
        [("clustertrustbundles", bundle_name("a")), ("podcertificaterequests", "r".to_owned())]
    {
        kubectl.ok(&["label", resource, &name, "patched=true"]);
        let mut object = kubectl.json(&["get", resource, &name]);
        object["metadata"]["labels"]["updated"] = json!("true");
        kubectl.ok_with_stdin(&["replace", "-f", "-"], &object.to_string());
        let list = kubectl.json(&["get", resource, &selector, "-l", "patched,updated"]);
        assert_eq!(list["items"][0]["metadata"]["name"], name);
        kubectl.ok(&["delete", resource, &name]);
        assert_eq!(kubectl.json(&["get", resource, &selector])["items"], json!([]));
    }
    for (seconds, expected) in [(3599, "must be >= 3600"), (7_862_401, "must be <= 7862400")] {
        let mut source = certificate("ED25519", "both");
        source["podCertificate"]["maxExpirationSeconds"] = json!(seconds);
        let manifest = pod_with("invalid", &[json!([source])]);
        let error = kubectl.fails_with_stdin(&["create", "-f", "-"], &manifest);
        assert!(error.contains(expected), "{error}");
    }
}
