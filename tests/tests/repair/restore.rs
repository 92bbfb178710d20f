//! A restore on a blank machine yields a complete cluster, and a purge removes the backups that restores create.
//!
//! `follow_advice` runs a `kactor` command line on a host, as an administrator would.

use std::fs;

use super::*;

#[test]
fn worker_reconnects_to_control_host_restored_on_blank_machine() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut worker = join(&a, "host-w", "worker", NodeRuntime::Hollow);
    create(&a, PODS, &pod_on("host-w", "web"));
    let pod = wait_running(&a, "web");
    let file = a.dir().join("saved").display().to_string();
    follow_advice(&mut a, &format!("kactor snapshot save {file}"));
    let restore_on_blank = |a: &mut TestCluster| {
        a.kill();
        fs::remove_dir_all(a.data_dir()).unwrap();
        follow_advice(a, &format!("kactor snapshot restore {file}"));
    };

    restore_on_blank(&mut a);
    a.restart();
    wait_healthy([&a, &worker], 1);

    // Give the host a new key, as happens with a snapshot from an older kactor or on a machine with another address.
    restore_on_blank(&mut a);
    fs::remove_dir_all(a.data_dir().join("host")).unwrap();
    remove_copies(&a);
    a.restart();
    let problem = wait_problem(&a, "host host-w has been unreachable");
    let command = suggested_command(&problem, "kactor token create");
    wait_problem(&worker, command);
    let token = follow_advice(&mut a, command);
    follow_advice(&mut worker, "kactor down");
    join_with(&mut worker, &token);
    wait_healthy([&a, &worker], 1);
    assert_eq!(wait_running(&a, "web")["metadata"]["uid"], pod["metadata"]["uid"]);
}

#[test]
fn purge_removes_only_kactors_backups() {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let dir = cluster.data_dir();
    let file = cluster.dir().join("saved").display().to_string();
    let restore = format!("kactor snapshot restore {file} --force");
    follow_advice(
        &mut cluster,
        &format!("kactor snapshot save {file} && kactor down && {restore}"),
    );
    cluster.restart();
    assert_eq!(data_dir_entries(&cluster, "before-restore-").len(), 1);
    for name in ["before-rejoin-20260101T000000Z/store", "recover.new/store", "restore.new/pki"] {
        fs::create_dir_all(dir.join(name)).unwrap();
    }
    fs::write(dir.join("rejoining"), "").unwrap();
    follow_advice(&mut cluster, "kactor down --purge");
    assert!(!dir.exists(), "{:?}", data_dir_entries(&cluster, ""));

    // Leftovers from an older version's purge, next to a user's own copy.
    fs::create_dir_all(dir.join("before-restore-20260101T000000Z/pki")).unwrap();
    cluster.restart();
    fs::create_dir(dir.join("before-restore-mine")).unwrap();
    follow_advice(&mut cluster, "kactor down --purge");
    assert_eq!(data_dir_entries(&cluster, ""), ["before-restore-mine"]);
}

#[test]
fn restore_takes_missing_files_from_their_copies_first() {
    let mut host = TestCluster::start(NodeRuntime::None);
    let file = host.dir().join("saved").display().to_string();
    follow_advice(&mut host, &format!("kactor snapshot save {file}"));
    run_cluster_command(&host, &["rotate", "ca"]);
    host.kill();
    let paths = ["hosts.json", "pki/ca-rotation.json"].map(|it| host.data_dir().join(it));
    paths.iter().for_each(|it| fs::remove_file(it).unwrap());
    let output =
        follow_advice(&mut host, &format!("kactor snapshot restore {file} --force")).stdout;
    assert!(output.contains("keeping the newer CA"), "{output}");
    // Otherwise the next start would bring back the host's place in the replaced cluster.
    assert!(paths.iter().all(|it| it.exists()));
    host.restart();
}

#[test]
fn restore_takes_damaged_files_from_their_copies_first() {
    let mut host = TestCluster::start(NodeRuntime::None);
    let file = host.dir().join("saved").display().to_string();
    follow_advice(&mut host, &format!("kactor snapshot save {file}"));
    host.kill();
    fs::write(host.data_dir().join("hosts.json"), "damaged").unwrap();
    follow_advice(&mut host, &format!("kactor snapshot restore {file} --force"));
    host.restart();
}
