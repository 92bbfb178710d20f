//! Example and property tests for each patch type.

use super::*;
use crate::Schema;
use crate::decode::{DEPTH_MAX, depth};
use kactor_json::json;
use proptest::prelude::*;

fn pod_schema() -> &'static Schema {
    Schema::of("", "v1", "Pod").expect("a built-in kind")
}

#[track_caller]
fn assert_strategic_merge(kind: (&str, &str), document: Value, patch: Value, expected: Value) {
    let schema = Schema::of(kind.0, "v1", kind.1).expect("a built-in kind");
    let merged = strategic_merge(schema, &document, &patch).expect("the patch is valid");
    assert_eq!(merged, expected);
}

const POD: (&str, &str) = ("", "Pod");

fn containers(list: Value) -> Value {
    json!({"spec": {"containers": list}})
}

#[test]
fn merges_lists_by_merge_key() {
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a", "image": "1", "tty": true}, {"name": "b"}])),
        containers(json!([{"name": "a", "image": "2", "tty": null}])),
        containers(json!([{"name": "a", "image": "2"}, {"name": "b"}])),
    );
}

#[test]
fn merges_ports_by_their_port_number() {
    assert_strategic_merge(
        ("", "Service"),
        json!({"spec": {"ports": [{"port": 80, "name": "http"}, {"port": 443, "name": "https"}]}}),
        json!({"spec": {"ports": [{"port": 443, "nodePort": 30443}]}}),
        json!({"spec": {"ports": [{"port": 80, "name": "http"}, {"port": 443, "name": "https", "nodePort": 30443}]}}),
    );
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a", "ports": [{"containerPort": 80, "protocol": "TCP"}]}])),
        containers(json!([{"name": "a", "ports": [{"containerPort": 80, "name": "web"}]}])),
        containers(
            json!([{"name": "a", "ports": [{"containerPort": 80, "protocol": "TCP", "name": "web"}]}]),
        ),
    );
}

#[test]
fn new_elements_without_order_go_first() {
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a"}, {"name": "b"}])),
        containers(json!([{"name": "c"}])),
        containers(json!([{"name": "c"}, {"name": "a"}, {"name": "b"}])),
    );
}

#[test]
fn set_element_order_keeps_server_only_elements() {
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a"}, {"name": "sidecar"}, {"name": "b"}])),
        json!({"spec": {
            "$setElementOrder/containers": [{"name": "b"}, {"name": "c"}, {"name": "a"}],
            "containers": [{"name": "c", "image": "3"}],
        }}),
        containers(
            json!([{"name": "sidecar"}, {"name": "b"}, {"name": "c", "image": "3"}, {"name": "a"}]),
        ),
    );
    assert_strategic_merge(
        POD,
        json!({"metadata": {"finalizers": ["a", "b", "c"]}}),
        json!({"metadata": {
            "$setElementOrder/finalizers": ["c", "d"],
            "$deleteFromPrimitiveList/finalizers": ["a"],
            "finalizers": ["d"],
        }}),
        json!({"metadata": {"finalizers": ["b", "c", "d"]}}),
    );
    assert_strategic_merge(
        POD,
        json!({"spec": {}}),
        json!({"spec": {"$setElementOrder/containers": [{"name": "a"}], "containers": [{"name": "a", "tty": null}]}}),
        containers(json!([{"name": "a"}])),
    );
}

#[test]
fn rejects_incomplete_order_list() {
    let patch = json!({"spec": {"$setElementOrder/containers": [{"name": "a"}], "containers": [{"name": "b"}]}});
    let result = strategic_merge(pod_schema(), &containers(json!([])), &patch);
    assert!(matches!(result, Err(PatchError::Malformed(_))), "{result:?}");
}

