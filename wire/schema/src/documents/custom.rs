//! Custom resources in the OpenAPI documents: their definition names, and their CRD schemas in v2 and v3.
//!
//! Reference: Kubernetes apiextensions-apiserver pkg/controller/openapi/builder.

use super::descriptions::Descriptions;
use super::rendering::Dialect;
use super::{CrdSchemaLookup, ServedKind};
use kactor_json::{Value, json};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// The built-in definitions that custom resources reference.
pub(super) const REFERENCES: [&str; 2] = [OBJECT_META, LIST_META];
/// The kind from which the descriptions of the common fields are taken.
const DESCRIPTION_SOURCE_KIND: &str = "io.k8s.api.core.v1.ConfigMap";
const DESCRIPTION_SOURCE_LIST_KIND: &str = "io.k8s.api.core.v1.ConfigMapList";

/// Returns a name such as `com.example.v1.Widget`, with the group's labels reversed.
pub(super) fn definition_name(group: &str, version: &str, kind: &str) -> String {
    let mut segments: Vec<&str> = group.split('.').rev().collect();
    segments.extend([version, kind]);
    segments.join(".")
}

/// Returns the definitions of a custom resource and its list, or none for a built-in kind.
pub(super) fn definitions(
    kind: &ServedKind,
    schemas: &CrdSchemaLookup,
    dialect: Dialect,
    descriptions: &Descriptions,
) -> Vec<(String, Value)> {
    if kind.custom.is_none() {
        return Vec::new();
    }
    let preserve_unknown = || json!({ "x-kubernetes-preserve-unknown-fields": true });
    let mut crd_schema = schemas(kind).filter(Value::is_object).unwrap_or_else(preserve_unknown);
    if dialect == Dialect::V2 && preserves_unknown_fields(&crd_schema) {
        // In v2, clients treat the listed properties as the only allowed ones, so list none.
        crd_schema = json!({ "type": "object" });
    } else {
        if dialect == Dialect::V2 {
            downgrade_to_v2(&mut crd_schema);
        }
        complete_embedded_resources(&mut crd_schema, dialect, descriptions);
        add_common_fields(
            &mut crd_schema,
            (DESCRIPTION_SOURCE_KIND, OBJECT_META),
            dialect,
            descriptions,
        );
    }
    let name = definition_name(&kind.group, &kind.version, &kind.kind);
    let items = json!({ "type": "array", "items": dialect.reference(&name) });
    let mut list = json!({ "required": ["items"], "properties": { "items": items } });
    add_common_fields(&mut list, (DESCRIPTION_SOURCE_LIST_KIND, LIST_META), dialect, descriptions);
    let named_definition = |name: String, mut schema: Value| {
        let gvk = json!({ "group": kind.group, "version": kind.version, "kind": name });
        schema["x-kubernetes-group-version-kind"] = json!([gvk]);
        (definition_name(&kind.group, &kind.version, &name), schema)
    };
    vec![
        named_definition(kind.kind.clone(), crd_schema),
        named_definition(format!("{}List", kind.kind), list),
    ]
}

/// Adds the common fields `apiVersion`, `kind` and `metadata`.
fn add_common_fields(
    schema: &mut Value,
    (description_source, metadata): (&str, &str),
    dialect: Dialect,
    descriptions: &Descriptions,
) {
    let metadata = match dialect {
        Dialect::V2 => dialect.reference(metadata),
        Dialect::V3 => json!({ "allOf": [dialect.reference(metadata)] }),
    };
    let text = json!({ "type": "string" });
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    for (field, mut property) in
        [("apiVersion", text.clone()), ("kind", text), ("metadata", metadata)]
    {
        if let Some(text) = descriptions.for_field(description_source, field) {
            property["description"] = json!(text);
        }
        schema["properties"][field] = property;
    }
    schema["type"] = json!("object");
}

/// Adds the common fields to embedded resources, and makes `apiVersion` and `kind` required.
fn complete_embedded_resources(schema: &mut Value, dialect: Dialect, descriptions: &Descriptions) {
    let Some(fields) = schema.as_object_mut() else { return };
    for keyword in ["additionalProperties", "items"] {
        if let Some(inner) = fields.get_mut(keyword) {
            complete_embedded_resources(inner, dialect, descriptions);
        }
    }
    if let Some(properties) = fields.get_mut("properties").and_then(Value::as_object_mut) {
        properties
            .values_mut()
            .for_each(|it| complete_embedded_resources(it, dialect, descriptions));
    }
    let is_resource = schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
    if !is_resource || (dialect == Dialect::V2 && preserves_unknown_fields(schema)) {
        return;
    }
    add_common_fields(schema, (DESCRIPTION_SOURCE_KIND, OBJECT_META), dialect, descriptions);
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    for field in ["apiVersion", "kind"] {
        if !required.iter().any(|it| it == field) {
            required.push(json!(field));
        }
    }
    schema["required"] = json!(required);
}

/// Whether the schema preserves unknown fields.
fn preserves_unknown_fields(schema: &Value) -> bool {
    schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true))
}

/// Removes what OpenAPI v2 cannot express: `allOf`, `anyOf`, `oneOf` and `not` are dropped, and schemas that are
/// nullable or preserve unknown fields lose their type.
fn downgrade_to_v2(schema: &mut Value) {
    let Some(fields) = schema.as_object_mut() else { return };
    for keyword in ["allOf", "anyOf", "not", "oneOf"] {
        fields.remove(keyword);
    }
    let is_nullable = fields.remove("nullable") == Some(Value::Bool(true));
    let preserves_unknown =
        fields.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true));
    if is_nullable || preserves_unknown {
        for keyword in ["additionalProperties", "items", "properties", "type"] {
            fields.remove(keyword);
        }
    }
    for keyword in ["additionalProperties", "items"] {
        if let Some(inner) = fields.get_mut(keyword) {
            downgrade_to_v2(inner);
        }
    }
    if let Some(properties) = fields.get_mut("properties").and_then(Value::as_object_mut) {
        properties.values_mut().for_each(downgrade_to_v2);
    }
}
