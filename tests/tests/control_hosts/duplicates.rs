//! A copy of a running host's data directory is started: the original keeps working, and the copy reports the problem
//! in its status (the JSON field `wrong` is the problem summary).

use kactor_tests::harness::process;

use super::*;

#[test]
fn rejects_copy_of_host_without_disturbing_the_original() {
    let [a, b, c] = start_three_hosts();
    let mut copy = TestCluster::new_stopped(NodeRuntime::None).with_node_name(c.node());
    // `cp` fails if the running host removes a file meanwhile.
    wait_until("the data directory is copied", || {
        let _ = std::fs::remove_dir_all(copy.data_dir()); // Left over from a failed attempt, if any.
        let mut cp = std::process::Command::new("cp");
        let copied = process::run(cp.arg("-a").arg(c.data_dir()).arg(copy.data_dir()), "");
        if copied.is_ok() { Ok(()) } else { Err(copied.combined()) }
    });
    write_eventually(&a, "since-the-copy");
    copy.spawn();
    wait_until("the copy reports that it is a duplicate", || {
        match status(&copy)?["wrong"].as_str() {
            Some(it) if it.contains("started on a copy of its data directory") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    for (nth, host) in [&a, &b, &c].into_iter().enumerate() {
        let name = format!("beside-the-copy-{nth}");
        wait_until("the host accepts a write", || block_on(write(host, &name)));
        assert!(is_stored(&c, &name));
        wait_until("no problems found", || check_healthy(&status(host)?));
    }
    assert!(block_on(read(&copy, "since-the-copy")).is_err(), "the copy received no data");
}
