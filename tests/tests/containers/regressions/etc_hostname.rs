//! `/etc/hostname` and `/etc/hosts` in containers.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field};

const SCRIPT: &str = "cat /etc/hostname; hostname; echo $HOSTNAME; cat /etc/hosts";
const ALIASES: &str = "hostAliases: [{ip: 192.0.2.7, hostnames: [db, db.example.com]}]";

#[test]
fn pod_sees_its_hostname_address_and_aliases() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let run = |name: &str, container: &str, spec: &str| {
        let spec = format!("restartPolicy: Never, {ALIASES}{spec}");
        kubectl.set_up(&pod_manifest(name, SCRIPT, container, &spec));
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Succeeded");
        kubectl.ok(&["logs", name])
    };
    let aliases = "\n\n# Entries added by HostAliases.\n192.0.2.7\tdb\tdb.example.com\n";

    let logs = run("etc-hostname", "", "");
    let address = kubectl.field("pod/etc-hostname", ".status.podIP");
    assert!(logs.starts_with(&"etc-hostname\n".repeat(3)), "{logs}");
    assert!(logs.contains("\n127.0.0.1\tlocalhost\n::1\tlocalhost"), "{logs}");
    assert!(logs.ends_with(&format!("\n{address}\tetc-hostname{aliases}")), "{logs}");

    let logs = run("named", "", ", hostname: h, subdomain: s");
    let address = kubectl.field("pod/named", ".status.podIP");
    let fqdn = format!("h.s.{}.svc.cluster.local", kubectl.namespace);
    assert!(logs.ends_with(&format!("\n{address}\t{fqdn}\th{aliases}")), "{logs}");

    let logs = run("host", "", ", hostNetwork: true");
    let node_hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert!(logs.starts_with(&node_hostname.repeat(3)), "{logs}");
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap();
    assert!(logs.contains(hosts.trim_end()) && logs.ends_with(aliases.trim_start()), "{logs}");

    kubectl.ok(&["create", "configmap", "own", "--from-literal=name=mine"]);
    let mount = "volumeMounts: [{name: own, mountPath: /etc/hostname, subPath: name}]";
    let logs = run("own", mount, ", volumes: [{name: own, configMap: {name: own}}]");
    assert!(logs.starts_with("mineown\nown\n"), "a volume mount overrides /etc/hostname: {logs}");
}
