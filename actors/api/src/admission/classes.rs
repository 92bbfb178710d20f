//! Looks up StorageClasses, IngressClasses, PriorityClasses and RuntimeClasses, and finds the default class.

use std::cmp::Reverse;

use kactor_json::Value;
use kactor_model::well_known::STORAGE_CLASS_ANNOTATION;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_store::StoredObject;

use crate::store_reader::StoreReader;

/// Maximum number of classes scanned for a default.
const CLASSES_SCANNED_MAX: usize = 10_000;

pub(super) fn get_cluster_scoped(
    store: &StoreReader,
    group: &str,
    resource: &str,
    name: &str,
) -> Option<Value> {
    let stored = store.get(&Key::new(group, resource, "", name).ok()?)?;
    serde_json::from_slice(&stored.value.body).ok()
}

pub(super) fn list(store: &StoreReader, group: &str, resource: &str) -> Vec<StoredObject> {
    let page = store.range(&Key::resource_prefix(group, resource), None, CLASSES_SCANNED_MAX, None);
    page.map(|it| it.items).unwrap_or_default()
}

/// Returns the name of the newest class that one of the annotations marks as the default.
pub(super) fn find_default(
    store: &StoreReader,
    group: &str,
    resource: &str,
    annotations: &[&str],
) -> Option<String> {
    let parse = |it: StoredObject| kactor_json::parse(&it.value.body).ok();
    let is_default =
        |it: &Value| annotations.iter().any(|key| meta::annotation(it, key) == Some("true"));
    list(store, group, resource)
        .into_iter()
        .filter_map(parse)
        .filter(is_default)
        .map(|it| (Reverse(meta::creation_timestamp(&it)), meta::name(&it).to_owned()))
        .min()
        .map(|(_, name)| name)
}

/// Returns a PVC's StorageClass name. `None` means the default class, and an empty string means no class.
pub(super) fn pvc_storage_class(claim: &Value) -> Option<&str> {
    meta::annotation(claim, STORAGE_CLASS_ANNOTATION)
        .or_else(|| json::get(claim, "spec.storageClassName").as_str())
}
