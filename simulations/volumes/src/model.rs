//! What the models of a run share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use kactor_sim_world::SimRng;
use kactor_volume_owner::VolumeOwner;
use kactor_volume_owner::ports::{BackupSchedule, OwnerSetup};
use parking_lot::{Mutex, MutexGuard};

use crate::control::Control;
use crate::truth::{Fault, HostName, KUBELET_DIR, Truth};

/// A host's running kactor. What is spawned on its `Env` dies with it.
#[derive(Clone)]
pub struct Process {
    pub env: Env,
    pub system: ActorSystem,
    pub owner: Arc<VolumeOwner>,
}

pub struct Model {
    /// That of the control plane.
    pub env: Env,
    pub rng: SimRng,
    pub truth: Mutex<Truth>,
    /// `None` in a whole cluster, which has the real control plane.
    pub control: Mutex<Option<Arc<Control>>>,
    pub schedule: Option<Arc<dyn BackupSchedule>>,
    pub processes: Mutex<BTreeMap<HostName, Process>>,
}

/// Implements all of the owner's ports for one host.
#[derive(Clone)]
pub struct HostPorts {
    pub model: Arc<Model>,
    pub host: HostName,
}

impl Model {
    /// Gives a host's owner the models for all of its ports.
    pub fn owner_setup(self: &Arc<Self>, host: HostName, volumes_dir: &str) -> OwnerSetup {
        let ports = Arc::new(HostPorts { model: self.clone(), host });
        OwnerSetup {
            host: host.to_owned(),
            root: KUBELET_DIR.into(),
            volumes_dir: volumes_dir.into(),
            trash_retention: self.truth().trash_retention,
            ladder: Arc::new(|disk: FileSystem| Ladder { disk, eviction: Space::ZERO }),
            disk: ports.clone(),
            backups: ports.clone(),
            pods: ports.clone(),
            mirror: ports.clone(),
            fence: ports.clone(),
            set_partners: Arc::new(|_| ()),
            control_plane: ports,
        }
    }

    pub fn truth(&self) -> MutexGuard<'_, Truth> {
        let mut truth = self.truth.try_lock().expect("the only thread does not lock twice");
        truth.now = self.env.monotonic();
        truth
    }

    pub fn control(&self) -> Arc<Control> {
        self.control.lock().clone().expect("only the small cluster asks for its control plane")
    }

    pub fn is_current(&self, store_id: &str) -> bool {
        self.control.lock().as_ref().is_none_or(|it| it.store_id == store_id)
    }

    pub fn process(&self, host: &str) -> Option<Process> {
        self.processes.lock().get(host).cloned()
    }

    pub fn is_reachable(&self, host: &str) -> bool {
        self.truth().machines[host].is_reachable() && !self.has_fault(Fault::NoQuorum)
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

    /// `transfer` is the PV, if the request was a step of a move or clone.
    pub(crate) fn note_refusal(&self, host: &str, error: &str, transfer: Option<&str>) {
        let mut truth = self.truth();
        truth.log(format_args!("{host} refuses a request: {error}"));
        for cause in ["former leader", "not enough disk space"] {
            if error.contains(cause) {
                truth.cover(cause);
            }
        }
        if let Some(volume) = transfer {
            truth.transfer_errors.insert(volume.to_owned(), self.env.monotonic());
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
