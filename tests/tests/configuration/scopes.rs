//! Hosts keep and forget each setting as the table of settings says, which these tests read from `kactor config`.

use std::process::Command;

use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::{Kubectl, TestHost, TestHosts, binary, process, skip, wait_until};
use serde_json::Value;

use super::{assert_fails_with, stdout_of};

/// Of a host that joins.
const MEMBER_FLAGS: &[&str] = &[
    "--listen=10.203.0.2:7443",
    "--node-ip=10.203.0.2",
    "--node-name=second",
    "--runtime=hollow",
    "--peer=10.203.0.1:6443",
    "--tls-san=api.example",
    "--cluster-domain=edge.example",
    "--load-balancer-pool=10.203.0.200",
    "--max-pods=7",
    "--kubelet-listen=10.203.0.2:10999",
    "--node-external-ip=10.203.0.201",
    "--history-max-age=1h",
];
const CIDR_FLAGS: &[&str] = &["--pod-cidr=10.42.0.0/16", "--service-cidr=10.43.0.0/16"];
/// Of the only host of a cluster.
const TUNNEL_FLAGS: &[&str] =
    &["--listen=10.203.0.1:7443", "--pod-encryption=on", "--nat=10.203.0.77"];
const CNI_FLAGS: &[&str] = &["--network=cni"];
const NODE_FLAGS: &[&str] =
    &["--node-label=KEY=a", "--node-taint=KEY=b:NoSchedule", "--provider-id=c"];
/// Each differs from its default. Nothing is due during the test.
const BACKUP_FLAGS: &[&str] = &[
    "--snapshot-schedule=@every 1000h",
    "--snapshot-retention=99",
    "--snapshot-age-recipient=age1x7v8gvxy50wg3s4qh7hpsq0f9t43ck69edhvmyhh0gw0ycr26uzqss92n0",
    "--s3",
    "--s3-bucket=backups",
    "--s3-endpoint=127.0.0.1:9",
    "--s3-folder=f",
    "--s3-region=r",
    "--s3-retention=99",
    "--s3-skip-ssl-verify",
    "--volume-backup-class=c",
    "--volume-backup-retention=99",
    "--volume-backup-schedule=@every 1000h",
    "--volume-backup-selector=a=b",
    "--volume-backup-verify=99",
    "--s3-access-key=a",
    "--s3-secret-key=b",
];
/// These are fields of the bucket's record, and `kactor config` does not show them one by one.
const PARTS_OF_BUCKET: &[&str] = &[
    "s3-bucket-lookup-type",
    "s3-credentials-file",
    "s3-endpoint-ca",
    "s3-insecure",
    "s3-timeout",
];
/// `repair::changed_flags` unsets the first, with a CRI runtime. The second cannot be unset.
const TESTED_ELSEWHERE: &[&str] = &["cri-endpoint", "volume-backup-key-file"];

fn name_of(flag: &str) -> &str {
    flag.trim_start_matches('-').split('=').next().unwrap()
}

/// The output of `kactor config -o json`.
struct Config(Vec<Value>);

impl Config {
    fn parse(output: &str) -> Self {
        let config: Value = serde_json::from_str(output).unwrap();
        Self(config["settings"].as_array().unwrap().clone())
    }

    fn of(host: &TestHost) -> Self {
        Self::parse(&stdout_of(host.kactor(&["config", "-o", "json"])))
    }

    fn get(&self, flag: &str) -> &Value {
        self.0.iter().find(|it| it["name"] == name_of(flag)).unwrap()
    }

    fn has_value_of(&self, flag: &str) -> bool {
        self.get(flag)["value"] == flag.split_once('=').unwrap().1
    }
}

fn restart(host: &mut TestHost, flags: &[&str]) {
    if host.is_running() {
        assert!(host.stop().success());
    }
    host.spawn_with(flags);
    host.wait_ready();
}

/// Waits, because a setting of the cluster is stored shortly after the start.
fn wait_for_kept(host: &TestHost, flags: &[&str], is_kept: impl Fn(&Value) -> bool) {
    wait_until("the host has the settings that the table says", || {
        let config = Config::of(host);
        let wrong = flags.iter().find(|it| config.has_value_of(it) != is_kept(config.get(it)));
        wrong.map_or(Ok(()), |it| Err(config.get(it).to_string()))
    });
}

/// Restarts a host that runs with `flags`: without them, with `--unset`, and without that.
fn check_kept_until_unset(host: &mut TestHost, flags: &[&str]) {
    wait_for_kept(host, flags, |_| true);
    restart(host, &[]);
    wait_for_kept(host, flags, |it| it["scope"] != "start");
    let config = Config::of(host);
    let ways = flags.iter().map(|it| config.get(it)["unset"].as_str().unwrap());
    let ways = ways.filter_map(|it| it.strip_prefix('`')?.strip_suffix('`'));
    restart(host, &ways.flat_map(|it| it.split(' ')).collect::<Vec<_>>());
    restart(host, &[]);
    wait_for_kept(host, flags, |it| it["unset"].as_str().unwrap().starts_with("not possible"));
}

