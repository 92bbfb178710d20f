//! A pod's ResourceClaims, and which container uses which.

use serde::Deserialize;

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
