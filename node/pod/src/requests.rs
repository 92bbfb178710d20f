//! A pod's effective requests and its QoS class.

use kactor_model::pod_resources::{ContainerRole, ResourceQuantities, effective_requests};
use kactor_model::qos::QosResources;
use kactor_model::{QosClass, ResourceList};

use crate::spec::{Container, Pod, ResourceRequirements};

/// Amounts of a node's resources: what pods request, or what is allocatable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceAmounts {
    pub cpu_milli: i64,
    pub memory_bytes: i64,
    pub pods: u32,
}

impl ResourceAmounts {
    pub fn plus(self, other: ResourceAmounts) -> ResourceAmounts {
        ResourceAmounts {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            pods: self.pods + other.pods,
        }
    }
}

/// Returns the pod's effective requests, as the scheduler and quota count them.
pub fn pod_requests(pod: &Pod) -> ResourceAmounts {
    let total = effective_requests(
        containers_with_roles(pod).map(|(role, it)| (role, requests_or_limits(&it.resources))),
        &requests_or_limits(&pod.spec.resources),
        &ResourceList::from_entries(&pod.spec.overhead),
    );
    ResourceAmounts {
        cpu_milli: total.get("cpu").map_or(0, |it| it.milli_value()),
        memory_bytes: total.get("memory").map_or(0, |it| it.value()),
        pods: 1,
    }
}

/// Iterates over the containers whose resources count toward the pod's, which excludes ephemeral ones.
pub(crate) fn containers_with_roles(
    pod: &Pod,
) -> impl Iterator<Item = (ContainerRole, &Container)> {
    let init =
        pod.spec.init_containers.iter().map(|it| {
            (if it.is_sidecar() { ContainerRole::Sidecar } else { ContainerRole::Init }, it)
        });
    init.chain(pod.spec.containers.iter().map(|it| (ContainerRole::Regular, it)))
}

/// A missing request defaults to the limit.
fn requests_or_limits(resources: &ResourceRequirements) -> ResourceList {
    let mut requests = ResourceList::from_entries(&resources.limits);
    requests.override_with(&ResourceList::from_entries(&resources.requests));
    requests
}

/// Returns the pod's QoS class.
pub fn qos_class(pod: &Pod) -> QosClass {
    let pod_level = &pod.spec.resources;
    QosClass::from_resources(
        (!pod_level.is_empty()).then(|| qos_resources(pod_level)),
        containers_with_roles(pod).map(|(_, it)| qos_resources(&it.resources)),
    )
}

fn qos_resources(it: &ResourceRequirements) -> QosResources {
    QosResources::new(
        |name| it.requests.get(name).or(it.limits.get(name)),
        |name| it.limits.get(name),
    )
}
