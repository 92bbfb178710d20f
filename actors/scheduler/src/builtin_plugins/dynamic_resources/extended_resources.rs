//! Extended resources backed by DRA: the ResourceClaim that stands for a pod's requests on one node.
//!
//! Follows extendeddynamicresources.go of Kubernetes' plugin, including the names of the requests. The claim's name is
//! derived from the pod's UID and the requests, so every attempt and every leader finds the same claim.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::devices::{CLAIM_FINALIZER, EXTENDED_RESOURCE_CLAIM};
use kactor_cache::extended_requests::ExtendedRequest;
use kactor_cache::{Meta, ResourceClaim, json};
use kactor_model::well_known::EXTENDED_RESOURCE_FEATURE;
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};
use serde_json::{Value, json};

use crate::plugin::PendingPod;
use crate::state::node_cache::NodeInfoCache;

const CANNOT_SCHEDULE: &str = "cannot schedule extended resource claim";
const NODE_TOO_OLD: &str = "node(s) didn't match Pod's required features";
/// Leaves room for the suffix in a name of at most 253 characters.
const POD_NAME_LEN_MAX: usize = 220;
/// Limits the work for each node. A claim has at most 32 devices, so no usable pod comes close.
const CONTAINER_REQUESTS_MAX: usize = 256;

/// The claim that a pod needs on one node.
pub(super) struct ExtendedClaim {
    /// The stored claim or, if `to_create` is set, what it will be.
    pub claim: Arc<ResourceClaim>,
    pub to_create: Option<Value>,
    /// The pod's `status.extendedResourceClaimStatus`.
    pub pod_status: Value,
}

impl ExtendedClaim {
    /// Returns `None` if no DeviceClass has to provide a resource on this node.
    pub(super) fn on_node(
        pod: &PendingPod,
        nodes: &NodeInfoCache,
        node: usize,
    ) -> Result<Option<Self>, String> {
        let mut by_resource: BTreeMap<(&str, &str), Vec<&ExtendedRequest>> = BTreeMap::new();
        for it in nodes.storage.devices.extended_requests(&pod.key) {
            if let Some(class) = nodes.device_class_providing(&it.resource, node) {
                by_resource.entry((it.resource.as_str(), class.meta.name())).or_default().push(it);
            }
        }
        if by_resource.is_empty() {
            return Ok(None);
        }
        // A node of kactor 0.1 would ignore the claim and start the pod without its devices.
        if !nodes.features[node].iter().any(|it| it == EXTENDED_RESOURCE_FEATURE) {
            return Err(NODE_TOO_OLD.to_owned());
        }
        if by_resource.values().map(Vec::len).sum::<usize>() > CONTAINER_REQUESTS_MAX {
            return Err(CANNOT_SCHEDULE.to_owned());
        }
        let (mut requests, mut mappings) = (Vec::new(), Vec::new());
        for ((_, class), containers) in &by_resource {
            add_requests(class, containers, &mut requests, &mut mappings);
        }
        requests.sort_by(|a, b| json::text(a, "/name").cmp(json::text(b, "/name")));
        let body = claim_body(pod, &requests);
        let name = json::text(&body, "/metadata/name");
        let key = Key::new("resource.k8s.io", "resourceclaims", pod.key.namespace(), name)
            .map_err(|_| CANNOT_SCHEDULE.to_owned())?;
        let pod_status = json!({"resourceClaimName": name, "requestMappings": mappings});
        let uid = Uid::from(pod.uid.as_str());
        let devices = &nodes.storage.devices;
        let stored = devices.claim(&key);
        let is_unusable =
            stored.is_some_and(|it| it.meta.is_terminating() || !it.meta.is_controlled_by(&uid));
        if is_unusable || devices.is_assumed(&key) {
            return Err(CANNOT_SCHEDULE.to_owned());
        }
        if let Some(claim) = stored {
            return Ok(Some(Self { claim: claim.clone(), to_create: None, pod_status }));
        }
        // The pod's UID stands in for the claim's, which the API server has yet to choose.
        let meta = Arc::new(Meta::parse(key, uid, Revision::default(), &body));
        let claim = Arc::new(ResourceClaim::parse(meta, &body));
        Ok(Some(Self { claim, to_create: Some(body), pod_status }))
    }
}

fn request_name(it: &ExtendedRequest) -> String {
    format!("container-{}-request-{}", it.container_index, it.resource_index)
}

/// Adds the device requests for one resource, and maps each container to the requests whose devices it gets.
///
/// An init container borrows the devices of the containers that start after it. The init containers that need more
/// share one additional request.
fn add_requests(
    class: &str,
    containers: &[&ExtendedRequest],
    requests: &mut Vec<Value>,
    mappings: &mut Vec<Value>,
) {
    let request = |it: &ExtendedRequest, count: i64| {
        let exactly =
            json!({"deviceClassName": class, "allocationMode": "ExactCount", "count": count});
        json!({"name": request_name(it), "exactly": exactly})
    };
    let mapping = |it: &ExtendedRequest, owner: &ExtendedRequest| {
        let name = request_name(owner);
        json!({"containerName": it.container, "resourceName": it.resource, "requestName": name})
    };
    let (init, long_lived): (Vec<&ExtendedRequest>, Vec<&ExtendedRequest>) =
        containers.iter().copied().partition(|it| it.runs_to_completion);
    for &it in &long_lived {
        requests.push(request(it, it.count));
        mappings.push(mapping(it, it));
    }
    let mut shortfalls: Vec<(&ExtendedRequest, i64)> = Vec::new();
    for it in init {
        let mut missing = it.count;
        for &later in long_lived.iter().filter(|later| later.container_index > it.container_index) {
            if missing > 0 {
                mappings.push(mapping(it, later));
                missing -= later.count;
            }
        }
        if missing > 0 {
            shortfalls.push((it, missing));
        }
    }
    // Reversed, so that the first of several equally large shortfalls names the request.
    if let Some(&(largest, count)) = shortfalls.iter().rev().max_by_key(|it| it.1) {
        requests.push(request(largest, count));
        mappings.extend(shortfalls.iter().map(|it| mapping(it.0, largest)));
    }
}

fn claim_body(pod: &PendingPod, requests: &[Value]) -> Value {
    let devices = json!({ "requests": requests });
    let hash = json::fingerprint(format!("{}/{devices}", pod.uid).as_bytes());
    let pod_name: String = pod.key.name().chars().take(POD_NAME_LEN_MAX).collect();
    let name = format!("{}-extended-resources-{:08x}", pod_name.trim_end_matches('.'), hash >> 32);
    let owner = json!({
        "apiVersion": "v1", "kind": "Pod", "name": pod.key.name(), "uid": pod.uid, "controller": true,
    });
    let mut body = json!({
        "apiVersion": "resource.k8s.io/v1",
        "kind": "ResourceClaim",
        "metadata": {
            "name": name,
            "namespace": pod.key.namespace(),
            "finalizers": [CLAIM_FINALIZER],
            "ownerReferences": [owner],
        },
        "spec": {"devices": devices},
    });
    body["metadata"]["annotations"][EXTENDED_RESOURCE_CLAIM] = "true".into();
    body
}
