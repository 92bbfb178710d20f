//! Accessors for `metadata`.
//!
//! Getters accept any object and return an empty value for absent fields. Setters change one field.

use kactor_json::{Value, json};
use kactor_protocol::{Revision, Timestamp, Uid};

use crate::json;

pub use crate::json::time;

pub fn api_version(object: &Value) -> &str {
    json::text(object, "apiVersion")
}

pub fn kind(object: &Value) -> &str {
    json::text(object, "kind")
}

pub fn name(object: &Value) -> &str {
    json::text(object, "metadata.name")
}

pub fn generate_name(object: &Value) -> &str {
    json::text(object, "metadata.generateName")
}

/// Empty for cluster-scoped objects.
pub fn namespace(object: &Value) -> &str {
    json::text(object, "metadata.namespace")
}

/// Empty until the object is created.
pub fn uid(object: &Value) -> &str {
    json::text(object, "metadata.uid")
}

/// `None` if absent, empty or not a number.
pub fn resource_version(object: &Value) -> Option<Revision> {
    json::text(object, "metadata.resourceVersion").parse().ok().map(Revision)
}

pub fn generation(object: &Value) -> i64 {
    json::integer(object, "metadata.generation").unwrap_or(0)
}

/// The label map, or `Null`.
pub fn labels(object: &Value) -> &Value {
    json::get(object, "metadata.labels")
}

pub fn annotations(object: &Value) -> &Value {
    json::get(object, "metadata.annotations")
}

pub fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    labels(object).get(key)?.as_str()
}

pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    annotations(object).get(key)?.as_str()
}

pub fn finalizers(object: &Value) -> Vec<&str> {
    let list = json::list(object, "metadata.finalizers");
    list.iter().filter_map(Value::as_str).collect()
}

pub fn creation_timestamp(object: &Value) -> Option<Timestamp> {
    json::time(object, "metadata.creationTimestamp")
}

pub fn deletion_timestamp(object: &Value) -> Option<Timestamp> {
    json::time(object, "metadata.deletionTimestamp")
}

pub fn deletion_grace_period_seconds(object: &Value) -> Option<i64> {
    json::integer(object, "metadata.deletionGracePeriodSeconds")
}

/// Whether `deletionTimestamp` is set.
pub fn is_terminating(object: &Value) -> bool {
    !json::text(object, "metadata.deletionTimestamp").is_empty()
}

/// `namespace/name`, or just the name for cluster-scoped objects.
pub fn full_name(object: &Value) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

pub fn set_name(object: &mut Value, name: &str) {
    json::set(object, "metadata.name", name);
}

pub fn set_namespace(object: &mut Value, namespace: &str) {
    json::set(object, "metadata.namespace", namespace);
}

pub fn set_uid(object: &mut Value, uid: &Uid) {
    json::set(object, "metadata.uid", uid.as_str());
}

pub fn set_resource_version(object: &mut Value, revision: Revision) {
    json::set(object, "metadata.resourceVersion", revision.to_string());
}

/// Stored objects omit the resource version, because the store tracks it.
pub fn remove_resource_version(object: &mut Value) {
    json::remove(object, "metadata.resourceVersion");
}

pub fn set_generation(object: &mut Value, generation: i64) {
    json::set(object, "metadata.generation", generation);
}

pub fn set_label(object: &mut Value, key: &str, value: &str) {
    let labels = json::ensure_object(json::entry_mut(object, "metadata.labels"));
    labels.insert(key.to_owned(), json!(value));
}

pub fn set_annotation(object: &mut Value, key: &str, value: &str) {
    let annotations = json::ensure_object(json::entry_mut(object, "metadata.annotations"));
    annotations.insert(key.to_owned(), json!(value));
}

/// Marks the object for deletion `grace_period_seconds` after `now`.
pub fn mark_deleted(object: &mut Value, now: Timestamp, grace_period_seconds: i64) {
    let grace = std::time::Duration::from_secs(grace_period_seconds.max(0).unsigned_abs());
    let deletion_time = now.plus(grace);
    json::set(object, "metadata.deletionTimestamp", deletion_time.rfc3339());
    json::set(object, "metadata.deletionGracePeriodSeconds", grace_period_seconds.max(0));
}

/// Adds a finalizer unless it is already present.
pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    if !finalizers(object).contains(&finalizer) {
        let list = json::entry_mut(object, "metadata.finalizers");
        match list.as_array_mut() {
            Some(it) => it.push(json!(finalizer)),
            None => *list = json!([finalizer]),
        }
    }
}

/// Removes a finalizer, and the list if it becomes empty.
pub fn remove_finalizer(object: &mut Value, finalizer: &str) {
    let remaining: Vec<Value> = json::list(object, "metadata.finalizers")
        .iter()
        .filter(|it| it.as_str() != Some(finalizer))
        .cloned()
        .collect();
    if remaining.is_empty() {
        json::remove(object, "metadata.finalizers");
    } else {
        json::set(object, "metadata.finalizers", remaining);
    }
}

#[cfg(test)]
mod tests;
