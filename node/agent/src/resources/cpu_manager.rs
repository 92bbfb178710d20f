//! The CPU manager: tracks exclusive CPU assignments under the static policy and keeps the cpusets of running
//! containers up to date. `cpu_policy` makes the decisions.
//!
//! There is no checkpoint file. A pod's assignment is stored in its sandbox's annotations, so it exists exactly as long
//! as the sandbox, and no crash can make the two inconsistent. CPUs are released when the API server reports the pod as
//! terminated or deleted. That is when the scheduler counts them as free, and the same watch delivers the next pod
//! afterward.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_drivers::driver::Driver;
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::NO_QUOTA;
use kactor_drivers::{ContainerId, ContainerSpec, ContainerState, CpuSet, SandboxSpec};
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;
use parking_lot::{Mutex, MutexGuard};

use crate::kubelet_config::KubeletConfig;
use crate::resources::cpu_policy::{
    CpuManagerConfig, ExclusiveCpus, all_cpus, exclusive_cpu_count,
};

/// Sandbox annotation with `ExclusiveCpus` as JSON. A new format must use a new name.
const ASSIGNMENT_ANNOTATION: &str = "kactor.io/own-cpus.v1";

/// Why cpusets could not be computed or applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CpusetError {
    #[error("failed to load CPU assignments: {0}")]
    LoadAssignments(#[source] DriverError),
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// The dependencies for assigning CPUs and updating cpusets.
pub(crate) struct CpuContext {
    pub driver: Arc<dyn Driver>,
    pub cpu_manager: Arc<CpuManager>,
    pub kubelet_config: Arc<KubeletConfig>,
}

/// The node's CPU manager.
#[derive(Debug, Default)]
pub struct CpuManager {
    state: Mutex<CpuManagerState>,
    /// The cpuset last applied to each running container. The lock is held while updating, so an older update cannot
    /// overwrite a newer one.
    applied: tokio::sync::Mutex<BTreeMap<ContainerId, CpuSet>>,
}

#[derive(Debug, Default)]
struct CpuManagerState {
    /// By pod UID; `None` until the sandbox annotations have been read.
    assignments: Option<BTreeMap<String, ExclusiveCpus>>,
    /// The UIDs of the node's active pods; `None` until the pod watch has synced.
    active_pods: Option<BTreeSet<String>>,
    /// Whether every running container has the right cpuset or is being updated.
    is_reconciled: bool,
}

impl CpuManagerState {
    fn assigned_cpus(&self) -> CpuSet {
        self.assignments
            .iter()
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values)
            .flat_map(CpuSet::iter)
            .collect()
    }

    fn pod_cpus(&self, uid: &str) -> Option<&ExclusiveCpus> {
        self.assignments.as_ref()?.get(uid)
    }

    /// Returns a container's exclusive CPUs, or `None` if it uses the shared pool.
    fn container_cpus(&self, id: &ContainerId) -> Option<CpuSet> {
        self.pod_cpus(&id.sandbox.0)?.get(&id.name).cloned()
    }

    fn shared_pool(&self, config: &CpuManagerConfig) -> CpuSet {
        config.topology.all_cpus().difference(&self.assigned_cpus())
    }

    /// Releases the CPUs of terminated pods. Annotations written under different flags may assign a CPU twice; only one
    /// pod keeps it.
    fn prune(&mut self) {
        let (Some(assignments), Some(active_pods)) = (&mut self.assignments, &self.active_pods)
        else {
            return;
        };
        let (n_before, mut taken) = (assignments.len(), CpuSet::default());
        assignments.retain(|uid, exclusive| {
            let cpus = all_cpus(exclusive);
            let keep = active_pods.contains(uid) && !cpus.intersects(&taken);
            if keep {
                taken = taken.union(&cpus);
            }
            keep
        });
        self.is_reconciled &= assignments.len() == n_before;
    }
}

