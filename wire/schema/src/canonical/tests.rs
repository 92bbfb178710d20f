//! Tests of canonicalization, and that `is_canonical` agrees with `canonicalize`.

use super::*;
use kactor_json::json;

fn canonical(kind: &str, mut value: Value) -> Value {
    let group = if kind == "Deployment" { "apps" } else { "" };
    canonicalize(Schema::of(group, "v1", kind).expect(kind), &mut value);
    value
}

#[test]
fn drops_zero_values_unless_field_is_pointer() {
    let sent = json!({
        "metadata": {"name": "a", "creationTimestamp": null, "generation": 0, "labels": null, "uid": ""},
        "spec": {
            "hostNetwork": false, "nodeName": "", "nodeSelector": {}, "volumes": null, "affinity": {},
            "securityContext": {"runAsUser": 0, "supplementalGroups": []},
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "c", "args": [], "tty": false, "securityContext": {},
                "env": [{"name": "A", "value": ""}],
                "ports": [{"containerPort": 80, "hostPort": 0, "protocol": ""}],
                "resources": {"limits": {}, "requests": null},
            }],
        },
    });
    let expected = json!({
        "metadata": {"name": "a"},
        "spec": {
            "affinity": {}, "securityContext": {"runAsUser": 0}, "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "c", "securityContext": {}, "resources": {},
                "env": [{"name": "A"}], "ports": [{"containerPort": 80}],
            }],
        },
        "status": {},
    });
    assert_eq!(canonical("Pod", sent), expected);
}

#[test]
fn adds_non_pointer_structs() {
    let empty_object = canonical("Deployment", json!({}));
    let sent =
        json!({"spec": {"strategy": {}, "template": {"metadata": {}, "spec": {}}}, "status": {}});
    assert_eq!(canonical("Deployment", sent), empty_object);
    assert_eq!(
        empty_object["spec"],
        json!({"strategy": {}, "template": {"metadata": {}, "spec": {}}})
    );
}

#[test]
fn null_element_becomes_zero_value() {
    let secret =
        canonical("Secret", json!({"data": {"a": null}, "metadata": {"labels": {"x": null}}}));
    assert_eq!(secret, json!({"data": {"a": ""}, "metadata": {"labels": {"x": ""}}}));
    let pod = canonical(
        "Pod",
        json!({"spec": {
            "containers": [{"name": "c", "args": [null], "resources": {"limits": {"cpu": null}}}],
        }}),
    );
    let container = json!({"name": "c", "args": [""], "resources": {"limits": {"cpu": "0"}}});
    assert_eq!(pod["spec"]["containers"][0], container);
}

/// Python clients send offsets, and Rust and Java clients send fractional seconds.
#[test]
fn converts_times_to_utc_and_truncates_fraction() {
    for (sent, time, micro_time) in [
        ("2026-11-21T12:15:00Z", "2026-11-21T12:15:00Z", "2026-11-21T12:15:00Z"),
        ("2026-11-21T12:15:00.123456Z", "2026-11-21T12:15:00Z", "2026-11-21T12:15:00.123456Z"),
        ("2026-11-21T00:15:00.123456+02:00", "2026-11-20T22:15:00Z", "2026-11-20T22:15:00.123456Z"),
        ("not a time", "not a time", "not a time"),
    ] {
        let event = json!({"metadata": {}, "firstTimestamp": sent, "eventTime": sent});
        let printed = canonical("Event", event);
        assert_eq!(
            (&printed["firstTimestamp"], &printed["eventTime"]),
            (&json!(time), &json!(micro_time))
        );
        assert!(
            is_canonical(
                Schema::of("", "v1", "Event").expect("Event is a built-in kind"),
                &printed
            ),
            "{sent}"
        );
    }
}

#[test]
fn drop_zeros_adds_no_fields() {
    let template = Schema::of("", "v1", "PodTemplate").and_then(|it| it.at("template"));
    let mut value = json!({"spec": {"hostname": "", "containers": [{"name": "c", "args": []}]}});
    drop_zeros(template.expect("PodTemplate has the field template"), &mut value);
    assert_eq!(value, json!({"spec": {"containers": [{"name": "c"}]}}));
}

