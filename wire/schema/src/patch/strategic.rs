//! Strategic merge patch: a merge patch that uses the schema to merge lists by key or as sets.
//!
//! The rules, including corner cases, are those of k8s.io/apimachinery/pkg/util/strategicpatch on the server: new
//! elements without an order directive come before the server's, a `$patch: delete` inside a map leaves an empty map,
//! and nulls that match nothing are dropped. The directives are `$patch` (replace, delete), `$retainKeys`,
//! `$deleteFromPrimitiveList/x` and `$setElementOrder/x`.
//!
//! The work is linear in the sizes of the document and the patch, unless the patch repeats a merge key, since each
//! repetition merges into the entire element again. `RepeatBudget` bounds that.

mod order;

use super::PatchError;
use crate::schema::{FieldSchema, NodeShape, PatchStrategy, Schema, SchemaNode};
use kactor_json::{Map, SmolStr, Value};
use order::ElementIdentity;
use std::collections::BTreeSet;

const PATCH_DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_PREFIX: &str = "$deleteFromPrimitiveList/";
const ORDER_PREFIX: &str = "$setElementOrder/";

/// Limit on the work caused by repeated merge keys, in the units of `weight`.
const REPEATED_WEIGHT_MAX: usize = 500_000;

/// The remaining part of `REPEATED_WEIGHT_MAX`.
struct RepeatBudget(usize);

impl RepeatBudget {
    fn charge(&mut self, element: &Value, key: &str) -> Result<(), PatchError> {
        self.0 = self.0.checked_sub(weight(element)).ok_or_else(|| {
            PatchError::TooLarge(format!(
                "the strategic merge patch repeats a value of the merge key {key:?} too often; name each list element once"
            ))
        })?;
        Ok(())
    }
}

/// Estimates the cost of merging a value: one unit for each nested value, and one for every 64 bytes of text.
fn weight(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / 64,
        Value::Array(items) => items.iter().map(weight).sum::<usize>(),
        Value::Object(fields) => {
            fields.iter().map(|(name, it)| name.len() / 64 + weight(it)).sum::<usize>()
        }
        _ => 0,
    }
}

/// Merges `patch` into `document`, both objects of the schema's kind.
pub fn strategic_merge(
    schema: &Schema,
    document: &Value,
    patch: &Value,
) -> Result<Value, PatchError> {
    if patch.is_null() {
        return Ok(document.clone());
    }
    let (Value::Object(original), Value::Object(patch)) = (document.clone(), patch.clone()) else {
        return Err(malformed("a strategic merge patch must be a JSON object"));
    };
    let mut budget = RepeatBudget(REPEATED_WEIGHT_MAX);
    merge_object(original, patch, Some(schema.root()), &mut budget).map(Value::Object)
}

fn malformed(message: impl Into<String>) -> PatchError {
    PatchError::Malformed(message.into())
}

fn inapplicable(message: impl Into<String>) -> PatchError {
    PatchError::Inapplicable(message.into())
}

fn merge_object(
    mut original: Map,
    mut patch: Map,
    node: Option<SchemaNode<'_>>,
    budget: &mut RepeatBudget,
) -> Result<Map, PatchError> {
    match patch.remove(PATCH_DIRECTIVE) {
        None => {}
        Some(Value::String(directive)) if directive == "replace" => return Ok(patch),
        Some(Value::String(directive)) if directive == "delete" => return Ok(Map::new()),
        Some(other) => return Err(unknown_directive(&other)),
    }
    retain_keys(&mut original, &mut patch)?;
    order_lists(&mut original, &mut patch, node, budget)?;
    for (name, value) in patch {
        if let Some(list) = name.strip_prefix(DELETE_PREFIX) {
            delete_from_list(&mut original, list, value)?;
        } else if value.is_null() {
            original.remove(&name);
        } else {
            let merged = match original.get_mut(&name).map(Value::take) {
                Some(old) => merge_value(old, value, MergeContext::for_field(node, &name), budget)?,
                None => as_new_value(value),
            };
            match merged {
                Some(merged) => original.insert(name, merged),
                None => original.remove(&name),
            };
        }
    }
    Ok(original)
}

/// The schema and the patch strategy of one field.
#[derive(Clone, Copy)]
struct MergeContext<'a> {
    node: Option<SchemaNode<'a>>,
    strategy: PatchStrategy,
    merge_key: Option<&'a str>,
}

