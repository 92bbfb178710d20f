//! Certificates from Pebble, the test CA of Let's Encrypt, which validates the challenges at the hosts' real ports.

use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::process::{self, BackgroundProcess};
use kactor_tests::harness::{Kubectl, TestHosts, kubectl, skip, wait_until};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

/// The address of the test's own network namespace.
const CA_ADDRESS: &str = "10.203.0.254";
const CA_NAME: &str = "ca.test";
const EAB_KEY: &str = "a2FjdG9yJ3MgdGVzdCBrZXkgZm9yIFBlYmJsZSA_Pz4-fn4";
const WORKER: usize = 3;
const NAMES: [&str; 3] = ["a.example.com", "b.example.com", "c.example.com"];
const INGRESS: &str = r#"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    kubernetes.io/tls-acme: "true"
    nginx.ingress.kubernetes.io/force-ssl-redirect: "true"
    nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24
spec:
  ingressClassName: kactor
  tls: [{secretName: web}]
  rules:
  - host: a.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  - host: b.example.com
  - host: c.example.com
"#;
const FAILING_INGRESS: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: foreign, annotations: {cert-manager.io/certificate-name: foreign}}
type: kubernetes.io/tls
stringData: {tls.crt: "", tls.key: ""}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: failing, annotations: {kactor.dev/acme: "true"}}
spec:
  ingressClassName: kactor
  tls:
  - {secretName: nowhere, hosts: [nowhere.example.com]}
  - {secretName: foreign, hosts: [foreign.example.com]}
  - {secretName: stolen, hosts: [a.example.com]}
  rules: [{host: nowhere.example.com}, {host: foreign.example.com}]
"#;

fn run(command: &mut Command, input: &str) -> Result<String, String> {
    let output = process::run(command, input);
    if output.is_ok() { Ok(output.stdout) } else { Err(output.combined()) }
}

fn curl(args: &[&str]) -> Result<String, String> {
    run(Command::new("curl").args(["-q", "-fsS", "--noproxy", "*", "-m", "10"]).args(args), "")
}

struct Pebble {
    server: BackgroundProcess,
    _dns: BackgroundProcess,
    /// The certificate of Pebble's own HTTPS ports.
    certificate: String,
}

impl Pebble {
    /// Certificates are valid for 15 s, and each order is validated again.
    fn start(dir: &Path, eab_key: Option<&str>) -> Self {
        let generated =
            rcgen::generate_simple_self_signed([CA_ADDRESS, CA_NAME].map(str::to_owned))
                .expect("a valid name");
        let write = |name: &str, text: String| {
            std::fs::write(dir.join(name), text).expect("a writable directory");
            dir.join(name).display().to_string()
        };
        let certificate = write("pebble.crt", generated.cert.pem());
        let config = json!({"pebble": {
            "listenAddress": format!("{CA_ADDRESS}:14000"),
            "managementListenAddress": format!("{CA_ADDRESS}:15000"),
            "certificate": certificate,
            "privateKey": write("pebble.key", generated.signing_key.serialize_pem()),
            "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 15,
            "externalAccountBindingRequired": eab_key.is_some(),
            "externalAccountMACKeys": eab_key.map(|it| json!({"customer": it})),
        }});
        let mut dns = Command::new("pebble-challtestsrv");
        dns.args(["-dns01", "127.0.0.1:8053", "-management", "127.0.0.1:8055"]);
        dns.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv4=", "-defaultIPv6="]);
        let mut server = Command::new("pebble");
        server.arg("-config").arg(write("pebble.json", config.to_string()));
        server.args(["-dnsserver", "127.0.0.1:8053"]);
        server.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        Self {
            _dns: BackgroundProcess::start(&mut dns),
            server: BackgroundProcess::start(&mut server),
            certificate,
        }
    }

    /// Returns a file with the root of the issued certificates.
    fn save_root(&self, dir: &Path) -> PathBuf {
        let url = format!("https://{CA_ADDRESS}:15000/roots/0");
        let root = wait_until("Pebble is up", || curl(&["--cacert", &self.certificate, &url]));
        std::fs::write(dir.join("root.crt"), root).expect("a writable directory");
        dir.join("root.crt")
    }
}

fn add_dns_record(name: &str, host: &TestHost) {
    let record = json!({"host": name, "addresses": [host.address().to_string()]}).to_string();
    wait_until("the DNS server is up", || curl(&["-d", &record, "http://127.0.0.1:8055/add-a"]));
}

