//! Reads and writes JSON values by dotted path: `get(pod, "spec.nodeName")`.
//!
//! Objects are `kactor_json::Value`s rather than structs, because one pipeline serves every kind. Reading an absent
//! field returns `Null`, an empty list or an empty string, like the zero value of a Go struct, so calling code reads
//! like upstream's. A value of the wrong type reads as absent.
//!
//! The functions that read also accept an RFC 6901 pointer (`/spec/containers/0`), which can address list items and
//! keys that contain dots.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::{Map, Value};
use kactor_protocol::Timestamp;

static NULL: Value = Value::Null;

/// Splits at an ASCII character. For text this short, it is faster than `str::split`, which calls `memchr` and
/// `memcmp` for each segment.
pub fn segments(path: &str, separator: u8) -> impl Iterator<Item = &str> {
    let mut rest = Some(path);
    std::iter::from_fn(move || {
        let text = rest?;
        let mut end = 0;
        while end < text.len() && text.as_bytes()[end] != separator {
            end += 1;
        }
        rest = text.get(end + 1..);
        Some(&text[..end])
    })
}

/// The value at `path`, which may be an explicit `null`. An empty path is the value itself.
pub fn find<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    match path.bytes().next() {
        None | Some(b'/') => value.pointer(path),
        Some(_) => value.as_object()?.get_path(path),
    }
}

/// The value at `path`, or `Null` if any part of the path is absent.
pub fn get<'a>(value: &'a Value, path: &str) -> &'a Value {
    find(value, path).unwrap_or(&NULL)
}

/// The string at `path`, or an empty string if it is absent or not a string.
pub fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    get(value, path).as_str().unwrap_or("")
}

/// The string at `path`, unless it is absent or empty.
pub fn opt_text<'a>(value: &'a Value, path: &str) -> Option<&'a str> {
    get(value, path).as_str().filter(|it| !it.is_empty())
}

/// The strings in the list at `path`.
pub fn texts(value: &Value, path: &str) -> Vec<String> {
    list(value, path).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The string map at `path`, or an empty map if it is absent.
pub fn text_map(value: &Value, path: &str) -> BTreeMap<String, String> {
    let entries = entries(value, path);
    entries.filter_map(|(key, it)| Some((key.to_owned(), it.as_str()?.to_owned()))).collect()
}

/// The RFC 3339 timestamp at `path`, unless it is absent or malformed.
pub fn time(value: &Value, path: &str) -> Option<Timestamp> {
    opt_text(value, path)?.parse().ok()
}

pub fn integer(value: &Value, path: &str) -> Option<i64> {
    get(value, path).as_i64()
}

/// Whether the value at `path` is `true`. An absent value is false.
pub fn is_true(value: &Value, path: &str) -> bool {
    get(value, path).as_bool().unwrap_or(false)
}

/// The list at `path`, or an empty list if it is absent.
pub fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    get(value, path).as_array().map_or(&[], Vec::as_slice)
}

/// The entries of the map at `path` in key order, or none if it is absent.
pub fn entries<'a>(
    value: &'a Value,
    path: &str,
) -> impl DoubleEndedIterator<Item = (&'a str, &'a Value)> + use<'a> {
    get(value, path)
        .as_object()
        .into_iter()
        .flat_map(|it| it.iter().map(|(key, value)| (key.as_str(), value)))
}

/// Whether the value is absent, `null`, `""`, `[]` or `{}`, which Go's `omitempty` omits.
pub fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(it) => it.is_empty(),
        Value::Array(it) => it.is_empty(),
        Value::Object(it) => it.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A mutable reference to the value at `path`. Creates missing parent maps, and replaces parents that are not maps.
pub fn entry_mut<'a>(value: &'a mut Value, path: &str) -> &'a mut Value {
    let mut current = value;
    for key in segments(path, b'.') {
        current = ensure_object(current).get_or_insert(key, Value::Null);
    }
    current
}

/// A mutable reference to the value at `path`, if it exists and is not null.
pub fn find_mut<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    // Mutable access copies the shared maps on the path, which would be wasted if the value is missing.
    find(value, path).filter(|it| !it.is_null())?;
    segments(path, b'.').try_fold(value, |it, key| it.get_mut(key))
}

pub fn set(value: &mut Value, path: &str, new: impl Into<Value>) {
    *entry_mut(value, path) = new.into();
}

/// Sets a default if the value is absent or `""`, as upstream's defaulting does.
pub fn default_if_empty(value: &mut Value, path: &str, new: impl Into<Value>) {
    let current = get(value, path);
    if current.is_null() || current == "" {
        set(value, path, new);
    }
}

/// Sets a default only if the value is absent. For fields that are pointers in Go, where `""` is a value.
pub fn default_if_missing(value: &mut Value, path: &str, new: impl Into<Value>) {
    if get(value, path).is_null() {
        set(value, path, new);
    }
}

/// Removes and returns the value at `path`, if any.
pub fn remove(value: &mut Value, path: &str) -> Option<Value> {
    find(value, path)?;
    match path.rsplit_once('.') {
        None => value.as_object_mut()?.remove(path),
        Some((parent, key)) => find_mut(value, parent)?.as_object_mut()?.remove(key),
    }
}

