//! Derives CEL types from a CRD's structural schema, with the size limits that cost estimation needs.

use std::collections::BTreeMap;

use kactor_json::Value as Json;

use crate::declaration::Type;
use crate::estimate::{bytes_min, size_max};
use crate::limits::REQUEST_BYTES_MAX;

/// A type and the minimum serialized size of its values.
struct SizedType {
    ty: Type,
    bytes_min: u64,
}

impl Type {
    /// The type that a schema describes, named `name`. Returns `None` if expressions cannot access it: the schema has
    /// no type, or only preserves unknown fields.
    ///
    /// The root of a resource always has `apiVersion`, `kind`, `metadata.name` and `metadata.generateName`.
    pub fn from_schema(schema: &Json, name: &str) -> Option<Type> {
        convert_schema(schema, name, false).map(|it| it.ty)
    }

    /// Like `from_schema`, for the schema of a complete resource.
    pub fn from_resource_schema(schema: &Json, name: &str) -> Option<Type> {
        convert_schema(schema, name, true).map(|it| it.ty)
    }

    /// The maximum number of characters or elements in a value, which is how often a rule under a list or map can run.
    pub fn size_max(&self) -> u64 {
        size_max(self)
    }
}

fn convert_schema(schema: &Json, name: &str, is_resource: bool) -> Option<SizedType> {
    let flag = |name: &str| schema[name].as_bool() == Some(true);
    let is_resource = is_resource || flag("x-kubernetes-embedded-resource");
    let sized_type = if flag("x-kubernetes-int-or-string") {
        SizedType { ty: Type::Dyn.at_most(string_len_max(schema)), bytes_min: 1 }
    } else if is_resource {
        object_type(schema, name, true)?
    } else {
        match schema["type"].as_str()? {
            "array" => array_type(schema, name)?,
            "object" if schema["additionalProperties"].is_object() => map_type(schema, name)?,
            "object" => object_type(schema, name, false)?,
            "string" => string_type(schema),
            "boolean" => scalar_type(Type::Bool),
            "number" => scalar_type(Type::Double),
            "integer" => scalar_type(Type::Int),
            _ => return None,
        }
    };
    let ty = if flag("nullable") { Type::Nullable(Box::new(sized_type.ty)) } else { sized_type.ty };
    Some(SizedType { ty, ..sized_type })
}

fn scalar_type(ty: Type) -> SizedType {
    let bytes_min = bytes_min(&ty);
    SizedType { ty, bytes_min }
}

fn bound(schema: &Json, name: &str) -> Option<u64> {
    schema[name].as_i64().map(|it| u64::try_from(it).unwrap_or(0))
}

/// The maximum length in bytes, at up to four per code point.
fn string_len_max(schema: &Json) -> u64 {
    let longest = schema["enum"]
        .as_array()
        .and_then(|values| values.iter().filter_map(Json::as_str).map(|it| it.len() as u64).max());
    let bound = bound(schema, "maxLength").map(|it| it.saturating_mul(4));
    bound.or(longest).unwrap_or(REQUEST_BYTES_MAX - 2)
}

fn string_type(schema: &Json) -> SizedType {
    match schema["format"].as_str() {
        Some("byte") => {
            let len_max = bound(schema, "maxLength").unwrap_or(REQUEST_BYTES_MAX - 2);
            SizedType { ty: Type::Bytes.at_most(len_max), bytes_min: 2 }
        }
        Some("duration") => scalar_type(Type::Duration),
        Some("date") => scalar_type(Type::Timestamp),
        Some("date-time") => SizedType { ty: Type::Timestamp, bytes_min: 21 },
        _ => SizedType { ty: Type::String.at_most(string_len_max(schema)), bytes_min: 2 },
    }
}

fn array_type(schema: &Json, name: &str) -> Option<SizedType> {
    let element = convert_schema(&schema["items"], &format!("{name}.@idx"), false)?;
    let len_limit = (REQUEST_BYTES_MAX - 2) / (element.bytes_min + 1);
    let len_max = bound(schema, "maxItems").unwrap_or(len_limit);
    let element = Box::new(element.ty);
    let ty = match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => Type::Set(element),
        Some("map") => {
            Type::MapList { element, keys: string_list(&schema["x-kubernetes-list-map-keys"]) }
        }
        _ => Type::List(element),
    };
    Some(SizedType { ty: ty.at_most(len_max), bytes_min: 2 })
}

fn string_list(list: &Json) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(Json::as_str).map(str::to_owned).collect()
}

fn map_type(schema: &Json, name: &str) -> Option<SizedType> {
    let element = convert_schema(&schema["additionalProperties"], &format!("{name}.@elem"), false)?;
    let len_limit = (REQUEST_BYTES_MAX - 2) / (element.bytes_min + 6);
    let len_max = bound(schema, "maxProperties").unwrap_or(len_limit);
    Some(SizedType { ty: Type::Map(Box::new(element.ty)).at_most(len_max), bytes_min: 2 })
}

fn object_type(schema: &Json, name: &str, is_resource: bool) -> Option<SizedType> {
    let required = string_list(&schema["required"]);
    let mut fields = BTreeMap::new();
    let mut bytes_min = 2;
    for (field, inner) in schema["properties"].as_object().into_iter().flatten() {
        let Some(sized_type) = convert_schema(inner, &format!("{name}.{field}"), false) else {
            continue;
        };
        // A request may omit a required field that has a default, so it does not add to the minimum size.
        if required.contains(&field.to_string()) && inner["default"].is_null() {
            bytes_min += sized_type.bytes_min + field.len() as u64 + 4;
        }
        fields.insert(field.to_string(), sized_type.ty);
    }
    if is_resource {
        let text = || Type::String.at_most(REQUEST_BYTES_MAX - 2);
        let names = ["name", "generateName"].into_iter().map(|it| (it.to_owned(), text()));
        let metadata = Type::Object { name: format!("{name}.metadata"), fields: names.collect() };
        fields.insert("apiVersion".into(), text());
        fields.insert("kind".into(), text());
        fields.insert("metadata".into(), metadata);
    }
    Some(SizedType { ty: Type::Object { name: name.to_owned(), fields }, bytes_min })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn unbounded_lists_are_limited_by_request_size() {
        let text = json!({"type": "string"});
        let object = json!({"type": "object", "required": ["name"], "properties": {"name": text}});
        for (schema, size_max) in [
            (json!({"type": "array", "maxItems": 3, "items": text}), 3),
            (json!({"type": "array", "items": text}), 1_048_575),
            (json!({"type": "array", "items": object}), 241_978),
            (json!({"type": "object", "additionalProperties": text}), 393_215),
            (json!({"type": "string", "maxLength": 10}), 40),
            (json!({"type": "string", "enum": ["a", "abc"]}), 3),
        ] {
            let ty = Type::from_schema(&schema, "self").expect("a type");
            assert_eq!(ty.size_max(), size_max, "{schema}");
        }
        let untyped = json!({"x-kubernetes-preserve-unknown-fields": true});
        assert_eq!(Type::from_schema(&untyped, "self"), None);
        let resource =
            Type::from_resource_schema(&json!({"type": "object"}), "self").expect("a type");
        assert!(resource.field("metadata").and_then(|it| it.field("name")).is_some());
    }
}
