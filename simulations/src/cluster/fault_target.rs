//! Fault injection for a simulated cluster.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_agent::shutdown::{ShutdownPeriods, terminate_pods};
use kactor_agent::start::AGENT;
use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Executor;
use parking_lot::Mutex;

use super::links::SimLinks;
use super::{BucketFault, SimCluster};
use crate::container_runtime::SimContainerRuntime;
use crate::events::{ObservedEvent, SimEvent};
use crate::faults::{ActiveFaults, FaultInjectable};
use crate::network::{NetworkConditions, SimNetwork};
use crate::world::SimHost;

/// As in `kactor up`.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

#[async_trait(?Send)]
impl FaultInjectable for SimCluster {
    fn net(&self) -> &SimNetwork {
        &self.net
    }

    fn baseline_network_conditions(&self) -> NetworkConditions {
        self.spec.network_conditions
    }

    fn host_names(&self) -> Vec<String> {
        self.host_names()
    }

    fn leader(&self) -> Option<String> {
        self.most_up_to_date().map(|it| it.id().to_string())
    }

    fn host(&self, name: &str) -> Option<Rc<SimHost>> {
        let control = self.control_host(name).map(|it| it.host().clone());
        control.or_else(|| self.worker_host(name).map(|it| it.host().clone()))
    }

    fn is_control_host(&self, name: &str) -> bool {
        self.control_host(name).is_some()
    }

    fn runtime(&self, name: &str) -> Option<SimContainerRuntime> {
        let control = self.control_host(name).and_then(|it| it.runtime().cloned());
        control.or_else(|| self.worker_host(name).map(|it| it.runtime().clone()))
    }

    /// Takes the steps of `kactor up`, in its order: the pods, the leadership, the connections.
    fn begin_shutdown(&self, name: &str) {
        let Some(system) = self.system_of(name) else { return };
        let replica = self.control_host(name).and_then(|it| it.replica());
        let (has_node, net) = (self.runtime(name).is_some(), self.net.clone());
        self.shutting_down.lock().insert(name.to_owned());
        let guard = ShutdownGuard(self.shutting_down.clone(), name.to_owned());
        system.env().clone().spawn(Executor::Control, async move {
            let _guard = guard;
            if has_node {
                terminate_pods(&system, AGENT, ShutdownPeriods::Default).await;
            }
            if let Some(replica) = replica {
                tokio::select! {
                    biased;
                    _ = replica.step_down() => {} // It fails if no other voter takes over.
                    () = system.env().sleep(LEADER_TRANSFER_TIMEOUT) => {}
                }
            }
            net.leave(system.host());
        });
    }

    fn has_shut_down(&self, name: &str) -> bool {
        !self.shutting_down.lock().contains(name)
    }

    fn change_leader(&self) {
        let Some(leader) = self.leader() else { return };
        let Some(members) = leader.members() else { return };
        let state = members.state();
        let can_lead = |(id, host): &(&ReplicaId, &HostId)| {
            state.is_voter(**id) && *host != leader.id() && self.net.can_reach(host, leader.id())
        };
        // The next host in the order of names, so that all get their turn.
        let candidates = state.hosts.iter().filter(can_lead);
        let Some((&next, _)) = candidates.min_by_key(|it| (it.1 < leader.id(), it.1)) else {
            return;
        };
        leader.host().env().spawn(Executor::Control, async move {
            let _ = members.transfer_leader(next).await; // Another fault may prevent it.
        });
    }

    fn set_active_faults(&self, faults: ActiveFaults) {
        let mut active = self.active_faults.lock();
        if faults.is_bucket_down != active.is_bucket_down {
            self.instruments.bucket.lock().fault =
                faults.is_bucket_down.then_some(BucketFault::Unreachable);
        }
        *active = faults;
    }

    async fn kill_process(&self, name: &str) {
        if let Some(it) = self.control_host(name) {
            it.kill().await;
        } else if let Some(it) = self.worker_host(name) {
            it.kill().await;
        }
    }

    async fn lose_power(&self, name: &str) {
        if let Some(it) = self.control_host(name) {
            it.crash().await;
        } else if let Some(it) = self.worker_host(name) {
            it.crash().await;
        }
    }

    /// Cuts the power and resets a control host's disk to its state when the host joined.
    async fn roll_back(&self, name: &str) {
        self.lose_power(name).await;
        self.control_host(name).inspect(|it| it.roll_back());
    }

    fn save_snapshot(&self) {
        let store = self.most_up_to_date().and_then(|it| it.store());
        *self.saved_snapshot.borrow_mut() = store.map(|it| it.shared_state().read().clone());
    }

    async fn restore_snapshot(&self, name: &str) {
        let saved = self.saved_snapshot.borrow().clone();
        let Some((host, saved)) = self.control_host(name).zip(saved) else { return };
        let Some(state) = host.restore(saved).await else { return };
        self.control_hosts().iter().for_each(|it| it.update_observer());
        self.record_event_at(name, SimEvent::Restored(Arc::new(state)));
    }

    async fn restart(&self, name: &str) {
        if let Some(it) = self.control_host(name) {
            it.restart().await;
        } else if let Some(it) = self.worker_host(name) {
            it.restart();
        }
    }

    fn record_event(&self, event: SimEvent) {
        self.record_event_at("world", event);
    }
}

/// Ends a shutdown, also when the host dies during it.
struct ShutdownGuard(Arc<Mutex<BTreeSet<String>>>, String);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl SimCluster {
    /// The actors of a host that runs kactor.
    pub fn system_of(&self, name: &str) -> Option<ActorSystem> {
        let control = self.control_host(name).and_then(|it| it.system());
        control.or_else(|| self.worker_host(name)?.system())
    }

    pub(super) fn links_of(&self, name: &str) -> Option<Arc<SimLinks>> {
        let control = self.control_host(name).map(|it| it.links().clone());
        control.or_else(|| self.worker_host(name).map(|it| it.links().clone()))
    }

    fn record_event_at(&self, source: &str, event: SimEvent) {
        self.instruments.oracles.record(&ObservedEvent::new(self.world.now(), source, event));
    }
}
