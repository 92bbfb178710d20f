//! A pod's effective requests and limits: what quota charges, the scheduler reserves and the node admits.
//!
//! Follows k8s.io/component-helpers/resource. The algorithm is generic over `ResourceQuantities`, so that quota can use
//! exact quantities while the scheduler and the node use integers. `pod_requests` and `pod_limits` read a JSON pod; a
//! caller with its own pod type passes the parts to `effective_requests`.

use kactor_json::{SmolStr, Value};

use crate::json;
use crate::resource_list::ResourceList;

/// Amounts by resource name.
pub trait ResourceQuantities: Clone + Default {
    /// Parses the entries of a resource list, skipping invalid quantities.
    fn from_entries<'a>(entries: impl IntoIterator<Item = (&'a SmolStr, &'a Value)>) -> Self;

    /// Parses a JSON resource list. Any other value is an empty list.
    fn from_json(list: &Value) -> Self {
        Self::from_entries(list.as_object().into_iter().flatten())
    }

    fn add_all(&mut self, other: &Self);

    /// Sets each resource to the larger of its two amounts.
    fn max_with(&mut self, other: &Self);

    /// Replaces the amount of each resource that `other` names.
    fn override_with(&mut self, other: &Self);
}

/// When a container runs, which decides how its resources count toward the pod's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerRole {
    /// Runs to completion, together with only the sidecars listed before it.
    Init,
    /// An init container with `restartPolicy: Always`.
    Sidecar,
    Regular,
}

/// Where a container's resources are read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceSource {
    Spec,
    /// During an in-place resize, a container is charged the largest of its desired, allocated and actual resources.
    /// The desired ones are ignored if the resize is infeasible. Upstream calls this `UseStatusResources`.
    SpecAndStatus,
}

/// The sum over regular containers and sidecars, or the peak during an init container if that is higher. Init
/// containers and sidecars must be in the order of `spec.initContainers`.
pub fn aggregate<A: ResourceQuantities>(
    containers: impl IntoIterator<Item = (ContainerRole, A)>,
) -> A {
    let (mut sum, mut sidecars, mut init_peak) = (A::default(), A::default(), A::default());
    for (role, mut amounts) in containers {
        match role {
            ContainerRole::Regular => sum.add_all(&amounts),
            ContainerRole::Sidecar => {
                sum.add_all(&amounts);
                sidecars.add_all(&amounts);
            }
            ContainerRole::Init => {
                amounts.add_all(&sidecars);
                init_peak.max_with(&amounts);
            }
        }
    }
    sum.max_with(&init_peak);
    sum
}

/// The `aggregate` of the containers' requests, overridden by pod-level requests, plus the RuntimeClass overhead.
pub fn effective_requests<A: ResourceQuantities>(
    containers: impl IntoIterator<Item = (ContainerRole, A)>,
    pod_level: &A,
    overhead: &A,
) -> A {
    let mut total = aggregate(containers);
    total.override_with(pod_level);
    total.add_all(overhead);
    total
}

/// The effective requests of a JSON pod.
pub fn pod_requests<A: ResourceQuantities>(pod: &Value, source: ResourceSource) -> A {
    pod_requests_with_defaults(pod, source, &A::default())
}

/// Like `pod_requests`, but uses the amount in `defaults` for each resource that a container does not request.
pub fn pod_requests_with_defaults<A: ResourceQuantities>(
    pod: &Value,
    source: ResourceSource,
    defaults: &A,
) -> A {
    let requests = containers(json::get(pod, "spec")).map(|(role, container)| {
        let status = resize_status(pod, source, role, container);
        let mut requests = match status {
            Some(_) if is_resize_infeasible(pod) => A::default(),
            _ => A::from_json(json::get(container, "resources.requests")),
        };
        if let Some(status) = status {
            requests.max_with(&A::from_json(json::get(status, "resources.requests")));
            requests.max_with(&A::from_json(json::get(status, "allocatedResources")));
        }
        let mut with_defaults = defaults.clone();
        with_defaults.override_with(&requests);
        (role, with_defaults)
    });
    let pod_level =
        pod_level(pod, source, "resources.requests", &["resources.requests", "allocatedResources"]);
    effective_requests(requests, &pod_level, &A::from_json(json::get(pod, "spec.overhead")))
}