impl<'a> MergeContext<'a> {
    fn for_field(node: Option<SchemaNode<'a>>, name: &str) -> MergeContext<'a> {
        let field: Option<FieldSchema<'a>> = match node.map(SchemaNode::shape) {
            Some(NodeShape::Struct(fields)) => fields.field(name),
            _ => None,
        };
        MergeContext {
            node: node.and_then(|node| node.child(name)),
            strategy: field.map(FieldSchema::strategy).unwrap_or_default(),
            merge_key: field.and_then(FieldSchema::merge_key),
        }
    }

    fn items(self) -> Option<SchemaNode<'a>> {
        Some(self.node?.list()?.items)
    }
}

/// `None` removes the field.
fn merge_value(
    old: Value,
    patch: Value,
    context: MergeContext<'_>,
    budget: &mut RepeatBudget,
) -> Result<Option<Value>, PatchError> {
    Ok(match (old, patch) {
        (Value::Object(old), Value::Object(patch)) if !context.strategy.replace => {
            Some(Value::Object(merge_object(old, patch, context.node, budget)?))
        }
        (Value::Array(old), Value::Array(patch)) if context.strategy.merge => {
            Some(Value::Array(merge_list(old, patch, context, budget)?))
        }
        (Value::Object(_), patch @ Value::Object(_))
        | (Value::Array(_), patch @ Value::Array(_)) => Some(patch),
        (_, patch) => as_new_value(patch),
    })
}

fn merge_list(
    mut original: Vec<Value>,
    patch: Vec<Value>,
    context: MergeContext<'_>,
    budget: &mut RepeatBudget,
) -> Result<Vec<Value>, PatchError> {
    let Some(key) = context.merge_key else {
        return merge_scalars(original, patch);
    };
    let elements = ElementIdentity::Keyed(key);
    let server_order = elements.positions(&original);
    let mut patch_items = Vec::with_capacity(patch.len());
    let (mut replace, mut deleted) = (false, BTreeSet::new());
    for item in patch {
        match element_directive(&item)? {
            ElementDirective::None => patch_items.push(item),
            ElementDirective::Replace => replace = true,
            ElementDirective::Delete => {
                elements.identity(&item)?;
                deleted.insert(elements.identity_string(&item));
            }
        }
    }
    if replace {
        return Ok(patch_items);
    }
    elements.check(&original)?;
    elements.check(&patch_items)?;
    original.retain(|old| !deleted.contains(&elements.identity_string(old)));
    let mut positions = elements.positions(&original);
    let patch_order = elements.positions(&patch_items);
    let mut visited = BTreeSet::new();
    for item in patch_items {
        let position = *positions.entry(elements.identity_string(&item)).or_insert(original.len());
        if !visited.insert(position) {
            budget.charge(&original[position], key)?;
        }
        match (original.get_mut(position), item) {
            (Some(Value::Object(old)), Value::Object(item)) => {
                *old = merge_object(std::mem::take(old), item, context.items(), budget)?;
            }
            (_, item) => original.push(item),
        }
    }
    Ok(elements.arrange(original, &patch_order, &server_order))
}

fn merge_scalars(original: Vec<Value>, patch: Vec<Value>) -> Result<Vec<Value>, PatchError> {
    if original.iter().chain(&patch).any(|item| item.is_object() || item.is_array()) {
        return Err(inapplicable("cannot merge lists without merge key"));
    }
    let (elements, mut seen) = (ElementIdentity::Scalars, BTreeSet::new());
    let both = original.iter().chain(&patch);
    let merged = both.filter(|item| seen.insert(elements.identity_string(item))).cloned().collect();
    Ok(elements.arrange(merged, &elements.positions(&patch), &elements.positions(&original)))
}

enum ElementDirective {
    None,
    Replace,
    Delete,
}

fn element_directive(item: &Value) -> Result<ElementDirective, PatchError> {
    match item.get(PATCH_DIRECTIVE) {
        None => Ok(ElementDirective::None),
        Some(Value::String(directive)) if directive == "replace" => Ok(ElementDirective::Replace),
        Some(Value::String(directive)) if directive == "delete" => Ok(ElementDirective::Delete),
        Some(Value::String(directive)) if directive == "merge" => {
            Err(inapplicable("merging lists cannot yet be specified in the patch"))
        }
        Some(other) => Err(unknown_directive(other)),
    }
}

