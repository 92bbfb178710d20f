//! PersistentVolumeClaim (PVC): a request for storage. Its spec is mostly immutable.
//!
//! Admission sets the default StorageClass and adds the finalizer that protects a PVC while pods use it.

use kactor_json::{Value, json};

use super::quantities::canonicalize_quantities;
use super::{resource_names, volume_fields};
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};
use crate::quantity::{self, Quantity};

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "PersistentVolumeClaim",
    resource: "persistentvolumeclaims",
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    subresources: &[Subresource::status("", "v1", "PersistentVolumeClaim", STATUS)],
    storage: Storage::new("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    disabled_fields: &["status.healthStatus"],
    apply_defaults: |pvc| {
        default_spec(json::entry_mut(pvc, "spec"));
        json::default_if_empty(pvc, "status.phase", "Pending");
        for list in ["status.capacity", "status.allocatedResources"] {
            if let Some(list) = json::find_mut(pvc, list) {
                canonicalize_quantities(list);
            }
        }
    },
    prepare_create: |pvc| {
        json::set(pvc, "status", json!({"phase": "Pending"}));
        let spec = json::entry_mut(pvc, "spec");
        drop_cross_namespace_source(spec);
        drop_unknown_source(spec);
        sync_data_sources(spec);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        let spec = json::entry_mut(new, "spec");
        if json::get(old, "spec.dataSourceRef").is_null() {
            drop_cross_namespace_source(spec);
        }
        if json::get(old, "spec.dataSource").is_null() {
            drop_unknown_source(spec);
        }
        sync_data_sources(spec);
    },
    validate: |pvc| validate_spec(json::get(pvc, "spec"), &FieldPath::new("spec")),
    validate_update,
    warnings: |pvc, _| spec_warnings(json::get(pvc, "spec"), &FieldPath::new("spec")),
    ..Strategy::DEFAULT
};

pub(super) fn spec_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    ["resources.requests", "resources.limits"]
        .iter()
        .filter_map(|it| {
            volume_fields::fractional_bytes_warning(json::get(spec, it), &path.child(it))
        })
        .collect()
}

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, old| ratcheted_errors(validate_status, new, old),
};

const RESIZE_STATUSES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

fn validate_status(pvc: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["status.capacity", "status.allocatedResources"] {
        errors.extend(volume_fields::validate_non_negative(
            json::get(pvc, field),
            &FieldPath::new(field),
        ));
    }
    let statuses = "status.allocatedResourceStatuses";
    for field in ["status.allocatedResources", statuses] {
        for (name, value) in json::entries(pvc, field) {
            let (path, messages) = (FieldPath::new(field), names::qualified_name(name));
            if messages.is_empty() && resource_names::is_native(name) && name != "storage" {
                errors.push(FieldError::not_supported(path.clone(), name, &["storage"]));
            }
            errors.extend(FieldError::each_invalid(&path, name, messages));
            if field == statuses && !RESIZE_STATUSES.contains(&json::text(value, "")) {
                errors.push(FieldError::not_supported(path, value.clone(), RESIZE_STATUSES));
            }
        }
    }
    errors
}

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "Pending, Bound or Lost."),
        Column::text("Volume", "The bound PersistentVolume."),
        Column::text("Capacity", "The capacity of the bound volume."),
        Column::text("Access Modes", "The access modes of the bound volume."),
        Column::text("StorageClass", "The requested StorageClass."),
        Column::text("VolumeAttributesClass", "The requested VolumeAttributesClass."),
        Column::AGE,
        Column::text("VolumeMode", "Filesystem or Block.").wide(),
    ],
    cells: |pvc, now| {
        let volume = json::text(pvc, "spec.volumeName");
        let (mut capacity, mut access) = ("", String::new());
        if !volume.is_empty() {
            capacity = json::text(pvc, "status.capacity.storage");
            access = volume_fields::format_access_modes(json::list(pvc, "status.accessModes"));
        }
        vec![
            json!(meta::name(pvc)),
            json!(volume_fields::phase(pvc)),
            json!(volume),
            json!(capacity),
            json!(access),
            json!(volume_fields::storage_class(pvc)),
            volume_fields::or_unset(pvc, "spec.volumeAttributesClassName"),
            printer::age(pvc, now),
            volume_fields::or_unset(pvc, "spec.volumeMode"),
        ]
    },
};

