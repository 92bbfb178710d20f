//! A one-node cluster with any of the real runtimes, and a mount namespace in which a test may change the host.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::kubectl::{Kubectl, kubectl_binaries};
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox, process, skip, wait_until};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use crate::cri::containerd::{Containerd, PAUSE_IMAGE};

pub struct RuntimeNode {
    pub kubectl: Kubectl,
    pub cluster: TestCluster,
    /// Dropped after the cluster, because removing the cluster's containers needs containerd.
    _containerd: Option<Containerd>,
}

impl RuntimeNode {
    /// Starts the cluster and imports busybox. `None` if the test is skipped.
    pub fn start(runtime: NodeRuntime) -> Option<Self> {
        Self::start_with(runtime, &[])
    }

    pub fn start_with(runtime: NodeRuntime, flags: &[&str]) -> Option<Self> {
        let is_possible = nix::unistd::geteuid().is_root() && busybox::is_available();
        let Some(binary) = kubectl_binaries().pop().filter(|_| is_possible) else {
            skip("needs root, kubectl and the package busybox-static");
            return None;
        };
        if runtime == NodeRuntime::Docker && !has_dockerd() {
            skip("needs a running dockerd");
            return None;
        }
        let containerd = match runtime {
            NodeRuntime::Cri => Some(Containerd::start_or_skip()?),
            _ => None,
        };
        let mut cluster = TestCluster::new_stopped(runtime);
        let endpoint = containerd
            .as_ref()
            .map(|it| format!("--cri-endpoint=unix://{}", it.socket().display()));
        let flags: Vec<&str> = flags.iter().copied().chain(endpoint.as_deref()).collect();
        cluster.spawn_with(&flags);
        cluster.wait_ready();
        let kubectl = Kubectl::new(binary, &cluster, &cluster.kubeconfig(), "default");
        let node = Self { kubectl, cluster, _containerd: containerd };
        if runtime == NodeRuntime::Cri {
            let command = ["sleep", "2147483647"];
            node.import(&busybox::tarball_with_command(node.cluster.dir(), PAUSE_IMAGE, &command));
        }
        node.import(&busybox::tarball(node.cluster.dir()));
        node.kubectl.wait_for(&["get", "serviceaccount", "default", "-o", "name"], |_| true);
        Some(node)
    }

    pub fn import(&self, tarball: &Path) {
        let imported = self.cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }

    /// Imports an image that has these layers on top of busybox.
    pub fn import_layers(&self, name: &str, mut config: Value, layers: Vec<Vec<u8>>) {
        config["Env"] = json!(["PATH=/bin:/usr/bin:/usr/sbin"]);
        let tarball = self.cluster.dir().join("image.tar");
        busybox::write_image(&tarball, name, &config, &[vec![busybox::layer()], layers].concat());
        self.import(&tarball);
    }

    pub fn create(&self, objects: &[Value]) {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
        self.kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], &list.to_string());
    }

    /// Waits until every pod has terminated, is running (if it has the label `longRunning`), or has failed to create
    /// its container. Returns each pod's status by name.
    pub fn wait_until_settled(&self) -> BTreeMap<String, Value> {
        wait_until("all pods have settled", || {
            let list = self.kubectl.wait_for(&["get", "pods", "-o", "json"], |_| true);
            let list: Value = list.parse().unwrap();
            let pods = list["items"].as_array().unwrap();
            assert!(!pods.is_empty(), "there is no pod to wait for");
            if let Some(pod) = pods.iter().rfind(|it| !has_settled(it)) {
                // Listing many pods is costly, so wait for the last one before the next poll.
                let name = pod["metadata"]["name"].as_str().unwrap();
                let is_settled = |it: &str| has_settled(&it.parse().unwrap());
                self.kubectl.wait_for(&["get", "pod", name, "-o", "json"], is_settled);
                return Err(format!("{name}: {}", pod["status"]));
            }
            let entry = |it: &Value| {
                (it["metadata"]["name"].as_str().unwrap().to_owned(), it["status"].clone())
            };
            Ok(pods.iter().map(entry).collect())
        })
    }

    pub fn logs(&self, pod: &str) -> String {
        self.kubectl.ok(&["logs", pod, "-c", "main"]).replace('\r', "")
    }
}

