//! A copy of a running host's data directory is started: the original keeps working, and the copy and the other hosts
//! report the problem in their status (the JSON field `wrong` is the problem summary).

use kactor_tests::harness::{health, process};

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
            Some(it) if it.contains("two machines claim to be host") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    for (nth, host) in [&a, &b, &c].into_iter().enumerate() {
        let name = format!("beside-the-copy-{nth}");
        wait_until("the host accepts a write", || block_on(write(host, &name)));
        assert!(is_stored(&c, &name));
    }
    for host in [&a, &b] {
        wait_until("the only problem names both machines", || {
            let problems = serde_json::Value::from_iter(health::problems(&status(host)?).cloned());
            let message = problems[0]["message"].as_str().unwrap_or_default();
            let has_both =
                [&c, &copy].iter().all(|it| message.contains(&format!(":{} ", it.port())));
            let is_only = problems[0]["kind"] == "DuplicateHost" && problems[1].is_null();
            if has_both && is_only { Ok(()) } else { Err(problems.to_string()) }
        });
    }
    assert!(block_on(read(&copy, "since-the-copy")).is_err(), "the copy received no data");
}