/// While the leader cannot check the challenges, it does not let the CA validate them.
fn block_self_check(hosts: &TestHosts, is_blocked: bool) {
    let rules = match is_blocked {
        true => {
            "table inet acme_test { chain output { type filter hook output priority 0; tcp dport 80 drop; }\n}\n"
        }
        false => "delete table inet acme_test\n",
    };
    for host in &hosts.all()[..WORKER] {
        host.in_netns(|| run(Command::new("nft").args(["-f", "-"]), rules)).expect("valid rules");
    }
}

fn pending_order(kubectl: &Kubectl) -> Result<Value, String> {
    let template = r#"go-template={{index .data "state.json" | base64decode}}"#;
    let output = kubectl.run(&["get", "secret", "kactor-acme", "-o", template]);
    let state: Value = serde_json::from_str(&output.stdout).map_err(|_| output.combined())?;
    state["orders"].get("//secrets/default/web").cloned().ok_or_else(|| state["pause"].to_string())
}

/// Returns the host's certificate for the name, if it is valid now.
fn served_certificate(host: &TestHost, name: &str, root: &Path) -> Result<String, String> {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", &format!("{}:443", host.address()), "-servername", name]);
    command.args(["-verify_hostname", name, "-verify_return_error", "-CAfile"]).arg(root);
    let output = run(&mut command, "")?;
    output.split("CERTIFICATE-----").nth(1).map(str::to_owned).ok_or(output)
}

#[test]
fn certificate_is_issued_across_a_change_of_leader_and_renewed() {
    let has_pebble = Command::new("pebble").arg("-h").output().is_ok();
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), has_pebble) else {
        return skip("this needs kubectl and pebble");
    };
    let Some(mut hosts) = TestHosts::new(4) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::start(dir.path(), None);
    let (directory, ca) = (format!("https://{CA_ADDRESS}:14000/dir"), pebble.certificate.clone());
    let flags = [
        "--acme-email",
        "admin@example.com",
        "--acme-directory",
        directory.as_str(),
        "--acme-ca",
        ca.as_str(),
    ];
    for index in 0..WORKER {
        let join_args = if index == 0 { Vec::new() } else { hosts.join_args("any") };
        let args: Vec<&str> = join_args.iter().map(String::as_str).chain(flags).collect();
        hosts.host(index).spawn_with(&args);
        hosts.host(index).wait_ready();
    }
    hosts.wait_voters(3);
    hosts.join(WORKER, "worker");
    let root = pebble.save_root(dir.path());

    let client = Kubectl::for_host(binary.clone(), &hosts.all()[0], "default");
    client.wait_for(&["get", "ingressclasses", "-o", "name"], |it| it.contains("/kactor"));
    client.wait_for(&["get", "nodes", "-o", "name"], |it| it.contains("host-4"));
    client.ok(&["label", "node", "host-4", "node-role.kubernetes.io/ingress="]);
    block_self_check(&hosts, true);
    client.apply(INGRESS);
    let system = client.with_namespace("kube-system");
    let order = wait_until("the order is stored with its challenges", || {
        let order = pending_order(&system)?;
        let has_answer = order["challenges"]["answers"][NAMES[0]].is_string();
        if has_answer { Ok(order) } else { Err(order.to_string()) }
    });
    let answer = order["challenges"]["answers"][NAMES[0]].as_str().unwrap();
    let token = answer.split('.').next().unwrap();
    for host in hosts.all() {
        let url = format!("http://{}/.well-known/acme-challenge/{token}", host.address());
        wait_until("each host answers, despite the redirect and the allowlist", || {
            let body = curl(&["-H", "Host: a.example.com", &url])?;
            if body == answer { Ok(()) } else { Err(body) }
        });
        assert_ne!(curl(&["-H", "Host: b.example.com", &url]).as_deref(), Ok(answer));
    }

    let old_leader = hosts.leader();
    hosts.host(old_leader).kill();
    let survivors: Vec<usize> = hosts.running().collect();
    for (name, index) in NAMES.iter().zip(&survivors) {
        add_dns_record(name, &hosts.all()[*index]);
    }
    block_self_check(&hosts, false);
    let issued = pebble.server.wait_for("Issued certificate");
    let order_id = order["url"].as_str().unwrap().rsplit('/').next().unwrap();
    assert!(issued.contains(order_id), "the new leader must finish the order {order_id}: {issued}");
    let worker = &hosts.all()[WORKER];
    let first =
        wait_until("the certificate is served", || served_certificate(worker, NAMES[0], &root));
    hosts.host(old_leader).spawn_with(&flags);
    hosts.host(old_leader).wait_ready();

    let client = Kubectl::for_host(binary, &hosts.all()[survivors[0]], "default");
    client.ok(&["create", "namespace", "other"]);
    let other = client.with_namespace("other");
    other.apply(FAILING_INGRESS);
    wait_until("`why` has the CA's explanation", || {
        let output =
            hosts.all()[survivors[0]].kactor(&["why", "ingress/failing", "-n", "other"]).combined();
        if output.contains("resolve") && output.contains("nowhere.example.com") {
            Ok(())
        } else {
            Err(output)
        }
    });
    other.wait_for(&["get", "events"], |it| {
        it.contains("belongs to cert-manager") && it.contains("no certificate for a.example.com")
    });

    for (host, name) in hosts.all().iter().zip(NAMES.iter().cycle()) {
        wait_until("each host serves a renewed certificate", || {
            let served = served_certificate(host, name, &root)?;
            if served == first { Err("it serves the first certificate".to_owned()) } else { Ok(()) }
        });
    }
    assert_eq!(other.ok(&["get", "secrets", "-o", "name"]).trim(), "secret/foreign");
    assert_eq!(
        other.field("secret/foreign", ".metadata.annotations").matches("kactor.dev").count(),
        0
    );
}

