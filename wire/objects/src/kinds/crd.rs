//! CustomResourceDefinition (CRD): defaults, `status.storedVersions`, and the finalizer that keeps a CRD until its
//! custom resources are deleted.
//!
//! Validation is in `crd/`, and `crate::custom` builds the registry entries. The CRD controller (actor `definitions`)
//! accepts the names and writes the conditions.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_protocol::Timestamp;

pub(crate) use super::conditions::has_condition;
use crate::descriptor::{
    Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::quote;
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{Column, ColumnKind, Printer};

mod conversion;
mod names;
mod spec;
mod version;

const GROUP: &str = "apiextensions.k8s.io";
/// The conditions that `crate::custom` checks.
pub const NAMES_ACCEPTED: &str = "NamesAccepted";
pub const ESTABLISHED: &str = "Established";
/// The finalizer that is added when a CRD is deleted, and removed once all its custom resources are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The string formats that are validated, without dashes.
const FORMATS: &[&str] = &[
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "k8slongname",
    "k8sshortname",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
];

/// The schema keywords that Go's `omitempty` omits when they are zero, because they are not pointers in Kubernetes' Go
/// type.
const OMITTED_WHEN_ZERO: &[&str] = &[
    "$schema",
    "allOf",
    "anyOf",
    "definitions",
    "dependencies",
    "description",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "id",
    "nullable",
    "oneOf",
    "pattern",
    "patternProperties",
    "properties",
    "required",
    "title",
    "type",
    "uniqueItems",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-validations",
];

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: "CustomResourceDefinition",
    resource: "customresourcedefinitions",
    singular: "customresourcedefinition",
    scope: Scope::Cluster,
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    subresources: &[Subresource::status(GROUP, "v1", "CustomResourceDefinition", STATUS)],
    storage: Storage::new(
        GROUP,
        "apiextensions.k8s.io/v1",
        "customresourcedefinitions",
        "CustomResourceDefinition",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |crd| {
        let empty_status = json!({"acceptedNames": {"kind": "", "plural": ""}});
        json::set(crd, "status", empty_status);
        record_stored_version(crd);
        meta::set_generation(crd, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        record_stored_version(new);
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: spec::validate,
    validate_create: spec::validate_create,
    validate_update: spec::validate_update,
    warnings,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, _| spec::validate_status(new),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column { kind: ColumnKind::Date, ..Column::text("Created At", "The creation timestamp.") },
    ],
    cells: |crd, _| {
        let created = json::get(crd, "metadata.creationTimestamp");
        vec![json!(meta::name(crd)), created.clone()]
    },
};

/// Marks a CRD as deleted and adds the cleanup finalizer. Returns false without changing anything for other kinds and
/// for a CRD that is already terminating; those are deleted like any other object.
pub fn start_deletion(kind: &Kind, object: &mut Value, now: Timestamp) -> bool {
    if kind.group != GROUP || kind.custom.is_some() || meta::is_terminating(object) {
        return false;
    }
    json::set(object, "metadata.deletionTimestamp", now.rfc3339());
    meta::add_finalizer(object, CLEANUP_FINALIZER);
    let mut conditions = json::list(object, "status.conditions").to_vec();
    conditions.retain(|it| it["type"] != "Terminating");
    conditions.push(json!({
        "type": "Terminating",
        "status": "True",
        "reason": "InstanceDeletionPending",
        "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
        "lastTransitionTime": now.rfc3339(),
    }));
    json::set(object, "status.conditions", conditions);
    true
}

fn apply_defaults(crd: &mut Value) {
    let kind = json::text(crd, "spec.names.kind").to_owned();
    if !kind.is_empty() {
        json::default_if_empty(crd, "spec.names.singular", kind.to_lowercase());
        json::default_if_empty(crd, "spec.names.listKind", format!("{kind}List"));
    }
    if json::get(crd, "spec.conversion").is_null() {
        json::set(crd, "spec.conversion.strategy", "None");
    }
    let service = "spec.conversion.webhook.clientConfig.service";
    if let Some(service) = json::find_mut(crd, service) {
        json::default_if_empty(service, "port", 443);
    }
    if !json::is_true(crd, "spec.preserveUnknownFields") {
        json::remove(crd, "spec.preserveUnknownFields");
    }
    for field in ["spec.names.categories", "spec.names.shortNames"] {
        drop_empty(crd, field);
    }
    for version in json::each_mut(crd, "spec.versions") {
        drop_empty(version, "additionalPrinterColumns");
        drop_empty(version, "selectableFields");
        json::default_if_empty(version, "served", false);
        json::default_if_empty(version, "storage", false);
        drop_zeros(version, &["deprecated"]);
        for column in json::each_mut(version, "additionalPrinterColumns") {
            drop_zeros(column, &["description", "format", "priority"]);
        }
        if let Some(schema) = json::find_mut(version, "schema.openAPIV3Schema") {
            normalize_schema(schema);
        }
    }
    if json::list(crd, "status.storedVersions").is_empty() {
        record_stored_version(crd);
    }
}

/// Removes an empty list, as `omitempty` does.
fn drop_empty(object: &mut Value, path: &str) {
    if json::is_empty(json::get(object, path)) {
        json::remove(object, path);
    }
}

/// Removes the named fields if they have a zero value, as `omitempty` does.
fn drop_zeros(object: &mut Value, names: &[&str]) {
    let is_zero = |it: &Value| json::is_empty(it) || *it == false || *it == 0;
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, it| !(is_zero(it) && names.contains(&name.as_str())));
    }
}

