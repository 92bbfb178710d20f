//! Background tasks for LoadBalancer Services: announcing their addresses with ARP or NDP, and serving their health
//! check node ports and the health port of the Service proxy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use kactor_interfaces::ControlPlaneClient;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Executor, TaskHandle};
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;

use super::problems::NetworkComponent;
use super::{NodeNetwork, RETRY_DELAY_MAX, RETRY_DELAY_MIN};
use crate::announcements::{self, ConfirmError};
use crate::cidr::IpFamily;
use crate::hand_over::{Forwards, HandOvers};
use crate::links::LinkError;
use crate::links::announced::{self, AssignedAddress};
use crate::proxy_health::{self, ProxyHealth};
use crate::{load_balancers, nft};

const ANNOUNCER: TaskSpec = TaskSpec::new(
    "network/announcer",
    Executor::Blocking,
    "assigns and announces load balancer addresses",
);
const HEALTH_PORTS: TaskSpec =
    TaskSpec::new("network/health-ports", Executor::Node, "opens and closes health check ports");
const HEALTH_PORT: TaskSpec =
    TaskSpec::new("network/health-port", Executor::Node, "answers health checks");
/// How often addresses are resynced. Each resync renews the addresses, restores any that were lost when a link went
/// down, and announces all: another node may have had one during an outage that this node did not notice.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before an address is announced a second time. The first announcement may be lost, or arrive before the
/// previous node has released the address.
const REANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// The number of concurrent API requests that confirm announcements.
const CONFIRMATIONS_MAX: usize = 8;
const UNCONFIRMED_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Per port. A further connection closes the oldest, so that idle clients cannot make the node look unhealthy.
const CONNECTIONS_MAX: usize = 64;
const BACKLOG: u32 = 128;
const REQUEST_BYTES_MAX: usize = 8192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Wakes the announcement and health check tasks.
#[derive(Default)]
pub(super) struct LoadBalancerSync {
    announce: Notify,
    health: Notify,
    /// The monotonic time before which a failed confirmation is not logged again.
    next_warning_at: Mutex<Duration>,
    pub(super) api: OnceLock<Arc<dyn ControlPlaneClient>>,
    pub(super) proxy_health: Mutex<ProxyHealth>,
}

impl LoadBalancerSync {
    pub(super) fn wake(&self) {
        self.announce.notify_one();
        self.health.notify_one();
    }
}

impl NodeNetwork {
    pub(super) fn start_announcer(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task(ANNOUNCER, move || Announcer {
            network: network.clone(),
            assigned: None,
            announcing: None,
            hand_overs: HandOvers::default(),
            forwards: None,
            resync_at: Duration::ZERO,
        });
    }

    async fn announce_if_confirmed(self: Arc<Self>, addresses: Vec<AssignedAddress>) {
        let Some(api) = self.load_balancer_sync.api.get() else { return };
        let node = &self.config.node_name;
        let services = announcements::by_service(&self.cache(), node, &addresses);
        let announce_service = |(service, addresses): (_, Vec<_>)| async {
            match announcements::is_announcer(&**api, &self.env, node, service).await {
                Ok(true) => addresses.into_iter().for_each(announce),
                Ok(false) => {}
                Err(error) => self.warn_unconfirmed(&error),
            }
        };
        stream::iter(services).for_each_concurrent(CONFIRMATIONS_MAX, announce_service).await;
    }

    fn warn_unconfirmed(&self, error: &ConfirmError) {
        let now = self.env.monotonic();
        let mut next_warning_at = self.load_balancer_sync.next_warning_at.lock();
        if now >= *next_warning_at {
            *next_warning_at = now + UNCONFIRMED_WARNING_INTERVAL;
            report::warn(
                "not announcing load balancer addresses until the API confirms them",
                ErrorChain(error),
            );
        }
    }

    pub(super) fn start_health_check_servers(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task(HEALTH_PORTS, move || HealthPorts {
            network: network.clone(),
            servers: BTreeMap::new(),
        });
    }

