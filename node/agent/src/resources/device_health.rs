//! Adds the health of each container's devices to a pod's status, as `allocatedResourcesStatus`.

use std::collections::BTreeMap;

use kactor_devices::{DeviceHealth, HealthByDevice, NodeDevices};
use kactor_json::{Value, json};
use kactor_pod::spec::{Container, Pod};

use super::devices::EXTENDED_CLAIM_NAME;

/// Keyed by the name of a resource, or by `claim:NAME` or `claim:NAME/REQUEST`.
type HealthByResource = BTreeMap<String, HealthByDevice>;

/// `published` is the status that the node last wrote. As in the kubelet, init containers report no devices.
pub(crate) fn add_to_status(
    devices: &NodeDevices,
    pod: &Pod,
    status: &mut Value,
    published: &Value,
) {
    for container in pod.spec.containers.iter().filter(|it| may_have_devices(pod, it)) {
        let health = container_health(devices, pod, container);
        set_container_health(status, published, &container.name, &health);
    }
}

/// Whether the pod's status can depend on the health of devices.
pub(crate) fn is_reported_for(pod: &Pod) -> bool {
    pod.spec.containers.iter().any(|it| may_have_devices(pod, it))
}

fn may_have_devices(pod: &Pod, container: &Container) -> bool {
    pod.extended_resource_claim.is_some()
        || !container.resources.claims.is_empty()
        || container.resources.limits.iter().any(|it| it.0.contains('/'))
}

fn container_health(devices: &NodeDevices, pod: &Pod, container: &Container) -> HealthByResource {
    let uid = &pod.metadata.uid;
    let mut health = devices.device_plugins.device_health(uid, &container.name);
    for it in &container.resources.claims {
        let name = match it.request.as_str() {
            "" => format!("claim:{}", it.name),
            request => format!("claim:{}/{request}", it.name),
        };
        health.insert(name, devices.claims.device_health(uid, &it.name, &it.request));
    }
    for it in pod.extended_resource_requests(&container.name) {
        let of_request = devices.claims.device_health(uid, EXTENDED_CLAIM_NAME, &it.request_name);
        health.entry(it.resource_name.clone()).or_default().extend(of_request);
    }
    health.retain(|_, it| !it.is_empty());
    health
}

fn set_container_health(
    status: &mut Value,
    published: &Value,
    name: &str,
    health: &HealthByResource,
) {
    let entries = status.get_mut("containerStatuses").and_then(Value::as_array_mut);
    let Some(entry) = entries.into_iter().flatten().find(|it| it["name"] == name) else { return };
    if !health.is_empty() {
        let by_resource: Vec<Value> = health.iter().map(resource_status).collect();
        entry["allocatedResourcesStatus"] = Value::Array(by_resource);
    } else if entry["state"]["terminated"].is_object() {
        // The devices have been released. Their last health may explain why the container failed.
        let mut entries = published["containerStatuses"].as_array().into_iter().flatten();
        let previous = entries.find(|it| it["name"] == name);
        if let Some(last) = previous.and_then(|it| it.get("allocatedResourcesStatus")) {
            entry["allocatedResourcesStatus"] = last.clone();
        }
    }
}

fn resource_status((name, devices): (&String, &HealthByDevice)) -> Value {
    let to_json = |(id, it): (&String, &DeviceHealth)| {
        let mut entry = json!({"resourceID": id.as_str(), "health": it.status.as_str()});
        if !it.message.is_empty() {
            entry["message"] = Value::from(it.message.as_str());
        }
        entry
    };
    let mut entry = json!({"name": name.as_str()});
    entry["resources"] = Value::Array(devices.iter().map(to_json).collect());
    entry
}

#[cfg(test)]
mod tests {
    use kactor_devices::HealthStatus;

    use super::*;

    #[test]
    fn terminated_container_keeps_its_last_health() {
        let hot = DeviceHealth { status: HealthStatus::Unhealthy, message: "hot".to_owned() };
        let devices = HealthByDevice::from([("a".to_owned(), hot)]);
        let health = HealthByResource::from([("claim:g".to_owned(), devices)]);
        let in_state =
            |state: &str| json!({"containerStatuses": [{"name": "c", "state": {state: {}}}]});
        let reported = |it: &Value| it["containerStatuses"][0]["allocatedResourcesStatus"].clone();
        let mut published = in_state("running");
        set_container_health(&mut published, &Value::Null, "c", &health);
        let expected = json!([{"name": "claim:g",
            "resources": [{"resourceID": "a", "health": "Unhealthy", "message": "hot"}]}]);
        assert_eq!(reported(&published), expected);
        for (state, expected) in [("terminated", expected), ("running", Value::Null)] {
            let mut status = in_state(state);
            set_container_health(&mut status, &published, "c", &HealthByResource::new());
            assert_eq!(reported(&status), expected, "{state}");
        }
    }
}
