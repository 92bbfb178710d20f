//! The data path of the encrypted pod tunnel. The caller decides who the peers are and which addresses they may use.
//!
//! ```text
//! device --large TCP packet--> Router --> split --> quinn --> socket --a batch of datagrams-->
//! device <--large TCP packet-- Router <-- coalesce <-- quinn <-- socket <--a batch of datagrams--
//! ```
//!
//! All of it must run on one thread. Each stage then empties its queue before the previous one runs again, so packets
//! wait in the kernel, whose queues are bounded.

mod checksum;
mod coalesce;
mod device;
mod endpoint;
mod forwarder;
mod keys;
mod packet;
mod settings;
mod socket;
mod split;
mod virtio;

pub use device::create_device;
pub use endpoint::{IncomingPacketTunnel, PacketTunnel, PacketTunnelEndpoint, PacketTunnelError};
pub use forwarder::{Destination, Forwarder, Router};
pub use keys::{PublicKey, SecretKey};
pub use packet::{UdpPart, packet_addresses};
pub use settings::{MTU_MAX, OVERHEAD_BYTES};
