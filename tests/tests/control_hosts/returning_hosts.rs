//! A host returns to its volumes by the steps that kactor's messages name.

use kactor_tests::harness::process;
use kactor_tests::harness::terminal::Terminal;

use super::*;
use crate::backup::{assert_fails, stdout_of};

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
