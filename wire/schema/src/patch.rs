//! JSON patch (RFC 6902), JSON merge patch (RFC 7386) and strategic merge patch.
//!
//! Server-side apply needs field ownership and is in `managed`. No patch can make an object exceed the depth or size
//! limits, although RFC 6902 `copy` operations can double its size each time.

mod json;
pub mod strategic;

pub use json::{
    JSON_PATCH_COPY_BYTES_MAX, JSON_PATCH_OPERATIONS_MAX, JSON_PATCH_STEPS_MAX, json_patch,
    json_patch_unknown_fields,
};
pub use strategic::strategic_merge;

use kactor_json::{Map, Value};

/// A failed patch. `Malformed` is 400, `Inapplicable` and `TestFailed` are 422, and `TooLarge` is 413.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is not well-formed.
    #[error("{0}")]
    Malformed(String),
    /// A well-formed patch that cannot be applied to this document: a missing path or an invalid directive.
    #[error("{0}")]
    Inapplicable(String),
    /// A `test` operation found another value at this path.
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    #[error("{0}")]
    TooLarge(String),
}

/// Merges by RFC 7386: nulls remove, objects merge, everything else replaces.
pub fn merge_patch(document: &Value, patch: &Value) -> Result<Value, PatchError> {
    if !patch.is_object() {
        return Err(PatchError::Malformed("a merge patch must be a JSON object".to_owned()));
    }
    let mut result = document.clone();
    merge(&mut result, patch);
    Ok(result)
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else { return target.clone_from(patch) };
    let mut fields = match target.take() {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    for (name, value) in patch {
        match value {
            Value::Null => drop(fields.remove(name)),
            _ => merge(fields.get_or_insert(name, Value::Null), value),
        }
    }
    *target = Value::Object(fields);
}

#[cfg(test)]
mod tests;