/// The effective limits of a JSON pod. The overhead is added only to resources that have a limit.
pub fn pod_limits(pod: &Value, source: ResourceSource) -> ResourceList {
    let mut total = aggregate(containers(json::get(pod, "spec")).map(|(role, container)| {
        let status = resize_status(pod, source, role, container);
        let mut limits = match status {
            Some(_) if is_resize_infeasible(pod) => ResourceList::new(),
            _ => ResourceList::from_json(json::get(container, "resources.limits")),
        };
        if let Some(status) = status {
            limits.max_with(&ResourceList::from_json(json::get(status, "resources.limits")));
        }
        (role, limits)
    }));
    total.override_with(&pod_level(pod, source, "resources.limits", &["resources.limits"]));
    for (name, overhead) in ResourceList::from_json(json::get(pod, "spec.overhead")) {
        if let Some(limit) = total.get_mut(&name).filter(|it| !it.is_zero()) {
            *limit = limit.plus(overhead);
        }
    }
    total
}

/// The pod-level amounts at `spec_path`. During a resize, the same rules apply to them as to a container's.
fn pod_level<A: ResourceQuantities>(
    pod: &Value,
    source: ResourceSource,
    spec_path: &str,
    status_paths: &[&str],
) -> A {
    let (desired, status) = (json::get(&pod["spec"], spec_path), &pod["status"]);
    if source == ResourceSource::Spec || !desired.is_object() || !status["resources"].is_object() {
        return A::from_json(desired);
    }
    let mut amounts = if is_resize_infeasible(pod) { A::default() } else { A::from_json(desired) };
    for path in status_paths {
        // The status also includes resources that are set only on containers, not at pod level. Skip them.
        let reported = json::get(status, path).as_object().into_iter().flatten();
        amounts.max_with(&A::from_entries(reported.filter(|it| desired.get(it.0).is_some())));
    }
    amounts
}

/// The `aggregate` of `list` (`resources.requests` or `resources.limits`) over the containers of a pod spec, without
/// pod-level resources or overhead.
pub fn aggregate_containers(spec: &Value, list: &str) -> ResourceList {
    aggregate(
        containers(spec).map(|(role, it)| (role, ResourceList::from_json(json::get(it, list)))),
    )
}

/// The regular containers of a pod spec, followed by its init containers and sidecars.
pub fn containers(spec: &Value) -> impl Iterator<Item = (ContainerRole, &Value)> {
    let regular = json::list(spec, "containers").iter().map(|it| (ContainerRole::Regular, it));
    let init = json::list(spec, "initContainers").iter().map(|container| {
        match json::text(container, "restartPolicy") {
            "Always" => (ContainerRole::Sidecar, container),
            _ => (ContainerRole::Init, container),
        }
    });
    regular.chain(init)
}

/// The container's status, if `source` and `role` require it to be considered and it reports resources.
fn resize_status<'a>(
    pod: &'a Value,
    source: ResourceSource,
    role: ContainerRole,
    container: &Value,
) -> Option<&'a Value> {
    let statuses = match (source, role) {
        (ResourceSource::Spec, _) | (_, ContainerRole::Init) => return None,
        (_, ContainerRole::Sidecar) => json::list(pod, "status.initContainerStatuses"),
        (_, ContainerRole::Regular) => json::list(pod, "status.containerStatuses"),
    };
    let name = json::text(container, "name");
    let status = statuses.iter().find(|status| json::text(status, "name") == name)?;
    json::get(status, "resources").is_object().then_some(status)
}

