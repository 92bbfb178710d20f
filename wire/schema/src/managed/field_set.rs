//! Sets of fields, and their `fieldsV1` encoding in managedFields.
//!
//! A set is a trie, and is kept in its encoded form, so reading and writing managedFields shares the JSON instead of
//! converting it. A *node* is a JSON object whose keys are path elements (`f:name`, `k:{"name":"a"}`, `v:"x"`, `i:0`).
//! It is a member of the set if it is empty or has the key `.`.

use super::typed::declared_field;
use crate::schema::SchemaNode;
use kactor_json::{Map, SmolStr, SmolStrBuilder, Value};
use std::fmt;

/// Marks a node with children as a member.
const MEMBER_KEY: &str = ".";

/// A set of field paths, with the operations of structured-merge-diff.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// Nodes by path element, without `MEMBER_KEY`.
    nodes: Map,
}

/// One decoded node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FieldSetEntry {
    pub is_member: bool,
    pub children: FieldSet,
}

#[derive(Clone, Copy, PartialEq)]
enum SetOperation {
    Difference,
    RecursiveDifference,
    Intersection,
}

/// One element of a path, in its fieldsV1 encoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathElement(SmolStr);

/// `fieldsV1` is not a set of fields.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("fieldsV1 is not a set of fields: {0}")]
pub struct FieldSetError(String);

impl PathElement {
    fn concat(parts: &[&str]) -> PathElement {
        let mut text = SmolStrBuilder::with_capacity(parts.iter().map(|it| it.len()).sum());
        parts.iter().for_each(|it| text.push_str(it));
        PathElement(text.finish())
    }

    pub fn field(name: &str) -> PathElement {
        Self::concat(&["f:", name])
    }

    /// An element of a list with `x-kubernetes-list-type: map`, by its key fields.
    pub fn key(keys: &Map) -> PathElement {
        let keys = serde_json::to_string(keys).expect("serializing a JSON value cannot fail");
        Self::concat(&["k:", &keys])
    }

    /// [`PathElement::key`] for the usual case of one string key. Returns `None` if the text needs escaping.
    pub(super) fn plain_key(name: &str, value: &str) -> Option<PathElement> {
        let is_plain = |text: &str| text.bytes().all(|it| it >= b' ' && it != b'"' && it != b'\\');
        (is_plain(name) && is_plain(value))
            .then(|| Self::concat(&["k:{\"", name, "\":\"", value, "\"}"]))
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
        self.nodes.is_empty()
    }

    /// The set of these fields, each a dotted path: `FieldSet::of(&["status", "metadata.name"])`.
    pub fn of(paths: &[&str]) -> FieldSet {
        let mut set = FieldSet::default();
        for path in paths {
            let mut entry = FieldSetEntry { is_member: true, ..FieldSetEntry::default() };
            for name in path.rsplit('.') {
                let child = std::mem::take(&mut entry);
                entry.children.insert(PathElement::field(name), child);
            }
            set.add(entry.children);
        }
        set
    }

    /// Reads `fieldsV1`.
    pub fn decode(value: &Value) -> Result<FieldSet, FieldSetError> {
        let entry = match is_canonical_node(value) {
            true => FieldSetEntry::from_node(value.clone()),
            false => FieldSetEntry::decode(value)?,
        };
        Ok(entry.children)
    }

    /// Writes `fieldsV1`.
    pub fn encode(&self) -> Value {
        Value::Object(self.nodes.clone())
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
        for (element, other_node) in other.nodes {
            match self.nodes.get_mut(&element) {
                None => _ = self.nodes.insert(element, other_node),
                Some(node) => {
                    let mut entry = FieldSetEntry::from_node(node.take());
                    let other_entry = FieldSetEntry::from_node(other_node);
                    entry.is_member |= other_entry.is_member;
                    entry.children.add(other_entry.children);
                    *node = entry.into_node();
                }
            }
        }
    }

    /// [`FieldSet::difference`], in place.
    pub(super) fn remove(&mut self, other: &FieldSet) {
        self.combine(&other.nodes, SetOperation::Difference);
    }

