//! Custom kinds: rows like those of built-in kinds, made from CustomResourceDefinitions.
//!
//! `rows` reads a definition once; what its kind does with objects (schema, columns, scale) is then asked through `Kind`. What
//! the definition itself may say is checked by `kinds/definition`. Rules follow apiextensions-apiserver, pkg/registry/customresource.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cel::Type;
use kactor_protocol::Timestamp;
use kactor_schema::{FieldProblem, Schema};
use serde_json::{Value, json};

use crate::field_error::{FieldError, Path, quote};
use crate::kinds::definition::{ESTABLISHED, NAMES_ACCEPTED, has_condition};
use crate::meta;
use crate::registry::{
    Kind, PutWithoutRevision, Scope, Storage, Stored, Strategy, SubresourceStrategy, VersionOrder,
    as_stored,
};
use crate::table::{self, Column, ColumnKind};
use crate::tree;
use crate::writes;

pub(crate) mod json_path;
mod names;
pub mod structural;

use json_path::JsonPath;
use structural::Structural;

/// What a definition says of one version of its kind.
#[derive(Debug)]
pub struct Custom {
    structural: Arc<Structural>,
    versions: Arc<Versions>,
    schema: Schema,
    columns: Vec<Column>,
    /// Of the columns but the first, which is the name.
    paths: Vec<JsonPath>,
    scale: Option<ScalePaths>,
    list_kind: String,
    deprecation: Option<String>,
    converter: Option<Value>,
}

/// The schemas of the versions that are served or were ever stored, by `apiVersion`.
type Versions = BTreeMap<String, Arc<Structural>>;

/// Where a custom kind keeps what its `Scale` shows, as dotted paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    pub spec_replicas: String,
    pub status_replicas: String,
    /// Of a text, unlike the selectors of built-in kinds.
    pub selector: Option<String>,
}

impl Custom {
    /// For managedFields and server-side apply.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Drops the fields that the definition does not know, and tells them.
    pub fn prune(&self, object: &mut Value) -> Vec<FieldProblem> {
        self.structural.prune(object)
    }

    pub fn default(&self, object: &mut Value) {
        self.structural.default(object);
    }

    /// Fills in the defaults of the version that a stored object is in; of this one, if the definition has lost that.
    pub fn default_as_stored(&self, object: &mut Value) {
        self.versions.get(meta::api_version(object)).unwrap_or(&self.structural).default(object);
    }

    /// Schema, lists that are maps, formats and rules; then what a scale must be able to show.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = self.structural.validate(new, old);
        if let Some(paths) = &self.scale {
            errors.extend(not_a_count(new, &paths.spec_replicas));
            errors.extend(not_a_count(new, &paths.status_replicas));
        }
        errors
    }

    /// The type that expressions see of an object.
    pub(crate) fn declared(&self, name: &str) -> Type {
        self.structural.declared(name)
    }

    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let beside_name = self.columns.iter().skip(1).zip(&self.paths);
        let cells = beside_name.map(|(column, path)| cell(column.kind, path.first(object), now));
        std::iter::once(json!(meta::name(object))).chain(cells).collect()
    }

    pub fn scale(&self) -> Option<&ScalePaths> {
        self.scale.as_ref()
    }

    /// `WidgetList`.
    pub fn list_kind(&self) -> &str {
        &self.list_kind
    }

    /// What every request for this version is told, if it is deprecated.
    pub fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    /// `spec.conversion.webhook`, where that is who knows how the versions differ.
    pub fn converter(&self) -> Option<&Value> {
        self.converter.as_ref()
    }
}

/// One row for each served version of a definition whose names are accepted; `Err` says what is wrong with it.
pub fn rows(definition: &Value) -> Result<Vec<Kind>, String> {
    if !has_condition(definition, NAMES_ACCEPTED) && !has_condition(definition, ESTABLISHED) {
        return Ok(Vec::new());
    }
    let versions = tree::list(definition, "spec.versions");
    let stored = versions.iter().find(|it| tree::is_true(it, "storage"));
    let stored = stored.map(|it| tree::text(it, "name")).ok_or("no version is stored")?;
    let served = versions.iter().filter(|it| tree::is_true(it, "served"));
    let schemas = Arc::new(schemas(definition));
    served.map(|version| row(definition, version, stored, &schemas)).collect()
}

fn schemas(definition: &Value) -> Versions {
    let preserves = tree::is_true(definition, "spec.preserveUnknownFields");
    let ever_stored = tree::list(definition, "status.storedVersions");
    let is_needed = |it: &&Value| {
        tree::is_true(it, "served")
            || tree::is_true(it, "storage")
            || ever_stored.contains(&it["name"])
    };
    let parse = |version: &Value| {
        let schema = Structural::parse(tree::at(version, "schema.openAPIV3Schema"), preserves);
        (api_version(definition, version), Arc::new(schema))
    };
    tree::list(definition, "spec.versions").iter().filter(is_needed).map(parse).collect()
}

