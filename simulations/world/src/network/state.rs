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
    HostPair, InFlightFrame, InFlightKind, ReplySender, SimConnection, SimConnectionTimeouts,
    priority_index,
};
use super::frame_trace::trace_message;
use crate::rng::SimRng;
use crate::trace::{DeliveryOutcome, Trace};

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

    fn is_blocked(&self, from: &HostId, to: &HostId) -> bool {
        !self.blocked_paths.is_empty() && self.blocked_paths.contains(&(from.clone(), to.clone()))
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

    // Frames.

    /// Returns the connection if `from` can send to `to` now.
    pub fn connection_to(
        &self,
        from: (&HostId, u64),
        to: &HostId,
    ) -> Result<&SimConnection, Rejection> {
        let unreachable = |reason: &str| Rejection::Unreachable {
            host: to.to_string(),
            reason: reason.to_owned(),
        };
        let (host, boot_id) = from;
        if self.boot_id(host) != boot_id {
            return Err(unreachable("this host is down"));
        }
        let pair = HostPair::new(host, to);
        let connection =
            self.connections.get(&pair).ok_or_else(|| unreachable("no connection to the host"))?;
        let end = &connection.ends[pair.side(host)];
        match end.is_up {
            true => Ok(connection),
            false if end.down_reason.is_empty() => Err(unreachable("no connection to the host")),
            false => Err(unreachable(&end.down_reason)),
        }
    }

    pub fn register_ask(&mut self, from: &HostId, to: &HostId, reply_sender: ReplySender) -> u64 {
        self.n_asks += 1;
        let pair = HostPair::new(from, to);
        if let Some(connection) = self.connections.get_mut(&pair) {
            connection.ends[pair.side(from)].asks.insert(self.n_asks, reply_sender);
        }
        self.n_asks
    }

    pub fn cancel_ask(&mut self, from: &HostId, to: &HostId, ask: u64) {
        let pair = HostPair::new(from, to);
        if let Some(connection) = self.connections.get_mut(&pair) {
            connection.ends[pair.side(from)].asks.remove(&ask);
        }
    }

    pub fn send(&mut self, from: &HostId, to: &HostId, outgoing: OutgoingFrame) {
        let now = self.env.monotonic();
        let conditions = self.conditions_between(from, to);
        let n_bytes = outgoing.frame.len() as u64;
        let transit = conditions.transit(n_bytes, &self.rng);
        self.traffic.frames += 1;
        self.traffic.bytes += n_bytes;
        self.traffic.retransmits += u64::from(transit.retransmits);
        self.traffic.duplicated += transit.n_duplicated;
        self.traffic.reordered += u64::from(transit.is_reordered);
        let sender_roles = match self.hosts.get(from) {
            Some(it) => it.roles.clone(),
            None => return,
        };
        let pair = HostPair::new(from, to);
        let side = pair.side(from);
        let Some(connection) = self.connections.get_mut(&pair) else { return };
        let channel_index = priority_index(outgoing.priority);
        // Both priorities share the bandwidth.
        let start = connection.channels[side][channel_index].busy_until.max(now);
        let is_shared = connection.channels[side][1 - channel_index].busy_until > start;
        let channel = &mut connection.channels[side][channel_index];
        channel.busy_until = start + conditions.wire_time(n_bytes) * if is_shared { 2 } else { 1 };
        channel.frames.push_back(InFlightFrame {
            kind: outgoing.kind,
            message_name: outgoing.message_name,
            frame: outgoing.frame,
            sender_roles,
            sent_at: now,
            ready_at: channel.busy_until + transit.time,
            retransmits: transit.retransmits,
            _permit: outgoing.permit,
        });
        if channel.frames.len() == 1 {
            self.schedule_arrival(&pair, side, outgoing.priority);
        }
    }

    /// Sends a reply, unless the replying host has restarted or its connection is down.
    pub fn send_reply(&mut self, reply: &ReplyRoute, frame: Bytes) {
        if let Err(error) = self.connection_to((&reply.from, reply.boot_id), &reply.to) {
            self.traffic.lost += 1;
            let (hosts, now) = ((&reply.from, &reply.to), self.env.monotonic());
            let outcome = DeliveryOutcome::NotSent(error.to_string());
            self.trace_frame(hosts, (reply.message_name, &frame), now, outcome);
            return;
        }
        let (priority, message) = (reply.priority, reply.message_name);
        let kind = InFlightKind::Reply(reply.ask_id);
        self.send(
            &reply.from,
            &reply.to,
            OutgoingFrame { priority, message_name: message, kind, frame, permit: None },
        );
    }

    /// Schedules the arrival of a channel's first frame.
    fn schedule_arrival(&mut self, pair: &HostPair, side: usize, priority: Priority) {
        let Some(channel) = self
            .connections
            .get_mut(pair)
            .map(|it| &mut it.channels[side][priority_index(priority)])
        else {
            return;
        };
        let before = channel.due.take();
        let at = channel.frames.front().map(|it| it.ready_at);
        if let Some(key) = before {
            self.queue.remove(&key);
        }
        if let Some(at) = at {
            let due = self.schedule(at, NetworkEvent::Frame { pair: pair.clone(), side, priority });
            if let Some(connection) = self.connections.get_mut(pair) {
                connection.channels[side][priority_index(priority)].due = Some(due);
            }
        }
    }

    /// Processes the events due at `now`, until one yields a frame for an actor.
    pub fn take_due(&mut self, now: Duration) -> Option<FrameDelivery> {
        while self.next_event_at().is_some_and(|at| at <= now) {
            let (_, event) = self.queue.pop_first()?;
            match event {
                NetworkEvent::Frame { pair, side, priority } => {
                    if let Some(delivery) = self.arrive(&pair, side, priority) {
                        return Some(delivery);
                    }
                }
                NetworkEvent::Idle { pair, side, generation, since } => {
                    let connection =
                        self.connections.get(&pair).filter(|it| it.generation == generation);
                    if connection.is_some_and(|it| it.ends[side].silent_since == Some(since)) {
                        self.close_end(&pair, side, "timed out");
                    }
                }
                NetworkEvent::Reset { pair, side, generation } => {
                    let connection =
                        self.connections.get(&pair).filter(|it| it.generation == generation);
                    let is_half_open = connection.is_some_and(|it| !it.ends[1 - side].is_up);
                    if is_half_open && self.can_reach_both_ways(&pair) {
                        self.close_end(&pair, side, "reset by peer");
                    }
                }
                NetworkEvent::Dial { pair } => {
                    let is_open = self.can_reach_both_ways(&pair);
                    let Some(connection) = self.connections.get_mut(&pair) else { continue };
                    connection.is_dialing = false;
                    if is_open && connection.is_down() {
                        self.establish(&pair);
                    }
                }
            }
        }
        None
    }

    /// Delivers a channel's first frame unless a partition blocks it, and schedules the next one.
    fn arrive(
        &mut self,
        pair: &HostPair,
        side: usize,
        priority: Priority,
    ) -> Option<FrameDelivery> {
        let (from, to) = (pair.host(side).clone(), pair.host(1 - side).clone());
        let is_blocked = self.is_blocked(&from, &to);
        let connection = self.connections.get_mut(pair)?;
        let channel = &mut connection.channels[side][priority_index(priority)];
        channel.due = None;
        if is_blocked {
            return None;
        }
        let sent_frame = channel.frames.pop_front()?;
        let is_receiver_up = connection.ends[1 - side].is_up;
        let waiter = match sent_frame.kind {
            InFlightKind::Reply(ask) if is_receiver_up => {
                connection.ends[1 - side].asks.remove(&ask)
            }
            _ => None,
        };
        self.schedule_arrival(pair, side, priority);
        let receiver = self.hosts.get(&to).map(|it| it.system.clone()).filter(|_| is_receiver_up);
        let Some(system) = receiver else {
            self.record_lost_frame(pair, side, &sent_frame);
            return None;
        };
        self.traffic.arrived += 1;
        self.trace_in_flight(pair, side, &sent_frame, DeliveryOutcome::Arrived);
        let ask = match sent_frame.kind {
            InFlightKind::Reply(_) => {
                if let Some(waiter) = waiter {
                    let _ = waiter.send(Ok(sent_frame.frame)); // Fails if the sender has stopped waiting.
                }
                return None;
            }
            InFlightKind::Tell => None,
            InFlightKind::Ask(ask) => Some(ask),
        };
        let boot_id = self.boot_id(&to);
        let message = sent_frame.message_name;
        let peer = PeerIdentity { host: from.clone(), roles: sent_frame.sender_roles.to_vec() };
        let reply = ask.map(|ask| ReplyRoute {
            from: to,
            to: from,
            priority,
            message_name: message,
            ask_id: ask,
            boot_id,
        });
        Some(FrameDelivery { system, peer, frame: sent_frame.frame, reply })
    }
}
