//! PersistentVolume (PV) projection, and matching of PVs to PVCs.
//!
//! Follows `FindMatchingVolume` in Kubernetes' component-helpers. The PV binder uses it for `Immediate` binding, and
//! the scheduler for `WaitForFirstConsumer`.

use std::sync::Arc;

pub use kactor_model::well_known::PROVISIONED_BY_ANNOTATION as PROVISIONED_BY;
use serde_json::Value;

use crate::json;
use crate::meta::{Labels, Meta};
use crate::persistent_volume_claims::PersistentVolumeClaim;
use crate::quantity::Resources;
use crate::scheduling::NodeTerm;
use crate::table::Projected;

/// The CSI driver name that stands in for `iscsi` volumes, which nodes attach themselves (see `iscsi` in
/// `kactor-mounts`).
pub const ISCSI_ATTACHER: &str = "iscsi.kactor.dev";

/// `spec.claimRef`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRef {
    pub namespace: String,
    pub name: String,
    /// Empty if the volume is only pre-bound to a PVC by name.
    pub uid: String,
}

/// `spec.csi`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsiVolumeSource {
    pub driver: String,
    /// `volumeHandle`.
    pub handle: String,
}

/// `spec.persistentVolumeReclaimPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReclaimPolicy {
    Retain,
    Delete,
    Recycle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistentVolume {
    pub meta: Arc<Meta>,
    /// Empty if the volume has no class.
    pub storage_class: String,
    pub access_modes: Vec<String>,
    /// The capacity, as written and in bytes.
    pub capacity: String,
    pub capacity_bytes: i64,
    /// Whether `volumeMode` is `Block`.
    pub is_block: bool,
    pub attributes_class: Option<String>,
    #[doc(hidden)] // Read it with `claim_ref`.
    pub holder: Option<ClaimRef>,
    pub reclaim: ReclaimPolicy,
    pub phase: String,
    #[doc(hidden)] // Read it with `csi_source`.
    pub driven: Option<CsiVolumeSource>,
    /// The required node affinity, of which one term must match; `None` means all nodes.
    node_terms: Option<Vec<NodeTerm>>,
}

impl PersistentVolume {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let capacity = json::find(body, "/spec/capacity");
        let claim_ref = json::find(body, "/spec/claimRef").filter(|it| it.is_object());
        let required = json::find(body, "/spec/nodeAffinity/required");
        let iscsi = json::find(body, "/spec/iscsi").filter(|it| it.is_object());
        let iscsi = iscsi.map(|_| CsiVolumeSource {
            driver: ISCSI_ATTACHER.to_owned(),
            handle: meta.name().to_owned(),
        });
        Self {
            meta,
            storage_class: json::text(body, "/spec/storageClassName").to_owned(),
            access_modes: json::texts(body, "/spec/accessModes"),
            capacity: capacity.map_or("", |it| json::text(it, "/storage")).to_owned(),
            capacity_bytes: Resources::parse(capacity).get("storage"),
            is_block: json::text(body, "/spec/volumeMode") == "Block",
            attributes_class: json::opt_text(body, "/spec/volumeAttributesClassName")
                .map(str::to_owned),
            holder: claim_ref.map(|it| ClaimRef {
                namespace: json::text(it, "/namespace").to_owned(),
                name: json::text(it, "/name").to_owned(),
                uid: json::text(it, "/uid").to_owned(),
            }),
            reclaim: match json::text(body, "/spec/persistentVolumeReclaimPolicy") {
                "Delete" => ReclaimPolicy::Delete,
                "Recycle" => ReclaimPolicy::Recycle,
                _ => ReclaimPolicy::Retain,
            },
            phase: json::text(body, "/status/phase").to_owned(),
            driven: json::opt_text(body, "/spec/csi/driver")
                .map(|driver| CsiVolumeSource {
                    driver: driver.to_owned(),
                    handle: json::text(body, "/spec/csi/volumeHandle").to_owned(),
                })
                .or(iscsi),
            node_terms: required.map(|it| {
                let terms = json::list(it, "/nodeSelectorTerms");
                terms.iter().map(|it| NodeTerm::parse(&it.into(), 0)).collect()
            }),
        }
    }

    pub fn name(&self) -> &str {
        self.meta.name()
    }

    pub fn provisioner(&self) -> Option<&str> {
        self.meta.annotation(PROVISIONED_BY)
    }

    pub fn is_accessible_from(&self, node: &str, labels: &Labels) -> bool {
        self.node_terms.as_ref().is_none_or(|terms| terms.iter().any(|it| it.matches(node, labels)))
    }

    /// Whether the volume is bound or pre-bound to this PVC.
    pub fn is_bound_to(&self, claim: &Meta) -> bool {
        self.claim_ref().is_some_and(|it| {
            it.namespace == claim.namespace()
                && it.name == claim.name()
                && (it.uid.is_empty() || it.uid == claim.uid.as_str())
        })
    }

    /// Returns why this volume cannot satisfy the PVC (Kubernetes: pv_controller, checkVolumeSatisfyClaim).
    pub fn mismatch(&self, claim: &PersistentVolumeClaim) -> Option<&'static str> {
        let checks = [
            (self.capacity_bytes >= claim.requested_bytes, "requested PV is too small"),
            (self.storage_class == claim.class(), "storageClassName does not match"),
            (
                self.attributes_class == claim.attributes_class,
                "volumeAttributesClassName does not match",
            ),
            (self.is_block == claim.is_block, "incompatible volumeMode"),
            (self.supports_modes(&claim.access_modes), "incompatible accessMode"),
        ];
        checks.into_iter().find(|(fits, _)| !fits).map(|it| it.1)
    }

    fn supports_modes(&self, modes: &[String]) -> bool {
        modes.iter().all(|it| self.access_modes.contains(it))
    }

    /// `spec.claimRef`: the PVC to which the volume is bound or pre-bound.
    pub fn claim_ref(&self) -> Option<&ClaimRef> {
        self.holder.as_ref()
    }

    /// The CSI driver and volume handle, for CSI and iSCSI volumes.
    pub fn csi_source(&self) -> Option<&CsiVolumeSource> {
        self.driven.as_ref()
    }
}

