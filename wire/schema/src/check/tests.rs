//! Tests of pruning and of the error messages that kubectl shows.

use super::*;
use kactor_json::json;

fn schema(kind: &str) -> &'static Schema {
    let group = if kind == "Deployment" { "apps" } else { "" };
    Schema::of(group, "v1", kind).expect("a built-in kind")
}

#[test]
fn unknown_fields_are_pruned_and_reported_with_indices() {
    let mut pod = json!({
        "kind": "Pod", "foo": 1,
        "metadata": {"name": "a", "labels": {"any": "label"}, "creationTimestamp": null},
        "spec": {"containers": [{"name": "c", "image": "i", "imagee": "x"}], "nodeSelector": null},
    });
    let problems = check_fields(schema("Pod"), &mut pod);
    let messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(
        messages,
        [r#"unknown field "foo""#, r#"unknown field "spec.containers[0].imagee""#]
    );
    assert_eq!(
        pod,
        json!({
            "kind": "Pod", "metadata": {"name": "a", "labels": {"any": "label"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]},
        })
    );
    assert_eq!(
        strict_message(&problems),
        r#"strict decoding error: unknown field "foo", unknown field "spec.containers[0].imagee""#
    );
}

#[test]
fn duplicate_yaml_keys_are_reported_first_as_one_error() {
    let problem = |path: &str, kind| FieldProblem { path: path.to_owned(), kind };
    let problems = [
        problem("spec.foo", FieldProblemKind::Unknown),
        problem("paused", FieldProblemKind::DuplicateYamlKey { line: 10 }),
        problem("image", FieldProblemKind::DuplicateYamlKey { line: 12 }),
    ];
    assert_eq!(
        strict_message(&problems),
        "strict decoding error: yaml: unmarshal errors:\n  line 10: key \"paused\" already set in map\n  line 12: key \"image\" already set in map, unknown field \"spec.foo\""
    );
}

#[test]
fn limits_reports_but_prunes_everything() {
    let mut pod = json!({});
    for index in 0..PROBLEMS_MAX * 2 {
        pod[format!("unknown{index}")] = json!(index);
    }
    assert_eq!(check_fields(schema("Pod"), &mut pod).len(), PROBLEMS_MAX);
    assert_eq!(pod, json!({}));
}

#[test]
fn keeps_fields_inside_raw_extensions() {
    let mut revision = json!({"data": {"anything": {"goes": null}}, "revision": 1});
    let schema = Schema::of("apps", "v1", "ControllerRevision").expect("a built-in kind");
    assert_eq!(check_fields(schema, &mut revision), []);
    assert_eq!(revision, json!({"data": {"anything": {"goes": null}}, "revision": 1}));
}

#[track_caller]
fn assert_type_error(kind: &str, value: Value, path: &str, message: &str) {
    let error = check_types(schema(kind), &value).expect_err("the value has the wrong type");
    assert_eq!((error.path.as_str(), error.message.as_str()), (path, message));
}

#[test]
fn type_errors_match_go_decoder() {
    assert_type_error(
        "Deployment",
        json!({"spec": {"replicas": "3"}}),
        "spec.replicas",
        "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
    );
    assert_type_error(
        "Deployment",
        json!({"spec": {"template": {"spec": {"containers": [{"env": [{"value": 5}]}]}}}}),
        "spec.template.spec.containers[0].env[0].value",
        "json: cannot unmarshal number into Go struct field EnvVar.spec.template.spec.containers.env.value of type string",
    );
    assert_type_error(
        "Deployment",
        json!({"metadata": {"labels": {"a": true}}}),
        "metadata.labels.a",
        "json: cannot unmarshal bool into Go struct field ObjectMeta.metadata.labels of type string",
    );
    assert_type_error(
        "Deployment",
        json!({"spec": {"replicas": 3_000_000_000_u64}}),
        "spec.replicas",
        "json: cannot unmarshal number 3000000000 into Go struct field DeploymentSpec.spec.replicas of type int32",
    );
    assert_type_error(
        "Deployment",
        json!({"spec": []}),
        "spec",
        "json: cannot unmarshal array into Go struct field Deployment.spec of type v1.DeploymentSpec",
    );
    assert_type_error(
        "Pod",
        json!("a"),
        "",
        "json: cannot unmarshal string into Go value of type v1.Pod",
    );
}

#[test]
fn custom_decoders_have_their_own_messages() {
    let limits =
        |value: Value| json!({"spec": {"containers": [{"resources": {"limits": {"cpu": value}}}]}});
    let path = "spec.containers[0].resources.limits.cpu";
    for invalid in [json!(""), json!("abc"), json!("1..2"), json!(true), json!("1 Gi")] {
        assert_type_error("Pod", limits(invalid), path, quantity_format_error());
    }
    assert_type_error("Pod", limits(json!("1Kib")), path, quantity_format_error());
    assert_type_error("Pod", limits(json!("1K")), path, "unable to parse quantity's suffix");
    assert_type_error("Pod", limits(json!("1iK")), path, "unable to parse quantity's suffix");
    for valid in [
        json!("100m"),
        json!(1),
        json!(0.5),
        json!("1e3"),
        json!("+1.5Gi"),
        json!("12E"),
        json!(".5"),
    ] {
        check_types(schema("Pod"), &limits(valid)).expect("the quantity is valid");
    }
    assert_type_error(
        "Pod",
        json!({"metadata": {"creationTimestamp": "yesterday"}}),
        "metadata.creationTimestamp",
        r#"parsing time "yesterday" as "2006-01-02T15:04:05Z07:00": cannot parse "yesterday" as "2006""#,
    );
    for date in ["2026-02-29", "2028-02-30", "2026-04-31", "2100-02-29"] {
        let time = format!("{date}T00:00:00Z");
        assert_type_error(
            "Pod",
            json!({"metadata": {"creationTimestamp": time}}),
            "metadata.creationTimestamp",
            &format!("parsing time {time:?}: day out of range"),
        );
    }
    for valid in ["2026-11-21T12:15:00Z", "2028-02-29T00:00:00Z", "2026-11-21T12:15:00.5+02:00"] {
        check_types(schema("Pod"), &json!({"metadata": {"creationTimestamp": valid}}))
            .expect("the time is valid");
    }
    assert_type_error(
        "Secret",
        json!({"data": {"a": "!!"}}),
        "data.a",
        "illegal base64 data at input byte 0",
    );
    check_types(
        schema("Service"),
        &json!({"spec": {"ports": [{"targetPort": "http"}, {"targetPort": 80}]}}),
    )
    .expect("a targetPort may be a name or a number");
    assert_type_error(
        "Service",
        json!({"spec": {"ports": [{"targetPort": true}]}}),
        "spec.ports[0].targetPort",
        "json: cannot unmarshal bool into Go value of type int32",
    );
}

fn quantity_format_error() -> &'static str {
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
}

#[test]
fn nulls_and_unknown_fields_are_not_type_errors() {
    let value = json!({"spec": {"replicas": null, "unknown": []}, "metadata": null});
    check_types(schema("Deployment"), &value).expect("null counts as an absent field");
}
