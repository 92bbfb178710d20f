//! The two loops that move packets between the device and the tunnels.
//!
//! The work is in plain functions, because an `async fn` is compiled with the optimization level of its caller's crate.

use std::convert::Infallible;
use std::io;

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::coalesce::{Coalescer, SEGMENTS_MAX};
use crate::device::{Device, FRAME_BYTES_MAX};
use crate::endpoint::{PacketTunnel, PacketTunnelError};
use crate::keys::PublicKey;
use crate::packet::Packet;
use crate::settings::{TURN_BYTES, turn_cost};

const BACKLOG_BYTES_PER_DROP: usize = 16 << 20;

/// Decides where IP packets go; `None` drops one. It is asked once for a run of TCP segments.
pub trait Router: Sync {
    fn route_outgoing(&self, packet: &[u8]) -> Option<PacketTunnel>;
    /// Must check that `peer` may use the packet's addresses.
    fn route_incoming(&self, peer: PublicKey, packet: &[u8]) -> Option<Destination>;
}

pub enum Destination {
    Device,
    Peer(PacketTunnel),
}

pub struct Forwarder {
    device: AsyncFd<Device>,
    /// Empty between turns, so all peers share it.
    coalescer: Mutex<Coalescer>,
}

impl Forwarder {
    /// Opens the TUN device, creating it if needed. Must be called on the event loop of the tunnels.
    pub fn open(device: &str) -> io::Result<Self> {
        let device = Device::open(device)?;
        let coalescer = Coalescer::new(if device.has_offloads { SEGMENTS_MAX } else { 1 });
        // SAFETY: a `Device` owns its descriptor, and nothing replaces it.
        let device = unsafe { AsyncFd::register_with_interest(device, Interest::READABLE) }?;
        Ok(Self { device, coalescer: Mutex::new(coalescer) })
    }

    pub fn has_offloads(&self) -> bool {
        self.device.get_ref().has_offloads
    }

    /// Sends the device's packets until it fails.
    pub async fn forward_outgoing(&self, router: &dyn Router) -> io::Result<Infallible> {
        let (mut buffer, mut backlog) = (vec![0; FRAME_BYTES_MAX], Backlog::default());
        loop {
            // A removed device signals an error, not readability.
            let mut readiness = self.device.ready(Interest::READABLE | Interest::ERROR).await?;
            match self.send_turn(router, &mut buffer, &mut backlog) {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    readiness.clear_ready();
                    backlog = Backlog::default();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Delivers or relays a tunnel's packets until it is closed.
    pub async fn forward_incoming(
        &self,
        router: &dyn Router,
        tunnel: &PacketTunnel,
    ) -> Result<Infallible, PacketTunnelError> {
        loop {
            let first = tunnel.receive().await?;
            self.receive_turn(router, tunnel, &first);
        }
    }

    fn send_turn(
        &self,
        router: &dyn Router,
        buffer: &mut [u8],
        backlog: &mut Backlog,
    ) -> io::Result<()> {
        let mut turn_bytes = 0;
        while turn_bytes < TURN_BYTES {
            let packet = self.device.get_ref().read(buffer)?;
            turn_bytes += turn_cost(packet.map_or(0, |it| it.bytes.len()));
            if let Some(packet) = packet
                && let Some(tunnel) = router.route_outgoing(packet.bytes)
            {
                tunnel.send(packet, backlog.segments_to_drop(packet));
            }
        }
        Ok(())
    }

    fn receive_turn(&self, router: &dyn Router, tunnel: &PacketTunnel, first: &[u8]) {
        let mut emit = |packet: Packet<'_>| match router.route_incoming(tunnel.key(), packet.bytes)
        {
            // A packet that the kernel rejects is dropped, as on any network.
            Some(Destination::Device) => drop(self.device.get_ref().write(packet)),
            Some(Destination::Peer(next)) => next.send(packet, 0),
            None => {}
        };
        let mut coalescer = self.coalescer.lock();
        coalescer.push(first, &mut emit);
        while let Some(datagram) = tunnel.try_receive() {
            coalescer.push(&datagram, &mut emit);
        }
        coalescer.flush(&mut emit);
    }
}

/// Keeps the device's queue short. It holds 500 packets of up to 64 KB, and TCP would fill it if nothing were lost.
#[derive(Default)]
struct Backlog {
    /// Read since the queue was last empty or a segment was dropped.
    bytes: usize,
}

impl Backlog {
    /// Only a busy flow sends large packets, and the segments after the dropped one reveal the loss at once.
    fn segments_to_drop(&mut self, packet: Packet<'_>) -> usize {
        self.bytes += packet.segments.map_or(0, |_| packet.bytes.len());
        let n_due = self.bytes / BACKLOG_BYTES_PER_DROP;
        self.bytes %= BACKLOG_BYTES_PER_DROP;
        n_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{Segments, TcpLayout};

    #[test]
    fn backlog_drops_rarely_and_only_from_large_packets() {
        let (bytes, mut backlog) = (vec![0; 64 << 10], Backlog::default());
        let layout = TcpLayout { tcp_start: 20, payload_start: 40 };
        let large =
            Packet { bytes: &bytes, segments: Some(Segments { layout, payload_bytes: 1380 }) };
        let period = BACKLOG_BYTES_PER_DROP / bytes.len();
        for count in 1_usize..=2 * period {
            assert_eq!(backlog.segments_to_drop(Packet::single(&bytes)), 0);
            assert_eq!(backlog.segments_to_drop(large), usize::from(count.is_multiple_of(period)));
        }
    }
}
