//! The Gateway API and shared load balancer addresses in a running cluster, with curl and Python's gRPC as clients.
//!
//! Everything runs in a network namespace that has only a loopback interface.

use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::process::{self, BackgroundProcess};
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster, skip, wait_until};
use nix::sched::{CloneFlags, unshare};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;

/// Debian's interpreter, which sees the package python3-grpcio.
const PYTHON: &str = "/usr/bin/python3";
/// A script with the backend servers (`serve`) and the gRPC client (`call`).
const HELPER_SCRIPT: &str = include_str!("gateway_api/peers.py");
/// Loopback addresses are not allowed as endpoints.
const BACKEND_ADDRESS: &str = "198.51.100.78";
const GROUP: &str = "gateway.networking.k8s.io";
const KINDS: [(&str, &str); 10] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("HTTPRoute", "httproutes"),
    ("GRPCRoute", "grpcroutes"),
    ("TLSRoute", "tlsroutes"),
    ("TCPRoute", "tcproutes"),
    ("UDPRoute", "udproutes"),
    ("ListenerSet", "listenersets"),
    ("ReferenceGrant", "referencegrants"),
    ("BackendTLSPolicy", "backendtlspolicies"),
];

#[test]
fn gateways_serve_http_grpc_and_tls() {
    let imported = Command::new(PYTHON).args(["-c", "import grpc"]).output();
    if !imported.is_ok_and(|it| it.status.success()) {
        return skip("this needs the package python3-grpcio");
    }
    if unshare(CloneFlags::CLONE_NEWNET).is_err() {
        return skip("creating a network namespace needs root");
    }
    for args in ["link set lo up", &format!("address add {BACKEND_ADDRESS}/32 dev lo")] {
        assert!(process::run(Command::new("ip").args(args.split(' ')), "").is_ok(), "ip {args}");
    }
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let dir = cluster.dir();
    create_certificates(&kubectl, dir).unwrap();
    let mut backends =
        BackgroundProcess::start(&mut python_helper(dir, &["serve", BACKEND_ADDRESS]));
    backends.wait_for("listening");
    install_crds(&kubectl);
    wait_for_crds(&kubectl);
    // A host address is only allowed as a backend if a pod in the namespace has it. No scheduler takes this pod.
    let overrides = r#"--overrides={"spec":{"hostNetwork":true,"schedulerName":"none"}}"#;
    kubectl.ok(&["run", "backends", "--image=backends:v1", overrides]);
    let status = json!({"status": {"podIP": BACKEND_ADDRESS, "podIPs": [{"ip": BACKEND_ADDRESS}]}});
    let status = status.to_string();
    kubectl.ok(&[
        "patch",
        "pod",
        "backends",
        "--subresource=status",
        "--type=merge",
        "-p",
        &status,
    ]);
    kubectl.apply(include_str!("gateway_api/objects.yaml"));

    check_http(dir, &mut backends);
    check_grpc(dir);
    check_ports(&kubectl, dir);
    check_tls(&kubectl, dir);
    check_status_and_events(&kubectl);
    check_load_balancers(&kubectl);
}

fn check_http(dir: &Path, backends: &mut BackgroundProcess) {
    wait_for_curl(dir, "http://web.test/", "200 plain /");
    wait_for_curl(dir, "http://web.test/old/page", "200 plain /new/page x-team=shop");
    wait_for_curl(dir, "http://web.test/moved", "301 https://web.test/moved");
    wait_for_curl(dir, "http://web.test/hang", "504");
    wait_for_curl(dir, "http://web.test/admin", "500");
    wait_for_curl(
        dir,
        "-H origin:https://app.test http://web.test/cors",
        "200 https://app.test plain",
    );
    wait_for_curl(dir, "http://web.test/mirrored", "200 plain /mirrored");
    backends.wait_for("mirror /mirrored");
    wait_for_curl(dir, "http://here.test/", "200 plain");
    wait_for_curl(dir, "http://elsewhere.test/", "404");
}

fn check_grpc(dir: &Path) {
    let expected = "cleartext: pong, 3 streamed, NOT_FOUND, UNIMPLEMENTED, UNAVAILABLE\n\
                    tls: pong, 3 streamed, NOT_FOUND, UNIMPLEMENTED, UNAVAILABLE\n";
    wait_until("gRPC calls are routed", || {
        let result = process::run(&mut python_helper(dir, &["call"]), "");
        if result.stdout == expected { Ok(()) } else { Err(result.combined()) }
    });
}

