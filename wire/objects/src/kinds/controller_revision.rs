//! ControllerRevision: a snapshot of a StatefulSet or DaemonSet, used for rollbacks.

use kactor_json::{Value, json};

use super::pod_template;
use crate::descriptor::{Kind, Storage, Strategy, split_api_version};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "apps",
    kind: "ControllerRevision",
    resource: "controllerrevisions",
    singular: "controllerrevision",
    storage: Storage::new("apps", "apps/v1", "controllerrevisions", "ControllerRevision"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    validate: |revision| {
        let mut errors = Vec::new();
        if json::get(revision, "data").is_null() {
            errors.push(FieldError::required(FieldPath::new("data"), "data is mandatory"));
        } else if !json::get(revision, "data").is_object() {
            errors.push(FieldError::required(
                FieldPath::new("data"),
                "data must be a valid JSON object",
            ));
        }
        errors.extend(pod_template::validate_non_negative(revision, "revision"));
        errors
    },
    validate_update: |new, old| {
        meta::validate::validate_immutable(new, old, "data", &FieldPath::new("data"))
            .into_iter()
            .collect()
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Controller", "The controller that owns the revision."),
        Column::text("Revision", "The revision number."),
        Column::AGE,
    ],
    cells: |revision, now| {
        vec![
            json!(meta::name(revision)),
            printer::or_none(format_controller(revision)),
            json!(json::integer(revision, "revision").unwrap_or(0)),
            printer::age(revision, now),
        ]
    },
};

/// The owning controller, such as `statefulset.apps/web`, or an empty string.
fn format_controller(revision: &Value) -> String {
    let mut owners = json::list(revision, "metadata.ownerReferences").iter();
    let Some(owner) = owners.find(|it| json::is_true(it, "controller")) else {
        return String::new();
    };
    let (kind, name) = (json::text(owner, "kind").to_lowercase(), json::text(owner, "name"));
    match split_api_version(json::text(owner, "apiVersion")).0 {
        "" => format!("{kind}/{name}"),
        group => format!("{kind}.{group}/{name}"),
    }
}
