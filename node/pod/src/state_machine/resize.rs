//! Whether the limits of the pod cgroup must change after an in-place resize.

use kactor_drivers::interned::Interned;
use kactor_drivers::spec::CgroupLimits;

use crate::container_spec::resized_pod_resources;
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
    matches!(observed.sandbox, ObservedSandbox::Ready { .. })
        && observed.sandbox_limits.applied.as_ref().is_some_and(|it| differs_from_spec(pod, it))
        && lifecycle_stage(pod, observed) == LifecycleStage::Active
}

/// kactor 0.3 did not derive a pod's limits from its containers'. A pod that it started may hold more than that by now,
/// so it gets them only when its owner resizes or recreates it.
fn differs_from_spec(pod: &Pod, applied: &CgroupLimits) -> bool {
    let has_limits =
        |it: &CgroupLimits| it.cpu_quota_us.is_some() || it.memory_limit_bytes.is_some();
    let desired = resized_pod_resources(pod, applied);
    let is_of_0_3 = !has_limits(applied) && has_limits(&desired) && pod.spec.resources.is_empty();
    !is_of_0_3 && *applied != desired
}

/// Whether the pod cgroup should be resized now. Containers are resized first, because the pod's limits cannot drop
/// below theirs.
pub(crate) fn is_sandbox_resize_due(pod: &Pod, observed: &ObservedPod) -> bool {
    is_sandbox_outdated(pod, observed)
        && observed.containers.values().all(|it| it.needed_resize.is_none())
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::NO_QUOTA;

    use super::*;
    use crate::container_spec::pod_cgroup_resources;

    fn pod(memory: &str) -> Pod {
        let resources = format!(r#"{{"limits":{{"cpu":"1","memory":"{memory}"}}}}"#);
        let spec = format!(r#"{{"containers":[{{"name":"a","resources":{resources}}}]}}"#);
        crate::spec::parse(format!(r#"{{"metadata":{{"uid":"u"}},"spec":{spec}}}"#).as_bytes())
            .unwrap()
    }

    #[test]
    fn pod_without_limits_gets_the_weight_of_its_new_request() {
        let pod = |cpu: &str| {
            let container =
                format!(r#"{{"name":"a","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}"#);
            let text =
                format!(r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[{container}]}}}}"#);
            crate::spec::parse(text.as_bytes()).unwrap()
        };
        let created = pod_cgroup_resources(&pod("100m"));
        assert!(!differs_from_spec(&pod("100m"), &created));
        assert!(differs_from_spec(&pod("200m"), &created));
    }

    #[test]
    fn only_a_changed_limit_resizes_the_pod_cgroup() {
        let created = pod_cgroup_resources(&pod("100"));
        let of_0_3 =
            CgroupLimits { cpu_quota_us: None, memory_limit_bytes: None, ..created.clone() };
        let with_node_settings =
            CgroupLimits { cpu_quota_us: Some(NO_QUOTA), pids_max: Some(9), ..created.clone() };
        for applied in [&created, &of_0_3, &with_node_settings] {
            assert!(!differs_from_spec(&pod("100"), applied), "{applied:?}");
        }
        for applied in [&created, &with_node_settings] {
            assert!(differs_from_spec(&pod("200"), applied), "{applied:?}");
        }
    }
}
