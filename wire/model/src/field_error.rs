//! Field validation errors, formatted exactly like Kubernetes' `field.Error`.
//!
//! Clients and tests match on these messages, so the wording is upstream's (apimachinery, util/validation/field).
//! `FieldPath` builds paths the same way: `spec.containers[0].ports[1].hostPort`, `data[a.b]`.

use std::collections::BTreeMap;
use std::fmt;

use kactor_json::Value;

use crate::json;

/// The path of a field. It is only printed in errors, never parsed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldPath(String);

impl FieldPath {
    pub const ROOT: FieldPath = FieldPath(String::new());

    pub fn new(path: &str) -> Self {
        Self(path.to_owned())
    }

    /// The path of an error about the whole request, which upstream prints as `[]`.
    pub fn unnamed() -> Self {
        Self::new("[]")
    }

    /// Appends a field name, or several separated by dots.
    pub fn child(&self, name: &str) -> Self {
        if self.0.is_empty() {
            return Self::new(name);
        }
        self.with_suffix(".", name, "")
    }

    pub fn index(&self, index: usize) -> Self {
        self.key(&index.to_string())
    }

    /// Appends a map key.
    pub fn key(&self, key: &str) -> Self {
        self.with_suffix("[", key, "]")
    }

    /// Validation builds a path for nearly every field, and `format!` would reallocate twice for each.
    fn with_suffix(&self, opening: &str, text: &str, closing: &str) -> Self {
        Self([self.0.as_str(), opening, text, closing].concat())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The type of a field error. `reason()` is the cause reason in a `Status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorKind {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
    TypeInvalid,
    /// An invalid value that is too large to print.
    InvalidOmitted,
}

impl FieldErrorKind {
    pub fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid | Self::InvalidOmitted => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Internal => "InternalError",
            Self::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid | Self::TypeInvalid | Self::InvalidOmitted => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    pub path: FieldPath,
    /// The offending value. Some error kinds do not print it.
    pub value: Value,
    pub detail: String,
}

impl FieldError {
    pub fn required(path: FieldPath, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Required, path, Value::Null, detail)
    }

    pub fn invalid(path: FieldPath, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Invalid, path, value, detail)
    }

    /// Like `invalid`, but omits the value.
    pub fn invalid_without_value(path: FieldPath, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::InvalidOmitted, path, Value::Null, detail)
    }

    /// One `Invalid` error for each message returned by a validator in `names`.
    pub fn each_invalid(path: &FieldPath, value: &str, messages: Vec<String>) -> Vec<Self> {
        messages.into_iter().map(|detail| Self::invalid(path.clone(), value, detail)).collect()
    }

    /// Validates an optional string field. `path` is the path of `parent`.
    pub fn check_optional(
        parent: &Value,
        field: &str,
        path: &FieldPath,
        validate: fn(&str) -> Vec<String>,
    ) -> Vec<Self> {
        let Some(text) = parent.get(field).and_then(Value::as_str) else { return Vec::new() };
        Self::each_invalid(&path.child(field), text, validate(text))
    }

    /// One `Invalid` error for each message that `validate` returns for `value`.
    pub fn check(path: &FieldPath, value: &str, validate: fn(&str) -> Vec<String>) -> Vec<Self> {
        Self::each_invalid(path, value, validate(value))
    }

    /// Validates a required string field. `path` is the path of `parent`.
    pub fn check_required(
        parent: &Value,
        field: &str,
        path: &FieldPath,
        validate: fn(&str) -> Vec<String>,
    ) -> Vec<Self> {
        match json::text(parent, field) {
            "" => vec![Self::required(path.child(field), "")],
            text => Self::check(&path.child(field), text, validate),
        }
    }

    /// A `Required` error for each of `fields` that is absent or empty in `parent`.
    pub fn missing(parent: &Value, fields: &[&str], path: &FieldPath) -> Vec<Self> {
        let missing = fields.iter().filter(|it| json::is_empty(json::get(parent, it)));
        missing.map(|it| Self::required(path.child(it), "")).collect()
    }

    /// Validates an optional enum field. An empty string counts as a value, as for a Go pointer.
    pub fn check_enum(
        parent: &Value,
        field: &str,
        path: &FieldPath,
        supported: &[&str],
    ) -> Option<Self> {
        let value = json::get(parent, field).as_str()?;
        (!supported.contains(&value))
            .then(|| Self::not_supported(path.child(field), value, supported))
    }

    pub fn internal(path: FieldPath, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Internal, path, Value::Null, detail)
    }

    pub fn type_invalid(
        path: FieldPath,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> Self {
        Self::new(FieldErrorKind::TypeInvalid, path, value, detail)
    }

    pub fn duplicate(path: FieldPath, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::Duplicate, path, value, "")
    }

    pub fn not_found(path: FieldPath, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::NotFound, path, value, "")
    }

    pub fn forbidden(path: FieldPath, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Forbidden, path, Value::Null, detail)
    }

    /// Sorts the supported values, as upstream does.
    pub fn not_supported(path: FieldPath, value: impl Into<Value>, supported: &[&str]) -> Self {
        let mut supported: Vec<String> = supported.iter().map(|it| quote(it)).collect();
        supported.sort();
        let detail = match supported.is_empty() {
            true => String::new(),
            false => format!("supported values: {}", supported.join(", ")),
        };
        Self::new(FieldErrorKind::NotSupported, path, value, detail)
    }

    pub fn too_long(path: FieldPath, bytes_max: usize) -> Self {
        let detail = format!("may not be more than {bytes_max} bytes");
        Self::new(FieldErrorKind::TooLong, path, Value::Null, detail)
    }

    pub fn too_many(path: FieldPath, len: usize, len_max: usize) -> Self {
        let detail = format!("must have at most {len_max} items");
        Self::new(FieldErrorKind::TooMany, path, len, detail)
    }

    fn new(
        kind: FieldErrorKind,
        path: FieldPath,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> Self {
        Self { kind, path, value: value.into(), detail: detail.into() }
    }

    /// The message without the field path, as used in a `Status` cause.
    pub fn body(&self) -> String {
        use FieldErrorKind::{Forbidden, Internal, InvalidOmitted, Required, TooLong};
        let mut body = self.kind.description().to_owned();
        if !matches!(self.kind, Required | Forbidden | TooLong | Internal | InvalidOmitted) {
            body.push_str(": ");
            match &self.value {
                Value::String(it) => body.push_str(&quote(it)),
                Value::Null => body.push_str("null"),
                it => body.push_str(&it.to_string()),
            }
        }
        if !self.detail.is_empty() {
            body.push_str(": ");
            body.push_str(&self.detail);
        }
        body
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => write!(f, "<nil>: {}", self.body()),
            path => write!(f, "{path}: {}", self.body()),
        }
    }
}

/// The errors that `validate` finds in `new` but not in `old` (ratcheting), so that an object accepted by an earlier
/// version can still be updated and have its finalizers removed. An invalid list item may move within its list, but may
/// not be duplicated.
pub fn ratcheted_errors(
    validate: impl Fn(&Value) -> Vec<FieldError>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let mut errors = validate(new);
    if errors.is_empty() {
        return errors;
    }
    let key = |error: &FieldError| (without_indexes(&error.path), error.body());
    let mut old_error_counts = BTreeMap::new();
    for error in validate(old) {
        *old_error_counts.entry(key(&error)).or_insert(0_usize) += 1;
    }
    errors.retain(|error| match old_error_counts.get_mut(&key(error)) {
        Some(count) if *count > 0 => {
            *count -= 1;
            false
        }
        _ => true,
    });
    errors
}

/// `a[0].b[key]` becomes `a[].b[key]`.
fn without_indexes(path: &FieldPath) -> String {
    let mut out = String::new();
    for part in path.as_str().split_inclusive('[') {
        let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
        out.push_str(if rest.starts_with(']') { rest } else { part });
    }
    out
}

/// Quotes a string like Go's `%q`.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for it in text.chars() {
        match it {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{b}' => quoted.push_str("\\v"),
            '\u{c}' => quoted.push_str("\\f"),
            it if it.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", it as u32)),
            it if it.is_control() => quoted.push_str(&format!("\\u{:04x}", it as u32)),
            it => quoted.push(it),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_each_kind_like_upstream() {
        let path = || FieldPath::new("spec").child("ports").index(0).key("a.b");
        let errors = [
            FieldError::required(path(), ""),
            FieldError::required(path(), "must be there"),
            FieldError::invalid(path(), 70000, "must be between 1 and 65535, inclusive"),
            FieldError::invalid(path(), "x\n\"", ""),
            FieldError::invalid(FieldPath::ROOT, Value::Null, "bad"),
            FieldError::invalid_without_value(path(), "bad"),
            FieldError::duplicate(path(), "web"),
            FieldError::not_found(path(), "vol"),
            FieldError::not_supported(path(), "Sometimes", &["Never", "Always"]),
            FieldError::forbidden(path(), "may not change"),
            FieldError::too_long(path(), 63),
            FieldError::too_many(path(), 5, 3),
        ];
        let printed: Vec<String> = errors.iter().map(ToString::to_string).collect();
        expect_test::expect![[r#"
            spec.ports[0][a.b]: Required value
            spec.ports[0][a.b]: Required value: must be there
            spec.ports[0][a.b]: Invalid value: 70000: must be between 1 and 65535, inclusive
            spec.ports[0][a.b]: Invalid value: "x\n\""
            <nil>: Invalid value: null: bad
            spec.ports[0][a.b]: Invalid value: bad
            spec.ports[0][a.b]: Duplicate value: "web"
            spec.ports[0][a.b]: Not found: "vol"
            spec.ports[0][a.b]: Unsupported value: "Sometimes": supported values: "Always", "Never"
            spec.ports[0][a.b]: Forbidden: may not change
            spec.ports[0][a.b]: Too long: may not be more than 63 bytes
            spec.ports[0][a.b]: Too many: 5: must have at most 3 items"#]]
        .assert_eq(&printed.join("\n"));
    }
}
