//! PersistentVolumeClaims: a wish for storage, which hardly changes once it is said.
//!
//! Admission gives a claim its default class and the finalizer that protects it while pods use it.

use serde_json::{Value, json};

use super::pod_template::canonicalize_quantities;
use super::volume_modes;
use crate::field_error::{FieldError, Path};
use crate::labels;
use crate::meta;
use crate::names;
use crate::quantity::{self, Quantity};
use crate::registry::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "PersistentVolumeClaim",
    resource: "persistentvolumeclaims",
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    subresources: &[Subresource::status("", "v1", "PersistentVolumeClaim", STATUS)],
    storage: Storage::of("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

const STRATEGY: Strategy = Strategy {
    default: |claim| {
        default_spec(tree::place(claim, "spec"));
        tree::fill(claim, "status.phase", "Pending");
        for list in ["status.capacity", "status.allocatedResources"] {
            if let Some(list) = tree::find_mut(claim, list) {
                canonicalize_quantities(list);
            }
        }
    },
    prepare_create: |claim| {
        tree::put(claim, "status", json!({"phase": "Pending"}));
        let spec = tree::place(claim, "spec");
        drop_unknown_source(spec);
        settle_source(spec);
    },
    prepare_update: |new, old| {
        tree::copy(new, old, "status");
        settle_source(tree::place(new, "spec"));
    },
    validate: |claim| validate_spec(tree::at(claim, "spec"), &Path::new("spec")),
    validate_update,
    warnings: |claim, _| warn_of_spec(tree::at(claim, "spec"), &Path::new("spec")),
    ..Strategy::PLAIN
};

pub(super) fn warn_of_spec(spec: &Value, path: &Path) -> Vec<String> {
    ["resources.requests", "resources.limits"]
        .iter()
        .filter_map(|it| volume_modes::fraction(tree::at(spec, it), &path.child(it)))
        .collect()
}

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: writes::only_status,
    validate: |new, _| {
        let mut errors = Vec::new();
        for field in ["status.capacity", "status.allocatedResources"] {
            let amounts = tree::at(new, field);
            errors.extend(volume_modes::validate_reported(amounts, &Path::new(field)));
        }
        errors
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "Pending, Bound or Lost."),
        Column::text("Volume", "The volume that it got."),
        Column::text("Capacity", "How much the volume holds."),
        Column::text("Access Modes", "Who may mount the volume at the same time."),
        Column::text("StorageClass", "The class of storage that it asks for."),
        Column::text("VolumeAttributesClass", "The class of attributes that it asks for."),
        Column::AGE,
        Column::text("VolumeMode", "Files, or blocks.").wide(),
    ],
    cells: |claim, now| {
        let volume = tree::text(claim, "spec.volumeName");
        let (mut capacity, mut access) = ("", String::new());
        if !volume.is_empty() {
            capacity = tree::text(claim, "status.capacity.storage");
            access = volume_modes::shown_access(tree::list(claim, "status.accessModes"));
        }
        vec![
            json!(meta::name(claim)),
            json!(volume_modes::phase(claim)),
            json!(volume),
            json!(capacity),
            json!(access),
            json!(volume_modes::class(claim)),
            volume_modes::or_unset(claim, "spec.volumeAttributesClassName"),
            table::age(claim, now),
            volume_modes::or_unset(claim, "spec.volumeMode"),
        ]
    },
};

/// The defaults of every claim's spec, in claims and in templates of claims.
pub(crate) fn default_spec(spec: &mut Value) {
    tree::fill(spec, "volumeMode", volume_modes::FILESYSTEM);
    for list in ["resources.requests", "resources.limits"] {
        if let Some(list) = tree::find_mut(spec, list) {
            canonicalize_quantities(list);
        }
    }
}

