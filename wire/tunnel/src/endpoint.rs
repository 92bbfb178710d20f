//! Encrypted tunnels for pod packets between hosts. Each packet is one QUIC datagram (RFC 9221), unordered and never
//! retransmitted.
//!
//! Tunnels use their own socket, separate from the peer connections, so pod traffic does not share a congestion window
//! with heartbeats. A peer is identified by its raw public key (see `keys`); the caller maps keys to hosts.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, Incoming, Runtime, ServerConfig, VarInt,
};
use rustls::pki_types::CertificateDer;

use crate::keys::{self, PublicKey, SecretKey};
use crate::packet::Packet;
use crate::settings::{QUEUE_BYTES, transport};
use crate::socket::{BatchRuntime, BatchSocket};
use crate::split::Splitter;

/// TLS needs a name, but no peer checks it.
const SERVER_NAME: &str = "host.kactor";
/// Maximum number of incoming handshakes waiting to be accepted.
const INCOMING_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum PacketTunnelError {
    #[error("failed to use the UDP socket")]
    Socket(#[source] io::Error),
    #[error("failed to start the handshake")]
    Dial(#[from] quinn::ConnectError),
    #[error(transparent)]
    Lost(#[from] quinn::ConnectionError),
    #[error("the peer presented no key")]
    NoKey,
}

/// The local endpoint of all tunnels.
pub struct PacketTunnelEndpoint {
    endpoint: Endpoint,
    key: SecretKey,
}

impl PacketTunnelEndpoint {
    /// Starts accepting on the socket. Must be called on the event loop of `runtime`.
    pub fn new(
        runtime: Arc<dyn Runtime>,
        socket: UdpSocket,
        key: SecretKey,
    ) -> Result<Self, PacketTunnelError> {
        let mut config = ServerConfig::with_crypto(keys::server_config(&key));
        config.transport_config(transport());
        config.max_incoming(INCOMING_MAX).incoming_buffer_size_total(QUEUE_BYTES as u64);
        let socket = Arc::new(BatchSocket::new(socket).map_err(PacketTunnelError::Socket)?);
        let runtime = Arc::new(BatchRuntime { inner: runtime, socket: socket.clone() });
        let endpoint = Endpoint::new_with_abstract_socket(
            EndpointConfig::default(),
            Some(config),
            socket,
            runtime,
        );
        Ok(Self { endpoint: endpoint.map_err(PacketTunnelError::Socket)?, key })
    }

    /// Opens a tunnel. Fails unless the peer holds `key`.
    pub async fn dial(
        &self,
        address: SocketAddr,
        key: PublicKey,
    ) -> Result<PacketTunnel, PacketTunnelError> {
        let mut config = ClientConfig::new(keys::client_config(&self.key, key));
        config.transport_config(transport());
        let connection = self.endpoint.connect_with(config, address, SERVER_NAME)?.await?;
        Ok(PacketTunnel { connection, key, splitter: Arc::default() })
    }

    /// Returns the next incoming connection whose address is validated, so a spoofed address costs no handshake.
    /// Returns `None` if the socket failed.
    pub async fn accept(&self) -> Option<IncomingPacketTunnel> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if incoming.remote_address_validated() {
                return Some(IncomingPacketTunnel { incoming });
            }
            let _ = incoming.retry(); // Only fails if the address is already validated.
        }
    }
}

/// An incoming tunnel connection. Dropping it rejects the connection.
pub struct IncomingPacketTunnel {
    incoming: Incoming,
}

impl IncomingPacketTunnel {
    /// Completes the handshake with any peer. `PacketTunnel::key` returns the key that the peer proved it holds.
    pub async fn accept(self) -> Result<PacketTunnel, PacketTunnelError> {
        let connection = self.incoming.accept()?.await?;
        let presented = connection.peer_identity().ok_or(PacketTunnelError::NoKey)?;
        let presented =
            presented.downcast_ref::<Vec<CertificateDer<'static>>>().and_then(|it| it.first());
        let key =
            presented.and_then(|it| PublicKey::from_spki(it)).ok_or(PacketTunnelError::NoKey)?;
        Ok(PacketTunnel { connection, key, splitter: Arc::default() })
    }
}

/// One tunnel to a peer. It is closed when the last clone is dropped.
#[derive(Clone)]
pub struct PacketTunnel {
    connection: Connection,
    key: PublicKey,
    /// Not shared between tunnels, or the queue of a stalled one would keep the buffers of all others alive.
    splitter: Arc<Mutex<Splitter>>,
}

impl PartialEq for PacketTunnel {
    fn eq(&self, other: &Self) -> bool {
        self.connection.stable_id() == other.connection.stable_id()
    }
}

impl PacketTunnel {
    /// Returns the peer's public key.
    pub fn key(&self) -> PublicKey {
        self.key
    }

    pub fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Sends a packet in pieces that fit the path, except the first `n_dropped`. A closed tunnel drops them all.
    pub(crate) fn send(&self, packet: Packet<'_>, mut n_dropped: usize) {
        let Some(limit) = self.connection.max_datagram_size() else { return };
        self.splitter.lock().split(packet, limit, &mut |piece| match n_dropped {
            0 => drop(self.connection.send_datagram(piece)),
            _ => n_dropped -= 1,
        });
    }

    /// Returns a packet that has already arrived.
    pub(crate) fn try_receive(&self) -> Option<Bytes> {
        match pin!(self.connection.read_datagram()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result.ok(),
            Poll::Pending => None,
        }
    }

    /// Receives the next packet. After an error the tunnel is closed.
    pub(crate) async fn receive(&self) -> Result<Bytes, PacketTunnelError> {
        Ok(self.connection.read_datagram().await?)
    }

    /// Closes the tunnel and sends `reason` to the peer.
    pub fn close(&self, reason: &str) {
        self.connection.close(VarInt::from_u32(0), reason.as_bytes());
    }
}

#[cfg(test)]
mod tests;