impl Projected for PersistentVolume {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// Where a PVC's volume must be accessible from.
#[derive(Debug, Clone, Copy)]
pub enum VolumeTopology<'a> {
    Anywhere,
    /// The PVC's first pod has no node yet, so only a pre-bound volume matches.
    Undecided,
    /// A node's name and labels.
    Node(&'a str, &'a Labels),
}

/// Returns the volume pre-bound to the PVC, or else the closest fit: fewest access modes, then smallest capacity.
pub fn find_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>>,
    topology: VolumeTopology<'_>,
) -> Option<&'a Arc<PersistentVolume>> {
    let mut best: Option<&'a Arc<PersistentVolume>> = None;
    for volume in volumes {
        let is_accessible = match topology {
            VolumeTopology::Node(name, labels) => volume.is_accessible_from(name, labels),
            VolumeTopology::Anywhere | VolumeTopology::Undecided => true,
        };
        let is_usable = !volume.meta.is_terminating()
            && volume.capacity_bytes >= claim.requested_bytes
            && volume.is_block == claim.is_block
            && volume.attributes_class == claim.attributes_class;
        if !is_accessible || !is_usable {
            continue;
        }
        if volume.is_bound_to(&claim.meta) {
            return Some(volume);
        }
        let is_free = volume.claim_ref().is_none()
            && volume.phase == "Available"
            && !matches!(topology, VolumeTopology::Undecided)
            && volume.mismatch(claim).is_none()
            && claim.selector.as_ref().is_none_or(|it| it.matches(&volume.meta.labels));
        if is_free && best.is_none_or(|it| fit_rank(volume) < fit_rank(it)) {
            best = Some(volume);
        }
    }
    best
}

fn fit_rank(volume: &PersistentVolume) -> (usize, i64, &str) {
    (volume.access_modes.len(), volume.capacity_bytes, volume.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, key_of};

    const VOLUMES: &str = "
pv/big      size=9Gi mode=ReadWriteOnce phase=Available
pv/fits     size=2Gi mode=ReadWriteOnce phase=Available label=disk:ssd
pv/shared   size=1Gi mode=ReadWriteOnce mode=ReadOnlyMany phase=Available
pv/fast     size=1Gi mode=ReadWriteOnce phase=Available class=fast node=n1
pv/new      size=1Gi mode=ReadWriteOnce phase=Pending
pv/deleted   size=1Gi mode=ReadWriteOnce phase=Available deleting=5
pv/taken    size=1Gi mode=ReadWriteOnce phase=Available claim=default/other
pv/device   size=1Gi mode=ReadWriteOnce phase=Available .spec.volumeMode=Block
";

    fn matching_volume(claim: &str, extra_volumes: &str, topology: VolumeTopology<'_>) -> String {
        let fixture = fixture::parse(&format!("{VOLUMES}{extra_volumes}\npvc/c {claim}"));
        let claim = fixture.cache().persistent_volume_claims().get(&key_of("pvc/c")).unwrap();
        let volume = find_match(claim, fixture.cache().persistent_volumes().iter(), topology);
        volume.map_or("none", |it| it.name()).to_owned()
    }

    #[test]
    fn picks_closest_fitting_volume() {
        for (claim, expected) in [
            ("size=1Gi mode=ReadWriteOnce", "fits"),
            ("size=3Gi mode=ReadWriteOnce", "big"),
            ("size=10Gi mode=ReadWriteOnce", "none"),
            ("size=1Gi mode=ReadOnlyMany", "shared"),
            ("size=1Gi mode=ReadWriteMany", "none"),
            ("size=1Gi mode=ReadWriteOnce class=fast", "fast"),
            ("size=1Gi mode=ReadWriteOnce .spec.volumeMode=Block", "device"),
            (r#"size=1Gi .spec.selector={"matchLabels":{"disk":"hdd"}}"#, "none"),
            (r#"size=1Gi .spec.selector={"matchLabels":{"disk":"ssd"}}"#, "fits"),
        ] {
            assert_eq!(matching_volume(claim, "", VolumeTopology::Anywhere), expected, "{claim}");
        }
    }

    #[test]
    fn prefers_pre_bound_volume() {
        let pre_bound = "pv/pre-bound size=5Gi claim=default/c";
        let claim = "size=1Gi mode=ReadWriteOnce";
        for topology in [VolumeTopology::Anywhere, VolumeTopology::Undecided] {
            assert_eq!(matching_volume(claim, pre_bound, topology), "pre-bound");
        }
        assert_eq!(matching_volume(claim, "", VolumeTopology::Undecided), "none");
        assert_eq!(
            matching_volume("size=6Gi", pre_bound, VolumeTopology::Undecided),
            "none",
            "the pre-bound volume is too small"
        );
    }

    #[test]
    fn respects_volume_node_affinity() {
        let claim = "size=1Gi mode=ReadWriteOnce class=fast";
        for (node, expected) in [("n1", "fast"), ("n2", "none")] {
            let labels = Labels::from([("kubernetes.io/hostname".to_owned(), node.to_owned())]);
            assert_eq!(
                matching_volume(claim, "", VolumeTopology::Node(node, &labels)),
                expected,
                "{node}"
            );
        }
    }
}
