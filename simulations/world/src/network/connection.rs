//! A simulated QUIC connection between two hosts: the state at each end, and the frames in flight.
//!
//! A host considers the connection down after the idle timeout, when the peer closes it, or on a stateless reset.
//! Frames of one priority stay in order, so a late frame blocks those behind it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::{PeerRole, Priority};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The send window per priority and direction (QUIC's window plus the writer's queue). A sender waits when it is full.
pub(super) const SEND_WINDOW_BYTES: usize = 26 << 20;

/// Connection timeouts, matching those of the QUIC transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimConnectionTimeouts {
    /// An end closes the connection after receiving nothing for this long.
    pub idle: Duration,
    /// The keep-alive interval.
    pub keep_alive: Duration,
    /// The maximum delay before reconnecting.
    pub reconnect_delay_max: Duration,
}

impl Default for SimConnectionTimeouts {
    fn default() -> Self {
        let (second, seconds) = (Duration::from_secs(1), Duration::from_secs);
        Self { idle: seconds(4), keep_alive: second, reconnect_delay_max: second }
    }
}

/// An unordered pair of hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostPair([HostId; 2]);

impl HostPair {
    pub fn new(one: &HostId, other: &HostId) -> Self {
        let mut hosts = [one.clone(), other.clone()];
        hosts.sort_unstable();
        Self(hosts)
    }

    pub fn contains(&self, host: &HostId) -> bool {
        self.0.contains(host)
    }

    /// Returns the index (0 or 1) of a host in the pair.
    pub fn side(&self, host: &HostId) -> usize {
        usize::from(self.0[0] != *host)
    }

    pub fn host(&self, side: usize) -> &HostId {
        &self.0[side]
    }
}

pub(super) type ReplySender = oneshot::Sender<Result<Bytes, Rejection>>;

#[derive(Default)]
pub(super) struct ConnectionEnd {
    pub is_up: bool,
    /// The reason that this end is down.
    pub down_reason: String,
    /// When this end stopped receiving.
    pub silent_since: Option<Duration>,
    /// The host restarted since the connection was established, so it has lost the state needed to reset that
    /// connection.
    pub is_restarted: bool,
    /// The requests waiting for a reply.
    pub asks: BTreeMap<u64, ReplySender>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InFlightKind {
    Tell,
    Ask(u64),
    Reply(u64),
}

/// A frame in flight.
pub(super) struct InFlightFrame {
    pub kind: InFlightKind,
    pub message_name: &'static str,
    pub frame: Bytes,
    pub sender_roles: Arc<[PeerRole]>,
    pub sent_at: Duration,
    pub ready_at: Duration,
    pub retransmits: u32,
    /// Releases its part of the send window when the frame arrives.
    pub _permit: Option<OwnedSemaphorePermit>,
}

/// The frames of one priority in one direction.
pub(super) struct PriorityChannel {
    pub frames: VecDeque<InFlightFrame>,
    /// When all queued frames will have been transmitted.
    pub busy_until: Duration,
    pub window: Arc<Semaphore>,
    /// The scheduled event for the first frame.
    pub due: Option<(Duration, u64)>,
}

impl Default for PriorityChannel {
    fn default() -> Self {
        let window = Arc::new(Semaphore::new(SEND_WINDOW_BYTES));
        Self { frames: VecDeque::new(), busy_until: Duration::ZERO, window, due: None }
    }
}

#[derive(Default)]
pub(super) struct SimConnection {
    /// Incremented for each new connection. Events of an older one are ignored.
    pub generation: u64,
    /// Indexed by side of the pair.
    pub ends: [ConnectionEnd; 2],
    /// Indexed by the sender's side, then by priority.
    pub channels: [[PriorityChannel; 2]; 2],
    pub is_dialing: bool,
}

pub(super) fn priority_index(priority: Priority) -> usize {
    priority as usize
}

impl SimConnection {
    /// Returns whether both ends are down.
    pub fn is_down(&self) -> bool {
        self.ends.iter().all(|it| !it.is_up)
    }

    /// Starts a new connection. Frames of the old one never arrive, and its pending requests keep waiting.
    pub fn renew(&mut self) {
        self.generation += 1;
        self.is_dialing = false;
        for channel in self.channels.iter_mut().flatten() {
            channel.window.close();
            *channel = PriorityChannel::default();
        }
        for end in &mut self.ends {
            (end.is_up, end.is_restarted, end.silent_since) = (true, false, None);
        }
    }
}
