//! Hosts that were admitted but never started block other joins, until the administrator follows the advice in the
//! error.

use std::fs;

use super::*;

fn failed_join(host: &TestCluster, control: &TestCluster, role: &str) -> String {
    failed_up(host, &join_arguments(&create_token(control, role)))
}

/// A host whose join fails at the last step, after the cluster has admitted it: it cannot write `hosts.json`.
fn host_with_failing_join(name: &str) -> TestCluster {
    let host = TestCluster::new_stopped(NodeRuntime::None).with_node_name(name);
    fs::create_dir_all(host.data_dir().join("hosts.json.new")).unwrap();
    fs::write(host.data_dir().join("kactor.lock"), "").unwrap();
    host
}

#[test]
fn joins_blocked_by_hosts_that_never_started_succeed_by_following_the_advice() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let [mut b, c, d] = ["host-b", "host-c", "host-d"].map(host_with_failing_join);
    let assert_admitted = |host: &TestCluster, control: &TestCluster| {
        let error = failed_join(host, control, "control");
        assert!(error.contains("hosts.json"), "{error}");
    };
    assert_admitted(&b, &a);
    assert_admitted(&c, &a);
    let error_without_token = failed_up(&c, &[]);
    assert!(error_without_token.contains("was interrupted"), "{error_without_token}");

    // Two learners are the maximum.
    let error = failed_join(&d, &a, "control");
    assert!(error.contains("waiting to become voters (host-b, host-c)"), "{error}");
    follow_advice(&mut a, &suggested_command(&error, "kactor leave").replace("NAME", "host-c"));
    assert_admitted(&d, &a);

    // The name host-d is reserved for the key pair of its first join attempt. A reinstalled host has a new key pair.
    let mut reinstalled = TestCluster::new_stopped(NodeRuntime::None).with_node_name("host-d");
    let error = failed_join(&reinstalled, &a, "control");
    assert!(error.contains("joined as host-d but has not started yet"), "{error}");
    follow_advice(&mut a, suggested_command(&error, "kactor leave"));
    join_with(&mut reinstalled, &create_token(&a, "control"));

    // The second attempt of host-b uses a token for a different role than its first attempt.
    fs::remove_dir(b.data_dir().join("hosts.json.new")).unwrap();
    let error = failed_join(&b, &a, "worker");
    assert!(error.contains("a worker token cannot join a control host"), "{error}");
    let token = follow_advice(&mut a, suggested_command(&error, "kactor token create"));
    join_with(&mut b, &token);
    wait_healthy([&a, &b, &reinstalled], 3);
}
