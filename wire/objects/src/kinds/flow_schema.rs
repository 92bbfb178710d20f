//! FlowSchema: assigns API requests to a priority level.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod rules;

pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: "FlowSchema",
    resource: "flowschemas",
    singular: "flowschema",
    scope: Scope::Cluster,
    subresources: &[Subresource::status(GROUP, "v1", "FlowSchema", STATUS)],
    storage: Storage::new(GROUP, "flowcontrol.apiserver.k8s.io/v1", "flowschemas", "FlowSchema"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const DEFAULT_PRECEDENCE: i64 = 1000;
const PRECEDENCE_MAX: i64 = 10_000;
/// The name of the FlowSchema with the highest precedence, and of the priority level whose requests are never queued.
const EXEMPT: &str = "exempt";

const STRATEGY: Strategy = Strategy {
    apply_defaults: |schema| {
        if json::integer(schema, "spec.matchingPrecedence").unwrap_or(0) == 0 {
            json::set(schema, "spec.matchingPrecedence", DEFAULT_PRECEDENCE);
        }
    },
    prepare_create: |schema| {
        preparation::reset_status(schema);
        meta::set_generation(schema, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, _| validate_conditions(new),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("PriorityLevel", "The priority level of matching requests."),
        Column::text("MatchingPrecedence", "Schemas with lower values are matched first."),
        Column::text("DistinguisherMethod", "How requests are grouped into flows."),
        Column::AGE,
        Column::text("MissingPL", "Whether the priority level is missing."),
    ],
    cells: |schema, now| {
        let is_dangling = |it: &&Value| json::text(it, "type") == DANGLING;
        let dangling = json::list(schema, "status.conditions").iter().find(is_dangling);
        vec![
            json!(meta::name(schema)),
            json!(json::text(schema, "spec.priorityLevelConfiguration.name")),
            json!(json::integer(schema, "spec.matchingPrecedence").unwrap_or(0)),
            printer::or_none(json::text(schema, "spec.distinguisherMethod.type")),
            printer::age(schema, now),
            json!(dangling.map_or("?", |it| json::text(it, "status"))),
        ]
    },
};

/// The condition that reports whether a FlowSchema's priority level is missing.
pub const DANGLING: &str = "Dangling";

/// Returns the status, reason and message of the `Dangling` condition.
pub fn dangling_condition(level: &str, exists: bool) -> (&'static str, &'static str, String) {
    let (status, reason, suffix) = match exists {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {suffix}"
    );
    (status, reason, message)
}

/// Validates the conditions of a FlowSchema or PriorityLevelConfiguration. Types must be unique.
pub(super) fn validate_conditions(object: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, it) in json::list(object, "status.conditions").iter().enumerate() {
        let (condition_type, path) =
            (json::text(it, "type"), FieldPath::new("status.conditions").index(index));
        if condition_type.is_empty() {
            errors.push(FieldError::required(path.child("type"), "must not be empty"));
        } else if seen.contains(&condition_type) {
            errors.push(FieldError::duplicate(path.child("type"), condition_type));
        }
        seen.insert(condition_type);
    }
    errors
}

fn validate(schema: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(schema, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    let precedence = json::integer(spec, "matchingPrecedence").unwrap_or(0);
    let detail = match precedence {
        ..1 => "must be a positive value",
        1 if meta::name(schema) != EXEMPT => {
            "only the schema named 'exempt' may have matchingPrecedence 1"
        }
        1..=PRECEDENCE_MAX => "",
        _ => "must not be greater than 10000",
    };
    if !detail.is_empty() {
        errors.push(FieldError::invalid(path.child("matchingPrecedence"), precedence, detail));
    }
    let method = json::get(spec, "distinguisherMethod");
    let (method_type, supported) = (json::text(method, "type"), ["ByNamespace", "ByUser"]);
    if !method.is_null() && !supported.contains(&method_type) {
        let path = path.child("distinguisherMethod.type");
        errors.push(FieldError::not_supported(path, method_type, &supported));
    }
    let level = json::text(spec, "priorityLevelConfiguration.name");
    let level_path = path.child("priorityLevelConfiguration.name");
    if level.is_empty() {
        errors.push(FieldError::required(level_path, "must reference a priority level"));
    } else {
        errors.extend(FieldError::each_invalid(
            &level_path,
            level,
            names::dns1123_subdomain(level),
        ));
    }
    for (index, it) in json::list(spec, "rules").iter().enumerate() {
        errors.extend(rules::validate(it, &path.child("rules").index(index)));
    }
    errors.extend(validate_conditions(schema));
    errors
}
