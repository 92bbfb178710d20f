//! Tests for the registry entries that are built from CRDs.

use kactor_json::json;
use kactor_protocol::Timestamp;

use super::info::cell;
use super::*;
use crate::scale;
use crate::writes;

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// A Widget CRD: `v1` is the storage version and has all features, `v1beta1` is deprecated and minimal, and `v2` is not
/// served.
fn crd() -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let names = json!({
        "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetItems",
        "shortNames": ["wd"], "categories": ["all"],
    });
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": names,
            "versions": [
                {
                    "name": "v1", "served": true, "storage": true, "schema": schema,
                    "subresources": {"status": {}, "scale": {
                        "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
                        "labelSelectorPath": ".status.selector",
                    }},
                    "selectableFields": [{"jsonPath": ".spec.color"}],
                    "additionalPrinterColumns": [
                        {"name": "Size", "type": "integer", "jsonPath": ".spec.size", "format": "int32"},
                        {"name": "Ready", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].status"},
                        {"name": "Seen", "type": "date", "jsonPath": ".status.seen", "priority": 1},
                        {"name": "Color", "type": "string", "jsonPath": ".spec.color", "description": "Its color."},
                    ],
                },
                {"name": "v1beta1", "served": true, "storage": false, "deprecated": true, "schema": schema},
                {"name": "v2", "served": false, "storage": false, "schema": schema},
            ],
        },
        "status": {"acceptedNames": names, "conditions": [{"type": "NamesAccepted", "status": "True"}]},
    })
}

fn kinds() -> (Kind, Kind) {
    let kinds: [Kind; 2] =
        kinds_from_crd(&crd()).expect("the CRD is valid").try_into().expect("two served versions");
    kinds.into()
}

fn widget() -> Value {
    json!({
        "apiVersion": "example.com/v1", "kind": "Widget",
        "metadata": {
            "name": "a", "namespace": "default", "uid": "u", "generation": 1,
            "creationTimestamp": NOW.minus(std::time::Duration::from_secs(190)).rfc3339(),
        },
        "spec": {"size": 3},
        "status": {
            "size": 2, "selector": "app=a", "seen": NOW.minus(std::time::Duration::from_secs(5)).rfc3339(),
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    })
}

#[test]
fn serves_versions_once_names_are_accepted() {
    let mut unaccepted = crd();
    unaccepted["status"]["conditions"] = json!([]);
    assert!(kinds_from_crd(&unaccepted).expect("the CRD is valid").is_empty());
    let (v1, v1beta1) = kinds();
    assert_eq!((v1.api_version(), v1.list_kind()), ("example.com/v1".into(), "WidgetItems".into()));
    assert_eq!((v1.resource, v1.singular, v1.short_names), ("widgets", "widget", &["wd"][..]));
    let subresources = |kind: &Kind| kind.subresources.iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!((subresources(&v1), subresources(&v1beta1)), (vec!["scale", "status"], vec![]));
    assert_eq!(v1.selectable_fields[0].label, "spec.color");
    assert_eq!(v1beta1.storage_info().map(|it| it.api_version), Some("example.com/v1"));
    assert_eq!(v1.deprecation_warning(), None);
    assert_eq!(
        v1beta1.deprecation_warning().as_deref(),
        Some("example.com/v1beta1 Widget is deprecated; use example.com/v1 Widget")
    );
}

#[test]
fn tables_use_printer_columns_of_version() {
    let (v1, v1beta1) = kinds();
    let titles = |kind: &Kind| kind.columns().iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(titles(&v1), ["Name", "Size", "Ready", "Seen", "Color"]);
    assert_eq!(
        v1.cells(&widget(), NOW),
        [json!("a"), json!(3), json!("True"), json!("5s"), Value::Null]
    );
    assert_eq!(titles(&v1beta1), ["Name", "Age"]);
    assert_eq!(v1beta1.cells(&widget(), NOW), [json!("a"), json!("3m10s")]);
}

#[test]
fn cells_follow_column_type() {
    for (kind, value, expected) in [
        (ColumnKind::Integer, json!(2.7), json!(2)),
        (ColumnKind::Integer, json!("2"), Value::Null),
        (ColumnKind::Boolean, json!(true), json!(true)),
        (ColumnKind::Date, json!("yesterday"), json!("<invalid>")),
        (ColumnKind::Date, json!("2027-01-15T08:00:01Z"), json!("0s")),
        (ColumnKind::Date, json!("2027-01-15T08:00:02Z"), json!("<invalid>")),
        (ColumnKind::Text, json!(2), json!("2")),
        (ColumnKind::Text, json!({"a": [1]}), json!("{\"a\":[1]}")),
    ] {
        assert_eq!(cell(kind, Some(&value), NOW), expected, "{kind:?} {value}");
    }
}

#[test]
fn status_subresource_does_not_bump_generation() {
    let (v1, v1beta1) = kinds();
    let stored = widget();
    let updated = |kind: &Kind, field: &str| {
        let mut before = stored.clone();
        before["apiVersion"] = json!(kind.api_version());
        let mut new = before.clone();
        new[field]["size"] = json!(9);
        writes::prepare_update(kind, &mut new, &before).expect("prepared");
        (meta::generation(&new), new[field]["size"].clone())
    };
    assert_eq!(updated(&v1, "status"), (1, json!(2)));
    assert_eq!(updated(&v1, "spec"), (2, json!(9)));
    assert_eq!(
        updated(&v1beta1, "status"),
        (2, json!(9)),
        "without the subresource, status changes count"
    );

    let mut new = stored.clone();
    new["spec"]["size"] = json!(9);
    new["status"]["size"] = json!(9);
    new["metadata"]["labels"] = json!({"a": "b"});
    writes::prepare_subresource(&v1, "status", &mut new, &stored).expect("prepared");
    let mut expected = stored.clone();
    expected["status"]["size"] = json!(9);
    assert_eq!(new, expected);
}

#[test]
fn scale_uses_paths_from_crd() {
    let (v1, _) = kinds();
    let mut object = widget();
    let mut subresource = scale::from_object(&v1, &object);
    assert_eq!(subresource["spec"], json!({"replicas": 3}));
    assert_eq!(subresource["status"], json!({"replicas": 2, "selector": "app=a"}));
    subresource["spec"]["replicas"] = json!(5);
    scale::apply(&v1, &mut object, &subresource).expect("scaled");
    assert_eq!(object["spec"], json!({"size": 5}));
    object["spec"]["size"] = json!(-1);
    let errors = v1.validate(&object, None);
    assert_eq!(
        errors[0].to_string(),
        ".spec.size: Invalid value: -1: should be a non-negative integer"
    );
}

#[test]
fn unqualified_finalizers_only_warn() {
    let (v1, _) = kinds();
    let mut new = widget();
    new["metadata"]["finalizers"] = json!(["example.com/a", "cleanup.example.com"]);
    assert!(writes::check_update(&v1, &new, &widget()).is_empty());
    assert_eq!(
        v1.warnings(&new, Some(&widget())),
        [
            "metadata.finalizers: \"cleanup.example.com\": prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers"
        ]
    );
    assert!(v1.warnings(&new, Some(&new)).is_empty(), "existing finalizers cause no warning");
}
