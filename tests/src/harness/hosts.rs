//! Several hosts on one machine, each with its own network namespace, address, kactor process and disk.
//!
//! The calling thread enters its own namespace, the client namespace, which contains the bridge that connects the
//! hosts. Clients started by that thread can therefore reach every host, even a partitioned one, and no traffic leaves
//! the machine. Host addresses start at 10.203.0.1 in every test, because each client namespace is isolated. Everything
//! is cleaned up on drop, also after a panic. If the test gets SIGKILL, the kernel kills the processes and removes
//! their namespaces; only a loop mount would remain.

mod clock;
mod disk;
mod host;
mod link_model;
mod nat;
mod netns;
mod relay;
mod tun;

use std::time::Duration;

use tempfile::TempDir;

pub use self::clock::FakeClock;
pub use self::disk::LoopDisk;
pub use self::host::TestHost;
pub use self::link_model::{LinkProfile, LinkStats};
pub use self::nat::NatRouter;
use self::netns::{TestNetns, run_ip};
use self::relay::PacketRelay;
use super::process::ProcessOutput;
use super::skip::skip;
use super::wait::{PollTimeout, WAIT_TIMEOUT, wait_until};

/// The RNG seed of `PacketRelay`, which emulates slow or lossy links. Runs also depend on timing, so any seed will do.
const RELAY_SEED: u64 = 0x6b61_6374_6f72;

/// The hosts of one test, named host-1, host-2 and so on.
pub struct TestHosts {
    hosts: Vec<TestHost>,
    /// Started when a link profile is first set.
    relay: Option<PacketRelay>,
    _dir: TempDir,
}

