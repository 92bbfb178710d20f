//! The CPU manager's static policy: which containers get exclusive CPUs, and which CPUs. This module performs no I/O.
//!
//! Upstream: kubelet cm/cpumanager (`staticPolicy`, `takeByTopologyNUMAPacked`) and cm/topologymanager with scope
//! `container`. Invariants: no CPU is assigned to two pods, and reserved CPUs are never exclusive, so the shared pool
//! is never empty.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kactor_drivers::CpuSet;
use kactor_drivers::topology::CpuTopology;
use kactor_model::QosClass;
use kactor_pod::limits::get_quantity;
use kactor_pod::requests::qos_class;
use kactor_pod::spec::{Container, PendingResize, Pod};
use kactor_pod::state_machine::is_regular_init;
use kactor_pod::termination::TerminationReason;

/// `status.reason` of a pod that the topology policy rejects.
pub const TOPOLOGY_AFFINITY_ERROR: &str = "TopologyAffinityError";

/// The CPU manager and topology manager settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CpuManagerConfig {
    pub topology: CpuTopology,
    /// Reserved for system daemons: not allocatable, but part of the shared pool.
    pub reserved: CpuSet,
    /// `--cpu-manager-policy static`. Otherwise all containers run on all CPUs.
    pub is_static: bool,
    pub topology_policy: CpuTopologyPolicy,
}

/// `--topology-manager-policy`: how many NUMA nodes a container's exclusive CPUs may span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CpuTopologyPolicy {
    /// As few as currently possible.
    BestEffort,
    /// No more than would be needed on an idle host.
    Restricted,
    SingleNumaNode,
}

/// Settings that do not suit this host. The messages name the flags.
#[derive(Debug, thiserror::Error)]
pub enum CpuConfigError {
    #[error("--reserved-cpus {reserved}: this host has no CPU {missing}; it has {host_cpus}")]
    MissingCpus { reserved: CpuSet, missing: CpuSet, host_cpus: CpuSet },
    #[error("--reserved-cpus {reserved} reserves all CPUs of this host; leave some for pods")]
    AllReserved { reserved: CpuSet },
    #[error(
        "--cpu-manager-policy static needs --reserved-cpus (a subset of {host_cpus}); otherwise the shared pool \
         could become empty"
    )]
    NoneReserved { host_cpus: CpuSet },
}

/// A pod's exclusive CPUs, by container name.
pub type ExclusiveCpus = BTreeMap<String, CpuSet>;

pub fn all_cpus(assignments: &ExclusiveCpus) -> CpuSet {
    assignments.values().flat_map(CpuSet::iter).collect()
}

impl CpuManagerConfig {
    /// Validates the settings against this host.
    pub fn validate(&self) -> Result<(), CpuConfigError> {
        let (host_cpus, reserved) = (self.topology.all_cpus(), &self.reserved);
        let missing = reserved.difference(&host_cpus);
        if !missing.is_empty() {
            return Err(CpuConfigError::MissingCpus {
                reserved: reserved.clone(),
                missing,
                host_cpus,
            });
        }
        if *reserved == host_cpus {
            return Err(CpuConfigError::AllReserved { reserved: host_cpus });
        }
        match self.is_static && reserved.is_empty() {
            false => Ok(()),
            true => Err(CpuConfigError::NoneReserved { host_cpus }),
        }
    }

    /// Returns the CPUs that can be assigned exclusively.
    pub fn allocatable_cpus(&self) -> CpuSet {
        self.topology.all_cpus().difference(&self.reserved)
    }

