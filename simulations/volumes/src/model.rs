//! What the models of a run share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_sim_world::SimRng;
use kactor_volume_owner::VolumeOwner;
use parking_lot::{Mutex, MutexGuard};

use crate::control::Control;
use crate::truth::{Fault, HostName, Truth};

/// A host's running kactor. What is spawned on its `Env` dies with it.
#[derive(Clone)]
pub struct Process {
    pub env: Env,
    pub owner: Arc<VolumeOwner>,
}

pub struct Model {
    /// That of the control plane.
    pub env: Env,
    pub rng: SimRng,
    pub truth: Mutex<Truth>,
    pub control: Mutex<Arc<Control>>,
    pub processes: Mutex<BTreeMap<HostName, Process>>,
}

/// Implements all of the owner's ports for one host.
#[derive(Clone)]
pub struct HostPorts {
    pub model: Arc<Model>,
    pub host: HostName,
}

impl Model {
    pub fn truth(&self) -> MutexGuard<'_, Truth> {
        let mut truth = self.truth.try_lock().expect("the only thread does not lock twice");
        truth.now = self.env.monotonic();
        truth
    }

    pub fn control(&self) -> Arc<Control> {
        self.control.lock().clone()
    }

    pub fn is_current(&self, store_id: &str) -> bool {
        self.control.lock().store_id == store_id
    }

    pub fn process(&self, host: &str) -> Option<Process> {
        self.processes.lock().get(host).cloned()
    }

    pub fn is_reachable(&self, host: &str) -> bool {
        self.truth().machines[host].is_reachable()
    }

    pub fn has_fault(&self, fault: Fault) -> bool {
        self.truth().faults.contains(&fault)
    }

    pub fn panic_on(&self, fault: Fault) {
        let mut truth = self.truth();
        if truth.faults.remove(&fault) {
            truth.n_injected_panics += 1;
            panic!("injected {fault:?}");
        }
    }

    pub async fn sleep_ms(&self, ms: u64) {
        self.env.sleep(Duration::from_millis(ms)).await;
    }

    /// Takes the time of a message between a host and the control plane of this store. Returns whether it arrives.
    pub async fn carry(&self, host: &str, store_id: &str) -> bool {
        let is_sent = self.is_reachable(host);
        self.sleep_ms(2 + self.rng.below(40)).await;
        let is_lost = self.has_fault(Fault::LostMessages) && self.rng.percent_chance(10);
        if is_lost {
            self.truth().cover("lost message");
        }
        is_sent && !is_lost && self.is_reachable(host) && self.is_current(store_id)
    }
}
