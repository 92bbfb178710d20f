//! One host's transport: the peer connections that carry its actors' outgoing and incoming messages.
//!
//! Every incoming frame is checked against the host directory: the current list of cluster members, with their roles,
//! addresses and keys. A host that was removed or bound to another key is disconnected, and any frames that it sends in
//! the meantime are dropped.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::frame::{Frame, PROTOCOL_VERSION, Rejection};
use kactor_protocol::message::{MessageDescriptor, PeerIdentity, PeerRole, Priority};
use kactor_protocol::{HostId, Incarnation, Timestamp};
use kactor_quic::{
    AdmitError, CertifiedIdentity, ConnectionManager, ConnectionManagerConfig,
    ConnectionSetupError, Credentials, CredentialsError, PeerConnectionStatus, PeerHandler,
    PeerSendError, Sighting,
};
use kactor_runtime::env::{self, BoxFuture, Env};
use kactor_runtime::task::{Next, Task, TaskRef, TaskResult, TaskSpec};
use kactor_runtime::watch;
use kactor_runtime::{ActorSystem, Transport, report};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::ProvedAddress;
use crate::address_book::{AddressBook, PeerAddresses, canonical};
use crate::directory::{DirectoryChanges, HostDirectory};
use crate::quic_env::QuicEnv;

const TASK: TaskSpec = TaskSpec::new(
    "links/directory",
    env::Executor::Links,
    "tells the transport which hosts to dial and admit",
);
/// How long to wait for peers to receive the connection close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A host's TLS credentials, in PEM.
#[derive(Clone)]
pub struct PemCredentials {
    /// The host's certificate (CN `system:node:NAME`, O `system:nodes`), followed by any intermediates.
    pub cert: String,
    pub key: String,
    /// The cluster's CA. During a rotation, both the old and the new one.
    pub ca: String,
}

/// Omits all fields, so that the key is never logged.
impl std::fmt::Debug for PemCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PemCredentials").finish_non_exhaustive()
    }
}

/// The configuration of a host's transport.
#[derive(Debug, Clone)]
pub struct HostTransportConfig {
    pub host: HostId,
    /// Identifies this run of the process.
    pub boot_id: Incarnation,
    pub pems: PemCredentials,
    /// The UDP address to listen on, which is the same as the API server's.
    pub listen: SocketAddr,
    pub proved_address: Option<ProvedAddress>,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportStartError {
    #[error(
        "failed to listen on {address}/udp for other hosts; choose another address with --listen IP:PORT"
    )]
    Bind {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("this host is {host}, but its certificate belongs to {found}")]
    OtherHost { host: HostId, found: String },
    #[error(transparent)]
    Setup(#[from] ConnectionSetupError),
    #[error("the transport's executor has stopped")]
    Stopped,
}

/// A host that has a valid certificate but may not connect.
#[derive(Debug, Clone)]
pub struct RejectedHost {
    pub host: HostId,
    pub key_hash: [u8; 32],
    /// Whether the directory has this name with another key. Otherwise it lacks the name.
    pub is_name_taken: bool,
}

/// This host's peer connections, which implement its actor system's transport.
pub struct HostTransport {
    host: HostId,
    connections: ConnectionManager,
    dispatcher: Arc<FrameDispatcher>,
    env: Env,
    address: SocketAddr,
    directory_task: TaskRef,
    /// The certificate's validity period.
    validity: Mutex<Validity>,
}

/// Passes frames and events from the QUIC connections to the actor system.
struct FrameDispatcher {
    directory: HostDirectory,
    book: Mutex<AddressBook>,
    /// What the book says to dial.
    addresses: watch::Sender<PeerAddresses>,
    /// Set by `attach` and cleared by `close`, which breaks the reference cycle between the transport and the actor
    /// system.
    system: Mutex<Option<ActorSystem>>,
    connected_hosts: watch::Sender<Arc<BTreeSet<HostId>>>,
}

