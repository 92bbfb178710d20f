//! What a CRD specifies for one of its versions: the schema, printer columns, scale paths and conversion.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cel::Type;
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_schema::{FieldProblem, Schema};

use super::json_path::JsonPath;
use super::structural::StructuralSchema;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::printer::{self, Column, ColumnKind};

/// The settings of one version of a CRD.
#[derive(Debug)]
pub struct CustomResourceInfo {
    pub(super) structural: Arc<StructuralSchema>,
    pub(super) versions: Arc<SchemasByVersion>,
    pub(super) schema: Schema,
    pub(super) columns: Vec<Column>,
    /// The JSONPath of each column except the first, which is the name.
    pub(super) paths: Vec<JsonPath>,
    pub(super) scale: Option<ScalePaths>,
    pub(super) list_kind: String,
    pub(super) deprecation_warning: Option<String>,
    pub(super) conversion_webhook: Option<Value>,
}

/// The schemas of the versions that are served or were ever stored, by `apiVersion`.
pub(super) type SchemasByVersion = BTreeMap<String, Arc<StructuralSchema>>;

/// The dotted paths of the fields that back the scale subresource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    pub spec_replicas: String,
    pub status_replicas: String,
    /// Points to a string, unlike the label selectors of built-in kinds.
    pub selector: Option<String>,
}

impl CustomResourceInfo {
    /// The schema for managedFields and server-side apply.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Removes unknown fields and returns them.
    pub fn prune(&self, object: &mut Value) -> Vec<FieldProblem> {
        self.structural.prune(object)
    }

    pub fn apply_defaults(&self, object: &mut Value) {
        self.structural.apply_defaults(object);
    }

    /// Applies the defaults of the version that the object is stored in. If the CRD no longer has that version, applies
    /// the defaults of `self`.
    pub fn apply_stored_version_defaults(&self, object: &mut Value) {
        self.versions
            .get(meta::api_version(object))
            .unwrap_or(&self.structural)
            .apply_defaults(object);
    }

    /// Removes the fields that are unknown in `api_version`, which is the storage version.
    pub fn prune_as(&self, api_version: &str, object: &mut Value) {
        let other = self.versions.get(api_version).filter(|it| !Arc::ptr_eq(it, &self.structural));
        if let Some(schema) = other {
            schema.prune(object);
        }
    }

    /// Validates against the schema (including map lists, formats and CEL rules), then validates the scale fields.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = self.structural.validate(new, old);
        if let Some(paths) = &self.scale {
            errors.extend(validate_replicas(new, &paths.spec_replicas));
            errors.extend(validate_replicas(new, &paths.status_replicas));
            errors.extend(paths.selector.as_deref().and_then(|it| validate_selector(new, it)));
        }
        errors
    }

    /// The CEL type of an object.
    pub(crate) fn cel_type(&self, name: &str) -> Type {
        self.structural.cel_type(name)
    }

    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let other_columns = self.columns.iter().skip(1).zip(&self.paths);
        let cells = other_columns.map(|(column, path)| cell(column.kind, path.first(object), now));
        std::iter::once(json!(meta::name(object))).chain(cells).collect()
    }

    pub fn scale(&self) -> Option<&ScalePaths> {
        self.scale.as_ref()
    }

    /// The list kind, such as `WidgetList`.
    pub fn list_kind(&self) -> &str {
        &self.list_kind
    }

    /// The warning returned with every request for this version, if it is deprecated.
    pub fn deprecation_warning(&self) -> Option<&str> {
        self.deprecation_warning.as_deref()
    }

    /// `spec.conversion.webhook`, if the conversion strategy is `Webhook`.
    pub fn conversion_webhook(&self) -> Option<&Value> {
        self.conversion_webhook.as_ref()
    }
}

pub(super) fn cell(kind: ColumnKind, value: Option<&Value>, now: Timestamp) -> Value {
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
            // An integer column truncates the fraction.
            None => json!(it.as_f64().unwrap_or_default() as i64),
        },
        (ColumnKind::Number, Value::Number(_)) | (ColumnKind::Boolean, Value::Bool(_)) => {
            value.clone()
        }
        (ColumnKind::Date, Value::String(it)) if it.is_empty() => printer::since(None, now),
        (ColumnKind::Date, Value::String(it)) => match it.parse::<Timestamp>() {
            // As in Kubernetes, a time in the future has no age, but clocks may differ by a second.
            Ok(then) if then.since(now).as_secs() <= 1 => printer::since(Some(then), now),
            _ => json!("<invalid>"),
        },
        _ => Value::Null,
    }
}

/// Checks that a replica count is valid for a `Scale`.
fn validate_replicas(object: &Value, path: &str) -> Option<FieldError> {
    let value = json::get(object, path);
    let detail = match value.as_i64() {
        _ if value.is_null() => return None,
        Some(..0) => "should be a non-negative integer".to_owned(),
        Some(it) if it > i64::from(i32::MAX) => {
            format!("should be less than or equal to {}", i32::MAX)
        }
        Some(_) => return None,
        None => "should be an integer".to_owned(),
    };
    Some(FieldError::invalid(FieldPath::new(&format!(".{path}")), value.clone(), detail))
}

fn validate_selector(object: &Value, path: &str) -> Option<FieldError> {
    let value = json::get(object, path);
    let error =
        || FieldError::invalid(FieldPath::new(&format!(".{path}")), "", "should be a string");
    (!value.is_null() && !value.is_string()).then(error)
}
