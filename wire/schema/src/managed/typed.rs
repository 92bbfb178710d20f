//! The typed operations of structured-merge-diff: field sets, merge, comparison and removal.
//!
//! A scalar or an atomic value is one field. Structs and maps are walked by name, and lists whose
//! `x-kubernetes-list-type` is `set` or `map` by element identity (value or key fields). Null is a value. Elements with
//! the same key count as one field in a live object, and are rejected in an applied configuration.

use super::field_set::{FieldSet, FieldSetEntry, PathElement};
use crate::canonical::zero_of;
use crate::schema::{
    FieldSchema, ListSchema, ListType, NodeShape, Scalar, SchemaNode, UnsetValue, ZeroValue,
};
use kactor_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// A list in an applied configuration whose elements cannot be told apart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{problem}", if .path.is_empty() { "" } else { ": " })]
pub struct InvalidListError {
    /// Such as `.spec.containers`.
    path: String,
    problem: ListKeyError,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum ListKeyError {
    #[error(
        "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values \
         for any key fields)",
        .keys.iter().map(|key| format!("{key:?}")).collect::<Vec<_>>().join(" ")
    )]
    Missing { keys: Vec<String> },
    #[error("duplicate entries for key {0}")]
    Duplicate(PathElement),
}

impl InvalidListError {
    fn new(problem: ListKeyError) -> Self {
        Self { path: String::new(), problem }
    }

    fn below(mut self, parent: &str) -> Self {
        self.path.insert_str(0, parent);
        self
    }
}

/// The children of a value that are separate fields.
enum Children<'a, 'v> {
    /// A scalar or an atomic value.
    Leaf,
    Fields(&'v Map),
    Items(ListSchema<'a>, &'v [Value]),
}

impl Children<'_, '_> {
    fn has_children(&self) -> bool {
        match self {
            Children::Leaf => false,
            Children::Fields(fields) => !fields.is_empty(),
            Children::Items(_, items) => !items.is_empty(),
        }
    }
}

fn children_of<'a, 'v>(node: Option<SchemaNode<'a>>, value: &'v Value) -> Children<'a, 'v> {
    let Some(node) = node.filter(|node| !node.is_atomic()) else { return Children::Leaf };
    match (node.shape(), value) {
        (NodeShape::Struct(_) | NodeShape::Map(_), Value::Object(fields)) => {
            Children::Fields(fields)
        }
        // A scalar node that is not atomic describes a schemaless value, whose object fields are owned separately.
        (NodeShape::Scalar(_), Value::Object(fields)) => Children::Fields(fields),
        (NodeShape::List(list), Value::Array(items)) => Children::Items(list, items),
        _ => Children::Leaf,
    }
}

/// Returns the identity of an element of a set or map list. Keys may be optional, such as `shareID` in a
/// ResourceClaim's devices.
fn element_identity(list: ListSchema<'_>, item: &Value) -> Result<PathElement, ListKeyError> {
    if list.list_type != ListType::Map {
        return Ok(PathElement::value(item));
    }
    if let [key] = list.keys
        && let Some(Value::String(value)) = item.get(&**key)
        && let Some(element) = PathElement::plain_key(key, value)
    {
        return Ok(element);
    }
    let mut keys = Map::new();
    for key in list.keys {
        let default = || match list.items.shape() {
            NodeShape::Struct(fields) => fields.field(key).and_then(key_default),
            _ => None,
        };
        let key_value = item.get(&**key).filter(|value| !value.is_null()).cloned();
        if let Some(value) = key_value.or_else(default) {
            keys.insert(key.to_string(), value);
        }
    }
    if keys.is_empty() {
        let keys = list.keys.iter().map(ToString::to_string).collect();
        return Err(ListKeyError::Missing { keys });
    }
    Ok(PathElement::key(&keys))
}

/// Returns the value of an absent key field: its default, or the zero value of a Go field without `omitempty`.
fn key_default(field: FieldSchema<'_>) -> Option<Value> {
    field
        .default()
        .or_else(|| (field.zero_value() == ZeroValue::AlwaysWritten).then(|| zero_of(field.node())))
}

/// The elements of a list, grouped by identity. Elements in the same group are duplicates.
type ElementGroups<'v> = BTreeMap<PathElement, Vec<&'v Value>>;

/// Returns a list's identities in order, and its elements by identity. Fails for an element without any key.
fn group_by_identity<'v>(
    list: ListSchema<'_>,
    items: &'v [Value],
) -> Result<(Vec<PathElement>, ElementGroups<'v>), ListKeyError> {
    let mut order = Vec::with_capacity(items.len());
    let mut groups = ElementGroups::new();
    for item in items {
        let element = element_identity(list, item)?;
        groups.entry(element.clone()).or_default().push(item);
        order.push(element);
    }
    Ok((order, groups))
}

