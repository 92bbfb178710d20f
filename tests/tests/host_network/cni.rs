//! NetworkPolicies and failures on a host whose pods are connected by CNI plugins.

use serde_json::{Value, json};

use super::*;

/// A chained plugin that changes nothing, like those of service meshes as far as policies are concerned. It fails while
/// the file `broken` is beside it.
const PASS_THROUGH: &str = r#"#!/usr/bin/python3
import json, os, sys
config = json.load(sys.stdin)
if os.environ["CNI_COMMAND"] == "ADD":
    if os.path.exists("/opt/cni/bin/broken"):
        print(json.dumps({"code": 100, "msg": "the plugin is broken"}))
        sys.exit(1)
    print(json.dumps(config["prevResult"]))
"#;
const DENY_INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: walled}}, policyTypes: [Ingress]}
";

/// Starts a host whose network is a bridge followed by `PASS_THROUGH`, and the pod `client`.
fn start_with_chained_plugin() -> Option<(TestHosts, Kubectl)> {
    let mut hosts =
        single_host(&["/usr/lib/cni/bridge", "/usr/bin/python3", "/proc/sys/net/bridge"])?;
    let dir = hosts.all()[0].dir().to_owned();
    let ipam = json!({
        "type": "host-local", "dataDir": dir.join("leases"),
        "ranges": [[{ "subnet": "10.244.0.0/24" }]], "routes": [{ "dst": "0.0.0.0/0" }],
    });
    let bridge = json!({ "type": "bridge", "bridge": "cni-test", "isGateway": true, "ipam": ipam });
    let plugins: [Value; 2] = [bridge, json!({ "type": "pass-through" })];
    let config = json!({ "cniVersion": "0.4.0", "name": "test", "plugins": plugins });
    std::fs::write(dir.join("10-test.conflist"), config.to_string()).unwrap();
    std::fs::write(dir.join("pass-through"), PASS_THROUGH).unwrap();
    // The overlay keeps the new directory out of the machine's own /etc.
    shell(
        &hosts,
        "mount -t tmpfs test /opt; mkdir -p /opt/cni/bin /opt/upper /opt/work
         install -m 755 pass-through /opt/cni/bin
         mount -t overlay -o lowerdir=/etc,upperdir=/opt/upper,workdir=/opt/work test /etc
         mkdir -p /etc/cni/net.d; mount -t tmpfs test /etc/cni/net.d; cp 10-test.conflist /etc/cni/net.d",
    );
    hosts.host(0).spawn_with(&["--network", "cni"]);
    hosts.host(0).wait_ready();
    let kubectl = start_client(&hosts, &hosts.all()[0].server());
    Some((hosts, kubectl))
}

#[test]
fn policies_are_enforced_with_an_unknown_plugin_and_a_gap_is_reported() {
    let Some((hosts, kubectl)) = start_with_chained_plugin() else { return };
    kubectl.set_up(&pod_manifest("walled", "exec nc -ll -p 7000 -e true", "", ""));
    wait_pod_ready(&kubectl, "walled");
    let connect = format!("nc -w 2 {} 7000 -e true", kubectl.field("pod/walled", ".status.podIP"));
    wait_for_success(&kubectl, "the pods are connected", &connect);
    kubectl.set_up(DENY_INGRESS);
    wait_for_failure(&kubectl, "the policy is enforced", &connect);

    let problem = "has ProtectionDisabled";
    let set_bridge_filter = |value: u8| {
        shell(&hosts, &format!("echo {value} >/proc/sys/net/bridge/bridge-nf-call-iptables"));
        // The node looks at the setting whenever it updates its rules.
        kubectl.set_up(&pod_manifest(&format!("other-{value}"), "exec sleep 100000", "", ""));
    };
    set_bridge_filter(0);
    wait_for_problem(&hosts, problem, true);
    kubectl.wait_for(&["get", "events"], |it| it.contains("does not enforce this policy"));
    let why = hosts.all()[0].kactor(&["why", "pod/client", "--to", "pod/walled:7000"]).combined();
    assert!(why.contains("but it may pass") && why.contains("br_netfilter"), "{why}");
    set_bridge_filter(1);
    wait_for_problem(&hosts, problem, false);
}

