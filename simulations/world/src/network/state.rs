//! The simulated network's state and its transitions. The code is synchronous: it queues notifications, and the caller
//! sends them. A connection has two ends, indexed by `side`, and one channel per direction and priority.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::{PeerIdentity, PeerRole, Priority};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use tokio::sync::OwnedSemaphorePermit;

use super::conditions::NetworkConditions;
use super::connection::{
    HostPair, InFlightFrame, InFlightKind, SimConnection, SimConnectionTimeouts, priority_index,
};
use super::frame_trace::trace_message;
use crate::rng::SimRng;
use crate::trace::{DeliveryOutcome, Trace};

mod frames;

/// Network traffic counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficStats {
    /// Frames accepted, including replies.
    pub frames: u64,
    pub bytes: u64,
    pub arrived: u64,
    /// Frames whose connection broke before they arrived.
    pub lost: u64,
    /// Frames that could not be sent.
    pub unreachable: u64,
    /// Retransmission rounds.
    pub retransmits: u64,
    /// Duplicate packets, which were discarded.
    pub duplicated: u64,
    pub reordered: u64,
    /// The number of times that a connection end went down.
    pub disconnects: u64,
}

pub(super) struct AttachedHost {
    pub system: ActorSystem,
    pub roles: Arc<[PeerRole]>,
}

/// A pending `PeerDown` notification.
pub(super) struct PeerDownNotification {
    pub system: ActorSystem,
    pub peer: HostId,
    pub reason: String,
}

/// A frame to deliver to a host's actors.
pub(super) struct FrameDelivery {
    pub system: ActorSystem,
    pub peer: PeerIdentity,
    pub frame: Bytes,
    /// Where to send the reply.
    pub reply: Option<ReplyRoute>,
}

/// The return route of an ask (a message that expects a reply).
pub(super) struct ReplyRoute {
    pub from: HostId,
    pub to: HostId,
    pub priority: Priority,
    pub message_name: &'static str,
    pub ask_id: u64,
    /// Identifies the process start of the replying host. A later process on that host cannot send the reply.
    pub boot_id: u64,
}

/// A frame to send.
pub(super) struct OutgoingFrame {
    pub priority: Priority,
    pub message_name: &'static str,
    pub kind: InFlightKind,
    pub frame: Bytes,
    pub permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum NetworkEvent {
    /// The first frame of a channel may arrive.
    Frame {
        pair: HostPair,
        side: usize,
        priority: Priority,
    },
    /// The idle timeout of an end, if it has received nothing since `since`.
    Idle {
        pair: HostPair,
        side: usize,
        generation: u64,
        since: Duration,
    },
    /// A running peer resets a connection that it no longer knows.
    Reset {
        pair: HostPair,
        side: usize,
        generation: u64,
    },
    Dial {
        pair: HostPair,
    },
}

pub(super) struct NetworkState {
    env: Env,
    rng: SimRng,
    pub hosts: BTreeMap<HostId, AttachedHost>,
    /// Each host's boot ID, which identifies its current process. Tasks left over from before a power loss have an
    /// older ID and cannot send.
    pub boot_ids: BTreeMap<HostId, u64>,
    pub connections: BTreeMap<HostPair, SimConnection>,
    blocked_paths: BTreeSet<(HostId, HostId)>,
    /// The hosts whose process is paused, so that it sends nothing, not even keep-alives.
    silent_hosts: BTreeSet<HostId>,
    pub default_conditions: NetworkConditions,
    pub conditions_by_path: BTreeMap<(HostId, HostId), NetworkConditions>,
    pub extra_latency: BTreeMap<HostId, Duration>,
    pub timeouts: SimConnectionTimeouts,
    queue: BTreeMap<(Duration, u64), NetworkEvent>,
    n_scheduled: u64,
    n_asks: u64,
    pub notifications: Vec<PeerDownNotification>,
    pub traffic: TrafficStats,
    pub trace: Option<Trace>,
}

/// Returns whether the hosts would be connected in production. Workers have no connections to each other.
fn may_connect(one: &[PeerRole], other: &[PeerRole]) -> bool {
    !(one == [PeerRole::Worker] && other == [PeerRole::Worker])
}

impl NetworkState {
    pub fn new(env: Env) -> Self {
        let rng = SimRng::new(env.random_u64(), "network");
        Self {
            env,
            rng,
            hosts: BTreeMap::new(),
            boot_ids: BTreeMap::new(),
            connections: BTreeMap::new(),
            blocked_paths: BTreeSet::new(),
            silent_hosts: BTreeSet::new(),
            default_conditions: NetworkConditions::default(),
            conditions_by_path: BTreeMap::new(),
            extra_latency: BTreeMap::new(),
            timeouts: SimConnectionTimeouts::default(),
            queue: BTreeMap::new(),
            n_scheduled: 0,
            n_asks: 0,
            notifications: Vec::new(),
            traffic: TrafficStats::default(),
            trace: None,
        }
    }

