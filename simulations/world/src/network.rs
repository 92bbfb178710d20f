//! An in-memory network between the actor systems of several hosts, with delays, loss, partitions and connection
//! failures.
//!
//! It replaces the QUIC connections at the frame level and gives the same guarantees. Frames of one priority between
//! two hosts are ordered and delivered at most once. They are delayed by a short partition, and fail with `Lost`
//! (outcome unknown) if their connection breaks. A frame that was never sent fails with `Unreachable`. Each end of a
//! connection reports `PeerDown` independently. All randomness comes from the network's `Env`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::frame::{Frame, PROTOCOL_VERSION, Rejection};
use kactor_protocol::message::{MessageDescriptor, PeerIdentity, PeerRole, Priority};
use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::{ActorSystem, Transport};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::trace::{DeliveryOutcome, Trace};

mod conditions;
mod connection;
mod delivery;
mod frame_trace;
mod state;

pub use conditions::NetworkConditions;
pub use connection::SimConnectionTimeouts;
use connection::{HostPair, InFlightKind, SEND_WINDOW_BYTES, priority_index};
pub use state::TrafficStats;
use state::{NetworkState, OutgoingFrame};

/// The simulated network. Clones share the same state.
#[derive(Clone)]
pub struct SimNetwork {
    env: Env,
    state: Arc<Mutex<NetworkState>>,
    wakeup: Arc<Notify>,
}

impl SimNetwork {
    /// Must be called on an executor of `env`, where the network runs as a task.
    pub fn new(env: Env) -> Self {
        let network = Arc::new(Mutex::new(NetworkState::new(env.clone())));
        let net = Self { env: env.clone(), state: network, wakeup: Arc::default() };
        env.spawn(Executor::Control, delivery::run_delivery(net.clone()));
        net
    }

    /// Returns the transport for the actor system of `host`. It works until the host is detached.
    pub fn transport(&self, host: &HostId) -> Arc<dyn Transport> {
        let boot_id = self.lock().boot_id(host);
        Arc::new(SimTransport { net: self.clone(), host: host.clone(), boot_id })
    }

    // Hosts.

    /// Makes an actor system reachable, replacing any previous one of the same host.
    pub fn attach(&self, system: &ActorSystem, roles: &[PeerRole]) {
        self.modify(|it| it.attach(system, roles));
    }

    /// Detaches a host silently: its transports stop sending, and peers detect it by timeout.
    pub fn detach(&self, host: &HostId) {
        self.modify(|it| it.detach(host));
    }

    /// Detaches a host gracefully: peers are notified immediately.
    pub fn leave(&self, host: &HostId) {
        self.modify(|it| {
            for pair in it.pairs_of(host) {
                it.close_end(&pair, 1 - pair.side(host), "the host is stopping");
            }
            it.detach(host);
        });
    }

    // Faults.

    /// Blocks traffic from `from` to `to`. Frames wait until the partition is healed or the connection times out.
    pub fn partition_one_way(&self, from: &HostId, to: &HostId) {
        self.modify(|it| it.block_path(from, to));
    }

    pub fn partition_pair(&self, one: &HostId, other: &HostId) {
        self.partition_one_way(one, other);
        self.partition_one_way(other, one);
    }

    pub fn heal_one_way(&self, from: &HostId, to: &HostId) {
        self.modify(|it| it.heal(from, to));
    }

    pub fn heal_pair(&self, one: &HostId, other: &HostId) {
        self.heal_one_way(one, other);
        self.heal_one_way(other, one);
    }

    /// Partitions `host` from all attached hosts.
    pub fn isolate(&self, host: &HostId) {
        let others: Vec<HostId> = self.lock().hosts.keys().cloned().collect();
        others.iter().filter(|it| *it != host).for_each(|it| self.partition_pair(host, it));
    }

    /// Partitions the groups from each other. Hosts in no group can reach all.
    pub fn partition_groups(&self, groups: &[Vec<HostId>]) {
        for (nth, group) in groups.iter().enumerate() {
            for other in groups[nth + 1..].iter().flatten() {
                group.iter().for_each(|it| self.partition_pair(it, other));
            }
        }
    }

    /// A silent host sends nothing, as if its process were paused. What is sent to it still arrives.
    pub fn set_silent(&self, host: &HostId, is_silent: bool) {
        self.modify(|it| it.set_silent(host, is_silent));
    }

    /// Partitions the two hosts and breaks their connection immediately.
    pub fn partition_and_reset(&self, one: &HostId, other: &HostId) {
        self.partition_pair(one, other);
        self.reset_connection(one, other, "the connection was cut");
    }

