//! Keeps the encrypted QUIC connections to other hosts, and tells `kactor_tunnel` where each packet goes.
//!
//! Each pair of peers shares one connection. A host with `--nat outbound` dials it. Otherwise the host with
//! the lower public key does, and the other one too if that has no success. QUIC's connection migration follows a NAT
//! that changes its address or port. Packets for a peer without a connection are relayed or dropped. Everything runs on
//! an executor of its own, so that a busy pod delays neither Raft nor the node agent.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kactor_protocol::ErrorChain;
use kactor_quic::TransportRuntime;
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use kactor_runtime::{report, watch};
use kactor_tunnel::{
    Destination, Forwarder, IncomingPacketTunnel, PacketTunnel, PacketTunnelEndpoint,
    PacketTunnelError, PublicKey, Router, SecretKey,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedMutexGuard};

use super::encryption_status::{EncryptionReporter, ProblemSource};
use crate::encryption::PORT;
use crate::routes::encrypted::{EncryptedPeer, EncryptedRoutes, PacketAction};

const TASK: TaskSpec =
    TaskSpec::new("network/tunnel", Executor::Tunnel, "encrypts and sends pod traffic")
        .without_time_limit();
const PEER: TaskSpec =
    TaskSpec::new("network/tunnel-peer", Executor::Tunnel, "receives the pod traffic of one host");
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 64;
/// The first redial delay is short, because the peer may learn this host's key slightly later than this host learns the
/// peer's key.
const REDIAL_DELAY_MIN: Duration = Duration::from_millis(50);
const REDIAL_DELAY_MAX: Duration = Duration::from_secs(2);
/// The dialer's handshake completes before the peer has verified the dialer's key. A connection that is still open
/// after this time was accepted.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);
/// If both hosts dial, the one with the higher key waits this long, so that only one connection is made.
const SECOND_DIALER_DELAY: Duration = Duration::from_millis(500);
/// How long a direct connection may take before one through a relay is dialed.
const RELAY_DELAY: Duration = Duration::from_secs(1);

/// Inputs of the tunnel task.
pub(super) struct EncryptedTunnelConfig {
    pub(super) env: Env,
    pub(super) device: String,
    pub(super) key: SecretKey,
    pub(super) routes: watch::Receiver<EncryptedRoutes>,
    pub(super) reporter: Arc<EncryptionReporter>,
}

/// Why the tunnel stopped.
#[derive(Debug, thiserror::Error)]
enum TunnelError {
    #[error("failed to open TUN device {device} (requires CONFIG_TUN and /dev/net/tun)")]
    OpenDevice { device: String, source: io::Error },
    #[error("TUN device {device}")]
    Device { device: String, source: io::Error },
    #[error("port {PORT}/udp")]
    Listen(#[source] PacketTunnelError),
    #[error("the socket on port {PORT}/udp failed")]
    SocketClosed,
    #[error("the previous tunnel has not released port {PORT}/udp")]
    PortHeld,
}

/// Why a connection to a peer was not established.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error(transparent)]
    Failed(#[from] PacketTunnelError),
    #[error(
        "handshake timed out; check that kactor is running on that node and that firewalls allow this port"
    )]
    Timeout,
}

/// One activation lasts until the tunnel fails or is no longer needed.
pub(super) fn start(config: EncryptedTunnelConfig) {
    let (env, config) = (config.env.clone(), Arc::new(config));
    let port = TunnelPort::default();
    env.start_task_fn(TASK, async move || {
        let Err(error) = config.env.report_success_once_stable(run_once(&config, &port)).await
        else {
            return Ok(Next::After(Duration::ZERO));
        };
        let message = format!("pods on other nodes are unreachable: {}", ErrorChain(&error));
        config.reporter.set_problem(ProblemSource::Tunnel, Some(message.clone()));
        Err(TaskError::new(format!("encrypted pod tunnel failed: {message}")))
    });
}