/// The older field takes claims and snapshots; anything else in it has never meant a thing.
fn drop_unknown_source(spec: &mut Value) {
    let source = tree::at(spec, "dataSource");
    let is_known = matches!(
        (tree::text(source, "apiGroup"), tree::text(source, "kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    );
    if !is_known && tree::at(spec, "dataSourceRef").is_null() {
        tree::remove(spec, "dataSource");
    }
}

/// Both fields name the same source, unless it is in another namespace: only the younger one can say that.
fn settle_source(spec: &mut Value) {
    let (older, younger) =
        (tree::at(spec, "dataSource").clone(), tree::at(spec, "dataSourceRef").clone());
    if younger.is_null() && !older.is_null() {
        tree::put(spec, "dataSourceRef", older);
    } else if older.is_null() && !younger.is_null() && tree::text(&younger, "namespace").is_empty()
    {
        let mut source = younger;
        tree::remove(&mut source, "namespace");
        tree::put(spec, "dataSource", source);
    }
}

/// Checks a claim's spec, of a claim or inside a template.
pub(crate) fn validate_spec(spec: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if tree::list(spec, "accessModes").is_empty() {
        let why = "at least 1 access mode is required";
        errors.push(FieldError::required(path.child("accessModes"), why));
    }
    errors.extend(labels::validate(tree::at(spec, "selector"), &path.child("selector")));
    errors.extend(volume_modes::validate(spec, path));
    let storage = path.child("resources").key("storage");
    match tree::at(spec, "resources.requests.storage") {
        Value::Null => errors.push(FieldError::required(storage, "")),
        amount => errors.extend(volume_modes::validate_positive(amount, &storage)),
    }
    errors.extend(validate_sources(spec, path));
    let class = tree::text(spec, "volumeAttributesClassName");
    if !class.is_empty() {
        let path = path.child("volumeAttributesClassName");
        errors.extend(FieldError::each_invalid(&path, class, names::dns1123_subdomain(class)));
    }
    errors
}

fn validate_sources(spec: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (older, younger) = (tree::at(spec, "dataSource"), tree::at(spec, "dataSourceRef"));
    for (source, path) in
        [(older, path.child("dataSource")), (younger, path.child("dataSourceRef"))]
    {
        if !source.is_null() {
            errors.extend(validate_source(source, &path));
        }
    }
    if older.is_null() || younger.is_null() {
        return errors;
    }
    let named = |source: &Value| {
        let text = |field| tree::text(source, field).to_owned();
        (text("apiGroup"), text("kind"), text("name"))
    };
    let why = match tree::text(younger, "namespace") {
        "" if named(older) == named(younger) => return errors,
        "" => "must match dataSourceRef",
        _ => "may not be specified when dataSourceRef.namespace is specified",
    };
    errors.push(FieldError::invalid(path.clone(), path.child("dataSource").as_str(), why));
    errors
}

fn validate_source(source: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["name", "kind"] {
        if tree::text(source, field).is_empty() {
            errors.push(FieldError::required(path.child(field), ""));
        }
    }
    let (group, kind) = (tree::text(source, "apiGroup"), tree::text(source, "kind"));
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(path.clone(), kind, why));
    }
    if !group.is_empty() {
        let faults = names::dns1123_subdomain(group);
        errors.extend(FieldError::each_invalid(&path.child("apiGroup"), group, faults));
    }
    let namespace = tree::text(source, "namespace");
    if !namespace.is_empty() {
        let faults = names::dns1123_label(namespace);
        errors.extend(FieldError::each_invalid(&path.child("namespace"), namespace, faults));
    }
    errors
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let is_bound = tree::text(new, "status.phase") == "Bound";
    if !is_same_but_for_what_may_change(new, old, is_bound) {
        let why = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden(Path::new("spec"), why));
    }
    // Below what it has it cannot go; between that and an old wish it can, to get out of an expansion that failed.
    let size = "spec.resources.requests.storage";
    let amount =
        |it: &Value, path: &str| quantity::of_json(tree::at(it, path)).unwrap_or(Quantity::ZERO);
    let wish = amount(new, size);
    if wish < amount(old, size) && wish <= amount(old, "status.capacity.storage") {
        let why = "field can not be less than status.capacity";
        errors.push(FieldError::forbidden(Path::new(size), why));
    }
    let mode = Path::new("volumeMode");
    errors.extend(meta::validate::immutable(new, old, "spec.volumeMode", &mode));
    errors.extend(validate_attributes_class(new, old));
    let class = |it| meta::annotation(it, volume_modes::CLASS_ANNOTATION).unwrap_or("");
    if class(new) != class(old) {
        let path = Path::new("metadata.annotations").child(volume_modes::CLASS_ANNOTATION);
        let why = meta::validate::FIELD_IS_IMMUTABLE;
        errors.push(FieldError::invalid(path, class(new), why));
    }
    errors
}

/// The binder names the volume once, a claim from before there was a default class may get one, and a bound claim may
/// ask for another size and other attributes.
fn is_same_but_for_what_may_change(new: &Value, old: &Value, is_bound: bool) -> bool {
    let (mut new_spec, mut old_spec) =
        (tree::at(new, "spec").clone(), tree::at(old, "spec").clone());
    let mut free = Vec::new();
    if tree::text(&old_spec, "volumeName").is_empty() {
        free.push("volumeName");
    }
    if tree::at(&old_spec, "storageClassName").is_null() && volume_modes::class(old).is_empty() {
        free.push("storageClassName");
    }
    if is_bound {
        free.extend(["resources.requests.storage", "volumeAttributesClassName"]);
    }
    for field in free {
        tree::remove(&mut new_spec, field);
        tree::remove(&mut old_spec, field);
    }
    new_spec == old_spec
}

/// A class can be changed for another, and taken back only while its attributes cannot be had.
fn validate_attributes_class(new: &Value, old: &Value) -> Option<FieldError> {
    let field = "spec.volumeAttributesClassName";
    let is_infeasible = tree::text(old, "status.modifyVolumeStatus.status") == "Infeasible";
    if tree::at(old, field).is_null() || is_infeasible {
        return None;
    }
    let why = match tree::at(new, field).as_str() {
        None => "update from non-nil value to nil is forbidden",
        Some("") if !tree::text(old, field).is_empty() => {
            "update from non-nil value to an empty string is forbidden"
        }
        Some(_) => return None,
    };
    Some(FieldError::forbidden(Path::new(field), why))
}