    /// Assigns exclusive CPUs from `free` to a pod, all or nothing. Later containers reuse the CPUs of init containers.
    pub fn assign(&self, pod: &Pod, free: &CpuSet) -> Result<ExclusiveCpus, TerminationReason> {
        let (mut free, mut reusable, mut assignments) =
            (free.clone(), CpuSet::default(), ExclusiveCpus::new());
        for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
            let Some(count) = exclusive_cpu_count(pod, container) else { continue };
            let available = free.len() + reusable.len();
            let chosen = (count <= available).then(|| self.choose_cpus(count, &reusable, &free));
            let cpus = self.check_alignment(chosen, (count, available))?;
            free = free.difference(&cpus);
            reusable = match is_regular_init(pod, container) {
                true => reusable.union(&cpus),
                false => reusable.difference(&cpus),
            };
            assignments.insert(container.name.clone(), cpus);
        }
        Ok(assignments)
    }

    /// Picks reusable CPUs first; otherwise the pod would hold more CPUs than the scheduler accounts for.
    fn choose_cpus(&self, count: usize, reusable: &CpuSet, free: &CpuSet) -> CpuSet {
        let reused = self.take_by_topology(count, reusable);
        let nodes = self.topology.numa_nodes.iter().filter(|it| it.intersects(&reused));
        let same_node_cpus: CpuSet = nodes.flat_map(CpuSet::iter).collect();
        let chosen = reused.union(
            &self.take_by_topology(count - reused.len(), &free.intersection(&same_node_cpus)),
        );
        chosen
            .union(&self.take_by_topology(count - chosen.len(), &free.difference(&same_node_cpus)))
    }

    /// Takes up to `count` CPUs from `available`, spanning as few NUMA nodes as possible.
    fn take_by_topology(&self, count: usize, available: &CpuSet) -> CpuSet {
        let mut nodes: Vec<CpuSet> =
            self.topology.numa_nodes.iter().map(|it| it.intersection(available)).collect();
        nodes.sort_by_key(|it| Reverse(it.len()));
        let mut taken = CpuSet::default();
        for (index, largest) in nodes.iter().enumerate() {
            let count = count - taken.len();
            // Prefer the fewest cores, then the fullest NUMA node, so that the others stay free for large containers.
            let fitting = nodes[index..].iter().filter(|it| it.len() >= count);
            let candidates = fitting.map(|it| (self.take_from_numa_node(count, it), it.len()));
            match candidates
                .min_by_key(|(cpus, n_free)| (count_spanned(&self.topology.cores, cpus), *n_free))
            {
                Some((cpus, _)) => return taken.union(&cpus),
                None => taken = taken.union(largest),
            }
        }
        taken
    }

    /// Takes full cores while they fit, then threads of partly used cores, to avoid splitting free cores.
    fn take_from_numa_node(&self, count: usize, available: &CpuSet) -> CpuSet {
        let mut taken = CpuSet::default();
        let mut leftovers = Vec::new();
        for core in self.topology.cores.iter().filter(|it| it.intersects(available)) {
            let free = core.intersection(available);
            let is_full_core = free == *core;
            match is_full_core && taken.len() + core.len() <= count {
                true => taken = taken.union(core),
                false => leftovers.push((is_full_core, free)),
            }
        }
        leftovers.sort_by_key(|(is_full_core, free)| (*is_full_core, free.len()));
        let threads = leftovers.iter().flat_map(|(_, free)| free.iter());
        taken.union(&threads.take(count - taken.len()).collect())
    }

    /// Applies the topology policy to a container's CPUs. Rejects the pod with the kubelet's message if they are
    /// missing or misaligned.
    fn check_alignment(
        &self,
        chosen: Option<CpuSet>,
        (count, available): (usize, usize),
    ) -> Result<CpuSet, TerminationReason> {
        let n_nodes_max = match self.topology_policy {
            CpuTopologyPolicy::BestEffort => {
                return chosen.ok_or_else(|| TerminationReason {
                    reason: "UnexpectedAdmissionError".to_owned(),
                    message: format!(
                        "Pod was rejected: Allocate failed due to not enough cpus available to satisfy request: \
                         requested={count}, available={available}, which is unexpected"
                    ),
                });
            }
            CpuTopologyPolicy::Restricted => count_spanned(
                &self.topology.numa_nodes,
                &self.take_by_topology(count, &self.topology.all_cpus()),
            ),
            CpuTopologyPolicy::SingleNumaNode => 1,
        };
        chosen.filter(|it| count_spanned(&self.topology.numa_nodes, it) <= n_nodes_max).ok_or_else(
            || TerminationReason {
                reason: TOPOLOGY_AFFINITY_ERROR.to_owned(),
                message: "Pod was rejected: Resources cannot be allocated with Topology locality"
                    .to_owned(),
            },
        )
    }
}

/// Returns how many of these cores or NUMA nodes the CPUs span.
fn count_spanned(groups: &[CpuSet], cpus: &CpuSet) -> usize {
    groups.iter().filter(|it| it.intersects(cpus)).count()
}

/// Returns how many exclusive CPUs a container gets: its CPU request, if that is an integer and the pod is Guaranteed.
/// A pod with pod-level resources has a shared quota and gets none.
pub fn exclusive_cpu_count(pod: &Pod, container: &Container) -> Option<usize> {
    let milli = cpu_milli(container);
    let is_eligible = milli > 0
        && milli % 1000 == 0
        && pod.spec.resources.is_empty()
        && qos_class(pod) == QosClass::Guaranteed;
    usize::try_from(milli / 1000).ok().filter(|_| is_eligible)
}

/// In a Guaranteed pod, the limit equals the request.
fn cpu_milli(container: &Container) -> i64 {
    get_quantity(&container.resources.limits, "cpu").map_or(0, |it| it.milli_value())
}

/// Rejects CPU resizes of Guaranteed pods, because exclusive CPUs are assigned only at admission.
pub fn check_cpu_resize(desired: &Pod, current: &Pod) -> Option<PendingResize> {
    let cpu_requests = |pod: &Pod| {
        let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
        containers.map(cpu_milli).collect::<Vec<_>>()
    };
    (qos_class(desired) == QosClass::Guaranteed && cpu_requests(desired) != cpu_requests(current))
        .then(|| PendingResize {
            reason: "Infeasible",
            message:
                "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\""
                    .to_owned(),
        })
}

#[cfg(test)]
pub(crate) mod tests;
