//! Property tests of server-side apply and field ownership.

use super::*;
use proptest::prelude::*;

fn specs() -> impl Strategy<Value = Value> {
    let container = (0..4_u8, proptest::option::of(0..3_u8), any::<bool>());
    let containers = proptest::collection::vec(container, 0..4);
    (proptest::option::of(0..3_i32), proptest::option::of(any::<bool>()), containers).prop_map(
        |(replicas, paused, containers)| {
            let mut spec = json!({});
            if let Some(replicas) = replicas {
                spec["replicas"] = json!(replicas);
            }
            if let Some(paused) = paused {
                spec["paused"] = json!(paused);
            }
            let mut seen = std::collections::BTreeSet::new();
            let list: Vec<Value> = containers
                .into_iter()
                .filter(|(name, ..)| seen.insert(*name))
                .map(|(name, image, tty)| {
                    let mut container = json!({"name": format!("c{name}"), "tty": tty});
                    if let Some(image) = image {
                        container["image"] = json!(format!("i{image}"));
                    }
                    container
                })
                .collect();
            if !list.is_empty() {
                spec["template"] = json!({"spec": {"containers": list}});
            }
            spec
        },
    )
}

/// Arbitrary JSON, biased toward the names and path elements that the code handles.
fn arbitrary_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (0..3_i32).prop_map(Value::from),
        "[a-b]{0,1}".prop_map(Value::from),
        Just(json!("Update")),
    ];
    let name = prop_oneof![
        Just("metadata"),
        Just("spec"),
        Just("template"),
        Just("containers"),
        Just("name"),
        Just("ports"),
        Just("managedFields"),
        Just("operation"),
        Just("fieldsV1"),
        Just("f:spec"),
        Just("k:{}"),
        Just("v:1"),
        Just("."),
        Just("finalizers"),
        Just("labels"),
    ];
    leaf.prop_recursive(6, 48, 4, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map(name.clone(), inner, 0..5).prop_map(|fields| {
                Value::Object(
                    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
                )
            }),
        ]
    })
}

fn force_apply(live: Option<&Value>, spec: &Value, manager: &str) -> ServerSideApplyResult {
    let no_fields = FieldSet::default();
    apply(
        deployment_schema(),
        live,
        &web_deployment(spec.clone()),
        &writer(manager, "t", &no_fields),
        OnConflict::Force,
    )
    .expect("a forced apply succeeds")
}

fn without_managed_fields(mut object: Value) -> Value {
    entries::take_managed_fields(&mut object);
    object
}

proptest! {
    #[test]
    fn never_panics_on_arbitrary_json(live in arbitrary_json(), new in arbitrary_json()) {
        crate::fuzz::apply_to(&live, &new);
    }

    #[test]
    fn single_applier_gets_its_last_configuration(first in specs(), second in specs()) {
        let live = force_apply(None, &first, "one").object;
        let object = without_managed_fields(force_apply(Some(&live), &second, "one").object);
        let fresh = without_managed_fields(force_apply(None, &second, "one").object);
        let sorted = |object: &Value| {
            let mut object = object.clone();
            if let Some(list) = object.pointer_mut("/spec/template/spec/containers").and_then(Value::as_array_mut) {
                list.sort_by_key(ToString::to_string);
            }
            if object["spec"] == json!({}) {
                object.as_object_mut().expect("the value is an object").remove("spec");
            }
            object
        };
        prop_assert_eq!(sorted(&object), sorted(&fresh));
    }

    #[test]
    fn applying_twice_changes_nothing(live in specs(), config in specs()) {
        let live = update_as_manager(None, web_deployment(live), "creator", "t0");
        let once = force_apply(Some(&live), &config, "one");
        let twice = force_apply(Some(&once.object), &config, "one");
        prop_assert!(!twice.changed);
        prop_assert_eq!(twice.object, once.object);
    }

    #[test]
    fn forced_apply_leaves_no_conflict(live in specs(), config in specs()) {
        let live = update_as_manager(None, web_deployment(live), "creator", "t0");
        let no_fields = FieldSet::default();
        match apply(deployment_schema(), Some(&live), &web_deployment(config.clone()), &writer("one", "t", &no_fields), OnConflict::Reject) {
            Ok(applied) => prop_assert_eq!(applied.object, force_apply(Some(&live), &config, "one").object),
            Err(ApplyError::Conflicts(conflicts)) => prop_assert!(!conflicts.is_empty()),
            Err(other) => prop_assert!(false, "{}", other),
        }
        let forced = force_apply(Some(&live), &config, "one").object;
        let again = apply(deployment_schema(), Some(&forced), &web_deployment(config), &writer("one", "t", &no_fields), OnConflict::Reject);
        prop_assert!(again.is_ok());
    }

    #[test]
    fn updates_leave_one_owner_per_field(first in specs(), second in specs()) {
        let live = update_as_manager(None, web_deployment(first), "one", "t1");
        prop_assume!(!live["metadata"]["managedFields"].is_null());
        let mut next = web_deployment(second);
        next["metadata"]["managedFields"] = live["metadata"]["managedFields"].clone();
        let next = update_as_manager(Some(&live), next, "two", "t2");
        let sets: Vec<FieldSet> = next["metadata"]["managedFields"]
            .as_array().into_iter().flatten()
            .map(|entry| FieldSet::decode(&entry["fieldsV1"]).expect("fieldsV1 is valid")).collect();
        if let [one, two] = &sets[..] {
            prop_assert!(one.intersection(two).is_empty());
        }
        let all = sets.iter().fold(FieldSet::default(), |all, set| all.union(set));
        let object_fields = typed::fields_of(deployment_schema().root(), &without_managed_fields(next.clone())).expect("the object has valid list keys");
        let leaves = entries::without_system_fields(object_fields.clone());
        // An empty field can exist without any manager having set it.
        prop_assert!(leaves.difference(&all).paths().iter().all(|path| path == ".spec"), "{:?}", leaves.difference(&all).paths());
        prop_assert!(all.difference(&object_fields).paths().iter().all(|path| !path.contains("replicas") && !path.contains("image")));
    }
}
