//! Pipes between hosts for packets of others: each packet is one QUIC datagram (RFC 9221), never sent again, in no order.
//!
//! Apart from links, on a socket of their own: what fills a pipe shares no window with a heartbeat. An end is known by its bare key
//! (`keys`), and whose key that is, is decided above.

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
use crate::ground::{Ground, runtime};
use crate::settings::SERVER_NAME;

mod keys;

/// What a packet grows by, up to UDP's header: QUIC's short header, the frame's and the cipher's tag have 38 bytes at most.
pub const OVERHEAD_BYTES: u16 = 52;
/// The widest pipe: what Ethernet carries in one UDP packet over IPv4.
pub const WIDTH_MAX: u16 = 1472 - OVERHEAD_BYTES;
const IDLE_MAX: Duration = Duration::from_secs(8);
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Packets that wait for one pipe, each way; beyond it the oldest go.
const QUEUE_BYTES: usize = 1 << 20;
/// Handshakes that were not looked at yet.
const KNOCKS_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum PipeError {
    #[error("the socket cannot be used")]
    Socket(#[source] io::Error),
    #[error("no handshake can be begun")]
    Dial(#[from] quinn::ConnectError),
    #[error(transparent)]
    Lost(#[from] quinn::ConnectionError),
    #[error("the other end showed no key")]
    NoKey,
}

/// This host's end of all pipes.
pub struct Pipes {
    endpoint: Endpoint,
    key: SecretKey,
    answering: Arc<QuicServerConfig>,
}

impl Pipes {
    /// Begins to answer on the socket. Must be called on the event loop of `ground`.
    pub fn new(
        ground: Arc<dyn Ground>,
        socket: UdpSocket,
        key: SecretKey,
    ) -> Result<Self, PipeError> {
        let answering = keys::answering(&key);
        let mut config = ServerConfig::with_crypto(answering.clone());
        config.max_incoming(KNOCKS_MAX).incoming_buffer_size_total(QUEUE_BYTES as u64);
        let endpoint =
            Endpoint::new(EndpointConfig::default(), Some(config), socket, runtime(ground));
        Ok(Self { endpoint: endpoint.map_err(PipeError::Socket)?, key, answering })
    }

    /// A pipe for packets of up to `width` bytes, if who answers there holds `key`.
    pub async fn dial(
        &self,
        at: SocketAddr,
        key: PublicKey,
        width: u16,
    ) -> Result<Pipe, PipeError> {
        let mut config = ClientConfig::new(keys::dialling(&self.key, key));
        config.transport_config(transport(width));
        let connection = self.endpoint.connect_with(config, at, SERVER_NAME)?.await?;
        Ok(Pipe { connection, key })
    }

    /// The next who dials, and has shown that it hears at its address: a forged one costs no handshake. `None`: the socket failed.
    pub async fn knock(&self) -> Option<Knock> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if incoming.remote_address_validated() {
                return Some(Knock { incoming, answering: self.answering.clone() });
            }
            let _ = incoming.retry(); // Refused only for one that is validated.
        }
    }
}

/// Somebody who dials; dropping it refuses.
pub struct Knock {
    incoming: Incoming,
    answering: Arc<QuicServerConfig>,
}

impl Knock {
    /// The pipe to whoever it is: `Pipe::key` says which key it has proved to hold.
    pub async fn answer(self, width: u16) -> Result<Pipe, PipeError> {
        let mut config = ServerConfig::with_crypto(self.answering);
        config.transport_config(transport(width));
        let connection = self.incoming.accept_with(Arc::new(config))?.await?;
        let shown = connection.peer_identity().ok_or(PipeError::NoKey)?;
        let shown = shown.downcast_ref::<Vec<CertificateDer<'static>>>().and_then(|it| it.first());
        let key = shown.and_then(|it| PublicKey::of_info(it)).ok_or(PipeError::NoKey)?;
        Ok(Pipe { connection, key })
    }
}

/// One connection. It is closed when its last clone goes.
#[derive(Clone)]
pub struct Pipe {
    connection: Connection,
    key: PublicKey,
}

impl Pipe {
    /// The other end's.
    pub fn key(&self) -> PublicKey {
        self.key
    }

    /// As on a wire, nobody is told of a packet that is lost: one that is too wide, or meets a pipe that is closed.
    pub fn send(&self, packet: Bytes) {
        let _ = self.connection.send_datagram(packet);
    }

    /// The next packet; after an error none comes any more.
    pub async fn receive(&self) -> Result<Bytes, PipeError> {
        Ok(self.connection.read_datagram().await?)
    }

    /// The other end is told why.
    pub fn close(&self, why: &str) {
        self.connection.close(VarInt::from_u32(0), why.as_bytes());
    }
}

/// The width is not searched for: who sends into a pipe was promised it.
fn transport(width: u16) -> Arc<TransportConfig> {
    let mtu = width.min(WIDTH_MAX) + OVERHEAD_BYTES;
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(IdleTimeout::try_from(IDLE_MAX).expect("seconds fit")))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .initial_mtu(mtu)
        .min_mtu(mtu)
        .mtu_discovery_config(None)
        // The kernel refuses a batch whose packets it would have to cut for a narrow link.
        .enable_segmentation_offload(false)
        .datagram_send_buffer_size(QUEUE_BYTES)
        .datagram_receive_buffer_size(Some(QUEUE_BYTES));
    Arc::new(transport)
}

#[cfg(test)]
mod tests;
