//! Conflicts between field managers, and their messages.

use super::*;

#[test]
fn conflict_messages_match_kubernetes() {
    let live = update_as_manager(
        None,
        web_deployment(json!({"replicas": 1, "paused": true, "minReadySeconds": 1})),
        "kubectl-client-side-apply",
        "t1",
    );
    let no_fields = FieldSet::default();
    let conflict_for = |spec: Value| {
        apply(
            deployment_schema(),
            Some(&live),
            &web_deployment(spec),
            &writer("me", "t2", &no_fields),
            OnConflict::Reject,
        )
        .expect_err("the apply conflicts")
        .to_string()
    };
    assert_eq!(
        conflict_for(json!({"replicas": 2})),
        r#"Apply failed with 1 conflict: conflict with "kubectl-client-side-apply" using apps/v1: .spec.replicas"#
    );
    assert_eq!(
        conflict_for(json!({"replicas": 2, "paused": false})),
        "Apply failed with 2 conflicts: conflicts with \"kubectl-client-side-apply\" using apps/v1:\n- .spec.paused\n- .spec.replicas"
    );
    let same = apply(
        deployment_schema(),
        Some(&live),
        &web_deployment(json!({"replicas": 1})),
        &writer("me", "t2", &no_fields),
        OnConflict::Reject,
    );
    assert_owners(
        &same.expect("equal values are shared").object,
        expect![[r#"
        me Apply t2
          .spec.replicas
        kubectl-client-side-apply Update t1
          .spec.minReadySeconds
          .spec.paused
          .spec.replicas
    "#]],
    );
    let forced = apply(
        deployment_schema(),
        Some(&live),
        &web_deployment(json!({"replicas": 2})),
        &writer("me", "t2", &no_fields),
        OnConflict::Force,
    );
    assert_owners(
        &forced.expect("a forced apply succeeds").object,
        expect![[r#"
        me Apply t2
          .spec.replicas
        kubectl-client-side-apply Update t1
          .spec.minReadySeconds
          .spec.paused
    "#]],
    );
}

#[test]
fn conflict_names_applier_and_subresource() {
    let live = apply_as_manager(None, web_deployment(json!({"replicas": 1})), "one", "t1").object;
    let no_fields = FieldSet::default();
    let error = apply(
        deployment_schema(),
        Some(&live),
        &web_deployment(json!({"replicas": 2})),
        &writer("two", "t2", &no_fields),
        OnConflict::Reject,
    );
    assert_eq!(
        error.expect_err("the apply conflicts").to_string(),
        r#"Apply failed with 1 conflict: conflict with "one": .spec.replicas"#
    );
    let mut scaled = web_deployment(json!({"replicas": 5}));
    let scaler = FieldWriter { subresource: "scale", ..writer("hpa", "t1", &no_fields) };
    update_fields(deployment_schema(), None, &mut scaled, &scaler);
    let error = apply(
        deployment_schema(),
        Some(&scaled),
        &web_deployment(json!({"replicas": 2})),
        &writer("two", "t2", &no_fields),
        OnConflict::Reject,
    );
    assert_eq!(
        error.expect_err("the apply conflicts").to_string(),
        r#"Apply failed with 1 conflict: conflict with "hpa" with subresource "scale" using apps/v1: .spec.replicas"#
    );
}

#[test]
fn assigns_unowned_object_to_before_first_apply() {
    let live = web_deployment(json!({"replicas": 1, "paused": true}));
    let no_fields = FieldSet::default();
    let result = apply(
        deployment_schema(),
        Some(&live),
        &web_deployment(json!({"replicas": 2})),
        &writer("m", "t", &no_fields),
        OnConflict::Reject,
    );
    assert_eq!(
        result.expect_err("the apply conflicts").to_string(),
        r#"Apply failed with 1 conflict: conflict with "before-first-apply" using apps/v1: .spec.replicas"#
    );
}

#[test]
fn limits_conflict_message_size() {
    let (schema, no_fields) = (preserve_unknown_schema(), FieldSet::default());
    let config = |value: u8| {
        let fields: Map = (0..500).map(|index| (index.to_string(), value.into())).collect();
        web_deployment(Value::Object(Map::from_iter([("k".repeat(100_000), fields.into())])))
    };
    let live =
        apply(&schema, None, &config(1), &writer("one", "t", &no_fields), OnConflict::Reject);
    let (live, field_writer) =
        (live.expect("the first apply succeeds").object, writer("two", "t", &no_fields));
    let result =
        apply(&schema, Some(&live), &config(2), &field_writer, OnConflict::Reject).unwrap_err();
    assert!(result.to_string().len() < 2 << 20);
}

#[test]
fn applying_the_nulls_that_a_read_shows_is_no_conflict() {
    let source = |source: Value| json!({"spec": {"dataSource": source}});
    let stored_source = source(json!({"kind": "K", "name": "a"}));
    let (claim, slice) = (("", "PersistentVolumeClaim"), ("discovery.k8s.io", "EndpointSlice"));
    let endpoints = |list: Value| json!({"endpoints": list});
    for ((group, kind), mut live, config, is_conflict) in [
        (
            claim,
            stored_source.clone(),
            source(json!({"apiGroup": null, "kind": "K", "name": "a"})),
            false,
        ),
        (claim, stored_source, source(json!({"apiGroup": null, "kind": "K", "name": "b"})), true),
        (
            claim,
            source(json!({"apiGroup": "g", "kind": "K", "name": "a"})),
            source(json!({"apiGroup": null, "kind": "K", "name": "a"})),
            true,
        ),
        (slice, endpoints(json!([])), endpoints(Value::Null), false),
        (slice, endpoints(json!([{"addresses": ["192.0.2.1"]}])), endpoints(Value::Null), true),
    ] {
        let schema = Schema::of(group, "v1", kind).expect("a built-in kind");
        let no_fields = FieldSet::default();
        update_fields(schema, None, &mut live, &writer("creator", "t1", &no_fields));
        let applier = writer("applier", "t2", &no_fields);
        let outcome = apply(schema, Some(&live), &config, &applier, OnConflict::Reject);
        assert_eq!(outcome.is_err(), is_conflict, "{config} on {live}");
    }
}