    /// [`FieldSet::recursive_difference`], in place.
    pub(super) fn remove_recursive(&mut self, other: &FieldSet) {
        self.combine(&other.nodes, SetOperation::RecursiveDifference);
    }

    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut result = self.clone();
        result.combine(&other.nodes, SetOperation::Intersection);
        result
    }

    /// Visits only the nodes that both sets have.
    fn combine(&mut self, other_nodes: &Map, operation: SetOperation) {
        let keeps_unmatched = operation != SetOperation::Intersection;
        if keeps_unmatched && other_nodes.is_empty() {
            return;
        }
        self.nodes.retain(|element, node| {
            let Some(Value::Object(other)) = other_nodes.get(element) else {
                return keeps_unmatched;
            };
            let is_other_member = is_member(other);
            if is_other_member && operation == SetOperation::RecursiveDifference {
                return false;
            }
            let mut entry = FieldSetEntry::from_node(node.take());
            entry.is_member &= if keeps_unmatched { !is_other_member } else { is_other_member };
            entry.children.combine(other, operation);
            let is_kept = !entry.is_empty();
            *node = entry.into_node();
            is_kept
        });
    }

    fn entries(&self) -> impl Iterator<Item = (PathElement, FieldSetEntry)> {
        let nodes = self.nodes.clone().into_iter();
        nodes.map(|(element, node)| (PathElement(element), FieldSetEntry::from_node(node)))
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
        for (element, entry) in self.entries() {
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

    /// Returns the paths below the element, or `None` if the element itself is a member. It copies nothing.
    pub(super) fn below(&self, element: &PathElement) -> Option<FieldSet> {
        match self.nodes.get(&element.0).and_then(Value::as_object) {
            None => Some(FieldSet::default()),
            Some(node) => (!is_member(node)).then(|| FieldSet { nodes: node.clone() }),
        }
    }

    pub(super) fn insert(&mut self, element: PathElement, entry: FieldSetEntry) {
        if !entry.is_empty() {
            self.nodes.insert(element.0, entry.into_node());
        }
    }

    /// Adds every struct field along the paths as a member, so that removing all of a struct's fields removes the
    /// struct. This is `EnsureNamedFieldsAreMembers` in structured-merge-diff.
    pub(super) fn with_named_fields(&self, node: Option<SchemaNode<'_>>) -> FieldSet {
        let entries = self.entries().map(|(element, entry)| {
            let is_field =
                element.field_name().is_some_and(|it| declared_field(node, it).is_some());
            let child_node = match (element.field_name(), node.and_then(SchemaNode::list)) {
                (Some(name), _) => node.and_then(|node| node.child(name)),
                (None, list) => list.map(|list| list.items),
            };
            let children = entry.children.with_named_fields(child_node);
            (
                element.0,
                FieldSetEntry { is_member: entry.is_member || is_field, children }.into_node(),
            )
        });
        FieldSet { nodes: entries.collect() }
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
                MEMBER_KEY => entry.is_member = true,
                name => {
                    entry.children.insert(PathElement::decode(name)?, FieldSetEntry::decode(value)?)
                }
            }
        }
        Ok(entry)
    }

    fn from_node(node: Value) -> FieldSetEntry {
        let Value::Object(mut nodes) = node else { return FieldSetEntry::default() };
        let is_member = nodes.is_empty() || nodes.remove(MEMBER_KEY).is_some();
        FieldSetEntry { is_member, children: FieldSet { nodes } }
    }

    fn into_node(self) -> Value {
        let mut nodes = self.children.nodes;
        if self.is_member && !nodes.is_empty() {
            nodes.insert(MEMBER_KEY, Value::Object(Map::new()));
        }
        Value::Object(nodes)
    }
}

fn is_member(node: &Map) -> bool {
    node.is_empty() || node.contains_key(MEMBER_KEY)
}

/// Whether the value is a valid node in the spelling that `FieldSet` writes. Clients may send other spellings.
fn is_canonical_node(value: &Value) -> bool {
    let Value::Object(node) = value else { return false };
    node.iter().all(|(key, child)| match key.as_str() {
        MEMBER_KEY => node.len() > 1 && child.as_object().is_some_and(Map::is_empty),
        key => {
            (key.starts_with("f:") || PathElement::decode(key).is_ok_and(|it| it.0 == key))
                && is_canonical_node(child)
        }
    })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn other_spellings_of_a_set_are_normalized() {
        for (sent, stored) in [
            (json!({".": {}, "f:a": {}}), json!({"f:a": {}})),
            (json!({"f:a": {".": {}}}), json!({"f:a": {}})),
            (json!({"f:a": {".": 1, "f:b": {}}}), json!({"f:a": {".": {}, "f:b": {}}})),
            (json!({"f:a": {"v: 1": {}}}), json!({"f:a": {"v:1": {}}})),
        ] {
            assert_eq!(FieldSet::decode(&sent).unwrap().encode(), stored);
        }
        assert!(FieldSet::decode(&json!({"f:a": {"b": {}}})).is_err());
    }

    #[test]
    fn keys_decode_as_with_a_json_parser() {
        let parts = ["", "a", "é\u{7f}", "\"", "\n", r"\n", r"\u0061", "\\", r#"z":"1","b"#, "\" "];
        for (name, value) in parts.iter().flat_map(|name| parts.map(|value| (name, value))) {
            let json = format!(r#"{{"{name}":"{value}"}}"#);
            let expected = serde_json::from_str::<Value>(&json).map(|it| format!("k:{it}"));
            let decoded = PathElement::decode(&format!("k:{json}")).map(|it| it.0.to_string());
            assert_eq!(decoded.ok(), expected.ok(), "{json}");
        }
    }
}
