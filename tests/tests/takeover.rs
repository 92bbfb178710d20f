//! `kactor takeover` on machines with a real etcd, containerd and kubelet in k3s' layout, and no registry.
//!
//! k3s itself and systemd are stand-ins. `takeover/machine.sh` isolates each machine from the one that runs the test.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::wait::wait_up_to;
use kactor_tests::harness::{TestHosts, binary, busybox, process, skip};
use kactor_tests::tidy::root;
use serde_json::json;
use tempfile::TempDir;

use crate::backup::stdout_of;

mod outage;

const PROGRAMS: [&str; 6] = [
    "etcd",
    "containerd",
    "kubelet",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
const PAUSE_IMAGE: &str = "localhost/pause:1";
const TIMEOUT: Duration = Duration::from_secs(400);
/// Prints each pod's readiness and container ID.
const PODS: &str = r#"kubectl get pods -o 'jsonpath={range .items[*]}{.status.containerStatuses[0].ready} {.status.containerStatuses[0].containerID}{"\n"}{end}'"#;

struct Machine {
    name: String,
    script: Child,
    dir: TempDir,
    n_commands: Cell<u32>,
}

fn pod_spec() -> serde_json::Value {
    let container = json!({"name": "c", "image": busybox::IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", "echo hello; exec sleep 100000"]});
    json!({"terminationGracePeriodSeconds": 0, "containers": [container]})
}

fn write_files(dir: &Path, keys: &Path, kubectl: &Path) {
    let sources = root().join("tests/tests");
    ["bin", "images"].iter().for_each(|it| fs::create_dir(dir.join(it)).unwrap());
    for (name, target) in [
        ("node.sh", sources.join("other_nodes/node.sh").as_path()),
        ("machine.sh", &sources.join("takeover/machine.sh")),
        ("postinst", &root().join("cli/packaging/postinst")),
        ("bin/k3s", &sources.join("takeover/k3s.sh")),
        ("bystanders.sh", &sources.join("takeover/bystanders.sh")),
        ("bin/systemctl", &sources.join("takeover/systemctl.sh")),
        ("bin/kactor", binary::kactor()),
        ("bin/kubectl", kubectl),
        ("keys", keys),
    ] {
        symlink(target, dir.join(name)).unwrap();
    }
    for (name, image) in [
        ("pause.tar", PAUSE_IMAGE),
        ("app.tar", busybox::IMAGE),
        ("images/extra.tar", "localhost/air-gap:1"),
    ] {
        fs::rename(busybox::tarball_with_command(dir, image, &["sleep", "100000"]), dir.join(name))
            .unwrap();
    }
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static"}, "spec": pod_spec()});
    fs::write(dir.join("static.json"), pod.to_string()).unwrap();
}

impl Machine {
    fn start(
        host: &TestHost,
        role: &str,
        env: &[(&str, String)],
        [keys, kubectl]: [&Path; 2],
    ) -> Self {
        let dir = tempfile::Builder::new().prefix("k3s-machine-").tempdir().unwrap();
        write_files(dir.path(), keys, kubectl);
        let mut command = Command::new("bash");
        command.arg("machine.sh").current_dir(dir.path()).envs(env.iter().cloned());
        command.envs([("NODE_NAME", host.name()), ("ROLE", role), ("PAUSE_IMAGE", PAUSE_IMAGE)]);
        command
            .env("NODE_IP", host.address().to_string())
            .env_remove("KUBECONFIG")
            .env_remove("KACTOR_CONFIG_FILE");
        command.stdin(Stdio::piped()).stderr(File::create(dir.path().join("machine.log")).unwrap());
        command.process_group(0); // Ctrl-C must not interrupt its cleanup.
        let script = host.in_netns(|| command.spawn().unwrap());
        Self { name: host.name().to_owned(), script, dir, n_commands: Cell::new(0) }
    }

    /// Returns the script's output, as an error if it failed. kubectl reads k3s' kubeconfig, as k3s' own does.
    fn try_run(&self, script: &str) -> Result<String, String> {
        let name = format!("command-{}", self.n_commands.replace(self.n_commands.get() + 1));
        let alias = "kubectl() { command kubectl --kubeconfig /etc/rancher/k3s/k3s.yaml --request-timeout 20s \"$@\"; }";
        fs::write(self.dir.path().join(&name), format!("{alias}\n{script}\n")).unwrap();
        writeln!(self.script.stdin.as_ref().unwrap(), "{name}").unwrap();
        let read = |suffix: &str| {
            fs::read_to_string(self.dir.path().join(format!("{name}.{suffix}"))).unwrap_or_default()
        };
        let code = wait_up_to(TIMEOUT, script, || {
            Some(read("code")).filter(|it| !it.is_empty()).ok_or_else(|| read("out"))
        });
        if code.trim() == "0" { Ok(read("out")) } else { Err(read("out")) }
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.try_run(script)
            .unwrap_or_else(|output| panic!("`{script}` failed on {}:\n{output}", self.name))
    }

    #[track_caller]
    fn fails(&self, script: &str, expected: &str) {
        let output = self.try_run(script).unwrap_err();
        assert!(output.contains(expected), "`{script}` on {}:\n{output}", self.name);
    }

    #[track_caller]
    fn wait_for(&self, script: &str, condition: impl Fn(&str) -> bool) -> String {
        wait_up_to(TIMEOUT, script, || {
            self.try_run(&format!("sleep 1; {script}"))
                .and_then(|it| if condition(&it) { Ok(it) } else { Err(it) })
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // This closes the script's stdin first, which stops it.
        let _ = self.script.wait();
        if std::thread::panicking() {
            for name in
                ["machine", "k3s", "etcd", "kube-apiserver", "containerd", "kubelet", "kactor"]
            {
                let log = fs::read_to_string(self.dir.path().join(format!("{name}.log")))
                    .unwrap_or_default();
                eprintln!("--- {name} on {}\n{log}", self.name);
            }
        }
    }
}

/// The last host is an agent. Each Node gets a static pod and a DaemonSet's, and there is one pod of a Deployment.
fn start_k3s(hosts: &[TestHost], [keys, kubectl]: [&Path; 2], with_proxy: bool) -> Vec<Machine> {
    let servers = &hosts[..hosts.len() - 1];
    let members: Vec<String> =
        servers.iter().map(|it| format!("{}=http://{}:2380", it.name(), it.address())).collect();
    let env = [
        ("API_IP", hosts[0].address().to_string()),
        ("ETCD_MEMBERS", members.join(",")),
        ("WITH_PROXY", with_proxy.to_string()),
    ];
    let mut make_keys = Command::new(root().join("tests/tests/takeover/keys.sh"));
    make_keys.args(hosts.iter().map(TestHost::name)).envs(env.clone()).current_dir(keys);
    stdout_of(process::run(&mut make_keys, ""));
    let role = |index| if index < servers.len() { "server" } else { "agent" };
    let machines: Vec<Machine> = hosts
        .iter()
        .enumerate()
        .map(|(index, it)| Machine::start(it, role(index), &env, [keys, kubectl]))
        .collect();
    machines.iter().for_each(|it| drop(it.run("systemctl enable k3s; systemctl start k3s")));
    for (index, host) in hosts.iter().enumerate() {
        let mut args =
            format!("{} --flannel-iface eth0 --kubelet-arg max-pods={}", role(index), 50 + index);
        // The disk of the machine that runs the tests may be nearly full.
        args += " --kubelet-arg eviction-hard= --kubelet-arg image-gc-high-threshold=100";
        args += if index == 0 { " --selinux" } else { "" };
        let args = json!(args.split(' ').collect::<Vec<_>>());
        machines[0].wait_for(
            &format!("kubectl annotate node {} 'k3s.io/node-args={args}'", host.name()),
            |_| true,
        );
        if role(index) == "server" {
            let label = "node-role.kubernetes.io/control-plane=true";
            machines[0].run(&format!("kubectl label node {} {label}", host.name()));
        }
    }
    for (kind, name) in [("DaemonSet", "agent"), ("Deployment", "web")] {
        let labels = json!({"app": name});
        let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec()}});
        let object = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        machines[0].run(&format!("kubectl create -f - <<'END'\n{object}\nEND"));
    }
    machines
}

/// Waits until all pods are ready in this runtime, in other containers than the `earlier` ones.
#[track_caller]
fn wait_for_pods(machines: &[Machine], runtime: &str, earlier: &str) -> String {
    machines[0].wait_for(PODS, |pods| {
        let is_new =
            |it: &&str| it.starts_with(&format!("true {runtime}://")) && !earlier.contains(*it);
        pods.lines().filter(is_new).count() == 2 * machines.len() + 1
    })
}

/// Returns the keys' directory too, which the machines read.
fn start_machines(n_servers: u8, with_proxy: bool) -> Option<(Vec<Machine>, TestHosts, TempDir)> {
    let has_programs = PROGRAMS.iter().all(|it| Command::new(it).arg("--version").output().is_ok());
    let (Some(kubectl), true) = (kubectl_binaries().pop(), has_programs && busybox::is_available())
    else {
        skip(
            "this needs kubectl, etcd, containerd, the kubelet, Kubernetes' servers and busybox-static",
        );
        return None;
    };
    let (hosts, keys) = (TestHosts::new(n_servers + 1)?, tempfile::tempdir().unwrap());
    Some((start_k3s(hosts.all(), [keys.path(), &kubectl], with_proxy), hosts, keys))
}

/// Runs the commands that the first server has printed, one after the other.
fn move_others(machines: &[Machine], printed: &str) {
    for machine in &machines[1..] {
        let command = printed.split_once(&format!("On {},", machine.name)).expect(printed).1;
        machine.run(&command.lines().nth(1).unwrap().replacen("takeover", "takeover --yes", 1));
    }
}

fn move_and_go_back(n_servers: u8) {
    let Some((machines, ..)) = &start_machines(n_servers, false) else { return };
    let before = wait_for_pods(machines, "containerd", "");
    let (first, other_servers) = (&machines[0], &machines[1..usize::from(n_servers)]);
    let (agent, take_over) =
        (machines.last().unwrap(), "kactor takeover --yes --accept-loss selinux");

    first.fails(
        &format!("flock /run/kactor-takeover.lock {take_over}"),
        "another takeover is running",
    );
    for machine in [first, agent] {
        machine.fails("sh postinst configure ''; systemctl is-enabled kactor", "service stays off");
    }
    agent.fails(take_over, "run `kactor takeover` on a server first");
    let defaults = "mkdir -p /etc/default; echo KACTOR_UP_FLAGS=";
    first.fails(
        &format!("{defaults}--data-dir=/other >/etc/default/kactor; {take_over}"),
        "pass --data-dir /other",
    );
    first.fails(
        &format!("{defaults}--max-pod=1 >/etc/default/kactor; {take_over}"),
        "would not start",
    );
    first.run("rm /etc/default/kactor; systemctl is-active k3s");
    if let Some(second) = other_servers.first() {
        second.fails(take_over, &format!("run `kactor takeover` on {}", first.name));
        // The first server may have seen it stopped, and begun to import.
        second.fails("systemctl is-active k3s", "");
        first.fails(take_over, "a control plane still runs on");
    }
    other_servers.iter().for_each(|it| drop(it.run("systemctl stop k3s")));
    first.fails("kactor takeover --yes", "--accept-loss selinux");
    first.run("systemctl is-active k3s; systemctl is-enabled k3s; test ! -e /var/lib/kactor/store");
    first.run("ls /var/lib/kactor/images/layers/*/bin/busybox");

    // The first run fails after the import, and the second continues.
    first.run("cp /bin/sleep kubelet; ./kubelet 1000 & echo $! >kubelet.pid");
    first.fails(take_over, "kubelet is running");
    first.run("kill $(cat kubelet.pid)");
    let store = "/var/lib/rancher/k3s/server/db/etcd/member/snap/db";
    first.fails(&format!("touch -r {store} time; touch {store}; {take_over}"), "started again");
    first.run(&format!("touch -r time {store}"));
    let printed = first.run(take_over);
    assert!(printed.contains("kubectl keeps working"), "{printed}");
    assert!(printed.contains("--node-ip="), "{printed}");
    agent.run("bash bystanders.sh create");
    move_others(machines, &printed);
    agent.run("bash bystanders.sh check");
    let compared = first.run("kactor takeover");
    assert!(
        compared.contains("2 of the 2 workloads that were ready in k3s are ready"),
        "{compared}"
    );
    wait_for_pods(machines, "embedded", "");
    for (index, machine) in machines.iter().enumerate() {
        let limit = first.run(&format!(
            "kubectl get node {} -o 'jsonpath={{.status.capacity.pods}}'",
            machine.name
        ));
        assert_eq!(limit, (50 + index).to_string());
        machine.run("systemctl is-enabled kactor; test ! -e /run/units/k3s.enabled; kactor image list | grep air-gap");
        machine.run("test /var/log/pods -ef /var/lib/kactor/logs/pods; grep hello /var/log/containers/agent-*");
    }
    assert!(agent.run("kactor doctor | grep 'container logs'").contains("in /var/log/pods"));
    first.run("kubectl set image daemonset/agent c=localhost/missing:1");
    first.wait_for("kactor takeover --timeout 1 || true", |it| {
        it.contains("daemonsets.apps") && it.contains("-> ") && it.contains("localhost/missing:1")
    });

    machines.iter().rev().for_each(|it| drop(it.run("kactor takeover --back")));
    wait_for_pods(machines, "containerd", &before);
    first.fails(take_over, "already holds a cluster");
    let mounts = "grep /var/lib/kubelet/pods /proc/self/mounts; ls /var/log/pods";
    let kept = agent.run(mounts);
    agent.run("kactor down --purge --yes; systemctl is-enabled k3s");
    assert_eq!(agent.run(mounts), kept);
}

#[test]
fn three_servers_and_an_agent_move_and_go_back() {
    move_and_go_back(3);
}

#[test]
fn one_server_and_an_agent_move_and_go_back() {
    move_and_go_back(1);
}
