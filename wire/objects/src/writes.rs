//! The steps that turn a client's object into a storable one, in upstream's order.
//!
//! The object is first canonicalized to what Kubernetes' Go types would serialize (`kactor_schema::canonical`), so that
//! a client that sends full structs gets the same result as one that sends a short manifest. A write has three steps:
//!
//! 1. Accept: apply defaults, and check the namespace. Mutating admission sees the result.
//! 2. Prepare: set the system-managed metadata, and run the kind's preparation (upstream's `PrepareForCreate` or
//!    `PrepareForUpdate`).
//! 3. Check: validate, for an update against the stored object.
//!
//! This module does not touch managedFields (kactor-schema maintains them), and stored objects have no resourceVersion.

use std::borrow::Cow;

use kactor_json::{Value, json};
use kactor_protocol::{Timestamp, Uid};
use kactor_schema::Schema;

use crate::descriptor::{Kind, Subresource, SubresourceAccess, SubresourceStrategy};
use crate::disabled_fields;
use crate::field_error::FieldError;
use crate::json;
use crate::kinds::pod::ratcheted_defaults;
use crate::meta;
use crate::names;
use crate::status::Status;

/// The server-assigned values of a new object.
#[derive(Debug, Clone)]
pub struct CreateContext<'a> {
    /// The namespace from the URL; empty for cluster-scoped kinds.
    pub namespace: &'a str,
    pub uid: Uid,
    pub now: Timestamp,
    /// The suffix for `generateName`: `names::GENERATED_SUFFIX_LEN` characters from `names::GENERATED_SUFFIX_ALPHABET`.
    pub suffix: &'a str,
}

/// Canonicalizes and defaults a decoded object, as Kubernetes' decoder does. Field ownership is computed on the result,
/// before admission and preparation add anything.
pub fn normalize(kind: &Kind, object: &mut Value) {
    canonicalize(kind, object);
    kind.apply_defaults(object);
}

/// The first step of a create. `namespace` is from the URL.
///
/// # Errors
/// Fails if the object has another namespace.
pub fn accept_create(kind: &Kind, object: &mut Value, namespace: &str) -> Result<(), Status> {
    canonicalize(kind, object);
    set_type_and_namespace(kind, object, namespace)?;
    for field in [
        "metadata.uid",
        "metadata.creationTimestamp",
        "metadata.deletionTimestamp",
        "metadata.deletionGracePeriodSeconds",
        "metadata.selfLink",
    ] {
        json::remove(object, field);
    }
    kind.apply_defaults(object);
    Ok(())
}

/// The second step of a create.
pub fn prepare_accepted(kind: &Kind, object: &mut Value, context: &CreateContext<'_>) {
    let prefix = meta::generate_name(object);
    if meta::name(object).is_empty() && !prefix.is_empty() {
        let name = names::generate_name(prefix, context.suffix);
        meta::set_name(object, &name);
    }
    meta::set_uid(object, &context.uid);
    json::set(object, "metadata.creationTimestamp", context.now.rfc3339());
    disabled_fields::drop_all(&kind.strategy, object, &Value::Null);
    (kind.strategy.prepare_create)(object);
    prune_metadata(object);
}

