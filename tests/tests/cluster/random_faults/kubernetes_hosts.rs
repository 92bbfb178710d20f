//! Three hosts with etcd and kube-apiserver as the control plane under test. A violation here is a fault of the checker.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use kactor_tests::harness::kubernetes::{API_FLAGS, binary_dir, write_credentials};
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, TestHosts, wait_until};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::control_plane::{ControlPlaneUnderTest, HOSTS, hosts_with_disks};
use crate::cluster::checker::history::ServerUnderTest;
use crate::cluster::workload::{ServerAddress, WorkloadTarget};

/// A process that is killed on drop.
struct ServerProcess(Child);

impl ServerProcess {
    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id() as i32), signal).unwrap();
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct KubernetesHosts {
    /// The etcd and the kube-apiserver of each host. They are dropped before their disks.
    processes: [[Option<ServerProcess>; 2]; HOSTS],
    hosts: TestHosts,
    /// etcd's `--initial-cluster-state`.
    cluster_state: &'static str,
}

impl KubernetesHosts {
    pub fn start() -> Option<Self> {
        let hosts = hosts_with_disks()?;
        let mut it = Self { processes: Default::default(), hosts, cluster_state: "new" };
        write_credentials(&it.credentials_dir(), 6443).unwrap();
        (0..HOSTS).for_each(|host| it.processes[host][0] = Some(it.spawn_etcd(host)));
        it.leader();
        // One after the other, because a start takes much CPU time and fails if it is too slow.
        for host in 0..HOSTS {
            let access = ClientAccess::from_kubeconfig(&it.target().kubeconfig).unwrap();
            let access = access.with_server(&it.hosts.all()[host].server(), "kubernetes");
            wait_until("kube-apiserver is ready", || {
                it.spawn(host);
                send(&access, &RestRequest::get("/readyz"))
            });
        }
        Some(it)
    }

    fn credentials_dir(&self) -> PathBuf {
        self.hosts.all()[0].dir().join("home")
    }

    fn url(&self, host: usize, port: u16) -> String {
        format!("http://{}:{port}", self.hosts.all()[host].address())
    }

    fn spawn_etcd(&self, host: usize) -> ServerProcess {
        let (client, peer) = (self.url(host, 2379), self.url(host, 2380));
        let members: Vec<_> =
            (0..HOSTS).map(|it| format!("m{it}={}", self.url(it, 2380))).collect();
        let mut command = Command::new("etcd");
        command
            .args(["--name", &format!("m{host}"), "--data-dir"])
            .arg(self.hosts.all()[host].data_dir())
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &members.join(",")])
            .args(["--initial-cluster-state", self.cluster_state]);
        self.spawn_process(host, command)
    }

    fn spawn_api_server(&self, host: usize) -> ServerProcess {
        let directory = binary_dir().expect("KUBERNETES names the directory of kube-apiserver");
        let mut command = Command::new(directory.join("kube-apiserver"));
        command.args(API_FLAGS).current_dir(self.credentials_dir());
        command.arg(format!("--bind-address={}", self.hosts.all()[host].address()));
        command.arg(format!("--etcd-servers={}", self.url(host, 2379)));
        self.spawn_process(host, command)
    }

    fn spawn_process(&self, host: usize, mut command: Command) -> ServerProcess {
        let host = &self.hosts.all()[host];
        let namespace = host.in_netns(|| File::open("/proc/thread-self/ns/net")).unwrap();
        // A failed test prints the end of this file.
        let log = File::options().create(true).append(true).open(host.dir().join("logs/stderr"));
        // SAFETY: both calls are single system calls, and the file stays open in the child.
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(setns(&namespace, CloneFlags::CLONE_NEWNET)?)
            });
        }
        let child = command.stderr(log.unwrap()).spawn();
        ServerProcess(child.unwrap_or_else(|it| panic!("failed to start {command:?}: {it}")))
    }

    fn call_etcd(&self, host: usize, path: &str, body: &Value) -> Result<Value, String> {
        let access = ClientAccess::plaintext(&format!("{}:2379", self.hosts.all()[host].address()));
        send(&access, &RestRequest::post(&format!("/v3/{path}"), body))
    }

    /// Adds or removes the host's etcd member through another host, until that one lists the result.
    fn set_membership(&self, host: usize, is_member: bool) {
        let (other, urls) = ((host + 1) % HOSTS, json!([self.url(host, 2380)]));
        wait_until("etcd has changed its membership", || {
            let list = self.call_etcd(other, "cluster/member/list", &json!({}))?;
            let mut members = list["members"].as_array().into_iter().flatten();
            let (path, body) = match (members.find(|it| it["peerURLs"] == urls), is_member) {
                (Some(member), false) => ("cluster/member/remove", json!({"ID": member["ID"]})),
                (None, true) => ("cluster/member/add", json!({"peerURLs": urls})),
                _ => return Ok(()),
            };
            Err(format!("{:?}", self.call_etcd(other, path, &body)))
        });
    }
}

