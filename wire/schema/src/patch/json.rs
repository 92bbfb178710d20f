//! JSON patch (RFC 6902) as Kubernetes applies it, with limits on size, depth and work.
//!
//! Kubernetes uses gopkg.in/evanphx/json-patch.v4, which is more lenient than the RFC, and clients rely on that: a
//! missing field of an object reads as null (`test`, `copy`) and can be replaced, a missing `value` is null, a negative
//! index counts from the end, and whatever precedes the first slash of a path is ignored.

use super::PatchError;
use crate::check::{FieldProblem, FieldProblemKind, PROBLEMS_MAX};
use crate::decode::DEPTH_MAX;
use kactor_json::Value;

/// Maximum number of operations in one patch, as in kube-apiserver.
pub const JSON_PATCH_OPERATIONS_MAX: usize = 10_000;

/// Maximum number of JSON bytes that a patch may copy, which is the size of the largest object.
pub const JSON_PATCH_COPY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Maximum number of values that a patch may shift or inspect in total. Without this limit, ten thousand operations
/// that each shift a million list elements would take minutes.
pub const JSON_PATCH_STEPS_MAX: usize = 50_000_000;

const STRING_FIELDS: [&str; 3] = ["op", "path", "from"];

/// Applies the operations atomically.
pub fn json_patch(document: &Value, patch: &Value) -> Result<Value, PatchError> {
    let operations = parse_operations(patch)?;
    let mut patcher = Patcher { document: document.clone(), copied_bytes: 0, steps: 0 };
    for operation in operations {
        patcher.apply(operation)?;
    }
    Ok(patcher.document)
}

/// Returns the operations' unknown fields (not defined by RFC 6902), for `fieldValidation`.
pub fn json_patch_unknown_fields(patch: &Value) -> Vec<FieldProblem> {
    let operations = patch.as_array().into_iter().flatten().enumerate();
    let paths = operations.flat_map(|(position, operation)| {
        let names = operation.as_object().into_iter().flat_map(|it| it.keys());
        let unknown = names.filter(|it| *it != "value" && !STRING_FIELDS.contains(&it.as_str()));
        unknown.map(move |name| format!("[{position}].{name}"))
    });
    paths
        .take(PROBLEMS_MAX)
        .map(|path| FieldProblem { path, kind: FieldProblemKind::Unknown })
        .collect()
}

fn parse_operations(patch: &Value) -> Result<&[Value], PatchError> {
    let malformed = |cause: &str| PatchError::Malformed(format!("error decoding patch: {cause}"));
    let parsed = match patch {
        Value::Null => &[][..],
        Value::Array(parsed) => parsed,
        _ => return Err(malformed("a JSON patch must be a list of operations")),
    };
    for operation in parsed {
        let is_text = |name: &&str| operation[*name].is_null() || operation[*name].is_string();
        if !(operation.is_object() || operation.is_null()) || !STRING_FIELDS.iter().all(is_text) {
            return Err(malformed(
                "an operation must be an object with strings in op, path and from",
            ));
        }
    }
    if parsed.len() > JSON_PATCH_OPERATIONS_MAX {
        return Err(PatchError::TooLarge(format!(
            "The allowed maximum operations in a JSON patch is {JSON_PATCH_OPERATIONS_MAX}, got {}",
            parsed.len()
        )));
    }
    Ok(parsed)
}

/// The document being patched, and the work done so far.
struct Patcher {
    document: Value,
    copied_bytes: usize,
    steps: usize,
}

impl Patcher {
    fn apply(&mut self, operation: &Value) -> Result<(), PatchError> {
        let text = |name: &str| {
            let missing = || PatchError::Inapplicable(format!("operation has no {name:?} field"));
            operation[name].as_str().ok_or_else(missing)
        };
        let (kind, path, value) = (text("op")?, text("path")?, &operation["value"]);
        match kind {
            "add" => {
                self.check_depth(path, value)?;
                self.add(path, value.clone())
            }
            "replace" => {
                self.check_depth(path, value)?;
                self.replace(path, value.clone())
            }
            "remove" => self.remove(path).map(drop),
            "move" => {
                let from = text("from")?;
                let moved = self.remove(from)?;
                if path_depth(path) > path_depth(from) {
                    self.check_depth(path, &moved)?;
                }
                self.add(path, moved)
            }
            "copy" => {
                let copied = self.get(text("from")?)?.clone();
                self.charge_copy(&copied)?;
                self.check_depth(path, &copied)?;
                self.add(path, copied)
            }
            "test" => {
                let actual = if path.is_empty() { &self.document } else { self.get(path)? };
                match actual == value {
                    true => Ok(()),
                    false => Err(PatchError::TestFailed(path.to_owned())),
                }
            }
            other => Err(PatchError::Inapplicable(format!("unknown operation {other:?}"))),
        }
    }

