//! Matches each element of an updated list to its old version, for `oldSelf` and validation ratcheting in CRDs.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_schema::ListType;

use super::node::StructuralNode;

/// The elements of the old list, indexed by key if it has `x-kubernetes-list-type: map`.
pub(super) struct OldElements<'a> {
    node: &'a StructuralNode,
    by_key: BTreeMap<String, &'a Value>,
}

impl<'a> OldElements<'a> {
    pub fn new(node: &'a StructuralNode, old: Option<&'a Value>) -> OldElements<'a> {
        let old = old.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let mut by_key = BTreeMap::new();
        if node.list_type == Some(ListType::Map) {
            for item in old {
                if let Some(key) = node.key_of(item) {
                    by_key.entry(key.to_string()).or_insert(item); // the first of duplicate keys wins
                }
            }
        }
        OldElements { node, by_key }
    }

    /// The old element that corresponds to `item`. Elements of sets and atomic lists cannot be correlated.
    pub fn find(&self, item: &Value) -> Option<&'a Value> {
        if self.by_key.is_empty() {
            return None;
        }
        self.by_key.get(&self.node.key_of(item)?.to_string()).copied()
    }
}
