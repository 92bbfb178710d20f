//! PersistentVolumeClaim: what asks for a volume, and which it got.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::quantity::Resources;
use crate::selector::Selector;
use crate::stateful_sets::ClaimTemplate;
use crate::table::Projected;

/// On a claim: binding is through. Without its volume it is lost from then on.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or a volume: a controller chose the other side, nobody asked for it by name.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node of its first Pod, where its volume must be.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Named the class before there was `storageClassName`, and still counts.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const HELD_ATTRIBUTES_CLASSES: [&str; 2] = [
    "/status/currentVolumeAttributesClassName",
    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistentVolumeClaim {
    pub meta: Arc<Meta>,
    /// `None`: the default class; empty: none.
    pub storage_class: Option<String>,
    /// `spec.volumeName`: the PersistentVolume that it is or should be bound to.
    pub volume: Option<String>,
    pub access_modes: Vec<String>,
    /// How much it asks for, as it is written and in bytes.
    pub requested: String,
    pub requested_bytes: i64,
    /// `None`: whatever its labels are.
    pub selector: Option<Selector>,
    /// It wants a device instead of files.
    pub is_block: bool,
    pub attributes_class: Option<String>,
    /// It wants a copy of another volume or of a snapshot.
    pub has_source: bool,
    pub phase: String,
    /// What its status says of who may mount the volume.
    pub held_modes: Vec<String>,
    /// The classes of attributes that its status says the volume has, or is being given.
    pub held_attributes_classes: Vec<String>,
}

impl PersistentVolumeClaim {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let class = meta
            .annotation(CLASS_ANNOTATION)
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
            held_attributes_classes: HELD_ATTRIBUTES_CLASSES
                .iter()
                .filter_map(|it| json::opt_text(body, it).map(str::to_owned))
                .collect(),
            meta,
        }
    }

    /// The name of its class, empty for none.
    pub fn class(&self) -> &str {
        self.storage_class.as_deref().unwrap_or_default()
    }

    /// It has its volume, and both sides know.
    pub fn is_bound(&self) -> bool {
        self.volume.is_some() && self.meta.annotation(BIND_COMPLETED).is_some()
    }

    pub fn selected_node(&self) -> Option<&str> {
        self.meta.annotation(SELECTED_NODE).filter(|it| !it.is_empty())
    }
}

impl Projected for PersistentVolumeClaim {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// A claim that a Pod's volumes name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodClaim {
    pub name: String,
    /// Made for this Pod alone, by the template in its volume.
    pub is_ephemeral: bool,
}

/// The claims of a Pod's volumes.
pub(crate) fn of_pod(body: &Value) -> Vec<PodClaim> {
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

/// The templates in a Pod's volumes, under the names that their claims get.
pub(crate) fn templates_of_pod(body: &Value) -> Vec<ClaimTemplate> {
    let pod = json::text(body, "/metadata/name");
    let template = |volume: &Value| {
        let template = json::find(volume, "/ephemeral/volumeClaimTemplate")?;
        let name = format!("{pod}-{}", json::text(volume, "/name"));
        Some(ClaimTemplate { name, body: template.clone() })
    };
    json::list(body, "/spec/volumes").iter().filter_map(template).collect()
}