impl TestHosts {
    /// Creates the hosts and their network without starting kactor. If that is not possible here, reports a skip and
    /// returns `None`.
    ///
    /// # Panics
    /// If `ip` or `nft` is missing.
    #[track_caller]
    pub fn new(n: u8) -> Option<Self> {
        assert!((1..=32).contains(&n), "the number of hosts must be between 1 and 32");
        if !nix::unistd::geteuid().is_root() {
            skip("creating a network namespace for each host needs root");
            return None;
        }
        let dir = tempfile::Builder::new().prefix("kactor-hosts-").tempdir();
        let dir = dir.expect("failed to create a temporary directory");
        kactor_lan::enter_new_switch(run_ip).expect("root can create network namespaces");
        let client_namespace = TestNetns::of_this_thread();
        let hosts = (1..=n).map(|index| {
            let (switch, address) =
                (client_namespace.path().to_owned(), kactor_lan::address(index));
            let namespace =
                TestNetns::entered_by(move || kactor_lan::enter_new_host(index, &switch, run_ip));
            namespace.nft(
                "table inet kactor_test {
                    set blocked { type ipv4_addr; }
                    chain input { type filter hook input priority -400; ip saddr @blocked drop; }
                }",
            );
            namespace.wait_link_up("eth0");
            client_namespace.wait_link_up(&kactor_lan::port(index));
            client_namespace.wait_link_up(kactor_lan::BRIDGE);
            TestHost::new(format!("host-{index}"), address, namespace, dir.path())
        });
        Some(Self { hosts: hosts.collect(), relay: None, _dir: dir })
    }

    /// Creates a cluster of `n` hosts: the first bootstraps it, and the others join with the command that `token
    /// create` prints.
    ///
    /// # Panics
    /// If a host is not ready in time.
    #[track_caller]
    pub fn cluster(n: u8) -> Option<Self> {
        let mut hosts = Self::new(n)?;
        hosts.host(0).start();
        for index in 1..hosts.len() {
            hosts.join(index, "any");
        }
        hosts.wait_voters(if n >= 3 { 3 } else { 1 });
        hosts.all().iter().for_each(TestHost::wait_node_ready);
        Some(hosts)
    }

    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// Indexes start at 0: `host(0)` is host-1.
    pub fn host(&mut self, index: usize) -> &mut TestHost {
        &mut self.hosts[index]
    }

    pub fn all(&self) -> &[TestHost] {
        &self.hosts
    }

    /// Joins a host using a new token with this role, created on the first running host.
    #[track_caller]
    pub fn join(&mut self, index: usize, role: &str) {
        let join_args = self.join_args(role);
        let args: Vec<&str> = join_args.iter().map(String::as_str).collect();
        self.hosts[index].spawn_with(&args);
        self.hosts[index].wait_ready();
    }

    /// Returns the `kactor up` arguments that `kactor token create` prints.
    #[track_caller]
    pub fn join_args(&mut self, role: &str) -> Vec<String> {
        // The request fails during an election, which a stalled host can cause at any time.
        let result = wait_until("a join token is created", || {
            let result = self.any_running().kactor(&["token", "create", "--role", role]);
            if result.is_ok() { Ok(result) } else { Err(result.combined()) }
        });
        let line = result.stdout.lines().find_map(|it| it.trim().strip_prefix("kactor up "));
        let line =
            line.unwrap_or_else(|| panic!("no join command in the output: {}", result.combined()));
        // On a machine with the package, that flag would hand the join to the machine's own service.
        line.split_whitespace().filter(|it| *it != "--as-service").map(str::to_owned).collect()
    }

    /// Returns a host whose kactor is running and not frozen.
    #[track_caller]
    fn any_running(&self) -> &TestHost {
        self.hosts.iter().find(|it| it.is_running()).expect("at least one host is running")
    }

    /// `kactor status -o json` of a host.
    pub fn status(&self, index: usize) -> Result<serde_json::Value, String> {
        let result: ProcessOutput = self.hosts[index].kactor(&["status", "-o", "json"]);
        result.json()
    }

    /// The problems that a host reports, except a slow disk, as a JSON array.
    pub fn problems(&self, index: usize) -> Result<String, String> {
        let status = self.status(index)?;
        Ok(serde_json::Value::from_iter(super::health::problems(&status).cloned()).to_string())
    }

    /// Waits until every running host reports `n` voters and a leader.
    #[track_caller]
    pub fn wait_voters(&self, n: usize) {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            let mismatches: Vec<String> =
                self.running().map(|it| self.voter_mismatch(it, n)).collect();
            if mismatches.iter().all(String::is_empty) {
                return;
            }
            assert!(
                !timeout.is_expired(),
                "timed out waiting for {n} voters: {}",
                mismatches.join("\n")
            );
            timeout.pause();
        }
    }

    /// Returns an empty string if the host reports a leader and `n` voters, or is a worker, which knows neither.
    /// Otherwise returns what it reports.
    fn voter_mismatch(&self, index: usize, n: usize) -> String {
        match self.status(index) {
            Ok(status) if status["role"] == "worker" => String::new(),
            Ok(status) => {
                let voters = roles(&status).filter(|it| *it == "voter").count();
                let has_leader = self.leader_in_status(&status).is_some();
                if voters == n && has_leader { String::new() } else { format!("{status:#}") }
            }
            Err(error) => error,
        }
    }

    pub fn running(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|it| self.hosts[*it].is_running())
    }

    fn leader_in_status(&self, status: &serde_json::Value) -> Option<usize> {
        let name = status["leader"].as_str()?;
        self.hosts.iter().position(|it| it.name() == name)
    }

    /// Waits until the running control hosts agree on a leader and returns its index.
    #[track_caller]
    pub fn leader(&self) -> usize {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            let reported: Vec<Option<usize>> = self
                .running()
                .map(|it| self.status(it).unwrap_or_default())
                .filter(|it| it["role"] != "worker")
                .map(|it| self.leader_in_status(&it))
                .collect();
            match reported.first() {
                Some(Some(leader))
                    if reported.iter().all(|it| it == &reported[0])
                        && self.hosts[*leader].is_running() =>
                {
                    return *leader;
                }
                _ => assert!(
                    !timeout.is_expired(),
                    "the hosts do not agree on a leader: {reported:?}"
                ),
            }
            timeout.pause();
        }
    }

    /// Drops all packets from `from` to `to`. The other direction is unaffected.
    pub fn block_traffic(&self, from: usize, to: usize) {
        let address = self.hosts[from].address();
        self.hosts[to]
            .namespace()
            .nft(&format!("add element inet kactor_test blocked {{ {address} }}"));
    }

    /// Partitions the host from all others. Clients can still reach it.
    pub fn isolate(&self, index: usize) {
        for other in (0..self.hosts.len()).filter(|it| *it != index) {
            self.block_traffic(index, other);
            self.block_traffic(other, index);
        }
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        for host in &self.hosts {
            host.namespace().nft("flush set inet kactor_test blocked");
        }
    }

    /// Applies `profile` to all traffic between hosts. Client traffic is unaffected.
    #[track_caller]
    pub fn set_link_profiles(&mut self, profile: LinkProfile) {
        self.relay().set(profile, |_, _| true);
    }

    /// Applies `profile` to the traffic from `from` to `to`.
    #[track_caller]
    pub fn set_link_profile(&mut self, from: usize, to: usize, profile: LinkProfile) {
        self.relay().set(profile, |a, b| (a, b) == (from, to));
    }

    /// Returns the packet counters from one host to another, since the relay was started.
    #[track_caller]
    pub fn link_stats(&mut self, from: usize, to: usize) -> LinkStats {
        self.relay().stats(from, to)
    }

    #[track_caller]
    fn relay(&mut self) -> &PacketRelay {
        let endpoints =
            || self.hosts.iter().map(|it| (it.address(), it.namespace())).collect::<Vec<_>>();
        self.relay.get_or_insert_with(|| PacketRelay::start(&endpoints(), RELAY_SEED))
    }

    /// Sleeps to let a fault take effect, when there is no condition to wait for.
    pub fn run_for(&self, duration: Duration) {
        std::thread::sleep(duration);
    }
}

/// Returns the role of each host in the output of `kactor status -o json`.
pub fn roles(status: &serde_json::Value) -> impl Iterator<Item = &str> {
    let hosts = status["hosts"].as_array().map(Vec::as_slice).unwrap_or_default();
    hosts.iter().filter_map(|it| it["role"].as_str())
}
