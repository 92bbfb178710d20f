//! The `Table` representation of objects, which `kubectl get` prints.
//!
//! A kind's registry entry or CRD defines its columns and how to compute the cells. Columns with a priority above 0
//! appear only in wide output. A kind without a printer shows name and age.

use kactor_json::{Value, json};
use kactor_protocol::Timestamp;

use crate::descriptor::Kind;

pub use crate::printer::{
    Column, ColumnKind, ListPrinter, Printer, TimedCell, age, or_none, since,
};

/// How much of its object each row includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

impl IncludeObject {
    /// Parses the `includeObject` query parameter. An empty string selects the default.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "None" => Some(Self::None),
            "" | "Metadata" => Some(Self::Metadata),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

/// Builds one table row. `object` is in its served form, including the resource version.
pub fn row(kind: &Kind, object: &Value, include: IncludeObject, now: Timestamp) -> Value {
    let cells = kind.cells(object, now);
    debug_assert!(cells.len() >= kind.columns().len());
    let mut row = json!({ "cells": cells });
    if let Some(conditions) = (kind.row_conditions)(object) {
        row["conditions"] = conditions;
    }
    match include {
        IncludeObject::None => row["object"] = Value::Null,
        IncludeObject::Metadata => {
            row["object"] = partial_object_metadata(object, "meta.k8s.io/v1")
        }
        IncludeObject::Object => row["object"] = object.clone(),
    }
    row
}

/// The `PartialObjectMetadata` of an object. `api_version` is `meta.k8s.io/v1` or `v1beta1`.
pub fn partial_object_metadata(object: &Value, api_version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": api_version,
        "metadata": object.get("metadata").cloned().unwrap_or_else(|| json!({})),
    })
}

/// Builds the table. `metadata` is the list metadata (`resourceVersion`, `continue`, `remainingItemCount`). A watch
/// sends the columns only with its first event, and uses `ColumnDefinitions::Omitted` afterward.
pub fn table(kind: &Kind, metadata: Value, rows: Vec<Value>, columns: ColumnDefinitions) -> Value {
    let columns: Value = match columns {
        ColumnDefinitions::Included => {
            Value::Array(kind.columns().iter().map(|it| it.to_json()).collect())
        }
        ColumnDefinitions::Omitted => Value::Null,
    };
    json!({
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": metadata,
        "columnDefinitions": columns,
        "rows": rows,
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnDefinitions {
    Included,
    Omitted,
}

#[cfg(test)]
mod tests;
