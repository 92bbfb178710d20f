//! PriorityClass: a named pod priority. Two system classes exist in every cluster.

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::printer::{self, Column, Printer};

/// The name prefix reserved for system classes.
const SYSTEM_PREFIX: &str = "system-";
/// The highest user-defined priority. Higher values are reserved for system classes.
const VALUE_MAX: i64 = 1_000_000_000;
/// The system classes: name, value and description.
pub const SYSTEM_CLASSES: &[(&str, i64, &str)] = &[
    (
        "system-cluster-critical",
        2_000_000_000,
        "For pods that the cluster cannot work without; they may move to another node.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "For pods that a node cannot work without; they stay on it.",
    ),
];
const PREEMPTION_POLICIES: &[&str] = &["Never", "PreemptLowerPriority"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "scheduling.k8s.io",
    kind: "PriorityClass",
    resource: "priorityclasses",
    singular: "priorityclass",
    scope: Scope::Cluster,
    short_names: &["pc"],
    storage: Storage::new(
        "scheduling.k8s.io",
        "scheduling.k8s.io/v1",
        "priorityclasses",
        "PriorityClass",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |class| {
        json::default_if_missing(class, "preemptionPolicy", "PreemptLowerPriority")
    },
    prepare_create: |class| meta::set_generation(class, 1),
    validate: |class| {
        let policy = json::text(class, "preemptionPolicy");
        match PREEMPTION_POLICIES.contains(&policy) {
            true => Vec::new(),
            false => {
                let path = FieldPath::new("preemptionPolicy");
                vec![FieldError::not_supported(path, policy, PREEMPTION_POLICIES)]
            }
        }
    },
    validate_create: |class| validate_value(class).into_iter().collect(),
    validate_update: |new, old| {
        let mut errors = Vec::new();
        if json::integer(new, "value") != json::integer(old, "value") {
            let detail = "may not be changed in an update.";
            errors.push(FieldError::forbidden(FieldPath::new("value"), detail));
        }
        let path = FieldPath::new("preemptionPolicy");
        errors.extend(meta::validate::validate_immutable(new, old, "preemptionPolicy", &path));
        errors
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Value", "The priority of its pods."),
        Column::boolean(
            "Global-Default",
            "Whether this is the default for pods without a priority class.",
        ),
        Column::AGE,
        Column::text("PreemptionPolicy", "Whether its pods may preempt lower-priority pods."),
    ],
    cells: |class, now| {
        vec![
            json!(meta::name(class)),
            json!(json::integer(class, "value").unwrap_or(0)),
            json!(json::is_true(class, "globalDefault")),
            printer::age(class, now),
            json!(json::text(class, "preemptionPolicy")),
        ]
    },
};

fn validate_value(class: &Value) -> Option<FieldError> {
    let (name, value) = (meta::name(class), json::integer(class, "value").unwrap_or(0));
    if !name.starts_with(SYSTEM_PREFIX) {
        return (value > VALUE_MAX).then(|| {
            let detail = format!("maximum allowed value of a user defined priority is {VALUE_MAX}");
            FieldError::forbidden(FieldPath::new("value"), detail)
        });
    }
    let error = match SYSTEM_CLASSES.iter().find(|(it, _, _)| *it == name) {
        None => format!("{name} is not a known system priority class"),
        Some((_, it, _)) if *it != value => format!("value of {name} PriorityClass must be {it}"),
        Some(_) if json::is_true(class, "globalDefault") => {
            format!("globalDefault of {name} PriorityClass must be false")
        }
        Some(_) => return None,
    };
    let detail = format!(
        "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use only. error: {error}"
    );
    Some(FieldError::forbidden(FieldPath::new("metadata.name"), detail))
}
