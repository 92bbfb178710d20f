//! The `upgrade` actor runs on every host. It passes upgrade requests, one at a time, to `Installer`, which replaces
//! the kactor binary.
//!
//! The API server that received a request has authorized it, and only control hosts may forward it.

use std::sync::Arc;

use kactor_client::admin_api::upgrade::UpgradeResponse;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_json::{Value, json};
use kactor_protocol::frame::Rejection;
use kactor_protocol::time::Deadline;
use kactor_protocol::upgrade::UpgradeRequest;
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, watch};

use super::installer::{Installer, UpgradeRestart};
use crate::config::HostConfig;

const NAME: &str = "upgrade";

pub struct UpgradeActor {
    system: ActorSystem,
    installer: Arc<Installer>,
}

/// Tells `kactor up` when an upgrade needs a restart.
pub struct UpgradeSignal(watch::Receiver<Option<UpgradeRestart>>);

impl UpgradeSignal {
    pub async fn wait(&mut self) -> UpgradeRestart {
        let restart = self.0.wait_for(Option::is_some).await.ok().and_then(|it| (*it).clone());
        match restart {
            Some(restart) => restart,
            None => std::future::pending().await, // The actors are shutting down.
        }
    }
}

impl UpgradeActor {
    /// Starts the actor and exposes it to other hosts. Unless `is_enabled`, it only reports the host's status.
    pub fn start(
        system: &ActorSystem,
        config: &HostConfig,
        is_enabled: bool,
    ) -> Result<UpgradeSignal, ActorStartError> {
        let has_node = config.runtime != RuntimeKind::None;
        let installer = Arc::new(Installer::new(system, &config.dir, has_node, is_enabled));
        let (signal, actor_system) = (UpgradeSignal(installer.restart.subscribe()), system.clone());
        let actor = system.start(ChildSpec::new(NAME, Executor::Control), move || Self {
            system: actor_system.clone(),
            installer: installer.clone(),
        })?;
        actor.accept_remote_asks::<UpgradeRequest>();
        Ok(signal)
    }

    /// Sends a request to the actor of `host`, which may be this host.
    pub(crate) async fn ask(
        system: &ActorSystem,
        host: HostId,
        request: UpgradeRequest,
        deadline: Deadline,
    ) -> UpgradeResponse {
        let actor = if host == *system.host() {
            system.find::<Self>(NAME)
        } else {
            let name = ActorName::new(NAME).expect("built-in actor names are valid");
            Some(system.remote::<Self>(ActorAddress { host, name, incarnation: Incarnation(0) }))
        };
        let Some(actor) = actor else {
            return UpgradeResponse::Unreachable("it is starting or stopping".to_owned());
        };
        match actor.ask(request, deadline).await {
            Ok(Ok(reply)) => UpgradeResponse::Reply(reply),
            Ok(Err(error)) => UpgradeResponse::Rejected(error),
            Err(Rejection::Unsupported { .. }) => UpgradeResponse::Unsupported,
            Err(error) => UpgradeResponse::Unreachable(error.to_string()),
        }
    }
}

impl Actor for UpgradeActor {
    type Context = Context<Self>;
}

impl Handler<Ask<UpgradeRequest>> for UpgradeActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<UpgradeRequest>, ctx: &mut Context<Self>) {
        // The sender has given up, and may no longer expect this host to restart.
        if ask.deadline.remaining(self.system.env().monotonic()).is_zero() {
            return ask.reply.reject(Rejection::DeadlineExceeded);
        }
        let installer = self.installer.clone();
        let task = async move { ask.reply.reply(installer.handle(ask.body).await) };
        ctx.wait(task.into_actor(self));
    }
}

impl Inspect for UpgradeActor {
    const KIND: &'static str = "Upgrade";

    fn state(&self) -> Value {
        let state = self.installer.state();
        let staged =
            state.staged.map(|it| json!({ "bytes": it.size_bytes, "verified": it.is_verified }));
        // A new binary gets a trial run before it is installed. `trial_failure` is why the last such run failed.
        json!({ "staged": staged, "trial_failure": state.trial_failure })
    }
}
