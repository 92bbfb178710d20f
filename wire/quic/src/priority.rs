//! Maps message priorities to QUIC connections. Each priority has its own connection, congestion control and queue, and
//! is identified by its ALPN protocol.

use kactor_protocol::message::Priority;

/// Returns the ALPN protocol. It includes a version, so an incompatible peer fails during the handshake.
pub(crate) fn alpn_protocol(priority: Priority) -> &'static [u8] {
    match priority {
        Priority::Latency => b"kactor/1/latency",
        Priority::Bulk => b"kactor/1/bulk",
    }
}

pub(crate) fn from_alpn_protocol(protocol_name: &[u8]) -> Option<Priority> {
    Priority::ALL.into_iter().find(|it| alpn_protocol(*it) == protocol_name)
}

pub(crate) fn index(priority: Priority) -> usize {
    priority as usize
}
