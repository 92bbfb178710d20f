//! Decides which resources are allocated to a running pod that requests more than its node has free.
//!
//! Upstream: the kubelet's allocation manager, `canResizePod`. If a pod gets less than it requests,
//! `Pod::pending_resize` is set and its container specs contain the allocated resources.

use kactor_json::Value;

use crate::admission::insufficient_resource;
use crate::requests::{ResourceAmounts, pod_requests};
use crate::spec::{PendingResize, Pod, ResourceRequirements};

/// Returns `desired` unchanged if it fits on the node, otherwise with the resources of `current`. `others` are the
/// node's other pods.
pub fn allocate(
    desired: &Pod,
    current: &Pod,
    others: &[&Pod],
    allocatable: ResourceAmounts,
) -> Pod {
    apply_unless_pending(check_resize(desired, current, others, allocatable), desired, current)
}

/// Returns `desired`, with the resources of `current` if the resize is pending.
pub fn apply_unless_pending(pending: Option<PendingResize>, desired: &Pod, current: &Pod) -> Pod {
    let mut allocated_pod = desired.clone();
    allocated_pod.pending_resize = pending;
    if allocated_pod.pending_resize.is_some() {
        replace_resources(&mut allocated_pod, |name| {
            current.spec.all_containers().find(|it| it.name == name).map(|it| it.resources.clone())
        });
        allocated_pod.spec.resources = current.spec.resources.clone();
    }
    allocated_pod
}

fn check_resize(
    desired: &Pod,
    current: &Pod,
    others: &[&Pod],
    allocatable: ResourceAmounts,
) -> Option<PendingResize> {
    let (requested, allocated) = (pod_requests(desired), pod_requests(current));
    if requested.cpu_milli <= allocated.cpu_milli
        && requested.memory_bytes <= allocated.memory_bytes
    {
        return None;
    }
    for (name, amount, capacity) in [
        ("memory", requested.memory_bytes, allocatable.memory_bytes),
        ("cpu", requested.cpu_milli, allocatable.cpu_milli),
    ] {
        if amount > capacity {
            let message = format!(
                "Node didn't have enough capacity: {name}, requested: {amount}, capacity: {capacity}"
            );
            return Some(PendingResize { reason: "Infeasible", message });
        }
    }
    let used = others
        .iter()
        .map(|it| pod_requests(it))
        .fold(ResourceAmounts::default(), ResourceAmounts::plus);
    let (_, message) = insufficient_resource(desired, used, allocatable)?;
    Some(PendingResize { reason: "Deferred", message })
}

/// Restores the pod's allocated resources from its status after an agent restart.
pub fn restore_allocation(pod: &Pod, status: &Value) -> Pod {
    let status_fields = ["initContainerStatuses", "containerStatuses"];
    let container_statuses: Vec<&Value> =
        status_fields.iter().filter_map(|it| status[*it].as_array()).flatten().collect();
    let mut allocated_pod = pod.clone();
    replace_resources(&mut allocated_pod, |name| {
        let it = container_statuses
            .iter()
            .find(|it| it["name"] == name && it["resources"].is_object())?;
        let parse_amounts = |it: &Value| kactor_json::from_value(it.clone()).unwrap_or_default();
        let limits = parse_amounts(&it["resources"]["limits"]);
        let requests = match &it["allocatedResources"] {
            Value::Null => &it["resources"]["requests"],
            allocated => allocated,
        };
        Some(ResourceRequirements {
            limits,
            requests: parse_amounts(requests),
            ..ResourceRequirements::default()
        })
    });
    if let Ok(pod_level) = kactor_json::from_value(status["resources"].clone()) {
        allocated_pod.spec.resources = pod_level;
    }
    allocated_pod
}

fn replace_resources(pod: &mut Pod, resources_for: impl Fn(&str) -> Option<ResourceRequirements>) {
    let containers = pod.spec.init_containers.iter_mut().chain(&mut pod.spec.containers);
    for container in containers {
        let Some(new) = resources_for(&container.name) else { continue };
        // A write would end the sharing of the container's spec with its replicas.
        if new.limits != container.resources.limits || new.requests != container.resources.requests
        {
            // Resource claims are not resizable and stay as they are.
            container.resources.limits = new.limits;
            container.resources.requests = new.requests;
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn pod(cpu: &str) -> Pod {
        let spec = format!(
            r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[
            {{"name":"a","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]}}}}"#
        );
        crate::spec::parse(spec.as_bytes()).unwrap()
    }

    #[test]
    fn keeps_allocation_until_resize_fits() {
        let allocatable = ResourceAmounts { cpu_milli: 4000, memory_bytes: 1 << 30, pods: 9 };
        let infeasible_message =
            "Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000";
        let deferred_message =
            "Node didn't have enough resource: cpu, requested: 3000, used: 2000, capacity: 4000";
        for (desired, other, expected, allocated_cpu) in [
            ("2", "2", None, "2"),
            ("3", "2", Some(("Deferred", deferred_message)), "1"),
            ("3", "1", None, "3"),
            ("5", "0", Some(("Infeasible", infeasible_message)), "1"),
            ("500m", "9", None, "500m"), // Reducing the request always succeeds.
        ] {
            let allocated_pod = allocate(&pod(desired), &pod("1"), &[&pod(other)], allocatable);
            let pending =
                allocated_pod.pending_resize.as_ref().map(|it| (it.reason, it.message.as_str()));
            assert_eq!(pending, expected, "{desired} with another pod that requests {other}");
            assert_eq!(allocated_pod.spec.containers[0].resources.requests["cpu"], allocated_cpu);
        }
    }

    #[test]
    fn restores_allocation_from_status_after_restart() {
        let status = json!({ "containerStatuses": [{
            "name": "a", "allocatedResources": {"cpu": "1"}, "resources": {"limits": {"cpu": "2"}},
        }]});
        let restored = restore_allocation(&pod("3"), &status).spec.containers[0].resources.clone();
        assert_eq!(
            (&restored.requests["cpu"], &restored.limits["cpu"]),
            (&json!("1"), &json!("2"))
        );
        assert_eq!(restore_allocation(&pod("3"), &json!({})), pod("3"));
        let mut with_claim = pod("3");
        let claims = kactor_json::from_value(json!({"claims": [{"name": "gpu"}]}));
        with_claim.spec.containers[0].resources.claims =
            claims.map(|it: ResourceRequirements| it.claims).unwrap();
        let restored =
            restore_allocation(&with_claim, &status).spec.containers[0].resources.claims.clone();
        assert_eq!(restored, with_claim.spec.containers[0].resources.claims);
        assert_eq!(restored.len(), 1);
    }
}