#[test]
fn applies_delete_and_replace_directives() {
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a"}, {"name": "b"}, {"name": "c"}])),
        containers(json!([{"name": "b", "$patch": "delete"}, {"name": "c", "image": "x"}])),
        containers(json!([{"name": "a"}, {"name": "c", "image": "x"}])),
    );
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a"}, {"name": "b"}])),
        containers(json!([{"name": "z"}, {"$patch": "replace"}])),
        containers(json!([{"name": "z"}])),
    );
    assert_strategic_merge(
        POD,
        json!({"spec": {"securityContext": {"runAsUser": 1, "fsGroup": 2}}}),
        json!({"spec": {"securityContext": {"$patch": "replace", "runAsUser": 5}}}),
        json!({"spec": {"securityContext": {"runAsUser": 5}}}),
    );
    assert_strategic_merge(
        POD,
        json!({"spec": {"securityContext": {"runAsUser": 1}, "nodeName": "n"}}),
        json!({"spec": {"securityContext": {"$patch": "delete"}}}),
        json!({"spec": {"securityContext": {}, "nodeName": "n"}}),
    );
}

#[test]
fn retain_keys_clears_other_fields() {
    assert_strategic_merge(
        ("apps", "Deployment"),
        json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}}),
        json!({"spec": {"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}}),
        json!({"spec": {"strategy": {"type": "Recreate"}}}),
    );
    let patch = json!({"spec": {"$retainKeys": ["a"], "nodeName": "n"}});
    let result = strategic_merge(pod_schema(), &json!({"spec": {}}), &patch);
    assert!(matches!(result, Err(PatchError::Malformed(_))), "{result:?}");
}

#[test]
fn primitive_lists_merge_only_with_merge_strategy() {
    assert_strategic_merge(
        POD,
        json!({"metadata": {"finalizers": ["a", "b"]}}),
        json!({"metadata": {"finalizers": ["b", "c"]}}),
        json!({"metadata": {"finalizers": ["a", "b", "c"]}}),
    );
    assert_strategic_merge(
        POD,
        containers(json!([{"name": "a", "command": ["x", "y"]}])),
        containers(json!([{"name": "a", "command": ["z"]}])),
        containers(json!([{"name": "a", "command": ["z"]}])),
    );
}

#[test]
fn nulls_remove_fields_and_are_dropped() {
    assert_strategic_merge(
        POD,
        json!({"metadata": {"labels": {"a": "1", "b": "2"}}}),
        json!({"metadata": {"labels": {"a": null, "c": null}, "annotations": {"x": null, "y": "1"}}}),
        json!({"metadata": {"labels": {"b": "2"}, "annotations": {"y": "1"}}}),
    );
}

#[test]
fn rejects_invalid_directives() {
    let mut document = containers(json!([{"name": "a"}]));
    document["metadata"] = json!({"finalizers": ["a"]});
    for patch in [
        json!({"$patch": "invalid"}),
        json!({"$patch": 5}),
        containers(json!([{"name": "a", "$patch": "merge"}])),
        containers(json!([{"image": "no name"}])),
        containers(json!([{"$patch": "delete"}])),
        json!({"spec": {"$retainKeys": "containers"}}),
        json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [{}]}}),
        json!([]),
    ] {
        assert!(strategic_merge(pod_schema(), &document, &patch).is_err(), "{patch}");
    }
}

#[test]
fn json_patch_is_atomic() {
    let document = json!({"a": [1, 2]});
    let patched = json_patch(
        &document,
        &json!([{"op": "test", "path": "/a/0", "value": 1}, {"op": "add", "path": "/a/-", "value": 3}]),
    );
    assert_eq!(patched, Ok(json!({"a": [1, 2, 3]})));
    for (patch, malformed) in [
        (json!([{"op": "test", "path": "/a/0", "value": 9}]), false),
        (json!([{"op": "remove", "path": "/b"}]), false),
        (json!([{"op": "invalid", "path": "/b"}]), false),
        (json!([{"op": 1, "path": "/b"}]), true),
        (json!({"op": "add"}), true),
    ] {
        let error = json_patch(&document, &patch).expect_err("the patch is invalid");
        assert_eq!(matches!(error, PatchError::Malformed(_)), malformed, "{error}");
    }
}

