//! Pod networking with Debian's iptables, ufw, nftables and firewalld.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::*;

const CONDITION: &str = ".status.conditions[?(@.type==\"HostNetworkProblem\")]";

/// A cluster with the pods `client` and `server`, and a server outside the host.
struct FirewallFixture {
    kubectl: Kubectl,
    /// A script for `client` that succeeds if every kind of pod traffic passes.
    script: String,
    _external_server: TcpListener,
    hosts: TestHosts,
}

impl FirewallFixture {
    fn start(mut hosts: TestHosts) -> Self {
        let kubectl = start(&mut hosts);
        kubectl.set_up(&pod_manifest("server", "exec nc -ll -p 7000 -e true", "", ""));
        wait_pod_ready(&kubectl, "server");
        let server = kubectl.field("pod/server", ".status.podIP");
        let external_server = TcpListener::bind("10.203.0.254:7000").unwrap();
        let script = format!(
            "nc -w 2 {server} 7000 -e true; nc -w 2 10.203.0.254 7000 -e true; {CONNECT_TO_API}; {RESOLVE_API}"
        );
        Self { kubectl, script, _external_server: external_server, hosts }
    }

    #[track_caller]
    fn wait_for_traffic(&self, firewall: &str) {
        wait_for_success(&self.kubectl, &format!("pods work with {firewall}"), &self.script);
    }

    /// kactor's rules must not open the host's other ports, to pods or to anyone else.
    fn assert_other_ports_closed(&self) {
        let host = &self.hosts.all()[0];
        let server = host.in_netns(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap());
        let port = server.local_addr().unwrap().port();
        let from_pod = in_client(&self.kubectl, &format!("nc -w 1 10.96.0.10 {port} -e true"));
        assert!(!from_pod.is_ok(), "a pod reaches port {port} of the host");
        let address = (host.address(), port).into();
        assert!(TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_err());
    }

    fn doctor(&self) -> Value {
        let result = self.hosts.all()[0].kactor(&["doctor", "-o", "json"]);
        let findings: Vec<Value> = serde_json::from_str(&result.stdout).unwrap();
        findings.into_iter().find(|it| it["check"] == "firewall").unwrap()
    }

    #[track_caller]
    fn wait_for_verdict(&self, verdict: &str) -> Value {
        wait_until(&format!("the verdict of `doctor` is {verdict}"), || {
            let finding = self.doctor();
            if finding["verdict"] == verdict { Ok(finding) } else { Err(finding.to_string()) }
        })
    }

    #[track_caller]
    fn wait_for_condition(&self, status: &str) {
        let path = format!("jsonpath={{{CONDITION}.status}}");
        self.kubectl.wait_for(&["get", "node", "host-1", "-o", &path], |it| it == status);
    }

    /// Waits until `doctor` and the Node's condition report a problem, and returns the command that they suggest.
    fn suggested_command(&self) -> String {
        self.wait_for_condition("True");
        // If the firewall is replaced while kactor adds its rules, the condition first reports that failed write, which
        // suggests no command.
        let path = format!("jsonpath={{{CONDITION}.message}}");
        let get_message = ["get", "node", "host-1", "-o", &path];
        let message = self.kubectl.wait_for(&get_message, |it| it.contains("; run `"));
        // `found` is the message of the `doctor` check.
        assert_eq!(self.wait_for_verdict("fail")["found"], message);
        wait_until("the status reports the firewall", || {
            let status = self.hosts.all()[0].kactor(&["status"]).combined();
            if status.contains(&message) { Ok(()) } else { Err(status) }
        });
        message.split('`').nth(1).unwrap().to_owned()
    }

    fn assert_healthy(&self, firewall: &str) {
        self.wait_for_traffic(firewall);
        self.wait_for_condition("False");
        self.wait_for_verdict("pass");
    }
}

/// A process on the host that is killed when this is dropped.
struct Daemon(Child);