/// Copies the value at `path` from `source`, or removes it if `source` has none.
pub fn copy(value: &mut Value, source: &Value, path: &str) {
    match get(source, path) {
        Value::Null => drop(remove(value, path)),
        it => set(value, path, it.clone()),
    }
}

/// Mutable references to the elements of the list at `path`.
pub fn each_mut<'a>(value: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> {
    find_mut(value, path).and_then(Value::as_array_mut).into_iter().flatten()
}

/// The value as a mutable map. Any other value is replaced by an empty map.
pub fn ensure_object(value: &mut Value) -> &mut Map {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("the value was just set to an object")
}

/// Calls `visit` with `new` minus the top-level maps that it still shares with `old`, and then puts those back. After a
/// patch of the status, this spares `visit` the spec.
pub fn with_changed_fields<T>(
    new: &mut Value,
    old: &Value,
    visit: impl FnOnce(&mut Value) -> T,
) -> T {
    let is_shared = |(name, old): &(&str, &Value)| matches!((&new[name], old), (Value::Object(new), Value::Object(old)) if new.ptr_eq(old));
    let unchanged: Vec<_> = entries(old, "").filter(is_shared).collect();
    for (name, _) in &unchanged {
        ensure_object(new).remove(name);
    }
    let result = visit(new);
    for (name, value) in unchanged {
        new[name] = value.clone();
    }
    result
}

/// For each item, whether it duplicates an earlier one. Avoids quadratic time on long lists.
pub fn mark_duplicates(items: &[Value]) -> Vec<bool> {
    let mut seen = BTreeSet::new();
    items.iter().map(|it| !seen.insert(it.to_string())).collect()
}

/// Recursively removes `null` map entries, because Go never serializes a nil field.
pub fn prune_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, it| !it.is_null());
            map.values_mut().for_each(prune_nulls);
        }
        Value::Array(list) => list.iter_mut().for_each(prune_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    #[test]
    fn find_matches_value_pointer() {
        let value = json!({ "a": { "b": [1, { "c": 2 }], "d/e": 3, "": 4 }, "f": null });
        let pointers = [
            "", "/a", "/a/b", "/a/b/1/c", "/a/b/7", "/a/b/x", "/a/d~1e", "/a/", "/f", "/f/g", "/z",
        ];
        for pointer in pointers {
            assert_eq!(find(&value, pointer), value.pointer(pointer), "{pointer:?}");
        }
    }

    #[test]
    fn absent_fields_read_as_empty() {
        let pod = json!({"spec": {"nodeName": "n1", "x": 3}});
        assert_eq!(text(&pod, "spec.nodeName"), "n1");
        assert_eq!(text(&pod, "spec.x"), "");
        assert_eq!(text(&pod, "status.phase"), "");
        assert!(list(&pod, "spec.containers").is_empty());
        assert_eq!(get(&pod, ""), &pod);
    }

    #[test]
    fn default_if_empty_keeps_existing_values_and_creates_parents() {
        let mut it = json!({"spec": {"a": "x", "b": ""}});
        default_if_empty(&mut it, "spec.a", "y");
        default_if_empty(&mut it, "spec.b", "y");
        default_if_empty(&mut it, "spec.c.d", 1);
        assert_eq!(it, json!({"spec": {"a": "x", "b": "y", "c": {"d": 1}}}));
    }

    #[test]
    fn shared_fields_are_hidden_and_restored() {
        let old = json!({"kind": "Pod", "spec": {"a": 1}, "status": {"b": 1}});
        let mut new = old.clone();
        set(&mut new, "status.b", 2);
        let seen = with_changed_fields(&mut new, &old, |it| it.clone());
        assert_eq!(seen, json!({"kind": "Pod", "status": {"b": 2}}));
        assert_eq!(new, json!({"kind": "Pod", "spec": {"a": 1}, "status": {"b": 2}}));
    }

    #[test]
    fn copying_an_absent_path_removes_it() {
        let mut new = json!({"status": {"a": 1}, "spec": {}});
        copy(&mut new, &json!({}), "status");
        assert_eq!(new, json!({"spec": {}}));
    }

    #[test]
    fn marks_duplicates_even_in_long_lists() {
        let items = [json!("a"), json!(1), json!("1"), json!({"b": 1, "a": 2}), json!("a")];
        assert_eq!(mark_duplicates(&items), [false, false, false, false, true]);
        assert_eq!(mark_duplicates(&[json!({"a": 2, "b": 1}), items[3].clone()]), [false, true]);
        let long: Vec<Value> = (0..200_000).map(Value::from).collect();
        assert!(!mark_duplicates(&long).contains(&true));
    }

    #[test]
    fn nulls_are_pruned_inside_lists_too() {
        let mut it = json!({"a": null, "b": [{"c": null, "d": 0}]});
        prune_nulls(&mut it);
        assert_eq!(it, json!({"b": [{"d": 0}]}));
    }
}
