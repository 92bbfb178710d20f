//! Field ownership after a create or update, and the format of `managedFields`.

use super::*;

#[test]
fn create_owns_set_fields() {
    let mut new = web_deployment(json!({
        "replicas": 1,
        "selector": {"matchLabels": {"app": "web"}},
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [
                {"name": "nginx", "image": "nginx", "resources": {}, "ports": [{"containerPort": 80, "protocol": "TCP"}]},
            ]},
        },
    }));
    new["metadata"]["labels"] = json!({"app": "web"});
    let object = update_as_manager(None, new, "kubectl-create", "t1");
    let fields = &object["metadata"]["managedFields"][0];
    assert_eq!(fields["fieldsType"], "FieldsV1");
    assert_eq!(fields["apiVersion"], "apps/v1");
    let expected = json!({
        "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
        "f:spec": {
            "f:replicas": {},
            "f:selector": {},
            "f:strategy": {"f:type": {}, "f:rollingUpdate": {".": {}, "f:maxSurge": {}}},
            "f:template": {
                "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
                "f:spec": {"f:containers": {"k:{\"name\":\"nginx\"}": {
                    ".": {}, "f:name": {}, "f:image": {}, "f:resources": {},
                    "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {
                        ".": {}, "f:containerPort": {}, "f:protocol": {},
                    }},
                }}},
            },
        },
    });
    assert_eq!(fields["fieldsV1"], expected);
}

#[test]
fn update_takes_only_changed_fields() {
    let first = update_as_manager(
        None,
        web_deployment(json!({"replicas": 1, "paused": true})),
        "create",
        "t1",
    );
    let mut next = first.clone();
    next["spec"]["replicas"] = json!(3);
    let second = update_as_manager(Some(&first), next, "scale", "t2");
    assert_owners(
        &second,
        expect![[r#"
        create Update t1
          .spec.paused
        scale Update t2
          .spec.replicas
    "#]],
    );
    let third = update_as_manager(Some(&second), second.clone(), "other", "t3");
    assert_eq!(third, second, "a write that changes nothing owns nothing");
    let mut without_paused = second.clone();
    without_paused["spec"].as_object_mut().expect("the spec is an object").remove("paused");
    assert_owners(
        &update_as_manager(Some(&second), without_paused, "scale", "t4"),
        expect![[r#"
        scale Update t2
          .spec.replicas
    "#]],
    );
}

#[test]
fn system_fields_have_no_owner() {
    let object = json!({"apiVersion": "v1", "kind": "Deployment", "metadata": {
        "name": "a", "namespace": "b", "uid": "u", "resourceVersion": "1", "generation": 1,
        "creationTimestamp": "2026-11-21T00:00:00Z", "finalizers": ["x/y"],
    }});
    assert_owners(
        &update_as_manager(None, object, "m", "t"),
        expect![[r#"
        m Update t
          .metadata.finalizers[="x/y"]
          .metadata.finalizers
    "#]],
    );
}

#[test]
fn clients_can_rewrite_and_clear_managed_fields() {
    let live = update_as_manager(
        None,
        web_deployment(json!({"replicas": 1, "paused": true})),
        "old",
        "t1",
    );
    let mut renamed = live.clone();
    renamed["metadata"]["managedFields"][0]["manager"] = json!("new");
    assert_owners(
        &update_as_manager(Some(&live), renamed, "me", "t2"),
        expect![[r#"
        new Update t1
          .spec.paused
          .spec.replicas
    "#]],
    );
    let mut cleared = live.clone();
    cleared["metadata"]["managedFields"] = json!([{}]);
    assert_owners(&update_as_manager(Some(&live), cleared, "me", "t2"), expect![[""]]);
    for broken in [
        json!([{"operation": "Invalid"}]),
        json!("x"),
        json!([{"operation": "Update", "fieldsV1": {"q:": {}}}]),
    ] {
        let mut invalid = live.clone();
        invalid["metadata"]["managedFields"] = broken;
        assert_eq!(
            update_as_manager(Some(&live), invalid, "me", "t2"),
            live,
            "the live entries are kept"
        );
    }
}

#[test]
fn merges_old_update_entries() {
    let mut live = update_as_manager(None, web_deployment(json!({"replicas": 0})), "m0", "t000");
    for n in 1..40 {
        let mut next = live.clone();
        next["metadata"]["labels"][format!("l{n:02}")] = json!("x");
        live = update_as_manager(Some(&live), next, &format!("m{n}"), &format!("t{n:03}"));
        let entries = live["metadata"]["managedFields"]
            .as_array()
            .expect("the object has managedFields")
            .len();
        assert!(entries <= entries::UPDATE_MANAGERS_MAX, "{entries} after {n} writes");
    }
    let first = &live["metadata"]["managedFields"][0];
    assert_eq!(first["manager"], "ancient-changes");
    assert_eq!(first["fieldsV1"]["f:spec"], json!({"f:replicas": {}}));
}

#[test]
fn field_sets_round_trip_and_invalid_ones_are_rejected() {
    let fields = json!({
        "f:metadata": {"f:finalizers": {".": {}, "v:\"a\"": {}}},
        "f:spec": {"f:list": {"k:{\"a\":1,\"b\":\"x\"}": {".": {}, "f:c": {}}, "i:3": {}}},
    });
    assert_eq!(FieldSet::decode(&fields).expect("fieldsV1 is valid").encode(), fields);
    for invalid in [
        json!([]),
        json!({"x": {}}),
        json!({"k:1": {}}),
        json!({"i:x": {}}),
        json!({"f:a": 1}),
        json!({"v:": {}}),
    ] {
        assert!(FieldSet::decode(&invalid).is_err(), "{invalid}");
    }
}

#[test]
fn default_manager_name_comes_from_user_agent() {
    assert_eq!(manager_of_user_agent("kubectl/v1.36 (linux)"), "kubectl");
    assert_eq!(manager_of_user_agent(&"ä".repeat(100)).len(), 128);
}
