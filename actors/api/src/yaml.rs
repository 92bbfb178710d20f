//! Parses YAML as Kubernetes does, for request bodies and files: `0640` is octal, and `yes` and `on` are true.
//!
//! kubectl and kube-apiserver parse YAML 1.1 (sigs.k8s.io/yaml over go-yaml 2) and convert it to JSON, and a file must
//! mean the same to kactor. serde-saphyr parses YAML 1.2 and has options for the old number formats. This module
//! handles the other differences: non-string keys, whole numbers written as floats, and duplicate keys, of which the
//! last wins.

use std::fmt;
use std::path::Path;

use kactor_json::{Number, Value};
use kactor_protocol::text_encoding::normalize_line_ends;
use kactor_text::text_file::is_blank_yaml;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_saphyr::DuplicateKeyPolicy;

mod duplicate_keys;

pub(crate) use duplicate_keys::find_duplicate_keys;

/// The text is not valid YAML, or cannot be represented as JSON.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct YamlError(String);

/// Parses a single document.
pub fn parse_document(text: &str) -> Result<Value, YamlError> {
    parse(text).map(Value::from)
}

/// Parses all documents, skipping empty ones.
pub fn parse_documents(text: &str) -> Result<Vec<Value>, YamlError> {
    let nodes: Vec<YamlNode> = serde_saphyr::from_multiple_with_options(text, options())
        .map_err(|it| YamlError(it.to_string()))?;
    Ok(nodes.into_iter().map(Value::from).collect())
}

/// Parses the YAML documents of a file, without the empty ones. An error gives the line but does not quote it, because
/// the file may contain credentials.
pub fn parse_file(text: &str, path: &Path) -> Result<Vec<Value>, YamlError> {
    let text = normalize_line_ends(text);
    if is_blank_yaml(&text) {
        return Ok(Vec::new());
    }
    let documents = parse_documents(&text).map_err(|error| {
        let error = error.to_string();
        let cause = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
        YamlError(format!("{}: invalid YAML: {cause}", path.display()))
    })?;
    Ok(documents.into_iter().filter(|it| !it.is_null()).collect())
}

/// Returns a key that occurs twice in one map of any document. Invalid YAML has none.
pub(crate) fn first_duplicate_key(text: &str) -> Option<String> {
    let nodes: Vec<YamlNode> = serde_saphyr::from_multiple_with_options(text, options()).ok()?;
    nodes.iter().find_map(duplicate_key_in).map(str::to_owned)
}

fn duplicate_key_in(node: &YamlNode) -> Option<&str> {
    match node {
        YamlNode::Scalar(_) => None,
        YamlNode::List(items) => items.iter().find_map(duplicate_key_in),
        YamlNode::Map(fields) => {
            let mut seen = std::collections::BTreeSet::new();
            fields.iter().find_map(|(key, value)| {
                if seen.insert(key) { duplicate_key_in(value) } else { Some(key.as_str()) }
            })
        }
    }
}

/// Converts the first document to JSON, keeping duplicate keys so that the JSON parser can report them. Like
/// kube-apiserver, it ignores further documents.
pub(crate) fn to_json(text: &str) -> Result<Vec<u8>, YamlError> {
    // An error gives the line but does not quote it: request bodies may be Secrets.
    let mut without_snippets = options();
    without_snippets.with_snippet = false;
    let first_document = || {
        let nodes: Vec<YamlNode> =
            serde_saphyr::from_multiple_with_options(text, options()).ok()?;
        nodes.into_iter().next()
    };
    let node: YamlNode = serde_saphyr::from_str_with_options(text, without_snippets)
        .or_else(|error| first_document().ok_or(error))
        .map_err(|it| YamlError(it.to_string()))?;
    serde_json::to_vec(&node).map_err(|it| YamlError(it.to_string()))
}

fn parse(text: &str) -> Result<YamlNode, YamlError> {
    serde_saphyr::from_str_with_options(text, options()).map_err(|it| YamlError(it.to_string()))
}

fn options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        legacy_octal_numbers: true,
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
    }
}

/// A parsed YAML value that preserves duplicate keys.
#[derive(Debug)]
enum YamlNode {
    Scalar(Value),
    List(Vec<YamlNode>),
    Map(Vec<(String, YamlNode)>),
}

impl From<YamlNode> for Value {
    fn from(node: YamlNode) -> Self {
        match node {
            YamlNode::Scalar(it) => it,
            YamlNode::List(items) => items.into_iter().map(Value::from).collect(),
            YamlNode::Map(fields) => {
                Value::Object(fields.into_iter().map(|(key, it)| (key, it.into())).collect())
            }
        }
    }
}

