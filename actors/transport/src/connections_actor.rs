//! The connections actor (registered as `links`), on every host. It reports the status of peer connections, and
//! responds to inspection requests that an administrator sent through another host.
//!
//! The API server that received the request has authorized it, and only control hosts may forward it.

use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_protocol::inspection::ForwardInspection;
use kactor_protocol::message::Priority;
use kactor_protocol::work::WorkQuery;
use kactor_runtime::ActorStartError;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::work::ActorWork;

use crate::host_transport::HostTransport;

/// The actor's registry name.
pub const CONNECTIONS: &str = "links";

pub struct ConnectionsActor {
    system: ActorSystem,
    transport: Arc<HostTransport>,
}

impl ConnectionsActor {
    /// Starts the actor and exposes it to other hosts.
    pub fn start(
        system: &ActorSystem,
        transport: &Arc<HostTransport>,
    ) -> Result<ActorRef<Self>, ActorStartError> {
        let (actor_system, transport) = (system.clone(), transport.clone());
        let actor = system.start(ChildSpec::new(CONNECTIONS, Executor::Control), move || Self {
            system: actor_system.clone(),
            transport: transport.clone(),
        })?;
        actor.accept_remote_asks::<ForwardInspection>();
        actor.accept_remote_asks::<WorkQuery>();
        Ok(actor)
    }
}

impl Actor for ConnectionsActor {
    type Context = Context<Self>;
}

impl Handler<Ask<ForwardInspection>> for ConnectionsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ForwardInspection>, ctx: &mut Context<Self>) {
        let system = self.system.clone();
        // Do not block the mailbox: the request may be about this actor.
        let task = async move { ask.reply.reply(system.query(ask.body.query).await) };
        ctx.spawn(task.into_actor(self));
    }
}

impl Handler<Ask<WorkQuery>> for ConnectionsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<WorkQuery>, ctx: &mut Context<Self>) {
        let system = self.system.clone();
        let task = async move { ask.reply.reply(system.query_work(ask.body).await) };
        ctx.spawn(task.into_actor(self));
    }
}

impl Inspect for ConnectionsActor {
    const KIND: &'static str = "Links";
    const REPORTS_WORK: bool = true;

    fn work(&self) -> ActorWork {
        // The bulk connection is often idle, so its estimate may be old.
        let links =
            self.transport.status().into_iter().filter(|it| it.priority == Priority::Latency);
        let round_trips = links.filter_map(|it| Some((it.host, it.round_trip?))).collect();
        ActorWork { round_trips, ..ActorWork::default() }
    }

    fn state(&self) -> Value {
        json!(self.transport.report())
    }
}
