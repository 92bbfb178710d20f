//! Sets of fields, and their `fieldsV1` encoding in managedFields.
//!
//! A set is a trie. Each edge is one path element in its encoded form (`f:name`, `k:{"name":"a"}`, `v:"x"`, `i:0`), so
//! encoding is a simple walk, ordering is string ordering, and there is only one representation. A node is a member,
//! has children, or both.

use super::typed::declared_field;
use crate::schema::SchemaNode;
use kactor_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

/// A set of field paths, with the operations of structured-merge-diff.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet {
    entries: BTreeMap<PathElement, FieldSetEntry>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FieldSetEntry {
    pub is_member: bool,
    pub children: FieldSet,
}

/// One element of a path, in its fieldsV1 encoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathElement(Box<str>);

/// `fieldsV1` is not a set of fields.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("fieldsV1 is not a set of fields: {0}")]
pub struct FieldSetError(String);

impl PathElement {
    pub fn field(name: &str) -> PathElement {
        PathElement(["f:", name].concat().into())
    }

    /// An element of a list with `x-kubernetes-list-type: map`, by its key fields.
    pub fn key(keys: &Map) -> PathElement {
        let keys = serde_json::to_string(keys).expect("serializing a JSON value cannot fail");
        PathElement(["k:", &keys].concat().into())
    }

    /// [`PathElement::key`] for the usual case of one string key. Returns `None` if the text needs escaping.
    pub(super) fn plain_key(name: &str, value: &str) -> Option<PathElement> {
        let is_plain = |text: &str| text.bytes().all(|it| it >= b' ' && it != b'"' && it != b'\\');
        (is_plain(name) && is_plain(value))
            .then(|| PathElement(["k:{\"", name, "\":\"", value, "\"}"].concat().into()))
    }

    /// An element of a list with `x-kubernetes-list-type: set`.
    pub fn value(value: &Value) -> PathElement {
        PathElement(format!("v:{value}").into())
    }

    /// Parses and canonicalizes an element, so that different spellings of a key are equal.
    fn decode(text: &str) -> Result<PathElement, FieldSetError> {
        if text.starts_with("f:") {
            return Ok(PathElement(text.into()));
        }
        let pair =
            text.strip_prefix("k:{\"").and_then(|it| it.strip_suffix("\"}")?.split_once('"'));
        let plain = pair.and_then(|(name, rest)| Self::plain_key(name, rest.strip_prefix(":\"")?));
        if let Some(element) = plain {
            return Ok(element);
        }
        let invalid = || FieldSetError(format!("{text:?} is not a path element"));
        let (prefix, rest) = text.split_once(':').ok_or_else(invalid)?;
        let json = || serde_json::from_str::<Value>(rest).map_err(|_| invalid());
        match prefix {
            "i" if rest.parse::<i64>().is_ok() => Ok(PathElement(text.into())),
            "v" => Ok(PathElement::value(&json()?)),
            "k" => match json()? {
                Value::Object(keys) => Ok(PathElement::key(&keys)),
                _ => Err(invalid()),
            },
            _ => Err(invalid()),
        }
    }

    fn field_name(&self) -> Option<&str> {
        self.0.strip_prefix("f:")
    }
}

/// Formats the element as in conflict messages: `.spec`, `[name="a"]`, `[="x"]`, `[0]`.
impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, rest) = self.0.split_once(':').unwrap_or(("f", &self.0));
        match (prefix, serde_json::from_str::<Map>(rest)) {
            ("k", Ok(keys)) => {
                let pairs: Vec<String> =
                    keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", pairs.join(","))
            }
            ("v", _) => write!(f, "[={rest}]"),
            ("i", _) => write!(f, "[{rest}]"),
            _ => write!(f, ".{rest}"),
        }
    }
}

impl FieldSet {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The set of these fields, each a dotted path: `FieldSet::of(&["status", "metadata.name"])`.
    pub fn of(paths: &[&str]) -> FieldSet {
        let mut set = FieldSet::default();
        for path in paths {
            let mut names = path.split('.').peekable();
            let mut current = &mut set;
            while let Some(name) = names.next() {
                let entry = current.entries.entry(PathElement::field(name)).or_default();
                entry.is_member |= names.peek().is_none();
                current = &mut entry.children;
            }
        }
        set
    }

    /// Reads `fieldsV1`.
    pub fn decode(value: &Value) -> Result<FieldSet, FieldSetError> {
        Ok(FieldSetEntry::decode(value)?.children)
    }

    /// Writes `fieldsV1`.
    pub fn encode(&self) -> Value {
        self.clone().into_encoded()
    }

    /// [`FieldSet::encode`] without copying the path elements.
    pub(super) fn into_encoded(self) -> Value {
        FieldSetEntry { is_member: false, children: self }.into_encoded()
    }

    pub fn union(&self, other: &FieldSet) -> FieldSet {
        let mut result = self.clone();
        result.add(other.clone());
        result
    }

    /// Returns the paths in this set that are not in the other. Removing a path does not remove its descendants.
    pub fn difference(&self, other: &FieldSet) -> FieldSet {
        let mut result = self.clone();
        result.remove(other);
        result
    }

    /// Returns the paths in this set that are neither in the other nor descendants of its paths.
    pub fn recursive_difference(&self, other: &FieldSet) -> FieldSet {
        let mut result = self.clone();
        result.remove_recursive(other);
        result
    }

    /// [`FieldSet::union`], in place.
    pub(super) fn add(&mut self, other: FieldSet) {
        if self.is_empty() {
            *self = other;
            return;
        }
        for (element, other_entry) in other.entries {
            let entry = self.entries.entry(element).or_default();
            entry.is_member |= other_entry.is_member;
            entry.children.add(other_entry.children);
        }
    }