    fn get(&mut self, path: &str) -> Result<&Value, PatchError> {
        static NULL: Value = Value::Null;
        let value = match resolve_parent(&mut self.document, path) {
            Some((Value::Object(fields), key)) => Some(fields.get(&key).unwrap_or(&NULL)),
            Some((Value::Array(items), key)) => {
                resolve_index(&key, items.len()).map(|position| &items[position])
            }
            _ => None,
        };
        value.ok_or_else(|| missing_path_error(path))
    }

    fn add(&mut self, path: &str, value: Value) -> Result<(), PatchError> {
        let shifted = match resolve_parent(&mut self.document, path) {
            Some((Value::Object(fields), key)) => {
                fields.insert(key, value);
                0
            }
            Some((Value::Array(items), key)) => {
                let position = if key == "-" {
                    Some(items.len())
                } else {
                    resolve_index(&key, items.len() + 1)
                };
                let position = position.ok_or_else(|| missing_path_error(path))?;
                items.insert(position, value);
                items.len() - position - 1
            }
            _ => return Err(missing_path_error(path)),
        };
        self.charge_steps(shifted)
    }

    fn replace(&mut self, path: &str, value: Value) -> Result<(), PatchError> {
        if path.is_empty() && (value.is_object() || value.is_array()) {
            self.document = value;
            return Ok(());
        }
        match resolve_parent(&mut self.document, path) {
            Some((Value::Object(fields), key)) => drop(fields.insert(key, value)),
            Some((Value::Array(items), key)) => {
                let position =
                    resolve_index(&key, items.len()).ok_or_else(|| missing_path_error(path))?;
                items[position] = value;
            }
            _ => return Err(missing_path_error(path)),
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<Value, PatchError> {
        let removed = match resolve_parent(&mut self.document, path) {
            Some((Value::Object(fields), key)) => fields.remove(&key).map(|it| (it, 0)),
            Some((Value::Array(items), key)) => {
                let len = items.len();
                resolve_index(&key, len).map(|position| (items.remove(position), len - position))
            }
            _ => None,
        };
        let (removed, shifted) = removed.ok_or_else(|| missing_path_error(path))?;
        self.charge_steps(shifted)?;
        Ok(removed)
    }

    fn check_depth(&mut self, path: &str, value: &Value) -> Result<(), PatchError> {
        let mut visited = 0;
        if path_depth(path) + counted_depth(value, &mut visited) > DEPTH_MAX {
            return Err(PatchError::TooLarge(format!(
                "the patch makes the object deeper than {DEPTH_MAX} levels at {path}"
            )));
        }
        self.charge_steps(visited)
    }

    fn charge_steps(&mut self, steps: usize) -> Result<(), PatchError> {
        self.steps += steps;
        if self.steps > JSON_PATCH_STEPS_MAX {
            return Err(PatchError::TooLarge(format!(
                "The operations of a JSON patch may move at most {JSON_PATCH_STEPS_MAX} values in total"
            )));
        }
        Ok(())
    }

    fn charge_copy(&mut self, copied: &Value) -> Result<(), PatchError> {
        self.copied_bytes += copied.to_string().len();
        if self.copied_bytes > JSON_PATCH_COPY_BYTES_MAX {
            return Err(PatchError::TooLarge(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {JSON_PATCH_COPY_BYTES_MAX}",
                self.copied_bytes
            )));
        }
        Ok(())
    }
}

fn missing_path_error(path: &str) -> PatchError {
    PatchError::Inapplicable(format!("the path {path:?} does not exist in the object"))
}

fn path_depth(path: &str) -> usize {
    path.matches('/').count()
}

/// The value that contains the last segment of a path, and that segment unescaped.
fn resolve_parent<'v>(document: &'v mut Value, path: &str) -> Option<(&'v mut Value, String)> {
    let (parent_path, last) = path.rsplit_once('/')?;
    let mut current = document;
    for segment in parent_path.split('/').skip(1) {
        current = match current {
            Value::Object(fields) => fields.get_mut(&unescape(segment))?,
            Value::Array(items) => {
                let position = resolve_index(segment, items.len())?;
                &mut items[position]
            }
            _ => return None,
        };
    }
    Some((current, unescape(last)))
}

fn unescape(segment: &str) -> String {
    segment.replace("~1", "/").replace("~0", "~")
}

/// Resolves an index into a list of `len` elements; -1 is the last.
fn resolve_index(segment: &str, len: usize) -> Option<usize> {
    let position: isize = segment.parse().ok()?;
    let position =
        if position < 0 { len.checked_add_signed(position)? } else { position.unsigned_abs() };
    (position < len).then_some(position)
}

/// Like `decode::depth`, but also counts the visited values.
fn counted_depth(value: &Value, visited: &mut usize) -> usize {
    *visited += 1;
    match value {
        Value::Array(items) => {
            1 + items.iter().map(|it| counted_depth(it, visited)).max().unwrap_or(0)
        }
        Value::Object(fields) => {
            1 + fields.values().map(|it| counted_depth(it, visited)).max().unwrap_or(0)
        }
        _ => 0,
    }
}
