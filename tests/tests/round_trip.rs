//! A real control plane is imported, used and exported again, and a real control plane then serves the same objects.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::{
    Kubectl, NodeRuntime, TestCluster, busybox, process, skip, wait_until,
};
use kactor_tests::tidy::root;
use serde_json::{Value, json};

use crate::containers::wait_node_started;
use crate::helm::helm_binary;
use crate::import::{apply_as_owner, assert_owner_is_kept};

const PROGRAMS: [&str; 6] =
    ["etcd", "etcdctl", "kubeadm", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const ON_LOOPBACK: &str =
    "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none";
const CLIENT_FLAGS: &str = "--leader-elect=false --secure-port=0 --kube-api-qps=1000";
const WORKLOADS: &str =
    "deployments,replicasets,statefulsets,daemonsets,controllerrevisions,jobs,pods";
const OTHERS: &str = "persistentvolumes,persistentvolumeclaims,secrets,databases";

/// The processes of a real control plane; killed when dropped.
struct RealControlPlane {
    dir: PathBuf,
    children: Vec<(String, Child)>,
}

impl RealControlPlane {
    /// `command` is split at spaces.
    fn spawn(&mut self, command: &str) {
        let words: Vec<&str> = command.split(' ').collect();
        let log = File::create(self.dir.join(format!("{}.log", words[0]))).unwrap();
        let mut command = Command::new(words[0]);
        let child = command.args(&words[1..]).current_dir(&self.dir).stderr(log).spawn().unwrap();
        self.children.push((words[0].to_owned(), child));
    }
}

impl Drop for RealControlPlane {
    fn drop(&mut self) {
        for (program, child) in self.children.iter_mut().rev() {
            let _ = child.kill();
            let _ = child.wait();
            if std::thread::panicking() {
                let log =
                    fs::read_to_string(self.dir.join(format!("{program}.log"))).unwrap_or_default();
                eprintln!("--- {program}\n{log}");
            }
        }
    }
}

#[track_caller]
fn succeed(output: process::ProcessOutput) -> String {
    assert!(output.is_ok(), "{}", output.combined());
    output.stdout
}

#[track_caller]
fn run_in(dir: &Path, command: &str) {
    let words: Vec<&str> = command.split(' ').collect();
    succeed(process::run(Command::new(words[0]).args(&words[1..]).current_dir(dir), ""));
}

/// Writes `pki` and `super-admin.conf`, for an API at the port of the cluster that will replace it.
fn create_keys(cluster: &TestCluster) {
    let (dir, api_version) = (cluster.dir(), "kubeadm.k8s.io/v1beta4");
    let init = json!({
        "apiVersion": api_version, "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": "192.0.2.10"},
        "nodeRegistration": {"name": cluster.node(), "criSocket": format!("unix://{}/none", dir.display())},
    });
    let config = json!({
        "apiVersion": api_version, "kind": "ClusterConfiguration", "kubernetesVersion": "v1.34.3",
        "certificatesDir": dir.join("pki"), "controlPlaneEndpoint": format!("127.0.0.1:{}", cluster.port()),
    });
    fs::write(dir.join("kubeadm.yaml"), format!("{init}\n---\n{config}\n")).unwrap();
    run_in(dir, "kubeadm init phase certs all --config=kubeadm.yaml");
    run_in(
        dir,
        "kubeadm init phase kubeconfig super-admin --config=kubeadm.yaml --kubeconfig-dir=.",
    );
}

fn start_source(
    cluster: &TestCluster,
    kubectl: &Kubectl,
    [client, peer]: [u16; 2],
) -> RealControlPlane {
    let up = cluster.up_command();
    let service_cidr = up.get_args().skip_while(|it| *it != "--service-cidr").nth(1).unwrap();
    let (service_cidr, port) = (service_cidr.to_str().unwrap(), cluster.port());
    let mut source = RealControlPlane { dir: cluster.dir().to_owned(), children: Vec::new() };
    let url = format!("http://127.0.0.1:{client}");
    source.spawn(&format!(
        "etcd --data-dir=etcd --listen-client-urls={url} --advertise-client-urls={url} \
         --listen-peer-urls=http://127.0.0.1:{peer}"
    ));
    source.spawn(&format!(
        "kube-apiserver --etcd-servers={url} --secure-port={port} --service-cluster-ip-range={service_cidr} \
         --authorization-mode=Node,RBAC --client-ca-file=pki/ca.crt --tls-cert-file=pki/apiserver.crt \
         --tls-private-key-file=pki/apiserver.key --service-account-key-file=pki/sa.pub \
         --service-account-issuer=https://kubernetes.default.svc.cluster.local \
         --service-account-signing-key-file=pki/sa.key --disable-admission-plugins=TaintNodesByCondition \
         {ON_LOOPBACK}"
    ));
    kubectl.wait_for(&["get", "--raw", "/readyz"], |_| true);
    source.spawn(&format!(
        "kube-controller-manager --kubeconfig=super-admin.conf --controllers=*,-node-lifecycle-controller \
         --root-ca-file=pki/ca.crt --service-account-private-key-file=pki/sa.key {CLIENT_FLAGS}"
    ));
    source.spawn(&format!("kube-scheduler --kubeconfig=super-admin.conf {CLIENT_FLAGS}"));
    source
}

