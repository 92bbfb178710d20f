//! Strict deserialization of configuration and plugin arguments. An unknown field is an error that names its path.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// An invalid field in the scheduler configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {why}")]
pub struct ConfigFieldError {
    /// The field's path, such as `profiles[0].schedulerName`. The names `at` and `why` are part of the plugin API.
    pub at: String,
    /// The error message.
    pub why: String,
}

impl ConfigFieldError {
    pub fn new(path: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { at: path.into(), why: reason.into() }
    }

    /// Prefixes the path with the enclosing field.
    pub fn within(self, outer: &str) -> Self {
        let at = match self.at.as_str() {
            "" => outer.to_owned(),
            inner if inner.starts_with('[') => format!("{outer}{inner}"),
            inner => format!("{outer}.{inner}"),
        };
        Self { at, ..self }
    }
}

/// Deserializes a type that denies unknown fields. As in Go, a null field counts as unset.
pub fn read<T: DeserializeOwned>(value: &Value) -> Result<T, ConfigFieldError> {
    serde_path_to_error::deserialize(without_nulls(value)).map_err(|error| {
        let path = error.path().to_string();
        let path = if path == "." { "" } else { path.as_str() };
        ConfigFieldError::new(path, error.inner().to_string())
    })
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.iter().filter(|it| !it.1.is_null());
            Value::Object(present.map(|(name, it)| (name.clone(), without_nulls(it))).collect())
        }
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

/// Checks that `value` is in the inclusive range.
pub(crate) fn check_range(
    path: &str,
    value: i64,
    min: i64,
    max: i64,
) -> Result<(), ConfigFieldError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(ConfigFieldError::new(path, format!("{value} is not in valid range [{min}, {max}]")))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
    struct Outer {
        how_many: i64,
        inner: Vec<Outer>,
    }

    #[test]
    fn errors_include_field_path() {
        for (value, expected) in [
            (json!({"howMany": 1, "inner": null}), ""),
            (json!({"inner": [{}, {"howmany": 1}]}), "args.inner[1].howmany: unknown field"),
            (json!({"howMany": "1"}), "args.howMany: invalid type"),
            (json!(1), "args: invalid type"),
        ] {
            let message = read::<Outer>(&value).err().map(|it| it.within("args").to_string());
            let message = message.unwrap_or_default();
            assert_eq!(message.is_empty(), expected.is_empty(), "{value}: {message}");
            assert!(message.starts_with(expected), "{value}: {message}");
        }
        let parsed: Outer = read(&json!({"howMany": 2, "inner": [{}]})).unwrap();
        assert_eq!((parsed.how_many, parsed.inner.len()), (2, 1));
        assert_eq!(ConfigFieldError::new("[2].a", "no").within("b").at, "b[2].a");
    }
}
