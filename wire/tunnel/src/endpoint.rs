//! Encrypted tunnels for pod packets between hosts. Each packet is one QUIC datagram (RFC 9221), unordered and never
//! retransmitted.
//!
//! Tunnels use their own socket, separate from the peer connections, so pod traffic does not share a congestion window
//! with heartbeats. A peer is identified by its raw public key (see `keys`); the caller maps keys to hosts.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, IdleTimeout, Incoming, ServerConfig,
    TransportConfig, VarInt,
};
use rustls::pki_types::CertificateDer;

pub use self::keys::{PublicKey, SecretKey};
use crate::env_runtime::{TransportRuntime, quinn_runtime};
use crate::settings::SERVER_NAME;

mod keys;

/// Per-packet overhead, excluding the UDP header. QUIC's short header, the frame header and the AEAD tag take at most
/// 38 bytes.
pub const OVERHEAD_BYTES: u16 = 52;
/// The largest tunnel MTU: what fits into one UDP packet over IPv4 on Ethernet.
pub const MTU_MAX: u16 = 1472 - OVERHEAD_BYTES;
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Maximum queued bytes per tunnel and direction. The oldest packets are dropped beyond it.
const QUEUE_BYTES: usize = 1 << 20;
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
    server_crypto: Arc<QuicServerConfig>,
}

impl PacketTunnelEndpoint {
    /// Starts accepting on the socket. Must be called on the event loop of `transport_runtime`.
    pub fn new(
        transport_runtime: Arc<dyn TransportRuntime>,
        socket: UdpSocket,
        key: SecretKey,
    ) -> Result<Self, PacketTunnelError> {
        let server_crypto = keys::server_config(&key);
        let mut config = ServerConfig::with_crypto(server_crypto.clone());
        config.max_incoming(INCOMING_MAX).incoming_buffer_size_total(QUEUE_BYTES as u64);
        let endpoint = Endpoint::new(
            EndpointConfig::default(),
            Some(config),
            socket,
            quinn_runtime(transport_runtime),
        );
        Ok(Self { endpoint: endpoint.map_err(PacketTunnelError::Socket)?, key, server_crypto })
    }

    /// Opens a tunnel for packets of up to `mtu` bytes. Fails unless the peer holds `key`.
    pub async fn dial(
        &self,
        address: SocketAddr,
        key: PublicKey,
        mtu: u16,
    ) -> Result<PacketTunnel, PacketTunnelError> {
        let mut config = ClientConfig::new(keys::client_config(&self.key, key));
        config.transport_config(transport(mtu));
        let connection = self.endpoint.connect_with(config, address, SERVER_NAME)?.await?;
        Ok(PacketTunnel { connection, key })
    }

    /// Returns the next incoming connection whose address is validated, so a spoofed address costs no handshake.
    /// Returns `None` if the socket failed.
    pub async fn accept(&self) -> Option<IncomingPacketTunnel> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if incoming.remote_address_validated() {
                return Some(IncomingPacketTunnel {
                    incoming,
                    server_crypto: self.server_crypto.clone(),
                });
            }
            let _ = incoming.retry(); // Only fails if the address is already validated.
        }
    }
}

/// An incoming tunnel connection. Dropping it rejects the connection.
pub struct IncomingPacketTunnel {
    incoming: Incoming,
    server_crypto: Arc<QuicServerConfig>,
}

impl IncomingPacketTunnel {
    /// Completes the handshake with any peer. `PacketTunnel::key` returns the key that the peer proved it holds.
    pub async fn accept(self, mtu: u16) -> Result<PacketTunnel, PacketTunnelError> {
        let mut config = ServerConfig::with_crypto(self.server_crypto);
        config.transport_config(transport(mtu));
        let connection = self.incoming.accept_with(Arc::new(config))?.await?;
        let presented = connection.peer_identity().ok_or(PacketTunnelError::NoKey)?;
        let presented =
            presented.downcast_ref::<Vec<CertificateDer<'static>>>().and_then(|it| it.first());
        let key =
            presented.and_then(|it| PublicKey::from_spki(it)).ok_or(PacketTunnelError::NoKey)?;
        Ok(PacketTunnel { connection, key })
    }
}

/// One tunnel to a peer. It is closed when the last clone is dropped.
#[derive(Clone)]
pub struct PacketTunnel {
    connection: Connection,
    key: PublicKey,
}

impl PacketTunnel {
    /// Returns the peer's public key.
    pub fn key(&self) -> PublicKey {
        self.key
    }

    pub fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Sends a packet. As on a physical link, it is silently dropped if it is too large or the tunnel is closed.
    pub fn send(&self, packet: Bytes) {
        let _ = self.connection.send_datagram(packet);
    }

    /// Receives the next packet. After an error the tunnel is closed.
    pub async fn receive(&self) -> Result<Bytes, PacketTunnelError> {
        Ok(self.connection.read_datagram().await?)
    }

    /// Closes the tunnel and sends `reason` to the peer.
    pub fn close(&self, reason: &str) {
        self.connection.close(VarInt::from_u32(0), reason.as_bytes());
    }
}

/// Disables MTU discovery, because senders rely on the configured MTU.
fn transport(packet_mtu: u16) -> Arc<TransportConfig> {
    let mtu = packet_mtu.min(MTU_MAX) + OVERHEAD_BYTES;
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(
            IdleTimeout::try_from(IDLE_TIMEOUT).expect("the timeout fits in a QUIC varint"),
        ))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .initial_mtu(mtu)
        .min_mtu(mtu)
        .mtu_discovery_config(None)
        // The kernel rejects a GSO batch whose packets would need fragmenting for a link with a smaller MTU.
        .enable_segmentation_offload(false)
        .datagram_send_buffer_size(QUEUE_BYTES)
        .datagram_receive_buffer_size(Some(QUEUE_BYTES));
    Arc::new(transport)
}

#[cfg(test)]
mod tests;
