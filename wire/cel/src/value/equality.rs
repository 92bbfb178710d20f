//! Equality and ordering of CEL values. Numbers compare by value across types, and sets ignore order.

use std::cmp::Ordering;

use super::list::identity;
use super::{ListValue, MapValue, Value};
use crate::error::EvaluateError;

/// Values of different types are unequal, except for numerically equal numbers.
pub(crate) fn equal(left: &Value<'_>, right: &Value<'_>) -> Result<bool, EvaluateError> {
    Ok(match (left, right) {
        (Value::Null, Value::Null) => true,
        (Value::List(left), Value::List(right)) => return lists_equal(left, right),
        (Value::Map(left), Value::Map(right)) => return maps_equal(left, right),
        (Value::Optional(Some(left)), Value::Optional(Some(right))) => return equal(left, right),
        (Value::Optional(left), Value::Optional(right)) => left.is_none() && right.is_none(),
        (Value::Type(left), Value::Type(right)) => left == right,
        (Value::Quantity(left), Value::Quantity(right)) => left == right,
        (Value::Url(left), Value::Url(right)) => left == right,
        (Value::Ip(left), Value::Ip(right)) => left == right,
        (Value::Cidr(left), Value::Cidr(right)) => left == right,
        (Value::Version(left), Value::Version(right)) => left.cmp(right) == Ordering::Equal,
        (Value::Format(left), Value::Format(right)) => std::ptr::eq(*left, *right),
        _ => compare(left, right) == Some(Ordering::Equal),
    })
}

/// Orders two scalars. Returns `None` if they are unordered, such as NaN or values of different types.
pub(crate) fn compare(left: &Value<'_>, right: &Value<'_>) -> Option<Ordering> {
    match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::String(left), Value::String(right)) => Some(left.as_str().cmp(right.as_str())),
        (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
        (Value::Duration(left), Value::Duration(right)) => Some(left.cmp(right)),
        (Value::Timestamp(left), Value::Timestamp(right)) => Some(left.cmp(right)),
        (Value::Double(left), Value::Double(right)) => left.partial_cmp(right),
        (Value::Double(left), _) => {
            integer(right).and_then(|it| compare_double_to_integer(*left, it))
        }
        (_, Value::Double(right)) => integer(left)
            .and_then(|it| compare_double_to_integer(*right, it))
            .map(Ordering::reverse),
        _ => Some(integer(left)?.cmp(&integer(right)?)),
    }
}

fn integer(value: &Value<'_>) -> Option<i128> {
    match value {
        Value::Int(it) => Some(i128::from(*it)),
        Value::Uint(it) => Some(i128::from(*it)),
        _ => None,
    }
}

/// Compares a double with an integer exactly. An `i128` can hold the floor of every double in the 64-bit range.
fn compare_double_to_integer(double: f64, integer: i128) -> Option<Ordering> {
    if double.is_nan() {
        return None;
    }
    let floor_order = (double.floor() as i128).cmp(&integer);
    let has_fraction = double.is_finite() && double.fract() != 0.0;
    Some(if floor_order == Ordering::Equal && has_fraction {
        Ordering::Greater
    } else {
        floor_order
    })
}

fn lists_equal(left: &ListValue<'_>, right: &ListValue<'_>) -> Result<bool, EvaluateError> {
    if left.len() != right.len() {
        return Ok(false);
    }
    let Some(ty) = left.identity_type() else {
        for index in 0..left.len() {
            if !equal(&left.get(index)?, &right.get(index)?)? {
                return Ok(false);
            }
        }
        return Ok(true);
    };
    let mut by_identity = std::collections::BTreeMap::new();
    for value in left.values()? {
        by_identity.insert(identity(&value, ty)?, value);
    }
    for value in right.values()? {
        match by_identity.get(&identity(&value, ty)?) {
            Some(other) if equal(other, &value)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn maps_equal(left: &MapValue<'_>, right: &MapValue<'_>) -> Result<bool, EvaluateError> {
    if left.len() != right.len() {
        return Ok(false);
    }
    for key in left.keys() {
        match (left.get_including_unknown(&key)?, right.get_including_unknown(&key)?) {
            (Some(left), Some(right)) if equal(&left, &right)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}
