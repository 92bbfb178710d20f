//! Validates and classifies resource names, such as `cpu`, `requests.storage` and `example.com/gpu`.

use crate::field_error::{FieldError, FieldPath};
use crate::names;

const CONTAINER_RESOURCES: &[&str] = &["cpu", "memory", "ephemeral-storage"];
const QUOTA_RESOURCES: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
/// The quota resources that count objects.
const OBJECT_COUNT_RESOURCES: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

/// Validates any resource name: a standard one or a domain-qualified one.
pub fn validate(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let errors = FieldError::each_invalid(path, name, names::qualified_name(name));
    if errors.is_empty() && !name.contains('/') && !is_quota_resource(name) && name != "storage" {
        let detail = "must be a standard resource type or fully qualified";
        return vec![FieldError::invalid(path.clone(), name, detail)];
    }
    errors
}

/// Validates the name of a resource that containers and pods can request.
pub fn validate_for_container(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate(name, path);
    let is_known = CONTAINER_RESOURCES.contains(&name) || name.starts_with("hugepages-");
    if !name.contains('/') && !is_known {
        let detail = "must be a standard resource for containers";
        errors.push(FieldError::invalid(path.clone(), name, detail));
    } else if !is_native(name) && !is_extended(name) {
        let detail = "doesn't follow extended resource name standard";
        errors.push(FieldError::invalid(path.clone(), name, detail));
    }
    errors
}

/// Validates the name of a resource that a ResourceQuota can limit.
pub fn validate_for_quota(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate(name, path);
    if !name.contains('/') && !is_quota_resource(name) {
        let detail = "must be a standard resource for quota";
        errors.push(FieldError::invalid(path.clone(), name, detail));
    }
    errors
}

pub fn is_quota_resource(name: &str) -> bool {
    let resource = name.strip_prefix("requests.").unwrap_or(name);
    QUOTA_RESOURCES.contains(&name) || resource.starts_with("hugepages-")
}

/// Whether the quantity must be an integer: object counts and extended resources.
pub fn is_integer_resource(name: &str) -> bool {
    OBJECT_COUNT_RESOURCES.contains(&name) || is_extended(name)
}

/// Whether the limit may be higher than the request.
pub fn may_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with("hugepages-")
}

/// Whether Kubernetes itself defines the resource.
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether this is an extended resource: a domain-qualified name that is still valid with the quota prefix `requests.`.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified_name(&format!("requests.{name}")).is_empty()
}
