//! Helpers for resource lists (`requests`, `limits`, quotas) and a pod's total requests.

use kactor_json::Value;
use kactor_model::pod_resources::aggregate_containers;
use kactor_objects::json;
use kactor_objects::quantity::Quantity;

pub(super) use kactor_model::resource_list::{ResourceList, add, parse};

/// Paths of the resource lists in a container or a pod spec.
pub(super) const REQUESTS: &str = "resources.requests";
pub(super) const LIMITS: &str = "resources.limits";

pub(super) fn to_value(amounts: &ResourceList) -> Value {
    let entry = |(name, it): (&String, &Quantity)| (name.clone(), Value::from(it.to_string()));
    Value::Object(amounts.iter().map(entry).collect())
}

/// Returns zero for a missing resource.
pub(super) fn get(amounts: &ResourceList, name: &str) -> Quantity {
    amounts.get(name).copied().unwrap_or(Quantity::ZERO)
}

/// Returns a pod's total for `list`, excluding overhead. Pod-level resources override the sum over the containers.
pub(super) fn pod_total(pod: &Value, list: &str) -> ResourceList {
    let spec = json::get(pod, "spec");
    let mut sum = aggregate_containers(spec, list);
    sum.extend(parse(json::get(spec, list)));
    sum
}

/// Whether `spec.resources` sets a pod-level request or limit.
pub(super) fn has_pod_level_resources(pod: &Value) -> bool {
    let spec = json::get(pod, "spec");
    [REQUESTS, LIMITS].into_iter().any(|it| json::entries(spec, it).next().is_some())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn pod_total_accounts_for_init_containers_sidecars_and_pod_level_resources() {
        let container = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let sidecar = |cpu: &str| {
            let mut it = container(cpu);
            it["restartPolicy"] = json!("Always");
            it
        };
        for (containers, init_containers, pod_level, expected) in [
            (vec![container("1"), container("500m")], vec![], None, "1500m"),
            (vec![container("1")], vec![container("3"), container("2")], None, "3"),
            (vec![container("1")], vec![sidecar("1"), container("2")], None, "3"),
            (vec![container("2")], vec![container("2"), sidecar("1")], None, "3"),
            (vec![container("1")], vec![], Some("4"), "4"),
        ] {
            let mut pod =
                json!({"spec": {"containers": containers, "initContainers": init_containers}});
            if let Some(pod_level) = pod_level {
                pod["spec"]["resources"]["requests"]["cpu"] = json!(pod_level);
            }
            assert_eq!(get(&pod_total(&pod, REQUESTS), "cpu").to_string(), expected, "{pod}");
        }
    }
}