#[test]
fn every_lasting_setting_is_tested() {
    let mut command = Command::new(binary::kactor());
    command.args(["config", "--config", "/dev/null", "-o", "json"]);
    let config = Config::parse(&stdout_of(process::run(&mut command, "")));
    let tested = [
        MEMBER_FLAGS,
        CIDR_FLAGS,
        TUNNEL_FLAGS,
        CNI_FLAGS,
        NODE_FLAGS,
        BACKUP_FLAGS,
        PARTS_OF_BUCKET,
        TESTED_ELSEWHERE,
    ]
    .concat();
    for setting in config.0.iter().filter(|it| it["scope"] != "start") {
        assert!(tested.iter().any(|it| setting["name"] == name_of(it)), "no test for {setting}");
    }
}

#[test]
fn member_keeps_its_settings_until_they_are_unset() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    restart(hosts.host(0), CIDR_FLAGS);
    let join_args = hosts.join_args("control");
    let host = hosts.host(1);
    host.omit_saved_flags();
    host.set_runtime("embedded"); // What `--unset runtime` leads to, and the harness must remove.
    let first_flags = MEMBER_FLAGS.iter().copied().filter(|it| name_of(it) != "peer");
    restart(host, &first_flags.chain(join_args.iter().map(String::as_str)).collect::<Vec<_>>());
    restart(host, MEMBER_FLAGS);
    check_kept_until_unset(host, &[MEMBER_FLAGS, CIDR_FLAGS].concat());

    // Unsetting this leaves the host's record as it is.
    let recorded_address = ["--listen=10.203.0.2:6443"];
    restart(host, &recorded_address);
    check_kept_until_unset(host, &recorded_address);
}

#[test]
fn only_host_keeps_its_network_settings_until_they_are_unset() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    let host = hosts.host(0);
    host.omit_saved_flags();
    host.set_runtime("embedded");
    for flags in [TUNNEL_FLAGS, CNI_FLAGS] {
        restart(host, flags);
        check_kept_until_unset(host, flags);
    }
}

#[test]
fn node_keeps_its_address_labels_and_taints_without_the_flags() {
    let Some(program) = kubectl_binaries().pop() else { return skip("this needs kubectl") };
    let Some(mut hosts) = TestHosts::new(1) else { return };
    let host = hosts.host(0);
    host.listen_on_all_addresses();
    host.ip("addr add 10.0.0.1/24 dev eth0");
    restart(host, &[NODE_FLAGS, &["--node-ip=10.0.0.1"]].concat());
    let kubectl = Kubectl::for_host(program, host, "default").with_server(&host.server());
    let wait_for_node = |expected: &str| {
        let path = "jsonpath={.status.addresses[0].address},{.metadata.labels.KEY},{.spec.taints[*].value},{.spec.providerID}";
        kubectl.wait_for(&["get", "node", "host-1", "-o", path], |it| it == expected);
    };
    restart(host, &[]);
    assert_eq!(Config::of(host).get("node-ip")["source"], "saved");
    wait_for_node("10.0.0.1,a,b,c");
    for name in ["node-label", "node-taint"] {
        let way = Config::of(host).get(name)["unset"].as_str().unwrap().replace("NODE", "host-1");
        kubectl.ok(&way.trim_matches('`').split(' ').skip(1).collect::<Vec<_>>());
    }

    // A VPN that is down must not move the Node to the card of the default route.
    assert!(host.stop().success());
    host.ip("addr del 10.0.0.1/24 dev eth0");
    assert_fails_with(&process::run(&mut host.up_command(&[]), ""), "`--unset node-ip`");
    restart(host, &["--unset=node-ip"]);
    wait_for_node(&format!("{},,,c", host.address()));
}

#[test]
fn backup_settings_reach_other_hosts_until_they_are_omitted() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.join(1, "control");
    for flags in [BACKUP_FLAGS, &[]] {
        restart(hosts.host(1), flags);
        wait_until("the other host has the settings of the cluster", || {
            let config = Config::of(&hosts.all()[0]);
            let is_given = |it: &Value| flags.iter().any(|flag| it["name"] == name_of(flag));
            let wrong = config.0.iter().find(|it| {
                (it["source"] == "cluster") != (it["scope"] == "cluster" && is_given(it))
            });
            wrong.map_or(Ok(()), |it| Err(it.to_string()))
        });
    }
}