fn api_version(definition: &Value, version: &Value) -> String {
    format!("{}/{}", tree::text(definition, "spec.group"), tree::text(version, "name"))
}

fn row(
    definition: &Value,
    version: &Value,
    stored: &str,
    schemas: &Arc<Versions>,
) -> Result<Kind, String> {
    let accepted = tree::at(definition, "status.acceptedNames");
    let group = tree::text(definition, "spec.group");
    let name = |field| names::text(tree::text(accepted, field));
    let texts = |field| {
        let all: Vec<&str> = tree::list(accepted, field).iter().filter_map(Value::as_str).collect();
        names::list(&all)
    };
    let selectable: Vec<&str> = tree::list(version, "selectableFields")
        .iter()
        .map(|it| tree::text(it, "jsonPath").trim_start_matches('.'))
        .collect();
    let below = tree::at(version, "subresources");
    let has_status = !tree::at(below, "status").is_null();
    let below = names::Below {
        group: names::text(group)?,
        version: names::text(tree::text(version, "name"))?,
        kind: name("kind")?,
        has_scale: !tree::at(below, "scale").is_null(),
        has_status,
    };
    let resource = name("plural")?;
    Ok(Kind {
        group: below.group,
        version: below.version,
        kind: below.kind,
        resource,
        singular: name("singular")?,
        scope: match tree::text(definition, "spec.scope") {
            "Cluster" => Scope::Cluster,
            _ => Scope::Namespaced,
        },
        short_names: texts("shortNames")?,
        categories: texts("categories")?,
        subresources: names::subresources(below, STATUS)?,
        storage: Storage::Stored(Stored {
            group: below.group,
            resource,
            api_version: names::text(&format!("{group}/{stored}"))?,
            kind: below.kind,
            version: 1,
            from_storage: as_stored,
            to_storage: as_stored,
        }),
        strategy: if has_status { WITH_STATUS } else { WITHOUT_STATUS },
        fields: names::fields(&selectable)?,
        custom: Some(Arc::new(custom(definition, version, schemas)?)),
        ..Kind::PLAIN
    })
}

fn custom(definition: &Value, version: &Value, schemas: &Arc<Versions>) -> Result<Custom, String> {
    let (group, name) = (tree::text(definition, "spec.group"), tree::text(version, "name"));
    let accepted = tree::at(definition, "status.acceptedNames");
    let kind = tree::text(accepted, "kind");
    let structural = schemas.get(&api_version(definition, version));
    let structural = structural.expect("each served version has its schema").clone();
    let (columns, paths) = printed(version)?;
    let list_kind = match tree::text(accepted, "listKind") {
        "" => format!("{kind}List"),
        it => it.to_owned(),
    };
    Ok(Custom {
        schema: structural.fields(group, name, kind),
        structural,
        versions: schemas.clone(),
        columns,
        paths,
        scale: scale_paths(tree::at(version, "subresources.scale")),
        list_kind,
        deprecation: deprecation(definition, version),
        converter: (tree::text(definition, "spec.conversion.strategy") == "Webhook")
            .then(|| tree::at(definition, "spec.conversion.webhook").clone()),
    })
}

/// The columns of a version; its age alone when it names none. A path that is not understood ends them, as upstream does.
fn printed(version: &Value) -> Result<(Vec<Column>, Vec<JsonPath>), String> {
    let (mut columns, mut paths) = (vec![Column::NAME], Vec::new());
    let given = tree::list(version, "additionalPrinterColumns");
    for it in given {
        let text = tree::text(it, "jsonPath");
        let Some(path) = JsonPath::parse(text) else { break };
        let description = match tree::text(it, "description") {
            "" => format!("Custom resource definition column (in JSONPath format): {text}"),
            it => it.to_owned(),
        };
        columns.push(Column {
            name: names::text(tree::text(it, "name"))?,
            kind: match tree::text(it, "type") {
                "integer" => ColumnKind::Integer,
                "number" => ColumnKind::Number,
                "boolean" => ColumnKind::Boolean,
                "date" => ColumnKind::Date,
                _ => ColumnKind::Text,
            },
            description: names::text(&description)?,
            format: names::text(tree::text(it, "format"))?,
            priority: tree::integer(it, "priority").and_then(|it| it.try_into().ok()).unwrap_or(0),
        });
        paths.push(path);
    }
    if given.is_empty() {
        columns.push(Column { kind: ColumnKind::Date, ..Column::AGE });
        paths.extend(JsonPath::parse(".metadata.creationTimestamp"));
    }
    Ok((columns, paths))
}