/// The first two steps of a create without admission.
///
/// # Errors
/// Fails if the namespace differs from the URL's, or if a resourceVersion is set.
pub fn prepare_create(
    kind: &Kind,
    object: &mut Value,
    context: &CreateContext<'_>,
) -> Result<(), Status> {
    if !matches!(json::text(object, "metadata.resourceVersion"), "" | "0") {
        return Err(Status::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    meta::remove_resource_version(object);
    accept_create(kind, object, context.namespace)?;
    prepare_accepted(kind, object, context);
    Ok(())
}

/// The third step of a create. Kinds that are never stored (reviews) need no name, so their metadata is not validated.
pub fn check_create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let mut errors = match kind.storage_info() {
        Some(_) => meta::validate::validate_create(kind, object),
        None => Vec::new(),
    };
    errors.extend(kind.validate(object, None));
    errors
}

/// The steps of an update of a stored object.
pub struct Update<'a> {
    kind: &'a Kind,
    /// The subresource, if its body is the object itself.
    subresource: Option<(&'a str, SubresourceStrategy)>,
    old: Cow<'a, Value>,
}

impl<'a> Update<'a> {
    /// A subresource with another body, such as `scale`, updates the object like a write to the main resource.
    pub fn new(kind: &'a Kind, subresource: Option<&'a Subresource>, old: &'a Value) -> Self {
        let subresource = subresource.and_then(|it| match it.access {
            SubresourceAccess::Object(strategy) => Some((it.name, strategy)),
            _ => None,
        });
        Self { kind, subresource, old: canonical_stored(kind, old) }
    }

    /// The first step.
    ///
    /// # Errors
    /// Fails if the namespace differs from the stored object's.
    pub fn accept(&self, new: &mut Value) -> Result<(), Status> {
        let (kind, old) = (self.kind, &*self.old);
        match kind.custom {
            None => json::with_changed_fields(new, old, |it| canonicalize(kind, it)),
            Some(_) => canonicalize(kind, new),
        }
        set_type_and_namespace(kind, new, meta::namespace(old))?;
        json::default_if_empty(new, "metadata.name", meta::name(old));
        self.without_unchanged_spec(new, |it| {
            kind.apply_defaults(it);
            if let Some(path) = kind.strategy.pod_spec
                && let Some(spec) = json::find_mut(it, path)
            {
                ratcheted_defaults::keep_unset(spec, json::get(old, path));
            }
        });
        Ok(())
    }

    /// The second step.
    ///
    /// # Errors
    /// Fails if the name or UID differs from the stored object's.
    pub fn prepare(&self, new: &mut Value) -> Result<(), Status> {
        let (kind, old) = (self.kind, &*self.old);
        preserve_system_metadata(kind, new, old)?;
        self.without_unchanged_spec(new, |it| disabled_fields::drop_all(&kind.strategy, it, old));
        match self.subresource {
            Some((_, strategy)) => (strategy.prepare)(new, old),
            None => (kind.strategy.prepare_update)(new, old),
        }
        prune_metadata(new);
        Ok(())
    }

    /// The third step.
    pub fn check(&self, new: &Value) -> Vec<FieldError> {
        let (kind, old) = (self.kind, &*self.old);
        let mut errors = meta::validate::validate_update(kind, new, old);
        match self.subresource {
            Some((_, strategy)) => {
                errors.extend((strategy.validate)(new, old));
                errors.extend(kind.custom.iter().flat_map(|it| it.validate(new, Some(old))));
            }
            None => errors.extend(kind.validate(new, Some(old))),
        }
        errors
    }

    /// A pod spec is expensive to walk, and no default of a status depends on one. The default labels can.
    fn without_unchanged_spec(&self, new: &mut Value, visit: impl FnOnce(&mut Value)) {
        if matches!(self.subresource, Some(("status", _)))
            && self.kind.strategy.pod_spec.is_some()
            && meta::labels(new) == meta::labels(&self.old)
        {
            json::with_changed_fields(new, &self.old, visit);
        } else {
            visit(new);
        }
    }
}

/// Sets the server-managed timestamps of a prepared update.
pub fn set_timestamps(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    if let Some(set_timestamps) = kind.strategy.set_timestamps {
        set_timestamps(new, old, now);
    }
}

/// The warnings for an accepted object. `old` is `None` for a create.
pub fn warnings(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    kind.warnings(new, old)
}

/// The warnings for a subresource update. Only `status` has any.
pub fn subresource_warnings(kind: &Kind, name: &str, new: &Value) -> Vec<String> {
    if name == "status" { (kind.strategy.status_warnings)(new) } else { Vec::new() }
}

/// Returns a 422 `Invalid` status unless `errors` is empty.
pub fn reject_if_invalid(kind: &Kind, object: &Value, errors: &[FieldError]) -> Result<(), Status> {
    match errors {
        [] => Ok(()),
        _ => Err(Status::invalid(kind, meta::name(object), errors)),
    }
}

/// Whether an update is a no-op, ignoring `managedFields` and the resource version.
pub fn is_unchanged(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else {
        return new == old;
    };
    let without_bookkeeping = |metadata: Option<&Value>| {
        let mut metadata = metadata.cloned().unwrap_or(Value::Null);
        json::remove(&mut metadata, "resourceVersion");
        json::remove(&mut metadata, "managedFields");
        metadata
    };
    new.len() == old.len()
        && new.iter().all(|(key, value)| match key.as_str() {
            "metadata" => without_bookkeeping(Some(value)) == without_bookkeeping(old.get(key)),
            _ => old.get(key) == Some(value),
        })
}

/// Converts the object to what Kubernetes' Go types would serialize.
fn canonicalize(kind: &Kind, object: &mut Value) {
    match kind.schema() {
        // The CRD defines what nulls and zero values mean in a custom resource; only its metadata is a Go type.
        Some(_) if kind.custom.is_some() => {
            let fields = Schema::of("", "v1", "ConfigMap").and_then(|it| it.at("metadata"));
            if let (Some(fields), Some(metadata)) = (fields, json::find_mut(object, "metadata")) {
                kactor_schema::drop_zeros(fields, metadata);
            }
        }
        Some(schema) => {
            let is_empty =
                |path: &&&str| json::get(object, path).as_array().is_some_and(Vec::is_empty);
            let empty: Vec<&&str> = kind.strategy.preserve_empty.iter().filter(is_empty).collect();
            kactor_schema::canonicalize(schema, object);
            for path in empty {
                json::set(object, path, json!([]));
            }
        }
        None => json::prune_nulls(object),
    }
}

/// Returns the stored object in the current canonical form. Older kactor releases stored zero values, and a no-op
/// update of such an object must not look like a change.
fn canonical_stored<'a>(kind: &Kind, old: &'a Value) -> Cow<'a, Value> {
    match kind.schema() {
        Some(schema) if kind.custom.is_none() && !kactor_schema::is_canonical(schema, old) => {
            let mut old = old.clone();
            kactor_schema::canonicalize(schema, &mut old);
            kind.apply_defaults(&mut old);
            Cow::Owned(old)
        }
        _ => Cow::Borrowed(old),
    }
}

