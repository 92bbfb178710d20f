//! The names and labels of kactor's Docker containers. The labels identify a container and store all its state.
//!
//! Released labels never change their name or meaning, because later versions read them.

use std::collections::BTreeMap;

use kactor_drivers::{ContainerId, ContainerSpec, DriverError, SandboxId, SandboxSpec};
use serde::Serialize;

/// Identifies the kactor node, because several nodes can share one container runtime.
pub const NODE_ID: &str = "io.kactor.instance";
pub const POD_UID: &str = "io.kactor.pod.uid";
pub const KIND: &str = "io.kactor.kind";
/// The spec as JSON.
pub const SPEC: &str = "io.kactor.spec";
/// The `imageID` shown in the API.
pub const IMAGE: &str = "io.kactor.image";
/// Warnings about settings that were not applied, as a JSON list.
pub const WARNINGS: &str = "io.kactor.warnings";
const NAME: &str = "io.kactor.container.name";
const ATTEMPT: &str = "io.kactor.container.attempt";

pub const KIND_SANDBOX: &str = "sandbox";
pub const KIND_CONTAINER: &str = "container";
pub const KIND_PAUSE_IMAGE: &str = "pause-image";

/// Returns the name of a pod's pause container. It is deterministic, so dockerd rejects a duplicate.
pub fn sandbox_name(node_id: &str, id: &SandboxId) -> String {
    format!("kactor-{node_id}-{id}")
}

pub fn container_name(node_id: &str, id: &ContainerId) -> String {
    format!("kactor-{node_id}-{}.{}.{}", id.sandbox, id.name, id.attempt)
}

pub fn for_sandbox(
    node_id: &str,
    spec: &SandboxSpec,
) -> Result<BTreeMap<String, String>, DriverError> {
    let mut labels = common_labels(node_id, &spec.id, KIND_SANDBOX);
    labels.insert(SPEC.to_owned(), json(spec)?);
    // The standard labels that log collectors use.
    labels.insert("io.kubernetes.pod.namespace".to_owned(), spec.namespace.clone());
    labels.insert("io.kubernetes.pod.name".to_owned(), spec.name.clone());
    labels.insert("io.kubernetes.pod.uid".to_owned(), spec.id.0.clone());
    Ok(labels)
}

pub fn for_container(
    node_id: &str,
    pod: &SandboxSpec,
    spec: &ContainerSpec,
    warnings: &[String],
) -> Result<BTreeMap<String, String>, DriverError> {
    let mut labels = for_sandbox(node_id, pod)?;
    labels.insert(KIND.to_owned(), KIND_CONTAINER.to_owned());
    labels.insert(NAME.to_owned(), spec.id.name.clone());
    labels.insert(ATTEMPT.to_owned(), spec.id.attempt.to_string());
    labels.insert(SPEC.to_owned(), json(spec)?);
    labels.insert(WARNINGS.to_owned(), json(&warnings)?);
    labels.insert("io.kubernetes.container.name".to_owned(), spec.id.name.clone());
    Ok(labels)
}

fn common_labels(node_id: &str, id: &SandboxId, kind: &str) -> BTreeMap<String, String> {
    [(NODE_ID, node_id), (POD_UID, id.0.as_str()), (KIND, kind)]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

fn json<T: Serialize>(value: &T) -> Result<String, DriverError> {
    serde_json::to_string(value).map_err(|it| DriverError::Runtime {
        operation: "writing a container's labels".to_owned(),
        reason: it.to_string(),
    })
}

/// The sandbox or container that a Docker container represents, according to its labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerIdentity {
    Sandbox(SandboxId),
    Container(ContainerId),
}

pub fn identify<'a>(label: impl Fn(&str) -> Option<&'a String>) -> Option<ContainerIdentity> {
    let sandbox = SandboxId(label(POD_UID)?.clone());
    match label(KIND)?.as_str() {
        KIND_SANDBOX => Some(ContainerIdentity::Sandbox(sandbox)),
        KIND_CONTAINER => {
            let name = label(NAME)?.clone();
            let attempt = label(ATTEMPT)?.parse().ok()?;
            Some(ContainerIdentity::Container(ContainerId { sandbox, name, attempt }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_identify_container_and_store_spec() {
        let pod = SandboxSpec::new("u-1", "default", "web");
        let id = ContainerId { sandbox: pod.id.clone(), name: "main".to_owned(), attempt: 3 };
        let spec = ContainerSpec::new(id.clone(), "busybox", "/log");
        let labels = for_container("i", &pod, &spec, &["w".to_owned()]).unwrap();
        assert_eq!(identify(|it| labels.get(it)), Some(ContainerIdentity::Container(id.clone())));
        assert_eq!(serde_json::from_str::<ContainerSpec>(&labels[SPEC]).unwrap(), spec);
        let labels = for_sandbox("i", &pod).unwrap();
        assert_eq!(identify(|it| labels.get(it)), Some(ContainerIdentity::Sandbox(pod.id.clone())));
        assert_eq!(serde_json::from_str::<SandboxSpec>(&labels[SPEC]).unwrap(), pod);
        assert_eq!(container_name("i", &id), "kactor-i-u-1.main.3");
    }

    #[test]
    fn foreign_container_has_no_identity() {
        let no_labels = BTreeMap::<String, String>::new();
        assert_eq!(identify(|it| no_labels.get(it)), None);
    }
}