fn check_ports(kubectl: &Kubectl, dir: &Path) {
    kubectl.apply(include_str!("gateway_api/ports.yaml"));
    let reasons = "jsonpath={.status.listeners[*].conditions[0].reason}";
    kubectl.wait_for(&["get", "gateway/ports", "-o", reasons], |it| {
        it == "PortUnavailable PortUnavailable"
    });
    let setting = "--from-literal=gateway-ports=9000-9001=test";
    kubectl.with_namespace("kube-system").ok(&["create", "configmap", "ingress-settings", setting]);
    wait_for_curl(dir, "http://any.test:9000/tcp", "200 plain /tcp");
    wait_for_curl(dir, "https://web.test:9001/more", "200 plain /more");
    wait_for_curl(dir, "https://web.test:9001/", "404");
    let backend = UdpSocket::bind((BACKEND_ADDRESS, 5353)).expect("the port is free");
    let client = UdpSocket::bind("127.0.0.1:0").expect("loopback is up");
    wait_until("a datagram is relayed in both directions", || {
        let exchange = || -> std::io::Result<()> {
            let mut buffer = [0; 4];
            for socket in [&backend, &client] {
                socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            }
            client.send_to(b"ping", "127.0.0.1:9000")?;
            backend.send_to(b"pong", backend.recv_from(&mut buffer)?.1)?;
            client.recv(&mut buffer)?;
            assert_eq!(&buffer, b"pong");
            Ok(())
        };
        exchange().map_err(|it| it.to_string())
    });
}

fn check_tls(kubectl: &Kubectl, dir: &Path) {
    let client = "--cert client.crt --key client.key";
    wait_for_curl(dir, &format!("{client} https://guarded.test/"), "200 plain");
    wait_for_curl(dir, &format!("{client} https://guarded.test/hang"), "504");
    wait_for_curl(dir, "https://guarded.test/", "000");
    wait_for_curl(dir, "--cert stranger.crt --key stranger.key https://guarded.test/", "000");
    wait_for_curl(dir, "https://web.test/", "200 plain");
    // A TLS handshake for a hostname without client authentication must not give access to a hostname that requires it.
    wait_for_curl(dir, "-H host:guarded.test https://web.test/", "421");

    // Only the backend's own certificate is valid for this name.
    wait_for_curl(dir, "https://backend.test/", "200 tls /");
    wait_for_curl(dir, "http://web.test/encrypted", "200 tls /encrypted");
    let patch = r#"{"spec":{"validation":{"hostname":"other.test"}}}"#;
    kubectl.ok(&["patch", "backendtlspolicy", "backends", "--type=merge", "-p", patch]);
    wait_for_curl(dir, "http://web.test/encrypted", "502");
    kubectl.ok(&["delete", "configmap", "ca"]);
    wait_for_curl(dir, "http://web.test/encrypted", "500");
}

fn check_status_and_events(kubectl: &Kubectl) {
    let (route, policy) =
        (".parents[0].conditions[*].reason", ".ancestors[0].conditions[*].reason");
    for (object, path, expected) in [
        ("gateway/open", ".conditions[*].reason", "Accepted Programmed"),
        ("gateway/open", ".listeners[*].attachedRoutes", "2 2 1"),
        ("gateway/here", ".conditions[*].reason", "Accepted Programmed"),
        ("gateway/here", ".addresses[*].value", "127.0.0.1"),
        ("gateway/elsewhere", ".conditions[*].reason", "Accepted AddressNotUsable"),
        ("httproute/web", route, "Accepted ResolvedRefs UnsupportedValue"),
        ("grpcroute/echo", route, "Accepted BackendNotFound"),
        ("gatewayclass/kactor", ".supportedFeatures[0].name", "BackendTLSPolicy"),
        ("gateway/ports", ".attachedListenerSets", "1"),
        ("listenerset/more", ".conditions[*].reason", "Accepted Programmed"),
        ("tcproute/tcp", route, "Accepted ResolvedRefs"),
        ("udproute/udp", route, "Accepted ResolvedRefs"),
        ("tlsroute/backend", route, "Accepted ResolvedRefs"),
        ("backendtlspolicy/backends", policy, "NoValidCACertificate InvalidCACertificateRef"),
    ] {
        let output = format!("jsonpath={{.status{path}}}");
        kubectl.wait_for(&["get", object, "-o", &output], |it| it == expected);
    }
    kubectl.wait_for(&["get", "events", "--field-selector=type=Warning"], |it| {
        it.contains("\"ExtensionRef\" is not supported")
            && it.contains("spec.infrastructure.labels")
    });
}

