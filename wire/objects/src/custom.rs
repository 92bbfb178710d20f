//! Custom resources: builds registry entries from CustomResourceDefinitions (CRDs).
//!
//! `kinds_from_crd` parses a CRD once; its schema, printer columns and scale paths are then available through `Kind`.
//! The CRD itself is validated in `kinds/crd`. Behavior follows apiextensions-apiserver, pkg/registry/customresource.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_json::Value;

use crate::descriptor::{
    Kind, Scope, Storage, StorageInfo, Strategy, SubresourceStrategy, UnconditionalUpdate,
    VersionOrder, no_conversion,
};
use crate::field_error::quote;
use crate::json;
use crate::kinds::crd::{ESTABLISHED, NAMES_ACCEPTED, has_condition};
use crate::meta;
use crate::preparation;
use crate::printer::{Column, ColumnKind};

pub(crate) mod info;
mod interner;
pub(crate) mod json_path;
pub mod structural;

pub use info::{CustomResourceInfo, ScalePaths};
pub use interner::{NameLimitError, NameTable};

use info::SchemasByVersion;
use json_path::JsonPath;
use structural::StructuralSchema;

/// The reason why a CRD cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum CrdError {
    #[error("no version is marked as the storage version")]
    NoStorageVersion,
    #[error(transparent)]
    NameLimit(#[from] NameLimitError),
}

/// Builds one `Kind` for each served version of a CRD whose names are accepted.
pub fn kinds_from_crd(crd: &Value) -> Result<Vec<Kind>, CrdError> {
    kinds_from_crd_in(crd, NameTable::Cluster)
}

/// Like [`kinds_from_crd`], but interns the CRD's names in the given table.
pub fn kinds_from_crd_in(crd: &Value, names: NameTable) -> Result<Vec<Kind>, CrdError> {
    if !has_condition(crd, NAMES_ACCEPTED) && !has_condition(crd, ESTABLISHED) {
        return Ok(Vec::new());
    }
    let versions = json::list(crd, "spec.versions");
    let storage_version = versions.iter().find(|it| json::is_true(it, "storage"));
    let storage_version =
        storage_version.map(|it| json::text(it, "name")).ok_or(CrdError::NoStorageVersion)?;
    let served = versions.iter().filter(|it| json::is_true(it, "served"));
    let schemas = Arc::new(parse_schemas(crd));
    served.map(|version| kind_for_version(crd, version, storage_version, &schemas, names)).collect()
}

fn parse_schemas(crd: &Value) -> SchemasByVersion {
    let preserve_unknown_fields = json::is_true(crd, "spec.preserveUnknownFields");
    let stored_versions = json::list(crd, "status.storedVersions");
    let is_needed = |it: &&Value| {
        json::is_true(it, "served")
            || json::is_true(it, "storage")
            || stored_versions.contains(&it["name"])
    };
    let parse = |version: &Value| {
        let schema = StructuralSchema::parse(
            json::get(version, "schema.openAPIV3Schema"),
            preserve_unknown_fields,
        );
        (api_version(crd, version), Arc::new(schema))
    };
    json::list(crd, "spec.versions").iter().filter(is_needed).map(parse).collect()
}

fn api_version(crd: &Value, version: &Value) -> String {
    format!("{}/{}", json::text(crd, "spec.group"), json::text(version, "name"))
}

fn kind_for_version(
    crd: &Value,
    version: &Value,
    storage_version: &str,
    schemas: &Arc<SchemasByVersion>,
    names: NameTable,
) -> Result<Kind, CrdError> {
    let accepted_names = json::get(crd, "status.acceptedNames");
    let group = json::text(crd, "spec.group");
    let name = |field| names.string(json::text(accepted_names, field));
    let name_list = |field| {
        let list: Vec<&str> =
            json::list(accepted_names, field).iter().filter_map(Value::as_str).collect();
        names.list(&list)
    };
    let selectable: Vec<&str> = json::list(version, "selectableFields")
        .iter()
        .map(|it| json::text(it, "jsonPath").trim_start_matches('.'))
        .collect();
    let subresources = json::get(version, "subresources");
    let has_status = !json::get(subresources, "status").is_null();
    let subresources = interner::SubresourceKey {
        group: names.string(group)?,
        version: names.string(json::text(version, "name"))?,
        kind: name("kind")?,
        has_scale: !json::get(subresources, "scale").is_null(),
        has_status,
    };
    let resource = name("plural")?;
    Ok(Kind {
        group: subresources.group,
        version: subresources.version,
        kind: subresources.kind,
        resource,
        singular: name("singular")?,
        scope: match json::text(crd, "spec.scope") {
            "Cluster" => Scope::Cluster,
            _ => Scope::Namespaced,
        },
        short_names: name_list("shortNames")?,
        categories: name_list("categories")?,
        subresources: names.subresources(subresources, STATUS_STRATEGY)?,
        storage: Storage::Stored(StorageInfo {
            group: subresources.group,
            resource,
            api_version: names.string(&format!("{group}/{storage_version}"))?,
            kind: subresources.kind,
            version: 1,
            from_storage: no_conversion,
            to_storage: no_conversion,
        }),
        strategy: if has_status { WITH_STATUS } else { WITHOUT_STATUS },
        selectable_fields: names.fields(&selectable)?,
        custom: Some(Arc::new(custom_resource_info(crd, version, schemas, names)?)),
        ..Kind::DEFAULT
    })
}