#[test]
fn keeps_unknown_fields() {
    let unknown = json!({"metadata": {}, "data": {"a": "b"}, "unknown": {"x": 0}});
    assert_eq!(canonical("ConfigMap", unknown.clone()), unknown);
}

/// Every sample has all fields set. Each top-level field is also checked with its scalars zeroed.
#[test]
fn is_canonical_agrees_with_canonicalize() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples");
    let mut n_seen = 0;
    for entry in std::fs::read_dir(directory).expect("the samples directory is readable") {
        let path = entry.expect("the directory entry is readable").path();
        if path.extension().is_none_or(|it| it != "json") {
            continue;
        }
        let text = std::fs::read(&path).expect("the sample is readable");
        let sample: Value = serde_json::from_slice(&text).expect("the sample is valid JSON");
        let (api_version, kind) = (sample["apiVersion"].as_str(), sample["kind"].as_str());
        let (group, version) = match api_version.unwrap_or_default().split_once('/') {
            Some(both) => both,
            None => ("", api_version.unwrap_or_default()),
        };
        let Some(schema) = Schema::of(group, version, kind.unwrap_or_default()) else { continue };
        let mut canonicalized = sample.clone();
        canonicalize(schema, &mut canonicalized);
        assert!(is_canonical(schema, &canonicalized), "{path:?}");
        assert_eq!(is_canonical(schema, &sample), canonicalized == sample, "{path:?}");
        for field in sample.as_object().expect("the sample is an object").keys() {
            let mut zeroed = sample.clone();
            zero_scalars(&mut zeroed[field]);
            let mut canonical_zeroed = zeroed.clone();
            canonicalize(schema, &mut canonical_zeroed);
            assert!(is_canonical(schema, &canonical_zeroed), "{path:?} {field}");
            assert_eq!(
                is_canonical(schema, &zeroed),
                canonical_zeroed == zeroed,
                "{path:?} {field}"
            );
        }
        n_seen += 1;
    }
    assert!(n_seen > 40, "{n_seen} samples");
}

/// Recursively sets every scalar to its zero value.
fn zero_scalars(value: &mut Value) {
    match value {
        Value::Object(object) => object.values_mut().for_each(zero_scalars),
        Value::Array(items) => items.iter_mut().for_each(zero_scalars),
        Value::String(it) => *it = "".into(),
        Value::Number(_) => *value = json!(0),
        Value::Bool(it) => *it = false,
        Value::Null => {}
    }
}

#[test]
fn canonicalizes_quantities_and_bytes() {
    let slice = Schema::of("resource.k8s.io", "v1", "ResourceSlice").expect("a built-in kind");
    let policy = json!({"default": 2, "validValues": ["1024Mi", 0.5]});
    let mut object = json!({"spec": {"devices": [{"capacity": {"a": {"requestPolicy": policy}}}]}});
    canonicalize(slice, &mut object);
    assert_eq!(
        object["spec"]["devices"][0]["capacity"]["a"]["requestPolicy"],
        json!({"default": "2", "validValues": ["1Gi", "500m"]})
    );
    let secret = Schema::of("", "v1", "Secret").expect("a built-in kind");
    for (input, stored) in [
        (json!("aGVs\r\nbG8=\n"), Some("aGVsbG8=")),
        (json!("aGVsbG9="), Some("aGVsbG8=")),
        (json!([1, 2]), Some("AQI=")),
        (json!(""), Some("")),
        (json!("aGVs bG8="), None),
        (json!("aGVsbG8"), None),
        (json!([256]), None),
    ] {
        let mut object = json!({"metadata": {}, "data": {"a": input}});
        assert_eq!(crate::check_types(secret, &object).is_ok(), stored.is_some(), "{input}");
        if let Some(stored) = stored {
            assert_eq!(is_canonical(secret, &object), input == stored, "{input}");
            canonicalize(secret, &mut object);
            assert_eq!(object["data"]["a"], stored);
        }
    }
}
