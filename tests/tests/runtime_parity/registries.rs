//! A node's registry settings against Debian's docker-registry: mirrors, TLS, and each source of credentials.
//!
//! The names under `.invalid` are never resolved, because the default endpoint is disabled.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::{Kubectl, kubectl_binaries};
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox, process, skip, wait_until};
use serde_json::{Value, json};

use super::node::pod_from;
use super::pulls::{REGISTRY, push_image, start_registry};
use crate::kubelet::client::parse_metrics;

pub(super) const PASSWORD: &str = "s3cret";
pub(super) const HTPASSWD: &str =
    "node:$2b$04$E2uY/3M2UI1odRf3tJbjH.k.j3O8elKQYhJVOmp7sGqHS3VHf6UTq\n";

/// Creates `NAME.crt` and `NAME.key` as the registry's manual does. The certificate has `CA:TRUE`.
fn self_signed(dir: &Path, name: &str) {
    let script = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.crt \
         -subj /CN={name} -addext subjectAltName=IP:127.0.0.1"
    );
    let result = process::run(Command::new("sh").args(["-c", &script]).current_dir(dir), "");
    assert!(result.is_ok(), "{}", result.combined());
}

/// Creates `NAME.crt` and `NAME.key` without extensions. The certificate is X.509 v1, for which OpenSSL 3.2 and later
/// need a flag.
fn version_1(dir: &Path, name: &str) {
    let script = format!(
        "openssl req -new -newkey rsa:2048 -nodes -keyout {name}.key -out r -subj /CN={name}
         openssl req -x509 -x509v1 -in r -key {name}.key -out {name}.crt -config /dev/null ||
             openssl x509 -req -in r -signkey {name}.key -out {name}.crt
         openssl x509 -in {name}.crt -noout -text | grep 'Version: 1'"
    );
    let result = process::run(Command::new("sh").args(["-ec", &script]).current_dir(dir), "");
    assert!(result.is_ok(), "{}", result.combined());
}

/// Writes the node's registry and credential files, and returns the flags that name them. The ports are those of the
/// registries with plain HTTP, basic auth, mutual TLS and a system-trusted certificate, followed by a closed port.
fn configure_node(dir: &Path, [plain, basic, mutual, trusted, closed]: [u16; 5]) -> Vec<String> {
    let registries = format!(
        r#"
mirrors:
  mirrored.invalid:
    endpoint: ["http://127.0.0.1:{closed}", "http://127.0.0.1:{plain}"]
    rewrite: {{"^team/(.*)": "$1"}}
  mutual.invalid:
    endpoint: ["https://127.0.0.1:{mutual}"]
  trusted.invalid:
    endpoint: ["https://127.0.0.1:{trusted}"]
  unverified.invalid:
    endpoint: ["https://localhost:{trusted}"]
  wrong-name.invalid:
    endpoint: ["https://localhost:{mutual}"]
  no-password.invalid:
    endpoint: ["http://127.0.0.1:{basic}"]
configs:
  "127.0.0.1:{mutual}":
    auth: {{username: node, password: {PASSWORD}}}
    tls: {{ca_file: mutual.crt, cert_file: client.crt, key_file: client.key}}
  "localhost:{trusted}":
    tls: {{insecure_skip_verify: true}}
"#
    );
    let auth = STANDARD.encode(format!("node:{PASSWORD}"));
    let docker_config = json!({ "auths": { format!("127.0.0.1:{basic}"): { "auth": auth } } });
    let response = json!({
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "kind": "CredentialProviderResponse",
        "cacheKeyType": "Registry",
        "auth": { format!("localhost:{basic}"): { "username": "node", "password": PASSWORD } },
    });
    let providers = json!({
        "apiVersion": "kubelet.config.k8s.io/v1",
        "kind": "CredentialProviderConfig",
        "providers": [{
            "name": "plugin",
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "matchImages": [format!("localhost:{basic}")],
            "defaultCacheDuration": "1h",
        }],
    });
    std::fs::create_dir_all(dir.join("drivers")).unwrap();
    for (name, content) in [
        ("registries.yaml", registries),
        ("drivers/config.json", format!("\u{feff}{docker_config}")),
        ("providers.json", providers.to_string()),
        ("plugin", format!("#!/bin/sh\necho '{response}'\n")),
    ] {
        std::fs::write(dir.join(name), content).unwrap();
    }
    std::fs::set_permissions(dir.join("plugin"), PermissionsExt::from_mode(0o755)).unwrap();
    let dir = dir.display();
    vec![
        format!("--registries={dir}/registries.yaml"),
        "--disable-default-registry-endpoint".to_owned(),
        format!("--image-credential-provider-config={dir}/providers.json"),
        format!("--image-credential-provider-bin-dir={dir}"),
    ]
}

