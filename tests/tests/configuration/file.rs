//! Tests of the configuration file: running a host from it, invalid files, and unusual encodings.

use std::fs;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::process::{self, BackgroundProcess};
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster};
use serde_json::{Value, json};

use super::{as_utf16, assert_fails_with, setting, stdout_of};

#[test]
fn encodings_give_same_settings_and_wrong_file_changes_nothing() {
    let cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let file = cluster.dir().join("config.yaml");
    let path = file.to_str().unwrap();
    let text = "# Größe\nmax-pods: 7\ntls-san:\n  - a.example\n  - 192.0.2.7\n";
    let check = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        stdout_of(process::run(&mut cluster.command(&["config", "--config", path]), ""))
    };
    let expected = check(text.as_bytes());
    let row = expected.lines().find(|it| it.starts_with("tls-san")).unwrap();
    assert_eq!(
        Vec::from_iter(row.split_whitespace()),
        ["tls-san", &format!("{path}:3"), "a.example,192.0.2.7"]
    );
    for bytes in [
        format!("\u{feff}{text}").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        as_utf16(text),
    ] {
        assert_eq!(check(&bytes), expected);
    }

    for (bytes, message) in [
        (
            &b"demo: true\rmax-pod: 7\r"[..],
            "config.yaml:2: unknown key \"max-pod\"; did you mean \"max-pods\"?",
        ),
        (b"\nmax-pods: many", "config.yaml:2: invalid value 'many'"),
        (b"a: 1\nb: Gr\xF6\xDFe", "config.yaml: line 2 is not valid UTF-8"),
        (b"\n\neviction-hard: memory<1", "config.yaml:3)"),
        (b"node-ip: 192.0.2.77", "is not an address of this host"),
        (b"manifests: /nonexistent/manifests", "--manifests /nonexistent/manifests"),
        (b"\"\\e[2J\": 1", "unknown key"),
    ] {
        fs::write(&file, bytes).unwrap();
        let result = process::run(cluster.up_command().args(["--config", path]), "");
        assert_fails_with(&result, message);
        assert!(!result.stderr.contains('\x1b') && !cluster.data_dir().exists(), "{result:?}");
    }
    for (entry, hint) in [
        ("snapshot-schedule: daily", "expected a cron schedule such as"),
        ("snapshot-age-recipient: age1", "as printed by `age-keygen`"),
        (&format!("registries: {path}"), "mirrors, configs"),
        ("scheduler-config: /nonexistent/scheduler.yaml", "No such file"),
        ("load-balancer-pool: 192.0.2", "is neither an IPv4 network"),
        ("node-name: A_B", "lowercase"),
        ("token: abc", "--token"),
        ("api-only: true\nruntime: hollow", "--api-only runs no node"),
    ] {
        fs::write(&file, format!("\n{entry}")).unwrap();
        let result = process::run(&mut cluster.command(&["config", "--config", path]), "");
        assert_fails_with(&result, hint);
        assert_fails_with(&result, &format!("is set in {path}:2"));
    }
    fs::remove_file(&file).unwrap();
    assert_fails_with(&process::run(cluster.up_command().args(["--config", path]), ""), path);
}

