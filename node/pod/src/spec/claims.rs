//! A pod's ResourceClaims, and which container uses which.

use serde::{Deserialize, Deserializer};

use super::Pod;

/// An entry of `spec.resourceClaims`: an existing claim, or a template for a per-pod one.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PodResourceClaim {
    pub name: String,
    pub resource_claim_name: Option<String>,
    pub resource_claim_template_name: Option<String>,
}

/// An entry of a container's `resources.claims`, which refers to a pod claim by name.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContainerResourceClaim {
    pub name: String,
    /// Empty means all requests of the claim.
    #[serde(default)]
    pub request: String,
}

/// `status.extendedResourceClaimStatus`: the claim that provides extended resources in place of a device plugin. The
/// scheduler sets it before it binds the pod, so it never changes on the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExtendedResourceClaim {
    pub resource_claim_name: String,
    pub request_mappings: Vec<ExtendedResourceRequest>,
}

/// The request of the claim that provides one resource to one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExtendedResourceRequest {
    pub container_name: String,
    pub resource_name: String,
    pub request_name: String,
}

impl Pod {
    /// Whether DRA drivers must prepare claims for the pod.
    pub fn has_resource_claims(&self) -> bool {
        !self.spec.resource_claims.is_empty() || self.extended_resource_claim.is_some()
    }

    /// The requests of the extended resource claim that belong to the container.
    pub fn extended_resource_requests(&self, container: &str) -> Vec<&ExtendedResourceRequest> {
        let requests = self.extended_resource_claim.iter().flat_map(|it| &it.request_mappings);
        requests.filter(|it| it.container_name == container).collect()
    }
}

/// Reads the extended resource claim from a pod's `status`.
pub(super) fn from_status<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Box<ExtendedResourceClaim>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct PodStatus {
        extended_resource_claim_status: Option<Box<ExtendedResourceClaim>>,
    }
    let status = Option::<PodStatus>::deserialize(deserializer)?;
    Ok(status.and_then(|it| it.extended_resource_claim_status))
}