/// Runs the commands that the export printed, on loopback and with other ports for etcd.
fn start_export(
    dir: &Path,
    report: &Value,
    kubectl: &Kubectl,
    [client, peer]: [u16; 2],
) -> RealControlPlane {
    let command = |index: usize| {
        let words =
            report["commands"][index].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        let text = words.collect::<Vec<_>>().join(" ") + " ";
        let text = text.replace(":2379 ", &format!(":{client} "));
        text.replace(":2380 ", &format!(":{peer} ")).trim_end().to_owned()
    };
    // Debian's etcd is 3.4, which has no etcdutl.
    run_in(dir, &command(0).replacen("etcdutl", "etcdctl", 1));
    let mut exported = RealControlPlane { dir: dir.to_owned(), children: Vec::new() };
    exported.spawn(&command(1));
    exported.spawn(&format!("{} {ON_LOOPBACK}", command(2)));
    kubectl.wait_for(&["get", "--raw", "/readyz"], |_| true);
    // The Node has no kubelet, and must not be declared dead meanwhile.
    exported.spawn(&format!("{} {CLIENT_FLAGS} --node-monitor-grace-period=1h", command(3)));
    exported.spawn(&format!("{} {CLIENT_FLAGS}", command(4)));
    exported
}

/// Returns what must not change, for each object. Another revision or another run of the Job would be a new object.
fn fingerprints(kubectl: &Kubectl) -> Vec<Value> {
    let resources = format!("{WORKLOADS},{OTHERS}");
    let mut objects = kubectl.json(&["get", &resources])["items"].as_array().unwrap().clone();
    objects.retain(|it| it["type"] != "helm.sh/release.v1");
    let services = kubectl.json(&["get", "service/shop", "service/blog"]);
    objects.extend(services["items"].as_array().unwrap().clone());
    let paths = [
        "/metadata/name",
        "/metadata/uid",
        "/metadata/creationTimestamp",
        "/metadata/ownerReferences",
        "/revision",
        "/data/password",
        "/data/token",
        "/spec/clusterIP",
        "/spec/ports",
        "/spec/volumeName",
        "/spec/instances",
        "/status/completionTime",
    ];
    let fingerprint = |object: &Value| -> Value {
        paths.iter().map(|it| object.pointer(it).cloned().unwrap_or_default()).collect()
    };
    objects.iter().map(fingerprint).collect()
}

/// Waits until the controllers of all workloads have compared them with their revisions.
fn wait_reconciled(kubectl: &Kubectl, min_ready_seconds: u32) {
    let patch = json!({"spec": {"minReadySeconds": min_ready_seconds}}).to_string();
    for workload in ["deployment/shop", "statefulset/shop", "daemonset/shop"] {
        kubectl.ok(&["patch", workload, "--type=merge", "-p", &patch]);
        let generation = kubectl.field(workload, ".metadata.generation");
        let observed = ["get", workload, "-o", "jsonpath={.status.observedGeneration}"];
        kubectl.wait_for(&observed, |it| it == generation);
    }
}

