//! A data directory whose disk is not mounted is told from a first start.

use kactor_tests::harness::hosts::LoopDisk;
use kactor_tests::harness::skip;

use super::*;
use crate::backup::assert_fails;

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