/// Applies defaults to the spec of a PVC or a PVC template.
pub(crate) fn default_spec(spec: &mut Value) {
    json::default_if_missing(spec, "volumeMode", volume_fields::FILESYSTEM);
    for list in ["resources.requests", "resources.limits"] {
        if let Some(list) = json::find_mut(spec, list) {
            canonicalize_quantities(list);
        }
    }
}

/// Drops a `dataSourceRef` that names another namespace, because the CrossNamespaceVolumeDataSource feature gate is
/// disabled.
fn drop_cross_namespace_source(spec: &mut Value) {
    if !json::text(spec, "dataSourceRef.namespace").is_empty() {
        json::remove(spec, "dataSourceRef");
    }
}

/// `dataSource` supports only PVCs and VolumeSnapshots; other values have always been ignored.
fn drop_unknown_source(spec: &mut Value) {
    let source = json::get(spec, "dataSource");
    let is_known = matches!(
        (json::text(source, "apiGroup"), json::text(source, "kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    );
    if !is_known && json::get(spec, "dataSourceRef").is_null() {
        json::remove(spec, "dataSource");
    }
}

/// Makes `dataSource` and `dataSourceRef` name the same source, unless it is in another namespace, which only
/// `dataSourceRef` can express.
fn sync_data_sources(spec: &mut Value) {
    let (data_source, data_source_ref) =
        (json::get(spec, "dataSource").clone(), json::get(spec, "dataSourceRef").clone());
    if data_source_ref.is_null() && !data_source.is_null() {
        json::set(spec, "dataSourceRef", data_source);
    } else if data_source.is_null()
        && !data_source_ref.is_null()
        && json::text(&data_source_ref, "namespace").is_empty()
    {
        let mut source = data_source_ref;
        json::remove(&mut source, "namespace");
        json::set(spec, "dataSource", source);
    }
}

/// Validates the spec of a PVC or a PVC template.
pub(crate) fn validate_spec(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if json::list(spec, "accessModes").is_empty() {
        let detail = "at least 1 access mode is required";
        errors.push(FieldError::required(path.child("accessModes"), detail));
    }
    errors.extend(labels::validate(json::get(spec, "selector"), &path.child("selector")));
    errors.extend(volume_fields::validate(spec, path));
    let storage_path = path.child("resources").key("storage");
    match json::get(spec, "resources.requests.storage") {
        Value::Null => errors.push(FieldError::required(storage_path, "")),
        amount => errors.extend(volume_fields::validate_positive(amount, &storage_path)),
    }
    errors.extend(validate_sources(spec, path));
    let class = json::text(spec, "volumeAttributesClassName");
    if !class.is_empty() {
        let path = path.child("volumeAttributesClassName");
        errors.extend(FieldError::each_invalid(&path, class, names::dns1123_subdomain(class)));
    }
    errors
}

fn validate_sources(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (data_source, data_source_ref) =
        (json::get(spec, "dataSource"), json::get(spec, "dataSourceRef"));
    for (source, path) in
        [(data_source, path.child("dataSource")), (data_source_ref, path.child("dataSourceRef"))]
    {
        if !source.is_null() {
            errors.extend(validate_source(source, &path));
        }
    }
    if data_source.is_null() || data_source_ref.is_null() {
        return errors;
    }
    let identity = |source: &Value| {
        let text = |field| json::text(source, field).to_owned();
        (text("apiGroup"), text("kind"), text("name"))
    };
    let detail = match json::text(data_source_ref, "namespace") {
        "" if identity(data_source) == identity(data_source_ref) => return errors,
        "" => "must match dataSourceRef",
        _ => "may not be specified when dataSourceRef.namespace is specified",
    };
    errors.push(FieldError::invalid(path.clone(), path.child("dataSource").as_str(), detail));
    errors
}

fn validate_source(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["name", "kind"] {
        if json::text(source, field).is_empty() {
            errors.push(FieldError::required(path.child(field), ""));
        }
    }
    let (group, kind) = (json::text(source, "apiGroup"), json::text(source, "kind"));
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(path.clone(), kind, detail));
    }
    if !group.is_empty() {
        let messages = names::dns1123_subdomain(group);
        errors.extend(FieldError::each_invalid(&path.child("apiGroup"), group, messages));
    }
    let namespace = json::text(source, "namespace");
    if !namespace.is_empty() {
        let messages = names::dns1123_label(namespace);
        errors.extend(FieldError::each_invalid(&path.child("namespace"), namespace, messages));
    }
    errors
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let is_bound = json::text(new, "status.phase") == "Bound";
    if !immutable_fields_match(new, old, is_bound) {
        let detail = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden(FieldPath::new("spec"), detail));
    }
    // The request may shrink, to recover from a failed expansion, but must stay above the current capacity.
    let size = "spec.resources.requests.storage";
    let amount =
        |it: &Value, path: &str| quantity::from_json(json::get(it, path)).unwrap_or(Quantity::ZERO);
    let requested = amount(new, size);
    if requested < amount(old, size) && requested <= amount(old, "status.capacity.storage") {
        let detail = "field can not be less than status.capacity";
        errors.push(FieldError::forbidden(FieldPath::new(size), detail));
    }
    let mode_path = FieldPath::new("volumeMode");
    errors.extend(meta::validate::validate_immutable(new, old, "spec.volumeMode", &mode_path));
    errors.extend(validate_attributes_class(new, old));
    let class_annotation = |it| meta::annotation(it, volume_fields::CLASS_ANNOTATION).unwrap_or("");
    // An update may move the class from the annotation to `spec.storageClassName`.
    let is_moved_to_field = json::get(old, "spec.storageClassName").is_null()
        && class_annotation(new).is_empty()
        && json::text(new, "spec.storageClassName") == class_annotation(old);
    if class_annotation(new) != class_annotation(old) && !is_moved_to_field {
        let path = FieldPath::new("metadata.annotations").child(volume_fields::CLASS_ANNOTATION);
        let detail = meta::validate::FIELD_IS_IMMUTABLE;
        errors.push(FieldError::invalid(path, class_annotation(new), detail));
    }
    errors
}

