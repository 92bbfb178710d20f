//! Renders definitions as JSON schemas for OpenAPI v2 and v3, and finds the definitions that kinds reference.

use super::custom;
use super::descriptions::Descriptions;
use super::operations::PathItem;
use crate::schema::{
    self, FieldSchema, ListType, NodeShape, PatchStrategy, Scalar, SchemaNode, TypeDefinition,
};
use kactor_json::{Map, Value, json};
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    V2,
    V3,
}

impl Dialect {
    pub fn reference(self, definition: &str) -> Value {
        match self {
            Dialect::V2 => json!({ "$ref": format!("#/definitions/{definition}") }),
            Dialect::V3 => json!({ "$ref": format!("#/components/schemas/{definition}") }),
        }
    }
}

/// Returns the names of all built-in definitions that these paths reference, transitively.
pub(super) fn referenced_definitions(paths: &[PathItem]) -> BTreeSet<&'static str> {
    let operations = paths.iter().flat_map(|path| &path.operations);
    let mut pending: Vec<&'static str> = Vec::new();
    for name in operations.flat_map(|operation| operation.body.iter().chain(&operation.response)) {
        match schema::definition(name) {
            Some((definition, _)) => pending.push(&definition.name),
            None => pending.extend(custom::REFERENCES),
        }
    }
    // Kubernetes documents watches of built-in kinds, and client generators expect the event type.
    let lists = paths.iter().flat_map(|path| &path.operations).filter(|it| it.action == "list");
    if lists.filter_map(|it| it.response.as_deref()).any(|it| schema::definition(it).is_some()) {
        pending.push("io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent");
    }
    let mut names = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if !names.insert(name) {
            continue;
        }
        if let Some((_, node)) = schema::definition(name)
            && let NodeShape::Struct(fields) = node.shape()
        {
            pending.extend(fields.fields().filter_map(|field| referenced_definition(field.node())));
        }
    }
    names
}

fn referenced_definition(node: SchemaNode<'static>) -> Option<&'static str> {
    match (node.definition(), node.shape()) {
        (Some(definition), _) => Some(&definition.name),
        (None, NodeShape::Map(value)) => referenced_definition(value),
        (None, NodeShape::List(list)) => referenced_definition(list.items),
        (None, _) => None,
    }
}

/// Renders one definition. Panics if the name did not come from `referenced_definitions`.
pub(super) fn definition(name: &str, dialect: Dialect, descriptions: &Descriptions) -> Value {
    let (definition, node) =
        schema::definition(name).expect("the name is that of a built-in definition");
    let mut schema = match node.shape() {
        NodeShape::Struct(fields) => {
            let rendered = fields.fields().map(|field| {
                (field.name().to_owned(), property(definition, field, dialect, descriptions))
            });
            let properties: Map = rendered.collect();
            match properties.is_empty() {
                true => json!({ "type": "object" }),
                false => json!({ "type": "object", "properties": properties }),
            }
        }
        NodeShape::Scalar(scalar) => scalar_schema(scalar, dialect),
        NodeShape::Map(_) | NodeShape::List(_) => json!({}),
    };
    if let Some(text) = descriptions.for_definition(name) {
        schema["description"] = json!(text);
    }
    if !definition.required.is_empty() {
        schema["required"] = json!(definition.required);
    }
    if definition.atomic {
        schema["x-kubernetes-map-type"] = json!("atomic");
    }
    if !definition.kinds.is_empty() {
        let kinds: Vec<Value> = definition
            .kinds
            .iter()
            .map(|kind| json!({ "group": kind.group, "version": kind.version, "kind": kind.kind }))
            .collect();
        schema["x-kubernetes-group-version-kind"] = json!(kinds);
    }
    descriptions.keywords.add_to(&mut schema, name, dialect);
    schema
}

fn property(
    definition: &TypeDefinition,
    field: FieldSchema<'_>,
    dialect: Dialect,
    descriptions: &Descriptions,
) -> Value {
    let mut schema = node_schema(field.node(), dialect);
    // OpenAPI v3 ignores the siblings of a `$ref`, so wrap the reference in `allOf`.
    if dialect == Dialect::V3 && schema.get("$ref").is_some() {
        schema = json!({ "allOf": [schema] });
    }
    if let Some(text) = descriptions.for_field(&definition.name, field.name()) {
        schema["description"] = json!(text);
    }
    if let Some(patch_strategy) = strategy(field.strategy()) {
        schema["x-kubernetes-patch-strategy"] = json!(patch_strategy);
    }
    if let Some(key) = field.merge_key() {
        schema["x-kubernetes-patch-merge-key"] = json!(key);
    }
    if field.granular() {
        schema["x-kubernetes-map-type"] = json!("granular");
    }
    schema
}

fn strategy(strategy: PatchStrategy) -> Option<String> {
    let flags = [
        (strategy.merge, "merge"),
        (strategy.retain_keys, "retainKeys"),
        (strategy.replace, "replace"),
    ];
    let enabled: Vec<&str> =
        flags.into_iter().filter(|(enabled, _)| *enabled).map(|(_, word)| word).collect();
    (!enabled.is_empty()).then(|| enabled.join(","))
}

fn node_schema(node: SchemaNode<'_>, dialect: Dialect) -> Value {
    if let Some(definition) = node.definition() {
        return dialect.reference(&definition.name);
    }
    match node.shape() {
        NodeShape::Scalar(scalar) => scalar_schema(scalar, dialect),
        NodeShape::Map(value) => {
            let mut schema =
                json!({ "type": "object", "additionalProperties": node_schema(value, dialect) });
            if node.is_atomic() {
                schema["x-kubernetes-map-type"] = json!("atomic");
            }
            schema
        }
        NodeShape::List(list) => {
            let mut schema = json!({ "type": "array", "items": node_schema(list.items, dialect) });
            match list.list_type {
                ListType::Atomic => {} // The default. `keywords` adds it where upstream states it explicitly.
                ListType::Set => schema["x-kubernetes-list-type"] = json!("set"),
                ListType::Map => schema["x-kubernetes-list-type"] = json!("map"),
            }
            if !list.keys.is_empty() {
                schema["x-kubernetes-list-map-keys"] = json!(list.keys);
            }
            schema
        }
        NodeShape::Struct(_) => json!({ "type": "object" }),
    }
}

fn scalar_schema(scalar: Scalar, dialect: Dialect) -> Value {
    match (scalar, dialect) {
        (Scalar::Any, _) => json!({}),
        (Scalar::Object, _) => json!({ "type": "object" }),
        (Scalar::Boolean, _) => json!({ "type": "boolean" }),
        (Scalar::Int32, _) => json!({ "type": "integer", "format": "int32" }),
        (Scalar::Int64, _) => json!({ "type": "integer", "format": "int64" }),
        (Scalar::Double, _) => json!({ "type": "number", "format": "double" }),
        (Scalar::Text, _) => json!({ "type": "string" }),
        (Scalar::Bytes, _) => json!({ "type": "string", "format": "byte" }),
        (Scalar::Time | Scalar::MicroTime, _) => json!({ "type": "string", "format": "date-time" }),
        (Scalar::Quantity, Dialect::V2) => json!({ "type": "string" }),
        (Scalar::Quantity, Dialect::V3) => {
            json!({ "oneOf": [{ "type": "string" }, { "type": "number" }] })
        }
        (Scalar::IntOrString, Dialect::V2) => {
            json!({ "type": "string", "format": "int-or-string" })
        }
        (Scalar::IntOrString, Dialect::V3) => {
            json!({ "format": "int-or-string", "oneOf": [{ "type": "integer" }, { "type": "string" }] })
        }
    }
}
