//! Node log queries against a fake `journalctl`, and how a node treats swap and SELinux by default.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use serde_json::Value;

use crate::containers::{container_cluster_with, pod_manifest};

/// Knows one unit, and prints its arguments in place of entries.
const JOURNALCTL: &str = "#!/bin/sh
case $1 in --field*) echo web.service;; *) printf '[%s]' \"$@\";; esac
";

#[test]
fn serves_log_queries_and_keeps_tokens_out_of_swap() {
    let temp = tempfile::tempdir().unwrap();
    let (bin, logs) = (temp.path().join("bin"), temp.path().join("log"));
    for dir in [&bin, &logs] {
        fs::create_dir(dir).unwrap();
    }
    fs::write(bin.join("journalctl"), JOURNALCTL).unwrap();
    fs::set_permissions(bin.join("journalctl"), PermissionsExt::from_mode(0o755)).unwrap();
    fs::write(logs.join("backup.log"), "saved\n").unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let flags = ["--enable-system-log-query", "--host-log-dir", logs.to_str().unwrap()];
    let cluster = container_cluster_with(&flags, |it| {
        it.set_env("PATH", &path);
    });
    let Some(cluster) = cluster else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };

    let url = |query: &str| format!("/api/v1/nodes/{NODE}/proxy/logs/?{query}");
    for (query, expected) in [
        ("query=web&tailLines=3&pattern=-x+%24HOME", "[--lines=3][--grep=-x $HOME][--unit=web]"),
        ("query=backup", "saved\n"),
        ("query=/backup.log", "saved\n"),
        ("query=absent", "log not found for absent"),
        ("query=backup&tailLines=1", "try without specifying options"),
    ] {
        let body = kubectl.ok(&["get", "--raw", &url(query)]);
        assert!(body.contains(expected), "{query}: {body}");
    }
    for query in ["query=/../bin/journalctl", "query=w*", "query=web&boot=1"] {
        kubectl.fails(&["get", "--raw", &url(query)]);
    }
    check_memory_defaults(&kubectl);
}

fn check_memory_defaults(kubectl: &Kubectl) {
    let configz = kubectl.ok(&["get", "--raw", &format!("/api/v1/nodes/{NODE}/proxy/configz")]);
    let config = &configz.parse::<Value>().unwrap()["kubeletconfig"];
    assert_eq!(config["memorySwap"]["swapBehavior"], "NoSwap");
    assert_eq!(config["memoryReservationPolicy"], "None");
    assert!(config["memoryThrottlingFactor"].is_null());

    let spec = "securityContext: {seLinuxChangePolicy: MountOption}";
    kubectl.set_up(&pod_manifest(
        "mounts",
        "grep serviceaccount /proc/mounts; exec sleep 1d",
        "",
        spec,
    ));
    let mount = kubectl.wait_for(&["logs", "mounts"], |it| it.ends_with('\n'));
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> =
        release.split(['.', '-']).take(2).map(|it| it.parse().unwrap()).collect();
    assert_eq!(mount.contains("noswap"), version >= vec![6, 4], "{mount}");
}