/// Whether a list may have elements with the same identity.
#[derive(Clone, Copy, PartialEq)]
enum DuplicatePolicy {
    Reject,
    Allow,
}

/// Returns the fields of an applied configuration.
pub(super) fn fields_of(node: SchemaNode<'_>, value: &Value) -> Result<FieldSet, InvalidListError> {
    let mut entry = FieldSetEntry::default();
    collect(Some(node), value, DuplicatePolicy::Reject, &mut entry)?;
    Ok(entry.children)
}

/// Returns the fields of a live object.
pub(super) fn fields_of_live(node: SchemaNode<'_>, value: &Value) -> FieldSet {
    let mut entry = FieldSetEntry::default();
    let collected = collect(Some(node), value, DuplicatePolicy::Allow, &mut entry);
    debug_assert!(collected.is_ok(), "collecting cannot fail if duplicates are allowed");
    entry.children
}

fn collect(
    node: Option<SchemaNode<'_>>,
    value: &Value,
    duplicates: DuplicatePolicy,
    entry: &mut FieldSetEntry,
) -> Result<(), InvalidListError> {
    match children_of(node, value) {
        Children::Leaf => entry.is_member = true,
        Children::Fields(fields) => {
            for (name, value) in fields {
                let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                let is_member = is_empty || declared_field(node, name).is_none();
                let mut child = FieldSetEntry { is_member, ..FieldSetEntry::default() };
                collect(node.and_then(|node| node.child(name)), value, duplicates, &mut child)
                    .map_err(|error| error.below(&format!(".{name}")))?;
                entry.children.insert(PathElement::field(name), child);
            }
        }
        Children::Items(list, items) => {
            let groups = match group_by_identity(list, items) {
                Ok((_, groups)) => groups,
                Err(cause) if duplicates == DuplicatePolicy::Reject => {
                    return Err(InvalidListError::new(cause));
                }
                Err(_) => {
                    entry.is_member = true;
                    return Ok(());
                }
            };
            for (element, group) in groups {
                let mut child = FieldSetEntry { is_member: true, ..FieldSetEntry::default() };
                if let [item] = group[..] {
                    collect(Some(list.items), item, duplicates, &mut child)
                        .map_err(|error| error.below(&element.to_string()))?;
                } else if duplicates == DuplicatePolicy::Reject {
                    return Err(InvalidListError::new(ListKeyError::Duplicate(element)));
                }
                entry.children.insert(element, child);
            }
        }
    }
    Ok(())
}

/// The field of that name, if the node is a struct that declares it.
pub(super) fn declared_field<'a>(
    node: Option<SchemaNode<'a>>,
    name: &str,
) -> Option<FieldSchema<'a>> {
    match node?.shape() {
        NodeShape::Struct(fields) => fields.field(name),
        _ => None,
    }
}

/// Merges the configuration into the live value. List elements that are not in the configuration keep their live order.
pub(super) fn merge(node: Option<SchemaNode<'_>>, live: &Value, config: &Value) -> Value {
    match (children_of(node, live), children_of(node, config)) {
        (Children::Fields(live), Children::Fields(config)) => {
            let mut merged = live.clone();
            for (name, value) in config {
                let child = node.and_then(|node| node.child(name));
                let value = match live.get(name) {
                    Some(live) => merge(child, live, value),
                    None => value.clone(),
                };
                merged.insert(name.clone(), value);
            }
            Value::Object(merged)
        }
        (Children::Items(list, live), Children::Items(_, config)) => {
            Value::Array(merge_items(list, live, config).unwrap_or_else(|| config.to_vec()))
        }
        // A null in the configuration does not remove children that other managers own.
        (live_children, _) if config.is_null() && live_children.has_children() => live.clone(),
        _ => config.clone(),
    }
}

/// Merges two lists by element identity. Returns `None` if an element has no key. Duplicates in the live list are kept,
/// unless the configuration has their key and replaces them.
fn merge_items(list: ListSchema<'_>, live: &[Value], config: &[Value]) -> Option<Vec<Value>> {
    let (live_order, mut live) = group_by_identity(list, live).ok()?;
    let (config_order, config) = group_by_identity(list, config).ok()?;
    live.values_mut().for_each(|group| group.reverse());
    let mut merged = Vec::with_capacity(live_order.len() + config_order.len());
    for element in interleave(&live_order, &config_order) {
        let applied = config.get(element).and_then(|group| group.first().copied());
        merged.extend(match (live.get_mut(element), applied) {
            (Some(group), Some(applied)) if group.len() == 1 => {
                Some(merge(Some(list.items), group[0], applied))
            }
            (_, Some(applied)) => Some(applied.clone()),
            (group, None) => group.and_then(Vec::pop).cloned(),
        });
    }
    Some(merged)
}