/// Whether the pod's pending resize is infeasible. A condition from an earlier generation is ignored; otherwise a
/// feasible resize that follows an infeasible one would not be charged to the quota.
fn is_resize_infeasible(pod: &Value) -> bool {
    let generation = json::integer(pod, "metadata.generation").unwrap_or(0);
    json::list(pod, "status.conditions").iter().any(|condition| {
        json::text(condition, "type") == "PodResizePending"
            && json::text(condition, "reason") == "Infeasible"
            && json::integer(condition, "observedGeneration").is_none_or(|it| it >= generation)
    })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::ResourceSource::{Spec, SpecAndStatus};
    use super::*;
    use crate::resources::Resources;

    fn container(cpu: &str) -> Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}})
    }

    fn sidecar(cpu: &str) -> Value {
        let mut it = container(cpu);
        it["restartPolicy"] = json!("Always");
        it
    }

    /// The CPU request and limit in millicores. Both representations of the request must agree.
    fn cpu(pod: &Value, source: ResourceSource) -> (i64, i64) {
        let request = pod_requests::<ResourceList>(pod, source)["cpu"].milli_value();
        assert_eq!(pod_requests::<Resources>(pod, source).get("cpu"), request, "{pod}");
        (request, pod_limits(pod, source)["cpu"].milli_value())
    }

    #[test]
    fn total_is_the_larger_of_container_sum_and_init_peak() {
        for (containers, init, expected) in [
            (vec![container("1"), container("500m")], vec![], 1500),
            (vec![container("1")], vec![container("3"), container("2")], 3000),
            (vec![container("1")], vec![sidecar("1"), container("2")], 3000),
            (vec![container("1")], vec![container("3"), sidecar("1")], 3000),
            (vec![container("2")], vec![container("2"), sidecar("1")], 3000),
        ] {
            let pod = json!({"spec": {"containers": containers, "initContainers": init}});
            assert_eq!(cpu(&pod, Spec), (expected, expected), "{pod}");
        }
    }

    #[test]
    fn pod_level_resources_override_containers_and_overhead_is_added() {
        let pod = json!({"spec": {
            "containers": [container("1")],
            "resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "4"}},
            "overhead": {"cpu": "100m", "memory": "1Mi"},
        }});
        assert_eq!(cpu(&pod, Spec), (2100, 4100));
        assert_eq!(pod_requests::<Resources>(&pod, Spec).get("memory"), 1 << 20);
        assert!(!pod_limits(&pod, Spec).contains_key("memory"));
    }

    #[test]
    fn resized_container_or_pod_counts_with_its_largest_amount() {
        for (desired, allocated, actual, reason, expected) in [
            ("1", "1", "3", "", (3000, 3000)),
            ("1", "2", "1", "", (2000, 1000)),
            ("4", "2", "2", "Deferred", (4000, 4000)),
            ("4", "2", "2", "Infeasible", (2000, 2000)),
        ] {
            let mut status = container(actual);
            status["allocatedResources"] = json!({"cpu": allocated});
            let pod = json!({
                "spec": {"containers": [container(desired)]},
                "status": {
                    "containerStatuses": [status],
                    "conditions": [{"type": "PodResizePending", "reason": reason}],
                },
            });
            assert_eq!(cpu(&pod, SpecAndStatus), expected, "{pod}");
            assert_eq!(cpu(&pod, Spec), cpu(&json!({"spec": pod["spec"]}), SpecAndStatus));

            status["conditions"] = pod["status"]["conditions"].clone();
            let pod =
                json!({"spec": {"resources": container(desired)["resources"]}, "status": status});
            assert_eq!(cpu(&pod, SpecAndStatus), expected, "{pod}");
        }
    }

    #[test]
    fn infeasible_condition_of_an_earlier_spec_is_ignored() {
        for (generation, expected) in [(2, 1000), (3, 4000)] {
            let condition = json!({"type": "PodResizePending", "reason": "Infeasible", "observedGeneration": 2});
            let pod = json!({
                "metadata": {"generation": generation},
                "spec": {"containers": [container("4")]},
                "status": {"containerStatuses": [container("1")], "conditions": [condition]},
            });
            assert_eq!(cpu(&pod, SpecAndStatus), (expected, expected), "{pod}");
        }
    }

    #[test]
    fn status_counts_for_sidecars_but_not_for_init_containers() {
        for (init, expected) in [(sidecar("1"), 2000), (container("1"), 1000)] {
            let pod = json!({
                "spec": {"initContainers": [init]},
                "status": {"initContainerStatuses": [container("2")]},
            });
            assert_eq!(cpu(&pod, SpecAndStatus), (expected, expected), "{pod}");
        }
    }

    #[test]
    fn defaults_apply_only_to_missing_requests() {
        let pod = json!({"spec": {"containers": [container("0"), {"name": "empty"}]}});
        let defaults = Resources::from_json(&json!({"cpu": "100m"}));
        assert_eq!(pod_requests_with_defaults(&pod, Spec, &defaults).get("cpu"), 100);
    }
}