fn set_type_and_namespace(kind: &Kind, object: &mut Value, from_url: &str) -> Result<(), Status> {
    let requested = meta::namespace(object);
    if !kind.is_namespaced() {
        // Helm charts often set a namespace on everything. It is ignored for cluster-scoped kinds.
        json::remove(object, "metadata.namespace");
    } else if requested.is_empty() {
        meta::set_namespace(object, from_url);
    } else if requested != from_url {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    json::set(object, "apiVersion", kind.api_version());
    json::set(object, "kind", kind.kind);
    Ok(())
}

/// Preserves the system-managed metadata, whatever the client sent or omitted. `old` comes from `canonical_stored`.
fn preserve_system_metadata(kind: &Kind, new: &mut Value, old: &Value) -> Result<(), Status> {
    let name = meta::name(new);
    if name != meta::name(old) {
        return Err(Status::bad_request(
            "the name of the object does not match the name on the URL",
        ));
    }
    let requested_uid = meta::uid(new);
    if !requested_uid.is_empty() && requested_uid != meta::uid(old) {
        return Err(Status::uid_precondition(kind, meta::name(old), requested_uid, meta::uid(old)));
    }
    for field in
        ["metadata.namespace", "metadata.uid", "metadata.creationTimestamp", "metadata.generation"]
    {
        json::copy(new, old, field);
    }
    // Only a delete sets these two fields; validation rejects an update that changes them.
    if meta::is_terminating(old) {
        json::copy(new, old, "metadata.deletionTimestamp");
    }
    if json::get(new, "metadata.deletionGracePeriodSeconds").is_null() {
        json::copy(new, old, "metadata.deletionGracePeriodSeconds");
    }
    json::remove(new, "metadata.selfLink");
    Ok(())
}

/// Removes empty metadata fields, which are never serialized and so never stored.
fn prune_metadata(object: &mut Value) {
    let metadata = json::ensure_object(json::entry_mut(object, "metadata"));
    metadata.retain(|_, it| !json::is_empty(it));
}

#[cfg(test)]
pub(crate) use shorthands::*;

#[cfg(test)]
mod round_trip_tests;
#[cfg(test)]
mod shorthands;
#[cfg(test)]
mod tests;