impl Serialize for YamlNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            YamlNode::Scalar(it) => it.serialize(serializer),
            YamlNode::List(items) => serializer.collect_seq(items),
            YamlNode::Map(fields) => {
                let mut map = serializer.serialize_map(Some(fields.len()))?;
                for (key, value) in fields {
                    map.serialize_entry(key, value)?;
                }
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlNodeVisitor)
    }
}

struct YamlNodeVisitor;

impl<'de> Visitor<'de> for YamlNodeVisitor {
    type Value = YamlNode;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value that can be represented as JSON")
    }

    fn visit_unit<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    /// Go prints a whole number without a fraction, so `2e0` and `2.0` are valid for `replicas`.
    fn visit_f64<E: Error>(self, value: f64) -> Result<YamlNode, E> {
        const EXACT_INTEGER_MAX: f64 = (1_u64 << 53) as f64;
        if value.fract() == 0.0 && value.abs() <= EXACT_INTEGER_MAX {
            return Ok(YamlNode::Scalar((value as i64).into()));
        }
        let number =
            Number::from_f64(value).ok_or_else(|| E::custom("the number is not finite"))?;
        Ok(YamlNode::Scalar(number.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_string<E>(self, value: String) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<YamlNode, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(YamlNode::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<YamlNode, A::Error> {
        let mut fields = Vec::new();
        while let Some((key, value)) = access.next_entry::<YamlNode, YamlNode>()? {
            let key = match key {
                YamlNode::Scalar(Value::String(it)) => it.into(),
                YamlNode::Scalar(it @ (Value::Bool(_) | Value::Number(_))) => it.to_string(),
                _ => return Err(A::Error::custom("a key must be a string, a number or a boolean")),
            };
            fields.push((key, value));
        }
        Ok(YamlNode::Map(fields))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_scalars_like_go() {
        for (text, expected) in [
            ("0640", json!(416)),
            ("0o640", json!(416)),
            ("0x1a0", json!(416)),
            ("0b11", json!(3)),
            ("-0640", json!(-416)),
            ("0", json!(0)),
            ("00", json!(0)),
            ("0899", json!(899)),
            ("1_000", json!(1000)),
            ("\"0640\"", json!("0640")),
            ("'yes'", json!("yes")),
            ("0.5", json!(0.5)),
            ("2.0", json!(2)),
            ("1e3", json!(1000)),
            ("1.10", json!(1.1)),
            ("1.2.3", json!("1.2.3")),
            ("1:30", json!("1:30")),
            ("100m", json!("100m")),
            ("2001-01-01", json!("2001-01-01")),
            ("inf", json!("inf")),
            ("~", json!(null)),
            ("", json!(null)),
            ("y", json!(true)),
            ("Yes", json!(true)),
            ("ON", json!(true)),
            ("n", json!(false)),
            ("no", json!(false)),
            ("Off", json!(false)),
            ("nope", json!("nope")),
        ] {
            let parsed = parse_document(&format!("a: {text}\n")).unwrap();
            assert_eq!(parsed, json!({"a": expected}), "{text:?}");
        }
    }

    #[test]
    fn stringifies_keys_and_keeps_last_duplicate() {
        let parsed = parse_document("yes: 1\n0640: 2\n'no': 3\n1.5: 4\na: 5\na: 6\n").unwrap();
        assert_eq!(parsed, json!({"true": 1, "416": 2, "no": 3, "1.5": 4, "a": 6}));
        assert_eq!(to_json("a: 1\na: 2\n").unwrap(), br#"{"a":1,"a":2}"#);
        assert!(parse_document("{a: 1}: 2\n").is_err() && parse_document("~: 2\n").is_err());
    }

    #[test]
    fn parses_merge_keys_and_multiple_documents() {
        let text = "a: &a {x: 1, z: 2}\nb: {<<: *a, z: 3}\n---\n# nothing\n---\nc: [on, 010]\n";
        let parsed = parse_documents(text).unwrap();
        assert_eq!(parsed[0]["b"], json!({"x": 1, "z": 3}));
        assert_eq!(parsed[1..], [json!({"c": [true, 8]})]);
        assert_eq!(to_json("a: 1\n---\na: 2\n").unwrap(), br#"{"a":1}"#);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// JSON is valid YAML with the same meaning.
        #[test]
        fn json_parses_to_same_value(texts in proptest::collection::vec("[ -~]{0,12}", 0..5), n: i64, b: bool) {
            let value = json!({"texts": texts, "n": n, "b": b, "deep": {"again": [texts, null]}});
            prop_assert_eq!(parse_document(&value.to_string()).unwrap(), value);
        }

        #[test]
        fn never_panics_on_arbitrary_text(text in "(- |a: |b|&a |[*]a|<<: |[{},#'\"|>]|\\[|\\]|[0-9.e-]{1,4}|\n {0,3}|\\PC){0,20}") {
            crate::fuzz::yaml(&text);
        }
    }
}