impl CpuManager {
    fn state(&self) -> MutexGuard<'_, CpuManagerState> {
        self.state.lock()
    }

    /// Sets the complete list of the node's active pods.
    pub(crate) fn set_active_pods(&self, active_pods: BTreeSet<String>) {
        let mut state = self.state();
        state.active_pods = Some(active_pods);
        state.prune();
    }

    /// Whether `reconcile` has work to do and is not already running.
    pub(crate) fn needs_reconcile(&self) -> bool {
        !self.state().is_reconciled && self.applied.try_lock().is_ok()
    }

    /// Returns the assignments by pod UID.
    pub(crate) fn assignments(&self) -> BTreeMap<String, ExclusiveCpus> {
        self.state().assignments.clone().unwrap_or_default()
    }

    /// Stores the pod's assignment in the annotations of its new sandbox.
    pub(crate) fn annotate_sandbox(&self, sandbox: &mut SandboxSpec) {
        if let Some(exclusive) = self.state().pod_cpus(&sandbox.id.0) {
            let text = serde_json::to_string(exclusive).expect("CPU assignments serialize to JSON");
            sandbox.annotations.insert(ASSIGNMENT_ANNOTATION.to_owned(), text);
            // The pod's quota would throttle the containers that have CPUs of their own.
            sandbox.resources.cpu_quota_us = Some(NO_QUOTA);
        }
    }
}

/// Reads a sandbox's assignment, if its CPUs are still allocatable.
fn read_assignment(sandbox: &SandboxSpec, config: &CpuManagerConfig) -> Option<ExclusiveCpus> {
    let annotation = sandbox.annotations.get(ASSIGNMENT_ANNOTATION)?;
    let exclusive: Option<ExclusiveCpus> = serde_json::from_str(annotation).ok();
    let exclusive =
        exclusive.filter(|it| all_cpus(it).difference(&config.allocatable_cpus()).is_empty());
    if exclusive.is_none() {
        let pod = format!("{}/{}", sandbox.namespace, sandbox.name);
        tracing::warn!(
            pod,
            annotation,
            "the pod's exclusive CPUs are now reserved or offline; it runs in the shared pool until it is \
                 recreated"
        );
    }
    exclusive
}

/// Loads the assignments from the sandbox annotations, once.
async fn load_assignments(ctx: &CpuContext, config: &CpuManagerConfig) -> Result<(), CpusetError> {
    if ctx.cpu_manager.state().assignments.is_some() {
        return Ok(());
    }
    let sandboxes = ctx.driver.list().await.map_err(CpusetError::LoadAssignments)?;
    let assignments = sandboxes
        .iter()
        .filter_map(|it| Some((it.spec.id.0.clone(), read_assignment(&it.spec, config)?)));
    let mut state = ctx.cpu_manager.state();
    state.assignments.get_or_insert_with(|| assignments.collect());
    state.prune();
    Ok(())
}

/// Assigns exclusive CPUs to a starting pod and moves other containers off them. On failure, the pod is rejected or
/// retried.
pub(crate) async fn assign(ctx: &CpuContext, pod: &Pod) -> Result<(), ActionOutcome> {
    let Some(config) = ctx.kubelet_config.static_cpu_policy() else { return Ok(()) };
    if pod.spec.all_containers().all(|it| exclusive_cpu_count(pod, it).is_none()) {
        return Ok(());
    }
    load_assignments(ctx, config)
        .await
        .map_err(|it| ActionOutcome::SetupFailed { message: ErrorChain(&it).to_string() })?;
    let uid = &pod.metadata.uid;
    {
        let mut state = ctx.cpu_manager.state();
        if !state.active_pods.as_ref().is_some_and(|it| it.contains(uid)) {
            let message =
                "waiting for the node's pod list before assigning exclusive CPUs".to_owned();
            return Err(ActionOutcome::SetupFailed { message });
        }
        if state.pod_cpus(uid).is_none() {
            let free = config.allocatable_cpus().difference(&state.assigned_cpus());
            let exclusive =
                config.assign(pod, &free).map_err(|reason| ActionOutcome::Rejected { reason })?;
            state.assignments.get_or_insert_default().insert(uid.clone(), exclusive);
            state.is_reconciled = false;
        }
    }
    // Failing to move another container does not block this pod; the agent retries it.
    reconcile(ctx).await;
    Ok(())
}

/// Sets a container's initial cpuset. With exclusive CPUs, it gets no CFS quota, which could only throttle it.
pub(crate) async fn set_initial_cpuset(
    ctx: &CpuContext,
    spec: &mut ContainerSpec,
) -> Result<(), CpusetError> {
    let Some(config) = ctx.kubelet_config.static_cpu_policy() else { return Ok(()) };
    load_assignments(ctx, config).await?;
    let state = ctx.cpu_manager.state();
    let exclusive = state.container_cpus(&spec.id);
    if exclusive.is_some() {
        spec.resources.cpu_quota_us = Some(NO_QUOTA);
    }
    spec.cpus = Some(exclusive.unwrap_or_else(|| state.shared_pool(config)));
    Ok(())
}