    pub fn trace_event(&self, event: impl fmt::Display) {
        if let Some(trace) = &self.trace {
            trace.write_detail(self.env.monotonic(), format_args!("net {event}"));
        }
    }

    /// Records the outcome of a frame in the trace.
    pub fn trace_frame(
        &self,
        (from, to): (&HostId, &HostId),
        (name, frame): (&str, &Bytes),
        sent: Duration,
        outcome: DeliveryOutcome,
    ) {
        if self.trace.is_some() {
            self.trace_event(trace_message((from, to), (name, frame), sent, outcome));
        }
    }

    pub fn next_event_at(&self) -> Option<Duration> {
        self.queue.first_key_value().map(|((at, _), _)| *at)
    }

    fn schedule(&mut self, at: Duration, event: NetworkEvent) -> (Duration, u64) {
        self.n_scheduled += 1;
        self.queue.insert((at, self.n_scheduled), event);
        (at, self.n_scheduled)
    }

    // Hosts.

    pub fn boot_id(&self, host: &HostId) -> u64 {
        self.boot_ids.get(host).copied().unwrap_or_default()
    }

    pub fn attach(&mut self, system: &ActorSystem, roles: &[PeerRole]) {
        let host = system.host().clone();
        if self.hosts.contains_key(&host) {
            self.leave(&host);
        }
        let attached = AttachedHost { system: system.clone(), roles: roles.into() };
        self.hosts.insert(host.clone(), attached);
        let others = self.hosts.iter().filter(|(it, _)| **it != host);
        let peers = others.filter(|(_, it)| may_connect(&it.roles, roles));
        let pairs: Vec<HostPair> = peers.map(|(it, _)| HostPair::new(it, &host)).collect();
        for pair in pairs {
            let is_open = self.can_reach_both_ways(&pair);
            match self.connections.get_mut(&pair) {
                None => {
                    self.connections.insert(pair.clone(), SimConnection::default());
                    if is_open {
                        self.establish(&pair);
                    }
                }
                // The peer may not have noticed the restart. Half of the time, the new connection replaces the old one
                // before the peer notices.
                Some(connection) if !connection.is_down() => {
                    connection.ends[pair.side(&host)].is_restarted = true;
                    if is_open && self.rng.percent_chance(50) {
                        self.establish(&pair);
                    }
                }
                Some(_) => {}
            }
            self.refresh(&pair);
        }
    }

    /// Detaches a host without notifying its peers.
    pub fn detach(&mut self, host: &HostId) {
        *self.boot_ids.entry(host.clone()).or_default() += 1;
        self.leave(host);
    }

    fn leave(&mut self, host: &HostId) {
        self.hosts.remove(host);
        for pair in self.pairs_of(host) {
            let side = pair.side(host);
            let Some(connection) = self.connections.get_mut(&pair) else { continue };
            connection.ends[side].asks.clear();
            if connection.ends[side].is_up {
                connection.ends[side].is_up = false;
                connection.ends[side].down_reason = "not connected yet".to_owned();
                self.drop_unsent_frames(&pair, side);
            }
            self.refresh(&pair);
        }
    }

    pub fn pairs_of(&self, host: &HostId) -> Vec<HostPair> {
        self.connections.keys().filter(|it| it.contains(host)).cloned().collect()
    }

    // Partitions.

    pub fn block_path(&mut self, from: &HostId, to: &HostId) {
        if self.blocked_paths.insert((from.clone(), to.clone())) {
            self.trace_event(format_args!("{from}>{to} is cut"));
            self.refresh(&HostPair::new(from, to));
        }
    }

    pub fn heal(&mut self, from: &HostId, to: &HostId) {
        if self.blocked_paths.remove(&(from.clone(), to.clone())) {
            self.trace_event(format_args!("{from}>{to} is healed"));
            self.refresh(&HostPair::new(from, to));
        }
    }

