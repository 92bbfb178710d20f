//! `kactor support-bundle` covers every host, and leaks no key, token or canary (a password that the test plants).

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use kactor_tests::harness::{TestCluster, wait_until};

const CANARY: &str = "canary-4f9a1c";

pub const CANARY_OBJECTS: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: canary-4f9a1c}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {password: canary-4f9a1c}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, annotations: {password: canary-4f9a1c}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}, annotations: {password: canary-4f9a1c}}
    spec:
      volumes: [{name: password, secret: {secretName: password}}]
      containers:
      - name: main
        image: web:1
        args: [--password=canary-4f9a1c]
        env: [{name: PASSWORD, value: canary-4f9a1c}]
        envFrom: [{secretRef: {name: password}}, {configMapRef: {name: settings}}]
        volumeMounts: [{name: password, mountPath: /password}]
        readinessProbe: {httpGet: {port: 80, httpHeaders: [{name: Authorization, value: canary-4f9a1c}]}}
"#;

/// Returns the canary, the secret part of each token, and a piece of every key file of the hosts.
pub fn secrets(hosts: &[&TestCluster], [join_token, jwt]: &[&str; 2]) -> Vec<String> {
    let mut secrets = vec![CANARY.to_owned(), STANDARD.encode(CANARY)];
    secrets.push(join_token.split('.').nth(1).unwrap().to_owned());
    secrets.push(jwt.rsplit('.').next().unwrap().to_owned());
    for host in hosts {
        let n_before = secrets.len();
        add_keys(&host.data_dir(), &mut secrets);
        assert!(secrets.len() > n_before, "{} has no key file", host.node());
    }
    secrets
}

fn add_keys(dir: &Path, secrets: &mut Vec<String>) {
    // Files of the running host may vanish.
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()) {
        if path.is_dir() {
            add_keys(&path, secrets);
        } else if path.extension().is_some_and(|it| it == "key") {
            let key = std::fs::read(&path).unwrap();
            let first_line = str::from_utf8(&key).ok().and_then(|it| it.lines().nth(1));
            secrets
                .extend(first_line.map(str::to_owned).into_iter().chain([STANDARD.encode(&key)]));
        }
    }
}

/// Creates a bundle, checks it for secrets, and returns its files by path.
fn create(host: &TestCluster, secrets: &[String]) -> Result<BTreeMap<String, String>, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bundle.tar.gz");
    let result = host.kactor(&["support-bundle", path.to_str().unwrap()]);
    if !result.is_ok() {
        return Err(result.combined());
    }
    let file = std::fs::File::open(&path).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let again = host.kactor(&["support-bundle", path.to_str().unwrap()]);
    assert!(!again.is_ok() && again.stderr.contains("exists"), "{}", again.combined());
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(GzDecoder::new(file)).entries().unwrap() {
        let entry = entry.unwrap();
        let name =
            entry.path().unwrap().strip_prefix("kactor-support").unwrap().display().to_string();
        let text = std::io::read_to_string(entry).unwrap();
        for secret in secrets {
            assert!(!text.contains(secret), "{name} contains {secret}");
        }
        files.insert(name, text);
    }
    Ok(files)
}

/// Waits for a bundle in which each of these files contains its text. A stalled host can miss any one request.
#[track_caller]
fn wait_for_bundle(host: &TestCluster, secrets: &[String], expected: &[(&str, &str)]) {
    wait_until("the bundle has the expected files", || {
        let files = create(host, secrets)?;
        match expected
            .iter()
            .find(|(name, text)| !files.get(*name).is_some_and(|it| it.contains(text)))
        {
            None => Ok(()),
            Some(missing) => Err(format!("{missing:?} is missing; {}", files["errors.txt"])),
        }
    });
}

pub fn check_complete(host: &TestCluster, secrets: &[String]) {
    let expected = [
        ("objects/deployments.json", "web:1"),
        ("objects/pods.json", "\"nodeName\": \"host-d\""),
        ("objects/events.json", "ScalingReplicaSet"),
        ("hosts/host-a/log.json", "\"message\""),
        ("hosts/host-b/log.json", "\"message\""),
        ("hosts/host-b/status.json", "\"node\":\"host-b\""),
        ("hosts/host-c/metrics.txt", "kactor_build_info{host=\"host-c\""),
        ("hosts/host-c/store.json", "journal"),
        ("hosts/host-d/log.json", "\"lines\""),
        ("hosts/host-d/actors.json", "pod/default/web-"),
        ("hosts/host-d/kubelet-metrics.txt", "kubelet_running_pods 1"),
    ];
    wait_for_bundle(host, secrets, &expected);
}

/// Expects that host-b and host-c are down.
pub fn check_without_quorum(host: &TestCluster, secrets: &[String]) {
    let expected = [
        ("objects/pods.json", "web:1"),
        ("hosts/host-a/metrics.txt", "kactor_raft_has_quorum 0"),
        ("hosts/host-d/links.json", "host-b"),
        ("errors.txt", "hosts/host-b"),
    ];
    wait_for_bundle(host, secrets, &expected);
}
