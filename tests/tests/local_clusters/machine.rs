//! A laptop with root and an ordinary user: the calling thread's own network and mount namespace, with no route out.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::process::{self, BackgroundProcess, ProcessOutput};
use kactor_tests::harness::{binary, busybox, skip, wait_until};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

pub const USER_ID: u32 = 61_234;
/// An address of the machine besides loopback.
pub const ADDRESS: &str = "192.0.2.1";

/// Gives the user what a distribution's installer would.
const SET_UP: &str = r#"
    mount --make-rprivate /
    mkdir bin root user etc
    chmod 755 . && chown $ID:$ID user
    touch bin/kactor bin/kubectl && mount --bind "$KACTOR" bin/kactor && mount --bind "$KUBECTL" bin/kubectl
    [ -z "$KACTOR_PASTA_DIR" ] || cp -r "$KACTOR_PASTA_DIR"/pasta* bin
    { cat /etc/passwd; echo "tester:x:$ID:$ID::$PWD/user:/bin/sh"; } >etc/passwd
    echo tester:700000:65536 | tee etc/subuid >etc/subgid
    echo nameserver 127.0.0.53 >etc/resolv.conf
    for file in etc/*; do mount --bind $file /$file; done
    mkdir -p /dev/net
    for dir in /run /var/log /dev/net; do mount -t tmpfs -o mode=755 none $dir; done
    mknod -m 666 /dev/net/tun c 10 200
    ip link set lo up
"#;

/// A network with a gateway that does not exist.
pub const ADD_LAN: &str =
    "ip link set lo up; ip link add eth0 up type veth peer name peer0; ip link set peer0 up
    ip addr add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.254";

pub struct Machine {
    dir: TempDir,
}

impl Machine {
    pub fn new() -> Option<Self> {
        let programs = ["/usr/bin/pasta", "/usr/bin/newuidmap", busybox::BINARY];
        let is_possible =
            nix::unistd::geteuid().is_root() && programs.iter().all(|it| Path::new(it).exists());
        let Some(kubectl) = kubectl_binaries().pop().filter(|_| is_possible) else {
            skip("needs root, kubectl, passt, uidmap and busybox-static");
            return None;
        };
        let dir = tempfile::Builder::new()
            .prefix("kactor-laptop-")
            .tempdir()
            .expect("the test's directory is writable");
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
            .expect("root may create namespaces");
        let mut set_up = Command::new("sh");
        set_up.args(["-ec", SET_UP]).current_dir(dir.path()).env("ID", USER_ID.to_string());
        let result =
            process::run(set_up.env("KACTOR", binary::kactor()).env("KUBECTL", kubectl), "");
        assert!(result.is_ok(), "{result:?}");
        busybox::tarball_named(dir.path(), "busybox:1");
        Some(Self { dir })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn root(&self) -> Shell<'_> {
        Shell { machine: self, name: "root", id: 0 }
    }

    pub fn user(&self) -> Shell<'_> {
        Shell { machine: self, name: "user", id: USER_ID }
    }

    /// The command lines of all processes that name the machine's directory or are in its network namespace.
    pub fn processes(&self) -> Vec<String> {
        let own_network = fs::read_link("/proc/thread-self/ns/net").ok();
        let describe = |entry: fs::DirEntry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            let line = fs::read_to_string(entry.path().join("cmdline")).ok()?.replace('\0', " ");
            let is_ours = line.contains(self.dir.path().to_str()?)
                || fs::read_link(entry.path().join("ns/net")).ok() == own_network;
            (is_ours && pid != std::process::id()).then_some(line)
        };
        fs::read_dir("/proc").expect("/proc is mounted").flatten().filter_map(describe).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for shell in [self.root(), self.user()] {
            if std::thread::panicking() {
                eprintln!(
                    "{}",
                    shell.run("tail -n 20 clusters/*/*.log clusters/*/nodes/*/*.log").stdout
                );
            }
            shell.run("for it in clusters/[a-z]*; do kactor cluster delete ${it#*/}; done");
        }
        self.root().run("umount -l ../bin/* /etc/passwd /etc/subuid /etc/subgid /etc/resolv.conf");
    }
}

