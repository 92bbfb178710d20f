//! Compares the addresses that the cluster records with those over which this host's connections really run.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_cluster::host::NO_PORT;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_transport::{HostTransport, ProvedAddress};
use tokio::net::TcpStream;

use super::nat::Nat;
use crate::config::HostConfig;
use crate::host_facts;
use crate::network::node_address::NodeAddress;

/// Long enough for TCP to repeat a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How many peers are compared. Each costs a route lookup.
const PEERS_MAX: usize = 16;

pub(crate) const JOIN_ADDRESS: &str = "join-address";
const MONITOR: TaskSpec = TaskSpec::new(
    JOIN_ADDRESS,
    Executor::Node,
    "tests the recorded address of the control host that this host joined at another one",
)
.with_backoff(Duration::from_secs(5), Duration::from_secs(15))
.with_start_delay(Duration::from_secs(5))
.quiet();
const MONITOR_INTERVAL: Duration = Duration::from_secs(60);

fn is_own_ip(address: SocketAddr) -> bool {
    host_facts::source_address_for(address) == Some(address.ip())
}

/// Whether `recorded` would lead back to this machine, although its host was reached on another one.
pub(crate) fn is_this_machine(recorded: SocketAddr, reached_at: SocketAddr) -> bool {
    is_own_ip(recorded) && !is_own_ip(reached_at)
}

/// Whether a program accepts connections at the address.
pub(crate) async fn accepts_connections(env: &Env, address: SocketAddr) -> bool {
    tokio::select! {
        biased;
        stream = TcpStream::connect(address) => stream.is_ok(),
        () = env.sleep(CONNECT_TIMEOUT) => false,
    }
}

/// Pods reach the API and other hosts' pods at the recorded addresses, so a connection between the hosts is not enough.
pub(crate) async fn describe_unusable_record(env: &Env, proved: &ProvedAddress) -> Option<String> {
    let ProvedAddress { host, address, recorded } = proved;
    let (ip, recorded_ip) = (address.ip(), recorded.ip());
    if is_this_machine(*recorded, *address) {
        return Some(format!(
            "host {host} has the address {recorded_ip}, which this machine has too, so pods here cannot reach its \
             pods there; restart kactor on {host} with `--node-ip {ip}`"
        ));
    }
    (!accepts_connections(env, *recorded).await).then(|| {
        format!(
            "this host reaches {host} at {address}, but not at its recorded address {recorded}, where pods look for \
             the API; restart kactor on {host} with `--node-ip {ip}` if that machine has this address, and else \
             with `--nat {ip} --pod-encryption on`"
        )
    })
}

/// The checks of `kactor status`.
#[derive(Clone)]
pub(crate) struct AddressCheck {
    env: Env,
    proved: Option<ProvedAddress>,
    /// `None` if a flag or a join has chosen the address.
    guessed: Option<NodeAddress>,
}

impl AddressCheck {
    pub fn new(env: &Env, config: &HostConfig) -> Self {
        let address = config.node_address();
        let has_joined = config.identity.as_ref().is_some_and(|it| it.joined);
        let is_guess = address.flag.is_unspecified() && config.nat == Nat::Off && !has_joined;
        Self {
            env: env.clone(),
            proved: config.proved_address(),
            guessed: is_guess.then_some(address),
        }
    }

    /// Only this host can see the problem. The monitor's errors take it to the `status` of the other hosts.
    pub fn start_monitor(&self, connections: &Arc<HostTransport>) {
        if self.proved.is_some() {
            let (check, connections) = (self.clone(), connections.clone());
            self.env.start_task(MONITOR, move || Monitor {
                check: check.clone(),
                connections: connections.clone(),
            });
        }
    }

    pub async fn problems(&self, connections: &HostTransport) -> Vec<String> {
        let unusable = self.test_recorded_address(connections).await;
        unusable.into_iter().chain(self.describe_wrong_guess(connections)).collect()
    }

    async fn test_recorded_address(&self, connections: &HostTransport) -> Option<String> {
        let is_current = |proved: &&ProvedAddress| {
            let entry = connections.directory().get(&proved.host);
            entry.is_some_and(|it| it.address == Some(proved.recorded))
                && connections.connected_hosts().borrow().contains(&proved.host)
        };
        describe_unusable_record(&self.env, self.proved.as_ref().filter(is_current)?).await
    }

    /// The first host has only its default route to go by, and the others may join it over another network.
    fn describe_wrong_guess(&self, connections: &HostTransport) -> Option<String> {
        let own = host_facts::addresses(self.guessed?.preferred_ip())[0];
        let connected = connections.connected_hosts().borrow().clone();
        let (peer, source) = connected.iter().take(PEERS_MAX).find_map(|peer| {
            let address = connections.directory().get(peer)?.address?;
            let is_comparable =
                address.is_ipv4() && address.port() != NO_PORT && !is_own_ip(address);
            let source = host_facts::source_address_for(address).filter(|_| is_comparable)?;
            (source != own && !source.is_loopback()).then_some((peer, source))
        })?;
        let host = connections.host();
        Some(format!(
            "host {host} reaches {peer} from {source}, but its Node has the address {own}, so its pods' traffic \
             takes that network, which may be public; restart kactor there with `--node-ip {source}`, or with \
             `--node-ip {own}` to keep it"
        ))
    }
}

struct Monitor {
    check: AddressCheck,
    connections: Arc<HostTransport>,
}

impl Task for Monitor {
    async fn activate(&mut self) -> TaskResult {
        match self.check.test_recorded_address(&self.connections).await {
            Some(problem) => Err(TaskError::new(problem)),
            None => Ok(Next::After(MONITOR_INTERVAL)),
        }
    }
}
