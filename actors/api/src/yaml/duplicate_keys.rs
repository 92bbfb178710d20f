//! Finds duplicate keys in YAML maps, with the line numbers that Go reports.
//!
//! This parses the text a second time, so it is called only if there are duplicates.

use std::collections::BTreeSet;
use std::fmt;

use kactor_schema::{FieldProblem, FieldProblemKind};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use super::{YamlNode, options};

/// Returns the duplicate keys, innermost first, each with the line of its value.
pub(crate) fn find_duplicate_keys(text: &str) -> Vec<FieldProblem> {
    let duplicates: Result<DuplicateKeys, _> = serde_saphyr::from_str_with_options(text, options());
    duplicates.map(|it| it.0).unwrap_or_default()
}

/// The duplicate keys in a value and its descendants.
struct DuplicateKeys(Vec<FieldProblem>);

impl<'de> Deserialize<'de> for DuplicateKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DuplicateKeyVisitor)
    }
}

struct DuplicateKeyVisitor;

impl<'de> Visitor<'de> for DuplicateKeyVisitor {
    type Value = DuplicateKeys;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value that can be represented as JSON")
    }

    fn visit_unit<E>(self) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_bool<E>(self, _: bool) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_i64<E>(self, _: i64) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_u64<E>(self, _: u64) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_str<E>(self, _: &str) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys(Vec::new()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<DuplicateKeys, A::Error> {
        let mut duplicates = Vec::new();
        while let Some(DuplicateKeys(nested)) = access.next_element()? {
            duplicates.extend(nested);
        }
        Ok(DuplicateKeys(duplicates))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<DuplicateKeys, A::Error> {
        let (mut duplicates, mut keys) = (Vec::new(), BTreeSet::new());
        while let Some((key, value)) = access.next_entry::<YamlNode, Spanned<DuplicateKeys>>()? {
            duplicates.extend(value.value.0);
            let YamlNode::Scalar(key) = key else { continue };
            let path = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            if !keys.insert(path.clone()) {
                let kind = FieldProblemKind::DuplicateYamlKey { line: value.referenced.line() };
                duplicates.push(FieldProblem { path, kind });
            }
        }
        Ok(DuplicateKeys(duplicates))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_line_of_later_value() {
        let text = "a: 1\nb:\n- c: x\n  d: 2\n  c: y\na: 3\na: null\n";
        let messages: Vec<String> =
            find_duplicate_keys(text).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                r#"line 5: key "c" already set in map"#,
                r#"line 6: key "a" already set in map"#,
                r#"line 7: key "a" already set in map"#,
            ]
        );
        assert_eq!(find_duplicate_keys("a: {b: 1}\nb: {b: 1}\n"), []);
    }
}
