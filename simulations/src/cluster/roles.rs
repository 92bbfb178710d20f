//! Hosts are promoted and demoted. The decisions and the messages are production's; a restart in another role is a new
//! simulated host on the same machine.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kactor_cluster::host::HostRole;
use kactor_cluster::membership_actor::ControlSecretsFn;
use kactor_cluster::records::RecordError;
use kactor_cluster::role_policy::RoleRequest;
use kactor_protocol::HostId;
use kactor_protocol::roles::{AssignedRole, ControlSecrets};

use super::links::SimLinks;
use super::node::SimNode;
use super::{SimCluster, SimControlHost, SimWorkerHost, WaitTimeout};
use crate::faults::FaultInjectable;
use crate::world::SimHost;

/// What a host keeps when its role changes.
pub(super) struct SimMachine {
    /// The next host must share its clocks, because `node` and `links` read them.
    pub host: Rc<SimHost>,
    /// `None` if it runs no pods.
    pub node: Option<Arc<SimNode>>,
    pub links: Arc<SimLinks>,
    /// How often kactor has started on it.
    pub n_starts: u64,
}

impl SimMachine {
    pub fn new(cluster: &SimCluster, name: &str, role: HostRole) -> Self {
        let (host, id) = (cluster.world.host(name), host_id(name));
        let has_node = role == HostRole::Worker || cluster.spec.has_control_nodes;
        Self {
            node: has_node.then(|| Arc::new(SimNode::new(cluster, &host))),
            links: SimLinks::new(cluster, &id, host.env()),
            host,
            n_starts: 0,
        }
    }
}

pub(super) fn host_id(name: &str) -> HostId {
    HostId::new(name).expect("simulated host names are valid")
}

/// Every simulated control host has the same keys already.
pub(super) fn no_secrets() -> ControlSecretsFn {
    Arc::new(|| Ok(ControlSecrets(Bytes::new())))
}

impl SimCluster {
    /// Like `kactor promote` and `kactor demote`.
    ///
    /// # Errors
    /// Fails with the condition that timed out.
    pub async fn change_role(&self, name: &str, role: HostRole) -> Result<(), WaitTimeout> {
        let request = RoleRequest { host: host_id(name), role };
        let ask = async |leader: &SimControlHost, deadline| {
            let stopped = || RecordError::Invalid { message: "the leader has stopped".to_owned() };
            let members = leader.members().ok_or_else(stopped)?.state();
            leader.records().request_role(&request, &members, deadline).await
        };
        self.on_leader(&format!("{name} may have the role {role}"), ask).await?;
        let has_role = || {
            let record = self.leader().and_then(|it| it.records().host(&request.host));
            record.is_some_and(|it| it.role == role && it.next_role.is_none())
        };
        self.wait_until(&format!("{name} has the role {role}"), has_role).await
    }

    /// Restarts the running hosts that have saved an assignment.
    pub(super) async fn restart_in_new_roles(&self) {
        for name in self.host_names() {
            let Some((host, links)) = self.host(&name).zip(self.links_of(&name)) else { continue };
            let is_frozen = host.is_paused() || host.disk().is_stalled();
            if is_frozen || self.system_of(&name).is_none() || !self.has_shut_down(&name) {
                continue;
            }
            let Some(assignment) = links.take_assignment() else { continue };
            self.kill_process(&name).await;
            let control = self.control_hosts.borrow_mut().remove(&name).map(|it| it.machine());
            let worker = self.workers.borrow_mut().remove(&name).map(|it| it.machine());
            let machine = control.or(worker).expect("a host has one of the roles");
            match assignment.role {
                AssignedRole::Worker => {
                    host.trace_event("restarts as a worker");
                    let worker = Rc::new(SimWorkerHost::new(self, &name, machine));
                    self.workers.borrow_mut().insert(name, worker.clone());
                    worker.start();
                }
                AssignedRole::Control { replica, .. } => {
                    host.trace_event(format_args!("restarts as replica {replica}"));
                    let control = Rc::new(SimControlHost::new(self, &name, replica, machine));
                    control.use_own_directory(assignment.cluster);
                    self.control_hosts.borrow_mut().insert(name, control.clone());
                    control.start().await;
                }
            }
        }
    }
}