    /// Resets the connection between two hosts, which then reconnect. Pending requests fail with `Lost`, whether or not
    /// they were handled.
    pub fn reset_connection(&self, one: &HostId, other: &HostId, reason: &str) {
        let pair = HostPair::new(one, other);
        self.modify(|it| {
            it.close_end(&pair, pair.side(one), reason);
            it.close_end(&pair, pair.side(other), reason);
        });
    }

    /// Removes all partitions, slowdowns and per-direction overrides.
    pub fn heal(&self) {
        self.modify(|it| {
            it.extra_latency.clear();
            it.conditions_by_path.clear();
            for (from, to) in it.list_blocked_paths() {
                it.heal(&from, &to);
            }
        });
    }

    /// Sets the default network conditions.
    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.lock().default_conditions = conditions;
    }

    /// Sets the conditions from `from` to `to`, until `heal` is called.
    pub fn set_conditions_between(
        &self,
        from: &HostId,
        to: &HostId,
        conditions: NetworkConditions,
    ) {
        self.lock().conditions_by_path.insert((from.clone(), to.clone()), conditions);
    }

    /// Sets the latency from `from` to `to`.
    pub fn set_latency(&self, from: &HostId, to: &HostId, latency: Duration) {
        let conditions = self.lock().default_conditions;
        self.set_conditions_between(from, to, NetworkConditions { latency, ..conditions });
    }

    /// Adds between half of `delay` and `delay` of latency to all traffic to and from the host. Zero removes the added
    /// latency.
    pub fn add_host_latency(&self, host: &HostId, delay: Duration) {
        self.lock().extra_latency.insert(host.clone(), delay);
    }

    // Inspection.

    /// Records every frame and connection change in `trace`, without affecting its hash. `None` disables that.
    pub fn trace_frames(&self, trace: Option<Trace>) {
        self.lock().trace = trace;
    }

    /// The number of frames accepted so far, including lost ones.
    pub fn n_frames(&self) -> u64 {
        self.lock().traffic.frames
    }

    pub fn traffic(&self) -> TrafficStats {
        self.lock().traffic
    }

    /// Returns whether packets can pass from one host to the other: both are attached and not partitioned.
    pub fn can_reach(&self, from: &HostId, to: &HostId) -> bool {
        self.lock().can_reach(from, to)
    }

    /// Returns whether a partition blocks either direction between the hosts, attached or not.
    pub fn is_partitioned(&self, one: &HostId, other: &HostId) -> bool {
        let network = self.lock();
        network.is_cut(one, other) || network.is_cut(other, one)
    }

    /// Returns whether a partition blocks this direction, whether or not the hosts are attached.
    pub fn is_cut(&self, from: &HostId, to: &HostId) -> bool {
        self.lock().is_cut(from, to)
    }

    /// The actor system of an attached host.
    pub fn system(&self, host: &HostId) -> Option<ActorSystem> {
        self.lock().hosts.get(host).map(|it| it.system.clone())
    }

    /// Returns whether `host` considers its connection to `peer` to be up.
    pub fn is_connected(&self, host: &HostId, peer: &HostId) -> bool {
        let network = self.lock();
        network.connection_to((host, network.boot_id(host)), peer).is_ok()
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock()
    }

    /// Modifies the network state, then sends `PeerDown` notifications after releasing the lock.
    fn modify<T>(&self, modify: impl FnOnce(&mut NetworkState) -> T) -> T {
        let (result, notifications) = {
            let mut network = self.lock();
            let before = network.next_event_at();
            let result = modify(&mut network);
            let is_sooner = |at| before.is_none_or(|before| at < before);
            if network.next_event_at().is_some_and(is_sooner) {
                self.wakeup.notify_one();
            }
            (result, std::mem::take(&mut network.notifications))
        };
        for it in notifications {
            it.system.peer_down(&it.peer, &it.reason);
        }
        result
    }
}

/// A host's transport, for one run of its process.
#[derive(Clone)]
struct SimTransport {
    net: SimNetwork,
    host: HostId,
    boot_id: u64,
}

/// An in-flight request. Dropping it discards the reply.
struct PendingAsk {
    transport: SimTransport,
    to: HostId,
    ask_id: u64,
}

impl Drop for PendingAsk {
    fn drop(&mut self) {
        self.transport.net.lock().cancel_ask(&self.transport.host, &self.to, self.ask_id);
    }
}

