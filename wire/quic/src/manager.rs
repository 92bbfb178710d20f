//! `ConnectionManager`: all peer connections of one host, outgoing and incoming, and their pending asks.
//!
//! An ask is a request that expects a reply, and a tell is a one-way message. Each peer has one QUIC connection per
//! message priority. Every stream starts with a `Hello` header, which holds the sender's boot ID and the stream's
//! sequence number (generation).

mod frames;
mod incoming;
mod outgoing;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kactor_protocol::HostId;
use kactor_protocol::frame::Frame;
use kactor_protocol::ids::EnvelopeId;
use kactor_protocol::message::Priority;
use kactor_protocol::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, ConnectionError, Endpoint, EndpointConfig, RecvStream, Runtime};
use rustls::pki_types::CertificateDer;
use tokio::sync::{oneshot, watch};

use crate::connection::{
    CLOSE_REJECTED, CLOSE_SHUTDOWN, CLOSE_SUPERSEDED, HalfCloseState, ReadOutcome, SendChannel,
    TrafficCounters, read_frames, read_hello, write_frames,
};
use crate::dial::{self, DialState};
use crate::duplicate_hosts::HostNameOwners;
use crate::hello::{Hello, Predecessor};
use crate::identity::{CertifiedIdentity, Credentials, IdentityError};
use crate::link_error::LinkError;
use crate::peer::{PeerConnectionState, PeerConnectionStatus, PeerState, PendingAsk, status};
use crate::priority::index;
use crate::rejections::{AdmitError, RejectionTracker};
use crate::settings;
use crate::stream_order::StreamSequencer;

const SUPERSEDED: &[u8] = b"another connection took over";

/// Callbacks from the `ConnectionManager` to its owner: peer admission, incoming frames and connectivity changes.
pub trait PeerHandler: Send + Sync + 'static {
    /// Decides whether the peer may connect. A removed host, or a name bound to another key, may not. The error is sent
    /// to the peer.
    fn admit(&self, peer: &CertifiedIdentity) -> Result<(), AdmitError>;
    /// Handles a tell or an ask. Must not block; the future yields the reply frame.
    fn receive(&self, peer: &CertifiedIdentity, frame: Bytes) -> BoxFuture<'static, Option<Bytes>>;
    /// Called when the first connection to a host is established, and both ends have admitted each other.
    fn on_connected(&self, peer: &HostId);
    /// Called when the last connection to a host is closed.
    fn on_disconnected(&self, peer: &HostId, reason: &str);
    /// Called with what a handshake has shown about an address.
    fn on_sighting(&self, _address: SocketAddr, _sighting: Sighting<'_>) {}
    /// Whether a host that is dialed is a worker, whose certificate is not one for servers.
    fn is_worker(&self, _peer: &HostId) -> bool {
        false
    }
}