async fn run_once(config: &EncryptedTunnelConfig, port: &TunnelPort) -> Result<(), TunnelError> {
    let mut routes = config.routes.clone();
    while !routes.borrow_and_update().is_enabled() {
        config.reporter.set_problem(ProblemSource::Tunnel, None);
        routes.next_change().await;
    }
    let lease = tokio::select! { biased;
        lease = port.take_over() => lease,
        () = config.env.sleep(HANDSHAKE_TIMEOUT) => return Err(TunnelError::PortHeld),
    };
    let forwarder = Forwarder::open(&config.device)
        .map_err(|source| TunnelError::OpenDevice { device: config.device.clone(), source })?;
    report::show("hasOffloads", forwarder.has_offloads());
    if !forwarder.has_offloads() {
        tracing::warn!(
            "the kernel refused offloads on the TUN device; the pod tunnel will be slow"
        );
    }
    let device_error = |source| TunnelError::Device { device: config.device.clone(), source };
    let endpoint = listen(config, lease).map_err(TunnelError::Listen)?;
    config.reporter.set_problem(ProblemSource::Tunnel, None);
    let context = Arc::new(TunnelContext {
        env: config.env.clone(),
        local_key: config.key.public(),
        reporter: config.reporter.clone(),
        forwarder,
        endpoint,
        forwarding: Mutex::default(),
    });
    let tunnel = EncryptedTunnel { context: context.clone(), peers: Mutex::default() };
    tokio::select! { biased;
        () = tunnel.watch_routes(routes) => Ok(()),
        () = tunnel.accept_loop() => Err(TunnelError::SocketClosed),
        Err(error) = context.forwarder.forward_outgoing(&*context) => Err(device_error(error)),
    }
}

fn listen(
    config: &EncryptedTunnelConfig,
    lease: PortLease,
) -> Result<PacketTunnelEndpoint, PacketTunnelError> {
    let socket =
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).map_err(PacketTunnelError::Socket)?;
    let runtime = kactor_quic::quinn_runtime(Arc::new(TunnelRuntime(config.env.clone(), lease)));
    PacketTunnelEndpoint::new(runtime, socket, config.key.clone())
}

/// QUIC's tasks keep the socket of a dropped endpoint open for seconds, while its connections drain.
#[derive(Clone, Default)]
struct TunnelPort {
    holder: Arc<tokio::sync::Mutex<()>>,
    wanted: Arc<Notify>,
}

impl TunnelPort {
    /// Ends the tasks of the previous endpoint, and waits until it is gone.
    async fn take_over(&self) -> PortLease {
        self.wanted.notify_waiters();
        PortLease { _held: self.holder.clone().lock_owned().await, wanted: self.wanted.clone() }
    }
}

struct PortLease {
    _held: OwnedMutexGuard<()>,
    wanted: Arc<Notify>,
}

impl PortLease {
    fn until_taken_over(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let wanted = self.wanted.clone();
        // The task is polled first, so that it can still tell its peer about the close.
        async move {
            futures::future::select(task, std::pin::pin!(wanted.notified())).await;
        }
        .boxed()
    }
}

/// Lives as long as the endpoint's socket.
struct TunnelRuntime(Env, PortLease);

impl TransportRuntime for TunnelRuntime {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(Executor::Tunnel, self.1.until_taken_over(task));
    }

    fn now(&self) -> Duration {
        self.0.monotonic()
    }

    fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()> {
        self.0.clock.sleep_until(deadline)
    }
}

/// State shared by all peer connections.
struct TunnelContext {
    env: Env,
    local_key: PublicKey,
    reporter: Arc<EncryptionReporter>,
    forwarder: Forwarder,
    endpoint: PacketTunnelEndpoint,
    forwarding: Mutex<ForwardingTable>,
}

/// The way that a connection takes. A peer can have one of each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    Direct,
    /// Between the gateway addresses, so its packets enter the device and pass a relay, still encrypted.
    Relayed,
}

#[derive(Default)]
struct ForwardingTable {
    routes: EncryptedRoutes,
    /// Only open connections, so that a relay that has failed is passed over.
    connections: BTreeMap<(Route, PublicKey), PacketTunnel>,
}

