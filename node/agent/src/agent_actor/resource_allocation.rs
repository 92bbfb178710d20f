//! Allocates the node's CPU and memory to pods.

use std::sync::Arc;

use kactor_pod::allocation::{allocate, apply_unless_pending, restore_allocation};
use kactor_pod::requests::ResourceAmounts;
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::pod_actor::UpdatePod;
use crate::resources::cpu_manager;
use crate::resources::cpu_policy::check_cpu_resize;
use crate::resources::qos_cgroups::CpuRequests;
use crate::status_json::StatusJson;

impl AgentActor {
    pub(super) fn allocatable(&self) -> ResourceAmounts {
        let values = &self.deps.config.node_values;
        ResourceAmounts {
            cpu_milli: values.allocatable_cpu_milli,
            memory_bytes: values.allocatable_memory_bytes,
            pods: self.deps.kubelet_config.node.pods_max,
        }
    }

    /// Returns the active pods other than `uid`.
    pub(super) fn other_active_pods(&self, uid: &str) -> Vec<&Pod> {
        let others =
            self.pods.iter().filter(|(it, _)| *it != uid && self.pod_objects.contains_key(*it));
        others.filter(|(_, it)| !it.is_terminal).map(|(_, it)| &*it.pod).collect()
    }

    /// Returns an admitted pod with the resources that are allocated to it, which may be less than it currently
    /// requests.
    pub(super) fn with_allocated_resources(&self, pod: Arc<Pod>, status: &StatusJson) -> Arc<Pod> {
        let uid = &pod.metadata.uid;
        let current = match self.pods.get(uid) {
            Some(it) if it.pod == pod => return it.pod.clone(), // Only the status has changed.
            Some(it) => it.pod.clone(),
            None => Arc::new(restore_allocation(&pod, &status.to_value())),
        };
        let allocated_pod = match self
            .deps
            .kubelet_config
            .static_cpu_policy()
            .and_then(|_| check_cpu_resize(&pod, &current))
        {
            None => allocate(&pod, &current, &self.other_active_pods(uid), self.allocatable()),
            pending => apply_unless_pending(pending, &pod, &current),
        };
        // `allocated_pod` is a clone, so it has none of the spare capacity that parsing leaves in lists.
        Arc::new(allocated_pod)
    }

    /// With the static CPU policy, returns the CPUs of terminated pods to the shared pool and updates the containers'
    /// cpusets.
    pub(super) fn reconcile_cpusets(&mut self, ctx: &mut Context<Self>) {
        let pods_synced = self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete());
        if self.deps.kubelet_config.static_cpu_policy().is_none() || !pods_synced {
            return;
        }
        let live = self.other_active_pods("").into_iter().map(|it| it.metadata.uid.clone());
        self.deps.cpu_manager.set_active_pods(live.collect());
        if self.deps.cpu_manager.needs_reconcile() {
            let cpus = self.deps.cpu_context();
            ctx.spawn(async move { cpu_manager::reconcile(&cpus).await }.into_actor(self));
        }
    }

    /// Updates the CPU weights of the QoS cgroups from the pods' requests. Runs on every heartbeat, which also retries
    /// failures.
    pub(super) fn update_qos_cgroups(&mut self, ctx: &mut Context<Self>) {
        let pods_synced = self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete());
        let Some(cgroups) = self.deps.qos_cgroups.clone().filter(|_| pods_synced) else { return };
        let pods = self.other_active_pods("");
        let cpu = CpuRequests::from_pods(&pods, self.allocatable().cpu_milli);
        let protection =
            cgroups.memory_protection(&pods, self.deps.kubelet_config.memory.protects_requests);
        let write = async move {
            let protected = protection.map_or(Ok(()), |it| cgroups.protect(&it));
            cgroups.apply(cpu).and(protected)
        };
        let env = self.deps.env.clone();
        let update = async move {
            if let Some(Err(error)) = env.blocking(write).await {
                tracing::warn!(
                    error = %ErrorChain(&error),
                    "failed to update the cgroups of the QoS classes; will retry"
                );
            }
        };
        ctx.spawn(update.into_actor(self));
    }

    /// Retries pending resizes after another pod shrank or terminated.
    pub(super) fn retry_pending_resizes(&mut self, ctx: &mut Context<Self>) {
        let pending = self.pods.iter().filter(|(_, it)| it.pod.pending_resize.is_some());
        let pending: Vec<String> = pending.map(|(uid, _)| uid.clone()).collect();
        for uid in pending {
            let Some(desired) = self.pod_objects.get(&uid) else { continue };
            let Ok(desired) = kactor_pod::spec::parse(&desired.json) else { continue };
            let Some(entry) = self.pods.get(&uid) else { continue };
            let latest = entry.latest.get();
            let pod = self.with_allocated_resources(Arc::new(desired), &latest.status);
            if pod != latest.pod {
                self.update_pod(UpdatePod { pod, ..latest }, ctx);
            }
        }
    }
}