/// Removes nulls and zero values from a schema, except inside defaults and enums, where they are data.
fn normalize_schema(schema: &mut Value) {
    drop_zeros(schema, OMITTED_WHEN_ZERO);
    for rule in json::each_mut(schema, "x-kubernetes-validations") {
        drop_zeros(rule, &["fieldPath", "message", "messageExpression"]);
    }
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|_, it| !it.is_null());
        keywords
            .iter_mut()
            .flat_map(|(keyword, it)| subschemas_mut(keyword, it))
            .for_each(normalize_schema);
    }
}

/// The subschemas under a keyword.
fn subschemas_mut<'a>(keyword: &str, value: &'a mut Value) -> Vec<&'a mut Value> {
    match (keyword, value) {
        ("definitions" | "patternProperties" | "properties", Value::Object(by_name)) => {
            by_name.values_mut().collect()
        }
        ("allOf" | "anyOf" | "items" | "oneOf", Value::Array(list)) => list.iter_mut().collect(),
        ("additionalItems" | "additionalProperties" | "items" | "not", subschema) => {
            vec![subschema]
        }
        _ => Vec::new(),
    }
}

/// Adds the storage version to `status.storedVersions`. A storage migration removes old versions.
fn record_stored_version(crd: &mut Value) {
    let mut versions = json::list(crd, "spec.versions").iter();
    let Some(storage_version) = versions.find(|it| json::is_true(it, "storage")) else { return };
    let name = json::get(storage_version, "name").clone();
    let mut stored_versions = json::list(crd, "status.storedVersions").to_vec();
    if !stored_versions.contains(&name) {
        stored_versions.push(name);
        json::set(crd, "status.storedVersions", stored_versions);
    }
}

/// Warns about newly added formats that are not validated.
fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let old_formats = old.map(unknown_formats).unwrap_or_default();
    let mut formats = unknown_formats(new);
    formats.retain(|it| !old_formats.contains(it));
    formats.iter().map(|it| format!("unrecognized format {}", quote(it))).collect()
}

fn unknown_formats(crd: &Value) -> BTreeSet<&str> {
    let mut formats = BTreeSet::new();
    for version in json::list(crd, "spec.versions") {
        collect_formats(json::get(version, "schema.openAPIV3Schema"), &mut formats);
    }
    formats
}

fn collect_formats<'a>(schema: &'a Value, unknown: &mut BTreeSet<&'a str>) {
    let format = json::text(schema, "format");
    let is_known = match json::text(schema, "type") {
        _ if format.is_empty() => true,
        "" | "string" => FORMATS.contains(&format.replace('-', "").as_str()),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    };
    if !is_known {
        unknown.insert(format);
    }
    for (keyword, value) in json::entries(schema, "") {
        match (keyword, value) {
            ("properties", Value::Object(by_name)) => {
                by_name.values().for_each(|it| collect_formats(it, unknown));
            }
            ("allOf" | "anyOf" | "oneOf", Value::Array(list)) => {
                list.iter().for_each(|it| collect_formats(it, unknown));
            }
            ("additionalProperties" | "items" | "not", subschema) => {
                collect_formats(subschema, unknown)
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
