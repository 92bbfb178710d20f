//! Keeps the nulls that a webhook puts into non-nullable fields of a custom resource, so that validation rejects them.
//!
//! Kubernetes drops such nulls only when it decodes a request. Here, every defaulting drops them.

use kactor_json::Value;

/// Puts back the nulls that defaulting has removed, within the top-level fields that `is_written` selects.
pub(crate) fn restore(defaulted: &mut Value, original: &Value, is_written: impl Fn(&str) -> bool) {
    for (name, value) in original.as_object().into_iter().flatten() {
        let is_no_status = name.as_str() == "status" && value.is_null();
        if name.as_str() != "metadata" && !is_no_status && is_written(name) {
            restore_field(defaulted, name, value);
        }
    }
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
