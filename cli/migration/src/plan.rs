//! What an import does with each object, and why. `--dry-run` prints it.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::settings::ClusterSettings;

/// What happens to an object, or to a feature of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// It is copied with a change.
    Changed,
    /// It is not copied, because a built-in part does its job.
    Replaced,
    /// It is not copied, and nothing takes its place.
    Dropped,
    /// It works, but the user should know something about it.
    Note,
    /// It will not work until the user acts.
    WillNotWork,
}

/// Everything that has the same outcome for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlanEntry {
    pub outcome: Outcome,
    pub reason: String,
    /// Objects, such as `deployments.apps kube-system/coredns`, or other things, such as a flag.
    pub subjects: Vec<String>,
}

/// The plan of an import. Its JSON form is the output of `kactor import -o json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    pub source: String,
    /// The number of copied objects by resource, such as `deployments.apps`.
    pub copied: BTreeMap<String, u64>,
    pub entries: Vec<PlanEntry>,
    pub settings: ClusterSettings,
}