#[test]
fn pulls_through_mirrors_with_tls_settings_and_node_credentials() {
    let has_prerequisites =
        nix::unistd::geteuid().is_root() && busybox::is_available() && Path::new(REGISTRY).exists();
    let Some(binary) = kubectl_binaries().pop().filter(|_| has_prerequisites) else {
        return skip("needs root, kubectl and the packages busybox-static and docker-registry");
    };
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Embedded);
    let dir = cluster.dir().to_owned();
    ["mutual", "trusted", "client"].into_iter().for_each(|it| self_signed(&dir, it));
    std::fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    let auth = json!({ "htpasswd": { "realm": "test", "path": dir.join("htpasswd") } });
    let tls = |name: &str| json!({ "certificate": dir.join(format!("{name}.crt")), "key": dir.join(format!("{name}.key")) });
    let mut mutual_tls = tls("mutual");
    mutual_tls["clientcas"] = json!([dir.join("client.crt")]);
    let reserved = [(); 5].map(|()| ReservedPort::reserve());
    let ports @ [plain, basic, mutual, trusted, _] = reserved.each_ref().map(|it| it.number);
    // The registries share one storage directory.
    let _registries = [
        start_registry(&dir, plain, None, None),
        start_registry(&dir, basic, Some(&auth), None),
        start_registry(&dir, mutual, Some(&auth), Some(&mutual_tls)),
        start_registry(&dir, trusted, None, Some(&tls("trusted"))),
    ];
    push_image(plain);
    let flags = configure_node(&dir, ports);
    cluster.set_env("SSL_CERT_FILE", dir.join("trusted.crt").to_str().unwrap());
    cluster.spawn_with(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.wait_ready();
    let kubectl = Kubectl::new(binary, &cluster, &cluster.kubeconfig(), "default");
    kubectl.wait_for(&["get", "serviceaccount", "default"], |_| true);

    let running = "\"running\":";
    let cases = [
        ("mirrored.invalid/team/app".to_owned(), running),
        ("mutual.invalid/app".to_owned(), running),
        (format!("127.0.0.1:{mutual}/app"), running),
        ("trusted.invalid/app".to_owned(), running),
        ("unverified.invalid/app".to_owned(), running),
        (format!("127.0.0.1:{basic}/app"), running),
        (format!("localhost:{basic}/app"), running),
        ("wrong-name.invalid/app".to_owned(), "certificate is not trusted"),
        // The credentials in config.json apply to that registry's own images, not when it serves as a mirror.
        ("no-password.invalid/app".to_owned(), "pull access denied"),
        ("mirrored.invalid/team/absent".to_owned(), "tried before: mirror http://127.0.0.1"),
    ];
    let pods = cases.iter().enumerate().map(|(n, (image, _))| {
        let limits = json!({ "limits": { "cpu": if n == 0 { "50m" } else { "1" } }, "requests": { "cpu": "1m" } });
        let fields = json!({ "image": image, "imagePullPolicy": "Always", "resources": limits });
        let script = if n == 0 { "while :; do :; done" } else { "exec sleep 1d" };
        pod_from(&format!("pod-{n}"), script, fields)
    });
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": pods.collect::<Vec<_>>() });
    kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], &list.to_string());
    let mut pending: Vec<_> = cases.iter().enumerate().collect();
    wait_until("every pod runs or reports its failure", || {
        let list = kubectl.json(&["get", "pods"]);
        let state =
            |n: usize| -> &Value { &list["items"][n]["status"]["containerStatuses"][0]["state"] };
        pending.retain(|(n, (_, expected))| !state(*n).to_string().contains(expected));
        pending.first().map_or(Ok(()), |(n, case)| Err(format!("{case:?}: {}", state(*n))))
    });
    assert!(!cluster.output().contains(PASSWORD));

    let path = format!("/api/v1/nodes/{NODE}/proxy/metrics/cadvisor");
    wait_until("the first pod's throttling is reported", || {
        let page = parse_metrics(&kubectl.ok(&["get", "--raw", &path]));
        let value = |name| page.samples(name, &[("pod", "pod-0")]).first().map(|it| it.value);
        match (value("container_cpu_cfs_throttled_periods_total"), value("container_memory_cache"))
        {
            (Some(periods), Some(_)) if periods > 0.0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn pulls_with_x509_v1_certificates_on_both_sides() {
    let has_prerequisites =
        nix::unistd::geteuid().is_root() && busybox::is_available() && Path::new(REGISTRY).exists();
    let Some(binary) = kubectl_binaries().pop().filter(|_| has_prerequisites) else {
        return skip("needs root, kubectl and the packages busybox-static and docker-registry");
    };
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Embedded);
    let dir = cluster.dir().to_owned();
    ["server", "client"].into_iter().for_each(|it| version_1(&dir, it));
    let tls = json!({
        "certificate": dir.join("server.crt"), "key": dir.join("server.key"), "clientcas": [dir.join("client.crt")],
    });
    let reserved = [(); 2].map(|()| ReservedPort::reserve());
    let [plain, port] = reserved.each_ref().map(|it| it.number);
    let _registries =
        [start_registry(&dir, plain, None, None), start_registry(&dir, port, None, Some(&tls))];
    push_image(plain);
    let tls = json!({ "insecure_skip_verify": true, "cert_file": "client.crt", "key_file": "client.key" });
    let file = dir.join("registries.yaml");
    std::fs::write(
        &file,
        json!({ "configs": { format!("127.0.0.1:{port}"): { "tls": tls } } }).to_string(),
    )
    .unwrap();
    cluster.spawn_with(&["--registries", file.to_str().unwrap()]);
    cluster.wait_ready();
    let kubectl = Kubectl::new(binary, &cluster, &cluster.kubeconfig(), "default");
    kubectl.wait_for(&["get", "serviceaccount", "default"], |_| true);
    let fields = json!({ "image": format!("127.0.0.1:{port}/app"), "imagePullPolicy": "Always" });
    kubectl.ok_with_stdin(
        &["create", "--validate=false", "-f", "-"],
        &pod_from("app", "true", fields).to_string(),
    );
    kubectl.wait_for(&["get", "pod", "app", "-o", "jsonpath={.status}"], |it| {
        it.contains("Succeeded")
    });
}

#[test]
fn invalid_registries_file_stops_the_start_and_changes_nothing() {
    let cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let path = cluster.dir().join("registries.yaml");
    std::fs::write(&path, "mirrors:\r\n  docker.io:\r\n    endpoints: [a.invalid]\r\n").unwrap();
    let result = process::run(cluster.up_command().arg("--registries").arg(&path), "");
    let expected = [path.to_str().unwrap(), "line 3", "endpoints"];
    assert!(
        !result.is_ok() && expected.iter().all(|it| result.stderr.contains(it)),
        "{}",
        result.combined()
    );
    assert!(!cluster.data_dir().exists());
}