    pub fn list_blocked_paths(&self) -> Vec<(HostId, HostId)> {
        self.blocked_paths.iter().cloned().collect()
    }

    pub fn set_silent(&mut self, host: &HostId, is_silent: bool) {
        let has_changed = match is_silent {
            true => self.silent_hosts.insert(host.clone()),
            false => self.silent_hosts.remove(host),
        };
        if has_changed {
            self.pairs_of(host).iter().for_each(|it| self.refresh(it));
        }
    }

    pub fn is_cut(&self, from: &HostId, to: &HostId) -> bool {
        !self.blocked_paths.is_empty() && self.blocked_paths.contains(&(from.clone(), to.clone()))
    }

    fn is_blocked(&self, from: &HostId, to: &HostId) -> bool {
        self.silent_hosts.contains(from) || self.is_cut(from, to)
    }

    /// Returns whether both hosts are attached and packets can pass from one to the other.
    pub fn can_reach(&self, from: &HostId, to: &HostId) -> bool {
        let are_attached = self.hosts.contains_key(from) && self.hosts.contains_key(to);
        are_attached && !self.is_blocked(from, to)
    }

    /// Returns whether packets can pass in both directions.
    fn can_reach_both_ways(&self, pair: &HostPair) -> bool {
        let (low, high) = (pair.host(0), pair.host(1));
        self.can_reach(low, high) && self.can_reach(high, low)
    }

    // Connections.

    fn establish(&mut self, pair: &HostPair) {
        let Some(connection) = self.connections.get_mut(pair) else { return };
        let stale = connection.channels.iter_mut().flatten().filter_map(|it| it.due.take());
        let stale: Vec<_> = stale.collect();
        let in_flight = [0, 1].map(|side| {
            let channels = connection.channels[side].iter_mut();
            channels.flat_map(|it| std::mem::take(&mut it.frames)).collect::<Vec<InFlightFrame>>()
        });
        connection.renew();
        for key in stale {
            self.queue.remove(&key);
        }
        for (side, frames) in in_flight.iter().enumerate() {
            frames.iter().for_each(|it| self.record_lost_frame(pair, side, it));
        }
        self.trace_event(format_args!("{}={} connected", pair.host(0), pair.host(1)));
    }

    /// Takes one end of a connection down: its pending requests fail with `Lost`, and its actors get `PeerDown`.
    pub fn close_end(&mut self, pair: &HostPair, side: usize, reason: &str) {
        let (host, peer) = (pair.host(side).clone(), pair.host(1 - side).clone());
        let Some(connection) = self.connections.get_mut(pair).filter(|it| it.ends[side].is_up)
        else {
            return;
        };
        let end = &mut connection.ends[side];
        end.is_up = false;
        reason.clone_into(&mut end.down_reason);
        for (_, reply_sender) in std::mem::take(&mut end.asks) {
            let _ = reply_sender
                .send(Err(Rejection::Lost { host: peer.to_string(), reason: reason.into() }));
        }
        self.traffic.disconnects += 1;
        self.trace_event(format_args!("{host} lost its connection to {peer}: {reason}"));
        self.drop_unsent_frames(pair, side);
        if let Some(it) = self.hosts.get(&host) {
            self.notifications.push(PeerDownNotification {
                system: it.system.clone(),
                peer,
                reason: reason.to_owned(),
            });
        }
        self.refresh(pair);
    }

    /// Drops an end's frames that would need a retransmission. Frames already on the wire still arrive.
    fn drop_unsent_frames(&mut self, pair: &HostPair, side: usize) {
        let now = self.env.monotonic();
        let is_blocked = self.is_blocked(pair.host(side), pair.host(1 - side));
        let Some(connection) = self.connections.get_mut(pair) else { return };
        let mut lost = Vec::new();
        for channel in &mut connection.channels[side] {
            channel.window.close();
            let still_arrives =
                |it: &InFlightFrame| !is_blocked && (it.retransmits == 0 || it.ready_at <= now);
            let n_arriving = channel
                .frames
                .iter()
                .position(|it| !still_arrives(it))
                .unwrap_or(channel.frames.len());
            lost.extend(channel.frames.split_off(n_arriving));
        }
        for sent_frame in lost {
            self.record_lost_frame(pair, side, &sent_frame);
        }
    }

    fn record_lost_frame(&mut self, pair: &HostPair, side: usize, sent_frame: &InFlightFrame) {
        self.traffic.lost += 1;
        self.trace_in_flight(pair, side, sent_frame, DeliveryOutcome::Lost);
    }

