//! Namespace: the name label, the `kubernetes` finalizer and the phase.

use kactor_json::{Value, json};
use kactor_model::well_known::NAMESPACE_NAME_LABEL;

use crate::descriptor::{
    Kind, Scope, SelectableField, Storage, Strategy, Subresource, SubresourceAccess,
    SubresourceStrategy, Verb,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

/// The finalizer that is removed once the namespace is empty.
pub const FINALIZER: &str = "kubernetes";

const NO_DELETE_COLLECTION: &[Verb] =
    &[Verb::Create, Verb::Delete, Verb::Get, Verb::List, Verb::Patch, Verb::Update, Verb::Watch];

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Namespace",
    resource: "namespaces",
    singular: "namespace",
    scope: Scope::Cluster,
    short_names: &["ns"],
    verbs: NO_DELETE_COLLECTION,
    subresources: &[
        Subresource::core(
            "finalize",
            "Namespace",
            &[Verb::Update],
            SubresourceAccess::Object(FINALIZE),
        ),
        Subresource::status("", "v1", "Namespace", STATUS),
    ],
    storage: Storage::new("", "v1", "namespaces", "Namespace"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::text(&["status.phase"])],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: |namespace| {
        set_name_label(namespace);
        json::default_if_empty(namespace, "status.phase", "Active");
    },
    prepare_create: |namespace| {
        set_name_label(namespace); // A generated name does not exist yet when defaults are applied.
        json::set(namespace, "status", json!({"phase": "Active"}));
        let finalizers = json::list(namespace, "spec.finalizers");
        if !finalizers.iter().any(|it| it == FINALIZER) {
            let mut updated = finalizers.to_vec();
            updated.push(json!(FINALIZER));
            json::set(namespace, "spec.finalizers", updated);
        }
    },
    prepare_update: |new, old| {
        json::copy(new, old, "spec.finalizers");
        json::copy(new, old, "status");
    },
    validate_create: |namespace| {
        validate_finalizers(namespace, |_| FieldPath::new("spec.finalizers"))
    },
    validate_name: names::dns1123_label,
    ..Strategy::DEFAULT
};

fn set_name_label(namespace: &mut Value) {
    let name = meta::name(namespace).to_owned();
    if !name.is_empty() {
        meta::set_label(namespace, NAMESPACE_NAME_LABEL, &name);
    }
}

pub const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, old| {
        let (phase, terminating) = (json::text(new, "status.phase"), meta::is_terminating(old));
        let path = FieldPath::new("status.Phase");
        match (terminating, phase) {
            (true, "Terminating") | (false, "Active") => Vec::new(),
            (true, it) => vec![FieldError::invalid(
                path,
                it,
                "may only be 'Terminating' if `deletionTimestamp` is not empty",
            )],
            (false, it) => vec![FieldError::invalid(
                path,
                it,
                "may only be 'Active' if `deletionTimestamp` is empty",
            )],
        }
    },
};

/// The `finalize` subresource: the only way to write `spec.finalizers`. It preserves the status.
pub const FINALIZE: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| json::copy(new, old, "status"),
    validate: |new, _| {
        validate_finalizers(new, |index| FieldPath::new("spec.finalizers").index(index))
    },
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "Active, or Terminating while its content is deleted."),
        Column::AGE,
    ],
    cells: |namespace, now| {
        vec![
            json!(meta::name(namespace)),
            json!(json::text(namespace, "status.phase")),
            printer::age(namespace, now),
        ]
    },
};

fn validate_finalizers(namespace: &Value, path_of: fn(usize) -> FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(namespace, "spec.finalizers").iter().enumerate() {
        let (name, path) = (it.as_str().unwrap_or(""), path_of(index));
        errors.extend(FieldError::check(&path, name, names::qualified_name));
        if !name.contains('/') && ![FINALIZER, "orphan", "foregroundDeletion"].contains(&name) {
            let detail = "name is neither a standard finalizer name nor is it fully qualified";
            errors.push(FieldError::invalid(path, name, detail));
        }
    }
    errors
}