/// Gives the CA's name an IPv6 address that drops all packets, for the processes that this thread starts.
fn add_silent_ipv6_address(host: &TestHost, dir: &Path) {
    const SILENT: &str = "2001:db8::2";
    host.ip("addr add 2001:db8::1/64 dev eth0 nodad");
    host.ip(&format!("neigh add {SILENT} lladdr 02:00:00:00:00:02 dev eth0"));
    let (file, text) = (dir.join("hosts"), format!("{SILENT} {CA_NAME}\n{CA_ADDRESS} {CA_NAME}\n"));
    std::fs::write(&file, text).expect("a writable directory");
    unshare(CloneFlags::CLONE_NEWNS).expect("root can create mount namespaces");
    run(Command::new("mount").args(["--make-rslave", "/"]), "")
        .expect("the mounts are this thread's");
    run(Command::new("mount").arg("--bind").arg(file).arg("/etc/hosts"), "")
        .expect("both files exist");
    let resolved = host.in_netns(|| run(Command::new("getent").args(["ahosts", CA_NAME]), ""));
    assert!(
        resolved.as_ref().is_ok_and(|it| it.starts_with(SILENT)),
        "IPv6 must come first: {resolved:?}"
    );
}

#[test]
fn external_account_is_bound_despite_broken_ipv6_and_its_key_is_never_shown() {
    let has_pebble = Command::new("pebble").arg("-h").output().is_ok();
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), has_pebble) else {
        return skip("this needs kubectl and pebble");
    };
    let Some(mut hosts) = TestHosts::new(1) else { return };
    let (host, dir) = (hosts.host(0), tempfile::tempdir().unwrap());
    add_silent_ipv6_address(host, dir.path());
    let pebble = Pebble::start(dir.path(), Some(EAB_KEY));
    let root = pebble.save_root(dir.path());
    NAMES.iter().for_each(|it| add_dns_record(it, host));
    let key_file = dir.path().join("eab.key");
    let start = |host: &mut TestHost, key: &str| {
        std::fs::write(&key_file, format!("{key}\n")).unwrap();
        host.spawn_with(&[
            "--acme-email=admin@example.com",
            &format!("--acme-directory=https://{CA_NAME}:14000/dir"),
            &format!("--acme-ca={}", pebble.certificate),
            "--acme-eab-key-id=customer",
            &format!("--acme-eab-key-file={}", key_file.display()),
        ]);
        host.wait_ready();
    };

    start(host, &EAB_KEY.replacen('a', "b", 1));
    let client = Kubectl::for_host(binary, host, "default");
    client.apply(INGRESS);
    client.wait_for(&["get", "events"], |it| it.contains("check --acme-eab-key-id"));
    host.stop();
    start(host, EAB_KEY);
    wait_until("the certificate is served", || served_certificate(host, NAMES[0], &root));

    let bundle = dir.path().join("bundle.tar.gz");
    let mut texts = vec![host.output(), client.ok(&["get", "--raw", "/flagz"])];
    for args in [
        &["status", "-o", "json"][..],
        &["inspect", "acme"],
        &["queue", "acme"],
        &["support-bundle", bundle.to_str().unwrap()],
    ] {
        let output = host.kactor(args);
        assert!(output.is_ok(), "{}", output.combined());
        texts.push(output.combined());
    }
    texts.push(run(Command::new("tar").arg("-xzOf").arg(&bundle), "").unwrap());
    texts.push(client.ok(&["get", "events,configmaps,leases", "-A", "-o", "json"]));
    texts.push(std::fs::read_to_string(format!("/proc/{}/cmdline", host.pid())).unwrap());
    assert_eq!(texts.iter().find(|it| it.contains(&EAB_KEY[1..])), None);
}
