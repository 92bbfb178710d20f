//! Forwards pod packets between the TUN device and the encrypted QUIC connections to other hosts.
//!
//! Each pair of peers shares one connection. A host behind NAT dials and maintains it, and otherwise the host with the
//! lower public key does. QUIC's connection migration follows a NAT that changes its address or port. Packets for a
//! peer without a connection are dropped. Everything runs on the node executor: on the executor for control plane
//! connections, a busy pod would delay Raft.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kactor_protocol::ErrorChain;
use kactor_quic::TransportRuntime;
use kactor_quic::packet_tunnel::{
    IncomingPacketTunnel, MTU_MAX, PacketTunnel, PacketTunnelEndpoint, PacketTunnelError,
    PublicKey, SecretKey,
};
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::{TaskError, TaskSpec};
use kactor_runtime::{report, watch};
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use super::encryption_status::{EncryptionReporter, ProblemSource};
use crate::encryption::PORT;
use crate::links::{LinkError, tun};
use crate::routes::encrypted::{EncryptedPeer, EncryptedRoutes, PacketAction};

const TASK: TaskSpec =
    TaskSpec::new("network/tunnel", Executor::Node, "encrypts and sends pod traffic")
        .without_time_limit();
const PEER: TaskSpec =
    TaskSpec::new("network/tunnel-peer", Executor::Node, "receives the pod traffic of one host");
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 64;
/// The first redial delay is short, because the peer may learn this host's key slightly later than this host learns the
/// peer's key.
const REDIAL_DELAY_MIN: Duration = Duration::from_millis(50);
const REDIAL_DELAY_MAX: Duration = Duration::from_secs(2);
/// The dialer's handshake completes before the peer has verified the dialer's key. A connection that is still open
/// after this time was accepted.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);
/// Packets to read before yielding to other tasks, including those that transmit them.
const PACKETS_PER_YIELD: usize = 64;
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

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
    #[error(transparent)]
    OpenDevice(#[from] LinkError),
    #[error("TUN device {device}")]
    Device { device: String, source: io::Error },
    #[error("port {PORT}/udp")]
    Listen(#[source] PacketTunnelError),
    #[error("the socket on port {PORT}/udp failed")]
    SocketClosed,
    #[error("kactor is stopping")]
    Stopping,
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

/// One activation lasts until the tunnel fails.
pub(super) fn start(config: EncryptedTunnelConfig) {
    let (env, config) = (config.env.clone(), Arc::new(config));
    env.start_task_fn(TASK, async move || {
        let Err(error) = config.env.report_success_once_stable(run_once(&config)).await;
        let message = format!("pods on other nodes are unreachable: {}", ErrorChain(&error));
        config.reporter.set_problem(ProblemSource::Tunnel, Some(message.clone()));
        Err(TaskError::new(format!("encrypted pod tunnel failed: {message}")))
    });
}

async fn run_once(config: &EncryptedTunnelConfig) -> Result<Infallible, TunnelError> {
    let device = tun::open(&config.device)?;
    let device_error = |source| TunnelError::Device { device: config.device.clone(), source };
    // SAFETY: a `File` owns its descriptor, and nothing here replaces it.
    let device = unsafe { AsyncFd::register_with_interest(device, Interest::READABLE) };
    let device = device.map_err(|it| device_error(it.into()))?;
    let endpoint = listen(config).map_err(TunnelError::Listen)?;
    config.reporter.set_problem(ProblemSource::Tunnel, None);
    let context = Arc::new(TunnelContext {
        env: config.env.clone(),
        local_key: config.key.public(),
        reporter: config.reporter.clone(),
        device,
        endpoint,
        forwarding: Mutex::default(),
    });
    let tunnel = EncryptedTunnel { context, peers: Mutex::default() };
    tokio::select! { biased;
        () = tunnel.watch_routes(config.routes.clone()) => Err(TunnelError::Stopping),
        () = tunnel.accept_loop() => Err(TunnelError::SocketClosed),
        Err(error) = tunnel.forward_outgoing() => Err(device_error(error)),
    }
}

fn listen(config: &EncryptedTunnelConfig) -> Result<PacketTunnelEndpoint, PacketTunnelError> {
    let socket =
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).map_err(PacketTunnelError::Socket)?;
    // Best effort: a smaller buffer only drops more packets in bursts.
    let _ = setsockopt(&socket, RcvBufForce, &RECEIVE_BUFFER_BYTES);
    let quic_socket = socket.try_clone().map_err(PacketTunnelError::Socket)?;
    let endpoint = PacketTunnelEndpoint::new(
        Arc::new(NodeExecutorRuntime(config.env.clone())),
        quic_socket,
        config.key.clone(),
    )?;
    // QUIC has just disabled fragmentation. Allow it again, as for VXLAN, so that a path with a small MTU is slow
    // instead of broken.
    set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::OMIT)
        .map_err(|it| PacketTunnelError::Socket(it.into()))?;
    Ok(endpoint)
}

