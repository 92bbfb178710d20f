//! The OpenAPI v2 document of all served kinds, as JSON and in gnostic's protobuf form.

use super::custom;
use super::descriptions::Descriptions;
use super::openapi_v3::write_object;
use super::operations::{self, OpenApiOperation, Parameter, ParameterLocation, PathItem};
use super::protobuf::ProtoMessage;
use super::rendering::{Dialect, definition, referenced_definitions};
use super::{AggregatedOpenApi, CrdSchemaLookup, ServedKind};
use kactor_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::io::{self, Write};

const RESPONSE_TYPES: [&str; 2] = ["application/json", "application/yaml"];

fn info() -> Value {
    json!({ "title": "Kubernetes", "version": crate::schema::kubernetes_version() })
}

fn security_definitions() -> Value {
    json!({ "BearerToken": {
        "type": "apiKey", "name": "authorization", "in": "header",
        "description": "Bearer Token authentication",
    } })
}

pub(super) fn write(
    kinds: &[ServedKind],
    schemas: &CrdSchemaLookup,
    aggregated: &AggregatedOpenApi,
    out: &mut dyn Write,
) -> io::Result<()> {
    let paths = operations::paths(kinds);
    let descriptions = Descriptions::load();
    write!(out, r#"{{"swagger":"2.0","info":{},"paths":"#, info())?;
    let local_paths = paths.iter().map(|path| (path.path.as_str(), path_item(path)));
    write_object(
        out,
        local_paths.chain(aggregated.paths.iter().map(|it| (it.0.as_str(), it.1.clone()))),
    )?;
    write!(out, r#","definitions":"#)?;
    let names = referenced_definitions(&paths);
    let built_in =
        names.iter().map(|it| ((*it).to_owned(), definition(it, Dialect::V2, &descriptions)));
    let custom_definitions =
        |kind: &ServedKind| custom::definitions(kind, schemas, Dialect::V2, &descriptions);
    let aggregated_schemas = aggregated_definitions(aggregated, &names);
    let aggregated_schemas =
        aggregated_schemas.map(|(name, schema)| (name.to_owned(), schema.clone()));
    write_object(
        out,
        built_in.chain(kinds.iter().flat_map(custom_definitions)).chain(aggregated_schemas),
    )?;
    let definitions = security_definitions();
    write!(out, r#","securityDefinitions":{definitions},"security":[{{"BearerToken":[]}}]}}"#)
}

/// Returns the aggregated definitions, except those with the name of a local one, which describe the same Go type.
fn aggregated_definitions<'a>(
    aggregated: &'a AggregatedOpenApi,
    local_names: &'a BTreeSet<&'static str>,
) -> impl Iterator<Item = (&'a str, &'a Value)> {
    let definitions = aggregated.definitions.iter().map(|(name, schema)| (name.as_str(), schema));
    definitions.filter(|(name, _)| !local_names.contains(name))
}

/// Encodes the same document as gnostic's `openapi.v2.Document`.
pub(super) fn protobuf(
    kinds: &[ServedKind],
    schemas: &CrdSchemaLookup,
    aggregated: &AggregatedOpenApi,
) -> Vec<u8> {
    let paths = operations::paths(kinds);
    let descriptions = Descriptions::load();
    let mut path_items = ProtoMessage::default();
    for path in &paths {
        path_items.named(2, &path.path, ProtoMessage::path_item(&path_item(path)));
    }
    for (path, item) in &aggregated.paths {
        path_items.named(2, path, ProtoMessage::path_item(item));
    }
    let mut definitions = ProtoMessage::default();
    let names = referenced_definitions(&paths);
    for name in &names {
        let schema = definition(name, Dialect::V2, &descriptions);
        definitions.named(1, name, ProtoMessage::schema(&schema));
    }
    for (name, schema) in
        kinds.iter().flat_map(|kind| custom::definitions(kind, schemas, Dialect::V2, &descriptions))
    {
        definitions.named(1, &name, ProtoMessage::schema(&schema));
    }
    for (name, schema) in aggregated_definitions(aggregated, &names) {
        definitions.named(1, name, ProtoMessage::schema(schema));
    }
    ProtoMessage::document(&info(), path_items, definitions, &security_definitions())
}

fn path_item(path: &PathItem) -> Value {
    let parameters: Vec<Value> = path.parameters.iter().map(parameter).collect();
    let mut item = Map::from_iter([("parameters".to_owned(), json!(parameters))]);
    for it in &path.operations {
        item.insert(it.method.to_owned(), operation(it));
    }
    Value::Object(item)
}

fn parameter(parameter: &Parameter) -> Value {
    let mut value = json!({
        "name": parameter.name,
        "description": parameter.description,
        "type": parameter.type_name,
        "uniqueItems": true,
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
    let schema = match &operation.response {
        Some(definition) => Dialect::V2.reference(definition),
        None => json!({ "type": "string" }),
    };
    let mut responses: Map = operation
        .codes
        .iter()
        .map(|&code| (code.to_owned(), json!({ "description": "OK", "schema": schema })))
        .collect();
    responses.insert("401", json!({ "description": "Unauthorized" }));
    let mut parameters: Vec<Value> = Vec::new();
    if let Some(body) = &operation.body {
        let required = operation.method != "delete";
        let schema = Dialect::V2.reference(body);
        parameters
            .push(json!({ "name": "body", "in": "body", "required": required, "schema": schema }));
    }
    parameters.extend(operation.parameters.iter().map(parameter));
    let mut value = json!({
        "tags": [operation.tag],
        "description": operation.description,
        "operationId": operation.id,
        "consumes": operation.consumes,
        "produces": if operation.response.is_some() { &RESPONSE_TYPES[..] } else { &["text/plain"][..] },
        "schemes": ["https"],
        "parameters": parameters,
        "responses": responses,
    });
    operation.add_extensions(&mut value);
    value
}