/// Merges two orders. The result follows `right`, and an element that is only in `left` stays next to its neighbors
/// from `left`.
///
/// An element of both lists is skipped in `left` if it is not next in `right`, and is emitted when `right` reaches it.
fn interleave<'a>(left: &'a [PathElement], right: &'a [PathElement]) -> Vec<&'a PathElement> {
    let in_left: BTreeSet<&PathElement> = left.iter().collect();
    let in_right: BTreeSet<&PathElement> = right.iter().collect();
    let mut shared = right.iter().filter(|element| in_left.contains(element)).peekable();
    let mut merged = Vec::with_capacity(left.len() + right.len());
    let mut emitted: BTreeSet<&PathElement> = BTreeSet::new();
    let (mut left, mut right) = (left.iter().peekable(), right.iter().peekable());
    loop {
        let element = match (left.peek().copied(), right.peek().copied()) {
            (None, None) => return merged,
            (Some(l), _) if !in_right.contains(l) => {
                left.next();
                l
            }
            (Some(l), Some(r)) if l != r && (emitted.contains(l) || shared.peek() != Some(&l)) => {
                left.next();
                continue;
            }
            (Some(l), Some(r)) => {
                left.next_if(|_| l == r);
                right.next();
                r
            }
            (Some(_), None) => {
                left.next();
                continue;
            }
            (None, Some(r)) => {
                right.next();
                r
            }
        };
        shared.next_if_eq(&element);
        emitted.insert(element);
        merged.push(element);
    }
}

/// Returns the value without the fields of the set. A map or list that loses all of its children is kept as an empty
/// value.
pub(super) fn remove(node: Option<SchemaNode<'_>>, value: &Value, removed: &FieldSet) -> Value {
    if removed.is_empty() {
        return value.clone();
    }
    let keep = |element: &PathElement, child: Option<SchemaNode<'_>>, value: &Value| {
        Some(remove(child, value, &removed.below(element)?))
    };
    match children_of(node, value) {
        Children::Leaf => value.clone(),
        Children::Fields(fields) => {
            let kept = fields.iter().filter_map(|(name, value)| {
                let child = node.and_then(|node| node.child(name));
                Some((name.clone(), keep(&PathElement::field(name), child, value)?))
            });
            Value::Object(kept.collect())
        }
        Children::Items(list, items) => {
            let kept = items.iter().filter_map(|item| match element_identity(list, item) {
                Ok(element) => keep(&element, Some(list.items), item),
                Err(_) => Some(item.clone()),
            });
            Value::Array(kept.collect())
        }
    }
}

/// The fields that were added, modified or removed between two values.
#[derive(Debug, Default)]
pub(super) struct FieldComparison {
    pub added: FieldSetEntry,
    pub modified: FieldSetEntry,
    pub removed: FieldSetEntry,
}

impl FieldComparison {
    fn insert(&mut self, element: &PathElement, child: FieldComparison) {
        let sides = [
            (&mut self.added, child.added),
            (&mut self.modified, child.modified),
            (&mut self.removed, child.removed),
        ];
        for (side, entry) in sides.into_iter().filter(|it| !it.1.is_empty()) {
            side.children.insert(element.clone(), entry);
        }
    }

    fn insert_fields(
        &mut self,
        node: Option<SchemaNode<'_>>,
        old: Option<&Map>,
        new: Option<&Map>,
    ) {
        for (name, value) in new.into_iter().flatten() {
            let before = old.and_then(|it| it.get(name));
            if before == Some(value) {
                continue;
            }
            let is_still_unset = |it| is_unset(it, before) && is_unset(it, Some(value));
            if before.is_some()
                && value.is_null()
                && declared_field(node, name).is_some_and(is_still_unset)
            {
                continue;
            }
            let unset = match (old, before) {
                (Some(_), None) => declared_field(node, name).and_then(value_when_unset),
                _ => None,
            };
            let child = node.and_then(|node| node.child(name));
            let comparison = compare_values(child, before.or(unset.as_ref()), Some(value));
            self.insert(&PathElement::field(name), comparison);
        }
        for (name, value) in old.into_iter().flatten() {
            if !new.is_some_and(|it| it.contains_key(name)) {
                let child = node.and_then(|node| node.child(name));
                self.insert(&PathElement::field(name), compare_values(child, Some(value), None));
            }
        }
    }

