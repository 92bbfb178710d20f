//! Kernels that lack an nftables expression, or that enforce SELinux.

use kactor_tests::harness::fake_kactor::compile_missing_expression;
use serde_json::Value;

use super::*;

/// Returns the verdict and the message of one of `doctor`'s checks.
fn run_doctor(hosts: &TestHosts, check: &str, env: &[(&str, &str)]) -> String {
    let host = &hosts.all()[0];
    let mut command = host.command(&["doctor", "-o", "json", "--data-dir"]);
    let result = process::run(command.arg(host.data_dir()).envs(env.iter().copied()), "");
    let checks: Vec<Value> = serde_json::from_str(&result.stdout).unwrap();
    let found = checks.iter().find(|it| it["check"] == check).unwrap();
    assert!(found["verdict"] != "fail" || !result.is_ok(), "{result:?}");
    format!("{}: {}", found["verdict"].as_str().unwrap(), found["found"].as_str().unwrap())
}

#[test]
fn doctor_and_status_name_the_option_of_a_missing_expression() {
    let Some(mut hosts) = single_host(&["/usr/sbin/nft"]) else { return };
    let library = hosts.all()[0].dir().join("lacks.so");
    compile_missing_expression(&library);
    let library = library.to_str().unwrap();
    let before = shell(&hosts, "nft list ruleset; ip -br link");
    for (expression, expected) in [
        ("nothing", "pass: "),
        (
            "numgen",
            "fail: this kernel lacks the nftables expression numgen (CONFIG_NFT_NUMGEN), needed for pods",
        ),
        ("match", "warn: this kernel lacks the nftables expression match (CONFIG_NFT_COMPAT"),
    ] {
        let env = [("LD_PRELOAD", library), ("LACKS", expression)];
        let found = run_doctor(&hosts, "kernel features", &env);
        assert!(found.starts_with(expected), "{found}");
    }
    assert_eq!(shell(&hosts, "nft list ruleset; ip -br link"), before);

    hosts.host(0).set_env("LD_PRELOAD", library);
    hosts.host(0).set_env("LACKS", "fib");
    hosts.host(0).spawn_with(&[]);
    wait_for_problem(&hosts, "lacks the nftables expression fib (CONFIG_NFT_FIB_IPV4)", true);
}

#[test]
fn enforcing_selinux_is_named_but_is_no_problem() {
    let Some(mut hosts) = single_host(&[]) else { return };
    // In this test's own mount namespace.
    shell(
        &hosts,
        "mkdir fs; mount -t tmpfs none fs; mount --make-private fs; mkdir fs/cgroup fs/selinux
        mount --rbind /sys/fs/cgroup fs/cgroup; echo 1 >fs/selinux/enforce
        mount --rbind fs /sys/fs; umount -l fs",
    );
    let found = run_doctor(&hosts, "security module", &[]);
    assert!(
        found.starts_with("warn: SELinux is enforcing, but it does not confine pods"),
        "{found}"
    );
    hosts.host(0).start();
    let binary = kubectl::kubectl_binaries().pop().unwrap();
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    let condition = "{.items[0].status.conditions[?(@.type==\"ProtectionDisabled\")]";
    let path = format!("jsonpath={condition}.status}} {condition}.reason}}");
    kubectl.wait_for(&["get", "nodes", "-o", &path], |it| it == "False SELinuxNotApplied");
    wait_for_problem(&hosts, "ProtectionDisabled", false);
}
