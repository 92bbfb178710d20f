//! PersistentVolume: a piece of storage, who has it, and which one a claim should get.
//!
//! Follows kubernetes component-helpers `FindMatchingVolume`: the binder asks it for claims that wait for nothing, the
//! scheduler for those that wait for their first Pod.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Labels, Meta};
use crate::persistent_volume_claims::PersistentVolumeClaim;
use crate::quantity::Resources;
use crate::scheduling::NodeTerm;
use crate::table::Projected;

/// On a volume: the provisioner that made it, and that takes it away.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// Stands for the driver of `iscsi` volumes, which nodes attach by themselves (`kactor-volumes`, `iscsi`).
pub const ISCSI_ATTACHER: &str = "iscsi.kactor.dev";

/// `spec.claimRef`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    pub namespace: String,
    pub name: String,
    /// Empty while somebody only keeps the volume for a claim of this name.
    pub uid: String,
}

/// `spec.csi`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrivenBy {
    pub driver: String,
    /// What the driver calls the volume.
    pub handle: String,
}

/// What becomes of a volume whose claim is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaim {
    Retain,
    Delete,
    Recycle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistentVolume {
    pub meta: Arc<Meta>,
    /// Empty for none.
    pub storage_class: String,
    pub access_modes: Vec<String>,
    /// How much it holds, as it is written and in bytes.
    pub capacity: String,
    pub capacity_bytes: i64,
    /// A device instead of files.
    pub is_block: bool,
    pub attributes_class: Option<String>,
    pub holder: Option<Holder>,
    pub reclaim: Reclaim,
    pub phase: String,
    /// The storage driver that has it, if one has.
    pub driven: Option<DrivenBy>,
    /// From where it is reached, any one must match; `None`: from everywhere.
    nodes: Option<Vec<NodeTerm>>,
}

impl PersistentVolume {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let capacity = json::find(body, "/spec/capacity");
        let holder = json::find(body, "/spec/claimRef").filter(|it| it.is_object());
        let required = json::find(body, "/spec/nodeAffinity/required");
        let iscsi = json::find(body, "/spec/iscsi").filter(|it| it.is_object());
        let iscsi = iscsi.map(|_| DrivenBy {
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
            holder: holder.map(|it| Holder {
                namespace: json::text(it, "/namespace").to_owned(),
                name: json::text(it, "/name").to_owned(),
                uid: json::text(it, "/uid").to_owned(),
            }),
            reclaim: match json::text(body, "/spec/persistentVolumeReclaimPolicy") {
                "Delete" => Reclaim::Delete,
                "Recycle" => Reclaim::Recycle,
                _ => Reclaim::Retain,
            },
            phase: json::text(body, "/status/phase").to_owned(),
            driven: json::opt_text(body, "/spec/csi/driver")
                .map(|driver| DrivenBy {
                    driver: driver.to_owned(),
                    handle: json::text(body, "/spec/csi/volumeHandle").to_owned(),
                })
                .or(iscsi),
            nodes: required.map(|it| {
                let terms = json::list(it, "/nodeSelectorTerms");
                terms.iter().map(|it| NodeTerm::parse(it, 0)).collect()
            }),
        }
    }

    pub fn name(&self) -> &str {
        self.meta.name()
    }

    pub fn provisioner(&self) -> Option<&str> {
        self.meta.annotation(PROVISIONED_BY)
    }

    pub fn is_reached_from(&self, node: &str, labels: &Labels) -> bool {
        self.nodes.as_ref().is_none_or(|all| all.iter().any(|it| it.matches(node, labels)))
    }

    /// Whether this claim has it, or it is kept for a claim of this name.
    pub fn is_held_by(&self, claim: &Meta) -> bool {
        self.holder.as_ref().is_some_and(|it| {
            it.namespace == claim.namespace()
                && it.name == claim.name()
                && (it.uid.is_empty() || it.uid == claim.uid.as_str())
        })
    }

