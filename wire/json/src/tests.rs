//! Compares the tree with serde_json's, and the map with a `BTreeMap`.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::{Deserialize, Serialize};

use crate::fuzz::agrees_with_serde_json;
use crate::map::{SLICE_ENTRIES_MAX, is_same_key};
use crate::{Map, Value, json, parse, parse_counting_duplicates};

/// JSON text with unsorted and duplicate keys, escapes, and strings on both sides of the inline limit.
fn documents() -> impl Strategy<Value = String> {
    let string = || {
        prop_oneof!["[ab]{0,2}", "[a-z \"\\\\\n\u{1}\u{7f}é😀]{0,30}", "[a-z]{20,26}"]
            .prop_map(|it| serde_json::Value::from(it).to_string())
    };
    let scalar =
        prop_oneof!["null|true|false", r"-?(0|[1-9][0-9]{0,20})(\.[0-9])?(e-?[0-9])?", string()];
    scalar.prop_recursive(3, 200, 20, move |inner| {
        let entry = (string(), inner.clone()).prop_map(|(key, it)| format!("{key}: {it}"));
        prop_oneof![
            vec(inner, 0..4).prop_map(|it| format!("[{}]", it.join(","))),
            vec(entry, 0..2 * SLICE_ENTRIES_MAX).prop_map(|it| format!("{{{}}}", it.join(","))),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn parses_and_prints_like_serde_json(text in documents(), damage: (prop::sample::Index, u8)) {
        let mut text = text.into_bytes();
        prop_assert!(parse(&text).is_ok());
        agrees_with_serde_json(&text);
        *damage.0.get_mut(&mut text) = damage.1;
        agrees_with_serde_json(&text);
    }

    #[test]
    fn a_map_behaves_like_a_btree_map_and_leaves_its_clones_unchanged(
        operations in vec((0..8, 0..3 * SLICE_ENTRIES_MAX), 0..300),
    ) {
        let (mut map, mut model) = (Map::new(), BTreeMap::new());
        for (step, (operation, key)) in operations.into_iter().enumerate() {
            let (key, value) = (key.to_string(), Value::from(step));
            let clones = (step % 2 == 0).then(|| (map.clone(), model.clone()));
            match operation {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                1 => assert_eq!(map.get_mut(&key).map(Value::take), model.get_mut(&key).map(Value::take)),
                2 => assert_eq!(map.get_or_insert(&key, value.clone()), model.entry(key).or_insert(value)),
                3 => {
                    map.retain(|it, _| *it != key);
                    model.remove(&key);
                }
                4 => map.values_mut().chain(model.values_mut()).for_each(|it| *it = value.clone()),
                _ => assert_eq!(map.insert(&key, value.clone()), model.insert(key, value)),
            }
            for (map, model) in clones.into_iter().chain([(map.clone(), model.clone())]) {
                assert_eq!(map, model.clone().into_iter().rev().collect());
                assert!(map.into_iter().map(|(key, it)| (key.to_string(), it)).eq(model));
            }
        }
    }
}

#[test]
fn a_change_copies_only_the_maps_on_its_path() {
    let old = json!({"spec": {"nodeName": "a"}, "status": {"phase": "Pending"}});
    let mut new = json!({"object": old})["object"].take();
    new["status"]["phase"] = json!("Running");
    let is_shared = |key| new[key].as_object().unwrap().ptr_eq(old[key].as_object().unwrap());
    assert!(is_shared("spec") && !is_shared("status"));
    assert_eq!(old["status"]["phase"], "Pending");
}

#[test]
fn keys_that_differ_in_any_byte_are_different() {
    for len in 0..40 {
        let key = "a".repeat(len);
        assert!(is_same_key(&key, &key) && !is_same_key(&key, &format!("{key}a")));
        for at in 0..len {
            assert!(!is_same_key(&key, &format!("{}b{}", &key[..at], &key[at + 1..])));
        }
    }
}

#[test]
fn paths_resolve_with_keys_of_any_length() {
    for key in ["", "a", "é", "spec"] {
        let map = Map::from_iter([(key, json!({"name": 1}))]);
        assert_eq!(map.get_path(&format!("{key}.name")), Some(&json!(1)));
        assert_eq!(map.get_path(&format!("{key}.names")), None);
    }
}

#[test]
fn duplicate_keys_are_counted_and_the_last_one_wins() {
    let parsed = parse_counting_duplicates(br#"{"b":1,"a":[{"c":1,"c":2}],"b":2,"b":3}"#);
    assert_eq!(parsed.unwrap(), (json!({"a": [{"c": 2}], "b": 3}), 3));
}

#[test]
fn pointers_resolve_as_in_serde_json() {
    let mut value = json!({"a": [1, {"b/c": 2, "~1": 3}], "": 4});
    let expected = value.to_serde();
    for pointer in
        ["", "/", "a", "/a/0", "/a/01", "/a/+1", "/a/2", "/a/1/b~1c", "/a/1/~01", "/a/0/x"]
    {
        let expected = expected.pointer(pointer).map(Value::from);
        assert_eq!(value.pointer(pointer).cloned(), expected, "{pointer}");
        assert_eq!(value.pointer_mut(pointer).cloned(), expected, "{pointer}");
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Probe {
    Disabled,
    Tcp(u16),
    Http { path: String },
}

#[test]
fn literals_equal_those_of_serde_json() {
    macro_rules! check {
        ($($json:tt)+) => { assert_eq!(json!($($json)+).to_serde(), serde_json::json!($($json)+)) };
    }
    let (name, port) = ("web", 80);
    check!([null, true, -1, 0.5, "a", [], {}, port + 1, -port, [[name]],]);
    check!({name: None::<u8>, format!("{name}s"): vec![name], "b": 1, "b": {"c": Probe::Tcp(1)},});
}

#[test]
fn deserializes_with_the_results_and_errors_of_serde_json() {
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    struct Name(String);

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Spec {
        probes: Vec<Probe>,
        ports: BTreeMap<u16, Option<Name>>,
        weights: BTreeMap<Name, f64>,
        enabled: BTreeMap<Probe, bool>,
        rest: Map,
    }

    for value in [
        json!({"probes": ["Disabled", {"Tcp": 1}, {"Http": {"path": "/"}}], "rest": {"a": [1]}}),
        json!({"ports": {"80": "web", "81": null}, "weights": {"a": 1}, "enabled": {"Disabled": true}}),
        json!({"probes": [{"Tcp": -1}]}),
        json!({"probes": [{"Tcp": "1"}]}),
        json!({"probes": ["Udp"]}),
        json!({"probes": [{}]}),
        json!({"probes": [1.5]}),
        json!({"probes": null}),
        json!({"ports": []}),
        json!({"other": 1}),
        json!("spec"),
    ] {
        let expected = Spec::deserialize(value.to_serde()).map_err(|it| it.to_string());
        assert_eq!(Spec::deserialize(&value).map_err(|it| it.to_string()), expected);
    }
}
