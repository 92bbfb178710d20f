//! Generation and status handling shared by the create and update strategies of many kinds (upstream's
//! `PrepareForCreate` and `PrepareForUpdate`).

use kactor_json::{Value, json};

use crate::json;
use crate::meta;

/// Increments the generation if `changed`. For the `prepare_update` of kinds that have a generation.
pub(crate) fn bump_generation(new: &mut Value, old: &Value, changed: bool) {
    let generation = meta::generation(old) + i64::from(changed);
    if generation > 0 {
        meta::set_generation(new, generation);
    }
}

/// Prepares a `status` update. `new` keeps its status, labels, annotations and finalizers, as upstream's status
/// strategies allow; everything else is reset to the old object.
pub(crate) fn prepare_status(new: &mut Value, old: &Value) {
    reset_fields(new, old, &["metadata", "status"]);
    let except = ["labels", "annotations", "finalizers", "managedFields", "resourceVersion"];
    reset_fields(json::entry_mut(new, "metadata"), json::get(old, "metadata"), &except);
}

/// Resets all fields of `new` to their values in `old`, apart from `except`. Most are already equal and are not copied.
fn reset_fields(new: &mut Value, old: &Value, except: &[&str]) {
    let (new, is_exempt) = (json::ensure_object(new), |name: &str| except.contains(&name));
    new.retain(|name, it| if is_exempt(name) { !it.is_null() } else { old.get(name) == Some(it) });
    for (name, it) in json::entries(old, "").filter(|it| !is_exempt(it.0)) {
        if !new.contains_key(name) {
            new.insert(name.to_owned(), it.clone());
        }
    }
}

/// Prepares a `status` update for kinds where upstream also resets the metadata.
pub(crate) fn prepare_status_only(new: &mut Value, old: &Value) {
    prepare_status(new, old);
    for field in ["metadata.labels", "metadata.annotations", "metadata.finalizers"] {
        json::copy(new, old, field);
    }
}

/// Discards the status that a client sent with a create.
pub(crate) fn reset_status(object: &mut Value) {
    json::set(object, "status", json!({}));
}
