//! Estimates the memory use of a request body as a `Value`, which is up to 30 times its JSON size.

use serde_json::Value;

use super::PlanOperation;

/// The size of a B-tree node of a JSON object. A node holds eleven fields and is typically half full.
const MAP_NODE_BYTES: usize = 640;
const FIELDS_PER_NODE: usize = 6;

pub(super) fn estimate_body_bytes(operation: &PlanOperation) -> usize {
    let body = match operation {
        PlanOperation::Create { body } | PlanOperation::Update { body, .. } => body,
        PlanOperation::Patch { patch, .. } => patch,
        PlanOperation::Get | PlanOperation::Query(_) | PlanOperation::Delete { .. } => return 0,
    };
    let (mut bytes, mut pending) = (0, vec![body]);
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => bytes += text.len(),
            Value::Array(items) => {
                bytes += items.len() * size_of::<Value>();
                pending.extend(items);
            }
            Value::Object(fields) => {
                bytes += fields.len().div_ceil(FIELDS_PER_NODE) * MAP_NODE_BYTES;
                bytes += fields.keys().map(String::len).sum::<usize>();
                pending.extend(fields.values());
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    bytes
}