/// Evidence of who is at an address.
#[derive(Debug, Clone, Copy)]
pub enum Sighting<'a> {
    /// This host listens there. Its admission has not been checked.
    Answer(&'a CertifiedIdentity),
    /// This admitted host has dialed from there, which may be a NAT router's port.
    Incoming(&'a HostId),
    /// Somebody has dialed from there and broken off the handshake. Nothing authenticates it.
    Stranger,
}

/// The configuration of a `ConnectionManager`.
pub struct ConnectionManagerConfig {
    pub host: HostId,
    /// Identifies this run of the process. Must differ from all earlier ones.
    pub boot_id: u64,
    pub credentials: Credentials,
    pub socket: UdpSocket,
    pub runtime: Arc<dyn Runtime>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectionSetupError {
    #[error("invalid host certificate, key or cluster CA for peer connections: {0}")]
    Credentials(String),
    #[error("failed to use the UDP socket for peer connections")]
    Socket(#[source] io::Error),
}

/// Why a frame could not be sent or got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerSendError {
    /// Nothing was sent, so it is safe to retry.
    #[error("host {host} is unreachable: {reason}")]
    Unreachable { host: HostId, reason: String },
    /// The frame was sent, but the connection was lost and it is unknown whether it arrived.
    #[error("lost the connection to host {host} before a reply arrived: {reason}")]
    Lost { host: HostId, reason: String },
}

#[derive(Clone)]
pub struct ConnectionManager(Arc<Inner>);

struct Inner {
    local_host: HostId,
    boot_id: u64,
    handler: Arc<dyn PeerHandler>,
    endpoint: Endpoint,
    runtime: Arc<dyn Runtime>,
    client_configs: Mutex<settings::ClientConfigs>,
    /// The expiry of this host's certificate.
    local_not_after: Mutex<Option<Timestamp>>,
    peers: Mutex<BTreeMap<HostId, PeerState>>,
    /// With the hash of the key that each host presented.
    rejections: RejectionTracker<HostId, [u8; 32]>,
    failed_handshakes: RejectionTracker<SocketAddr, ()>,
    host_processes: HostNameOwners,
}

/// The first stream of an incoming connection.
type FirstStream = (RecvStream, Hello);

impl ConnectionManager {
    /// Starts accepting connections on the socket. Must be called on the runtime's thread.
    pub fn new(
        config: ConnectionManagerConfig,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<Self, ConnectionSetupError> {
        let ConnectionManagerConfig { host: local_host, boot_id, credentials, socket, runtime } =
            config;
        let server = settings::server_config(&credentials)?;
        let clients = settings::ClientConfigs::new(&credentials)?;
        let endpoint =
            Endpoint::new(EndpointConfig::default(), Some(server), socket, runtime.clone())
                .map_err(ConnectionSetupError::Socket)?;
        let inner = Inner {
            local_host,
            boot_id,
            handler,
            endpoint,
            runtime,
            client_configs: Mutex::new(clients),
            local_not_after: Mutex::new(credentials.identity().ok().map(|it| it.not_after)),
            peers: Mutex::default(),
            rejections: RejectionTracker::new(),
            failed_handshakes: RejectionTracker::new(),
            host_processes: HostNameOwners::default(),
        };
        let manager = Self(Arc::new(inner));
        let accepting = manager.clone();
        manager.spawn_restarting(move || accepting.clone().accept());
        Ok(manager)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.endpoint.local_addr()
    }

    /// Sets the hosts to stay connected to. Hosts that are no longer listed are disconnected. A host that dials in
    /// needs no entry.
    pub fn set_peers(&self, addresses: &BTreeMap<HostId, SocketAddr>) {
        let mut new_dialers = Vec::new();
        let mut peers = self.peers();
        for (host, peer) in peers.iter_mut().filter(|(host, _)| !addresses.contains_key(host)) {
            for state in &mut peer.connections {
                if state.dial_state.take().is_some()
                    && let Some(channel) = &state.current
                {
                    channel.connection.close(CLOSE_SHUTDOWN, b"no longer a peer");
                    tracing::debug!(%host, "no longer a peer");
                }
            }
        }
        for (host, address) in addresses.iter().filter(|(host, _)| **host != self.0.local_host) {
            let peer = peers.entry(host.clone()).or_default();
            for priority in Priority::ALL {
                let state = &mut peer.connections[index(priority)];
                if let Some(dial_state) = &state.dial_state {
                    let address = Some(*address);
                    dial_state.send_if_modified(|it| {
                        std::mem::replace(&mut it.address, address) != address
                    });
                    continue;
                }
                let is_live = state.current.is_some();
                let dial_state = DialState { address: Some(*address), is_live, renewal: 0 };
                let (sender, receiver) = watch::channel(dial_state);
                state.dial_state = Some(sender);
                new_dialers.push((host.clone(), priority, receiver));
            }
        }
        drop(peers);
        for (host, priority, dial_state) in new_dialers {
            let manager = self.clone();
            self.spawn_restarting(move || {
                dial::maintain_connection(
                    manager.clone(),
                    host.clone(),
                    priority,
                    dial_state.clone(),
                )
            });
        }
    }

    /// Uses these credentials for new handshakes, and replaces live connections one by one without interruption.
    /// Closes those to peers whose CA is no longer trusted, which would otherwise stay open for lack of a replacement.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), ConnectionSetupError> {
        let server = settings::server_config(credentials)?;
        let clients = settings::ClientConfigs::new(credentials)?;
        let verifier = settings::client_verifier(credentials)?;
        self.0.endpoint.set_server_config(Some(server));
        *self.0.client_configs.lock() = clients;
        *self.0.local_not_after.lock() = credentials.identity().ok().map(|it| it.not_after);
        for peer in self.peers().values() {
            for dial_state in peer.connections.iter().filter_map(|it| it.dial_state.as_ref()) {
                dial_state.send_modify(|it| it.renewal += 1);
            }
        }
        for channel in self.live_channels() {
            if !verifier.trusts_issuer(&channel.connection) {
                channel.connection.close(CLOSE_REJECTED, b"the certificate is from a revoked CA");
            }
        }
        Ok(())
    }

    /// Completes when the frame is queued. Waits while the queue is full.
    pub async fn tell(
        &self,
        to: &HostId,
        priority: Priority,
        frame: Bytes,
    ) -> Result<(), PeerSendError> {
        let channel = self.channel(to, priority)?;
        channel.send(frame).await.map_err(|()| self.unreachable(to, priority))
    }

    /// Completes with the reply frame. If the future is dropped, the reply is discarded.
    pub async fn ask(
        &self,
        to: &HostId,
        priority: Priority,
        frame: Bytes,
    ) -> Result<Bytes, PeerSendError> {
        let id = Frame::peek(&frame).map_or(EnvelopeId::NONE, |it| it.id);
        let (reply, reply_receiver) = oneshot::channel();
        let channel = {
            let mut peers = self.peers();
            let peer =
                peers.get_mut(to).map(|it| (it.restarts, &mut it.connections[index(priority)]));
            let current = peer.and_then(|(restarts, it)| {
                it.current.clone().map(|channel| (restarts, it, channel))
            });
            let Some((restarts, state, channel)) = current else {
                drop(peers);
                return Err(self.unreachable(to, priority));
            };
            let pending = PendingAsk { generation: channel.generation, restarts, reply };
            state.pending.insert(id, pending);
            channel
        };
        let _guard = PendingAskGuard { manager: self, to, priority, id };
        channel.send(frame).await.map_err(|()| self.unreachable(to, priority))?;
        drop(channel); // A superseded channel's writer only stops once the channel is dropped.
        let lost = |reason: String| PeerSendError::Lost { host: to.clone(), reason };
        match reply_receiver.await {
            Ok(reply) => reply.map_err(lost),
            Err(_) => Err(lost("this host is stopping".to_owned())),
        }
    }

    /// Rechecks admission for every connected peer, and disconnects those that are now rejected.
    pub fn recheck_admission(&self) {
        for channel in self.live_channels() {
            if let Err(reason) = self.0.handler.admit(&channel.identity) {
                reason.close(&channel.connection);
            }
        }
    }

    fn live_channels(&self) -> Vec<Arc<SendChannel>> {
        let peers = self.peers();
        let states = peers.values().flat_map(|it| &it.connections);
        states.filter_map(|it| it.current.clone()).collect()
    }

    pub fn status(&self) -> Vec<PeerConnectionStatus> {
        let peers = self.peers();
        let states = peers.iter().flat_map(|(host, peer)| {
            Priority::ALL.map(|priority| (host, priority, &peer.connections[index(priority)]))
        });
        states.map(|(host, priority, state)| status(host, priority, state)).collect()
    }

    /// Closes all connections and waits until the peers have been notified.
    pub async fn close(&self) {
        for state in self.peers().values_mut().flat_map(|it| &mut it.connections) {
            state.dial_state = None; // Stops the dialer.
        }
        self.0.endpoint.close(CLOSE_SHUTDOWN, b"the host is stopping");
        self.0.endpoint.wait_idle().await;
    }

    // Used by the dialer.

    pub(crate) fn local_host(&self) -> &HostId {
        &self.0.local_host
    }

    pub(crate) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.0.runtime
    }

    pub(crate) fn record_error(&self, peer: &HostId, priority: Priority, error: &DialError) {
        if let Some(peer) = self.peers().get_mut(peer) {
            peer.connections[index(priority)].last_error = Some(match error {
                DialError::Connection(error) => error.into(),
                other => LinkError::other(other),
            });
        }
    }

    // Connections.

    /// Starts reading from the connection. Also sends on it if it is the first of its priority or is preferred over the
    /// current one.
    fn adopt(
        &self,
        connection: &Connection,
        identity: CertifiedIdentity,
        priority: Priority,
        (dialer, first_stream): (HostId, Option<FirstStream>),
    ) {
        // Admitting a restarted peer closes its old connections, whose tasks may not have run since. Taking over from
        // one would make the new process wait for the end of a stream that was sent to the old one. The other
        // priority counts too: if it outlasted this adoption, the loss of the old process would never be reported.
        for priority in Priority::ALL {
            if let Ok(current) = self.channel(&identity.host, priority)
                && let Some(reason) = current.connection.close_reason()
            {
                let reason = LinkError::from(&reason);
                self.on_connection_closed(&current.connection, &identity.host, priority, &reason);
            }
        }
        let half_close = Arc::new(HalfCloseState::default());
        {
            let mut peers = self.peers();
            let peer = peers.entry(identity.host.clone()).or_default();
            let state = &mut peer.connections[index(priority)];
            state.open.push(connection.clone());
            let takes_over = match &state.current {
                None => true,
                // If both hosts dialed, the connection dialed by the host with the smaller name wins. If one host
                // dialed twice, the newer connection wins. So does one on which a certificate expires later; otherwise
                // the old certificate would stay in use until the host with the smaller name renews its own.
                Some(current) => {
                    dialer <= current.dialer
                        || identity.not_after > current.identity.not_after
                        || *self.0.local_not_after.lock() > state.local_not_after
                }
            };
            match takes_over {
                true => {
                    self.take_over(state, connection, &half_close, (dialer, &identity), priority)
                }
                false => self.retire(connection, &half_close),
            }
        }
        let (manager, connection) = (self.clone(), connection.clone());
        self.spawn(async move {
            manager.serve((connection, first_stream), half_close, identity, priority).await
        });
    }

    fn take_over(
        &self,
        state: &mut PeerConnectionState,
        connection: &Connection,
        half_close: &Arc<HalfCloseState>,
        (dialer, identity): (HostId, &CertifiedIdentity),
        priority: Priority,
    ) {
        if state.current.is_some() {
            state.predecessor = Predecessor::Finished; // The old writer flushes its queue, then finishes its stream.
        }
        state.generation += 1;
        let hello = Hello {
            boot_id: self.0.boot_id,
            generation: state.generation,
            predecessor: state.predecessor,
        };
        let traffic = state.traffic.clone();
        let (channel, outgoing) =
            SendChannel::new(connection.clone(), (dialer, identity), hello, traffic);
        state.current = Some(channel);
        state.local_not_after = *self.0.local_not_after.lock();
        state.notify_dialer();
        let (manager, connection, half_close) =
            (self.clone(), connection.clone(), half_close.clone());
        let (peer, generation) = (identity.host.clone(), state.generation);
        self.spawn(async move {
            if write_frames(outgoing).await {
                return manager.retire(&connection, &half_close);
            }
            match connection.close_reason() {
                Some(reason @ (ConnectionError::TimedOut | ConnectionError::Reset)) => {
                    manager.fail_asks(&peer, priority, generation, &reason.to_string());
                }
                Some(_) => {}
                // Keep-alives would keep the connection live although nothing can be sent on it.
                None => {
                    connection.close(CLOSE_SUPERSEDED, b"the stream was stopped by its receiver")
                }
            }
        });
    }

    /// Fails the asks that were sent on a broken connection. If another one has taken over, nothing else ends them
    /// before their deadline.
    fn fail_asks(&self, peer: &HostId, priority: Priority, generation: u64, reason: &str) {
        let lost: BTreeMap<EnvelopeId, PendingAsk> = {
            let mut peers = self.peers();
            let Some(entry) = peers.get_mut(peer) else { return };
            let state = &mut entry.connections[index(priority)];
            let pending = std::mem::take(&mut state.pending);
            let (lost, remaining) =
                pending.into_iter().partition(|(_, it)| it.generation == generation);
            state.pending = remaining;
            lost
        };
        for it in lost.into_values() {
            let _ = it.reply.send(Err(reason.to_owned()));
        }
    }

    /// Stops sending on the connection. It is closed once the peer has finished too, or after a timeout if the peer
    /// never used it.
    fn retire(&self, connection: &Connection, half_close: &Arc<HalfCloseState>) {
        half_close.local_finished.store(true, Ordering::SeqCst);
        if half_close.is_finished() {
            return connection.close(CLOSE_SUPERSEDED, SUPERSEDED);
        }
        let (manager, connection, half_close) =
            (self.clone(), connection.clone(), half_close.clone());
        self.spawn(async move {
            dial::sleep(&manager.0.runtime, dial::STREAM_WAIT_TIMEOUT).await;
            if !half_close.remote_opened.load(Ordering::SeqCst) {
                connection.close(CLOSE_SUPERSEDED, SUPERSEDED);
            }
        });
    }

    async fn serve(
        self,
        (connection, mut first_stream): (Connection, Option<FirstStream>),
        half_close: Arc<HalfCloseState>,
        identity: CertifiedIdentity,
        priority: Priority,
    ) {
        loop {
            let (mut stream, hello) = match first_stream.take() {
                Some((stream, hello)) => (stream, Some(hello)),
                None => match connection.accept_uni().await {
                    Ok(stream) => (stream, None),
                    Err(_) => break,
                },
            };
            half_close.remote_opened.store(true, Ordering::SeqCst);
            let manager = self.clone();
            let (connection, half_close, identity) =
                (connection.clone(), half_close.clone(), identity.clone());
            self.spawn(async move {
                let hello = match hello {
                    Some(hello) => hello,
                    None => match read_hello(&mut stream).await {
                        Some(hello) if manager.admit_process(&connection, &identity, &hello).await => hello,
                        _ => return,
                    },
                };
                manager.observe_hello(&identity.host, priority, &hello);
                if connection.close_reason().is_none() {
                    manager.mark_admitted(&identity.host, priority);
                }
                let (sequencer, traffic) = manager.reader_state(&identity.host, priority);
                let timeout = dial::sleep(&manager.0.runtime, dial::STREAM_WAIT_TIMEOUT);
                let Ok(read_permit) = sequencer.acquire(hello, timeout).await else { return };
                let reading = read_frames(&mut stream, &traffic, |frame| {
                    manager.handle_frame(&identity, priority, frame);
                });
                let outcome = tokio::select! {
                    biased;
                    outcome = reading => outcome,
                    () = read_permit.canceled() => return,
                };
                match outcome {
                    ReadOutcome::Broken => {}
                    ReadOutcome::Malformed(reason) => {
                        tracing::error!(peer = %identity.host, %priority, reason, "received an invalid frame; closing the connection");
                        connection.close(CLOSE_REJECTED, reason.as_bytes());
                    }
                    ReadOutcome::Finished => {
                        half_close.remote_finished.store(true, Ordering::SeqCst);
                        if half_close.is_finished() {
                            connection.close(CLOSE_SUPERSEDED, SUPERSEDED);
                        }
                    }
                }
            });
        }
        let reason =
            connection.close_reason().map_or_else(|| LinkError::other(""), |it| (&it).into());
        self.on_connection_closed(&connection, &identity.host, priority, &reason);
    }

    fn observe_hello(&self, peer: &HostId, priority: Priority, hello: &Hello) {
        let failed = self
            .peers()
            .entry(peer.clone())
            .or_default()
            .observe_boot_id(index(priority), hello.boot_id);
        for it in failed {
            let _ = it.reply.send(Err("the peer restarted".to_owned()));
        }
    }

    /// A peer checks admission after the handshake, and opens its stream only if the check has passed.
    fn mark_admitted(&self, host: &HostId, priority: Priority) {
        let is_new_host = self.peers().get_mut(host).is_some_and(|peer| {
            let state = &mut peer.connections[index(priority)];
            if state.current.is_none() {
                return false;
            }
            (state.is_admitted, state.last_error) = (true, None);
            !std::mem::replace(&mut peer.is_connected, true)
        });
        if is_new_host {
            self.0.handler.on_connected(host);
        }
    }

    fn reader_state(
        &self,
        peer: &HostId,
        priority: Priority,
    ) -> (Arc<StreamSequencer>, Arc<TrafficCounters>) {
        let mut peers = self.peers();
        let state = &mut peers.entry(peer.clone()).or_default().connections[index(priority)];
        (state.sequencer.clone(), state.traffic.clone())
    }

    /// Handles a closed connection and fails the asks that were sent on it.
    fn on_connection_closed(
        &self,
        connection: &Connection,
        peer: &HostId,
        priority: Priority,
        reason: &LinkError,
    ) {
        let mut failed = Vec::new();
        let is_disconnected = {
            let mut peers = self.peers();
            let Some(entry) = peers.get_mut(peer) else { return };
            let state = &mut entry.connections[index(priority)];
            let is_current = state
                .current
                .as_ref()
                .is_some_and(|it| it.connection.stable_id() == connection.stable_id());
            state.open.retain(|it| it.stable_id() != connection.stable_id());
            if is_current {
                // The peer does not dial while it can send on one of these, and this host may not know its address.
                for retired in state.open.drain(..) {
                    retired.close(CLOSE_SUPERSEDED, b"the preferred connection was lost");
                }
                let generation = state.generation;
                (state.current, state.is_admitted) = (None, false);
                state.predecessor = Predecessor::Abandoned;
                state.last_error = Some(reason.clone());
                let pending = std::mem::take(&mut state.pending);
                let (lost, remaining) =
                    pending.into_iter().partition(|(_, it)| it.generation <= generation);
                (failed, state.pending) = (Vec::from_iter::<BTreeMap<_, _>>(lost), remaining);
                state.notify_dialer();
            }
            let is_disconnected =
                entry.is_connected && entry.connections.iter().all(|it| !it.is_admitted);
            if is_disconnected {
                entry.is_connected = false;
            }
            is_disconnected
        };
        for (_, it) in failed {
            let _ = it.reply.send(Err(reason.to_string()));
        }
        if is_disconnected {
            self.0.handler.on_disconnected(peer, &reason.message);
        }
    }

    fn channel(&self, to: &HostId, priority: Priority) -> Result<Arc<SendChannel>, PeerSendError> {
        let current =
            self.peers().get(to).and_then(|it| it.connections[index(priority)].current.clone());
        current.ok_or_else(|| self.unreachable(to, priority))
    }

    fn unreachable(&self, host: &HostId, priority: Priority) -> PeerSendError {
        let peers = self.peers();
        let error =
            peers.get(host).and_then(|it| it.connections[index(priority)].last_error.clone());
        let reason = error.map(|it| it.message).unwrap_or_else(|| match peers.contains_key(host) {
            true => "not connected yet".to_owned(),
            false => "its address is unknown".to_owned(),
        });
        PeerSendError::Unreachable { host: host.clone(), reason }
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<HostId, PeerState>> {
        self.0.peers.lock()
    }

    /// Runs a loop again after a panic. This crate is below the actor runtime, and cannot use its supervision.
    fn spawn_restarting<F: Future<Output = ()> + Send>(
        &self,
        run: impl Fn() -> F + Send + 'static,
    ) {
        const RESTART_DELAY: Duration = Duration::from_secs(1);
        let runtime = self.0.runtime.clone();
        self.spawn(async move {
            while AssertUnwindSafe(run()).catch_unwind().await.is_err() {
                dial::sleep(&runtime, RESTART_DELAY).await;
            }
        });
    }

    fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.0.runtime.spawn(Box::pin(future));
    }
}

/// Removes a pending ask when its future is dropped.
struct PendingAskGuard<'a> {
    manager: &'a ConnectionManager,
    to: &'a HostId,
    priority: Priority,
    id: EnvelopeId,
}

impl Drop for PendingAskGuard<'_> {
    fn drop(&mut self) {
        if let Some(peer) = self.manager.peers().get_mut(self.to) {
            peer.connections[index(self.priority)].pending.remove(&self.id);
        }
    }
}

fn peer_identity(connection: &Connection) -> Result<CertifiedIdentity, IdentityError> {
    let presented = connection.peer_identity().ok_or(IdentityError::Absent)?;
    let chain = presented
        .downcast::<Vec<CertificateDer<'static>>>()
        .map_err(|_| IdentityError::Unreadable)?;
    CertifiedIdentity::from_certificate(chain.first().ok_or(IdentityError::Absent)?)
}

/// Why a dial failed, as shown by `status`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("failed to dial: {0}")]
    Connect(#[from] quinn::ConnectError),
    #[error("{0}")]
    Connection(#[from] quinn::ConnectionError),
    #[error("{address} is not responding over UDP")]
    Timeout { address: SocketAddr },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{address} is host {actual}, not {expected}")]
    OtherHost { address: SocketAddr, actual: HostId, expected: HostId },
    #[error("this host rejected the peer: {reason}")]
    Rejected { reason: AdmitError },
}
