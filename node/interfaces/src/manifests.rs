//! The source of static pods.

use kactor_json::Value;

/// The static pod manifests of a node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ManifestFiles {
    /// The pods as written in their files.
    pub pods: Vec<Value>,
    /// The `FILE: line N: ` of each pod, for errors about it.
    pub error_prefixes: Vec<String>,
    /// One message for each file that could not be read.
    pub errors: Vec<String>,
}

/// Reads a node's static pod manifests.
pub trait StaticPodSource: Send + Sync {
    fn read(&self) -> ManifestFiles;
}