impl Daemon {
    fn start(hosts: &TestHosts, script: &str) -> Self {
        let host = &hosts.all()[0];
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(host.dir());
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        Self(host.in_netns(|| command.spawn().unwrap()))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn pods_work_with_iptables_ufw_and_nftables() {
    let required = ["/usr/sbin/iptables-nft", "/usr/sbin/iptables-legacy", "/usr/sbin/ufw"];
    let Some(hosts) = single_host(&required) else { return };
    // Docker sets this policy.
    shell(&hosts, "iptables-nft -P FORWARD DROP");
    let mut fixture = FirewallFixture::start(hosts);
    fixture.wait_for_traffic("Docker");
    let listed = shell(&fixture.hosts, "iptables-nft -S FORWARD");
    assert_eq!(listed.matches("kactor_").count(), 3, "{listed}");
    assert!(listed.contains("-m connmark --mark 0x4000/0x4000"), "{listed}");

    // `iptables-restore` changes how comments are stored. An older kactor (0.1.0-r2) also wrote a rule that
    // iptables cannot read. kactor must repair both at its next start.
    fixture.hosts.host(0).stop();
    let name = listed.split_whitespace().find(|it| it.contains("kactor_")).unwrap();
    shell(&fixture.hosts, "iptables-nft-save >saved; iptables-nft-restore <saved");
    let old_rule = format!("ct mark and 0x4000 == 0x4000 accept comment {name}");
    shell(&fixture.hosts, &format!("nft insert rule ip filter FORWARD {old_rule}"));
    assert!(!try_shell(&fixture.hosts, "iptables-nft -S FORWARD").is_ok());
    fixture.hosts.host(0).start();
    wait_until("the old rule is replaced", || {
        let current = try_shell(&fixture.hosts, "iptables-nft -S FORWARD").combined();
        if current == listed { Ok(()) } else { Err(current) }
    });

    shell(
        &fixture.hosts,
        "cp -a /etc/ufw ufw; mount --bind ufw /etc/ufw; ufw allow 6443/tcp >/dev/null; ufw --force enable",
    );
    fixture.assert_healthy("ufw");
    fixture.assert_other_ports_closed();
    assert!(shell(&fixture.hosts, "ufw status").contains("Status: active"));
    shell(&fixture.hosts, "ufw disable");

    shell(
        &fixture.hosts,
        "nft -f - <<END
        table inet firewall {
            chain in { type filter hook input priority 0; policy drop; iif lo accept; iifname eth0 tcp dport 6443 accept; ct state established accept; }
            chain through { type filter hook forward priority 0; counter reject; }
        }\nEND",
    );
    fixture.assert_healthy("nftables");
    fixture.assert_other_ports_closed();
    shell(&fixture.hosts, "nft list table inet firewall >saved; nft --check -f saved");

    shell(&fixture.hosts, "iptables-legacy -P FORWARD DROP");
    assert!(!in_client(&fixture.kubectl, &fixture.script).is_ok());
    shell(&fixture.hosts, &fixture.suggested_command());
    fixture.assert_healthy("iptables-legacy");

    let purged = fixture.hosts.all()[0].kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    let remaining_rules = shell(&fixture.hosts, "nft list ruleset");
    assert!(!remaining_rules.contains(name.trim_matches('"')), "{remaining_rules}");
}

#[test]
fn pods_work_with_firewalld_or_suggested_command_fixes_it() {
    let required = ["/usr/sbin/firewalld", "/usr/bin/dbus-daemon"];
    let Some(hosts) = single_host(&required) else { return };
    let socket = hosts.all()[0].dir().join("bus");
    let bus = format!("export DBUS_SYSTEM_BUS_ADDRESS=unix:path={}", socket.display());
    let bus_config = format!(
        r#"<busconfig><type>system</type><listen>unix:path={}</listen><auth>EXTERNAL</auth><policy context="default">
        <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"#,
        socket.display()
    );
    std::fs::write(socket.with_extension("conf"), bus_config).unwrap();
    let _bus = Daemon::start(&hosts, "exec dbus-daemon --nofork --config-file bus.conf");
    wait_until("D-Bus listens", || socket.exists().then_some(()).ok_or_else(String::new));
    shell(&hosts, "cp -a /etc/firewalld firewalld; mount --bind firewalld /etc/firewalld");
    let private_mounts = "mount -t tmpfs none /run; mount -t tmpfs none /var/log";
    let _firewalld = Daemon::start(
        &hosts,
        &format!(
            "{bus}; exec unshare -m sh -ec '{private_mounts}; exec firewalld --nofork --nopid'"
        ),
    );
    let open_api =
        format!("{bus}; firewall-cmd --permanent --add-port=6443/tcp; firewall-cmd --reload");
    wait_until("firewalld runs", || match try_shell(&hosts, &open_api) {
        result if result.is_ok() => Ok(()),
        result => Err(result.combined()),
    });
    let default_rules = shell(&hosts, "nft list table inet firewalld");
    let fixture = FirewallFixture::start(hosts);
    fixture.assert_healthy("firewalld");
    fixture.assert_other_ports_closed();
    shell(&fixture.hosts, &format!("{bus}; firewall-cmd --reload"));
    fixture.wait_for_traffic("a reloaded firewalld");

    // Since version 2.2, firewalld sets the `owner` flag on its table, so no other process can modify it. Here an
    // interactive `nft` holds firewalld's rules in that way.
    let hold_table = |rules: &str| {
        let file = fixture.hosts.all()[0].dir().join("owned.nft");
        let owned = rules.replacen('\n', "\nflags owner\n", 1);
        std::fs::write(&file, format!("delete table inet firewalld\n{owned}")).unwrap();
        shell(&fixture.hosts, "nft add table inet firewalld");
        let mut owner = Daemon::start(&fixture.hosts, "exec nft --interactive");
        writeln!(owner.0.stdin.as_mut().unwrap(), "include \"{}\"", file.display()).unwrap();
        wait_until("the table is owned", || {
            let listed = try_shell(&fixture.hosts, "nft list table inet firewalld").combined();
            if listed.contains("flags owner") { Ok(()) } else { Err(listed) }
        });
        owner
    };
    let owner = hold_table(&default_rules);
    let advice = fixture.suggested_command();
    assert!(!in_client(&fixture.kubectl, &fixture.script).is_ok());
    drop(owner);
    // The table was deleted with its owner, but firewalld expects to delete one when it reloads.
    shell(&fixture.hosts, "nft add table inet firewalld");
    let advised_rules =
        shell(&fixture.hosts, &format!("{bus}; ({advice}) >&2; nft list table inet firewalld"));
    let without_kactor: Vec<&str> =
        advised_rules.lines().filter(|it| !it.contains("kactor_")).collect();
    let _owner = hold_table(&without_kactor.join("\n"));
    fixture.assert_healthy("firewalld with a trusted source");
}
