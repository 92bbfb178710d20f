//! Reads fields of JSON values by RFC 6901 pointer. As in Kubernetes, a missing field has its zero value.
//!
//! These functions never fail: a field of the wrong type is treated as missing. The API validates what it stores, and
//! an object stored by an older or newer version must not stop a controller.
//!
//! `kactor_model::json` has such functions for kactor's own JSON tree. These take `serde_json::Value`, because that
//! type is part of the scheduler plugin API.

use std::collections::BTreeMap;

use kactor_model::json::segments;
use kactor_protocol::Timestamp;
use kactor_protocol::fnv;
use serde_json::Value;

/// The value at a pointer or at a dotted path. It may be an explicit `null`.
pub fn find<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    // `Value::pointer` allocates to unescape each segment, and this runs for every change of every object.
    let mut keys = match path.strip_prefix('/') {
        Some(pointer) if !pointer.contains('~') => segments(pointer, b'/'),
        None if !path.is_empty() => segments(path, b'.'),
        _ => return value.pointer(path),
    };
    keys.try_fold(value, |it, key| match it {
        Value::Array(list) => list.get(key.parse::<usize>().ok()?),
        // A scan rejects most keys by their length, while `Map::get` calls `memcmp` for each key that it passes.
        Value::Object(map) if map.len() <= 16 => map.iter().find(|it| it.0 == key).map(|it| it.1),
        _ => it.get(key),
    })
}

pub fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    opt_text(value, path).unwrap_or_default()
}

/// The string at `path`, unless it is absent or empty.
pub fn opt_text<'a>(value: &'a Value, path: &str) -> Option<&'a str> {
    find(value, path)?.as_str().filter(|it| !it.is_empty())
}

pub fn int(value: &Value, path: &str) -> Option<i64> {
    find(value, path)?.as_i64()
}

pub fn is_true(value: &Value, path: &str) -> bool {
    find(value, path).is_some_and(|it| it == true)
}

pub fn time(value: &Value, path: &str) -> Option<Timestamp> {
    opt_text(value, path)?.parse().ok()
}

pub fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    find(value, path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub fn texts(value: &Value, path: &str) -> Vec<String> {
    list(value, path).iter().filter_map(|it| Some(it.as_str()?.to_owned())).collect()
}

pub fn text_map(value: &Value, path: &str) -> BTreeMap<String, String> {
    let entries = find(value, path).and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(key, it)| Some((key.clone(), it.as_str()?.to_owned()))).collect()
}

/// Canonical encoding: sorted keys (serde_json without `preserve_order`) and no whitespace.
pub fn canonical(root: &Value) -> Vec<u8> {
    serde_json::to_vec(root).expect("a JSON value always serializes")
}

/// 64-bit FNV-1a hash, stable across hosts and versions.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    fnv::hash_64(bytes)
}

/// Continues the hash `previous` with more bytes.
pub fn extend_fingerprint(previous: u64, bytes: &[u8]) -> u64 {
    fnv::extend_64(previous, bytes)
}