impl ForwardingTable {
    /// Returns the connection to the first of `peers` that has one.
    fn first_connected(&self, route: Route, peers: &[PublicKey]) -> Option<&PacketTunnel> {
        peers.iter().find_map(|it| self.connections.get(&(route, *it)))
    }
}

struct EncryptedTunnel {
    context: Arc<TunnelContext>,
    peers: Mutex<TunnelPeers>,
}

type TunnelPeers = BTreeMap<PublicKey, TunnelPeerTask>;

impl EncryptedTunnel {
    fn peers(&self) -> MutexGuard<'_, TunnelPeers> {
        self.peers.lock()
    }

    /// Returns when the tunnel is no longer needed.
    async fn watch_routes(&self, mut routes: watch::Receiver<EncryptedRoutes>) {
        while routes.borrow_and_update().is_enabled() {
            self.update_peers(&routes.borrow());
            routes.next_change().await;
        }
    }

    /// Applies `routes` to the set of peers. Any change to a peer closes its connection.
    fn update_peers(&self, routes: &EncryptedRoutes) {
        let mut peers = self.peers();
        peers.retain(|key, it| routes.peers.get(key) == Some(&it.peer.config));
        self.context.forwarding.lock().routes.clone_from(routes);
        for (key, peer) in routes.peers.iter().filter(|it| *it.0 != self.context.local_key) {
            peers.entry(*key).or_insert_with(|| {
                let tunnel_peer = Arc::new(TunnelPeer {
                    context: self.context.clone(),
                    key: *key,
                    config: peer.clone(),
                    direct: RouteState::default(),
                    relayed: RouteState::default(),
                });
                let served = tunnel_peer.clone();
                TunnelPeerTask {
                    task: self.context.env.start_pump(PEER, async move || served.run().await),
                    peer: tunnel_peer,
                }
            });
        }
        report::show("peers", peers.len());
    }

    async fn accept_loop(&self) {
        let mut handshakes = FuturesUnordered::new();
        loop {
            tokio::select! { biased;
                Some(()) = handshakes.next() => {}
                incoming = self.context.endpoint.accept(), if handshakes.len() < HANDSHAKES_MAX => match incoming {
                    Some(incoming) => handshakes.push(self.accept(incoming)),
                    None => return,
                },
            }
        }
    }

    /// Completes an incoming handshake. Failures are not reported here, since anyone can connect; the dialing host
    /// reports them.
    async fn accept(&self, incoming: IncomingPacketTunnel) {
        let Ok(connection) = self.context.with_timeout(incoming.accept()).await else { return };
        let peers = self.peers();
        if let Some(TunnelPeerTask { peer, .. }) = peers.get(&connection.key())
            && let Some(route) = peer.accepted_route(connection.remote_address().ip())
        {
            peer.set_connection(route, None);
            *peer.state(route).incoming.lock() = Some(connection);
            peer.state(route).accepted.notify_one();
        } else {
            connection.close("the peer does not know a node with this host's key");
        }
    }
}

impl Router for TunnelContext {
    fn route_outgoing(&self, packet: &[u8]) -> Option<PacketTunnel> {
        let table = self.forwarding.lock();
        let next_hops = table.routes.next_hops(packet);
        table
            .first_connected(Route::Direct, next_hops)
            .or_else(|| table.first_connected(Route::Direct, table.routes.fallback_hops(packet)))
            .or_else(|| table.first_connected(Route::Relayed, next_hops))
            .filter(|it| !table.routes.would_loop(packet, it.remote_address().ip()))
            .cloned()
    }

    fn route_incoming(&self, peer: PublicKey, packet: &[u8]) -> Option<Destination> {
        let table = self.forwarding.lock();
        match table.routes.receive(peer, packet)? {
            PacketAction::Deliver => Some(Destination::Device),
            PacketAction::Relay(to) => {
                table.connections.get(&(Route::Direct, to)).cloned().map(Destination::Peer)
            }
        }
    }
}

impl TunnelContext {
    async fn with_timeout(
        &self,
        handshake: impl Future<Output = Result<PacketTunnel, PacketTunnelError>>,
    ) -> Result<PacketTunnel, HandshakeError> {
        tokio::select! { biased;
            result = handshake => Ok(result?),
            () = self.env.sleep(HANDSHAKE_TIMEOUT) => Err(HandshakeError::Timeout),
        }
    }
}

