//! Control hosts that have lost track of their cluster: different keys, and two restores that start the same restore
//! epoch.
//!
//! A restore epoch identifies one continuous history of the store. Every restore starts a new one. `follow_advice` runs
//! the commands that kactor's error messages suggest.

use std::fs;

use kactor_tests::harness::hosts::FakeClock;

use super::*;

/// Resets `host` and removes it from the cluster with the commands in the error message `advice`, then rejoins it.
#[track_caller]
fn replace_host(control: &mut TestCluster, host: &mut TestCluster, advice: &str) {
    follow_advice(host, suggested_command(advice, "kactor down"));
    follow_advice(control, &suggested_command(advice, "kactor leave").replace("NAME", host.node()));
    join_with(host, &create_token(control, "control"));
    wait_healthy([&*control, &*host], 1);
    assert!(is_stored(host, "kept"));
}

/// Saves a snapshot on `a`, stops both hosts, and returns the file.
#[track_caller]
fn save_and_stop(a: &mut TestCluster, b: &mut TestCluster) -> String {
    let file = a.dir().join("saved").display().to_string();
    follow_advice(a, &format!("kactor snapshot save {file} --force && kactor down"));
    follow_advice(b, "kactor down");
    file
}

#[test]
fn hosts_that_disagree_after_a_restore_reunite_by_following_the_advice() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut b = join(&a, "host-b", "control", NodeRuntime::None);
    write(&a, "kept");

    // One of the keys of host-b differs from the restored cluster's.
    let file = save_and_stop(&mut a, &mut b);
    follow_advice(&mut a, &format!("kactor snapshot restore {file} --force"));
    fs::copy(b.data_dir().join("host/host.key"), b.data_dir().join("pki/sa.key")).unwrap();
    remove_copies(&b);
    a.restart();
    b.spawn();
    let problem = wait_problem(&b, "has different keys");
    replace_host(&mut a, &mut b, &problem);

    // Both hosts are restored. Their clocks are set to before the previous restore, so each picks the previous restore
    // epoch plus one. The epochs collide, as they do for two restores in the same second.
    let file = save_and_stop(&mut a, &mut b);
    let clock = FakeClock::new(a.dir().join("clock"));
    clock.set_offset(-3600);
    for host in [&a, &b] {
        let mut restore = host.command(&["snapshot", "restore", &file, "--force", "--yes"]);
        restore.arg("--data-dir").arg(host.data_dir()).envs(clock.env_vars());
        let result = process::run(&mut restore, "");
        assert!(result.is_ok(), "{}", result.combined());
    }
    a.restart();
    b.spawn();
    let problem = wait_problem(&a, "split brain");
    assert!(problem.contains("two hosts were restored at once"), "{problem}");
    wait_problem(&b, "split brain");
    follow_advice(&mut a, suggested_command(&problem, "kactor down"));
    a.restart();
    wait_until("host-b has rejoined", || {
        let hosts = status(&a)?["hosts"].to_string();
        if hosts.contains("\"learner\"") { Ok(()) } else { Err(hosts) }
    });
    wait_healthy([&a, &b], 1);
    assert!(is_stored(&b, "kept"));
}
