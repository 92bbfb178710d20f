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
use super::node_ip::NodeIp;
use crate::config::HostConfig;
use crate::host_facts;
use crate::network::node_address::NodeAddress;

/// Long enough for TCP to repeat a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How many peers are compared. Each costs a route lookup.
const PEERS_MAX: usize = 16;

pub(crate) const ADDRESS_CHECK: &str = "address-check";
const MONITOR: TaskSpec = TaskSpec::new(
    ADDRESS_CHECK,
    Executor::Node,
    "tests this host's --node-ip, and the recorded address of a control host that it joined at another one",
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
    (!accepts_connections(env, *recorded).await).then(|| describe_closed_record(proved))
}

fn describe_closed_record(ProvedAddress { host, address, recorded }: &ProvedAddress) -> String {
    let (ip, port) = (address.ip(), recorded.port());
    let restart = (ip != recorded.ip()).then(|| {
        format!(
            "restart kactor on {host} with `--node-ip {ip}` if that machine has this address, and else with \
             `--nat {ip} --pod-encryption on`"
        )
    });
    let forward = (port != address.port())
        .then(|| format!("forward TCP and UDP port {port} of {ip} to the same port of {host}"));
    let remedies: Vec<String> = forward.into_iter().chain(restart).collect();
    format!(
        "this host reaches {host} at {address}, but not at its recorded address {recorded}, where pods look for the \
         API; {}",
        remedies.join(", and ")
    )
}

/// The checks of `kactor status`.
#[derive(Clone)]
pub(crate) struct AddressCheck {
    env: Env,
    node: String,
    node_ip: Option<NodeIp>,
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
            node: config.node_name.clone(),
            node_ip: config.node_ip,
            proved: config.proved_address(),
            guessed: is_guess.then_some(address),
        }
    }

    /// Only this host can see these problems. The monitor's errors take them to the `status` of the other hosts.
    pub fn start_monitor(&self, connections: &Arc<HostTransport>) {
        if self.proved.is_some() || self.node_ip.is_some() {
            let (check, connections) = (self.clone(), connections.clone());
            self.env.start_task(MONITOR, move || Monitor {
                check: check.clone(),
                connections: connections.clone(),
            });
        }
    }

    pub async fn problems(&self, connections: &HostTransport) -> Vec<String> {
        let mut problems = self.test_addresses(connections).await;
        problems.extend(self.describe_wrong_guess(connections));
        problems
    }

    async fn test_addresses(&self, connections: &HostTransport) -> Vec<String> {
        let unusable = self.test_recorded_address(connections).await;
        self.describe_lost_node_ip().into_iter().chain(unusable).collect()
    }

    fn describe_lost_node_ip(&self) -> Option<String> {
        let lost = self.node_ip?.find_unassigned().ok()??;
        Some(format!(
            "host {} no longer has its --node-ip {lost}, at which its Node and load balancers are still listed, and \
             would not start again; restart kactor there with another one, or with `--unset node-ip`",
            self.node
        ))
    }

    /// The record may have changed since the join, for example because somebody followed the advice.
    async fn test_recorded_address(&self, connections: &HostTransport) -> Option<String> {
        let proved = self.proved.clone()?;
        let recorded = connections.directory().get(&proved.host)?.address?;
        let is_connected = connections.connected_hosts().borrow().contains(&proved.host);
        if !is_connected || recorded == proved.address || recorded.port() == NO_PORT {
            return None;
        }
        describe_unusable_record(&self.env, &ProvedAddress { recorded, ..proved }).await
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
        let problems = self.check.test_addresses(&self.connections).await;
        if problems.is_empty() {
            Ok(Next::After(MONITOR_INTERVAL))
        } else {
            Err(TaskError::several(problems))
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::HostId;

    use super::*;

    #[test]
    fn remedy_covers_the_address_and_the_port() {
        for (address, recorded, expected) in [
            ("203.0.113.7:6443", "10.0.0.1:6443", (true, false)),
            ("203.0.113.7:7442", "10.0.0.1:6443", (true, true)),
            ("203.0.113.7:7442", "203.0.113.7:6443", (false, true)),
        ] {
            let text = describe_closed_record(&ProvedAddress {
                host: HostId::new("n1").unwrap(),
                address: address.parse().unwrap(),
                recorded: recorded.parse().unwrap(),
            });
            assert_eq!(
                (text.contains("--nat"), text.contains("UDP port 6443")),
                expected,
                "{text}"
            );
        }
    }
}
