//! How server-side apply merges, prunes and owns fields.

use super::*;

#[test]
fn apply_owns_its_fields_and_is_idempotent() {
    let config = web_deployment(json!({
        "replicas": 2,
        "template": {"spec": {"containers": [{"name": "a", "image": "1", "ports": [{"containerPort": 80}]}]}},
    }));
    let first = apply_as_manager(None, config.clone(), "kubectl", "t1");
    assert_owners(
        &first.object,
        expect![[r#"
        kubectl Apply t1
          .spec.replicas
          .spec.template.spec.containers[name="a"].image
          .spec.template.spec.containers[name="a"].name
          .spec.template.spec.containers[name="a"].ports[containerPort=80,protocol="TCP"].containerPort
          .spec.template.spec.containers[name="a"].ports[containerPort=80,protocol="TCP"]
          .spec.template.spec.containers[name="a"]
    "#]],
    );
    let again = apply_as_manager(Some(&first.object), config, "kubectl", "t2");
    assert!(!again.changed);
    assert_eq!(again.object, first.object);
}

#[test]
fn prunes_omitted_fields_unless_others_own_them() {
    let first = apply_as_manager(
        None,
        containers(json!([{"name": "a", "image": "1", "tty": true}, {"name": "b", "image": "1"}])),
        "one",
        "t1",
    );
    let mut others = first.object.clone();
    others["spec"]["template"]["spec"]["containers"][0]["stdin"] = json!(true);
    others["spec"]["paused"] = json!(true);
    let live = update_as_manager(Some(&first.object), others, "two", "t2");
    let second = apply_as_manager(
        Some(&live),
        containers(json!([{"name": "a", "image": "1"}])),
        "one",
        "t3",
    );
    let mut expected = containers(json!([{"name": "a", "image": "1", "stdin": true}]));
    expected["spec"]["paused"] = json!(true);
    let mut object = second.object.clone();
    entries::take_managed_fields(&mut object);
    assert_eq!(object, expected);
    assert_owners(
        &second.object,
        expect![[r#"
        one Apply t3
          .spec.template.spec.containers[name="a"].image
          .spec.template.spec.containers[name="a"].name
          .spec.template.spec.containers[name="a"]
        two Update t2
          .spec.paused
          .spec.template.spec.containers[name="a"].stdin
    "#]],
    );
}

#[test]
fn shared_field_is_removed_by_last_owner() {
    let one =
        apply_as_manager(None, web_deployment(json!({"replicas": 1, "paused": true})), "one", "t1")
            .object;
    let both =
        apply_as_manager(Some(&one), web_deployment(json!({"replicas": 1})), "two", "t2").object;
    let after_one_releases =
        apply_as_manager(Some(&both), web_deployment(json!({"paused": true})), "one", "t3").object;
    assert_eq!(after_one_releases["spec"], json!({"replicas": 1, "paused": true}));
    let after_both_release =
        apply_as_manager(Some(&after_one_releases), web_deployment(json!({})), "two", "t4").object;
    assert_eq!(after_both_release["spec"], json!({"paused": true}));
}

#[test]
fn merges_keyed_lists_and_replaces_atomic_ones() {
    let live = apply_as_manager(
        None,
        containers(json!([{"name": "a"}, {"name": "side"}, {"name": "b"}])),
        "one",
        "t1",
    )
    .object;
    let merged = apply_as_manager(
        Some(&live),
        containers(json!([{"name": "new"}, {"name": "b", "command": ["x", "y"]}])),
        "two",
        "t2",
    )
    .object;
    let names: Vec<&str> = merged["spec"]["template"]["spec"]["containers"]
        .as_array()
        .expect("the value is a list")
        .iter()
        .filter_map(|container| container["name"].as_str())
        .collect();
    assert_eq!(names, ["a", "side", "new", "b"]);
    let no_fields = FieldSet::default();
    let config = containers(json!([{"name": "b", "command": ["x"]}]));
    let result = apply(
        deployment_schema(),
        Some(&merged),
        &config,
        &writer("three", "t3", &no_fields),
        OnConflict::Reject,
    );
    let Err(ApplyError::Conflicts(conflicts)) = result else {
        panic!("expected a conflict, got {result:?}")
    };
    assert_eq!(conflicts[0].field, r#".spec.template.spec.containers[name="b"].command"#);
}

#[test]
fn identifies_elements_without_optional_key() {
    let schema = Schema::of("resource.k8s.io", "v1", "ResourceClaim").expect("a built-in kind");
    let no_fields = FieldSet::default();
    let applied = |live: Option<&Value>, device: &str| {
        let config = json!({
            "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": {"name": "c"},
            "status": {"devices": [{"driver": "d", "pool": "p", "device": device}]},
        });
        let field_writer =
            FieldWriter { api_version: "resource.k8s.io/v1", ..writer(device, "t1", &no_fields) };
        apply(schema, live, &config, &field_writer, OnConflict::Reject)
            .expect("the apply succeeds")
            .object
    };
    let both = applied(Some(&applied(None, "a")), "b");
    let devices = both["status"]["devices"].as_array().expect("the value is a list").iter();
    let names: Vec<&str> = devices.filter_map(|it| it["device"].as_str()).collect();
    assert_eq!(names, ["a", "b"]);
}

#[test]
fn rejects_duplicate_keys_and_managed_fields() {
    let no_fields = FieldSet::default();
    for (list, expected) in [
        (
            json!([{"name": "a"}, {"name": "a"}]),
            r#".spec.template.spec.containers: duplicate entries for key [name="a"]"#,
        ),
        (
            json!([{"image": "a"}, {"image": "b"}]),
            r#".spec.template.spec.containers: duplicate entries for key [name=""]"#,
        ),
    ] {
        let result = apply(
            deployment_schema(),
            None,
            &containers(list),
            &writer("m", "t", &no_fields),
            OnConflict::Reject,
        );
        assert_eq!(result.expect_err("the list has duplicate keys").to_string(), expected);
    }
    let mut config = web_deployment(json!({}));
    config["metadata"]["managedFields"] = json!([]);
    let result = apply(
        deployment_schema(),
        None,
        &config,
        &writer("m", "t", &no_fields),
        OnConflict::Reject,
    );
    assert_eq!(
        result.expect_err("the configuration has managedFields").to_string(),
        "metadata.managedFields must be nil"
    );
}

#[test]
fn ignored_fields_are_neither_set_nor_owned() {
    let ignored = FieldSet::of(&["status"]);
    let mut config = web_deployment(json!({"replicas": 1}));
    config["status"] = json!({"replicas": 9});
    let applied =
        apply(deployment_schema(), None, &config, &writer("m", "t", &ignored), OnConflict::Reject)
            .expect("the apply succeeds");
    assert_eq!(applied.object.get("status"), None);
    assert_owners(
        &applied.object,
        expect![[r#"
        m Apply t
          .spec.replicas
    "#]],
    );
}

#[test]
fn nulls_and_empty_structs_have_owners() {
    let (schema, no_fields) = (preserve_unknown_schema(), FieldSet::default());
    let apply_as = |live: Option<&Value>, spec: &Value, manager: &str| {
        let field_writer = writer(manager, "t", &no_fields);
        apply(&schema, live, &web_deployment(spec.clone()), &field_writer, OnConflict::Reject)
            .map(|it| it.object)
    };
    // The manager "one" applies `first`, then `manager` applies `second`. `expected` is the resulting spec or the
    // conflicting field.
    for (first, manager, second, expected) in [
        (json!({"own": {"key": 1}}), "one", json!({"own": {}}), Ok(json!({"own": {}}))),
        (json!({"own": {"key": 1}, "a": 1}), "one", json!({"a": 1}), Ok(json!({"a": 1}))),
        (json!({"a": 1}), "one", json!({"a": null}), Ok(json!({"a": null}))),
        (json!({"a": 1}), "two", json!({"a": null}), Err(".spec.a")),
        (json!({"a": null}), "two", json!({"a": 1}), Err(".spec.a")),
        (json!({"a": {"b": 1}}), "two", json!({"a": {"c": 1}}), Ok(json!({"a": {"b": 1, "c": 1}}))),
        (json!({"own": {"key": 1}}), "two", json!({"own": null}), Ok(json!({"own": {"key": 1}}))),
    ] {
        let live = apply_as(None, &first, "one").expect("nothing to conflict with");
        let outcome = match apply_as(Some(&live), &second, manager) {
            Ok(object) => {
                assert!(owners(&object).contains(&format!("{manager} Apply")), "{second}");
                Ok(object["spec"].clone())
            }
            Err(ApplyError::Conflicts(conflicts)) => Err(conflicts[0].field.clone()),
            Err(other) => panic!("{other}"),
        };
        assert_eq!(outcome, expected.map_err(str::to_owned), "{first} then {second}");
    }
}

#[test]
fn list_elements_with_duplicate_keys_are_owned_as_one_field() {
    let with_env = |env: Value| containers(json!([{"name": "c", "env": env}]));
    let twice = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]);
    let live = update_as_manager(None, with_env(twice), "creator", "t1");
    let merged =
        apply_as_manager(Some(&live), with_env(json!([{"name": "B"}])), "one", "t2").object;
    assert_eq!(
        merged["spec"]["template"]["spec"]["containers"][0]["env"],
        json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}, {"name": "B"}])
    );
    let (config, no_fields) = (with_env(json!([{"name": "A"}])), FieldSet::default());
    let field_writer = writer("one", "t3", &no_fields);
    let result =
        apply(deployment_schema(), Some(&live), &config, &field_writer, OnConflict::Reject)
            .unwrap_err();
    assert!(result.to_string().ends_with(r#".env[name="A"]"#), "{result}");
}