    /// Why a claim that asks for this very volume cannot have it (kubernetes pv_controller, checkVolumeSatisfyClaim).
    pub fn mismatch(&self, claim: &PersistentVolumeClaim) -> Option<&'static str> {
        let rows = [
            (self.capacity_bytes >= claim.requested_bytes, "requested PV is too small"),
            (self.storage_class == claim.class(), "storageClassName does not match"),
            (
                self.attributes_class == claim.attributes_class,
                "volumeAttributesClassName does not match",
            ),
            (self.is_block == claim.is_block, "incompatible volumeMode"),
            (self.offers(&claim.access_modes), "incompatible accessMode"),
        ];
        rows.into_iter().find(|(fits, _)| !fits).map(|it| it.1)
    }

    fn offers(&self, modes: &[String]) -> bool {
        modes.iter().all(|it| self.access_modes.contains(it))
    }
}

impl Projected for PersistentVolume {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// From where a claim's volume must be reached.
#[derive(Debug, Clone, Copy)]
pub enum Place<'a> {
    Anywhere,
    /// Not known before its first Pod has a node: only a volume that is kept for the claim will do.
    Undecided,
    /// A node's name and labels.
    Node(&'a str, &'a Labels),
}

/// The volume that is kept for the claim, else the one that fits it most closely: the fewest access modes, then the least
/// room.
pub fn find_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>>,
    place: Place<'_>,
) -> Option<&'a Arc<PersistentVolume>> {
    let mut best: Option<&'a Arc<PersistentVolume>> = None;
    for volume in volumes {
        let is_near = match place {
            Place::Node(name, labels) => volume.is_reached_from(name, labels),
            Place::Anywhere | Place::Undecided => true,
        };
        let is_usable = !volume.meta.is_terminating()
            && volume.capacity_bytes >= claim.requested_bytes
            && volume.is_block == claim.is_block
            && volume.attributes_class == claim.attributes_class;
        if !is_near || !is_usable {
            continue;
        }
        if volume.is_held_by(&claim.meta) {
            return Some(volume);
        }
        let is_free = volume.holder.is_none()
            && volume.phase == "Available"
            && !matches!(place, Place::Undecided)
            && volume.mismatch(claim).is_none()
            && claim.selector.as_ref().is_none_or(|it| it.matches(&volume.meta.labels));
        if is_free && best.is_none_or(|it| room(volume) < room(it)) {
            best = Some(volume);
        }
    }
    best
}

fn room(volume: &PersistentVolume) -> (usize, i64, &str) {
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
pv/fast     size=1Gi mode=ReadWriteOnce phase=Available class=fast on=n1
pv/new      size=1Gi mode=ReadWriteOnce phase=Pending
pv/going    size=1Gi mode=ReadWriteOnce phase=Available deleting=5
pv/taken    size=1Gi mode=ReadWriteOnce phase=Available claim=default/other
pv/device   size=1Gi mode=ReadWriteOnce phase=Available .spec.volumeMode=Block
";

    fn chosen(claim: &str, more: &str, place: Place<'_>) -> String {
        let world = fixture::parse(&format!("{VOLUMES}{more}\npvc/c {claim}"));
        let claim = world.view().persistent_volume_claims().get(&key_of("pvc/c")).unwrap();
        let found = find_match(claim, world.view().persistent_volumes().iter(), place);
        found.map_or("none", |it| it.name()).to_owned()
    }

    #[test]
    fn a_claim_gets_the_volume_that_fits_most_closely() {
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
            assert_eq!(chosen(claim, "", Place::Anywhere), expected, "{claim}");
        }
    }

    #[test]
    fn a_volume_that_is_kept_for_the_claim_comes_first() {
        let kept = "pv/kept size=5Gi claim=default/c";
        let claim = "size=1Gi mode=ReadWriteOnce";
        for place in [Place::Anywhere, Place::Undecided] {
            assert_eq!(chosen(claim, kept, place), "kept");
        }
        assert_eq!(chosen(claim, "", Place::Undecided), "none");
        assert_eq!(chosen("size=6Gi", kept, Place::Undecided), "none", "it is too small");
    }

    #[test]
    fn a_node_reaches_only_what_its_labels_allow() {
        let claim = "size=1Gi mode=ReadWriteOnce class=fast";
        for (node, expected) in [("n1", "fast"), ("n2", "none")] {
            let labels = Labels::from([("kubernetes.io/hostname".to_owned(), node.to_owned())]);
            assert_eq!(chosen(claim, "", Place::Node(node, &labels)), expected, "{node}");
        }
    }
}
