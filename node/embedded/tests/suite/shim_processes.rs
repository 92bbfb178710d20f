//! Tests the lifetimes of the guard, the launcher and the shims, and the protection of their binary.
//!
//! Each pod has one shim. The launcher is the process that forks the shims. The guard is its parent, and keeps the
//! binary from being overwritten while shims run.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

use kactor_drivers::{Driver, SandboxId, SandboxSpec};
use rustix::process::{Pid, Signal, kill_process};

use crate::node::{TestNode, wait_until, with_node, with_prepared_node};

async fn assert_runs_containers(node: &TestNode, pod: &SandboxId) {
    // Descriptor 3 is the directory that `ls` reads.
    let descriptors = node.start_and_exec(&node.container(pod), "ls /proc/self/fd").await;
    assert_eq!(descriptors, "0\n1\n2\n3\n");
}

fn kill(node: &TestNode, flag: &str) {
    let pids = node.processes(flag);
    assert!(!pids.is_empty(), "no process has {flag}");
    for pid in pids {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }
}

fn open_for_writing(path: impl AsRef<Path>) -> io::Result<File> {
    File::options().write(true).open(path)
}

/// Returns the error of a write to a shim's executable when no process runs it anymore (CVE-2019-5736).
async fn write_error_after_exit(node: &TestNode) -> ErrorKind {
    let pod = node.create_pod("a").await;
    let executable = File::open(format!("/proc/{}/exe", node.processes("--pod")[0])).unwrap();
    assert_runs_containers(node, &pod).await;
    node.driver.remove_sandbox(&pod).await.unwrap();
    wait_until("the binary is unused", || open_for_writing(&node.binary).is_ok());
    let reopened = open_for_writing(format!("/proc/self/fd/{}", executable.as_raw_fd()));
    reopened.and_then(|mut it| it.write_all(b"x")).unwrap_err().kind()
}

#[test]
fn shims_run_from_read_only_overlay() {
    with_node("overlay", async |node| {
        assert_eq!(write_error_after_exit(node).await, ErrorKind::ReadOnlyFilesystem);
    });
}

#[test]
fn shims_run_from_sealed_copy_without_overlay() {
    let prevent_overlay = |run_dir: &Path| fs::write(run_dir.join("empty"), "").unwrap();
    with_prepared_node("copy", prevent_overlay, async |node| {
        assert_eq!(write_error_after_exit(node).await, ErrorKind::PermissionDenied);
    });
}

#[test]
fn binary_can_be_replaced_but_not_overwritten_while_shims_run() {
    with_node("replace", async |node| {
        let before = node.create_pod("before").await;
        kill(node, "--launcher"); // It also exits when kactor stops.
        wait_until("the launcher has exited", || node.processes("--launcher").is_empty());
        let error = open_for_writing(&node.binary).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ExecutableFileBusy);

        fs::write(node.dir.join("new"), "new version").unwrap();
        fs::rename(node.dir.join("new"), &node.binary).unwrap();
        assert_runs_containers(node, &before).await;
        assert_runs_containers(node, &node.create_pod("after").await).await;
    });
}

#[test]
fn pods_survive_killed_guard_and_launcher() {
    with_node("kill", async |node| {
        let first = node.create_pod("first").await;
        kill(node, "--guard");
        node.create_pod("second").await;
        kill(node, "--launcher");
        node.create_pod("third").await;
        assert_eq!(node.processes("--pod").len(), 3);
        assert_runs_containers(node, &first).await;

        // A purge does not rely on the processes to exit by themselves.
        kill_process(Pid::from_raw(node.processes("--guard")[0]).unwrap(), Signal::STOP).unwrap();
        node.driver.purge().await.unwrap();
        assert_eq!(node.processes(""), [0; 0]);
    });
}

#[test]
fn shims_share_one_launcher_that_exits_with_the_last_pod() {
    with_node("idle", async |node| {
        let counts = || ["--guard", "--launcher", "--pod"].map(|it| node.processes(it).len());
        assert_eq!(counts(), [0, 0, 0]);
        let pods = futures::future::join_all(["a", "b", "c"].map(|it| node.create_pod(it))).await;
        assert_eq!(counts(), [1, 1, 3]);
        for pod in pods {
            node.driver.remove_sandbox(&pod).await.unwrap();
        }
        wait_until("all processes have exited", || counts() == [0, 0, 0]);

        let mut invalid = SandboxSpec::new("invalid", "d", "p");
        invalid.sysctls.extend([("net.ipv4.missing".to_owned(), "1".to_owned())]);
        let error = node.driver.create_sandbox(&invalid).await.unwrap_err();
        assert!(error.to_string().contains("setting sysctl net.ipv4.missing"), "{error}");
        wait_until("all processes have exited again", || counts() == [0, 0, 0]);
    });
}
