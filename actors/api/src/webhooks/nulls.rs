//! Keeps the nulls that a webhook puts into non-nullable fields of a custom resource, so that validation rejects them.
//!
//! Kubernetes drops such nulls only when it decodes a request. Here, every defaulting drops them.

use kactor_json::Value;
use kactor_objects::registry::Kind;

/// Runs `apply_defaults`, and puts back the nulls that it has removed.
pub(crate) fn keep<T>(
    kind: &Kind,
    object: &mut Value,
    apply_defaults: impl FnOnce(&mut Value) -> T,
) -> T {
    let original = if kind.custom.is_some() { object.clone() } else { Value::Null };
    let result = apply_defaults(object);
    for (name, value) in original.as_object().into_iter().flatten() {
        let is_no_status = name.as_str() == "status" && value.is_null();
        if name.as_str() != "metadata" && !is_no_status {
            restore_field(object, name, value);
        }
    }
    result
}

fn restore_field(parent: &mut Value, name: &str, original: &Value) {
    match parent.get_mut(name) {
        Some(value) => restore_nested(value, original),
        None if original.is_null() => parent[name] = Value::Null,
        None => {}
    }
}

fn restore_nested(value: &mut Value, original: &Value) {
    match (value, original) {
        (value @ Value::Object(_), Value::Object(fields)) => {
            fields.iter().for_each(|(name, it)| restore_field(value, name, it));
        }
        (Value::Array(items), Value::Array(originals)) => {
            items.iter_mut().zip(originals).for_each(|(item, it)| restore_nested(item, it));
        }
        _ => {}
    }
}
