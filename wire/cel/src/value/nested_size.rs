//! Counts the nested values that a CEL comparison may have to visit, so that its cost can be charged.

use kactor_json::Value as Json;

use super::{ListValue, MapValue, Value};

/// Counts the values at every depth below the elements of these lists and maps, up to `limit`. Shared values count each
/// time they occur.
pub(crate) fn count_nested(values: &[Value<'_>], limit: u64) -> u64 {
    let mut remaining = limit;
    values.iter().for_each(|it| count_below(it, &mut remaining));
    limit - remaining
}

fn count_below(value: &Value<'_>, remaining: &mut u64) {
    match value {
        Value::List(ListValue::Json(items, _)) => {
            items.iter().for_each(|it| count_json(it, remaining))
        }
        Value::List(ListValue::Owned(items)) => items.iter().for_each(|it| count(it, remaining)),
        Value::Map(MapValue::Json(entries, _)) => {
            entries.values().for_each(|it| count_json(it, remaining))
        }
        Value::Map(MapValue::Owned(entries) | MapValue::EmptyByDefault(entries)) => {
            entries.values().for_each(|it| count(it, remaining))
        }
        Value::Optional(Some(it)) => count_below(it, remaining),
        _ => {}
    }
}

fn count(value: &Value<'_>, remaining: &mut u64) {
    let len = match value {
        Value::List(it) => it.len(),
        Value::Map(it) => it.len(),
        Value::Optional(Some(it)) => return count(it, remaining),
        _ => return,
    };
    if consume(remaining, len) {
        count_below(value, remaining);
    }
}

fn count_json(json: &Json, remaining: &mut u64) {
    match json {
        Json::Array(items) if consume(remaining, items.len()) => {
            items.iter().for_each(|it| count_json(it, remaining));
        }
        Json::Object(entries) if consume(remaining, entries.len()) => {
            entries.values().for_each(|it| count_json(it, remaining));
        }
        _ => {}
    }
}

/// Subtracts `len` and returns whether any of the limit remains.
fn consume(remaining: &mut u64, len: usize) -> bool {
    *remaining = remaining.saturating_sub(len as u64);
    *remaining > 0
}