impl HostTransport {
    /// Binds the socket and dials the hosts in the directory. Incoming connections are rejected until `attach` is
    /// called.
    pub async fn start(
        env: &Env,
        host_config: HostTransportConfig,
        directory: HostDirectory,
    ) -> Result<Arc<Self>, TransportStartError> {
        let (credentials, validity) = parse_credentials(&host_config.host, &host_config.pems)?;
        let socket = UdpSocket::bind(host_config.listen)
            .map_err(|source| TransportStartError::Bind { address: host_config.listen, source })?;
        let dispatcher = Arc::new(FrameDispatcher {
            directory,
            book: Mutex::new(AddressBook::new(host_config.proved_address)),
            addresses: watch::Sender::default(),
            system: Mutex::default(),
            connected_hosts: watch::channel(Arc::default()).0,
        });
        let host = host_config.host;
        let config = ConnectionManagerConfig {
            host: host.clone(),
            boot_id: host_config.boot_id.0,
            credentials,
            socket,
            runtime: kactor_quic::quinn_runtime(Arc::new(QuicEnv(env.clone()))),
        };
        // The socket must be registered on the transport's executor, `Executor::Links`.
        let (sender, connections) = oneshot::channel();
        let handler = dispatcher.clone();
        env.spawn(env::Executor::Links, async move {
            let _ = sender.send(ConnectionManager::new(config, handler));
        });
        let connections = connections.await.map_err(|_| TransportStartError::Stopped)??;
        let address = connections
            .local_addr()
            .map_err(|it| TransportStartError::Setup(ConnectionSetupError::Socket(it)))?;
        let (manager, synced) = (connections.clone(), dispatcher.clone());
        let directory_task = env.start_task(TASK, move || DirectorySync {
            changes: synced.directory.subscribe(),
            partner_changes: synced.directory.subscribe_to_partners(),
            addresses: synced.addresses.subscribe(),
            connections: manager.clone(),
            dispatcher: synced.clone(),
        });
        Ok(Arc::new(Self {
            host,
            connections,
            dispatcher,
            env: env.clone(),
            address,
            directory_task,
            validity: Mutex::new(validity),
        }))
    }

    /// Sets the actor system that receives incoming frames.
    pub fn attach(&self, system: &ActorSystem) {
        *self.dispatcher.system.lock() = Some(system.clone());
    }

    pub fn host(&self) -> &HostId {
        &self.host
    }

    /// The bound address, with the actual port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn directory(&self) -> &HostDirectory {
        &self.dispatcher.directory
    }

    /// Subscribes to the addresses of the hosts that this host dials. They can be newer than the directory's.
    pub fn peer_addresses(&self) -> watch::Receiver<PeerAddresses> {
        self.dispatcher.addresses.subscribe()
    }

    /// The current addresses behind `--peer` and `--join`. It is not known who is there.
    pub fn hinted_addresses(&self) -> Vec<SocketAddr> {
        self.dispatcher.book.lock().hints()
    }

    /// Sets the address that a control host advertises. After a change, the host looks for its workers.
    pub fn set_advertised_address(&self, address: SocketAddr) {
        self.update_book(|it| it.set_own_address(address));
    }

    pub(crate) fn update_book<T>(&self, update: impl FnOnce(&mut AddressBook) -> T) -> T {
        self.dispatcher.update_book(update)
    }

    /// Enters the hosts that answer at these addresses in the book.
    pub(crate) async fn probe(&self, addresses: Vec<SocketAddr>) {
        let connections = self.connections.clone();
        let probes = async move {
            let probes: Vec<_> = addresses.into_iter().map(|it| connections.probe(it)).collect();
            futures::future::join_all(probes).await;
        };
        self.env.run_on(env::Executor::Links, probes).await;
    }

    /// Returns the status of both connections (one per `Priority`) to each host in the directory that is dialed or was
    /// ever connected.
    pub fn status(&self) -> Vec<PeerConnectionStatus> {
        let hosts = self.dispatcher.directory.hosts();
        self.connections.status().into_iter().filter(|it| hosts.contains_key(&it.host)).collect()
    }

    /// Returns the hosts that have a valid certificate and keep connecting, but that the directory does not admit.
    pub fn rejected_hosts(&self) -> Vec<RejectedHost> {
        let hosts = self.dispatcher.directory.hosts();
        let still_rejected = |(host, key_hash): (HostId, [u8; 32])| {
            let is_name_taken = match hosts.get(&host) {
                None => false,
                Some(it) if it.entry.key_hash.is_some_and(|bound| bound != key_hash) => true,
                Some(_) => return None,
            };
            Some(RejectedHost { host, key_hash, is_name_taken })
        };
        self.connections.rejected_hosts().into_iter().filter_map(still_rejected).collect()
    }

    /// Returns the hosts that run on two machines at once.
    pub fn duplicate_hosts(&self) -> Vec<kactor_quic::DuplicateHost> {
        self.connections.duplicate_hosts()
    }

    /// Returns the addresses whose handshakes keep failing because of a certificate. Anybody can cause that.
    pub fn untrusted_addresses(&self) -> Vec<SocketAddr> {
        self.connections.untrusted_addresses()
    }

    /// Subscribes to the set of connected hosts.
    pub fn connected_hosts(&self) -> watch::Receiver<Arc<BTreeSet<HostId>>> {
        self.dispatcher.connected_hosts.subscribe()
    }

    /// Uses these credentials for new handshakes. Existing connections are replaced one at a time, without
    /// interruption. Those to hosts whose CA is no longer trusted are closed.
    pub fn set_credentials(&self, pems: &PemCredentials) -> Result<(), TransportStartError> {
        let (credentials, validity) = parse_credentials(&self.host, pems)?;
        self.connections.set_credentials(&credentials)?;
        *self.validity.lock() = validity;
        Ok(())
    }

    /// The validity period of the certificate used for new handshakes.
    pub fn certificate_validity(&self) -> (Timestamp, Timestamp) {
        *self.validity.lock()
    }

    /// Closes all connections gracefully. Afterwards nothing is sent or received.
    pub async fn close(&self) {
        self.directory_task.abort();
        let closed = self.connections.close();
        tokio::select! {
            biased;
            () = closed => {}
            () = self.env.sleep(CLOSE_TIMEOUT) => {}
        }
        self.dispatcher.system.lock().take();
    }
}

