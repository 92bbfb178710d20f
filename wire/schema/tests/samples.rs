//! Tests that Kubernetes' own samples of every v1 kind pass the checks unchanged.
//!
//! The samples set all fields, so they reveal missing or wrong schema data.

use kactor_json::Value;
use kactor_schema::managed::{FieldSet, FieldWriter, OnConflict, apply};
use kactor_schema::patch::strategic_merge;
use kactor_schema::{Schema, check_fields, check_types, decode};
use std::path::Path;

fn samples() -> Vec<(String, kactor_json::Value)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples");
    let mut samples: Vec<_> = std::fs::read_dir(directory)
        .expect("the samples are committed")
        .map(|entry| entry.expect("a readable directory").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .map(|path| {
            let bytes = std::fs::read(&path).expect("a readable sample");
            let decoded = decode(&bytes).expect("a sample is JSON");
            assert_eq!(decoded.duplicates, []);
            (path.display().to_string(), decoded.value)
        })
        .collect();
    samples.sort_by(|a, b| a.0.cmp(&b.0));
    samples
}

fn schema_of(path: &str, value: &Value) -> &'static Schema {
    let api_version = value["apiVersion"].as_str().expect("a sample has a version");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = value["kind"].as_str().expect("a sample has a kind");
    Schema::of(group, version, kind).unwrap_or_else(|| panic!("no schema for {path}"))
}

#[test]
fn samples_pass_field_and_type_checks() {
    let samples = samples();
    assert!(samples.len() >= 58, "only {} samples were found", samples.len());
    for (path, mut value) in samples {
        let schema = schema_of(&path, &value);
        check_types(schema, &value).unwrap_or_else(|error| panic!("{path}: {error}"));
        let before = value.clone();
        assert_eq!(check_fields(schema, &mut value), [], "{path}");
        assert_eq!(value, before, "{path}: checking changed the object");
    }
}

#[test]
fn applying_samples_is_lossless_and_idempotent() {
    let no_fields = FieldSet::default();
    for (path, mut value) in samples() {
        let schema = schema_of(&path, &value);
        if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        let api_version = schema.api_version();
        let writer = FieldWriter {
            manager: "test",
            api_version: &api_version,
            subresource: "",
            time: "2026-11-21T12:00:00Z",
            ignored: &no_fields,
        };
        let apply_to = |live: Option<&Value>| {
            apply(schema, live, &value, &writer, OnConflict::Reject)
                .unwrap_or_else(|error| panic!("{path}: {error}"))
        };
        let mut first = apply_to(None);
        assert!(!apply_to(Some(&first.object)).changed, "{path}");
        if let Some(metadata) = first.object["metadata"].as_object_mut() {
            metadata.remove("managedFields");
        }
        let mut expected = value.clone();
        if expected.get("metadata").is_none() {
            expected["metadata"] = first.object["metadata"].clone();
        }
        assert_eq!(first.object, expected, "{path}");
    }
}

#[test]
fn samples_patched_with_themselves_are_unchanged() {
    for (path, mut value) in samples() {
        if let Some(pods) = value.pointer_mut("/status/disruptedPods") {
            *pods = kactor_json::json!({}); // It contains a null, which a patch would treat as a removal.
        }
        let merged = strategic_merge(schema_of(&path, &value), &value, &value)
            .unwrap_or_else(|error| panic!("{path}: {error}"));
        assert_eq!(merged, value, "{path}");
    }
}