#[test]
fn status_reports_a_sandbox_that_keeps_failing() {
    let Some((hosts, kubectl)) = start_with_chained_plugin() else { return };
    let volume = "volumes: [{name: v, hostPath: {path: /absent, type: Directory}}]";
    kubectl.set_up(&pod_manifest(
        "own-error",
        "true",
        "volumeMounts: [{name: v, mountPath: /v}]",
        volume,
    ));
    kubectl.wait_for(&["get", "events"], |it| it.contains("FailedMount"));
    shell(&hosts, "touch /opt/cni/bin/broken");
    kubectl.set_up(&pod_manifest("victim", "exec sleep 100000", "", ""));
    wait_for_problem(&hosts, "pod default/victim: failed to set up the pod network", true);
    let problems = hosts.problems(0).unwrap();
    assert!(
        problems.contains("the plugin is broken") && !problems.contains("own-error"),
        "{problems}"
    );
    kubectl.ok(&["delete", "pod", "victim"]);
    wait_for_problem(&hosts, "PodRuntimeProblem", false);
}

#[test]
fn pod_without_a_network_still_waits_after_a_restart() {
    let Some((mut hosts, kubectl)) = start_with_chained_plugin() else { return };
    shell(&hosts, "touch /opt/cni/bin/broken");
    kubectl.set_up(&pod_manifest("victim", "exec sleep 100000", "", ""));
    kubectl.wait_for(&["get", "events"], |it| it.contains("the plugin is broken"));

    hosts.host(0).kill();
    shell(&hosts, "sed -i 's/is broken/is still broken/' /opt/cni/bin/pass-through");
    hosts.host(0).spawn_with(&["--network", "cni"]);
    hosts.host(0).wait_ready();
    kubectl.wait_for(&["get", "events"], |it| it.contains("the plugin is still broken"));
    assert_eq!(kubectl.field("pod/victim", ".status.phase"), "Pending");

    shell(&hosts, "rm /opt/cni/bin/broken");
    wait_pod_ready(&kubectl, "victim");
    assert_ne!(kubectl.field("pod/victim", ".status.podIP"), "");
}

#[test]
fn status_names_the_dns_rule_that_works_under_a_policy_plugin() {
    let Some((hosts, kubectl)) = start_with_chained_plugin() else { return };
    shell(
        &hosts,
        "mv /opt/cni/bin/pass-through /opt/cni/bin/calico
         sed -i s/pass-through/calico/ /etc/cni/net.d/10-test.conflist",
    );
    // The plugin that this pod started with is now uninstalled, which must not block its deletion.
    kubectl.ok(&["delete", "pod", "client", "--grace-period=1"]);
    kubectl.set_up(&pod_manifest("client", "exec sleep 100000", "", ""));
    wait_pod_ready(&kubectl, "client");
    let allow_egress = |rules: &str| {
        kubectl.apply(&format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: dns}}\n\
             spec: {{podSelector: {{}}, policyTypes: [Egress], egress: [{rules}]}}\n"
        ))
    };
    let usual = "{ports: [{port: 53, protocol: UDP}]}";
    allow_egress(usual);
    // The plugin has only Calico's name, so these rules enforce the policy for it.
    let (host, client) = (&hosts.all()[0], kubectl.field("pod/client", ".status.podIP"));
    host.nft(&format!(
        "table ip plugin {{
            chain pods {{ type filter hook input priority 0; ip saddr {client} udp dport != 53 drop; }}
        }}"
    ));
    wait_for_failure(&kubectl, "the plugin blocks DNS", RESOLVE_API);
    let advice = "10253/UDP and 10253/TCP to the ipBlock 10.96.0.10/32";
    wait_for_problem(&hosts, advice, true);

    let advised = "{to: [{ipBlock: {cidr: 10.96.0.10/32}}], ports: [{port: 10253, protocol: UDP}]}";
    allow_egress(&format!("{usual}, {advised}"));
    host.nft("insert rule ip plugin pods ip daddr 10.96.0.10 udp dport 10253 accept");
    wait_for_success(&kubectl, "the advised rule admits DNS", RESOLVE_API);
    wait_for_problem(&hosts, advice, false);
}
