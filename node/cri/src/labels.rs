//! Labels and annotations that kactor sets on sandboxes and containers. Labels identify the owner; annotations, which
//! have no length limit, hold the full spec.
//!
//! A released key must keep its meaning, because later kactor versions read it.

use std::collections::BTreeMap;

use kactor_drivers::{ContainerId, ContainerSpec, DriverError, SandboxId, SandboxSpec};
use serde::Serialize;

/// Identifies the kactor node, because several nodes can share one container runtime.
pub const NODE_ID: &str = "io.kactor.instance";
const POD_UID: &str = "io.kactor.pod.uid";
const NAME: &str = "io.kactor.container.name";
const ATTEMPT: &str = "io.kactor.container.attempt";

/// Annotation with the spec as JSON.
pub const SPEC: &str = "io.kactor.spec";
/// Annotation with the `imageID` that the API reports.
pub const IMAGE: &str = "io.kactor.image";

pub type StringMap = BTreeMap<String, String>;

fn string_map<const N: usize>(pairs: [(&str, &str); N]) -> StringMap {
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Returns the label selector for all sandboxes and containers of this node, or of one of its pods.
pub fn selector(node_id: &str, pod: Option<&SandboxId>) -> StringMap {
    let mut labels = string_map([(NODE_ID, node_id)]);
    labels.extend(pod.map(|it| (POD_UID.to_owned(), it.0.clone())));
    labels
}

/// Selects one container.
pub fn container_selector(node_id: &str, id: &ContainerId) -> StringMap {
    let mut labels = selector(node_id, Some(&id.sandbox));
    labels.insert(NAME.to_owned(), id.name.clone());
    labels.insert(ATTEMPT.to_owned(), id.attempt.to_string());
    labels
}

/// A sandbox's labels, including the kubelet labels that `crictl` and log collectors expect.
pub fn for_sandbox(node_id: &str, spec: &SandboxSpec) -> StringMap {
    let mut labels = selector(node_id, Some(&spec.id));
    labels.extend(string_map([
        ("io.kubernetes.pod.namespace", spec.namespace.as_str()),
        ("io.kubernetes.pod.name", spec.name.as_str()),
        ("io.kubernetes.pod.uid", spec.id.0.as_str()),
    ]));
    labels
}

pub fn for_container(node_id: &str, pod: &SandboxSpec, id: &ContainerId) -> StringMap {
    let mut labels = for_sandbox(node_id, pod);
    labels.extend(container_selector(node_id, id));
    labels.insert("io.kubernetes.container.name".to_owned(), id.name.clone());
    labels
}

/// The pod that a labeled sandbox or container belongs to.
pub fn sandbox_id(labels: &StringMap) -> Option<SandboxId> {
    labels.get(POD_UID).cloned().map(SandboxId)
}

pub fn container_id(labels: &StringMap) -> Option<ContainerId> {
    let (sandbox, name) = (sandbox_id(labels)?, labels.get(NAME)?.clone());
    Some(ContainerId { sandbox, name, attempt: labels.get(ATTEMPT)?.parse().ok()? })
}

pub fn to_annotation<T: Serialize>(value: &T) -> Result<String, DriverError> {
    serde_json::to_string(value).map_err(|it| DriverError::Runtime {
        operation: "writing a container's annotations".to_owned(),
        reason: it.to_string(),
    })
}

/// Parses the spec annotation; `None` if kactor did not create the sandbox.
pub fn sandbox_spec(annotations: &StringMap) -> Option<SandboxSpec> {
    serde_json::from_str(annotations.get(SPEC)?).ok()
}

pub fn container_spec(annotations: &StringMap) -> Option<ContainerSpec> {
    serde_json::from_str(annotations.get(SPEC)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_identify_owner_and_match_selectors() {
        let pod = SandboxSpec::new("u-1", "default", "web");
        let id = ContainerId { sandbox: pod.id.clone(), name: "main".to_owned(), attempt: 3 };
        let labels = for_container("i", &pod, &id);
        assert_eq!(container_id(&labels), Some(id.clone()));
        let matches_selector =
            |required: StringMap| required.iter().all(|(name, it)| labels.get(name) == Some(it));
        assert!(
            matches_selector(selector("i", None)) && matches_selector(selector("i", Some(&pod.id)))
        );
        assert!(matches_selector(container_selector("i", &id)));
        assert!(!matches_selector(selector("another", None)));
        let pod_labels = for_sandbox("i", &pod);
        assert_eq!((sandbox_id(&pod_labels), container_id(&pod_labels)), (Some(pod.id), None));
    }
}