    fn insert_items(&mut self, list: ListSchema<'_>, old: &[Value], new: &[Value]) {
        let (Ok((_, old_groups)), Ok((_, new_groups))) =
            (group_by_identity(list, old), group_by_identity(list, new))
        else {
            // If an element has no key, the whole list is compared as one field.
            self.modified.is_member = old != new;
            return;
        };
        let elements: BTreeSet<&PathElement> = old_groups.keys().chain(new_groups.keys()).collect();
        for element in elements {
            let old = old_groups.get(element).map_or(&[][..], Vec::as_slice);
            let new = new_groups.get(element).map_or(&[][..], Vec::as_slice);
            if old == new {
                continue;
            }
            let mut child = match (single_element(old), single_element(new)) {
                (None, None) => FieldComparison::default(),
                (old, new) => compare_values(Some(list.items), old, new),
            };
            match (old.len() > 1, new.len() > 1) {
                (true, true) => child.modified.is_member = true,
                (true, false) => child.removed.is_member = true,
                (false, true) => child.added.is_member = true,
                (false, false) => {}
            }
            self.insert(element, child);
        }
    }
}

fn single_element<'v>(group: &[&'v Value]) -> Option<&'v Value> {
    if let [item] = *group { Some(item) } else { None }
}

/// Returns what Kubernetes' Go type serializes for an unset field. A write that sets the field to this value does not
/// take ownership of it.
fn value_when_unset(field: FieldSchema<'_>) -> Option<Value> {
    match (field.zero_value(), field.node().shape()) {
        (ZeroValue::AlwaysWritten, _) => Some(zero_of(field.node())),
        (_, NodeShape::Scalar(Scalar::Time | Scalar::MicroTime)) => Some(Value::Null),
        // Required fields have no `omitempty`.
        (_, NodeShape::Struct(_)) if field.required() => Some(Value::Object(Map::new())),
        _ => field.required().then_some(Value::Null),
    }
}

/// Whether a read shows this value of the field like an unset one.
fn is_unset(field: FieldSchema<'_>, value: Option<&Value>) -> bool {
    match value {
        None => true,
        Some(Value::Null) => field.unset_value() != UnsetValue::Omitted,
        Some(Value::Array(items)) => {
            items.is_empty() && field.unset_value() == UnsetValue::NullIfEmpty
        }
        Some(_) => false,
    }
}

/// Whether two values differ only in the nulls that a read adds. Those are not stored, but a client can apply them.
fn is_equivalent(node: Option<SchemaNode<'_>>, old: &Value, new: &Value) -> bool {
    if old == new {
        return true;
    }
    match (node.map(|it| it.shape()), old, new) {
        (
            Some(NodeShape::Struct(_) | NodeShape::Map(_)),
            Value::Object(old),
            Value::Object(new),
        ) => old.keys().chain(new.keys().filter(|it| !old.contains_key(it))).all(|name| {
            let (old, new) = (old.get(name), new.get(name));
            let child = node.and_then(|node| node.child(name));
            declared_field(node, name).is_some_and(|it| is_unset(it, old) && is_unset(it, new))
                || old.zip(new).is_some_and(|(old, new)| is_equivalent(child, old, new))
        }),
        (Some(NodeShape::List(list)), Value::Array(old), Value::Array(new)) => {
            old.len() == new.len()
                && old
                    .iter()
                    .zip(new.iter())
                    .all(|(old, new)| is_equivalent(Some(list.items), old, new))
        }
        _ => false,
    }
}

pub(super) fn compare(node: SchemaNode<'_>, old: &Value, new: &Value) -> FieldComparison {
    compare_values(Some(node), Some(old), Some(new))
}

fn compare_values(
    node: Option<SchemaNode<'_>>,
    old: Option<&Value>,
    new: Option<&Value>,
) -> FieldComparison {
    let mut comparison = FieldComparison::default();
    comparison.added.is_member = old.is_none();
    comparison.removed.is_member = new.is_none();
    let old_children = old.map_or(Children::Leaf, |it| children_of(node, it));
    let new_children = new.map_or(Children::Leaf, |it| children_of(node, it));
    if let (Some(old), Some(new)) = (old, new) {
        let is_leaf = |children: &Children<'_, '_>, value: &Value| {
            matches!(children, Children::Leaf) && !value.is_null()
        };
        // Replacing a non-empty map or list with null changes only its children.
        let is_single_field = is_leaf(&old_children, old)
            || is_leaf(&new_children, new)
            || !(old_children.has_children() || new_children.has_children());
        comparison.modified.is_member = is_single_field && !is_equivalent(node, old, new);
    }
    match (old_children, new_children) {
        (Children::Fields(old), Children::Fields(new)) => {
            comparison.insert_fields(node, Some(old), Some(new))
        }
        (Children::Fields(old), _) => comparison.insert_fields(node, Some(old), None),
        (_, Children::Fields(new)) => comparison.insert_fields(node, None, Some(new)),
        (Children::Items(list, old), Children::Items(_, new)) => {
            comparison.insert_items(list, old, new)
        }
        (Children::Items(list, old), Children::Leaf) => comparison.insert_items(list, old, &[]),
        (Children::Leaf, Children::Items(list, new)) => comparison.insert_items(list, &[], new),
        (Children::Leaf, Children::Leaf) => {}
    }
    comparison
}
