//! Brings each object into the version and the form in which kactor stores it.
//!
//! kactor applies defaults only when an object is written, so an object of an older Kubernetes gets them here. Objects
//! are not validated again: like Kubernetes, kactor serves what an earlier version accepted.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use kactor_api::INTERNAL_GROUP;
use kactor_json::{Value, json};
use kactor_objects::registry::split_api_version;
use kactor_objects::{Kind, json, meta, registry, writes};
use kactor_protocol::store::{Key, OBJECT_BYTES_MAX};

use crate::inventory::{Inventory, ObjectId, qualified_resource};
use crate::plan::Outcome;
use crate::source::{OnProgress, Progress};

const DEFINITION_GROUP: &str = "apiextensions.k8s.io";
const DEFINITIONS: &str = "customresourcedefinitions";
/// Room for a UID, and for the nonce and the tag of an encrypted object.
const OVERHEAD_BYTES: usize = 128;

pub(super) fn convert_all(
    inventory: &mut Inventory,
    on_progress: &mut OnProgress<'_>,
) -> anyhow::Result<()> {
    let mut custom_versions: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let ids = inventory.all_ids();
    for (index, id) in ids.iter().enumerate() {
        on_progress(Progress { step: "checking", done: index as u64, total: ids.len() as u64 });
        Key::new(&id.group, &id.resource, &id.namespace, &id.name)
            .with_context(|| format!("cannot import {id}"))?;
        let object = inventory.get(id).with_context(|| format!("failed to parse {id}"))?;
        let resource = qualified_resource(&id.group, &id.resource);
        let definition = ObjectId::new(DEFINITION_GROUP, DEFINITIONS, "", &resource);
        if let Some(kind) = storage_kind(id) {
            convert_built_in(inventory, id, kind, object)?;
        } else if id.group != INTERNAL_GROUP && inventory.contains(&definition) {
            let version = split_api_version(meta::api_version(&object)).1;
            custom_versions.entry(resource).or_default().insert(version.to_owned());
        } else {
            let reason =
                "kactor does not serve this resource, and no CRD defines it; it is not copied";
            inventory.exclude(id, Outcome::WillNotWork, reason);
        }
        let n_bytes = inventory.size_bytes(id);
        ensure!(
            n_bytes + OVERHEAD_BYTES <= OBJECT_BYTES_MAX,
            "{id} has {n_bytes} bytes as JSON, and kactor stores at most {OBJECT_BYTES_MAX}; make it smaller \
             in the source"
        );
    }
    for (name, versions) in custom_versions {
        let id = ObjectId::new(DEFINITION_GROUP, DEFINITIONS, "", &name);
        record_stored_versions(inventory, &id, &versions);
    }
    Ok(())
}

/// Returns the built-in kind in the version in which it is stored.
fn storage_kind(id: &ObjectId) -> Option<&'static Kind> {
    let storage = registry().by_group_resource(&id.group, &id.resource)?.storage_info()?;
    registry().by_api_version(storage.api_version, storage.kind).map(|it| &**it)
}

fn convert_built_in(
    inventory: &mut Inventory,
    id: &ObjectId,
    kind: &Kind,
    mut object: Value,
) -> anyhow::Result<()> {
    let api_version = meta::api_version(&object).to_owned();
    let served = registry().by_api_version(&api_version, kind.kind);
    match served.and_then(|it| it.storage_info()) {
        Some(storage) => object = (storage.to_storage)(object),
        None => upgrade(kind, &mut object),
    }
    json::set(&mut object, "apiVersion", kind.api_version());
    json::set(&mut object, "kind", kind.kind);
    let mut unknown_fields = Vec::new();
    if let Some(schema) = kind.schema() {
        let types = kactor_schema::check_types(schema, &object);
        unknown_fields = kactor_schema::check_fields(schema, &mut object);
        if served.is_none() && (types.is_err() || !unknown_fields.is_empty()) {
            let reason = format!(
                "kactor does not serve {api_version} and cannot convert it; it is not copied, so create it \
                 again as {}",
                kind.api_version()
            );
            inventory.exclude(id, Outcome::WillNotWork, &reason);
            return Ok(());
        }
        types.with_context(|| format!("{id} is not a valid {}", kind.kind))?;
    }
    let fields: BTreeSet<String> =
        unknown_fields.iter().map(|it| without_indices(&it.path)).collect();
    for field in fields {
        let reason = format!("the field {field} is removed, because kactor does not know it");
        inventory.report(Outcome::Changed, &id.to_string(), &reason);
    }
    writes::normalize(kind, &mut object);
    inventory.update(id, &object);
    Ok(())
}

/// Converts an object from an alpha or beta version that kactor does not serve. Most have the fields of the final one.
fn upgrade(kind: &Kind, object: &mut Value) {
    if meta::api_version(object) == "resource.k8s.io/v1beta1" {
        let requests = match kind.resource {
            "resourceclaimtemplates" => "spec.spec.devices.requests",
            _ => "spec.devices.requests",
        };
        json::each_mut(object, requests).for_each(nest_exact_request);
        if kind.resource == "resourceslices" {
            json::each_mut(object, "spec.devices").for_each(flatten_basic_device);
        }
    }
    let old_version = meta::api_version(object).to_owned();
    for entry in json::each_mut(object, "metadata.managedFields") {
        if json::text(entry, "apiVersion") == old_version {
            json::set(entry, "apiVersion", kind.api_version());
        }
    }
}

/// Since v1beta2, the fields of a request for one device class are in `exactly`.
fn nest_exact_request(request: &mut Value) {
    if json::text(request, "deviceClassName").is_empty() {
        json::remove(request, "deviceClassName");
        return;
    }
    let name = json::remove(request, "name").unwrap_or_default();
    let fields = request.take();
    *request = json!({"name": name, "exactly": fields});
}

/// Since v1beta2, the fields of `basic` are those of the device.
fn flatten_basic_device(device: &mut Value) {
    if let Some(Value::Object(fields)) = json::remove(device, "basic") {
        json::ensure_object(device).extend(fields);
    }
}

/// Turns `spec.containers[0].x` into `spec.containers.x`, so that the plan has one entry per field.
fn without_indices(path: &str) -> String {
    path.split('[').map(|it| it.split_once(']').map_or(it, |(_, rest)| rest)).collect()
}

/// Custom objects are stored in the version in which they were read, which then must not be removed from the CRD.
fn record_stored_versions(inventory: &mut Inventory, id: &ObjectId, versions: &BTreeSet<String>) {
    let Some(mut crd) = inventory.get(id) else { return };
    let mut stored = json::texts(&crd, "status.storedVersions");
    let missing: Vec<String> = versions.iter().filter(|it| !stored.contains(it)).cloned().collect();
    if !missing.is_empty() {
        stored.extend(missing);
        json::set(&mut crd, "status.storedVersions", stored);
        inventory.update(id, &crd);
        let reason = "status.storedVersions gets the version in which its objects were read";
        inventory.report(Outcome::Changed, &id.to_string(), reason);
    }
}