type ReplyReceiver = oneshot::Receiver<Result<Bytes, Rejection>>;

impl SimTransport {
    /// Sends a frame, waiting while the send window is full. On error it was not sent.
    async fn send(
        &self,
        to: &HostId,
        frame: Bytes,
        mode: DeliveryMode,
    ) -> Result<Option<(PendingAsk, ReplyReceiver)>, Rejection> {
        let descriptor = Frame::peek(&frame)
            .and_then(|it| MessageDescriptor::lookup(it.message, PROTOCOL_VERSION).ok());
        let priority = descriptor.map_or(Priority::Latency, |it| it.priority);
        let message = descriptor.map_or("?", |it| it.name);
        let sender = (&self.host, self.boot_id);
        let window = {
            let mut network = self.net.lock();
            let result = network.connection_to(sender, to).map(|connection| {
                let side = HostPair::new(&self.host, to).side(&self.host);
                connection.channels[side][priority_index(priority)].window.clone()
            });
            result.inspect_err(|error| {
                network.traffic.unreachable += 1;
                let (now, outcome) =
                    (self.net.env.monotonic(), DeliveryOutcome::NotSent(error.to_string()));
                network.trace_frame((&self.host, to), (message, &frame), now, outcome);
            })?
        };
        let n_bytes = u32::try_from(frame.len().min(SEND_WINDOW_BYTES)).unwrap_or(u32::MAX);
        // The semaphore closes when the connection breaks, so a connection found below would be a new one.
        let permit = window.acquire_many_owned(n_bytes).await.ok();
        self.net.modify(|network| {
            network.connection_to(sender, to)?;
            if permit.is_none() {
                let reason = "the connection broke while waiting to send".to_owned();
                return Err(Rejection::Unreachable { host: to.to_string(), reason });
            }
            let (kind, pending) = match mode {
                DeliveryMode::Tell => (InFlightKind::Tell, None),
                DeliveryMode::Ask => {
                    let (reply, reply_receiver) = oneshot::channel();
                    let ask = network.register_ask(&self.host, to, reply);
                    let pending =
                        PendingAsk { transport: self.clone(), to: to.clone(), ask_id: ask };
                    (InFlightKind::Ask(ask), Some((pending, reply_receiver)))
                }
            };
            network.send(
                &self.host,
                to,
                OutgoingFrame { priority, message_name: message, kind, frame, permit },
            );
            Ok(pending)
        })
    }

    /// Delivers a frame addressed to this host without the network. The sender is granted every `PeerRole`.
    fn deliver_locally(&self, frame: Bytes) -> Result<BoxFuture<Option<Bytes>>, Rejection> {
        let unreachable = |reason: &str| Rejection::Unreachable {
            host: self.host.to_string(),
            reason: reason.to_owned(),
        };
        let system = {
            let network = self.net.lock();
            if network.boot_id(&self.host) != self.boot_id {
                return Err(unreachable("this host is down"));
            }
            let attached = network.hosts.get(&self.host);
            attached
                .map(|it| it.system.clone())
                .ok_or_else(|| unreachable("this host is starting"))?
        };
        let roles = vec![PeerRole::Replica, PeerRole::Control, PeerRole::Worker];
        Ok(system.receive(&PeerIdentity { host: self.host.clone(), roles }, frame))
    }
}

#[derive(Clone, Copy)]
enum DeliveryMode {
    Tell,
    Ask,
}

impl Transport for SimTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        if *to == self.host {
            return Box::pin(std::future::ready(self.deliver_locally(frame).map(drop)));
        }
        let (transport, to) = (self.clone(), to.clone());
        Box::pin(async move { transport.send(&to, frame, DeliveryMode::Tell).await.map(drop) })
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        if *to == self.host {
            let reply = self.deliver_locally(frame);
            return Box::pin(async move { reply?.await.ok_or(Rejection::Ignored) });
        }
        let (transport, to) = (self.clone(), to.clone());
        Box::pin(async move {
            let Some((_pending, reply_receiver)) =
                transport.send(&to, frame, DeliveryMode::Ask).await?
            else {
                return Err(Rejection::Ignored);
            };
            match reply_receiver.await {
                Ok(reply) => reply,
                // This host lost power, so the caller must never resume.
                Err(_) => std::future::pending().await,
            }
        })
    }

    fn is_connected(&self, host: &HostId) -> bool {
        *host == self.host
            || self.net.lock().connection_to((&self.host, self.boot_id), host).is_ok()
    }
}
