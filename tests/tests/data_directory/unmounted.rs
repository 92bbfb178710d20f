//! A data directory whose disk is not mounted is told from a first start.

use kactor_tests::harness::hosts::LoopDisk;
use kactor_tests::harness::skip;

use super::*;
use crate::backup::assert_fails;

/// These work on the files of a stopped host.
const OFFLINE_COMMANDS: [&str; 8] = [
    "recover --reject-entry 9 --yes",
    "recover --force-new-cluster --yes",
    "recover --keep-this-cluster --yes",
    "recover --rebuild-store --yes",
    "recover --join-again --yes",
    "snapshot save -",
    "kubeconfig",
    "leave --yes",
];

#[test]
fn offline_commands_leave_a_directory_without_a_cluster_empty() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    fs::create_dir(cluster.data_dir()).unwrap();
    for line in OFFLINE_COMMANDS {
        let output = cluster.kactor(&Vec::from_iter(line.split(' ')));
        assert!(!output.is_ok() && !output.stderr.contains("Usage"), "{line}: {}", output.stderr);
        assert!(snapshot_tree(&cluster.data_dir()).is_empty(), "{line}");
    }
}

#[test]
fn no_cluster_is_created_below_the_mount_point() {
    if !nix::unistd::geteuid().is_root() {
        return skip("mounting a disk needs root");
    }
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let (data, image) = (cluster.data_dir(), cluster.dir().join("disk"));
    let clusters_after_a_run = |cluster: &mut TestCluster| {
        cluster.restart();
        cluster.kill();
        cluster.stdout().matches("creating a new cluster").count()
    };
    fs::create_dir(&data).unwrap();
    let disk = LoopDisk::mount(&image, &data, 400);
    assert_eq!(clusters_after_a_run(&mut cluster), 1);
    let kubeconfig = fs::read(cluster.kubeconfig()).unwrap();
    disk.remount_after(|| {
        assert_fails(&process::run(&mut cluster.up_command(), ""), "is not mounted");
        for line in OFFLINE_COMMANDS {
            let words = Vec::from_iter(line.split(' '));
            assert!(!cluster.kactor(&words).is_ok(), "{line}");
            assert!(snapshot_tree(&data).is_empty(), "{line}");
        }
        for line in
            ["recover --reject-entry 9", "status", "doctor", "snapshot list", "snapshot save -"]
        {
            let output = cluster.kactor(&Vec::from_iter(line.split(' ')));
            assert!(!output.is_ok() && output.combined().contains("is not mounted"), "{line}");
        }
        let link = cluster.dir().join("link");
        std::os::unix::fs::symlink(&data, &link).unwrap();
        for spelling in [data.join(""), data.join("../link"), link] {
            let mut command = cluster.command(&["up", "--runtime=none", "--listen=127.0.0.1:0"]);
            command.arg("--kubeconfig").arg(cluster.kubeconfig()).arg("--data-dir").arg(spelling);
            assert_fails(&process::run(&mut command, ""), "is not mounted");
        }
        fs::create_dir(data.join("store")).unwrap();
        assert_fails(&process::run(&mut cluster.up_command(), ""), "is not mounted");
        fs::remove_dir(data.join("store")).unwrap();
        assert!(snapshot_tree(&data).is_empty());
    });
    assert_eq!(fs::read(cluster.kubeconfig()).unwrap(), kubeconfig);
    assert_eq!(clusters_after_a_run(&mut cluster), 1);

    drop(disk);
    let replacement = LoopDisk::mount(&image.with_extension("new"), &data, 400);
    assert_eq!(clusters_after_a_run(&mut cluster), 2);

    drop(replacement);
    let error = process::run(&mut cluster.up_command(), "").stderr;
    fs::remove_file(error.rsplit_once("remove ").unwrap().1.trim()).unwrap();
    assert_eq!(clusters_after_a_run(&mut cluster), 3);
    fs::remove_dir_all(&data).unwrap();
    assert_eq!(clusters_after_a_run(&mut cluster), 4);
}