fn send(access: &ClientAccess, request: &RestRequest) -> Result<Value, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match runtime.block_on(async { RestConnection::open(access).await?.send(request).await }) {
        Ok(response) if response.is_ok() => Ok(response.text().parse().unwrap_or_default()),
        Ok(response) => Err(response.text()),
        Err(error) => Err(format!("{error:#}")),
    }
}

impl ControlPlaneUnderTest for KubernetesHosts {
    fn hosts(&mut self) -> &mut TestHosts {
        &mut self.hosts
    }

    fn target(&self) -> WorkloadTarget {
        let addresses = self.hosts.all().iter().map(|it| it.server());
        WorkloadTarget {
            kubeconfig: self.credentials_dir().join("kubeconfig"),
            servers: addresses
                .map(|address| ServerAddress { address, name: "kubernetes".into() })
                .collect(),
            server: ServerUnderTest::KubeApiserver,
        }
    }

    fn leader(&self) -> usize {
        let is_leader = |host: &usize| {
            let status = self.call_etcd(*host, "maintenance/status", &json!({}));
            status.is_ok_and(|it| it["leader"] == it["header"]["member_id"])
        };
        wait_until("etcd has a leader", || (0..HOSTS).find(is_leader).ok_or("none".to_owned()))
    }

    /// Starts whichever of the two processes is not running.
    fn spawn(&mut self, host: usize) {
        for (slot, spawn) in [Self::spawn_etcd, Self::spawn_api_server].into_iter().enumerate() {
            let process = self.processes[host][slot].as_mut();
            if process.is_none_or(|it| it.0.try_wait().unwrap().is_some()) {
                self.processes[host][slot] = Some(spawn(self, host));
            }
        }
    }

    fn kill(&mut self, host: usize) {
        self.processes[host] = [None, None];
    }

    /// Only etcd stops cleanly. kube-apiserver has no data, and would wait a minute for its watches.
    fn stop(&mut self, host: usize) {
        self.processes[host][1] = None;
        if let Some(mut etcd) = self.processes[host][0].take() {
            etcd.signal(Signal::SIGTERM);
            etcd.0.wait().unwrap();
        }
    }

    fn set_paused(&mut self, host: usize, is_paused: bool) {
        let signal = if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT };
        self.processes[host].iter().flatten().for_each(|it| it.signal(signal));
    }

    /// kube-apiserver also exits if etcd has no quorum while it starts.
    fn restart_exited(&mut self, host: usize, _had_full_disk: bool) {
        self.spawn(host);
    }

    fn remove_member(&mut self, host: usize) {
        self.set_membership(host, false);
        self.kill(host);
        std::fs::remove_dir_all(self.hosts.all()[host].data_dir()).unwrap();
    }

    fn add_member(&mut self, host: usize) {
        self.set_membership(host, true);
        self.cluster_state = "existing";
        self.spawn(host);
    }
}
