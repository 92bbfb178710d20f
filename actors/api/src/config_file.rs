//! Strict parsing of configuration files in the format of Kubernetes objects. Unknown or invalid fields are reported
//! with their paths.

use kactor_json::{Map, Value};
use kactor_objects::field_error::{FieldError, FieldPath};

use crate::yaml;

/// An invalid configuration file. The message lists every error with its field path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl ConfigError {
    pub(crate) fn new(message: String) -> Self {
        Self(message)
    }
}

/// The errors collected while parsing a file.
#[derive(Debug, Default)]
pub(crate) struct ConfigErrors(Vec<FieldError>);

impl ConfigErrors {
    pub fn add(&mut self, error: FieldError) {
        self.0.push(error);
    }

    /// Returns the parsed value if there were no errors.
    pub fn finish<T>(self, parsed: T) -> Result<T, ConfigError> {
        if self.0.is_empty() {
            return Ok(parsed);
        }
        let messages: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        Err(ConfigError(messages.join("; ")))
    }
}

/// Parses the file's single object and checks its `apiVersion` and `kind`.
pub fn parse(text: &str, api_version: &str, kind: &str) -> Result<Value, ConfigError> {
    let document = parse_single_document(text, &format!("a {kind} of {api_version}"))?;
    if document["apiVersion"] != api_version || document["kind"] != kind {
        let field = if document["kind"] == kind { "apiVersion" } else { "kind" };
        return Err(ConfigError(format!(
            "{field}: found apiVersion {}, kind {}; expected {api_version:?} and {kind:?}",
            document["apiVersion"], document["kind"]
        )));
    }
    Ok(document)
}

/// Fails if a map has a key twice, because parsing keeps only one of the values.
pub(crate) fn reject_duplicate_keys(text: &str) -> Result<(), ConfigError> {
    yaml::first_duplicate_key(text)
        .map_or(Ok(()), |key| Err(ConfigError(format!("duplicate key {key:?}"))))
}

/// Parses a file with exactly one YAML document. `description` describes the document in the error message.
pub(crate) fn parse_single_document(text: &str, description: &str) -> Result<Value, ConfigError> {
    let documents = yaml::parse_documents(text).map_err(|it| ConfigError(it.to_string()))?;
    let mut documents = documents.into_iter().filter(|it| !it.is_null());
    match (documents.next(), documents.next()) {
        (Some(document), None) => Ok(document),
        _ => Err(ConfigError(format!("the file must contain exactly one document, {description}"))),
    }
}

/// A value in the file with its field path.
pub(crate) struct ConfigNode<'a> {
    pub value: &'a Value,
    pub path: FieldPath,
}

impl<'a> ConfigNode<'a> {
    pub fn root(value: &'a Value) -> Self {
        Self { value, path: FieldPath::ROOT }
    }

    pub fn child(&self, name: &str) -> ConfigNode<'a> {
        let value: &'a Value = self.value;
        ConfigNode { value: &value[name], path: self.path.child(name) }
    }

    /// Checks that this is an object with no fields other than these.
    pub fn check_fields(&self, fields: &[&str], errors: &mut ConfigErrors) {
        let empty = Map::new();
        let object = match self.value {
            Value::Object(object) => object,
            Value::Null => &empty,
            other => {
                let detail = "must be an object";
                errors.add(FieldError::type_invalid(self.path.clone(), other.clone(), detail));
                &empty
            }
        };
        for key in object.keys().filter(|it| !fields.contains(&it.as_str())) {
            errors.add(FieldError::forbidden(self.path.child(key), "unknown field"));
        }
    }

    /// Returns a string field, or an empty string if it is absent.
    pub fn string(&self, name: &str, errors: &mut ConfigErrors) -> String {
        let field = self.child(name);
        match field.value {
            Value::Null => String::new(),
            Value::String(string) => string.to_string(),
            other => {
                let detail = "must be a string";
                errors.add(FieldError::type_invalid(field.path, other.clone(), detail));
                String::new()
            }
        }
    }

    pub fn boolean(&self, name: &str, errors: &mut ConfigErrors) -> Option<bool> {
        let field = self.child(name);
        match field.value {
            Value::Null => None,
            Value::Bool(boolean) => Some(*boolean),
            other => {
                let detail = "must be true or false";
                errors.add(FieldError::type_invalid(field.path, other.clone(), detail));
                None
            }
        }
    }

    /// Returns the items of a list field.
    pub fn items(&self, name: &str, errors: &mut ConfigErrors) -> Vec<ConfigNode<'a>> {
        let field = self.child(name);
        let item = |(index, value)| ConfigNode { value, path: field.path.index(index) };
        match field.value {
            Value::Null => Vec::new(),
            Value::Array(items) => items.iter().enumerate().map(item).collect(),
            other => {
                let detail = "must be a list";
                errors.add(FieldError::type_invalid(field.path, other.clone(), detail));
                Vec::new()
            }
        }
    }

    /// Returns a list of strings.
    pub fn strings(&self, name: &str, errors: &mut ConfigErrors) -> Vec<String> {
        let mut strings = Vec::new();
        for item in self.items(name, errors) {
            match item.value {
                Value::String(text) => strings.push(text.to_string()),
                other => {
                    let detail = "must be a string";
                    errors.add(FieldError::type_invalid(item.path, other.clone(), detail));
                }
            }
        }
        strings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_one_document_of_expected_kind() {
        for (text, expected) in [
            ("apiVersion: a/v1\nkind: K\n", ""),
            ("# only this\n---\napiVersion: a/v1\nkind: K\n", ""),
            ("", "one document"),
            ("apiVersion: a/v1\nkind: K\n---\napiVersion: a/v1\nkind: K\n", "one document"),
            ("apiVersion: a/v1beta1\nkind: K\n", r#"apiVersion "a/v1beta1", kind "K""#),
            ("kind: [", " "),
        ] {
            let actual =
                parse(text, "a/v1", "K").map_or_else(|it| it.to_string(), |_| String::new());
            assert_eq!(actual.is_empty(), expected.is_empty(), "{text}: {actual}");
            assert!(actual.contains(expected), "{text}: {actual}");
        }
    }

    #[test]
    fn reports_each_error_with_field_path() {
        let json = kactor_json::json!({"a": 1, "b": ["x", 2], "c": "yes", "d": {}, "e": null});
        let (node, mut errors) = (ConfigNode::root(&json), ConfigErrors::default());
        node.check_fields(&["a", "b", "c", "d"], &mut errors);
        assert_eq!(node.string("a", &mut errors), "");
        assert_eq!(node.strings("b", &mut errors), ["x"]);
        assert_eq!(node.boolean("c", &mut errors), None);
        assert!(node.items("d", &mut errors).is_empty());
        assert_eq!(
            errors.finish(()).unwrap_err().to_string(),
            "e: Forbidden: unknown field; a: Invalid value: 1: must be a string; b[1]: Invalid value: 2: \
                 must be a string; c: Invalid value: \"yes\": must be true or false; d: Invalid value: {}: \
                 must be a list"
        );
    }
}