fn has_settled(pod: &Value) -> bool {
    let reason = pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"].as_str();
    match pod["status"]["phase"].as_str() {
        Some("Succeeded" | "Failed") => true,
        Some("Running") => pod["metadata"]["labels"]["longRunning"].is_string(),
        _ => reason.is_some_and(|it| it.starts_with("CreateContainer")),
    }
}

fn has_dockerd() -> bool {
    let host = std::env::var("DOCKER_HOST").unwrap_or_default();
    UnixStream::connect(host.strip_prefix("unix://").unwrap_or("/var/run/docker.sock")).is_ok()
}

/// A pod that runs once. `fields` is YAML with fields of the container `main`, and with fields of the pod under `pod`.
/// A pod with `longRunning: true` is expected to keep running.
pub fn pod(name: &str, script: &str, fields: &str) -> Value {
    pod_from(name, script, serde_saphyr::from_str(fields).unwrap())
}

pub fn pod_from(name: &str, script: &str, fields: Value) -> Value {
    let mut container = json!({
        "name": "main", "image": busybox::IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script],
    });
    let mut spec = json!({ "restartPolicy": "Never", "terminationGracePeriodSeconds": 1 });
    let mut labels = json!({ "test": "runtime" });
    for (key, value) in fields.as_object().unwrap().clone() {
        match key.as_str() {
            "pod" => spec.as_object_mut().unwrap().extend(value.as_object().unwrap().clone()),
            "longRunning" => labels["longRunning"] = json!("true"),
            _ => container[key] = value,
        }
    }
    let other_containers = spec["containers"].as_array().cloned().unwrap_or_default();
    spec["containers"] = [vec![container], other_containers].concat().into();
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": labels }, "spec": spec })
}

/// A script that gives the mount namespace its own small /dev. Nothing here reaches the real host, because all mounts
/// become private first.
const PRIVATE_DEV_SCRIPT: &str = "
    mount --make-rprivate /
    mount -t tmpfs -o mode=755 dev /dev
    cd /dev
    mkdir pts shm net
    mount -t devpts -o newinstance,ptmxmode=666,gid=5,mode=620 devpts pts
    mount -t tmpfs shm shm
    for it in 'null c 1 3' 'zero c 1 5' 'full c 1 7' 'random c 1 8' 'urandom c 1 9' 'kmsg c 1 11' 'tty c 5 0' \\
        'ptmx c 5 2' 'net/tun c 10 200' 'fuse c 10 229' 'loop250 b 7 250'; do mknod -m 666 $it; done
    ln -s /proc/self/fd fd
    ln -s /proc/self/fd/0 stdin
    ln -s /proc/self/fd/1 stdout
    ln -s /proc/self/fd/2 stderr
";

/// Runs `test` on a thread with its own mount namespace and /dev, which the processes that it starts inherit. `setup`
/// is a script that may mount more. Afterwards all mounts are shared, as under systemd.
pub fn with_private_mounts(setup: &str, test: impl FnOnce() + Send) {
    if !nix::unistd::geteuid().is_root() {
        return skip("needs root");
    }
    let run = || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let script = format!("{PRIVATE_DEV_SCRIPT}\n{setup}\nmount --make-rshared /");
        let prepared = process::run(Command::new("sh").args(["-ec", &script]), "");
        assert!(prepared.is_ok(), "{}", prepared.combined());
        test();
    };
    // A skip is reported under the thread's name.
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    std::thread::scope(|scope| {
        std::thread::Builder::new().name(name).spawn_scoped(scope, run).unwrap().join().unwrap();
    });
}
