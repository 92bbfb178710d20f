//! The guard of leases and the freezer. The guard runs whatever becomes of its host's kactor.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use async_trait::async_trait;
use kactor_runtime::env::Executor;
use kactor_volume_owner::ports::{Freeze, PodFence};

use crate::model::{HostPorts, Model};
use crate::truth::{Fault, Truth};

const GUARD_INTERVAL_MS: u64 = 500;

impl Truth {
    fn enforce_leases(&mut self) {
        for (id, writer) in self.writers.clone() {
            // In a whole cluster, the name of the volume follows the UID.
            let uid = id.split('/').next().unwrap_or_default();
            let lease = self.machines[writer.host].leases.get(&writer.volume);
            if lease.is_some_and(|it| {
                it.pods.contains(uid) && it.until.is_some_and(|it| it <= self.now)
            }) {
                self.log(format_args!(
                    "the guard of {} kills the pod of {}",
                    writer.host, writer.claim
                ));
                self.cover("guard kills a pod");
                self.n_guard_kills += 1;
                self.writers.remove(&id);
                self.machine(writer.host).killed.insert(id, writer);
            }
        }
    }
}

async fn run_guards(model: Arc<Model>) {
    while model.truth().is_guard_running {
        model.sleep_ms(GUARD_INTERVAL_MS).await;
        let mut truth = model.truth();
        truth.enforce_leases();
        truth.is_guard_running = truth.machines.values().any(|it| !it.leases.is_empty());
    }
}

struct FrozenPods {
    model: Arc<Model>,
    uids: Vec<String>,
}

impl Drop for FrozenPods {
    fn drop(&mut self) {
        self.model.truth.lock().frozen_pods.retain(|it| !self.uids.contains(it));
    }
}

#[async_trait]
impl Freeze for FrozenPods {
    async fn thaw(self: Box<Self>) -> bool {
        true
    }
}

#[async_trait]
impl PodFence for HostPorts {
    /// Each host has booted at another time.
    fn now(&self) -> Duration {
        self.model.env.monotonic() + boot_offset(self.host)
    }

    async fn extend(&self, volume: &str, until: Duration) -> anyhow::Result<()> {
        let mut truth = self.begin_read()?;
        let until = until.saturating_sub(boot_offset(self.host));
        truth.machine(self.host).leases.entry(volume.to_owned()).or_default().until = Some(until);
        let is_running = std::mem::replace(&mut truth.is_guard_running, true);
        drop(truth);
        if !is_running {
            self.model.env.spawn(Executor::Node, run_guards(self.model.clone()));
        }
        Ok(())
    }

    async fn cover(&self, volume: &str, pod_uid: &str) -> anyhow::Result<()> {
        let mut truth = self.begin_read()?;
        truth
            .machine(self.host)
            .leases
            .entry(volume.to_owned())
            .or_default()
            .pods
            .insert(pod_uid.to_owned());
        Ok(())
    }

    async fn lift(&self, volume: &str) -> anyhow::Result<()> {
        self.begin_read()?.machine(self.host).leases.remove(volume);
        Ok(())
    }

    async fn freeze(&self, pod_uids: &[String], _: Duration) -> anyhow::Result<Box<dyn Freeze>> {
        ensure!(!self.model.has_fault(Fault::FailingFreezes), "the freezer has failed");
        let mut truth = self.begin_read()?;
        truth.cover("freeze for a standby");
        truth.frozen_pods.extend(pod_uids.iter().cloned());
        Ok(Box::new(FrozenPods { model: self.model.clone(), uids: pod_uids.to_vec() }))
    }

    fn hold_reason(&self) -> Option<String> {
        None
    }
}

fn boot_offset(host: &str) -> Duration {
    Duration::from_secs(1000 * u64::from(host.bytes().next().unwrap_or_default()))
}
