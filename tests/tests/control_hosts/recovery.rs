//! Recovery from quorum loss, either from a snapshot or from one host's state. The other hosts rejoin automatically.
//!
//! In the output of `kactor status -o json`, the field `wrong` is the summary of the host's problems.

use std::path::{Path, PathBuf};

use kactor_tests::harness::process::ProcessOutput;
use kactor_tests::harness::terminal::Terminal;

use super::*;

const RECOVER: [&str; 3] = ["recover", "--force-new-cluster", "--yes"];

#[track_caller]
pub fn assert_fails(result: &ProcessOutput, expected: &[&str]) {
    assert!(!result.is_ok(), "unexpectedly succeeded: {}", result.combined());
    for it in expected {
        assert!(result.stderr.contains(it), "{it:?} is not in {}", result.combined());
    }
}

#[track_caller]
fn save(host: &TestCluster) -> PathBuf {
    let file = host.dir().join("all.snapshot");
    let saved = host.kactor(&["snapshot", "save", file.to_str().unwrap()]);
    assert!(saved.is_ok(), "{}", saved.combined());
    file
}

#[track_caller]
fn restore(host: &TestCluster, file: &Path) {
    let file = file.to_str().unwrap();
    let restored = host.kactor(&["snapshot", "restore", file, "--force", "--yes"]);
    assert!(restored.is_ok(), "{}", restored.combined());
}

/// Lists the entries of the data directory whose names start with `prefix`.
fn backup_dirs(host: &TestCluster, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(host.data_dir()).unwrap();
    let paths = entries.map(|it| it.unwrap().path());
    paths.filter(|it| it.file_name().unwrap().to_string_lossy().starts_with(prefix)).collect()
}

/// Waits until all hosts see the same voters and report no problem.
#[track_caller]
fn wait_healthy(hosts: &[&TestCluster], n_voters: usize) {
    for host in hosts {
        wait_for_voters(host, n_voters);
        wait_until("the host is healthy", || check_healthy(&status(host)?));
    }
    let clusters: Vec<Value> =
        hosts.iter().map(|it| status(it).unwrap()["cluster"].clone()).collect();
    assert!(clusters.iter().all(|it| *it == clusters[0]), "{clusters:?}");
}

#[track_caller]
fn wait_reported(host: &TestCluster, texts: &[&str]) -> String {
    wait_until("the restored host reports the others", || {
        let problem = status(host)?["wrong"].to_string();
        if texts.iter().all(|it| problem.contains(it)) { Ok(problem) } else { Err(problem) }
    })
}

/// A report takes ten seconds, so all cases share one wait.
#[test]
fn restored_host_reports_the_hosts_of_the_old_cluster() {
    let join_ready = |control: &TestCluster, name: &str, role: &str| {
        let mut host = join(name, &create_join_args(control, &["--role", role]));
        host.wait_ready();
        host
    };
    let mut first = TestCluster::start(NodeRuntime::None);
    let [mut same_key, mut new_key] = ["same-key", "new-key"].map(|name| {
        let mut host = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name(name);
        let join_args = create_join_args(&first, &["--role", "worker"]);
        host.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
        host.wait_ready();
        host
    });
    let file = save(&first);
    for host in [&mut same_key, &mut new_key] {
        host.kill();
        run_cluster_command(&first, &["leave", "--host", host.node(), "--yes"]);
    }
    drop(new_key);
    assert!(same_key.kactor(&["recover", "--join-again", "--yes"]).is_ok());
    let join_args = create_join_args(&first, &["--role", "control"]);
    same_key.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
    same_key.wait_ready();
    let _new_key = join_ready(&first, "new-key", "control");
    wait_for_voters(&first, 3);
    let _later = join_ready(&first, "later", "control");
    first.kill();
    restore(&first, &file);

    // Unlike the hosts above, this one is removed on purpose. It never learns of that and keeps connecting.
    first.restart();
    let mut removed = join_ready(&first, "removed", "control");
    removed.kill();
    run_cluster_command(&first, &["leave", "--host", "removed", "--yes"]);
    removed.spawn();

    // A host of another cluster, as one with a rotated CA is, cannot complete a handshake.
    let mut stranger = TestCluster::start(NodeRuntime::None);
    let mut untrusted = join_ready(&stranger, "untrusted", "control");
    untrusted.kill();
    stranger.kill();
    untrusted.spawn_with(&["--peer", &format!("127.0.0.1:{}", first.port())]);

    let untrusted_address = format!(":{} keep failing", untrusted.port());
    let expected = [
        "host later keeps connecting but is not a member",
        "host new-key keeps connecting with another key",
        "host same-key is a worker in this cluster",
        untrusted_address.as_str(),
    ];
    let problem = wait_reported(&first, &expected);
    assert!(!problem.contains("host removed"), "{problem}");
}

