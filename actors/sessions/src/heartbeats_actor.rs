//! Forwards this control host's node heartbeats to the leader, batched into one message per second.
//!
//! The message carries ages rather than times, so the clocks of two hosts are never compared. The transit time makes a
//! heartbeat look a few milliseconds newer, which is negligible compared with the node grace period. An unacknowledged
//! heartbeat is resent with its true age.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::HostId;
use kactor_protocol::node::{
    Heartbeats as ForwardedHeartbeats, NODES_PER_HEARTBEATS_MAX, NodeHeartbeat,
};
use kactor_protocol::{ActorAddress, ActorName, Incarnation};
use kactor_runtime::prelude::*;
use kactor_runtime::report;
use kactor_store::Store;

use crate::heartbeats::HeartbeatTracker;

/// The name of this actor on every control host. "Pulses" is an earlier term for heartbeats; the name must stay because
/// other hosts address the actor by it.
pub const NAME: &str = "pulses";
const FORWARD_INTERVAL: Duration = Duration::from_secs(1);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the host of the store's leader, if known.
pub type LeaderHostFn = Arc<dyn Fn() -> Option<HostId> + Send + Sync>;

pub struct HeartbeatsActor {
    system: ActorSystem,
    store: Store,
    leader_host: LeaderHostFn,
    heartbeats: HeartbeatTracker,
    n_forwarded: u64,
    n_received: u64,
    last_error: Option<String>,
}

impl HeartbeatsActor {
    pub fn new(
        system: ActorSystem,
        store: Store,
        leader_host: LeaderHostFn,
        heartbeats: HeartbeatTracker,
    ) -> Self {
        Self {
            system,
            store,
            leader_host,
            heartbeats,
            n_forwarded: 0,
            n_received: 0,
            last_error: None,
        }
    }

    /// Returns the leader's actor if another host is the leader.
    fn leader(&self) -> Option<RequestSender<ForwardedHeartbeats>> {
        if self.store.leadership().current().local_epoch.is_some() {
            return None;
        }
        let host = (self.leader_host)().filter(|it| it != self.system.host())?;
        let name = ActorName::new(NAME).ok()?;
        Some(self.system.remote_request_sender(ActorAddress {
            host,
            name,
            incarnation: Incarnation::default(),
        }))
    }

    fn forward(&mut self, ctx: &mut Context<Self>) {
        self.heartbeats.tick(self.system.env().monotonic());
        let reschedule = |ctx: &mut Context<Self>| {
            ctx.run_later(FORWARD_INTERVAL, Self::forward);
        };
        let Some(leader) = self.leader() else {
            report::success();
            return reschedule(ctx);
        };
        let pending = self.heartbeats.take_unforwarded(NODES_PER_HEARTBEATS_MAX);
        if pending.is_empty() {
            report::success();
            return reschedule(ctx);
        }
        let now = self.system.env().monotonic();
        let entries = pending.iter().map(|(node, received_at)| NodeHeartbeat {
            node: node.clone(),
            age_ms: age_ms(now, *received_at),
        });
        let request = leader.ask(
            ForwardedHeartbeats { nodes: entries.collect() },
            self.system.deadline(FORWARD_TIMEOUT),
        );
        ctx.spawn(request.into_actor(self).map(move |reply, actor, ctx| {
            report::attempt("failed to forward heartbeats", reply.as_ref().err());
            match reply {
                Ok(()) => actor.n_forwarded += pending.len() as u64,
                Err(rejection) => {
                    actor.heartbeats.requeue(pending.iter().map(|(node, _)| node.as_str()));
                    actor.last_error = Some(rejection.to_string());
                }
            }
            reschedule(ctx);
        }));
    }
}

fn age_ms(now: Duration, received_at: Duration) -> u64 {
    u64::try_from(now.saturating_sub(received_at).as_millis()).unwrap_or(u64::MAX)
}

impl Actor for HeartbeatsActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.forward(ctx);
    }
}

impl Inspect for HeartbeatsActor {
    // The kind that `kactor inspect` shows; "pulses" are heartbeats.
    const KIND: &'static str = "NodePulses";

    fn state(&self) -> Value {
        json!({
            // Heartbeats forwarded to the leader, heartbeats received from other control hosts, and the last error.
            "told": self.n_forwarded,
            "heard": self.n_received,
            "last_refusal": self.last_error,
        })
    }
}

impl Handler<Ask<ForwardedHeartbeats>> for HeartbeatsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ForwardedHeartbeats>, _: &mut Context<Self>) {
        let now = self.system.env().monotonic();
        annotate(format!("{} nodes", ask.body.nodes.len()));
        for NodeHeartbeat { node, age_ms } in ask.body.nodes.iter().take(NODES_PER_HEARTBEATS_MAX) {
            self.heartbeats
                .record_forwarded(node, now.saturating_sub(Duration::from_millis(*age_ms)));
            self.n_received += 1;
        }
        ask.reply.reply(());
    }
}
