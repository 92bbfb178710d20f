//! A control host that opens sessions but responds to every node request with a server error.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.

use kactor_json::Value;
use kactor_protocol::Incarnation;
use kactor_protocol::node::{
    ApiReply, CallApi, OpenSession, SessionOpened, StartNodeWatch, StartNodeWatchReply,
};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

/// A fake for two actors: `sessions`, which opens sessions, and `session/NODE`, which handles one node's requests.
struct FailingHostActor {
    session: Incarnation,
}

/// Starts both actors on `system`, for `node`.
pub fn start(system: &ActorSystem, node: &str) {
    let child = ChildSpec::new(format!("session/{node}"), Executor::Control);
    let session =
        system.start(child, || FailingHostActor { session: Incarnation::default() }).unwrap();
    session.accept_remote_asks::<CallApi>().accept_remote_asks::<StartNodeWatch>();
    let session = session.address().incarnation;
    let child = ChildSpec::new("sessions", Executor::Control);
    system
        .start(child, move || FailingHostActor { session })
        .unwrap()
        .accept_remote_asks::<OpenSession>();
}

impl Actor for FailingHostActor {
    type Context = Context<Self>;
}

impl Inspect for FailingHostActor {
    const KIND: &'static str = "FailingHost";

    fn state(&self) -> Value {
        Value::Null
    }
}

impl Handler<Ask<OpenSession>> for FailingHostActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<OpenSession>, _: &mut Context<Self>) {
        ask.reply.reply(Ok(SessionOpened { session: self.session }));
    }
}

impl Handler<Ask<CallApi>> for FailingHostActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CallApi>, _: &mut Context<Self>) {
        ask.reply.reply(Ok(ApiReply { code: 500, body: Default::default() }));
    }
}

impl Handler<Ask<StartNodeWatch>> for FailingHostActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<StartNodeWatch>, _: &mut Context<Self>) {
        ask.reply.reply(StartNodeWatchReply::Unavailable { reason: "injected failure".to_owned() });
    }
}