#[test]
fn json_patch_replaces_missing_field_but_not_missing_element() {
    let document = json!({"a": {}, "list": [1]});
    let replace =
        |path| json_patch(&document, &json!([{"op": "replace", "path": path, "value": 2}]));
    assert_eq!(replace("/a/b"), Ok(json!({"a": {"b": 2}, "list": [1]})));
    assert_eq!(replace("/list/0"), Ok(json!({"a": {}, "list": [2]})));
    assert!(replace("/list/1").is_err());
    assert!(replace("/none/b").is_err());
}

#[test]
fn json_patch_limits_depth() {
    let nested = |levels: usize| (0..levels).fold(json!(1), |inner: Value, _| json!({"a": inner}));
    let document = json!({"x": nested(DEPTH_MAX - 2), "y": {}});
    for kind in ["copy", "move"] {
        let one_down = json!([{"op": kind, "from": "/x", "path": "/y/x"}]);
        let deepest = json_patch(&document, &one_down).expect("exactly at the depth limit");
        assert_eq!(depth(&deepest), DEPTH_MAX);
        let again = json!([{"op": "add", "path": "/z", "value": {}}, {"op": kind, "from": "/y", "path": "/z/y"}]);
        let error = json_patch(&deepest, &again).expect_err("the result is one level too deep");
        assert!(error.to_string().contains("deeper than 127 levels"), "{error}");
    }
}

#[test]
fn json_patch_limits_work() {
    let document = json!({"list": vec![0; 1_000_000], "down": {}});
    let remove_first = json!({"op": "remove", "path": "/list/0"});
    for (n_operations, is_within_limit) in [(50, true), (51, false)] {
        let patch = Value::from(vec![remove_first.clone(); n_operations]);
        match json_patch(&document, &patch) {
            Ok(_) => assert!(is_within_limit, "{n_operations}"),
            Err(error) => {
                assert!(!is_within_limit && error.to_string().contains("50000000"), "{error}");
            }
        }
    }
    let down = json!({"op": "move", "from": "/list", "path": "/down/list"});
    let up = json!({"op": "move", "from": "/down/list", "path": "/list"});
    let back_and_forth: Vec<Value> = [down, up].into_iter().cycle().take(200).collect();
    assert!(matches!(json_patch(&document, &back_and_forth.into()), Err(PatchError::TooLarge(_))));
}

#[test]
fn json_patch_limits_growth_and_operations() {
    let document = json!({"a": {"b": "0123456789abcdef"}});
    let doubling: Vec<Value> = (0..40)
        .map(|n| json!({"op": "copy", "from": "/a", "path": (["/a/b", "/a/c"][n % 2])}))
        .collect();
    let grown = json_patch(&document, &json!(doubling));
    assert!(matches!(grown, Err(PatchError::TooLarge(_))), "{:?}", grown.map(|_| ()));
    let many: Vec<Value> = (0..=JSON_PATCH_OPERATIONS_MAX)
        .map(|_| json!({"op": "add", "path": "/a", "value": 1}))
        .collect();
    assert!(matches!(json_patch(&document, &json!(many)), Err(PatchError::TooLarge(_))));
}

#[test]
fn long_lists_are_not_quadratic() {
    let names: Vec<Value> = (0..50_000).map(|n| json!(format!("f{n}"))).collect();
    let document = json!({"metadata": {"finalizers": names}});
    let merged = strategic_merge(pod_schema(), &document, &document).expect("the patch is valid");
    assert_eq!(merged, document);
}