/// One peer and the connection to it.
struct TunnelPeer {
    context: Arc<TunnelContext>,
    key: PublicKey,
    config: EncryptedPeer,
    direct: RouteState,
    relayed: RouteState,
}

#[derive(Default)]
struct RouteState {
    /// A connection that the peer dialed, until the peer's task takes it.
    incoming: Mutex<Option<PacketTunnel>>,
    /// Notified when `incoming` is set.
    accepted: Notify,
    /// Notified when the direct connection ends.
    should_redial: Notify,
}

/// A peer and the task that serves it. Dropping this closes the connection and stops the task.
struct TunnelPeerTask {
    peer: Arc<TunnelPeer>,
    task: TaskHandle,
}

impl Drop for TunnelPeerTask {
    fn drop(&mut self) {
        self.task.abort();
        self.peer.set_connection(Route::Relayed, None);
        self.peer.set_connection(Route::Direct, None);
        self.peer.report_problem(None);
    }
}

impl TunnelPeer {
    fn should_dial(&self) -> bool {
        self.config.must_dial || self.config.both_dial || self.context.local_key < self.key
    }

    /// Returns `None` if the peer should not have dialed.
    fn accepted_route(&self, from: IpAddr) -> Option<Route> {
        if self.config.gateways.iter().any(|it| IpAddr::V4(*it) == from) {
            return Some(Route::Relayed);
        }
        // It would replace the connection that carries it, and then send its own packets in a loop.
        if self.context.forwarding.lock().routes.is_remote_pod(from) {
            return None;
        }
        (self.config.is_behind_nat || self.config.both_dial || !self.should_dial())
            .then_some(Route::Direct)
    }

    fn state(&self, route: Route) -> &RouteState {
        match route {
            Route::Direct => &self.direct,
            Route::Relayed => &self.relayed,
        }
    }

    fn connection(&self, route: Route) -> Option<PacketTunnel> {
        self.context.forwarding.lock().connections.get(&(route, self.key)).cloned()
    }

    /// If both hosts dial, waits until this one should.
    async fn wait_for_turn(&self) {
        let context = &*self.context;
        loop {
            if context.local_key > self.key {
                context.env.sleep(SECOND_DIALER_DELAY).await;
            }
            if self.connection(Route::Direct).is_none() {
                return;
            }
            self.direct.should_redial.notified().await;
        }
    }

    fn set_connection(&self, route: Route, connection: Option<PacketTunnel>) {
        if route == Route::Direct {
            let mut addresses = self.context.reporter.connections.lock();
            if let Some(connection) = &connection {
                addresses.insert(self.key, connection.remote_address().ip());
            } else {
                addresses.remove(&self.key);
                self.direct.should_redial.notify_one();
                self.relayed.should_redial.notify_one();
            }
        }
        let mut table = self.context.forwarding.lock();
        let old = match connection {
            Some(connection) => table.connections.insert((route, self.key), connection),
            None => table.connections.remove(&(route, self.key)),
        };
        if let Some(old) = old {
            old.close("the peer closed this connection");
        }
    }

    fn report_problem(&self, problem: Option<String>) {
        // If both dial, one may always fail. The probes tell whether pods are affected.
        let problem = problem.filter(|_| !self.config.both_dial);
        self.context.reporter.set_problem(ProblemSource::Peer(self.key), problem);
    }

    /// A host both dials and accepts if two nodes publish this key, too. The one that holds it gets through.
    async fn run(&self) {
        report::show("key", self.key.to_string());
        report::show("dials", self.should_dial());
        // A panic leaves connections that nothing reads. The peer redials only once they are closed.
        self.set_connection(Route::Relayed, None);
        self.set_connection(Route::Direct, None);
        let [direct, relayed] = [Route::Direct, Route::Relayed].map(|it| self.serve_incoming(it));
        // The dialers come last, or they would see no connection while an accepted one replaces another.
        futures::future::join4(direct, relayed, self.dial_loop(), self.dial_through_relay()).await;
    }

