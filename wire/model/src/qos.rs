//! A pod's quality of service (QoS) class, which depends only on CPU and memory. Follows Kubernetes' `ComputePodQOS`.

use kactor_json::Value;

use crate::quantity::{self, Quantity};
use crate::{json, pod_resources};

const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QosClass {
    Guaranteed,
    Burstable,
    BestEffort,
}

/// The CPU and memory requests and limits of one container, or of the pod as a whole. Zero means unspecified.
#[derive(Debug, Clone, Copy)]
pub struct QosResources {
    requests: [Quantity; 2],
    limits: [Quantity; 2],
}

impl QosResources {
    /// `request` and `limit` look up a quantity by resource name.
    pub fn new<'a>(
        request: impl Fn(&str) -> Option<&'a Value>,
        limit: impl Fn(&str) -> Option<&'a Value>,
    ) -> Self {
        let parse = |value: Option<&Value>| {
            value.and_then(|it| quantity::from_json(it).ok()).unwrap_or(Quantity::ZERO)
        };
        Self {
            requests: QOS_RESOURCES.map(|name| parse(request(name))),
            limits: QOS_RESOURCES.map(|name| parse(limit(name))),
        }
    }

    fn from_json(resources: &Value) -> Self {
        let (requests, limits) = (json::get(resources, "requests"), json::get(resources, "limits"));
        Self::new(|name| requests.get(name), |name| limits.get(name))
    }
}

impl QosClass {
    /// The class of a JSON pod to which defaults have been applied.
    pub fn of_pod(pod: &Value) -> Self {
        let pod_level = json::get(pod, "spec.resources");
        let containers = pod_resources::containers(json::get(pod, "spec"));
        // Kubernetes 1.36 makes a pod with empty `spec.resources` BestEffort, whatever its containers request. That is
        // a bug, so this code follows the fix in later versions (PodLevelResourcesFixKubeletQOSClass).
        let is_set = ["requests", "limits"].iter().any(|it| !json::is_empty(&pod_level[it]));
        Self::from_resources(
            is_set.then(|| QosResources::from_json(pod_level)),
            containers
                .map(|(_, container)| QosResources::from_json(json::get(container, "resources"))),
        )
    }

    /// The class given by the pod-level resources if there are any, and otherwise by all containers, including init
    /// containers.
    pub fn from_resources(
        pod_level: Option<QosResources>,
        containers: impl IntoIterator<Item = QosResources>,
    ) -> Self {
        match pod_level {
            Some(pod_level) => Self::classify([pod_level]),
            None => Self::classify(containers),
        }
    }

    fn classify(all_resources: impl IntoIterator<Item = QosResources>) -> Self {
        let add = |a: [Quantity; 2], b: [Quantity; 2]| [a[0].plus(b[0]), a[1].plus(b[1])];
        let zero = [Quantity::ZERO; 2];
        let (mut requests, mut limits, mut all_have_limits) = (zero, zero, true);
        for resources in all_resources {
            requests = add(requests, resources.requests);
            limits = add(limits, resources.limits);
            all_have_limits &= !resources.limits.contains(&Quantity::ZERO);
        }
        if requests == zero && limits == zero {
            Self::BestEffort
        } else if all_have_limits && requests == limits {
            Self::Guaranteed
        } else {
            Self::Burstable
        }
    }

    /// The value of `status.qosClass`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn class_depends_on_all_containers_unless_pod_level_resources_are_set() {
        let cpu_and_memory = json!({"cpu": "1", "memory": "1Gi"});
        let guaranteed =
            json!({"resources": {"requests": cpu_and_memory, "limits": cpu_and_memory}});
        let gpu_only = json!({"resources": {"requests": {"cpu": "0", "example.com/gpu": "1"}}});
        for (spec, expected) in [
            (json!({"containers": [gpu_only]}), QosClass::BestEffort),
            (json!({"containers": [guaranteed, guaranteed]}), QosClass::Guaranteed),
            (json!({"containers": [guaranteed], "resources": {}}), QosClass::Guaranteed),
            (
                json!({"containers": [guaranteed], "resources": {"limits": {}}}),
                QosClass::Guaranteed,
            ),
            (json!({"containers": [guaranteed], "initContainers": [{}]}), QosClass::Burstable),
            (
                json!({"containers": [{}], "resources": guaranteed["resources"]}),
                QosClass::Guaranteed,
            ),
            (
                json!({"containers": [guaranteed], "resources": {"requests": cpu_and_memory}}),
                QosClass::Burstable,
            ),
        ] {
            assert_eq!(QosClass::of_pod(&json!({"spec": spec})), expected, "{spec}");
        }
    }
}
