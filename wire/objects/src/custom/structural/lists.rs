//! Detects duplicates in lists whose `x-kubernetes-list-type` is `set` or `map`.

use std::collections::BTreeMap;

use kactor_json::{Map, Value, json};
use kactor_schema::ListType;

use crate::field_error::FieldError;

use super::location::Location;
use super::node::StructuralNode;
use super::validate::ValidationResult;

pub(super) fn find_duplicates(
    node: &StructuralNode,
    value: &Value,
    location: &Location<'_>,
) -> Vec<FieldError> {
    let mut result = ValidationResult::default();
    walk(node, value, location, &mut result);
    result.errors
}

fn walk(
    node: &StructuralNode,
    value: &Value,
    location: &Location<'_>,
    result: &mut ValidationResult,
) {
    match (value, node.list_type) {
        (Value::Array(items), Some(ListType::Map)) => {
            let is_element = |it: &Value| it.is_object() || it.is_null();
            match items.iter().position(|it| !is_element(it)) {
                Some(index) => {
                    let detail = "must be an object for an array of list-type map".to_owned();
                    result.invalid(&Location::Index(location, index), items[index].clone(), detail);
                }
                None => report_duplicates(
                    items,
                    |it| node.key_of(it).unwrap_or_else(|| json!({})),
                    location,
                    result,
                ),
            }
        }
        (Value::Array(items), Some(ListType::Set)) => {
            report_duplicates(items, Value::clone, location, result)
        }
        _ => {}
    }
    node.for_each_child(value, location, |node, value, location| {
        walk(node, value, location, result)
    });
}

/// Reports duplicate keys, once each, at their second occurrence.
fn report_duplicates(
    items: &[Value],
    key_of: impl Fn(&Value) -> Value,
    location: &Location<'_>,
    result: &mut ValidationResult,
) {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let key = key_of(item);
        let count = seen.entry(key.to_string()).or_default();
        *count += 1;
        if *count == 2 {
            result.push(FieldError::duplicate(Location::Index(location, index).path(), key));
        }
    }
}

impl StructuralNode {
    /// The key of a map list element: the key fields that are present in the element. `None` if the element is not an
    /// object.
    pub(super) fn key_of(&self, item: &Value) -> Option<Value> {
        let fields = item.as_object()?;
        let keys = self
            .list_map_keys
            .iter()
            .filter_map(|key| Some((key.clone(), fields.get(key)?.clone())));
        Some(Value::Object(keys.collect::<Map>()))
    }
}
