//! JSON merge patch (RFC 7386), the only patch type that a controller's `Plan` uses.

use kactor_cache::Labels;
use serde_json::{Map, Value};

/// Applies a merge patch: objects are merged, `null` removes a field, and any other value replaces it.
pub fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(target) = target else {
        unreachable!("target was just set to an object");
    };
    for (field, value) in fields {
        if value.is_null() {
            target.remove(field);
        } else {
            merge(target.entry(field.as_str()).or_insert(Value::Null), value);
        }
    }
}

/// Builds the patch that replaces `old` with `new`. Removed keys are set to `null`.
pub(crate) fn replace_map_patch(old: &Labels, new: &Labels) -> Value {
    let removed =
        old.keys().filter(|it| !new.contains_key(*it)).map(|it| (it.clone(), Value::Null));
    let updated = new.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
    Value::Object(removed.chain(updated).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn merges_objects_removes_nulls_and_replaces_arrays() {
        let mut target = json!({"a": {"b": 1, "c": 2}, "l": [1, 2]});
        merge(&mut target, &json!({"a": {"b": null, "d": {"e": null}}, "l": [3]}));
        assert_eq!(target, json!({"a": {"c": 2, "d": {}}, "l": [3]}));
    }
}