    async fn serve_health(self: &Arc<Self>, port: (IpFamily, u16)) {
        let mut retry_delay = RETRY_DELAY_MIN;
        report::waits_for("its port");
        // Another proxy, such as that of a CNI plugin, may answer on the port for good.
        let may_be_taken = port.1 == proxy_health::PORT || self.cni.is_some();
        let listener = loop {
            let error = match listen(port) {
                Ok(it) => break it,
                Err(error) => error,
            };
            let is_expected = match error.raw_os_error() {
                Some(libc::EADDRINUSE) => may_be_taken,
                code => code == Some(libc::EAFNOSUPPORT),
            };
            if !is_expected {
                report::failure(format_args!("failed to listen on a health check port: {error}"));
            } else if retry_delay == RETRY_DELAY_MIN {
                report::warn("failed to listen on a health check port; will retry", error);
            }
            self.env.sleep(retry_delay).await;
            retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
        };
        report::success();
        report::waits_for("a connection");
        let mut connections: VecDeque<TaskHandle> = VecDeque::new();
        loop {
            let accepted = listener.accept().await;
            match &accepted {
                Ok(_) => report::success(),
                Err(error) => {
                    report::failure(format_args!("failed to accept a connection: {error}"))
                }
            }
            let Ok((stream, _)) = accepted else {
                // Most likely out of file descriptors. Wait for other connections to close.
                self.env.sleep(Duration::from_millis(100)).await;
                continue;
            };
            if connections.len() == CONNECTIONS_MAX
                && let Some(oldest) = connections.pop_front()
            {
                oldest.abort();
            }
            let response = self.clone().respond_with_timeout(stream, port);
            connections.push_back(self.env.spawn(Executor::Node, response));
            // Let the new task read its request before a burst of connections can displace it.
            tokio::task::yield_now().await;
        }
    }

    async fn respond_with_timeout(self: Arc<Self>, stream: TcpStream, port: (IpFamily, u16)) {
        tokio::select! { biased;
            // Errors only mean that the client is gone.
            _ = self.respond_to_health_check(stream, port) => {}
            () = self.env.sleep(REQUEST_TIMEOUT) => {}
        }
    }

    /// A Service's port sends the same response regardless of the request's method and path.
    async fn respond_to_health_check(
        &self,
        mut stream: TcpStream,
        port: (IpFamily, u16),
    ) -> std::io::Result<()> {
        let mut request = Vec::new();
        let mut buffer = [0; 1024];
        while !request.windows(4).any(|it| it == b"\r\n\r\n") {
            let len = stream.read(&mut buffer).await?;
            if len == 0 || request.len() + len > REQUEST_BYTES_MAX {
                return Ok(());
            }
            request.extend_from_slice(&buffer[..len]);
        }
        let (health, now) = (*self.load_balancer_sync.proxy_health.lock(), self.env.monotonic());
        let response = if port.1 == proxy_health::PORT {
            health.respond(&request, self.env.wall(), now)
        } else {
            let (node, is_healthy) = (&self.config.node_name, health.is_healthy(now));
            load_balancers::health_check_response(&self.cache(), node, port, is_healthy)
        };
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    }
}

fn announce(address: AssignedAddress) {
    if let Err(error) = announced::announce(address) {
        report::warn(
            "failed to announce a load balancer address; ARP and NDP caches on the network may be stale for a while",
            ErrorChain(&error),
        );
    }
}

/// Listens on all addresses of one family only. The other family has its own listener.
fn listen((family, port): (IpFamily, u16)) -> std::io::Result<TcpListener> {
    use nix::sys::socket::{setsockopt, sockopt::Ipv6V6Only};
    let socket = match family {
        IpFamily::V4 => TcpSocket::new_v4()?,
        IpFamily::V6 => {
            let socket = TcpSocket::new_v6()?;
            setsockopt(&socket, Ipv6V6Only, &true)?;
            socket
        }
    };
    socket.set_reuseaddr(true)?;
    socket.bind((family.all_addresses().first_address(), port).into())?;
    socket.listen(BACKLOG)
}

struct Announcer {
    network: Arc<NodeNetwork>,
    /// `None` until the addresses have been written.
    assigned: Option<BTreeSet<IpAddr>>,
    announcing: Option<TaskHandle>,
    hand_overs: HandOvers,
    /// `None` until the rules have been written.
    forwards: Option<Forwards>,
    /// A fixed time, because in a large cluster constant changes would postpone a timer forever.
    resync_at: Duration,
}

