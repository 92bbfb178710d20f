//! The `role` actor, on every host. It saves the role that the leader assigns, and the host then restarts in it.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::cluster::HostKind;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::roles::{AssignRole, AssignedRole, CheckRole, RoleProgress, RoleRefusal};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::ActorStartError;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

use crate::role_policy::RoleRequest;

/// The actor's registry name.
pub const ROLE: &str = "role";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The role in which this process runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunningRole {
    Worker,
    Control { cluster: String, replica: ReplicaId },
}

/// Saves an assignment durably and makes the host restart, or says why it could not.
pub type SaveAssignmentFn = Arc<dyn Fn(AssignRole) -> Result<(), String> + Send + Sync>;

#[derive(Clone)]
pub struct LocalRole {
    pub running: RunningRole,
    /// Why this host's settings do not allow it to be a worker.
    pub worker_unsupported: Option<String>,
    pub save: SaveAssignmentFn,
}

impl LocalRole {
    fn check(&self, role: HostKind) -> Result<(), RoleRefusal> {
        match (role, &self.worker_unsupported) {
            (HostKind::Worker, Some(reason)) => Err(RoleRefusal { reason: reason.clone() }),
            _ => Ok(()),
        }
    }

    /// Whether the host must restart to follow the assignment.
    fn must_restart(&self, assignment: &AssignRole) -> Result<bool, RoleRefusal> {
        match (&self.running, &assignment.role) {
            // Which side of a restore or a split brain keeps its store is for `rejoin` to decide.
            (RunningRole::Control { cluster, .. }, _) if *cluster != assignment.cluster => {
                let reason = "it still runs the cluster from before a restore or recovery";
                Err(RoleRefusal { reason: reason.to_owned() })
            }
            (RunningRole::Control { replica, .. }, AssignedRole::Control { replica: new, .. }) => {
                // Replica IDs only grow, so a smaller one is from an assignment that was delayed.
                Ok(new > replica)
            }
            (RunningRole::Control { .. }, AssignedRole::Worker) => {
                self.check(HostKind::Worker).map(|()| true)
            }
            (RunningRole::Worker, AssignedRole::Control { .. }) => Ok(true),
            (RunningRole::Worker, AssignedRole::Worker) => Ok(false),
        }
    }
}

pub struct RoleActor {
    local: LocalRole,
    is_restarting: bool,
}

impl RoleActor {
    /// Starts the actor and exposes it to control hosts.
    pub fn start(system: &ActorSystem, local: LocalRole) -> Result<(), ActorStartError> {
        let child = ChildSpec::new(ROLE, Executor::Control);
        let actor =
            system.start(child, move || Self { local: local.clone(), is_restarting: false })?;
        actor.accept_remote_asks::<CheckRole>().accept_remote_asks::<AssignRole>();
        Ok(())
    }

    fn assign(&mut self, assignment: AssignRole) -> Result<RoleProgress, RoleRefusal> {
        if !self.is_restarting && self.local.must_restart(&assignment)? {
            (self.local.save)(assignment).map_err(|reason| RoleRefusal { reason })?;
            self.is_restarting = true;
        }
        Ok(if self.is_restarting { RoleProgress::Restarting } else { RoleProgress::Running })
    }
}

/// Asks a host, which may be this one, whether it could run in the role.
pub async fn check_role(
    system: &ActorSystem,
    request: &RoleRequest,
) -> Result<Result<(), RoleRefusal>, Rejection> {
    let message = CheckRole { role: request.role.into() };
    let own_actor = system.find::<RoleActor>(ROLE).filter(|_| request.host == *system.host());
    match own_actor {
        Some(actor) => actor.ask(message, system.deadline(REQUEST_TIMEOUT)).await,
        None => ask_host(system, &request.host, message).await,
    }
}

pub(crate) async fn ask_host<M: ActorMessage>(
    system: &ActorSystem,
    host: &HostId,
    message: M,
) -> Result<M::Reply, Rejection> {
    let name = ActorName::new(ROLE).expect("the actor name is valid");
    let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
    system.remote_request_sender::<M>(address).ask(message, system.deadline(REQUEST_TIMEOUT)).await
}

impl Actor for RoleActor {
    type Context = Context<Self>;
}

impl Handler<Ask<CheckRole>> for RoleActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CheckRole>, _: &mut Context<Self>) {
        ask.reply.reply(self.local.check(ask.body.role));
    }
}

impl Handler<Ask<AssignRole>> for RoleActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AssignRole>, _: &mut Context<Self>) {
        ask.reply.reply(self.assign(ask.body));
    }
}

impl Inspect for RoleActor {
    const KIND: &'static str = "Role";

    fn state(&self) -> Value {
        let role = if self.local.running == RunningRole::Worker { "worker" } else { "control" };
        json!({ "role": role, "isRestarting": self.is_restarting })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kactor_protocol::roles::ControlSecrets;

    use super::*;

    #[test]
    fn restarts_only_for_a_newer_role_of_its_own_cluster() {
        let control = |cluster: &str, id| RunningRole::Control {
            cluster: cluster.to_owned(),
            replica: ReplicaId(id),
        };
        let assigned = |id| AssignedRole::Control {
            replica: ReplicaId(id),
            secrets: ControlSecrets(Bytes::new()),
        };
        for (running, worker_unsupported, role, expected) in [
            (RunningRole::Worker, None, assigned(4), Some(true)),
            (RunningRole::Worker, None, AssignedRole::Worker, Some(false)),
            (control("a", 4), None, assigned(4), Some(false)),
            (control("a", 4), None, assigned(3), Some(false)),
            (control("a", 4), None, assigned(5), Some(true)),
            (control("a", 4), None, AssignedRole::Worker, Some(true)),
            (control("a", 4), Some("--tls-san"), AssignedRole::Worker, None),
            (control("b", 4), None, AssignedRole::Worker, None),
            (control("b", 4), None, assigned(5), None),
        ] {
            let worker_unsupported = worker_unsupported.map(str::to_owned);
            let local = LocalRole { running, worker_unsupported, save: Arc::new(|_| Ok(())) };
            let assignment = AssignRole { cluster: "a".to_owned(), role, peers: Vec::new() };
            let result = local.must_restart(&assignment).ok();
            assert_eq!(result, expected, "{:?} {assignment:?}", local.running);
        }
    }
}