fn cell(kind: ColumnKind, value: Option<&Value>, now: Timestamp) -> Value {
    let Some(value) = value else { return Value::Null };
    match (kind, value) {
        (ColumnKind::Text | ColumnKind::Name, Value::Null) => json!("<no value>"),
        (ColumnKind::Text | ColumnKind::Name, Value::String(_)) => value.clone(),
        (ColumnKind::Text | ColumnKind::Name, Value::Number(it)) if it.is_f64() => {
            json!(it.as_f64().unwrap_or_default().to_string())
        }
        (ColumnKind::Text | ColumnKind::Name, _) => json!(value.to_string()),
        (ColumnKind::Integer, Value::Number(it)) => match it.as_i64() {
            Some(it) => json!(it),
            // A column of whole numbers shows the whole part.
            None => json!(it.as_f64().unwrap_or_default() as i64),
        },
        (ColumnKind::Number, Value::Number(_)) | (ColumnKind::Boolean, Value::Bool(_)) => {
            value.clone()
        }
        (ColumnKind::Date, Value::String(it)) if it.is_empty() => table::since(None, now),
        (ColumnKind::Date, Value::String(it)) => match it.parse() {
            Ok(then) => table::since(Some(then), now),
            Err(_) => json!("<invalid>"),
        },
        _ => Value::Null,
    }
}

fn scale_paths(scale: &Value) -> Option<ScalePaths> {
    let path = |field| tree::text(scale, field).trim_start_matches('.').to_owned();
    (!scale.is_null()).then(|| ScalePaths {
        spec_replicas: path("specReplicasPath"),
        status_replicas: path("statusReplicasPath"),
        selector: Some(path("labelSelectorPath")).filter(|it| !it.is_empty()),
    })
}

/// Replicas that no `Scale` could show.
fn not_a_count(object: &Value, path: &str) -> Option<FieldError> {
    let value = tree::at(object, path);
    let why = match value.as_i64() {
        _ if value.is_null() => return None,
        Some(..0) => "should be a non-negative integer".to_owned(),
        Some(it) if it > i64::from(i32::MAX) => {
            format!("should be less than or equal to {}", i32::MAX)
        }
        Some(_) => return None,
        None => "should be an integer".to_owned(),
    };
    Some(FieldError::invalid(Path::new(&format!(".{path}")), value.clone(), why))
}

/// The warning of a deprecated version: its own, or which newer one to use.
fn deprecation(definition: &Value, version: &Value) -> Option<String> {
    if !tree::is_true(version, "deprecated") {
        return None;
    }
    if let Some(own) = tree::at(version, "deprecationWarning").as_str() {
        return Some(own.to_owned());
    }
    let (group, name) = (tree::text(definition, "spec.group"), tree::text(version, "name"));
    let kind = tree::text(definition, "spec.names.kind");
    let newest = tree::list(definition, "spec.versions")
        .iter()
        .filter(|it| tree::is_true(it, "served") && !tree::is_true(it, "deprecated"))
        .map(|it| tree::text(it, "name"))
        .filter(|it| VersionOrder::of(it) > VersionOrder::of(name))
        .max_by_key(|it| VersionOrder::of(it));
    let instead = newest.map(|it| format!("; use {group}/{it} {kind}")).unwrap_or_default();
    Some(format!("{group}/{name} {kind} is deprecated{instead}"))
}

/// Finalizers that may be mistaken for somebody else's: told when they are added.
pub(crate) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let had: BTreeSet<&str> = old.into_iter().flat_map(meta::finalizers).collect();
    let mut added = meta::finalizers(new);
    added.retain(|it| !had.contains(it));
    added.sort_unstable();
    added.dedup();
    let mut warnings = Vec::new();
    for it in added {
        let told = |why: &str| format!("metadata.finalizers: {}: {why}", quote(it));
        warnings.extend(crate::names::qualified_name(it).iter().map(|why| told(why)));
        if !it.contains('/') && !meta::validate::STANDARD_FINALIZERS.contains(&it) {
            warnings.push(told("prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers"));
        }
    }
    warnings
}

/// Everything counts as a change of the object but its metadata, and its status where that is written apart.
const WITHOUT_STATUS: Strategy = Strategy {
    prepare_create: |object| meta::put_generation(object, 1),
    prepare_update: count_changes,
    put_without_revision: PutWithoutRevision::Refuse,
    ..Strategy::PLAIN
};

const WITH_STATUS: Strategy = Strategy {
    prepare_create: |object| {
        tree::remove(object, "status");
        meta::put_generation(object, 1);
    },
    prepare_update: |new, old| {
        tree::copy(new, old, "status");
        count_changes(new, old);
    },
    ..WITHOUT_STATUS
};

/// The status alone, and who wrote it. `Custom::validate` checks the whole object.
const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        let mut kept = old.clone();
        for field in ["status", "metadata.managedFields", "metadata.resourceVersion"] {
            tree::copy(&mut kept, new, field);
        }
        *new = kept;
    },
    validate: |_, _| Vec::new(),
};

fn count_changes(new: &mut Value, old: &Value) {
    let content = |it: &Value| {
        let mut it = it.clone();
        tree::remove(&mut it, "metadata");
        it
    };
    let changed = content(new) != content(old);
    writes::bump_generation(new, old, changed);
}

#[cfg(test)]
mod tests;