impl Announcer {
    fn is_idle(&self) -> bool {
        self.assigned.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// A failure must not delay the address, which matters more than its open connections.
    fn forward_open_connections(&mut self) {
        let NodeNetwork { names, config, .. } = &*self.network;
        let forwards = self.hand_overs.update(&self.network.cache(), &config.node_name);
        if self.forwards.as_ref() == Some(&forwards) {
            return;
        }
        match nft::table::hand_over::replace(&names.hand_over_table(), &forwards) {
            Ok(()) => self.forwards = Some(forwards),
            Err(error) => report::warn(
                "open connections to a load balancer address that has moved here will be reset",
                ErrorChain(&error),
            ),
        }
    }

    /// Returns the time until the next resync.
    fn assign(&mut self, desired: BTreeSet<IpAddr>) -> Result<Duration, LinkError> {
        let (network, previous) = (&self.network, self.assigned.take().unwrap_or_default());
        let synced = announced::sync_addresses(&network.names, &desired)?;
        let problem = load_balancers::describe_off_link(&synced.off_link);
        network.problems.set(NetworkComponent::LoadBalancers, problem);
        let held = announced::assigned(&network.names)?;
        for address in desired.difference(&previous) {
            if held.iter().all(|it| it.1 != *address) {
                report::error("not a free address in this host's subnet", address);
                tracing::warn!(
                    %address,
                    "not announcing a load balancer address; it must be a free one in this host's subnet"
                );
            }
        }
        self.announcing.take().inspect(TaskHandle::abort);
        if !held.is_empty() {
            let task = network.clone().announce_if_confirmed(held);
            self.announcing = Some(network.env.spawn(Executor::Blocking, task));
        }
        self.assigned = Some(desired);
        Ok(if synced.added.is_empty() { RESYNC_INTERVAL } else { REANNOUNCE_DELAY })
    }
}

impl Task for Announcer {
    async fn activate(&mut self) -> TaskResult {
        let now = self.network.env.monotonic();
        let is_due = !self.is_idle() && now >= self.resync_at;
        let desired = {
            let (cache, node) = (self.network.cache(), &self.network.config.node_name);
            let is_synced = cache.is_synced() && cache.are_nodes_synced();
            is_synced.then(|| load_balancers::announced_addresses(&cache, node))
        };
        if desired.is_some() {
            self.forward_open_connections();
        }
        match desired {
            // Keep the addresses of an earlier run, which may still be needed.
            None if is_due => {
                let failed = TaskError::context("failed to renew load balancer addresses");
                announced::renew(&self.network.names).map_err(failed)?;
                self.resync_at = now + RESYNC_INTERVAL;
            }
            Some(desired) if is_due || self.assigned.as_ref() != Some(&desired) => {
                let failed = TaskError::context("failed to assign load balancer addresses");
                self.resync_at = now + self.assign(desired).map_err(failed)?;
            }
            _ => {}
        }
        Ok(if self.is_idle() {
            Next::OnChange
        } else {
            Next::After(self.resync_at.saturating_sub(now))
        })
    }

    async fn changed(&mut self) {
        self.network.load_balancer_sync.announce.notified().await;
    }

    fn state(&self) -> Value {
        json!({ "addresses": self.assigned.as_ref().map(BTreeSet::len) })
    }
}

struct HealthPorts {
    network: Arc<NodeNetwork>,
    servers: BTreeMap<(IpFamily, u16), TaskHandle>,
}

impl Task for HealthPorts {
    async fn activate(&mut self) -> TaskResult {
        let Self { network, servers } = self;
        let mut ports: Vec<u16> =
            load_balancers::health_ports(&network.cache()).into_keys().collect();
        ports.push(proxy_health::PORT);
        let ports_of_family =
            |family: &IpFamily| ports.iter().map(|it| (*family, *it)).collect::<Vec<_>>();
        let desired: BTreeSet<(IpFamily, u16)> =
            network.families().iter().flat_map(ports_of_family).collect();
        servers.retain(|port, task| {
            let is_desired = desired.contains(port);
            if !is_desired {
                task.abort();
            }
            is_desired
        });
        for port in desired {
            servers.entry(port).or_insert_with(|| {
                let (spec, server) =
                    (HEALTH_PORT.instance(format_args!("{}/{}", port.0, port.1)), network.clone());
                network.env.start_pump(spec, async move || server.serve_health(port).await)
            });
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        self.network.load_balancer_sync.health.notified().await;
    }

    fn state(&self) -> Value {
        json!({ "ports": self.servers.len() })
    }
}

/// Frees the ports for the instance that follows a panic.
impl Drop for HealthPorts {
    fn drop(&mut self) {
        self.servers.values().for_each(TaskHandle::abort);
    }
}