/// A host outside any local cluster. It is purged on drop, because its pods would outlive it.
pub struct PlainHost<'a> {
    shell: &'a Shell<'a>,
    purge: String,
    _up: BackgroundProcess,
}

impl Drop for PlainHost<'_> {
    fn drop(&mut self) {
        let result = self.shell.run(&self.purge);
        assert!(result.is_ok() || std::thread::panicking(), "{}", result.combined());
    }
}

/// Runs scripts as one user, in that user's home. `$IMAGE` is a tarball of `busybox:1`.
pub struct Shell<'a> {
    machine: &'a Machine,
    name: &'static str,
    id: u32,
}

impl Shell<'_> {
    pub fn command(&self, script: &str) -> Command {
        use std::os::unix::process::CommandExt;
        let home = self.machine.path(self.name);
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.machine.path("bin").display());
        let mut command = Command::new("/bin/bash");
        command
            .args(["-e", "-o", "pipefail", "-c", script])
            .uid(self.id)
            .gid(self.id)
            .current_dir(&home);
        command.env_clear().envs([("PATH", path.as_str()), binary::NO_CONFIG_FILE]);
        command.env("KACTOR_CLUSTERS_DIR", home.join("clusters")).env("HOME", home);
        command.env("IMAGE", self.machine.path("busybox.tar"));
        command
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> ProcessOutput {
        process::run(&mut self.command(script), "")
    }

    pub fn start(&self, script: &str) -> BackgroundProcess {
        BackgroundProcess::start(&mut self.command(script))
    }

    /// Runs `kactor up` with the data directory `name`, until its node is Ready.
    #[track_caller]
    pub fn start_host(&self, name: &str, flags: &str) -> PlainHost<'_> {
        let mut up = self.start(&format!(
            "exec kactor up --data-dir {name} --kubelet-dir {name}-kubelet {flags}"
        ));
        up.wait_for("is Ready");
        PlainHost { purge: format!("kactor down --purge --data-dir {name}"), shell: self, _up: up }
    }

    /// Returns stdout and stderr.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let result = self.run(script);
        assert!(result.is_ok(), "{script}\n{}", result.combined());
        result.combined()
    }

    #[track_caller]
    pub fn prints(&self, script: &str, expected: &str) {
        let output = self.ok(script);
        assert!(output.contains(expected), "{script}\nexpected {expected:?} in:\n{output}");
    }

    #[track_caller]
    pub fn fails(&self, script: &str, expected: &str) {
        let result = self.run(script);
        assert!(!result.is_ok() && result.combined().contains(expected), "{script}\n{result:?}");
    }

    #[track_caller]
    pub fn soon_prints(&self, script: &str, expected: &str) {
        wait_until(&format!("`{script}` prints {expected:?}"), || {
            let output = self.run(script).combined();
            if output.contains(expected) { Ok(()) } else { Err(output) }
        });
    }

    /// Serves `text` from the Deployment `web`, at web.localhost, at the NodePort 30080 and on the nodes' port 8080.
    #[track_caller]
    pub fn deploy_web(&self, text: &str) {
        self.deploy_web_with(text, "");
    }

    /// `flags` select the cluster for `kactor`.
    #[track_caller]
    pub fn deploy_web_with(&self, text: &str, flags: &str) {
        self.ok(&format!(
            r#"kactor image import {flags} - <$IMAGE
            kubectl apply -f - <<END
---
{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {{selector: {{matchLabels: {{app: web}}}},
  template: {{metadata: {{labels: {{app: web}}}}, spec: {{terminationGracePeriodSeconds: 0, containers: [{{name: web,
    image: "busybox:1", resources: {{limits: {{memory: 64Mi}}}},
    command: [sh, -c, "echo {text} | busybox tee /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]}}]}}}}}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{name: web}},
  spec: {{type: LoadBalancer, selector: {{app: web}}, ports: [{{port: 8080, nodePort: 30080}}]}}}}
END
            kubectl create ingress web --rule='web.localhost/*=web:8080'"#
        ));
    }
}