#[test]
fn real_control_plane_is_imported_and_exported() {
    let has_programs = PROGRAMS.iter().all(|it| Command::new(it).arg("--help").output().is_ok());
    let can_run = has_programs && nix::unistd::geteuid().is_root() && busybox::is_available();
    let (Some(binary), Some(helm), true) = (kubectl_binaries().pop(), helm_binary(), can_run)
    else {
        return skip(
            "this needs root, kubectl, helm, etcd, etcdctl, kubeadm, Kubernetes' servers and busybox-static",
        );
    };
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Embedded);
    let (dir, chart) = (cluster.dir().to_owned(), root().join("tests/data/charts/round-trip"));
    let (kubeconfig, pki) = (dir.join("super-admin.conf"), dir.join("pki"));
    let reserved = [ReservedPort::reserve(), ReservedPort::reserve()];
    let etcd_ports = [reserved[0].number, reserved[1].number];
    let client_command = |program: &Path| {
        let mut command = Command::new(program);
        command.current_dir(&dir).env("HOME", dir.join("home")).env("KUBECONFIG", &kubeconfig);
        command
    };

    create_keys(&cluster);
    // This one kubeconfig is used for all three control planes.
    let kubectl = Kubectl::new(binary.clone(), &cluster, &kubeconfig, "default");
    let source = start_source(&cluster, &kubectl, etcd_ports);
    let mut fill = client_command(Path::new("bash"));
    fill.args(["-c", include_str!("round_trip/source.sh")]).env("NODE", cluster.node());
    succeed(process::run(
        fill.envs([("KUBECTL", &binary), ("HELM", &helm), ("CHART", &chart)]),
        "",
    ));
    let nodes = ["get", "pods", "-o", "jsonpath={.items[*].spec.nodeName}"];
    kubectl.wait_for(&nodes, |it| it.split_whitespace().count() == 4);
    let job_pod = kubectl.ok(&["get", "pods", "-l", "job-name=once", "-o", "name"]);
    let finished = r#"{"status":{"phase":"Succeeded"}}"#;
    kubectl.ok(&["patch", job_pod.trim(), "--subresource=status", "--type=merge", "-p", finished]);
    kubectl.wait_for(&["get", "job/once", "-o", "jsonpath={.status.completionTime}"], |it| {
        !it.is_empty()
    });
    let token = ["get", "secret/robot", "-o", "go-template={{.data.token | base64decode}}"];
    let robot = kubectl.with_token("robot", &kubectl.wait_for(&token, |it| it.starts_with("ey")));
    apply_as_owner(&kubectl, "red");
    let before = fingerprints(&kubectl);
    let check = |step: u32, color: &str| {
        wait_reconciled(&kubectl, step);
        assert_eq!(fingerprints(&kubectl), before);
        assert_owner_is_kept(&kubectl, color);
        let user = robot.ok(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"]);
        assert_eq!(user, "system:serviceaccount:default:robot");
        for release in ["shop", "blog"] {
            let mut upgrade = client_command(&helm);
            upgrade.args(["upgrade", release]).arg(&chart);
            succeed(process::run(
                upgrade.args(["--reuse-values", "--set", &format!("color={color}")]),
                "",
            ));
            assert_eq!(kubectl.field(&format!("configmap/{release}"), ".data.color"), color);
        }
        assert_eq!(fingerprints(&kubectl), before);
    };

    let up = cluster.up_command();
    let up: Vec<&str> = up.get_args().map(|it| it.to_str().unwrap()).collect();
    let cidrs = &up[up.iter().position(|it| *it == "--pod-cidr").unwrap()..][..4];
    let import = [
        "import",
        "--from-kubeconfig",
        kubeconfig.to_str().unwrap(),
        "--pki",
        pki.to_str().unwrap(),
    ];
    succeed(cluster.kactor(&[&import[..], cidrs].concat()));
    drop(source);
    cluster.spawn();
    cluster.wait_ready();
    wait_node_started(&cluster);
    succeed(cluster.kactor(&["image", "import", busybox::tarball(&dir).to_str().unwrap()]));
    check(1, "green");
    kubectl.wait_for(&["exec", "shop-0", "--", "cat", "/data/word"], |it| it == "tulip\n");

    let export = |name: &str| {
        let out = dir.join(name);
        let flags = ["--kubernetes-version=1.34", "--advertise-address=127.0.0.1", "--output=json"];
        let printed =
            succeed(cluster.kactor(&[&["export", out.to_str().unwrap()][..], &flags[..]].concat()));
        for (file, mode) in [("", 0o700), ("etcd.snapshot", 0o600), ("pki/ca.key", 0o600)] {
            assert_eq!(
                fs::metadata(out.join(file)).unwrap().permissions().mode() & 0o777,
                mode,
                "{file}"
            );
        }
        serde_json::from_str::<Value>(&printed).unwrap()
    };
    let report = export("exported");
    let snapshot = fs::read(dir.join("exported/etcd.snapshot")).unwrap();
    assert!(!String::from_utf8_lossy(&snapshot).contains("swordfish"));
    let revision: u64 =
        kubectl.field("configmap/blog", ".metadata.resourceVersion").parse().unwrap();
    assert!(report["revision"].as_u64().unwrap() > revision);
    cluster.kill();
    let stopped = dir.join("stopped");
    let args = [
        "export",
        stopped.to_str().unwrap(),
        "--kubernetes-version=1.34",
        "--advertise-address=127.0.0.1",
    ];
    let printed = succeed(cluster.kactor(&args));
    assert!(
        printed.contains("install kube-proxy") && printed.contains("etcdutl snapshot restore"),
        "{printed}"
    );

    let _exported = start_export(&dir, &report, &kubectl, etcd_ports);
    check(2, "blue");
    kubectl.ok(&["run", "probe", "--image=probe"]);
    wait_until("the scheduler has seen the pod", || {
        let condition = kubectl.field("pod/probe", ".status.conditions[*].type");
        if condition.contains("PodScheduled") { Ok(()) } else { Err(condition) }
    });
}
