//! The `scale` subresource: a workload's replicas as an autoscaling/v1 `Scale` object.

use kactor_json::{Value, json};

use crate::descriptor::Kind;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels::LabelSelector;
use crate::meta;
use crate::table::{self, Column, Printer};

/// The descriptor used to print a `Scale`. No stored object has this kind.
pub const KIND: Kind =
    Kind { group: "autoscaling", kind: "Scale", printer: PRINTER, ..Kind::DEFAULT };

const PRINTER: Printer = Printer {
    columns: &[
        Column { kind: table::ColumnKind::Text, ..Column::NAME },
        Column::integer("Desired", "Desired number of replicas."),
        Column::integer("Available", "Current number of replicas."),
        Column::AGE,
    ],
    cells: |scale, now| {
        let count = |path| json!(json::integer(scale, path).unwrap_or(0));
        vec![
            json!(meta::name(scale)),
            count("spec.replicas"),
            count("status.replicas"),
            table::age(scale, now),
        ]
    },
};

/// Builds the `Scale` of an object. A built-in kind has `spec.replicas` and a label selector; a CRD specifies the
/// paths.
pub fn from_object(kind: &Kind, object: &Value) -> Value {
    let mut metadata = json!({});
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = json::get(object, "metadata").get(key) {
            metadata[key] = value.clone();
        }
    }
    let paths = kind.custom.as_ref().and_then(|it| it.scale());
    let status_path = paths.map_or("status.replicas", |it| it.status_replicas.as_str());
    let mut status = json!({ "replicas": json::integer(object, status_path).unwrap_or(0) });
    let selector = match paths {
        Some(it) => it.selector.as_ref().map_or("", |it| json::text(object, it)).to_owned(),
        None => selector_of(object).map(|it| it.to_string()).unwrap_or_default(),
    };
    if !selector.is_empty() {
        status["selector"] = json!(selector);
    }
    let mut spec = json!({});
    if let Some(replicas @ 1..) = json::integer(object, spec_replicas_path(kind)) {
        spec["replicas"] = json!(replicas);
    }
    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": spec,
        "status": status,
    })
}

/// A workload's selector: a `LabelSelector`, or the plain label map of a ReplicationController.
fn selector_of(object: &Value) -> Option<LabelSelector> {
    let selector = json::get(object, "spec.selector");
    match json::entries(selector, "").any(|(_, it)| it.is_string()) {
        true => Some(LabelSelector::from_map(selector)),
        false => LabelSelector::from_object(selector).ok(),
    }
}

/// Writes the desired replicas of a `Scale` to its object. The caller must check the resource version.
///
/// # Errors
/// Returns field errors of the `Scale` if the replicas are negative or the name differs.
pub fn apply(kind: &Kind, object: &mut Value, scale: &Value) -> Result<(), Vec<FieldError>> {
    let replicas = json::integer(scale, "spec.replicas").unwrap_or(0);
    if replicas < 0 {
        return Err(vec![FieldError::invalid(
            FieldPath::new("spec.replicas"),
            replicas,
            "must be greater than or equal to 0",
        )]);
    }
    if meta::name(scale) != meta::name(object) {
        return Err(vec![FieldError::invalid(
            FieldPath::new("metadata.name"),
            meta::name(scale),
            "must match the scaled object's name",
        )]);
    }
    json::set(object, spec_replicas_path(kind), replicas);
    Ok(())
}

/// The path of the desired replica count.
fn spec_replicas_path(kind: &Kind) -> &str {
    let paths = kind.custom.as_ref().and_then(|it| it.scale());
    paths.map_or("spec.replicas", |it| it.spec_replicas.as_str())
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;

    fn deployment() -> Value {
        json!({
            "kind": "Deployment", "apiVersion": "apps/v1",
            "metadata": {"name": "web", "namespace": "default", "uid": "u", "resourceVersion": "7", "labels": {"a": "b"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}},
            "status": {"replicas": 2},
        })
    }

    #[test]
    fn scale_has_replicas_and_selector_but_no_labels() {
        expect_test::expect![[
            r#"{"apiVersion":"autoscaling/v1","kind":"Scale","metadata":{"name":"web","namespace":"default","resourceVersion":"7","uid":"u"},"spec":{"replicas":3},"status":{"replicas":2,"selector":"app=web"}}"#
        ]]
        .assert_eq(&from_object(&Kind::DEFAULT, &deployment()).to_string());
    }

    #[test]
    fn formats_both_selector_forms() {
        for (selector, text) in [
            (json!({"tier": "b", "app": "web"}), "app=web,tier=b"),
            (
                json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["y", "x"]}]}),
                "a in (x,y)",
            ),
        ] {
            let workload = json!({"spec": {"selector": selector}});
            assert_eq!(from_object(&Kind::DEFAULT, &workload)["status"]["selector"], text);
        }
    }

    #[test]
    fn allows_zero_and_rejects_negative_replicas() {
        let mut object = deployment();
        let mut scale = from_object(&Kind::DEFAULT, &object);
        json::remove(&mut scale, "spec.replicas");
        apply(&Kind::DEFAULT, &mut object, &scale).expect("an absent count means zero");
        assert_eq!(object["spec"]["replicas"], 0);
        let cells = KIND.cells(&from_object(&Kind::DEFAULT, &object), Timestamp(0));
        assert_eq!(cells, [json!("web"), json!(0), json!(2), json!("<unknown>")]);
        scale["spec"]["replicas"] = json!(-1);
        let errors = apply(&Kind::DEFAULT, &mut object, &scale).expect_err("negative");
        assert_eq!(
            errors[0].to_string(),
            "spec.replicas: Invalid value: -1: must be greater than or equal to 0"
        );
    }
}
