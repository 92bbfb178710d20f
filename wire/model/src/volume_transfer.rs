//! The state of a move or clone of a local volume, which is kept in an annotation of the PV that receives the data.
//!
//! ```text
//! Copying ──► Switched ──► Published ──► no annotation
//!    │           └──► Reverting ──┐
//!    └────────────────────────────┴──► Canceled ──► no annotation
//! ```
//!
//! Every transition is one conditional write of the PV, so a new leader continues where the last one stopped. The
//! source's data is not touched before `Published`, and no pod can use the copy before then.

use kactor_json::{Value, json};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use serde::{Deserialize, Serialize};

use crate::well_known::{
    COPY_ANNOTATION, HOSTNAME_LABEL, PROVISIONED_BY_ANNOTATION, RESTORE_ANNOTATION,
    TRANSFER_ANNOTATION,
};
use crate::{json, meta};

/// Keeps the PV, and its data, until the hosts have cleaned up after a transfer.
pub const TRANSFER_FINALIZER: &str = "kactor.dev/transfer";
/// On a PV: why its last move failed.
pub const MOVE_ERROR_ANNOTATION: &str = "kactor.dev/move-error";
/// Values of `HOLD_ANNOTATION`.
pub const HOLD_FOR_MOVE: &str = "being moved to another host";
pub const HOLD_FOR_CLONE: &str = "being cloned";
const VERSION: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferPhase {
    Copying,
    /// The target has a verified and synced copy, and the PV names the target.
    Switched,
    /// The user has canceled after the switch, so the PV must name the source again.
    Reverting,
    /// Pods may use the copy. What remains is to clean up.
    Published,
    /// The copy must be discarded.
    Canceled,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeTransfer {
    version: u32,
    pub phase: TransferPhase,
    /// The host that receives the data.
    pub target: String,
    /// For a clone: the PVC to copy, in the namespace of this PV's claim.
    pub source_claim: Option<String>,
    /// Whether a move may delete pods that have no controller or are protected by a PodDisruptionBudget.
    pub force: bool,
    /// Grows with every attempt to copy. 0 until a leader has seen the transfer.
    pub attempt: u64,
    pub source: Option<TransferSource>,
    /// The volume model's `TransferIdentities`. A leader of 0.2 drops them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identities: Option<Value>,
}

/// The directory that the current attempt copies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransferSource {
    pub host: String,
    pub path: String,
    pub node_affinity: Value,
    /// Tells this directory from one that takes its place later.
    pub inode: u64,
    pub bytes: u64,
}

impl VolumeTransfer {
    pub fn new_move(target: &str, force: bool) -> Self {
        Self {
            version: VERSION,
            phase: TransferPhase::Copying,
            target: target.to_owned(),
            source_claim: None,
            force,
            attempt: 0,
            source: None,
            identities: None,
        }
    }

    pub fn new_clone(target: &str, source_claim: &str) -> Self {
        Self { source_claim: Some(source_claim.to_owned()), ..Self::new_move(target, false) }
    }

    /// Returns `None` if the PV has no transfer that this version understands.
    pub fn of(volume: &Value) -> Option<Self> {
        let text = meta::annotation(volume, TRANSFER_ANNOTATION)?;
        serde_json::from_str::<Self>(text).ok().filter(|it| it.version == VERSION)
    }

    pub fn to_annotation(&self) -> String {
        serde_json::to_string(self).expect("a transfer serializes as JSON")
    }

    pub fn in_phase(&self, phase: TransferPhase) -> Self {
        Self { phase, ..self.clone() }
    }

    pub fn is_move(&self) -> bool {
        self.source_claim.is_none()
    }
}

/// Whether this update gives a local volume another host or copy, in a move or after a restore. Only then may a PV's
/// path and node affinity change. Whoever can patch PVs can write the annotations, so the path must be named after the
/// PV, and cannot be just any directory of a host.
pub fn is_relocation(new: &Value, old: &Value) -> bool {
    let is_ordered = |it: &Value| meta::annotation(it, RESTORE_ANNOTATION).is_some();
    let name = meta::name(old);
    let suffix = volume_path(new).trim_end_matches('/').rsplit('/').next();
    let suffix = suffix.and_then(|it| it.strip_prefix(name));
    meta::annotation(old, PROVISIONED_BY_ANNOTATION) == Some(LOCAL_PV_PROVISIONER)
        && name.starts_with("pvc-")
        && suffix.is_some_and(|it| it.is_empty() || it.starts_with('_'))
        && (meta::label(new, LOCAL_PV_NODE_LABEL) != meta::label(old, LOCAL_PV_NODE_LABEL)
            || meta::annotation(new, COPY_ANNOTATION).is_some())
        && (is_switch(new, old) || (is_ordered(old) && !is_ordered(new)))
}