/// The other two hosts form a quorum when they start, but they still rejoin the restored host's cluster.
#[test]
fn restore_on_one_host_makes_the_others_rejoin() {
    let mut hosts = start_three_hosts();
    write_eventually(&hosts[2], "before-snapshot");
    let file = save(&hosts[2]);
    write_eventually(&hosts[2], "after-snapshot");
    let before = status(&hosts[0]).unwrap()["cluster"].clone();
    hosts.iter_mut().for_each(TestCluster::kill);
    let stopped = hosts[2].kactor(&["snapshot", "save", file.to_str().unwrap(), "--force"]);
    assert_fails(&stopped, &["may be stale"]);
    restore(&hosts[2], &file);
    for index in [0, 1] {
        hosts[index].spawn();
    }
    for host in &hosts[..2] {
        wait_until("the other two hosts have elected a leader", || {
            block_on(read(host, "after-snapshot"))
        });
    }
    hosts[2].spawn();
    hosts[2].wait_ready();
    assert!(is_stored(&hosts[2], "before-snapshot"));
    wait_healthy(&hosts.iter().collect::<Vec<_>>(), 3);
    assert_ne!(status(&hosts[0]).unwrap()["cluster"], before);
    assert!(hosts[0].is_running(), "the PID must not change, because supervisors track it");
    for host in &hosts {
        wait_until("the snapshot's objects are readable", || {
            block_on(read(host, "before-snapshot"))
        });
        assert!(!is_stored(host, "after-snapshot"));
    }
    for host in &hosts[..2] {
        let backups = backup_dirs(host, "before-rejoin-");
        assert_eq!(backups.len(), 1, "the host's old state is backed up");
        assert!(backups[0].join("store/identity").exists());
    }
    // The result is an ordinary cluster: it survives leader loss, and a restart does not trigger a rejoin.
    let leader = wait_for_leader(&hosts[0]);
    let leader_index = hosts.iter().position(|it| it.node() == leader).unwrap();
    hosts[leader_index].kill();
    let other = &hosts[(leader_index + 1) % 3];
    wait_until("a write succeeds without the old leader", || block_on(write(other, "after")));
    hosts[leader_index].spawn();
    hosts[leader_index].wait_ready();
    wait_healthy(&hosts.iter().collect::<Vec<_>>(), 3);
    assert!(hosts[..2].iter().all(|it| backup_dirs(it, "before-rejoin-").len() == 1));
}

#[test]
fn recovers_from_one_host_after_losing_two() {
    let [mut a, mut b, mut c] = start_three_hosts();
    for nth in 0..20 {
        write_eventually(&a, &format!("kept-{nth}"));
    }
    wait_until("host-c has the last write", || block_on(read(&c, "kept-19")));
    assert_fails(&c.kactor(&RECOVER), &["stop it first", "kactor down"]);
    c.kill();
    assert_fails(&c.kactor(&RECOVER), &["still responding", "rolled back", "kactor up"]);
    a.kill();
    b.kill();
    assert_fails(&c.kactor(&RECOVER[..2]), &["not a terminal", "--yes"]);
    assert_fails(&c.kactor(&["recover"]), &["--force-new-cluster"]);
    let identity = std::fs::read(c.data_dir().join("store/identity")).unwrap();
    let mut terminal = Terminal::start(
        c.command(&["recover", "--force-new-cluster", "--data-dir"]).arg(c.data_dir()),
        40,
        200,
    );
    terminal.wait_for("single-host cluster");
    terminal.wait_for("are removed from the membership");
    terminal.wait_for("continue? [y/N]");
    terminal.type_in("no\n");
    terminal.wait_for("nothing was changed");
    assert_eq!(terminal.wait(), 1);
    assert_eq!(std::fs::read(c.data_dir().join("store/identity")).unwrap(), identity);

    let recovered = c.kactor(&RECOVER);
    assert!(recovered.is_ok(), "{}", recovered.combined());
    assert!(
        recovered.stdout.contains("voters     ") && recovered.stdout.contains("epoch 1"),
        "{}",
        recovered.stdout
    );
    let backups = backup_dirs(&c, "before-recover-");
    assert_eq!(std::fs::read(backups[0].join("store/identity")).unwrap(), identity);
    assert_fails(&c.kactor(&RECOVER), &["only voter", "kactor up"]);
    c.spawn();
    c.wait_ready();
    for nth in 0..20 {
        assert!(is_stored(&c, &format!("kept-{nth}")));
    }
    wait_until("the recovered host accepts a write", || block_on(write(&c, "alone")));
    assert_eq!(
        hosts_with_role(&c, "former").unwrap(),
        [a.node(), b.node()],
        "the failed hosts are recorded as former members"
    );
    let problem = status(&c).unwrap()["wrong"].to_string();
    assert!(problem.contains("did not rejoin") && problem.contains("kactor leave"), "{problem}");
    // One failed host comes back after all; a new host replaces the other.
    b.spawn();
    b.wait_ready();
    let join_args = create_join_args(&c, &[]);
    let mut d = join("host-d", &join_args);
    d.wait_ready();
    run_cluster_command(&c, &["leave", "--host", a.node(), "--yes"]);
    wait_healthy(&[&b, &c, &d], 3);
    for host in [&b, &d] {
        wait_until("the acknowledged write is readable", || block_on(read(host, "alone")));
        assert!(is_stored(host, "kept-7"));
    }
    // The removed host reports that it is no longer a member, and keeps its data.
    let before = std::fs::read(a.data_dir().join("store/identity")).unwrap();
    a.spawn();
    wait_until("the host reports that it was removed", || {
        let problem = status(&a)?["wrong"].to_string();
        if problem.contains("is not a member of the cluster") { Ok(()) } else { Err(problem) }
    });
    assert_eq!(std::fs::read(a.data_dir().join("store/identity")).unwrap(), before);
}

