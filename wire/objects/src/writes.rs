//! The steps that turn a client's object into one that may be stored, in upstream's order.
//!
//! First of all the object becomes what Kubernetes' types would print (`kactor_schema::canonical`), so that programs
//! which write whole structs mean what a short manifest means. Create: defaults, preparation, metadata, name,
//! checks. Update: defaults, metadata that only the system sets, preparation, checks against the stored object.
//! The api runs admission between preparation and checks, so both halves are functions of their own. managedFields
//! are not touched here (kactor-schema keeps them), and the stored body carries no resourceVersion.

use std::borrow::Cow;

use kactor_protocol::{Timestamp, Uid};
use kactor_schema::Schema;
use serde_json::{Value, json};

use crate::field_error::FieldError;
use crate::meta;
use crate::names;
use crate::registry::{Access, Kind};
use crate::status::Status;
use crate::tree;

/// What the system decides about a new object.
#[derive(Debug, Clone)]
pub struct Birth<'a> {
    /// From the URL; empty for cluster-scoped kinds.
    pub namespace: &'a str,
    pub uid: Uid,
    pub now: Timestamp,
    /// `names::GENERATED_SUFFIX_LEN` letters of `names::GENERATED_SUFFIX_ALPHABET`, used with `generateName`.
    pub suffix: &'a str,
}

/// First half of a create: defaults, metadata and preparation.
///
/// # Errors
/// A namespace that is not the URL's, or a resourceVersion that has no place in a create.
pub fn prepare_create(kind: &Kind, object: &mut Value, birth: &Birth<'_>) -> Result<(), Status> {
    canonicalize(kind, object);
    if !matches!(tree::text(object, "metadata.resourceVersion"), "" | "0") {
        return Err(Status::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    check_namespace(kind, object, birth.namespace)?;
    tree::put(object, "apiVersion", kind.api_version());
    tree::put(object, "kind", kind.kind);
    for field in [
        "metadata.resourceVersion",
        "metadata.deletionTimestamp",
        "metadata.deletionGracePeriodSeconds",
        "metadata.selfLink",
        "metadata.generation",
    ] {
        tree::remove(object, field);
    }
    match kind.is_namespaced() {
        true => meta::put_namespace(object, birth.namespace),
        // Charts give everything a namespace; it means nothing to what has none.
        false => drop(tree::remove(object, "metadata.namespace")),
    }
    let base = meta::generate_name(object);
    if meta::name(object).is_empty() && !base.is_empty() {
        let name = names::generated(base, birth.suffix);
        meta::put_name(object, &name);
    }
    meta::put_uid(object, &birth.uid);
    tree::put(object, "metadata.creationTimestamp", birth.now.rfc3339());
    kind.default(object);
    (kind.strategy.prepare_create)(object);
    prune_metadata(object);
    Ok(())
}

/// Second half of a create. What is never stored (reviews) needs no name, so its metadata is not looked at.
pub fn check_create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let mut errors = match kind.stored() {
        Some(_) => meta::validate::on_create(kind, object),
        None => Vec::new(),
    };
    errors.extend(kind.validate(object, None));
    errors
}

/// First half of an update of the main resource.
///
/// # Errors
/// A name or namespace that is not the stored object's.
pub fn prepare_update(kind: &Kind, new: &mut Value, old: &Value) -> Result<(), Status> {
    let old = &*settled(kind, old);
    keep_identity(kind, new, old)?;
    kind.default(new);
    (kind.strategy.prepare_update)(new, old);
    prune_metadata(new);
    Ok(())
}

/// Second half of an update of the main resource.
pub fn check_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let old = &*settled(kind, old);
    let mut errors = meta::validate::on_update(kind, new, old);
    errors.extend(kind.validate(new, Some(old)));
    errors
}

/// First half of an update through a subresource that is the object itself (`Access::Object`).
///
/// # Errors
/// A name or namespace that is not the stored object's, or no such subresource.
pub fn prepare_subresource(
    kind: &Kind,
    name: &str,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let Some(Access::Object(strategy)) = kind.subresource(name).map(|it| it.access) else {
        return Err(Status::path_not_found());
    };
    let old = &*settled(kind, old);
    keep_identity(kind, new, old)?;
    kind.default(new);
    (strategy.prepare)(new, old);
    prune_metadata(new);
    Ok(())
}

/// Second half of an update through a subresource.
pub fn check_subresource(kind: &Kind, name: &str, new: &Value, old: &Value) -> Vec<FieldError> {
    let old = &*settled(kind, old);
    let mut errors = meta::validate::on_update(kind, new, old);
    if let Some(Access::Object(strategy)) = kind.subresource(name).map(|it| it.access) {
        errors.extend((strategy.validate)(new, old));
    }
    if let Some(custom) = &kind.custom {
        errors.extend(custom.validate(new, Some(old)));
    }
    errors
}

/// What a client is told about an object that was taken: `old` is none for a create.
pub fn warnings(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    kind.warnings(new, old)
}

/// The same for a write through a subresource: only `status` warns.
pub fn subresource_warnings(kind: &Kind, name: &str, new: &Value) -> Vec<String> {
    if name == "status" { (kind.strategy.status_warnings)(new) } else { Vec::new() }
}

