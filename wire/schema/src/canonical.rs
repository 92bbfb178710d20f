//! Canonicalizes an object as a round trip through Kubernetes' Go types would, so that zero values equal absent fields.
//!
//! Clients that serialize full structs (client-go, controller-runtime, Java, Python) send a zero value for every unset
//! field. Unless the field is a pointer, Kubernetes cannot distinguish that from an absent field and serializes both
//! alike. Storing objects in that form makes them equal regardless of the client, so defaulting, comparisons and the
//! generation see no difference. [`ZeroValue`] describes each field; definitions without that data are left unchanged.
//! Times are converted to UTC, and only a `MicroTime` keeps its fraction. Quantities become their canonical string, and
//! bytes one line of base64.

use crate::bytes;
use crate::schema::{NodeShape, Scalar, Schema, SchemaNode, StructSchema, ZeroValue};
use kactor_json::{Map, SmolStr, Value};
use kactor_protocol::Timestamp;

/// Drops nulls and the zero values that Go omits (`omitempty`), and adds the fields that Go always serializes.
pub fn canonicalize(schema: &Schema, value: &mut Value) {
    walk(schema.root(), value, MissingFields::Add);
}

/// Whether [`canonicalize`] would leave the value as it is.
pub fn is_canonical(schema: &Schema, value: &Value) -> bool {
    is_node_canonical(schema.root(), value)
}

/// Drops nulls and the zero values that Go omits (`omitempty`) from a part of an object.
pub fn drop_zeros(node: SchemaNode<'_>, value: &mut Value) {
    walk(node, value, MissingFields::Skip);
}

/// Whether to add missing fields that Go always serializes.
#[derive(Clone, Copy, PartialEq)]
enum MissingFields {
    Add,
    Skip,
}

fn walk(node: SchemaNode<'_>, value: &mut Value, missing: MissingFields) {
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(object)) => {
            object.retain(|name, value| match fields.field(name) {
                None => !value.is_null(),
                Some(field) if value.is_null() => field.node().is_any(),
                Some(field) => {
                    walk(field.node(), value, missing);
                    field.zero_value() != ZeroValue::Omitted || !is_zero(value)
                }
            });
            if missing == MissingFields::Add {
                add_always_serialized(fields, object);
            }
        }
        (NodeShape::Map(value_node), Value::Object(object)) => {
            object.values_mut().for_each(|it| walk_element(value_node, it, missing));
        }
        (NodeShape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|it| walk_element(list.items, it, missing));
        }
        (NodeShape::Scalar(scalar), value) => {
            if let Some(text) = canonical_scalar(scalar, value) {
                *value = Value::from(text);
            }
        }
        _ => {}
    }
}

/// Returns a scalar's canonical form if it differs. An invalid value is left for validation to reject.
fn canonical_scalar(scalar: Scalar, value: &Value) -> Option<String> {
    match scalar {
        Scalar::Quantity => {
            let printed = kactor_quantity::from_json(value).ok()?.to_string();
            (value.as_str() != Some(&printed)).then_some(printed)
        }
        Scalar::Bytes => bytes::to_canonical(value),
        _ => canonical_time(scalar, value),
    }
}

/// Returns a time's canonical form if it differs. An invalid value is left for validation to reject.
fn canonical_time(scalar: Scalar, value: &Value) -> Option<String> {
    let text = value.as_str()?;
    let is_normalized = match scalar {
        Scalar::Time => text.len() == "2006-01-02T15:04:05Z".len() && text.ends_with('Z'),
        Scalar::MicroTime => text.ends_with('Z'),
        _ => true,
    };
    if is_normalized {
        return None;
    }
    let whole_seconds = text.parse::<Timestamp>().ok()?.rfc3339();
    let fraction = match scalar {
        // The fraction is the text between the seconds and an offset such as `+02:00`.
        Scalar::MicroTime => text.get(19..text.len() - 6)?,
        _ => "",
    };
    Some(format!("{}{fraction}Z", whole_seconds.trim_end_matches('Z')))
}

/// Elements of maps and lists are never dropped; a null becomes the zero value.
fn walk_element(node: SchemaNode<'_>, value: &mut Value, missing: MissingFields) {
    if value.is_null() {
        *value = zero_of(node);
    }
    walk(node, value, missing);
}

fn add_always_serialized(fields: StructSchema<'_>, object: &mut Map) {
    for field in fields.always_serialized() {
        if !object.contains_key(field.name()) {
            let mut zero = zero_of(field.node());
            walk(field.node(), &mut zero, MissingFields::Add);
            object.insert(field.name().to_owned(), zero);
        }
    }
}

/// The read-only counterpart of `walk` with `MissingFields::Add`. It saves a copy for most stored objects.
fn is_node_canonical(node: SchemaNode<'_>, value: &Value) -> bool {
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(object)) => {
            let is_kept = |(name, value): (&SmolStr, &Value)| match fields.field(name) {
                None => !value.is_null(),
                Some(field) if value.is_null() => field.node().is_any(),
                Some(field) => {
                    let is_dropped = field.zero_value() == ZeroValue::Omitted && is_zero(value);
                    !is_dropped && is_node_canonical(field.node(), value)
                }
            };
            object.iter().all(is_kept)
                && fields.always_serialized().all(|it| object.contains_key(it.name()))
        }
        (NodeShape::Map(value_node), Value::Object(object)) => {
            object.values().all(|it| is_element_canonical(value_node, it))
        }
        (NodeShape::List(list), Value::Array(items)) => {
            items.iter().all(|it| is_element_canonical(list.items, it))
        }
        (NodeShape::Scalar(scalar), value) => canonical_scalar(scalar, value).is_none(),
        _ => true,
    }
}

fn is_element_canonical(node: SchemaNode<'_>, value: &Value) -> bool {
    match value {
        Value::Null => zero_of(node).is_null(),
        _ => is_node_canonical(node, value),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(it) => it.as_f64() == Some(0.0),
        Value::String(it) => it.is_empty(),
        Value::Array(it) => it.is_empty(),
        Value::Object(it) => it.is_empty(),
    }
}

/// Returns the zero value as JSON, or null for a type without a fixed zero value.
pub fn zero_of(node: SchemaNode<'_>) -> Value {
    match node.shape() {
        NodeShape::Struct(_) | NodeShape::Map(_) => Value::Object(Map::new()),
        NodeShape::List(_) => Value::Array(Vec::new()),
        NodeShape::Scalar(scalar) => match scalar {
            Scalar::Text | Scalar::Bytes => Value::from(""),
            Scalar::Boolean => Value::from(false),
            Scalar::Int32 | Scalar::Int64 | Scalar::Double | Scalar::IntOrString => Value::from(0),
            Scalar::Quantity => Value::from("0"),
            Scalar::Any | Scalar::Object | Scalar::Time | Scalar::MicroTime => Value::Null,
        },
    }
}

#[cfg(test)]
mod tests;
