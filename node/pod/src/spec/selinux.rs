//! The SELinux settings of a pod or container.

use serde::Deserialize;

/// The parts of an SELinux label: `type` decides what a process may access, and `level` isolates pods from each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SeLinuxOptions {
    pub user: String,
    pub role: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub level: String,
}

/// How the pod's label is applied to its volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum SeLinuxChangePolicy {
    #[default]
    MountOption,
    Recursive,
}