/// `Err` with the 422 unless `errors` is empty.
pub fn refuse(kind: &Kind, object: &Value, errors: &[FieldError]) -> Result<(), Status> {
    match errors {
        [] => Ok(()),
        _ => Err(Status::invalid(kind, meta::name(object), errors)),
    }
}

/// Whether an update changes nothing: the same but for `managedFields` times and the revision.
pub fn is_unchanged(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else {
        return new == old;
    };
    let bare = |metadata: Option<&Value>| {
        let mut metadata = metadata.cloned().unwrap_or(Value::Null);
        tree::remove(&mut metadata, "resourceVersion");
        tree::remove(&mut metadata, "managedFields");
        metadata
    };
    new.len() == old.len()
        && new.iter().all(|(key, value)| match key.as_str() {
            "metadata" => bare(Some(value)) == bare(old.get(key)),
            _ => old.get(key) == Some(value),
        })
}

/// Makes the object what Kubernetes' types would print.
fn canonicalize(kind: &Kind, object: &mut Value) {
    match kind.schema() {
        // Nulls and zero values of custom kinds mean what their definition says; only their metadata is a Go type.
        Some(_) if kind.custom.is_some() => {
            let fields = Schema::of("", "v1", "ConfigMap").and_then(|it| it.at("metadata"));
            if let (Some(fields), Some(metadata)) = (fields, tree::find_mut(object, "metadata")) {
                kactor_schema::drop_zeros(fields, metadata);
            }
        }
        Some(schema) => kactor_schema::canonicalize(schema, object),
        None => tree::prune_nulls(object),
    }
}

/// The stored object as it would be stored today. Releases before this rule kept zero values: an update of such an object
/// that says nothing new must not look like a change.
fn settled<'a>(kind: &Kind, old: &'a Value) -> Cow<'a, Value> {
    match kind.schema() {
        Some(schema) if kind.custom.is_none() && !kactor_schema::is_canonical(schema, old) => {
            let mut old = old.clone();
            kactor_schema::canonicalize(schema, &mut old);
            kind.default(&mut old);
            Cow::Owned(old)
        }
        _ => Cow::Borrowed(old),
    }
}

fn check_namespace(kind: &Kind, object: &Value, from_url: &str) -> Result<(), Status> {
    let given = meta::namespace(object);
    if kind.is_namespaced() && !given.is_empty() && given != from_url {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// What the system set stays, whatever the client sent or left out.
fn keep_identity(kind: &Kind, new: &mut Value, old: &Value) -> Result<(), Status> {
    canonicalize(kind, new);
    check_namespace(kind, new, meta::namespace(old))?;
    let name = meta::name(new);
    if !name.is_empty() && name != meta::name(old) {
        return Err(Status::bad_request(
            "the name of the object does not match the name on the URL",
        ));
    }
    let given_uid = meta::uid(new);
    if !given_uid.is_empty() && given_uid != meta::uid(old) {
        return Err(Status::uid_precondition(kind, meta::name(old), given_uid, meta::uid(old)));
    }
    tree::put(new, "apiVersion", kind.api_version());
    tree::put(new, "kind", kind.kind);
    for field in [
        "metadata.name",
        "metadata.namespace",
        "metadata.uid",
        "metadata.creationTimestamp",
        "metadata.generation",
        "metadata.deletionTimestamp",
        "metadata.deletionGracePeriodSeconds",
    ] {
        tree::copy(new, old, field);
    }
    tree::remove(new, "metadata.selfLink");
    Ok(())
}

/// Empty metadata fields are never printed, so they are never stored.
fn prune_metadata(object: &mut Value) {
    let metadata = tree::object(tree::place(object, "metadata"));
    metadata.retain(|_, it| !tree::is_empty(it));
}

/// Raises the generation when `changed`; for `prepare_update` of kinds that have one.
pub(crate) fn bump_generation(new: &mut Value, old: &Value, changed: bool) {
    let generation = meta::generation(old) + i64::from(changed);
    if generation > 0 {
        meta::put_generation(new, generation);
    }
}

/// How `status` is written: `new` keeps its status, labels, annotations and finalizers, as upstream's status
/// strategies let pass; everything else is the old object's.
pub(crate) fn only_status(new: &mut Value, old: &Value) {
    keep_but(new, old, &["metadata", "status"]);
    let passing = ["labels", "annotations", "finalizers", "managedFields", "resourceVersion"];
    keep_but(tree::place(new, "metadata"), tree::at(old, "metadata"), &passing);
}

/// Makes all fields of `new` but these what they are in `old`. Most are already, and are not copied.
fn keep_but(new: &mut Value, old: &Value, passing: &[&str]) {
    let (new, passes) = (tree::object(new), |name: &str| passing.contains(&name));
    new.retain(|name, it| if passes(name) { !it.is_null() } else { old.get(name) == Some(it) });
    for (name, it) in tree::entries(old, "").filter(|it| !passes(it.0)) {
        if !new.contains_key(name) {
            new.insert(name.to_owned(), it.clone());
        }
    }
}

/// How `status` is written where upstream lets nothing of the metadata pass with it.
pub(crate) fn nothing_but_status(new: &mut Value, old: &Value) {
    only_status(new, old);
    for field in ["metadata.labels", "metadata.annotations", "metadata.finalizers"] {
        tree::copy(new, old, field);
    }
}

/// A status that a client sent with a create is dropped.
pub(crate) fn reset_status(object: &mut Value) {
    tree::put(object, "status", json!({}));
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod whole_structs;
