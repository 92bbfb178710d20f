//! The `cluster-ca` actor, on every host. It learns of new versions of the cluster's CAs, and reports the one in use.

use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_protocol::certificates::SyncCa;
use kactor_runtime::ActorStartError;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

use crate::ca_sync::CaSync;

/// The actor's registry name.
pub const CLUSTER_CA: &str = "cluster-ca";

pub struct CaSyncActor(Arc<CaSync>);

impl CaSyncActor {
    /// Starts the actor and the task that fetches the CAs.
    pub fn start(system: &ActorSystem, sync: &Arc<CaSync>) -> Result<(), ActorStartError> {
        let (env, sync) = (system.env(), sync.clone());
        sync.start(env);
        let spec = ChildSpec::new(CLUSTER_CA, Executor::Control);
        system.start(spec, move || Self(sync.clone()))?.accept_remote_asks::<SyncCa>();
        Ok(())
    }
}

impl Actor for CaSyncActor {
    type Context = Context<Self>;
}

impl Handler<Ask<SyncCa>> for CaSyncActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<SyncCa>, _: &mut Context<Self>) {
        self.0.request(ask.body.version);
        ask.reply.reply(self.0.status());
    }
}

impl Inspect for CaSyncActor {
    const KIND: &'static str = "ClusterCa";

    fn state(&self) -> Value {
        json!(self.0.status())
    }
}
