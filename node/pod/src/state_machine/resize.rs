//! Whether the limits of the pod cgroup must change after an in-place resize.

use kactor_drivers::interned::Interned;
use kactor_drivers::spec::CgroupLimits;

use crate::container_spec::pod_cgroup_resources;
use crate::limits::has_cgroup_limits;
use crate::spec::Pod;
use crate::state_machine::{LifecycleStage, ObservedPod, ObservedSandbox, lifecycle_stage};

/// The limits of the pod cgroup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SandboxLimits {
    /// The limits first observed or last set. The driver's status is not compared each time, because not every driver
    /// updates it.
    pub applied: Option<Interned<CgroupLimits>>,
    /// Why the last attempt to change the limits failed.
    pub error: Option<String>,
}

/// Whether the pod cgroup does not yet reflect a change of the pod's limits.
pub(crate) fn is_sandbox_outdated(pod: &Pod, observed: &ObservedPod) -> bool {
    has_cgroup_limits(pod)
        && matches!(observed.sandbox, ObservedSandbox::Ready { .. })
        && observed
            .sandbox_limits
            .applied
            .as_ref()
            .is_some_and(|it| **it != pod_cgroup_resources(pod))
        && lifecycle_stage(pod, observed) == LifecycleStage::Active
}

/// Whether the pod cgroup should be resized now. Containers are resized first, because the pod's limits cannot drop
/// below theirs.
pub(crate) fn is_sandbox_resize_due(pod: &Pod, observed: &ObservedPod) -> bool {
    is_sandbox_outdated(pod, observed)
        && observed.containers.values().all(|it| it.needed_resize.is_none())
}
