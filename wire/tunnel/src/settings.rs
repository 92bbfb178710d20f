//! Configures QUIC to behave like a link: it finds the path's MTU, and leaves congestion control to the pods.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

/// Per-packet overhead, excluding the UDP header. QUIC's short header, the frame header and the AEAD tag take at most
/// 38 bytes.
pub const OVERHEAD_BYTES: u16 = 52;
/// The largest tunnel MTU: what fits into one UDP packet over IPv4 on Ethernet.
pub const MTU_MAX: u16 = 1472 - OVERHEAD_BYTES;
/// Maximum queued bytes per tunnel and direction. The oldest packets are dropped beyond it.
pub(crate) const QUEUE_BYTES: usize = 1 << 20;
/// How much is read from the device or the socket before the other stages run. It fits into the processor's cache.
pub(crate) const TURN_BYTES: usize = 120 << 10;
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Bounds what QUIC remembers about the packets to a peer that acknowledges nothing.
const WINDOW_BYTES: u64 = 32 << 20;
/// Nothing is retransmitted, so nothing waits for an acknowledgment.
const PACKETS_PER_ACK: u32 = 256;

/// What a read counts toward `TURN_BYTES`. A small packet takes about as long as a full one.
pub(crate) fn turn_cost(len: usize) -> usize {
    len.max(MTU_MAX.into())
}

pub(crate) fn transport() -> Arc<TransportConfig> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery
        .upper_bound(MTU_MAX + OVERHEAD_BYTES)
        // The search must end within the spare bytes of `OVERHEAD_BYTES`, or each full packet would be split.
        .minimum_change(4)
        // Heavy loss looks like a smaller MTU.
        .black_hole_cooldown(Duration::from_secs(5));
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(PACKETS_PER_ACK));
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(
            IdleTimeout::try_from(IDLE_TIMEOUT).expect("the timeout fits in a QUIC varint"),
        ))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .mtu_discovery_config(Some(discovery))
        .ack_frequency_config(Some(acks))
        .congestion_controller_factory(Arc::new(FixedWindow))
        .datagram_send_buffer_size(QUEUE_BYTES)
        .datagram_receive_buffer_size(Some(QUEUE_BYTES));
    Arc::new(transport)
}

/// Ignores loss. A controller below TCP would slow all flows for the loss of one, and queue their packets.
struct FixedWindow;

impl ControllerFactory for FixedWindow {
    fn build(self: Arc<Self>, _now: Instant, _mtu: u16) -> Box<dyn Controller> {
        Box::new(Self)
    }
}

impl Controller for FixedWindow {
    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}

    fn on_mtu_update(&mut self, _mtu: u16) {}

    fn window(&self) -> u64 {
        WINDOW_BYTES
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self)
    }

    fn initial_window(&self) -> u64 {
        WINDOW_BYTES
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