    async fn serve_incoming(&self, route: Route) {
        loop {
            self.state(route).accepted.notified().await;
            let Some(connection) = self.state(route).incoming.lock().take() else { continue };
            report::success();
            let Err(error) = self.forward_incoming(route, &connection).await; // The peer will redial.
            report::error("the tunnel failed", describe(&error));
        }
    }

    /// Keeps a relayed connection while there is no direct one. The probes report it if neither works.
    async fn dial_through_relay(&self) {
        let context = &*self.context;
        for gateway in self.config.gateways.iter().filter(|_| context.local_key < self.key).cycle()
        {
            context.env.sleep(RELAY_DELAY).await;
            if self.connection(Route::Direct).is_some() {
                self.relayed.should_redial.notified().await;
                continue;
            }
            let dial = context.endpoint.dial(SocketAddr::from((*gateway, PORT)), self.key);
            let dialed = context.with_timeout(dial).await;
            report::outcome(
                "failed to dial through a relay",
                dialed.as_ref().err().map(|it| describe(it)),
            );
            let Ok(connection) = dialed else { continue };
            let replaced = async {
                while self.connection(Route::Direct).is_none() {
                    context.env.sleep(REDIAL_DELAY_MAX).await;
                }
            };
            tokio::select! { biased;
                Err(error) = self.forward_incoming(Route::Relayed, &connection) => {
                    report::error("the relayed tunnel failed", describe(&error));
                }
                () = replaced => self.set_connection(Route::Relayed, None),
            }
        }
    }

    async fn dial_loop(&self) {
        let (context, mut delay) = (&*self.context, REDIAL_DELAY_MIN);
        for (node, host) in self.config.nodes.iter().filter(|_| self.should_dial()).cycle() {
            if self.config.both_dial {
                self.wait_for_turn().await;
            }
            let address = SocketAddr::from((*host, PORT));
            let reason = match context.with_timeout(context.endpoint.dial(address, self.key)).await
            {
                Err(error) => describe(&error),
                Ok(connection) => {
                    let accepted = async {
                        context.env.sleep(ACCEPTED_AFTER).await;
                        delay = REDIAL_DELAY_MIN;
                        self.report_problem(None);
                        report::success();
                        std::future::pending().await
                    };
                    tokio::select! { biased;
                        Err(error) = self.forward_incoming(Route::Direct, &connection) => {
                            describe(&error)
                        }
                        reason = accepted => reason,
                    }
                }
            };
            report::error("the tunnel failed", &reason);
            self.report_problem(Some(format!(
                "pods on node {node} are unreachable via {address}/udp: {reason}"
            )));
            context.env.sleep(delay).await;
            delay = (delay * 2).min(REDIAL_DELAY_MAX);
        }
    }

    /// Uses the connection in both directions until it is closed.
    async fn forward_incoming(
        &self,
        route: Route,
        connection: &PacketTunnel,
    ) -> Result<Infallible, PacketTunnelError> {
        self.set_connection(route, Some(connection.clone()));
        report::show("lastAddress", connection.remote_address().to_string());
        let result = self.context.forwarder.forward_incoming(&*self.context, connection).await;
        // A newer connection may have replaced this one.
        if self.connection(route).as_ref() == Some(connection) {
            self.set_connection(route, None);
        }
        result
    }
}

/// The error can quote a peer's reason for closing, and is shown on terminals.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    ErrorChain(error).to_string().replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_endpoint_ends_the_draining_one_and_waits_for_it() {
        let port = TunnelPort::default();
        let lease = Arc::new(port.take_over().now_or_never().unwrap());
        let held = lease.clone();
        let mut draining =
            lease.until_taken_over(std::future::pending::<()>().map(move |()| drop(held)).boxed());
        drop(lease);
        assert!((&mut draining).now_or_never().is_none());
        let mut next = port.take_over().boxed();
        assert!((&mut next).now_or_never().is_none());
        assert!(draining.now_or_never().is_some());
        assert!(next.now_or_never().is_some());
    }
}
