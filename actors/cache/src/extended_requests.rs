//! The extended resources that each container of a pod requests. The scheduler turns them into a ResourceClaim if a
//! DeviceClass provides them.

use serde_json::Value;

use crate::json;
use crate::quantity::Resources;

/// One container's request for one extended resource.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtendedRequest {
    pub container: String,
    /// The container's position among the init containers followed by the regular ones.
    pub container_index: usize,
    /// Whether this is an init container that ends before the next one starts, that is, not a sidecar.
    pub runs_to_completion: bool,
    pub resource: String,
    /// The resource's position among the sorted names of all the container's requests.
    pub resource_index: usize,
    pub count: i64,
}

/// A pod's extended resources, and the ResourceClaim that provides them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PodExtendedResources {
    /// In container order.
    pub requests: Vec<ExtendedRequest>,
    /// `status.extendedResourceClaimStatus.resourceClaimName`
    pub claim: Option<String>,
}

impl PodExtendedResources {
    /// Returns `None` if the pod has neither requests nor a claim. `total` is its effective requests.
    pub(crate) fn parse(body: &Value, total: &Resources) -> Option<Self> {
        let requests = parse_requests(body, total);
        let claim = json::opt_text(body, "/status/extendedResourceClaimStatus/resourceClaimName");
        (!requests.is_empty() || claim.is_some())
            .then(|| Self { requests, claim: claim.map(str::to_owned) })
    }
}

fn parse_requests(body: &Value, total: &Resources) -> Vec<ExtendedRequest> {
    let mut parsed = Vec::new();
    if !total.iter().any(|it| it.0.contains('/')) {
        return parsed;
    }
    let init = json::list(body, "/spec/initContainers");
    let containers = init.iter().chain(json::list(body, "/spec/containers"));
    for (container_index, container) in containers.enumerate() {
        let requests = Resources::parse(json::find(container, "/resources/requests"));
        let mut requests: Vec<(&str, i64)> = requests.iter().collect();
        requests.sort_unstable();
        for (resource_index, (resource, count)) in requests.into_iter().enumerate() {
            if resource.contains('/') && count > 0 {
                parsed.push(ExtendedRequest {
                    container: json::text(container, "/name").to_owned(),
                    container_index,
                    runs_to_completion: container_index < init.len()
                        && json::text(container, "/restartPolicy") != "Always",
                    resource: resource.to_owned(),
                    resource_index,
                    count,
                });
            }
        }
    }
    parsed
}
