//! `kactor promote` and `kactor demote`, and what `kactor status` says about the number of voters.

use kactor_tests::harness::{Kubectl, TestHosts, kubectl, skip, wait_until};

const ROLE_LABEL: &str = "node-role.kubernetes.io/control-plane";

#[track_caller]
pub(super) fn run(hosts: &TestHosts, index: usize, args: &[&str]) -> String {
    let result = hosts.all()[index].kactor(args);
    assert!(result.is_ok(), "{args:?}: {}", result.combined());
    result.stdout
}

/// Waits until `kactor status` has a problem with this text or, without a text, none at all.
#[track_caller]
pub(super) fn wait_for_problem(hosts: &TestHosts, index: usize, text: Option<&str>) {
    wait_until(&format!("the status has the problem {text:?}"), || {
        let problems = hosts.problems(index)?;
        let is_expected = text.map_or(problems == "[]", |it| problems.contains(it));
        if is_expected { Ok(()) } else { Err(problems) }
    });
}

#[test]
fn worker_replaces_a_removed_voter_and_a_demoted_host_keeps_no_key() {
    let Some(mut hosts) = TestHosts::cluster(4) else { return };
    let Some(program) = kubectl::kubectl_binaries().pop() else { return skip("needs kubectl") };
    hosts.host(1).kill();
    let output = run(&hosts, 0, &["leave", "--host", "host-2", "--yes"]);
    let advice = "or three voters, run `kactor promote host-4`";
    assert!(output.contains("is the only voter") && output.contains(advice), "{output}");
    wait_for_problem(&hosts, 0, Some(advice));

    assert!(hosts.host(3).stop().success());
    hosts.join(3, "control");
    assert!(hosts.all()[3].output().contains("run `kactor promote host-4`"));
    assert!(!hosts.all()[3].data_dir().join("pki").exists(), "a token does not promote");

    let output = run(&hosts, 0, &["promote", "host-4"]);
    assert!(output.contains("the voters are host-1, host-3, host-4"), "{output}");
    hosts.host(3).wait_ready();
    wait_for_problem(&hosts, 3, None);
    let kubectl = Kubectl::for_host(program, &hosts.all()[3], "default");
    let control_nodes =
        ["get", "nodes", "-l", ROLE_LABEL, "-o", "jsonpath={.items[*].metadata.name}"];
    kubectl.wait_for(&control_nodes, |it| it == "host-1 host-3 host-4");

    // The first host created the cluster, and runs the command itself.
    let refused = hosts.all()[0].kactor(&["demote", "host-1"]);
    assert!(!refused.is_ok() && refused.combined().contains("one voter"), "{}", refused.combined());
    let output = run(&hosts, 0, &["demote", "host-1", "--yes"]);
    assert!(output.contains("host-1 is a worker"), "{output}");
    hosts.host(0).wait_ready();
    for name in ["pki", "store", "history", "admin.kubeconfig", "copies/pki-ca.key", "next-role"] {
        assert!(!hosts.all()[0].data_dir().join(name).exists(), "{name}");
    }
    kubectl.wait_for(&control_nodes, |it| it == "host-3 host-4");
    wait_for_problem(&hosts, 3, Some("FaultTolerance"));
    run(&hosts, 3, &["recover", "--keep-one-voter"]);
    wait_for_problem(&hosts, 3, None);

    // It can restart as a worker, and come back.
    assert!(hosts.host(0).stop().success());
    hosts.host(0).start();
    run(&hosts, 2, &["promote", "host-1"]);
    hosts.wait_voters(3);
    run(&hosts, 2, &["checksum"]);
}

#[test]
fn host_that_could_not_follow_keeps_its_role() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    hosts.host(0).spawn_with(&["--tls-san", "api.test"]);
    hosts.host(0).wait_ready();
    let assert_refused = |hosts: &TestHosts, args: &[&str], cause: &str| {
        let result = hosts.all()[0].kactor(args);
        assert!(!result.is_ok() && result.stderr.contains(cause), "{}", result.combined());
    };
    assert_refused(&hosts, &["demote", "host-1"], "the only control host");
    assert_refused(&hosts, &["promote", "host-9"], "not a member");
    hosts.join(1, "control");
    hosts.join(2, "worker");
    wait_for_problem(&hosts, 0, None);
    assert_refused(&hosts, &["demote", "host-1"], "--tls-san needs the control plane");
    hosts.host(2).nft("add rule inet kactor_test input tcp dport 6443 drop");
    assert_refused(&hosts, &["promote", "host-3"], "does not accept connections");
    assert!(hosts.host(2).stop().success());
    assert_refused(&hosts, &["promote", "host-3"], "host-3 is not responding");
    assert!(!hosts.status(0).unwrap().to_string().contains("nextRole"));
}