/// Recovering a host that was only partitioned is a mistake: the hosts that still have a quorum keep their data.
#[test]
fn hosts_with_quorum_do_not_rejoin_a_recovered_host() {
    let [mut a, mut b, mut c] = start_three_hosts();
    let file = save(&c);
    a.kill();
    b.kill();
    c.kill();
    let recovered = c.kactor(&RECOVER);
    assert!(recovered.is_ok(), "{}", recovered.combined());
    a.spawn();
    b.spawn();
    wait_until("host-a and host-b accept a write", || block_on(write(&a, "with-quorum")));
    let cluster = status(&a).unwrap()["cluster"].clone();
    c.spawn();
    c.wait_ready();
    wait_until("host-a reports the conflict", || {
        let problem = status(&a)?["wrong"].to_string();
        if problem.contains("was recovered as if the quorum were lost") {
            Ok(())
        } else {
            Err(problem)
        }
    });
    wait_until("host-b rejects writes", || match block_on(write(&b, "after-conflict")) {
        Ok(()) => Err("the write was accepted".to_owned()),
        Err(_) => Ok(()),
    });
    assert_eq!(status(&a).unwrap()["cluster"], cluster);
    assert!(
        backup_dirs(&a, "before-rejoin-").is_empty()
            && backup_dirs(&b, "before-rejoin-").is_empty()
    );
    // The recovered host does not rejoin them either, because its restore epoch, which each restore or recovery
    // increments, is higher.
    assert!(backup_dirs(&c, "before-rejoin-").is_empty());
    // A restore overrides all hosts: the latest one wins, even though the snapshot is older than the recovered state.
    a.kill();
    b.kill();
    restore(&a, &file);
    a.spawn();
    a.wait_ready();
    let restored = status(&a).unwrap()["cluster"].clone();
    wait_until("the recovered host joins the restored cluster", || match status(&c)? {
        it if it["cluster"] == restored => Ok(()),
        it => Err(it["wrong"].to_string()),
    });
    assert_eq!(backup_dirs(&c, "before-rejoin-").len(), 1, "the host's old state is backed up");
    assert!(backup_dirs(&a, "before-rejoin-").is_empty());
}

#[test]
fn recover_rejects_workers_single_hosts_and_empty_directories() {
    let mut single_host = TestCluster::start(NodeRuntime::None);
    let join_args = create_join_args(&single_host, &["--role", "worker"]);
    let mut worker = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-w");
    worker.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
    worker.wait_ready();
    worker.kill();
    assert_fails(&worker.kactor(&RECOVER), &["is a worker", "control host"]);
    single_host.kill();
    assert_fails(&single_host.kactor(&RECOVER), &["only voter", "kactor up"]);
    let empty = TestCluster::new_stopped(NodeRuntime::None);
    assert_fails(&empty.kactor(&RECOVER), &["contains no cluster"]);
    assert!(!empty.data_dir().exists(), "nothing was created");
    assert_fails(&single_host.kactor(&["recover", "--force-new-cluster", "--fast"]), &["--fast"]);
    // An interrupted restore must be completed first.
    std::fs::create_dir(single_host.data_dir().join("restore.new")).unwrap();
    assert_fails(&single_host.kactor(&RECOVER), &["was interrupted"]);
    std::fs::remove_dir(single_host.data_dir().join("restore.new")).unwrap();
    single_host.spawn();
    single_host.wait_ready();
}
