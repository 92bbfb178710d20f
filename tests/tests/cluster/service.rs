//! The printed join command on a machine whose package has started a cluster. systemd is a stand-in; `tests/vm` has the
//! real one.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{TestHost, TestHosts, binary, skip};
use kactor_tests::tidy::root;

/// A host with an `/etc` of its own. Dropping it stops the service.
struct Machine<'a>(&'a TestHost);

impl<'a> Machine<'a> {
    fn with_package(host: &'a TestHost) -> Self {
        let dir = host.dir();
        for name in ["bin", "etc/kactor", "etc/default"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        symlink(binary::kactor(), dir.join("bin/kactor")).unwrap();
        symlink(kubectl_binaries().pop().unwrap(), dir.join("bin/kubectl")).unwrap();
        let systemctl = root().join("tests/tests/cluster/service/systemctl.sh");
        symlink(systemctl, dir.join("bin/systemctl")).unwrap();
        let (name, data_dir) = (host.name(), host.data_dir());
        let config = format!(
            "runtime: hollow\nnode-name: {name}\nlisten: {}\ndata-dir: {}\n",
            host.server(),
            data_dir.display()
        );
        fs::write(dir.join("etc/kactor/config.yaml"), config).unwrap();
        let machine = Self(host);
        machine.succeeds("systemctl start kactor && kactor status --wait --timeout 120");
        machine
    }

    fn run(&self, script: &str) -> ProcessOutput {
        let dir = self.0.dir();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &format!("mount --bind ../etc /etc && {script}")]);
        command.current_dir(dir.join("home")).env_clear().env("HOME", dir.join("home"));
        command.env("PATH", format!("{}/bin:{}", dir.display(), std::env::var("PATH").unwrap()));
        self.0.enter_netns(&mut command);
        process::run(&mut command, "")
    }

    #[track_caller]
    fn succeeds(&self, script: &str) -> String {
        let result = self.run(script);
        assert!(result.is_ok(), "{script}: {}", result.combined());
        result.stdout
    }

    /// The command must leave the service's process alone.
    #[track_caller]
    fn refuses(&self, script: &str, reason: &str) {
        let pid = self.succeeds("cat pid");
        let result = self.run(script);
        assert!(!result.is_ok() && result.stderr.contains(reason), "{}", result.combined());
        assert_eq!(self.succeeds("cat pid"), pid);
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.run("systemctl stop kactor");
    }
}

#[test]
fn printed_command_replaces_only_an_unused_cluster_and_leaves_the_service_running() {
    if kubectl_binaries().is_empty() {
        return skip("this needs kubectl");
    }
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    let [first, second] = hosts.all() else { unreachable!("there are two hosts") };
    let machine = Machine::with_package(second);
    let printed_command = |role: &str| {
        let printed = first.kactor(&["token", "create", "--role", role]).stdout;
        printed.lines().find(|it| it.contains("kactor up ")).unwrap().to_owned()
    };
    let revoked = printed_command("worker");
    assert!(first.kactor(&["token", "revoke", revoked.rsplit(' ').next().unwrap()]).is_ok());
    machine.refuses(&revoked, "rejected the join request");

    let command = format!("{} --node-label rack=b", printed_command("worker"));
    machine.succeeds("echo 'KACTOR_UP_FLAGS=\"--node-label rack=a\"' >/etc/default/kactor");
    machine.refuses(&command, "another value for --node-label");
    machine.succeeds("rm /etc/default/kactor && kubectl create secret generic precious");
    machine.refuses(&command, "secrets/precious in default");
    machine.succeeds("kubectl delete secret precious");

    let image = second.data_dir().join("images/imported");
    fs::create_dir_all(&image).unwrap();
    let output = machine.succeeds(&command);
    assert!(output.contains("before-join-") && output.contains("host-2 is ready"), "{output}");
    assert!(image.exists());
    let kubeconfig = first.kubeconfig();
    let node = format!("kubectl --kubeconfig {} get node -l rack=b", kubeconfig.display());
    assert!(machine.succeeds(&format!("test -e enabled && {node}")).contains("host-2   Ready"));

    let repeated = machine.succeeds(&command);
    assert!(!repeated.contains("before-join-") && repeated.contains("is ready"), "{repeated}");
}
