//! A host returns to its volumes by the steps that kactor's messages name.

use kactor_tests::harness::process;
use kactor_tests::harness::terminal::Terminal;

use super::*;
use crate::backup::{assert_fails, create, send, stdout_of};

fn join_with(host: &mut TestCluster, join_args: &[String]) {
    host.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
    host.wait_ready();
}

#[test]
fn host_that_left_returns_with_its_volume_and_a_purge_names_it() {
    let a = TestCluster::start(NodeRuntime::None);
    let mut b = join("host-b", &create_join_args(&a, &[]));
    b.wait_ready();
    let volume = b.data_dir().join("kubelet/volumes/pvc-1");
    std::fs::create_dir_all(&volume).unwrap();
    run_cluster_command(&b, &["leave", "--yes"]);
    b.wait_exit();

    let join_args = create_join_args(&a, &[]);
    let refused = process::run(b.up_command().args(&join_args), "");
    assert_fails(&refused, "`kactor recover --join-again`");
    assert!(!refused.stderr.contains("--purge"), "{}", refused.stderr);
    stdout_of(b.kactor(&["recover", "--join-again", "--yes"]));
    join_with(&mut b, &join_args);
    write_eventually(&b, "returned");

    let mut purge = b.command(&["down", "--purge", "--data-dir"]);
    let mut terminal = Terminal::start(purge.arg(b.data_dir()), 24, 200);
    terminal.wait_for("volumes/pvc-1");
    terminal.wait_for("continue?");
    terminal.type_in("n\n");
    assert_eq!(terminal.wait(), 1);
    assert!(b.is_running() && volume.exists());

    let output = stdout_of(b.kactor(&["down", "--purge"]));
    assert!(output.contains("volumes/pvc-1") && !volume.exists(), "{output}");
}

#[test]
fn blank_host_gets_a_lost_hosts_name_and_volumes_after_the_step_that_the_refusal_names() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let new_host = || TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-b");
    let (mut lost, mut blank) = (new_host(), new_host());
    join_with(&mut lost, &create_join_args(&a, &[]));
    wait_node_schedulable(&a, "host-b");
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = json!({
        "metadata": {"name": "data", "annotations": {"volume.kubernetes.io/selected-node": "host-b"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    create(&a, claims, &claim);
    let bound_volume = |host: &TestCluster| {
        wait_until("the volume is bound", || {
            let list = send(host, &RestRequest::get("/api/v1/persistentvolumes")).json();
            let volume = &list["items"][0];
            match volume["status"]["phase"] == "Bound" {
                true => Ok((volume["metadata"]["uid"].clone(), volume["spec"].clone())),
                false => Err(list.to_string()),
            }
        })
    };
    let volume = bound_volume(&a);
    let file = a.dir().join("snapshot").display().to_string();
    stdout_of(a.kactor(&["snapshot", "save", &file]));
    lost.kill();
    a.kill();
    stdout_of(a.kactor(&["snapshot", "restore", &file, "--force", "--yes"]));
    a.restart();

    let join_args = create_join_args(&a, &[]);
    let refused = process::run(blank.up_command().args(&join_args), "");
    assert_fails(&refused, "`kactor leave --host host-b`");
    run_cluster_command(&a, &["leave", "--host", "host-b", "--yes"]);
    join_with(&mut blank, &join_args);
    wait_node_schedulable(&a, "host-b");
    assert_eq!(bound_volume(&a), volume);
}
