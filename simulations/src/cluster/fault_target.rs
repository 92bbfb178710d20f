//! Fault injection for a simulated cluster.

use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;

use super::SimCluster;
use crate::container_runtime::SimContainerRuntime;
use crate::events::{ObservedEvent, SimEvent};
use crate::faults::FaultInjectable;
use crate::network::{NetworkConditions, SimNetwork};
use crate::world::SimHost;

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

    fn runtime(&self, name: &str) -> Option<SimContainerRuntime> {
        self.worker_host(name).map(|it| it.runtime().clone())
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

impl SimCluster {
    fn record_event_at(&self, source: &str, event: SimEvent) {
        self.instruments.oracles.record(&ObservedEvent::new(self.world.now(), source, event));
    }
}