fn custom_resource_info(
    crd: &Value,
    version: &Value,
    schemas: &Arc<SchemasByVersion>,
    names: NameTable,
) -> Result<CustomResourceInfo, NameLimitError> {
    let (group, name) = (json::text(crd, "spec.group"), json::text(version, "name"));
    let accepted_names = json::get(crd, "status.acceptedNames");
    let kind = json::text(accepted_names, "kind");
    let structural = schemas.get(&api_version(crd, version));
    let structural = structural.expect("every served version has a schema").clone();
    let (columns, paths) = printer_columns(version, names)?;
    let list_kind = match json::text(accepted_names, "listKind") {
        "" => format!("{kind}List"),
        it => it.to_owned(),
    };
    Ok(CustomResourceInfo {
        schema: structural.field_schema(group, name, kind),
        structural,
        versions: schemas.clone(),
        columns,
        paths,
        scale: scale_paths(json::get(version, "subresources.scale")),
        list_kind,
        deprecation_warning: deprecation_warning(crd, version),
        conversion_webhook: (json::text(crd, "spec.conversion.strategy") == "Webhook")
            .then(|| json::get(crd, "spec.conversion.webhook").clone()),
    })
}

/// The printer columns of a version, or just Age if it defines none. An invalid JSONPath ends the list, as upstream.
fn printer_columns(
    version: &Value,
    names: NameTable,
) -> Result<(Vec<Column>, Vec<JsonPath>), NameLimitError> {
    let (mut columns, mut paths) = (vec![Column::NAME], Vec::new());
    let definitions = json::list(version, "additionalPrinterColumns");
    for it in definitions {
        let text = json::text(it, "jsonPath");
        let Some(path) = JsonPath::parse(text) else { break };
        let description = match json::text(it, "description") {
            "" => format!("Custom resource definition column (in JSONPath format): {text}"),
            it => it.to_owned(),
        };
        columns.push(Column {
            name: names.string(json::text(it, "name"))?,
            kind: match json::text(it, "type") {
                "integer" => ColumnKind::Integer,
                "number" => ColumnKind::Number,
                "boolean" => ColumnKind::Boolean,
                "date" => ColumnKind::Date,
                _ => ColumnKind::Text,
            },
            description: names.string(&description)?,
            format: names.string(json::text(it, "format"))?,
            priority: json::integer(it, "priority").and_then(|it| it.try_into().ok()).unwrap_or(0),
        });
        paths.push(path);
    }
    if definitions.is_empty() {
        columns.push(Column { kind: ColumnKind::Date, ..Column::AGE });
        paths.extend(JsonPath::parse(".metadata.creationTimestamp"));
    }
    Ok((columns, paths))
}

fn scale_paths(scale: &Value) -> Option<ScalePaths> {
    let path = |field| json::text(scale, field).trim_start_matches('.').to_owned();
    (!scale.is_null()).then(|| ScalePaths {
        spec_replicas: path("specReplicasPath"),
        status_replicas: path("statusReplicasPath"),
        selector: Some(path("labelSelectorPath")).filter(|it| !it.is_empty()),
    })
}

/// The warning for a deprecated version: the CRD's `deprecationWarning`, or a default that names a newer version.
fn deprecation_warning(crd: &Value, version: &Value) -> Option<String> {
    if !json::is_true(version, "deprecated") {
        return None;
    }
    if let Some(warning) = json::get(version, "deprecationWarning").as_str() {
        return Some(warning.to_owned());
    }
    let (group, name) = (json::text(crd, "spec.group"), json::text(version, "name"));
    let kind = json::text(crd, "spec.names.kind");
    let newest = json::list(crd, "spec.versions")
        .iter()
        .filter(|it| json::is_true(it, "served") && !json::is_true(it, "deprecated"))
        .map(|it| json::text(it, "name"))
        .filter(|it| VersionOrder::of(it) > VersionOrder::of(name))
        .max_by_key(|it| VersionOrder::of(it));
    let suggestion = newest.map(|it| format!("; use {group}/{it} {kind}")).unwrap_or_default();
    Some(format!("{group}/{name} {kind} is deprecated{suggestion}"))
}

/// Warnings for newly added finalizers whose names could conflict with those of other writers.
fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let existing: BTreeSet<&str> = old.into_iter().flat_map(meta::finalizers).collect();
    let mut added = meta::finalizers(new);
    added.retain(|it| !existing.contains(it));
    added.sort_unstable();
    added.dedup();
    let mut warnings = Vec::new();
    for it in added {
        let warning = |detail: &str| format!("metadata.finalizers: {}: {detail}", quote(it));
        warnings.extend(crate::names::qualified_name(it).iter().map(|detail| warning(detail)));
        if !it.contains('/') && !meta::validate::STANDARD_FINALIZERS.contains(&it) {
            warnings.push(warning("prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers"));
        }
    }
    warnings
}

/// The strategy for CRDs without a status subresource. Any change outside of `metadata` increments the generation. With
/// `WITH_STATUS`, changes to `status` do not.
const WITHOUT_STATUS: Strategy = Strategy {
    prepare_create: |object| meta::set_generation(object, 1),
    prepare_update: bump_generation_if_changed,
    warnings,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const WITH_STATUS: Strategy = Strategy {
    prepare_create: |object| {
        json::remove(object, "status");
        meta::set_generation(object, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        bump_generation_if_changed(new, old);
    },
    ..WITHOUT_STATUS
};

/// Updates only the status and managedFields. `CustomResourceInfo::validate` validates the full object.
const STATUS_STRATEGY: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        let mut updated = old.clone();
        for field in ["status", "metadata.managedFields", "metadata.resourceVersion"] {
            json::copy(&mut updated, new, field);
        }
        *new = updated;
    },
    validate: |_, _| Vec::new(),
};

fn bump_generation_if_changed(new: &mut Value, old: &Value) {
    let content = |it: &Value| {
        let mut it = it.clone();
        json::remove(&mut it, "metadata");
        it
    };
    let changed = content(new) != content(old);
    preparation::bump_generation(new, old, changed);
}

#[cfg(test)]
mod tests;
