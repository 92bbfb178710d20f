//! Defaults of pod-level resources (`spec.resources`).
//!
//! They are derived from the containers, so they are applied after admission has added containers and their resources:
//! on a create and on a resize. Follows `DefaultPodLevelResources` in Kubernetes' pkg/api/pod.

use kactor_json::Value;
use kactor_model::pod_resources::{aggregate_containers, containers};
use kactor_model::resource_list::{self, ResourceList};

use crate::json;

const REQUESTS: &str = "resources.requests";
const LIMITS: &str = "resources.limits";

/// Completes the requests and limits of a pod that sets at least one of them.
pub(super) fn apply(spec: &mut Value) {
    if [REQUESTS, LIMITS].iter().all(|it| json::is_empty(json::get(spec, it))) {
        return;
    }
    let container_limits = aggregate_containers(spec, LIMITS);

    let mut huge_pages = container_limits.clone();
    huge_pages.retain(|name, _| is_huge_pages(name) && !has_amount(spec, REQUESTS, name));
    add_missing(spec, LIMITS, huge_pages);

    // Huge pages cannot be overcommitted, so their request defaults only to the pod's limit.
    let mut container_requests = aggregate_containers(spec, REQUESTS);
    container_requests.retain(|name, _| can_overcommit(name));
    add_missing(spec, REQUESTS, container_requests);
    add_missing(spec, REQUESTS, supported_amounts(spec, LIMITS));

    // One container without a limit leaves the pod unlimited.
    let limits = supported_amounts(spec, REQUESTS).into_iter().filter_map(|(name, request)| {
        let total = *container_limits.get(&name)?;
        let is_limited = containers(spec).all(|(_, it)| has_amount(it, LIMITS, &name));
        is_limited.then_some((name, if request > total { request } else { total }))
    });
    let limits: ResourceList = limits.collect();
    add_missing(spec, LIMITS, limits);
}

/// Keeps the stored pod-level resources if an update omits them, as a client does that does not know the field.
pub(super) fn keep_if_omitted(new: &mut Value, old: &Value) {
    if json::get(new, "spec.resources").is_null() {
        json::copy(new, old, "spec.resources");
    }
}

fn can_overcommit(resource: &str) -> bool {
    matches!(resource, "cpu" | "memory")
}

fn is_huge_pages(resource: &str) -> bool {
    resource.starts_with("hugepages-")
}

fn has_amount(parent: &Value, list: &str, resource: &str) -> bool {
    json::get(parent, list).get(resource).is_some()
}

fn supported_amounts(spec: &Value, list: &str) -> ResourceList {
    let mut amounts = resource_list::parse(json::get(spec, list));
    amounts.retain(|name, _| can_overcommit(name) || is_huge_pages(name));
    amounts
}

fn add_missing(spec: &mut Value, list: &str, amounts: ResourceList) {
    for (name, amount) in amounts {
        let list = json::ensure_object(json::entry_mut(spec, list));
        list.get_or_insert(&name, Value::from(amount.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn completes_requests_and_limits_from_containers() {
        let cpu = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
        let request = |it: &str| json!({"requests": {"cpu": it}});
        let limit = |it: &str| json!({"limits": {"cpu": it}});
        let memory = json!({"requests": {"memory": "1Gi"}});
        let both = json!({"requests": {"cpu": "1", "memory": "1Gi"}});
        let huge_pages = json!({"limits": {"hugepages-2Mi": "4Mi"}});
        let with_huge_pages = json!({
            "requests": {"cpu": "1", "hugepages-2Mi": "4Mi"},
            "limits": {"hugepages-2Mi": "4Mi"},
        });
        for (pod_level, first, second, expected) in [
            (json!({}), cpu("1", "2"), cpu("1", "2"), json!({})),
            (limit("2"), json!({}), json!({}), cpu("2", "2")),
            (limit("2"), request("500m"), json!({}), cpu("500m", "2")),
            (request("3"), cpu("1", "2"), cpu("1", "2"), cpu("3", "4")),
            (request("5"), cpu("1", "2"), cpu("1", "2"), cpu("5", "5")),
            (request("3"), cpu("1", "2"), request("1"), request("3")),
            (request("1"), memory, json!({}), both),
            (request("1"), huge_pages, json!({}), with_huge_pages),
        ] {
            let containers = json!([{"resources": first}, {"resources": second}]);
            let mut spec = json!({"resources": pod_level, "containers": containers});
            apply(&mut spec);
            assert_eq!(spec["resources"], expected, "{spec}");
        }
    }
}
