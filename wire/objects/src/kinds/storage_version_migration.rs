//! StorageVersionMigration: a request to rewrite the stored objects of a resource in their current storage form.

use kactor_json::{Value, json};

use super::conditions::{self, has_condition};
use crate::descriptor::{
    Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{Column, Printer};

const GROUP: &str = "storagemigration.k8s.io";
const KIND: &str = "StorageVersionMigration";
const RESOURCE: &str = "storageversionmigrations";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: KIND,
    resource: RESOURCE,
    singular: "storageversionmigration",
    scope: Scope::Cluster,
    subresources: &[Subresource::status(GROUP, "v1", KIND, STATUS)],
    storage: Storage::new(GROUP, "storagemigration.k8s.io/v1", RESOURCE, KIND),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    prepare_create: preparation::reset_status,
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    validate_update: |new, old| {
        let error = meta::validate::validate_immutable(new, old, "spec", &FieldPath::new("spec"));
        error.into_iter().collect()
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status_only, validate: validate_status };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Resource", "The resource to migrate, with its group."),
        Column::text("Status", "The state of the migration."),
    ],
    cells: |migration, _| {
        let resource = json::text(migration, "spec.resource.resource");
        let resource = match json::text(migration, "spec.resource.group") {
            "" => resource.to_owned(),
            group => format!("{resource}.{group}"),
        };
        let mut states = ["Failed", "Succeeded", "Running"].into_iter();
        let state = states.find(|it| has_condition(migration, it)).unwrap_or("Unknown");
        vec![json!(meta::name(migration)), json!(resource), json!(state)]
    },
};

fn validate(migration: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec.resource");
    let mut errors = match json::text(migration, "spec.resource.resource") {
        "" => vec![FieldError::required(path.child("resource"), "resource is required to be set")],
        resource => FieldError::check(&path.child("resource"), resource, names::dns1035_label),
    };
    if let Some(group) = json::opt_text(migration, "spec.resource.group") {
        errors.extend(FieldError::check(&path.child("group"), group, names::dns1123_subdomain));
    }
    errors
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("status");
    let mut errors = Vec::new();
    let version = json::text(new, "status.resourceVersion");
    let invalid_version =
        |detail: &str| FieldError::invalid(path.child("resourceVersion"), version, detail);
    if version.starts_with('0') || !version.bytes().all(|it| it.is_ascii_digit()) {
        errors.push(invalid_version(&format!("resource version is not well formed: {version}")));
    }
    errors.extend(conditions::validate(json::get(new, "status"), &path));
    if json::opt_text(old, "status.resourceVersion").is_some_and(|it| it != version) {
        errors.push(invalid_version(meta::validate::FIELD_IS_IMMUTABLE));
    }
    let is_reverted = |name: &str| has_condition(old, name) && !has_condition(new, name);
    for (is_invalid, detail) in [
        (
            has_condition(new, "Succeeded") && has_condition(new, "Failed"),
            "Both success and failed conditions cannot be true at the same time",
        ),
        (is_reverted("Succeeded"), "Success condition cannot be set to false once it is true"),
        (is_reverted("Failed"), "Failed condition cannot be set to false once it is true"),
    ] {
        if is_invalid {
            let value = json::get(new, "status.conditions").clone();
            errors.push(FieldError::invalid(path.child("conditions"), value, detail));
        }
    }
    errors
}