/// Whether this update of a PV is the step of a move that changes its path and node affinity.
fn is_switch(new: &Value, old: &Value) -> bool {
    let phase = |it: &Value| VolumeTransfer::of(it).filter(|it| it.is_move()).map(|it| it.phase);
    matches!(
        (phase(old), phase(new)),
        (Some(TransferPhase::Copying), Some(TransferPhase::Switched))
            | (Some(TransferPhase::Reverting), Some(TransferPhase::Canceled))
    )
}

/// The path of a local PV. One that was imported from k3s may be a `hostPath`.
pub fn volume_path(volume: &Value) -> &str {
    json::opt_text(volume, "spec.local.path").unwrap_or(json::text(volume, "spec.hostPath.path"))
}

/// Returns the `spec` fields that put `volume` at `path`. The kind of source is kept, because only `local` applies a
/// pod's fsGroup.
pub fn spec_at(volume: &Value, path: &str) -> Value {
    match json::get(volume, "spec.hostPath").is_object() {
        true => json!({ "hostPath": { "path": path } }),
        false => json!({ "local": { "path": path } }),
    }
}

/// The `nodeAffinity` of a local PV on this Node.
pub fn node_affinity(node: &Value) -> Value {
    let hostname = meta::label(node, HOSTNAME_LABEL).unwrap_or(meta::name(node));
    let host = json!({ "key": HOSTNAME_LABEL, "operator": "In", "values": [hostname] });
    json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [host] }] } })
}

/// The hostname in a local PV's `nodeAffinity`, if that names exactly one.
pub fn affinity_hostname(volume: &Value) -> Option<&str> {
    let [term] = json::list(volume, "spec.nodeAffinity.required.nodeSelectorTerms") else {
        return None;
    };
    let mut requirements = json::list(term, "matchExpressions").iter();
    let host = requirements.find(|it| it["key"] == HOSTNAME_LABEL && it["operator"] == "In")?;
    let [hostname] = json::list(host, "values") else { return None };
    hostname.as_str()
}

/// Whether the pod refers to the PVC `claim` of its namespace.
pub fn uses_claim(pod: &Value, claim: &str) -> bool {
    json::list(pod, "spec.volumes")
        .iter()
        .any(|it| json::text(it, "persistentVolumeClaim.claimName") == claim)
}

#[cfg(test)]
mod tests {
    use super::TransferPhase::{Canceled, Copying, Published, Reverting, Switched};
    use super::*;

    fn volume(annotation: &str) -> Value {
        json!({ "metadata": { "annotations": { TRANSFER_ANNOTATION: annotation } } })
    }

    #[test]
    fn reads_the_first_version_and_no_other() {
        let golden = include_str!("volume_transfer/transfer.1.json").trim();
        assert_eq!(VolumeTransfer::of(&volume(golden)).unwrap().to_annotation(), golden);
        let later = golden.replace("\"version\":1", "\"version\":2");
        assert_eq!(VolumeTransfer::of(&volume(&later)), None);
    }

    #[test]
    fn only_two_steps_of_a_move_are_a_switch() {
        let (moved, cloned) =
            (VolumeTransfer::new_move("b", false), VolumeTransfer::new_clone("b", "c"));
        for (transfer, old, new, expected) in [
            (&moved, Copying, Switched, true),
            (&moved, Reverting, Canceled, true),
            (&moved, Copying, Copying, false),
            (&moved, Switched, Copying, false),
            (&moved, Published, Switched, false),
            (&cloned, Copying, Switched, false),
        ] {
            let at = |phase| volume(&transfer.in_phase(phase).to_annotation());
            assert_eq!(is_switch(&at(new), &at(old)), expected, "{old:?} to {new:?}");
        }
    }
}
