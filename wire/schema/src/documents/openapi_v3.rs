//! The OpenAPI v3 document of one group version, which `kubectl explain` and client-side validation use.

use super::custom;
use super::descriptions::Descriptions;
use super::operations::{self, OpenApiOperation, Parameter, ParameterLocation, PathItem};
use super::rendering::{Dialect, definition, referenced_definitions};
use super::{CrdSchemaLookup, ServedKind};
use kactor_json::{Map, Value, json};
use std::io::{self, Write};

const RESPONSE_TYPES: [&str; 2] = ["application/json", "application/yaml"];

pub(super) fn write(
    kinds: &[ServedKind],
    schemas: &CrdSchemaLookup,
    out: &mut dyn Write,
) -> io::Result<()> {
    let paths = operations::paths(kinds);
    let descriptions = Descriptions::load();
    let info = json!({ "title": "Kubernetes", "version": crate::schema::kubernetes_version() });
    write!(out, r#"{{"openapi":"3.0.0","info":{info},"paths":"#)?;
    let items = paths.iter().map(|path| (path.path.as_str(), path_item(path)));
    write_object(out, items)?;
    write!(out, r#","components":{{"schemas":"#)?;
    let names = referenced_definitions(&paths);
    let built_in = names.iter().map(|it| {
        let mut schema = definition(it, Dialect::V3, &descriptions);
        retain_served_kinds(&mut schema, kinds);
        ((*it).to_owned(), schema)
    });
    let custom_definitions =
        |kind: &ServedKind| custom::definitions(kind, schemas, Dialect::V3, &descriptions);
    write_object(out, built_in.chain(kinds.iter().flat_map(custom_definitions)))?;
    let security = json!({
        "BearerToken": { "type": "apiKey", "name": "authorization", "in": "header",
                         "description": "Bearer Token authentication" },
    });
    write!(out, r#","securitySchemes":{security}}}}}"#)
}

/// DeleteOptions and WatchEvent are kinds of every group. Keeps only their entries for the document's group version and
/// the core group.
fn retain_served_kinds(schema: &mut Value, served: &[ServedKind]) {
    let kinds = schema.get_mut("x-kubernetes-group-version-kind").and_then(Value::as_array_mut);
    if let (Some(kinds), Some(first_served)) = (kinds.filter(|it| it.len() > 1), served.first()) {
        kinds.retain(|it| {
            it["group"] == ""
                || (it["group"] == first_served.group && it["version"] == first_served.version)
        });
    }
}

/// Writes an object one value at a time, so that only one is in memory.
pub(super) fn write_object<N: AsRef<str>>(
    out: &mut dyn Write,
    entries: impl Iterator<Item = (N, Value)>,
) -> io::Result<()> {
    write!(out, "{{")?;
    for (index, (name, value)) in entries.enumerate() {
        let comma = if index > 0 { "," } else { "" };
        write!(out, "{comma}{}:{value}", Value::from(name.as_ref()))?;
    }
    write!(out, "}}")
}

fn path_item(path: &PathItem) -> Value {
    let mut item = json!({});
    add_parameters(&mut item, &path.parameters);
    for it in &path.operations {
        item[it.method] = operation(it);
    }
    item
}

/// Adds the parameters. An empty list is omitted, so that a Go client gets the same document after encoding and
/// decoding it.
fn add_parameters(target: &mut Value, parameters: &[Parameter]) {
    if !parameters.is_empty() {
        target["parameters"] = parameters.iter().map(parameter).collect();
    }
}

fn parameter(parameter: &Parameter) -> Value {
    let mut value = json!({
        "name": parameter.name,
        "description": parameter.description,
        "schema": { "type": parameter.type_name, "uniqueItems": true },
    });
    match parameter.location {
        ParameterLocation::Query => value["in"] = json!("query"),
        ParameterLocation::Path => {
            value["in"] = json!("path");
            value["required"] = json!(true);
        }
    }
    value
}

fn operation(operation: &OpenApiOperation) -> Value {
    let content = |types: &[&str], schema: &Value| -> Map {
        types.iter().map(|&name| (name.to_owned(), json!({ "schema": schema }))).collect()
    };
    let response = match &operation.response {
        Some(definition) => content(&RESPONSE_TYPES, &Dialect::V3.reference(definition)),
        None => content(&["text/plain"], &json!({ "type": "string" })),
    };
    let mut responses: Map = operation
        .codes
        .iter()
        .map(|&code| (code.to_owned(), json!({ "description": "OK", "content": response })))
        .collect();
    responses.insert("401", json!({ "description": "Unauthorized" }));
    let mut value = json!({
        "tags": [operation.tag],
        "description": operation.description,
        "operationId": operation.id,
        "responses": responses,
    });
    add_parameters(&mut value, &operation.parameters);
    operation.add_extensions(&mut value);
    if let Some(body) = &operation.body {
        let schema = Dialect::V3.reference(body);
        value["requestBody"] = json!({ "content": content(operation.consumes, &schema) });
    }
    value
}