/// The start and the end of a certificate's validity.
pub type Validity = (Timestamp, Timestamp);

pub(crate) fn parse_credentials(
    host: &HostId,
    pems: &PemCredentials,
) -> Result<(Credentials, Validity), TransportStartError> {
    let credentials = Credentials::from_pem(&pems.cert, &pems.key, &pems.ca)?;
    let other_host_error =
        |found: String| TransportStartError::OtherHost { host: host.clone(), found };
    let identity = credentials.identity().map_err(|it| other_host_error(it.to_string()))?;
    match identity.host == *host {
        true => Ok((credentials, (identity.not_before, identity.not_after))),
        false => Err(other_host_error(format!("host {}", identity.host))),
    }
}

struct DirectorySync {
    connections: ConnectionManager,
    dispatcher: Arc<FrameDispatcher>,
    changes: DirectoryChanges,
    partner_changes: DirectoryChanges,
    addresses: watch::Receiver<PeerAddresses>,
}

impl Task for DirectorySync {
    async fn activate(&mut self) -> TaskResult {
        let hosts = self.dispatcher.directory.hosts();
        self.dispatcher
            .update_book(|book| book.set_hosts(hosts.iter().map(|(host, it)| (host, &it.entry))));
        let mut dialed = self.addresses.borrow_and_update().clone();
        let partners = self.dispatcher.directory.partners();
        let unlisted = partners.iter().filter(|(host, _)| !hosts.contains_key(*host));
        dialed.extend(unlisted.filter_map(|(host, it)| Some((host.clone(), it.entry.address?))));
        self.connections.set_peers(&dialed);
        report::show("dialedHosts", dialed.len());
        self.connections.recheck_admission();
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        tokio::select! {
            biased;
            true = self.changes.next() => {}
            true = self.partner_changes.next() => {}
            () = self.addresses.next_change() => {}
        }
    }
}

impl FrameDispatcher {
    fn update_book<T>(&self, update: impl FnOnce(&mut AddressBook) -> T) -> T {
        let mut book = self.book.lock();
        let result = update(&mut book);
        self.addresses.send_if_modified(|it| std::mem::replace(it, book.addresses()) != *it);
        result
    }

    fn system(&self) -> Option<ActorSystem> {
        self.system.lock().clone()
    }

    /// Looks up the peer in the directory and checks its key.
    fn authorize<T>(
        &self,
        peer: &CertifiedIdentity,
        then: impl FnOnce(&PeerIdentity) -> T,
    ) -> Result<T, AdmitError> {
        let mut hosts = self.directory.hosts();
        if !hosts.contains_key(&peer.host) {
            hosts = self.directory.partners();
        }
        let Some(it) = hosts.get(&peer.host) else {
            return Err(AdmitError::NotAMember { host: peer.host.clone() });
        };
        match it.entry.key_hash {
            Some(bound) if bound != peer.key_hash => {
                Err(AdmitError::WrongKey { host: peer.host.clone() })
            }
            _ => Ok(then(&it.peer)),
        }
    }
}

