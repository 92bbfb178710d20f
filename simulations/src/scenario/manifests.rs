//! The user's manifests: parsing YAML documents, and resolving their kinds and API paths.

use std::sync::Arc;

use kactor_objects::registry::Kind;
use kactor_objects::{meta, registry};
use serde_json::Value;

/// Parses all objects in a YAML text. Lists are flattened and empty documents skipped.
pub(super) fn parse_documents(text: &str) -> Result<Vec<Value>, String> {
    let documents =
        kactor_api::yaml::parse_documents(text).map_err(|it| format!("invalid YAML: {it}"))?;
    let mut objects = Vec::new();
    for document in documents {
        match document {
            Value::Null => {}
            Value::Object(ref fields) if meta::kind(&document) == "List" => {
                let items = fields.get("items").and_then(Value::as_array);
                objects.extend(items.into_iter().flatten().cloned());
            }
            other => objects.push(other),
        }
    }
    Ok(objects)
}

/// Checks that the object can be applied.
pub(super) fn validate(object: &Value) -> Result<(), String> {
    path_of(object).map(drop)
}

/// Returns the object's API path.
pub(super) fn path_of(object: &Value) -> Result<String, String> {
    let (version, kind, name) = (meta::api_version(object), meta::kind(object), meta::name(object));
    if version.is_empty() || kind.is_empty() {
        return Err("a manifest lacks apiVersion or kind".to_owned());
    }
    let descriptor = registry()
        .by_api_version(version, kind)
        .ok_or_else(|| format!("kind {kind} of {version} is not served by this kactor"))?;
    if name.is_empty() {
        return Err(format!("a manifest of kind {kind} lacks metadata.name"));
    }
    let namespace = Some(meta::namespace(object)).filter(|it| !it.is_empty());
    Ok(object_path(descriptor, namespace.unwrap_or("default"), name))
}

/// Returns the API path of a named object of `kind`.
pub(super) fn object_path(kind: &Kind, namespace: &str, name: &str) -> String {
    let root = if kind.group.is_empty() { "/api" } else { "/apis" };
    let version = kind.api_version();
    let resource = kind.resource;
    match kind.is_namespaced() {
        true => format!("{root}/{version}/namespaces/{namespace}/{resource}/{name}"),
        false => format!("{root}/{version}/{resource}/{name}"),
    }
}

/// Resolves a plural, singular or short name to its kind, as kubectl does.
pub(super) fn kind_of(name: &str) -> Result<&'static Kind, String> {
    let name = name.to_lowercase();
    let matches_name = |it: &&'static Arc<Kind>| {
        it.storage_info().is_some()
            && (it.resource == name || it.singular == name || it.short_names.contains(&&*name))
    };
    let kind = registry().iter().find(matches_name).map(|it| &**it);
    kind.ok_or_else(|| format!("unknown resource type {name:?}"))
}