    fn trace_in_flight(
        &self,
        pair: &HostPair,
        side: usize,
        sent_frame: &InFlightFrame,
        outcome: DeliveryOutcome,
    ) {
        let hosts = (pair.host(side), pair.host(1 - side));
        self.trace_frame(
            hosts,
            (sent_frame.message_name, &sent_frame.frame),
            sent_frame.sent_at,
            outcome,
        );
    }

    /// Updates a connection after a connectivity change: starts or cancels idle timers, and redials if the connection
    /// is down.
    fn refresh(&mut self, pair: &HostPair) {
        let is_open = self.can_reach_both_ways(pair);
        let now = self.env.monotonic();
        let SimConnectionTimeouts { idle, keep_alive, reconnect_delay_max } = self.timeouts;
        let blocked = [0, 1].map(|to| self.is_blocked(pair.host(1 - to), pair.host(to)));
        let Some(connection) = self.connections.get_mut(pair) else { return };
        let generation = connection.generation;
        let (mut timers, mut resumed) = (Vec::new(), Vec::new());
        for (side, is_cut) in blocked.into_iter().enumerate() {
            let other = &connection.ends[1 - side];
            let (other_is_up, other_is_restarted) = (other.is_up, other.is_restarted);
            let end = &mut connection.ends[side];
            let is_silent = is_cut || !other_is_up;
            match (end.is_up && is_silent, end.silent_since) {
                (true, None) => {
                    end.silent_since = Some(now);
                    let pair = pair.clone();
                    timers.push((
                        idle,
                        keep_alive,
                        NetworkEvent::Idle { pair, side, generation, since: now },
                    ));
                }
                (false, Some(_)) => {
                    end.silent_since = None;
                    resumed.push(1 - side);
                }
                _ => {}
            }
            if end.is_up && !other_is_up && is_open && !other_is_restarted {
                let pair = pair.clone();
                timers.push((
                    Duration::ZERO,
                    keep_alive,
                    NetworkEvent::Reset { pair, side, generation },
                ));
            }
        }
        if connection.is_down() && is_open && !std::mem::replace(&mut connection.is_dialing, true) {
            timers.push((
                Duration::ZERO,
                reconnect_delay_max,
                NetworkEvent::Dial { pair: pair.clone() },
            ));
        }
        for (min_delay, spread, event) in timers {
            let spread_ns = u64::try_from(spread.as_nanos()).unwrap_or(u64::MAX);
            let round_trip = self.one_way_delay(pair, 0) + self.one_way_delay(pair, 1);
            let at = now + min_delay + Duration::from_nanos(self.rng.below(spread_ns)) + round_trip;
            self.schedule(at, event);
        }
        for sender in resumed {
            self.resume(pair, sender);
        }
    }

    fn one_way_delay(&self, pair: &HostPair, sender: usize) -> Duration {
        let (from, to) = (pair.host(sender), pair.host(1 - sender));
        self.conditions_between(from, to).sample_latency(&self.rng)
    }

    fn conditions_between(&self, from: &HostId, to: &HostId) -> NetworkConditions {
        let conditions = match self.conditions_by_path.is_empty() {
            true => None,
            false => self.conditions_by_path.get(&(from.clone(), to.clone())),
        };
        let conditions = *conditions.unwrap_or(&self.default_conditions);
        let extra_latency_of = |host| self.extra_latency.get(host).copied().unwrap_or_default();
        let extra_latency = extra_latency_of(from) + extra_latency_of(to);
        NetworkConditions {
            latency: conditions.latency + extra_latency / 2,
            jitter: conditions.jitter + extra_latency / 2,
            ..conditions
        }
    }

    /// Retransmits frames that a partition held up.
    fn resume(&mut self, pair: &HostPair, sender: usize) {
        let now = self.env.monotonic();
        let retransmit_timeout =
            self.conditions_between(pair.host(sender), pair.host(1 - sender)).retransmit_timeout();
        for priority in Priority::ALL {
            let delay = retransmit_timeout * u32::try_from(self.rng.below(4)).unwrap_or(0);
            let Some(connection) = self.connections.get_mut(pair) else { return };
            if let Some(first) =
                connection.channels[sender][priority_index(priority)].frames.front_mut()
            {
                first.ready_at = first.ready_at.max(now + delay);
                self.schedule_arrival(pair, sender, priority);
            }
        }
    }
}
