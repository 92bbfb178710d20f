//! The cached fields of a PersistentVolumeClaim (PVC).

use std::sync::Arc;

pub use kactor_model::well_known::BOUND_BY_CONTROLLER_ANNOTATION as BOUND_BY_CONTROLLER;
pub use kactor_model::well_known::SELECTED_NODE_ANNOTATION as SELECTED_NODE;
use kactor_model::well_known::STORAGE_CLASS_ANNOTATION;
use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::quantity::Resources;
use crate::selector::Selector;
use crate::stateful_sets::ClaimTemplate;
use crate::table::Projected;

/// PVC annotation: binding is complete. If the volume disappears afterward, the PVC becomes `Lost`.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const STATUS_ATTRIBUTES_CLASS_PATHS: [&str; 2] = [
    "/status/currentVolumeAttributesClassName",
    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistentVolumeClaim {
    pub meta: Arc<Meta>,
    /// `None` means the default class; empty means no class.
    pub storage_class: Option<String>,
    /// `spec.volumeName`: the PersistentVolume that the PVC is or should be bound to.
    pub volume: Option<String>,
    pub access_modes: Vec<String>,
    /// The requested size, as written and in bytes.
    pub requested: String,
    pub requested_bytes: i64,
    /// `spec.selector`; `None` accepts a PV with any labels.
    pub selector: Option<Selector>,
    /// Whether `volumeMode` is `Block`.
    pub is_block: bool,
    pub attributes_class: Option<String>,
    /// Whether `dataSource` or `dataSourceRef` is set.
    pub has_source: bool,
    pub phase: String,
    #[doc(hidden)] // Read it with `bound_access_modes`.
    pub held_modes: Vec<String>,
    #[doc(hidden)] // Read it with `status_attributes_classes`.
    pub held_attributes_classes: Vec<String>,
}

impl PersistentVolumeClaim {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let class = meta
            .annotation(STORAGE_CLASS_ANNOTATION)
            .or_else(|| json::find(body, "/spec/storageClassName").and_then(Value::as_str));
        let requests = json::find(body, "/spec/resources/requests");
        let selector = json::find(body, "/spec/selector").filter(|it| it.is_object());
        Self {
            storage_class: class.map(str::to_owned),
            volume: json::opt_text(body, "/spec/volumeName").map(str::to_owned),
            access_modes: json::texts(body, "/spec/accessModes"),
            requested: requests.map_or("", |it| json::text(it, "/storage")).to_owned(),
            requested_bytes: Resources::parse(requests).get("storage"),
            selector: selector.map(|it| Selector::parse(Some(it))),
            is_block: json::text(body, "/spec/volumeMode") == "Block",
            attributes_class: json::opt_text(body, "/spec/volumeAttributesClassName")
                .map(str::to_owned),
            has_source: ["/spec/dataSource", "/spec/dataSourceRef"]
                .iter()
                .any(|it| json::find(body, it).is_some_and(Value::is_object)),
            phase: json::text(body, "/status/phase").to_owned(),
            held_modes: json::texts(body, "/status/accessModes"),
            held_attributes_classes: STATUS_ATTRIBUTES_CLASS_PATHS
                .iter()
                .filter_map(|it| json::opt_text(body, it).map(str::to_owned))
                .collect(),
            meta,
        }
    }

    /// The StorageClass name; empty if it has none.
    pub fn class(&self) -> &str {
        self.storage_class.as_deref().unwrap_or_default()
    }

    /// Whether the binding is complete on both the PVC and the PV.
    pub fn is_bound(&self) -> bool {
        self.volume.is_some() && self.meta.annotation(BIND_COMPLETED).is_some()
    }

    pub fn selected_node(&self) -> Option<&str> {
        self.meta.annotation(SELECTED_NODE).filter(|it| !it.is_empty())
    }

    /// `status.accessModes`: the access modes of the bound volume.
    pub fn bound_access_modes(&self) -> &[String] {
        &self.held_modes
    }

    /// The current and target VolumeAttributesClass names in the status.
    pub fn status_attributes_classes(&self) -> &[String] {
        &self.held_attributes_classes
    }
}

impl Projected for PersistentVolumeClaim {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// A PVC referenced by a pod's volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodClaim {
    pub name: String,
    /// Whether it is a generic ephemeral volume, created for this pod from a template.
    pub is_ephemeral: bool,
}

/// Returns the PVCs that a pod's volumes reference.
pub(crate) fn parse_pod_claims(body: &Value) -> Vec<PodClaim> {
    let pod = json::text(body, "/metadata/name");
    let claim = |volume: &Value| {
        if let Some(name) = json::opt_text(volume, "/persistentVolumeClaim/claimName") {
            return Some(PodClaim { name: name.to_owned(), is_ephemeral: false });
        }
        volume.get("ephemeral").filter(|it| it.is_object())?;
        let name = format!("{pod}-{}", json::text(volume, "/name"));
        Some(PodClaim { name, is_ephemeral: true })
    };
    json::list(body, "/spec/volumes").iter().filter_map(claim).collect()
}

/// Returns the templates of a pod's generic ephemeral volumes, with the names of the resulting PVCs.
pub(crate) fn parse_ephemeral_templates(body: &Value) -> Vec<ClaimTemplate> {
    let pod = json::text(body, "/metadata/name");
    let template = |volume: &Value| {
        let template = json::find(volume, "/ephemeral/volumeClaimTemplate")?;
        let name = format!("{pod}-{}", json::text(volume, "/name"));
        Some(ClaimTemplate { name, body: template.clone() })
    };
    json::list(body, "/spec/volumes").iter().filter_map(template).collect()
}
