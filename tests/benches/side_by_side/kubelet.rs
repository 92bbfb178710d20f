//! Runs a Kubernetes cluster with one real node: the kubelet, containerd, runc and the CNI bridge plugin.
//!
//! `kubelet.sh` isolates the node from this machine.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kactor_tests::harness::busybox;
use kactor_tests::harness::kubernetes::{self, Kubernetes};
use kactor_tests::harness::wait::WAIT_TIMEOUT;
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

use crate::{ready, start_kubernetes, usage};

/// Where Debian's containernetworking-plugins installs them.
const CNI_PLUGINS: &str = "/usr/lib/cni";
const PAUSE_IMAGE: &str = "localhost/pause:1";
const LOG_TAIL_LINES: usize = 30;

/// Stopped and removed when dropped.
pub struct KubeletCluster {
    pub control_plane: Kubernetes,
    command: Command,
    script: Child,
    dir: TempDir,
}

impl KubeletCluster {
    /// Calls `measure` with a new cluster in a new network namespace. Returns `None` if a program is missing.
    pub fn run<T: Send>(measure: impl AsyncFnOnce(&mut Self) -> T + Send) -> Option<T> {
        let runtime = tokio::runtime::Handle::current();
        // A network namespace belongs to a thread, and applies to the sockets and processes that the thread creates.
        let isolated = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let loopback = Command::new("ip").args(["link", "set", "lo", "up"]).status();
            assert!(loopback.unwrap().success());
            runtime.block_on(async { Some(measure(&mut Self::start().await?).await) })
        };
        std::thread::scope(|scope| scope.spawn(isolated).join().unwrap())
    }

    async fn start() -> Option<Self> {
        let mut control_plane = start_kubernetes(1).await?;
        let kubelet = kubernetes::binary_dir()?.join("kubelet");
        let has_containerd = Command::new("containerd").arg("--version").output().is_ok();
        if !(kubelet.exists() && has_containerd && Path::new(CNI_PLUGINS).exists()) {
            let kubelet = kubelet.display();
            println!("  skipping Kubernetes: it needs {kubelet}, containerd and {CNI_PLUGINS}");
            return None;
        }
        control_plane.start_controller_manager().unwrap();
        control_plane.start_scheduler().unwrap();
        let dir = tempfile::Builder::new().prefix("kactor-bench-kubelet-").tempdir().unwrap();
        let path = dir.path();
        let pause = busybox::tarball_with_command(path, PAUSE_IMAGE, &["sleep", "100000"]);
        std::fs::rename(pause, path.join("pause.tar")).unwrap();
        busybox::tarball(path);
        std::fs::copy(control_plane.kubeconfig(), path.join("kubeconfig")).unwrap();
        std::fs::write(path.join("kubelet.sh"), include_str!("kubelet.sh")).unwrap();
        let mut command = Command::new("bash");
        command
            .arg("kubelet.sh")
            .current_dir(path)
            .env("KUBELET", kubelet)
            .envs([("CNI_PLUGINS", CNI_PLUGINS), ("PAUSE_IMAGE", PAUSE_IMAGE)])
            .stdin(Stdio::piped())
            .stderr(File::create(path.join("log")).unwrap())
            .process_group(0); // Ctrl-C must not interrupt its cleanup.
        let script = command.spawn().unwrap();
        let mut cluster = Self { control_plane, command, script, dir };
        cluster.wait_ready().await;
        Some(cluster)
    }

    async fn wait_ready(&mut self) {
        let exited = async {
            while self.script.try_wait().unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            () = ready::wait_schedulable(&self.control_plane.access, 1) => {}
            _ = tokio::time::timeout(WAIT_TIMEOUT, exited) => panic!("the kubelet did not start"),
        }
    }

    /// Kills the kubelet, containerd and all containers, and spawns the first two again.
    pub fn reboot_node(&mut self) {
        self.script.wait().unwrap();
        self.script = self.command.spawn().unwrap();
    }

    /// Returns the only directory of this machine that the node can write to.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the PIDs of the kubelet and containerd.
    pub fn daemon_pids(&self) -> Vec<u32> {
        let mut pids = usage::processes_in(self.dir.path());
        pids.retain(|pid| {
            let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
            name.is_ok_and(|it| matches!(it.trim(), "kubelet" | "containerd"))
        });
        pids
    }

    /// Returns the PIDs of the control plane, the kubelet, containerd and its shims.
    pub fn pids(&self) -> Vec<u32> {
        [self.control_plane.pids(), usage::processes_in(self.dir.path())].concat()
    }
}

impl Drop for KubeletCluster {
    fn drop(&mut self) {
        // `wait` closes the script's stdin, which stops it.
        let _ = self.script.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"));
        }
    }
}
