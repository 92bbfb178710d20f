//! A real Kubernetes node that joins a kactor cluster with kubeadm.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::{busybox, skip};
use serde_json::Value;
use tempfile::TempDir;

pub const NODE: &str = "outside";
const PAUSE_IMAGE: &str = "localhost/pause:1";

/// containerd, a kubelet and kube-proxy, which `other_nodes/node.sh` isolates from this machine. Stopped when dropped.
pub struct KubeletNode {
    script: Child,
    dir: TempDir,
}

impl KubeletNode {
    /// Returns kubectl. `None` if the test is skipped, because a program is missing.
    pub fn require_programs() -> Option<PathBuf> {
        let programs = ["kubeadm", "kubelet", "kube-proxy", "containerd"];
        let has_programs =
            programs.iter().all(|it| Command::new(it).arg("--help").output().is_ok());
        let kubectl = kubectl_binaries().pop().filter(|_| has_programs && busybox::is_available());
        if kubectl.is_none() {
            skip("this needs kubectl, kubeadm, kubelet, kube-proxy, containerd and busybox-static");
        }
        kubectl
    }

    /// Runs the command that `kactor token kubeadm` prints in the network namespace of `machine`. The node gets busybox,
    /// and what `prepare` writes into its directory: more images, or static pods in `manifests`.
    pub fn join(control: &TestHost, machine: &TestHost, prepare: impl FnOnce(&Path)) -> Self {
        let created = control.kactor(&["token", "kubeadm", "-o", "json"]);
        assert!(created.is_ok(), "{}", created.combined());
        let created: Value = serde_json::from_str(&created.stdout).unwrap();
        let args = created["line"].as_str().unwrap().strip_prefix("kubeadm join ").unwrap();

        let dir = tempfile::Builder::new().prefix("kubelet-node-").tempdir().unwrap();
        let path = dir.path();
        let pause = busybox::tarball_with_command(path, PAUSE_IMAGE, &["sleep", "100000"]);
        fs::rename(pause, path.join("pause.tar")).unwrap();
        busybox::tarball(path);
        fs::copy(control.kubeconfig(), path.join("kube-proxy.kubeconfig")).unwrap();
        fs::write(path.join("node.sh"), include_str!("node.sh")).unwrap();
        fs::create_dir(path.join("manifests")).unwrap();
        prepare(path);
        let mut command = Command::new("bash");
        command
            .arg("node.sh")
            .args(args.split(' '))
            .current_dir(path)
            .envs([("NODE_NAME", NODE), ("PAUSE_IMAGE", PAUSE_IMAGE)])
            .env("NODE_IP", machine.address().to_string())
            .env_remove("KUBECONFIG")
            .stdin(Stdio::piped())
            .stderr(File::create(path.join("node.log")).unwrap())
            .process_group(0); // Ctrl-C must not interrupt its cleanup.
        Self { script: machine.in_netns(|| command.spawn().unwrap()), dir }
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(format!("{name}.log"))).unwrap_or_default()
    }
}

impl Drop for KubeletNode {
    fn drop(&mut self) {
        // This closes the script's stdin first, which stops it.
        let _ = self.script.wait();
        if std::thread::panicking() {
            for name in ["node", "containerd", "kubelet", "kube-proxy"] {
                let log = self.log(name);
                eprintln!("--- {name}\n{log}");
            }
        }
    }
}