impl PeerHandler for FrameDispatcher {
    fn admit(&self, peer: &CertifiedIdentity) -> Result<(), AdmitError> {
        if self.system().is_none() || !self.directory.is_loaded() {
            return Err(AdmitError::NotRunning);
        }
        self.authorize(peer, |_| ())
    }

    fn receive(&self, peer: &CertifiedIdentity, frame: Bytes) -> BoxFuture<Option<Bytes>> {
        let reply = self
            .system()
            .and_then(|system| self.authorize(peer, |it| system.receive(it, frame)).ok());
        // Otherwise the connection is being closed, so the sender gets `Lost`.
        reply.unwrap_or_else(|| Box::pin(std::future::ready(None)))
    }

    fn is_worker(&self, peer: &HostId) -> bool {
        !self.directory.hosts().contains_key(peer)
    }

    fn on_sighting(&self, address: SocketAddr, sighting: Sighting<'_>) {
        let address = canonical(address);
        self.update_book(|book| match sighting {
            Sighting::Answer(peer) => book.confirm(&peer.host, peer.key_hash, address),
            Sighting::Incoming(host) => book.add_candidate(host, address),
            Sighting::Stranger => book.add_stranger(address),
        });
    }

    fn on_connected(&self, peer: &HostId) {
        tracing::info!(host = %peer, "connected to host");
        self.connected_hosts.send_modify(|it| {
            Arc::make_mut(it).insert(peer.clone());
        });
    }

    fn on_disconnected(&self, peer: &HostId, reason: &str) {
        tracing::info!(host = %peer, reason, "lost connection to host");
        // Update this before notifying watchers, so that a new watcher sees the host as down.
        self.connected_hosts.send_modify(|it| {
            Arc::make_mut(it).remove(peer);
        });
        if let Some(system) = self.system() {
            system.peer_down(peer, reason);
        }
    }
}

/// Returns the frame's priority from the message table.
fn priority_of(frame: &Bytes) -> Priority {
    let descriptor = Frame::peek(frame)
        .and_then(|it| MessageDescriptor::lookup(it.message, PROTOCOL_VERSION).ok());
    descriptor.map_or(Priority::Latency, |it| it.priority)
}

fn to_delivery_error(error: PeerSendError) -> Rejection {
    match error {
        PeerSendError::Unreachable { host, reason } => {
            Rejection::Unreachable { host: host.to_string(), reason }
        }
        PeerSendError::Lost { host, reason } => Rejection::Lost { host: host.to_string(), reason },
    }
}

impl HostTransport {
    /// Delivers a frame addressed to this host without a connection. The sender has all roles, since it is the same
    /// process.
    fn deliver_locally(&self, frame: Bytes) -> Result<BoxFuture<Option<Bytes>>, Rejection> {
        let system = self.dispatcher.system().ok_or_else(|| Rejection::Unreachable {
            host: self.host.to_string(),
            reason: "this host is starting or stopping".to_owned(),
        })?;
        let roles = vec![PeerRole::Replica, PeerRole::Control, PeerRole::Worker];
        Ok(system.receive(&PeerIdentity { host: self.host.clone(), roles }, frame))
    }
}

impl Transport for HostTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        if *to == self.host {
            return Box::pin(std::future::ready(self.deliver_locally(frame).map(drop)));
        }
        let (connections, to) = (self.connections.clone(), to.clone());
        Box::pin(async move {
            connections.tell(&to, priority_of(&frame), frame).await.map_err(to_delivery_error)
        })
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        if *to == self.host {
            let reply = self.deliver_locally(frame);
            return Box::pin(async move { reply?.await.ok_or(Rejection::Ignored) });
        }
        let (connections, to) = (self.connections.clone(), to.clone());
        Box::pin(async move {
            connections.ask(&to, priority_of(&frame), frame).await.map_err(to_delivery_error)
        })
    }

    fn is_connected(&self, host: &HostId) -> bool {
        *host == self.host || self.dispatcher.connected_hosts.borrow().contains(host)
    }
}
