//! Validates the keys and the total size of an object's annotations.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

pub fn validate(object: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut bytes) = (Vec::new(), 0);
    for (key, value) in json::entries(object, "metadata.annotations") {
        bytes += key.len() + value.as_str().map_or(0, str::len);
        for detail in names::qualified_name(&key.to_lowercase()) {
            errors.push(FieldError::invalid(path.clone(), key, detail));
        }
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), ANNOTATIONS_BYTES_MAX));
    }
    errors
}