/// Reconciles the cpusets if the shared pool changed while the container was being created, because a container cannot
/// be updated before it runs.
pub(crate) async fn on_container_started(ctx: &CpuContext, spec: &ContainerSpec) {
    let Some(config) = ctx.kubelet_config.static_cpu_policy() else { return };
    {
        let mut state = ctx.cpu_manager.state();
        if spec.cpus
            == Some(state.container_cpus(&spec.id).unwrap_or_else(|| state.shared_pool(config)))
        {
            return;
        }
        state.is_reconciled = false;
    }
    reconcile(ctx).await;
}

/// Updates the cpusets of running containers. After a failure or cancellation, the work stays pending.
pub(crate) async fn reconcile(ctx: &CpuContext) {
    let Some(config) = ctx.kubelet_config.static_cpu_policy() else { return };
    let mut applied = ctx.cpu_manager.applied.lock().await;
    if std::mem::replace(&mut ctx.cpu_manager.state().is_reconciled, true) {
        return;
    }
    let mut guard = ReconcileGuard { manager: &ctx.cpu_manager, is_done: false };
    match update_cpusets(ctx, config, &mut applied).await {
        Ok(()) => guard.is_done = true,
        Err(error) => {
            tracing::warn!(
                error = %ErrorChain(&error),
                "failed to update container cpusets; will retry"
            )
        }
    }
}

/// Marks the state as unreconciled if `reconcile` fails or is dropped.
struct ReconcileGuard<'a> {
    manager: &'a CpuManager,
    is_done: bool,
}

impl Drop for ReconcileGuard<'_> {
    fn drop(&mut self) {
        self.manager.state().is_reconciled &= self.is_done;
    }
}

async fn update_cpusets(
    ctx: &CpuContext,
    config: &CpuManagerConfig,
    applied: &mut BTreeMap<ContainerId, CpuSet>,
) -> Result<(), CpusetError> {
    load_assignments(ctx, config).await?;
    let sandboxes = ctx.driver.list().await?;
    let containers = sandboxes.iter().flat_map(|it| &it.containers);
    let running = containers.filter(|it| matches!(it.state, ContainerState::Running { .. }));
    let desired: BTreeMap<&ContainerId, CpuSet> = {
        let state = ctx.cpu_manager.state();
        let shared = state.shared_pool(config);
        running
            .map(|it| (it.id(), state.container_cpus(it.id()).unwrap_or_else(|| shared.clone())))
            .collect()
    };
    applied.retain(|id, cpus| desired.get(id) == Some(cpus));
    let mut outcome = Ok(());
    for (id, cpus) in desired {
        if applied.contains_key(id) {
            continue;
        }
        match ctx.driver.set_container_cpuset(id, &cpus).await {
            Ok(()) => drop(applied.insert(id.clone(), cpus)),
            Err(error) => outcome = Err(CpusetError::Driver(error)),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::cpu_policy::CpuTopologyPolicy;
    use crate::resources::cpu_policy::tests::{cpu_set, test_config};

    fn assignment(cpus: &str) -> ExclusiveCpus {
        ExclusiveCpus::from([("main".to_owned(), cpu_set(cpus))])
    }

    #[test]
    fn annotation_v1_round_trips() {
        let manager = CpuManager::default();
        manager.state().assignments = Some([("u".to_owned(), assignment("1-2,7"))].into());
        let mut sandbox = SandboxSpec::new("u", "d", "p");
        manager.annotate_sandbox(&mut sandbox);
        assert_eq!(sandbox.annotations["kactor.io/own-cpus.v1"], r#"{"main":"1-2,7"}"#);
        let config = test_config(CpuTopologyPolicy::BestEffort);
        assert_eq!(read_assignment(&sandbox, &config), Some(assignment("1-2,7")));
        assert_eq!(
            read_assignment(&sandbox, &CpuManagerConfig { reserved: cpu_set("0-1"), ..config }),
            None
        );
    }

    #[test]
    fn releases_terminated_pods_and_resolves_duplicates() {
        let manager = CpuManager::default();
        let assignments = [("a-terminated", "1-2"), ("b", "2-3"), ("c", "3-4"), ("d", "5")];
        manager.state().assignments =
            Some(assignments.map(|(uid, it)| (uid.to_owned(), assignment(it))).into());
        manager.state().is_reconciled = true;
        manager.set_active_pods(["b", "c", "d"].map(str::to_owned).into());
        assert_eq!(manager.assignments().into_keys().collect::<Vec<_>>(), ["b", "d"]);
        assert!(manager.needs_reconcile());
    }
}