#[test]
fn error_in_file_of_a_flag_names_file_line_and_cause() {
    let cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let file = cluster.dir().join("input.yaml");
    let header = |group: &str, kind: &str| format!("apiVersion: {group}.k8s.io/v1\nkind: {kind}\n");
    let webhook = "--authentication-token-webhook-config-file";
    for (flag, text, message) in [
        (
            "--registries",
            "mirrors:\n  a.io:\n    rewrite:\n      a: b\n      '(': c\n".to_owned(),
            "line 5: mirrors[a.io].rewrite[(]: ",
        ),
        (
            "--scheduler-config",
            header("kubescheduler.config", "KubeSchedulerConfiguration")
                + "profiles:\n- plugin: {}",
            "line 4: profiles[0].plugin: unknown field",
        ),
        (
            "--audit-policy",
            header("audit", "Policy") + "rules:\n- level: None\n- level: All",
            "line 5: rules[1].level: ",
        ),
        (
            "--authentication-config",
            header("apiserver.config", "AuthenticationConfiguration") + "jwt: 7",
            "line 3: jwt: Invalid value",
        ),
        (
            "--authorization-config",
            header("apiserver.config", "AuthorizationConfiguration") + "authorizer: []",
            "line 3: authorizer: Forbidden: unknown field",
        ),
        (
            webhook,
            "clusters:\n- cluster:\n    server: x".to_owned(),
            "line 3: clusters[0].cluster.server: Invalid value",
        ),
        (
            "--audit-policy",
            format!("# a\n{}", header("audit", "Policy")),
            "line 2: rules: Required",
        ),
        (webhook, "token: hunter2\na: b: c".to_owned(), "invalid YAML: line 2"),
    ] {
        for bytes in [text.replace('\n', "\r").into_bytes(), as_utf16(&text)] {
            fs::write(&file, bytes).unwrap();
            let log_flag = (flag == "--audit-policy").then_some("--audit-log=-");
            let result = process::run(cluster.up_command().arg(flag).arg(&file).args(log_flag), "");
            assert_fails_with(&result, &format!("input.yaml: {message}"));
            assert!(
                !result.stderr.contains("hunter2") && !cluster.data_dir().exists(),
                "{result:?}"
            );
        }
    }
}

fn wait_for_rejection(kubectl: &Kubectl, name: &str, mut spec: Value, reason: &str) {
    spec["nodeName"] = json!("edge");
    spec["containers"] = json!([{ "name": "c", "image": "app:1" }]);
    let pod =
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
    kubectl.apply(&pod.to_string());
    kubectl.wait_for(&["get", "pod", name, "-o", "jsonpath={.status.reason}"], |it| it == reason);
}

const NODE_SETTINGS: &str = "
node-label: [disk=ssd, topology.kubernetes.io/zone=a, node.kubernetes.io/instance-type=small]
node-taint: dedicated=edge:NoSchedule
node-external-ip: 198.51.100.7
max-pods: 50
system-reserved: [cpu=250m, memory=64Mi, ephemeral-storage=1Mi]
allowed-unsafe-sysctls: [net.ipv4.conf.*]
tls-san: [api.example.com, 203.0.113.9]
cluster-domain: edge.example
";

const TUNNEL: &str = "
apiVersion: v1
kind: Pod
metadata: {name: tunnel}
spec:
  nodeSelector: {disk: ssd}
  tolerations: [{key: dedicated, value: edge}]
  securityContext: {sysctls: [{name: net.ipv4.conf.all.src_valid_mark, value: '1'}]}
  containers: [{name: c, image: 'app:1'}]
";

