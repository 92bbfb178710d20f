//! Sends frames over the simulated connections, and delivers them when they are due.

use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::{PeerIdentity, Priority};

use super::{FrameDelivery, NetworkEvent, NetworkState, OutgoingFrame, ReplyRoute};
use crate::network::connection::{
    HostPair, InFlightFrame, InFlightKind, ReplySender, SimConnection, priority_index,
};
use crate::trace::DeliveryOutcome;

impl NetworkState {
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
    pub(super) fn schedule_arrival(&mut self, pair: &HostPair, side: usize, priority: Priority) {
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
