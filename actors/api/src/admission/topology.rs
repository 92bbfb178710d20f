//! Copies the node's zone and region labels to its pods, for the downward API and for selectors.
//!
//! The labels are added at binding, or at creation if `spec.nodeName` is set. Existing labels are kept. Reference:
//! Kubernetes plugin/pkg/admission/podtopologylabels.

use kactor_json::Value;
use kactor_model::well_known::{REGION_LABEL, ZONE_LABEL};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::body_layout::BodyLayout;
use crate::store_reader::StoreReader;

const LABELS: [&str; 2] = [ZONE_LABEL, REGION_LABEL];

pub(super) struct PodTopology;

impl AdmissionPlugin for PodTopology {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.is_kind("", "Pod") && admission.old.is_none() {
            let node = json::text(new, "spec.nodeName").to_owned();
            copy_topology_labels(&admission.deps.store, &node, new);
        }
        Ok(())
    }
}

/// Adds the node's topology labels to a pod or a binding that lacks them. Does nothing if the node does not exist.
pub(crate) fn copy_topology_labels(store: &StoreReader, node: &str, object: &mut Value) {
    let key = Key::new("", "nodes", "", node).ok().filter(|_| !node.is_empty());
    let Some(stored) = key.and_then(|it| store.get(&it)) else {
        return;
    };
    // The node is not parsed, because every binding reads one and its status is large.
    let body = &stored.value.body;
    let Some(layout) = BodyLayout::of(&stored, body) else { return };
    for key in LABELS {
        if let Some(value) = layout.label(body, key).flatten()
            && meta::label(object, key).is_none()
        {
            meta::set_label(object, key, &value);
        }
    }
}
