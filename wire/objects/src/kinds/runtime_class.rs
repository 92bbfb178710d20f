//! RuntimeClass: the runtime handler of a pod, its overhead, and the nodes that support it.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::pod::validate::{validate_resources, validate_tolerations};
use super::pod::warnings::node_labels;
use super::quantities::canonicalize_quantities;
use crate::descriptor::{Kind, Scope, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "node.k8s.io",
    kind: "RuntimeClass",
    resource: "runtimeclasses",
    singular: "runtimeclass",
    scope: Scope::Cluster,
    storage: Storage::new("node.k8s.io", "node.k8s.io/v1", "runtimeclasses", "RuntimeClass"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |class| {
        if let Some(overhead) = json::find_mut(class, "overhead.podFixed") {
            canonicalize_quantities(overhead);
        }
    },
    validate,
    validate_update: |new, old| {
        let path = FieldPath::new("handler");
        meta::validate::validate_immutable(new, old, "handler", &path).into_iter().collect()
    },
    warnings: |class, _| {
        node_labels::for_spec(json::get(class, "scheduling"), &FieldPath::new("scheduling"))
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Handler", "The name of the runtime handler on the nodes."),
        Column::AGE,
    ],
    cells: |class, now| {
        vec![
            json!(meta::name(class)),
            json!(json::text(class, "handler")),
            printer::age(class, now),
        ]
    },
};

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors =
        FieldError::check_required(class, "handler", &FieldPath::ROOT, names::dns1123_label);
    let overhead = json!({"limits": json::get(class, "overhead.podFixed")});
    errors.extend(validate_resources(&overhead, &FieldPath::new("overhead")));
    let (scheduling, path) = (json::get(class, "scheduling"), FieldPath::new("scheduling"));
    let selector_path = path.child("nodeSelector");
    errors.extend(labels::validate_labels(json::get(scheduling, "nodeSelector"), &selector_path));
    errors.extend(validate_tolerations(scheduling, &path));
    let tolerations = json::list(scheduling, "tolerations");
    let mut seen = BTreeSet::new();
    for (index, it) in tolerations.iter().enumerate() {
        if !seen.insert(["key", "operator", "value", "effect"].map(|field| json::text(it, field))) {
            errors.push(FieldError::duplicate(path.child("tolerations").index(index), it.clone()));
        }
    }
    errors
}