    /// [`FieldSet::difference`], in place.
    pub(super) fn remove(&mut self, other: &FieldSet) {
        self.update_common_entries(other, |entry, other_entry| {
            entry.is_member &= !other_entry.is_member;
            entry.children.remove(&other_entry.children);
        });
    }

    /// [`FieldSet::recursive_difference`], in place.
    pub(super) fn remove_recursive(&mut self, other: &FieldSet) {
        self.update_common_entries(other, |entry, other_entry| match other_entry.is_member {
            true => *entry = FieldSetEntry::default(),
            false => entry.children.remove_recursive(&other_entry.children),
        });
    }

    fn update_common_entries(
        &mut self,
        other: &FieldSet,
        update: impl Fn(&mut FieldSetEntry, &FieldSetEntry),
    ) {
        if other.is_empty() {
            return;
        }
        self.entries.retain(|element, entry| {
            if let Some(other_entry) = other.entries.get(element) {
                update(entry, other_entry);
            }
            !entry.is_empty()
        });
    }

    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        self.zip(other, |entry, other_entry| match other_entry {
            None => FieldSetEntry::default(),
            Some(other_entry) => FieldSetEntry {
                is_member: entry.is_member && other_entry.is_member,
                children: entry.children.intersection(&other_entry.children),
            },
        })
    }

    fn zip(
        &self,
        other: &FieldSet,
        keep: impl Fn(&FieldSetEntry, Option<&FieldSetEntry>) -> FieldSetEntry,
    ) -> FieldSet {
        let kept = self
            .entries
            .iter()
            .map(|(element, entry)| (element.clone(), keep(entry, other.entries.get(element))));
        FieldSet { entries: kept.filter(|(_, entry)| !entry.is_empty()).collect() }
    }

    /// Returns every path as text, such as `.spec.template.spec.containers[name="a"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut unlimited = usize::MAX;
        self.paths_within(&mut unlimited)
    }

    /// Returns paths until their total length reaches `bytes_left`. The limit is needed because each path repeats all
    /// of its parents' keys, which may be long.
    pub(super) fn paths_within(&self, bytes_left: &mut usize) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect_paths(&mut String::new(), &mut paths, bytes_left);
        paths
    }

    fn collect_paths(&self, path: &mut String, paths: &mut Vec<String>, bytes_left: &mut usize) {
        let len = path.len();
        for (element, entry) in &self.entries {
            if *bytes_left == 0 {
                return;
            }
            path.push_str(&element.to_string());
            entry.children.collect_paths(path, paths, bytes_left);
            if entry.is_member {
                *bytes_left = bytes_left.saturating_sub(path.len());
                paths.push(path.clone());
            }
            path.truncate(len);
        }
    }

    pub(super) fn get(&self, element: &PathElement) -> Option<&FieldSetEntry> {
        self.entries.get(element)
    }

    pub(super) fn insert(&mut self, element: PathElement, entry: FieldSetEntry) {
        if !entry.is_empty() {
            self.entries.insert(element, entry);
        }
    }

    /// Adds every struct field along the paths as a member, so that removing all of a struct's fields removes the
    /// struct. This is `EnsureNamedFieldsAreMembers` in structured-merge-diff.
    pub(super) fn with_named_fields(&self, node: Option<SchemaNode<'_>>) -> FieldSet {
        let entries = self.entries.iter().map(|(element, entry)| {
            let is_field =
                element.field_name().is_some_and(|it| declared_field(node, it).is_some());
            let child_node = match (element.field_name(), node.and_then(SchemaNode::list)) {
                (Some(name), _) => node.and_then(|node| node.child(name)),
                (None, list) => list.map(|list| list.items),
            };
            let children = entry.children.with_named_fields(child_node);
            (element.clone(), FieldSetEntry { is_member: entry.is_member || is_field, children })
        });
        FieldSet { entries: entries.collect() }
    }
}

impl FieldSetEntry {
    pub fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    fn decode(value: &Value) -> Result<FieldSetEntry, FieldSetError> {
        let Value::Object(fields) = value else {
            return Err(FieldSetError(format!("{value} is not an object")));
        };
        let mut entry = FieldSetEntry { is_member: fields.is_empty(), ..FieldSetEntry::default() };
        for (name, value) in fields {
            match name.as_str() {
                "." => entry.is_member = true,
                name => {
                    entry.children.insert(PathElement::decode(name)?, FieldSetEntry::decode(value)?)
                }
            }
        }
        Ok(entry)
    }

    fn into_encoded(self) -> Value {
        let mut fields = Map::new();
        if self.is_member && !self.children.is_empty() {
            fields.insert(".", Value::Object(Map::new()));
        }
        for (element, entry) in self.children.entries {
            fields.insert(element.0, entry.into_encoded());
        }
        Value::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_decode_as_with_a_json_parser() {
        let parts = ["", "a", "é\u{7f}", "\"", "\n", r"\n", r"\u0061", "\\", r#"z":"1","b"#, "\" "];
        for (name, value) in parts.iter().flat_map(|name| parts.map(|value| (name, value))) {
            let json = format!(r#"{{"{name}":"{value}"}}"#);
            let expected = serde_json::from_str::<Value>(&json).map(|it| format!("k:{it}"));
            let decoded = PathElement::decode(&format!("k:{json}")).map(|it| it.0.into_string());
            assert_eq!(decoded.ok(), expected.ok(), "{json}");
        }
    }
}