/// Whether the specs differ only in mutable fields: the PV controller sets `volumeName` once, a PVC without a class may
/// get the default one, and a bound PVC may change its size and VolumeAttributesClass.
fn immutable_fields_match(new: &Value, old: &Value, is_bound: bool) -> bool {
    let (mut new_spec, mut old_spec) =
        (json::get(new, "spec").clone(), json::get(old, "spec").clone());
    let mut mutable = Vec::new();
    if json::text(&old_spec, "volumeName").is_empty() {
        mutable.push("volumeName");
    }
    let annotation_class = meta::annotation(old, volume_fields::CLASS_ANNOTATION);
    if json::get(&old_spec, "storageClassName").is_null()
        && annotation_class.is_none_or(|it| it == json::text(&new_spec, "storageClassName"))
    {
        mutable.push("storageClassName");
    }
    if is_bound {
        mutable.extend(["resources.requests.storage", "volumeAttributesClassName"]);
    }
    for field in mutable {
        json::remove(&mut new_spec, field);
        json::remove(&mut old_spec, field);
    }
    new_spec == old_spec
}

/// The VolumeAttributesClass may be replaced, but it cannot be unset once a class has been applied to the volume.
fn validate_attributes_class(new: &Value, old: &Value) -> Option<FieldError> {
    let field = "spec.volumeAttributesClassName";
    if json::get(new, field) == json::get(old, field)
        || json::get(old, "status.currentVolumeAttributesClassName").is_null()
    {
        return None;
    }
    let unset_value = match json::get(new, field).as_str() {
        None => "nil",
        Some("") => "empty string",
        Some(_) => return None,
    };
    let detail = format!(
        "update to {unset_value} is forbidden when status.currentVolumeAttributesClassName is not nil"
    );
    Some(FieldError::forbidden(FieldPath::new(field), detail))
}