fn check_load_balancers(kubectl: &Kubectl) {
    kubectl.ok(&["create", "service", "loadbalancer", "rival", "--tcp=443"]);
    let selector = "--field-selector=involvedObject.name=rival,reason=IngressPortTaken";
    kubectl.wait_for(&["get", "events", selector], |it| it.contains("uses port 443"));

    let pool = "kactor.dev/load-balancer-pool=192.0.2.69-192.0.2.79";
    kubectl.ok(&["annotate", "namespace", "kube-system", "--overwrite", pool]);
    let addresses = "jsonpath={..ingress[*].ip}";
    kubectl.wait_for(&["get", "service", "rival", "-o", addresses], |it| it == "192.0.2.69");
    kubectl.apply(include_str!("gateway_api/shared_address.yaml"));
    kubectl.wait_for(&["get", "services", "names-tcp", "names-udp", "-o", addresses], |it| {
        it == "192.0.2.70 192.0.2.70"
    });
}

/// Runs curl until the status code, `Location`, allowed origin and body start with `expected`. The code is 000 if the
/// connection fails.
#[track_caller]
fn wait_for_curl(dir: &Path, args: &str, expected: &str) {
    wait_until(&format!("curl {args} to return {expected}"), || {
        let mut curl = Command::new("curl");
        curl.current_dir(dir).args(["-sS", "--noproxy", "*", "--cacert", "ca.crt"]);
        curl.args(["--connect-to", "::127.0.0.1:", "--max-time", "60", "-w"]);
        curl.arg("|%{http_code} %header{location} %header{access-control-allow-origin}");
        let result = process::run(curl.args(args.split(' ')), "");
        let (body, head) = result.stdout.rsplit_once('|').unwrap_or_default();
        let words: Vec<&str> = head.split_whitespace().chain([body]).collect();
        if words.join(" ").starts_with(expected) { Ok(()) } else { Err(result.combined()) }
    });
}

fn python_helper(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(PYTHON);
    command.current_dir(dir).args(["-u", "-c", HELPER_SCRIPT]).args(args);
    command
}

/// Writes `NAME.crt` and `NAME.key` files, and creates the Secret `guarded` and the ConfigMap `ca`.
fn create_certificates(kubectl: &Kubectl, dir: &Path) -> anyhow::Result<()> {
    let generate = |name: &str, hosts: &[&str]| {
        let hosts: Vec<String> = hosts.iter().map(|it| (*it).to_owned()).collect();
        let (mut params, key) = (CertificateParams::new(hosts)?, KeyPair::generate()?);
        params.distinguished_name.push(DnType::CommonName, name);
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem())?;
        anyhow::Ok((params, key, dir.join(format!("{name}.crt"))))
    };
    let (params, key, path) = generate("stranger", &[])?;
    std::fs::write(path, params.self_signed(&key)?.pem())?;
    let (mut params, key, path) = generate("ca", &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(path, params.self_signed(&key)?.pem())?;
    let issuer = Issuer::new(params, key);
    for (name, hosts) in [
        ("gateway", &["web.test", "grpc.test", "guarded.test"][..]),
        ("backend", &["backend.test"]),
        ("client", &[]),
    ] {
        let (params, key, path) = generate(name, hosts)?;
        std::fs::write(path, params.signed_by(&key, &issuer)?.pem())?;
    }
    let flag = |flag: &str, file: &str| format!("--{flag}={}", dir.join(file).display());
    let (certificate, key) = (flag("cert", "gateway.crt"), flag("key", "gateway.key"));
    kubectl.ok(&["create", "secret", "tls", "guarded", &certificate, &key]);
    kubectl.ok(&["create", "configmap", "ca", &flag("from-file", "ca.crt")]);
    Ok(())
}

/// Installs the real CRDs from the directory in `GATEWAY_API_CRDS`, or else CRDs without schemas, as in CI.
fn install_crds(kubectl: &Kubectl) {
    let Ok(directory) = std::env::var("GATEWAY_API_CRDS") else {
        eprintln!("GATEWAY_API_CRDS is not set; using CRDs without schemas");
        kubectl.apply(&crds());
        return;
    };
    let files = KINDS.map(|(_, plural)| format!("--filename={directory}/{GROUP}_{plural}.yaml"));
    let args: Vec<&str> = ["create"].into_iter().chain(files.iter().map(String::as_str)).collect();
    kubectl.ok(&args);
}

/// Returns CRDs without schemas, so kactor cannot rely on the defaults of the real ones.
pub(crate) fn crds() -> String {
    let crd = |(kind, plural): (&str, &str)| {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {
                "name": format!("{plural}.{GROUP}"),
                "annotations": {"api-approved.kubernetes.io": "unapproved, for tests"},
            },
            "spec": {
                "group": GROUP, "names": {"kind": kind, "plural": plural},
                "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
                "versions": [{
                    "name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}},
                }],
            },
        })
    };
    json!({"apiVersion": "v1", "kind": "List", "items": KINDS.map(crd)}).to_string()
}

pub(crate) fn wait_for_crds(kubectl: &Kubectl) {
    kubectl.wait_for(&["api-resources", "--api-group", GROUP, "-o", "name"], |it| {
        it.lines().count() == KINDS.len()
    });
}