#[test]
fn limits_repeated_merge_keys() {
    let repeated = |n: usize| {
        let container = |index| json!({"name": "a", "env": [{"name": format!("E{index}")}]});
        strategic_merge(
            pod_schema(),
            &containers(json!([{"name": "a"}])),
            &containers((0..n).map(container).collect()),
        )
    };
    let merged = repeated(100).expect("the patch is within the limit");
    assert_eq!(merged["spec"]["containers"][0]["env"].as_array().map(Vec::len), Some(100));
    assert!(matches!(repeated(10_000), Err(PatchError::TooLarge(_))));
}

#[test]
fn directives_apply_only_to_existing_values() {
    let tolerations = |list: Value| json!({"spec": {"tolerations": list}});
    let replacing = json!([{"$patch": "replace"}, {"key": "k"}]);
    let finalizers = json!({"metadata": {"finalizers": ["a"]}});
    for (document, patch, expected) in [
        (
            json!({"metadata": {}}),
            json!({"metadata": {"labels": {"$patch": "replace", "a": "b"}}}),
            json!({"metadata": {}}),
        ),
        (json!({"spec": {}}), tolerations(replacing.clone()), tolerations(json!([{"key": "k"}]))),
        (
            tolerations(json!([{"key": "a"}])),
            tolerations(replacing.clone()),
            tolerations(replacing),
        ),
        (
            finalizers.clone(),
            json!({"metadata": {"$deleteFromPrimitiveList/finalizers": "a"}}),
            finalizers.clone(),
        ),
        (finalizers.clone(), json!(null), finalizers),
        (
            json!({"spec": {"a": 1}}),
            json!({"spec": {"$retainKeys": [], "a": null}}),
            json!({"spec": {}}),
        ),
    ] {
        assert_strategic_merge(POD, document, patch, expected);
    }
}

#[test]
fn json_patches_are_as_lenient_as_in_kubernetes() {
    let document = json!({"a": {}, "l": [1, 2]});
    for (operation, expected) in [
        (json!({"op": "test", "path": "/a/b", "value": null}), Some(document.clone())),
        (json!({"op": "test", "path": "/a/b"}), Some(document.clone())),
        (json!({"op": "test", "path": "/l/-1", "value": 2}), Some(document.clone())),
        (json!({"op": "test", "path": "/a"}), None),
        (json!({"op": "test", "path": "/none/b"}), None),
        (json!({"op": "add", "path": "/a/b"}), Some(json!({"a": {"b": null}, "l": [1, 2]}))),
        (json!({"op": "add", "path": "/l/-1", "value": 3}), Some(json!({"a": {}, "l": [1, 2, 3]}))),
        (json!({"op": "add", "path": "/l/-4", "value": 3}), None),
        (json!({"op": "add", "path": "x/a", "value": 3}), Some(json!({"a": 3, "l": [1, 2]}))),
        (
            json!({"op": "add", "path": "/~01~1", "value": 3}),
            Some(json!({"a": {}, "l": [1, 2], "~1/": 3})),
        ),
        (json!({"op": "remove", "path": "/l/-2"}), Some(json!({"a": {}, "l": [2]}))),
        (json!({"op": "remove", "path": "/l/01"}), Some(json!({"a": {}, "l": [1]}))),
        (json!({"op": "copy", "from": "/b", "path": "/a"}), Some(json!({"a": null, "l": [1, 2]}))),
        (json!({"op": "move", "from": "/b", "path": "/a"}), None),
        (json!({"op": "replace", "path": "", "value": {}}), Some(json!({}))),
    ] {
        assert_eq!(json_patch(&document, &json!([operation])).ok(), expected, "{operation}");
    }
    let unknown = json_patch_unknown_fields(&json!([{"op": "test"}, {"op": "add", "more": 1}]));
    assert_eq!(unknown.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["[1].more"]);
}

fn leaf() -> impl Strategy<Value = Value> {
    prop_oneof![
        any::<bool>().prop_map(Value::from),
        (0..9).prop_map(Value::from),
        "[a-c]{0,2}".prop_map(Value::from)
    ]
}

