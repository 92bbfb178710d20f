//! The state of the QUIC connections to one peer (one per message priority), and the status derived from it.
//!
//! An ask is a request that expects a reply. A boot ID identifies one run of a host's process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::ids::EnvelopeId;
use kactor_protocol::message::Priority;
use kactor_protocol::time::Timestamp;
use quinn::Connection;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::connection::{SendChannel, TrafficCounters};
use crate::dial::DialState;
use crate::hello::Predecessor;
use crate::link_error::LinkError;
use crate::stream_order::StreamSequencer;

/// Maximum number of asks from one host that are handled concurrently, per priority. Further asks get `Overloaded`.
const CONCURRENT_ASKS_MAX: usize = 4096;

/// The status of one connection to a host, as shown by the `links` and `status` commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerConnectionStatus {
    pub host: HostId,
    pub priority: Priority,
    /// The remote address of the live connection, or else the address to dial.
    pub address: Option<SocketAddr>,
    pub is_live: bool,
    pub round_trip: Option<Duration>,
    /// When the peer's certificate on the live connection expires.
    pub certificate_expiry: Option<Timestamp>,
    pub last_error: Option<LinkError>,
    pub sent_frames: u64,
    pub sent_bytes: u64,
    pub received_frames: u64,
    pub received_bytes: u64,
    /// The UDP datagrams received on the live connection. Keep-alives increase it every second.
    pub received_datagrams: u64,
    /// The number of outgoing asks that await a reply.
    pub pending: usize,
}

#[derive(Default)]
pub(crate) struct PeerState {
    pub connections: [PeerConnectionState; 2],
    pub is_connected: bool,
    /// The boot ID of the peer's current process. `restarts` counts the earlier ones.
    pub boot_id: Option<u64>,
    pub restarts: u64,
}

impl PeerState {
    /// Records the boot ID from a stream's `Hello` header. Returns the pending asks that can no longer get a reply,
    /// because they were sent to an earlier process on a connection that has been replaced.
    pub fn observe_boot_id(&mut self, priority_index: usize, boot_id: u64) -> Vec<PendingAsk> {
        if self.boot_id.replace(boot_id).is_some_and(|it| it != boot_id) {
            self.restarts += 1;
        }
        let (connection, restarts) = (&mut self.connections[priority_index], self.restarts);
        let Some(current) = connection.current.as_ref().map(|it| it.generation) else {
            return vec![];
        };
        let is_lost = |it: &PendingAsk| it.restarts < restarts && it.generation < current;
        let pending = std::mem::take(&mut connection.pending);
        let (lost, remaining): (Vec<_>, Vec<_>) =
            pending.into_iter().partition(|(_, it)| is_lost(it));
        connection.pending = remaining.into_iter().collect();
        lost.into_iter().map(|(_, it)| it).collect()
    }
}

pub(crate) struct PeerConnectionState {
    pub current: Option<Arc<SendChannel>>,
    /// Whether the peer has opened a stream since `current` was last `None`. Sending does not wait for that.
    pub is_admitted: bool,
    /// The expiry of this host's certificate when it began to send on `current`. A later expiry means a renewal.
    pub local_not_after: Option<Timestamp>,
    /// Every open connection, including those that only the peer still sends on.
    pub open: Vec<Connection>,
    /// Incremented for each stream that this host opens.
    pub generation: u64,
    /// How the previous outgoing stream ended. The next stream reports this in its `Hello` header.
    pub predecessor: Predecessor,
    pub last_error: Option<LinkError>,
    /// Present while this host dials the peer.
    pub dial_state: Option<watch::Sender<DialState>>,
    pub pending: BTreeMap<EnvelopeId, PendingAsk>,
    pub sequencer: Arc<StreamSequencer>,
    pub ask_permits: Arc<Semaphore>,
    pub traffic: Arc<TrafficCounters>,
}

pub(crate) struct PendingAsk {
    pub generation: u64,
    /// The peer's restart count when the ask was sent.
    pub restarts: u64,
    pub reply: oneshot::Sender<Result<Bytes, String>>,
}

impl Default for PeerConnectionState {
    fn default() -> Self {
        Self {
            current: None,
            is_admitted: false,
            local_not_after: None,
            open: Vec::new(),
            generation: 0,
            predecessor: Predecessor::Abandoned,
            last_error: None,
            dial_state: None,
            pending: BTreeMap::new(),
            sequencer: Arc::default(),
            ask_permits: Arc::new(Semaphore::new(CONCURRENT_ASKS_MAX)),
            traffic: Arc::default(),
        }
    }
}

impl PeerConnectionState {
    pub fn notify_dialer(&self) {
        let is_live = self.current.is_some();
        if let Some(dial_state) = &self.dial_state {
            dial_state
                .send_if_modified(|it| std::mem::replace(&mut it.is_live, is_live) != is_live);
        }
    }
}

pub(crate) fn status(
    host: &HostId,
    priority: Priority,
    state: &PeerConnectionState,
) -> PeerConnectionStatus {
    let live = state.current.as_ref().filter(|_| state.is_admitted).map(|it| &it.connection);
    let dialed = state.dial_state.as_ref().and_then(|it| it.borrow().address);
    let load = |it: &AtomicU64| it.load(Ordering::Relaxed);
    PeerConnectionStatus {
        host: host.clone(),
        priority,
        address: live.map(Connection::remote_address).or(dialed),
        is_live: live.is_some(),
        round_trip: live.map(Connection::rtt),
        certificate_expiry: state.current.as_ref().map(|it| it.identity.not_after),
        last_error: state.last_error.clone(),
        sent_frames: load(&state.traffic.sent_frames),
        sent_bytes: load(&state.traffic.sent_bytes),
        received_frames: load(&state.traffic.received_frames),
        received_bytes: load(&state.traffic.received_bytes),
        received_datagrams: live.map_or(0, |it| it.stats().udp_rx.datagrams),
        pending: state.pending.len(),
    }
}