struct NodeExecutorRuntime(Env);

impl TransportRuntime for NodeExecutorRuntime {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(Executor::Node, task);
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
    device: AsyncFd<File>,
    endpoint: PacketTunnelEndpoint,
    forwarding: Mutex<ForwardingTable>,
}

#[derive(Default)]
struct ForwardingTable {
    routes: EncryptedRoutes,
    /// Only open connections, so that a relay that has failed is passed over.
    connections: BTreeMap<PublicKey, PacketTunnel>,
}

impl ForwardingTable {
    /// Sends the packet to the first of `peers` that is connected.
    fn send(&self, peers: &[PublicKey], packet: Bytes) {
        if let Some(connection) = peers.iter().find_map(|it| self.connections.get(it)) {
            connection.send(packet);
        }
    }
}

struct EncryptedTunnel {
    context: Arc<TunnelContext>,
    peers: Mutex<TunnelPeers>,
}

#[derive(Default)]
struct TunnelPeers {
    by_key: BTreeMap<PublicKey, TunnelPeerTask>,
    mtu: u16,
}

impl EncryptedTunnel {
    fn peers(&self) -> MutexGuard<'_, TunnelPeers> {
        self.peers.lock()
    }

    async fn watch_routes(&self, mut routes: watch::Receiver<EncryptedRoutes>) {
        loop {
            self.update_peers(&routes.borrow_and_update());
            if routes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Applies `routes` to the set of peers. Any change to a peer closes its connection.
    fn update_peers(&self, routes: &EncryptedRoutes) {
        let mut peers = self.peers();
        let is_same_mtu = std::mem::replace(&mut peers.mtu, routes.mtu) == routes.mtu;
        peers
            .by_key
            .retain(|key, it| is_same_mtu && routes.peers.get(key) == Some(&it.peer.config));
        self.context.forwarding.lock().routes.clone_from(routes);
        for (key, peer) in routes.peers.iter().filter(|it| *it.0 != self.context.local_key) {
            peers.by_key.entry(*key).or_insert_with(|| {
                let tunnel_peer = Arc::new(TunnelPeer {
                    context: self.context.clone(),
                    key: *key,
                    config: peer.clone(),
                    incoming: Mutex::default(),
                    accepted: Notify::new(),
                });
                let (served, mtu) = (tunnel_peer.clone(), routes.mtu);
                TunnelPeerTask {
                    task: self.context.env.start_pump(PEER, async move || served.run(mtu).await),
                    peer: tunnel_peer,
                }
            });
        }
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
        let mtu = self.peers().mtu;
        let Ok(connection) = self.context.with_timeout(incoming.accept(mtu)).await else { return };
        let peers = self.peers();
        if peers.mtu != mtu {
            // A connection keeps its MTU, and would drop larger packets for as long as it lasts.
            return connection.close("the peer's MTU changed during the handshake");
        }
        match peers.by_key.get(&connection.key()).filter(|it| it.peer.should_accept()) {
            Some(TunnelPeerTask { peer, .. }) => {
                peer.set_connection(None);
                *peer.incoming.lock() = Some(connection);
                peer.accepted.notify_one();
            }
            None => connection.close("the peer does not know a node with this host's key"),
        }
    }

    async fn forward_outgoing(&self) -> io::Result<Infallible> {
        let mut buffer = [0; MTU_MAX as usize];
        loop {
            for _ in 0..PACKETS_PER_YIELD {
                // A removed device signals an error, not readability.
                let interest = Interest::READABLE | Interest::ERROR;
                let len =
                    self.context.device.async_io(interest, |mut it| it.read(&mut buffer)).await?;
                self.send(&buffer[..len]);
            }
            tokio::task::yield_now().await;
        }
    }

    fn send(&self, packet: &[u8]) {
        let table = self.context.forwarding.lock();
        table.send(table.routes.next_hops(packet), Bytes::copy_from_slice(packet));
    }
}

impl TunnelContext {
    fn receive(&self, peer: PublicKey, packet: Bytes) {
        let table = self.forwarding.lock();
        match table.routes.receive(peer, &packet) {
            // A packet that the kernel rejects is dropped, as on any network.
            Some(PacketAction::Deliver) => drop(self.device.get_ref().write(&packet)),
            Some(PacketAction::Relay(to)) => table.send(&[to], packet),
            None => {}
        }
    }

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
    /// A connection that the peer dialed, until the peer's task takes it.
    incoming: Mutex<Option<PacketTunnel>>,
    /// Notified when `incoming` is set.
    accepted: Notify,
}

/// A peer and the task that serves it. Dropping this closes the connection and stops the task.
struct TunnelPeerTask {
    peer: Arc<TunnelPeer>,
    task: TaskHandle,
}

impl Drop for TunnelPeerTask {
    fn drop(&mut self) {
        self.task.abort();
        self.peer.set_connection(None);
        self.peer.report_problem(None);
    }
}

impl TunnelPeer {
    fn should_dial(&self) -> bool {
        self.config.must_dial || self.context.local_key < self.key
    }

    fn should_accept(&self) -> bool {
        self.config.is_behind_nat || !self.should_dial()
    }

    fn set_connection(&self, connection: Option<PacketTunnel>) {
        let mut table = self.context.forwarding.lock();
        let old = match connection {
            Some(connection) => table.connections.insert(self.key, connection),
            None => table.connections.remove(&self.key),
        };
        if let Some(old) = old {
            old.close("the peer closed this connection");
        }
    }

    fn report_problem(&self, problem: Option<String>) {
        self.context.reporter.set_problem(ProblemSource::Peer(self.key), problem);
    }

    /// Both loops are active only if two nodes publish this key. Then the one that holds it still gets through.
    async fn run(&self, mtu: u16) {
        report::show("dials", self.should_dial());
        // A panic leaves a connection that nothing reads. The peer redials only once it is closed.
        self.set_connection(None);
        futures::future::join(self.dial_loop(mtu), self.serve_incoming()).await;
    }

    async fn serve_incoming(&self) {
        loop {
            self.accepted.notified().await;
            let Some(connection) = self.incoming.lock().take() else { continue };
            report::success();
            let result = self.forward_incoming(&connection).await; // The peer will redial.
            report::outcome("the tunnel failed", result.err());
        }
    }

    async fn dial_loop(&self, mtu: u16) {
        let (context, mut delay) = (&*self.context, REDIAL_DELAY_MIN);
        for (node, host) in self.config.nodes.iter().filter(|_| self.should_dial()).cycle() {
            let address = SocketAddr::from((*host, PORT));
            let reason = match context
                .with_timeout(context.endpoint.dial(address, self.key, mtu))
                .await
            {
                Err(error) => ErrorChain(&error).to_string(),
                Ok(connection) => {
                    let accepted = async {
                        context.env.sleep(ACCEPTED_AFTER).await;
                        delay = REDIAL_DELAY_MIN;
                        self.report_problem(None);
                        report::success();
                        std::future::pending().await
                    };
                    tokio::select! { biased;
                        Err(error) = self.forward_incoming(&connection) => ErrorChain(&error).to_string(),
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
        connection: &PacketTunnel,
    ) -> Result<Infallible, PacketTunnelError> {
        self.set_connection(Some(connection.clone()));
        loop {
            for _ in 0..PACKETS_PER_YIELD {
                let packet =
                    connection.receive().await.inspect_err(|_| self.set_connection(None))?;
                self.context.receive(self.key, packet);
            }
            tokio::task::yield_now().await;
        }
    }
}
