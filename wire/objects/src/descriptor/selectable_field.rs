//! The fields of a kind that field selectors can use.

use kactor_json::Value;

use crate::json;

/// A field that list and watch requests can filter by.
#[derive(Debug, Clone, Copy)]
pub struct SelectableField {
    /// The name that clients use.
    pub label: &'static str,
    /// The paths to read. The first non-empty value is used.
    pub paths: &'static [&'static str],
    /// The value to use if the field is absent.
    pub default: &'static str,
}

impl SelectableField {
    /// A string field whose label is its path.
    pub const fn text(path: &'static [&'static str; 1]) -> Self {
        Self { label: path[0], paths: path, default: "" }
    }

    /// A boolean or numeric field that defaults to its zero value.
    pub const fn with_default(path: &'static [&'static str; 1], default: &'static str) -> Self {
        Self { label: path[0], paths: path, default }
    }

    pub(crate) fn value(&self, object: &Value) -> String {
        let values = self.paths.iter().map(|it| json::get(object, it));
        match values.into_iter().find(|it| !json::is_empty(it)) {
            Some(Value::String(it)) => it.to_string(),
            Some(it) => it.to_string(),
            None => self.default.to_owned(),
        }
    }
}