fn json_object() -> impl Strategy<Value = Value> {
    let inner = leaf().prop_recursive(3, 24, 4, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map("[a-d]", inner, 0..4)
                .prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    });
    proptest::collection::btree_map("[a-d]", inner, 0..4)
        .prop_map(|fields| Value::Object(fields.into_iter().collect()))
}

/// JSON patches for the documents above, of which some are applicable.
fn operations() -> impl Strategy<Value = Value> {
    const POINTER: &str = "(/([a-d]|[01]|-)){0,3}";
    let kinds = vec!["add", "copy", "move", "remove", "replace", "test"];
    let operation = (proptest::sample::select(kinds), POINTER, POINTER, leaf()).prop_map(
        |(kind, path, from, value)| json!({"op": kind, "path": path, "from": from, "value": value}),
    );
    proptest::collection::vec(operation, 0..6).prop_map(Value::from)
}

/// The merge patch from one document to another.
fn difference(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let mut patch = kactor_json::Map::new();
    for name in from.keys().filter(|name| !to.contains_key(name)) {
        patch.insert(name.clone(), Value::Null);
    }
    for (name, new) in to {
        match from.get(name) {
            Some(old) if old == new => {}
            Some(old) if old.is_object() && new.is_object() => {
                patch.insert(name.clone(), difference(old, new));
            }
            _ => {
                patch.insert(name.clone(), new.clone());
            }
        }
    }
    Value::Object(patch)
}

fn pod_with(names: &[u8], images: &[u8]) -> Value {
    let mut seen = std::collections::BTreeSet::new();
    let list: Vec<Value> = names
        .iter()
        .zip(images)
        .filter(|(name, _)| seen.insert(**name))
        .map(|(name, image)| json!({"name": format!("c{name}"), "image": format!("i{image}")}))
        .collect();
    containers(list.into())
}

proptest! {
    #[test]
    fn json_patch_equals_sequential_operations(document in json_object(), operations in operations()) {
        let mut operations_iter = operations.as_array().expect("the value is a list").iter();
        let one_by_one = operations_iter.try_fold(document.clone(), |it, operation| json_patch(&it, &json!([operation])).ok());
        prop_assert_eq!(json_patch(&document, &operations).ok(), one_by_one);
        crate::fuzz::patch(&document, &operations);
    }

    #[test]
    fn merging_a_difference_gives_the_other_document(from in json_object(), to in json_object()) {
        prop_assert_eq!(merge_patch(&from, &difference(&from, &to)), Ok(to));
    }

    #[test]
    fn merge_patches_are_idempotent(document in json_object(), patch in json_object()) {
        let once = merge_patch(&document, &patch).expect("the value is an object");
        prop_assert_eq!(merge_patch(&once, &patch), Ok(once));
    }

    #[test]
    fn strategic_patches_are_idempotent_and_contain_their_patch(
        names in proptest::collection::vec(0..6_u8, 0..6), images in proptest::collection::vec(0..4_u8, 6),
        patch_names in proptest::collection::vec(0..6_u8, 0..6), patch_images in proptest::collection::vec(0..4_u8, 6),
    ) {
        let (document, patch) = (pod_with(&names, &images), pod_with(&patch_names, &patch_images));
        let once = strategic_merge(pod_schema(), &document, &patch).expect("the patch is valid");
        let merged = once["spec"]["containers"].as_array().expect("the value is a list");
        for item in patch["spec"]["containers"].as_array().expect("the value is a list") {
            prop_assert!(merged.contains(item));
        }
        prop_assert_eq!(strategic_merge(pod_schema(), &once, &patch), Ok(once));
    }

    #[test]
    fn strategic_merge_never_panics(document in json_object(), patch in json_object()) {
        let _ = strategic_merge(pod_schema(), &json!({"spec": document}), &json!({"spec": patch}));
    }
}
