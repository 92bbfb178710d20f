//! An unprivileged user can listen on port 80 and ping.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

const SETTINGS: &str =
    "cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range";
const NON_ROOT: &str = "securityContext: {runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true";
const NO_CAPABILITIES: &str =
    "securityContext: {capabilities: {drop: [ALL]}, allowPrivilegeEscalation: false}";

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

#[test]
fn low_ports_and_ping_are_allowed_in_pod_network_by_default() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let script = format!("{SETTINGS}; exec httpd -f -p 80 -h /etc");
    kubectl.set_up(&pod_manifest(
        "nonroot-port",
        &script,
        NO_CAPABILITIES,
        &format!("{NON_ROOT}}}"),
    ));
    wait_pod_ready(&kubectl, "nonroot-port");
    let fetch = ["exec", "nonroot-port", "--", "wget", "-qO-", "http://127.0.0.1/passwd"];
    kubectl.wait_for(&fetch, |it| it.contains("root:"));
    kubectl.wait_for(&["logs", "nonroot-port"], |it| words(it) == ["0", "0", "2147483647"]);

    let sysctls = "sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: '1024'}]";
    kubectl.set_up(&pod_manifest(
        "custom-sysctl",
        SETTINGS,
        "",
        &format!("restartPolicy: Never, {NON_ROOT}, {sysctls}}}"),
    ));
    kubectl.set_up(&pod_manifest("host", SETTINGS, "", "restartPolicy: Never, hostNetwork: true"));
    for name in ["custom-sysctl", "host"] {
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Succeeded");
    }
    assert_eq!(words(&kubectl.ok(&["logs", "custom-sysctl"])), ["1024", "0", "2147483647"]);
    let read = |name: &str| std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap();
    let host_settings = read("ip_unprivileged_port_start") + &read("ping_group_range");
    assert_eq!(
        words(&kubectl.ok(&["logs", "host"])),
        words(&host_settings),
        "the host's settings are unchanged"
    );
}