#[test]
fn host_runs_from_its_file_on_a_free_port() {
    let cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let file = cluster.dir().join("config.yaml");
    let base = format!(
        "runtime: hollow\nlisten: 127.0.0.1:0\nnode-name: edge\ndata-dir: {}\nkubeconfig: {}\n",
        cluster.data_dir().display(),
        cluster.kubeconfig().display()
    );
    fs::write(&file, format!("{base}{NODE_SETTINGS}")).unwrap();
    let command = |args: &[&str]| {
        let mut command = cluster.command(args);
        command.env("KACTOR_CONFIG_FILE", &file);
        command
    };
    // No command has --data-dir: each finds the host through the file.
    let kactor = |args: &[&str]| stdout_of(process::run(&mut command(args), ""));
    let mut host = BackgroundProcess::start(&mut command(&["up", "--max-pods", "1"]));
    host.wait_for("is Ready");
    kactor(&["status", "--wait"]);
    let config = kactor(&["config", "-o", "json"]);
    assert_eq!(setting(&config, "max-pods"), "1 (flag)");
    assert_eq!(setting(&config, "cluster-domain"), "edge.example (file)");
    assert_eq!(setting(&config, "service-cidr"), "10.96.0.0/16 (default)");
    let listen = setting(&config, "listen").replace(" (file)", "");
    let kubeconfig = fs::read_to_string(cluster.kubeconfig()).unwrap();
    assert!(
        !listen.ends_with(":0") && kubeconfig.contains(&format!("https://{listen}")),
        "{listen}"
    );

    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.wait_for(&["get", "nodes"], |it| it.contains(" control-plane "));
    let node = kubectl.json(&["get", "node", "edge"]);
    assert_eq!(node["metadata"]["labels"]["topology.kubernetes.io/zone"], "a");
    let taint = json!({ "key": "dedicated", "value": "edge", "effect": "NoSchedule" });
    assert!(node["spec"]["taints"].as_array().unwrap().contains(&taint), "{node}");
    let external_ip = r#".status.addresses[?(@.type=="ExternalIP")].address"#;
    assert_eq!(kubectl.field("node/edge", external_ip), "198.51.100.7");
    let (capacity, allocatable) = (&node["status"]["capacity"], &node["status"]["allocatable"]);
    let n_cpus: u32 = capacity["cpu"].as_str().unwrap().parse().unwrap();
    assert_eq!(allocatable["cpu"], format!("{}m", n_cpus * 1000 - 250));
    assert_eq!(allocatable["pods"], "1");
    let reserved_mib = |resource: &str| {
        let bytes = |list: &Value| {
            let text = list[resource].as_str().unwrap();
            let (number, unit) = text.split_at(text.len() - 2);
            let power = ["Ki", "Mi", "Gi", "Ti", "Pi"].iter().position(|it| *it == unit).unwrap();
            number.parse::<u64>().unwrap() << (10 * (power + 1))
        };
        (bytes(capacity) - bytes(allocatable)) >> 20
    };
    assert_eq!(reserved_mib("ephemeral-storage"), 1);
    assert!(
        reserved_mib("memory") >= 164,
        "the eviction threshold of 100Mi is also subtracted: {node}"
    );

    kubectl.apply(TUNNEL);
    kubectl.wait_for(&["get", "pod", "tunnel", "-o", "jsonpath={.status.phase}"], |it| {
        it == "Running"
    });
    let other_sysctl =
        json!({ "securityContext": { "sysctls": [{ "name": "kernel.msgmax", "value": "1" }] } });
    wait_for_rejection(&kubectl, "other-sysctl", other_sysctl, "SysctlForbidden");
    wait_for_rejection(&kubectl, "one-too-many", json!({}), "OutOfpods");

    let connect_as =
        |name: &str| kubectl.run(&["get", "--raw", "/version", "--tls-server-name", name]);
    for name in ["203.0.113.9", "198.51.100.7", "kubernetes.default.svc.edge.example"] {
        stdout_of(connect_as(name));
    }
    assert_fails_with(&connect_as("other.example.com"), "certificate is valid for");

    // The next start keeps the TLS SANs and the cluster domain, updates a label, and drops the external IP.
    kactor(&["down"]);
    drop(host);
    fs::write(&file, format!("{base}node-label: disk=hdd\ndisable: ingress\n")).unwrap();
    let mut host = BackgroundProcess::start(&mut command(&["up"]));
    host.wait_for("is Ready");
    let config = kactor(&["config", "-o", "json"]);
    assert_eq!(setting(&config, "tls-san"), "api.example.com,203.0.113.9 (saved)");
    assert_eq!(setting(&config, "cluster-domain"), "edge.example (saved)");
    // Another process may have taken the previous port in the meantime.
    let kubectl = kubectl.with_server(&setting(&config, "listen").replace(" (file)", ""));
    kubectl.ok(&["get", "--raw", "/version", "--tls-server-name", "api.example.com"]);
    let fields =
        format!("jsonpath={{.metadata.labels.disk}} {{.status.allocatable.pods}}{{{external_ip}}}");
    kubectl.wait_for(&["get", "node", "edge", "-o", &fields], |it| it == "hdd 110");
    let snapshot = cluster.dir().join("saved.snapshot").to_str().unwrap().to_owned();
    kactor(&["snapshot", "save", &snapshot]);
    kactor(&["down", "--purge"]);
    assert!(!cluster.data_dir().exists());

    // A restore brings back the TLS SANs and the cluster domain, and lists the cluster-wide settings that it does not
    // restore.
    let output = kactor(&["snapshot", "restore", &snapshot, "--yes"]);
    assert!(output.contains("not restored: the cluster ran with --disable ingress"), "{output}");
    let saved = fs::read_to_string(cluster.data_dir().join("settings.json")).unwrap();
    let saved: Value = serde_json::from_str(&saved).unwrap();
    assert_eq!(saved["clusterDomain"], "edge.example");
    assert_eq!(saved["tlsSans"], json!(["api.example.com", "203.0.113.9"]));
}