fn unknown_directive(directive: &Value) -> PatchError {
    inapplicable(format!(
        "unknown patch type {directive} in {PATCH_DIRECTIVE}; expected replace or delete"
    ))
}

/// Applies `$retainKeys`, which lists every field to keep. The patch may not set any other.
fn retain_keys(original: &mut Map, patch: &mut Map) -> Result<(), PatchError> {
    let Some(directive) = patch.remove(RETAIN_KEYS) else { return Ok(()) };
    let invalid_format = || malformed("invalid patch format of retainKeys");
    let Value::Array(names) = directive else { return Err(invalid_format()) };
    let kept: BTreeSet<&str> = names.iter().filter_map(Value::as_str).collect();
    let retained = |name: &str| kept.contains(name);
    let is_set = |(name, value): &(&SmolStr, &Value)| !name.starts_with('$') && !value.is_null();
    if !patch.iter().filter(is_set).all(|(name, _)| retained(name)) {
        return Err(invalid_format());
    }
    original.retain(|name, _| retained(name));
    Ok(())
}

/// Merges each list that has a `$setElementOrder` and puts it in that order.
fn order_lists(
    original: &mut Map,
    patch: &mut Map,
    node: Option<SchemaNode<'_>>,
    budget: &mut RepeatBudget,
) -> Result<(), PatchError> {
    let directives: Vec<SmolStr> =
        patch.keys().filter(|name| name.starts_with(ORDER_PREFIX)).cloned().collect();
    for directive in directives {
        let name = directive[ORDER_PREFIX.len()..].to_owned();
        let order = list_of(patch.remove(&directive), &directive)?.unwrap_or_default();
        let context = MergeContext::for_field(node, &name);
        let elements = context.merge_key.map_or(ElementIdentity::Scalars, ElementIdentity::Keyed);
        if matches!(patch.get(&name), Some(Value::Null)) {
            continue; // The patch removes the list.
        }
        let old = list_of(original.remove(&name), &name)?;
        let new = list_of(patch.remove(&name), &name)?;
        elements.check_order(new.as_deref().unwrap_or_default(), &order, &directive)?;
        let server_order = elements.positions(old.as_deref().unwrap_or_default());
        let merged = match (old, new) {
            (None, None) => continue,
            (Some(old), None) => old,
            (None, Some(new)) => new.into_iter().filter_map(as_new_value).collect(),
            (Some(old), Some(new)) if context.strategy.merge => {
                merge_list(old, new, context, budget)?
            }
            (Some(_), Some(new)) => new,
        };
        elements.check(&merged)?;
        let arranged = elements.arrange(merged, &elements.positions(&order), &server_order);
        original.insert(name, Value::Array(arranged));
    }
    Ok(())
}

fn list_of(value: Option<Value>, name: &str) -> Result<Option<Vec<Value>>, PatchError> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Array(items)) => Ok(Some(items)),
        Some(_) => Err(malformed(format!("{name:?} is not a list"))),
    }
}

fn delete_from_list(original: &mut Map, name: &str, deleted: Value) -> Result<(), PatchError> {
    let Value::Array(deleted) = deleted else {
        if deleted.is_null() {
            original.remove(name);
        }
        return Ok(());
    };
    if deleted.iter().any(|item| item.is_object() || item.is_array()) {
        return Err(malformed("invalid patch format of primitive list"));
    }
    if let Some(Value::Array(items)) = original.get_mut(name) {
        let deleted: BTreeSet<String> = deleted.iter().map(Value::to_string).collect();
        items.retain(|item| !deleted.contains(&item.to_string()));
    }
    Ok(())
}

/// Prepares a patch value that has nothing to merge with: removes nulls and objects that contain `$patch`. Other
/// directives are kept and reported as unknown fields.
fn as_new_value(patch: Value) -> Option<Value> {
    Some(match patch {
        Value::Object(fields) if fields.contains_key(PATCH_DIRECTIVE) => return None,
        Value::Object(fields) => {
            let set = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(set.filter_map(|(name, it)| Some((name, as_new_value(it)?))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().filter_map(as_new_value).collect()),
        scalar => scalar,
    })
}
