//! Tests for defaulting, pruning, validation and field ownership with a structural schema.

use kactor_json::json;
use kactor_schema::{ListType, SchemaNode as FieldNode};
use proptest::prelude::*;

use super::*;

/// A schema whose `spec.x` has the schema `x`.
fn schema_with(x: Value) -> StructuralSchema {
    let spec = json!({"type": "object", "properties": {"x": x, "y": {"type": "string"}}});
    StructuralSchema::parse(&json!({"type": "object", "properties": {"spec": spec}}), false)
}

fn format_errors(errors: &[FieldError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn applies_defaults_to_missing_fields() {
    let port = json!({"type": "object", "properties": {
        "port": {"type": "integer", "default": 80},
        "other": {"type": "string"},
    }});
    for (schema, input, expected) in [
        (json!({"type": "string", "default": "a"}), json!({}), json!({"x": "a"})),
        (json!({"type": "string", "default": "a"}), json!({"x": ""}), json!({"x": ""})),
        (json!({"type": "string", "default": "a"}), json!({"x": null}), json!({"x": "a"})),
        (json!({"type": "string"}), json!({"x": null}), json!({})),
        (json!({"type": "string", "nullable": true}), json!({"x": null}), json!({"x": null})),
        (
            json!({"type": "string", "nullable": true, "default": "a"}),
            json!({"x": null}),
            json!({"x": null}),
        ),
        (
            json!({"type": "array", "items": port}),
            json!({"x": [{}, {"port": 1, "other": null}]}),
            json!({"x": [{"port": 80}, {"port": 1}]}),
        ),
        (
            json!({"type": "object", "additionalProperties": port}),
            json!({"x": {"a": {}, "b": null}}),
            json!({"x": {"a": {"port": 80}}}),
        ),
        (
            json!({"type": "object", "default": {}, "properties": port["properties"]}),
            json!({}),
            json!({"x": {"port": 80}}),
        ),
    ] {
        let mut object = json!({"spec": input});
        schema_with(schema.clone()).apply_defaults(&mut object);
        assert_eq!(object, json!({"spec": expected}), "{schema} {input}");
    }
}

#[test]
fn prunes_and_reports_unknown_fields() {
    let preserving = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"known": {"type": "object"}}});
    let resource = json!({"type": "object", "x-kubernetes-embedded-resource": true,
        "properties": {"spec": {"type": "object"}}});
    let list = json!({"type": "array", "items": {"type": "object", "properties": {"a": {}}}});
    for (schema, input, pruned, reported) in [
        (json!({"type": "string"}), json!({"z": 1}), json!({}), vec!["spec.z"]),
        (list, json!({"x": [{"a": 1, "b": 2}]}), json!({"x": [{"a": 1}]}), vec!["spec.x[0].b"]),
        (
            preserving,
            json!({"x": {"free": {"a": 1}, "known": {"a": 1}}}),
            json!({"x": {"free": {"a": 1}, "known": {}}}),
            vec!["spec.x.known.a"],
        ),
        (
            resource,
            json!({"x": {"apiVersion": "v1", "kind": "A", "metadata": {"name": "n", "nme": "n"}, "a": 1}}),
            json!({"x": {"apiVersion": "v1", "kind": "A", "metadata": {"name": "n"}}}),
            vec!["spec.x.a", "spec.x.metadata.nme"],
        ),
    ] {
        let base_object = json!({"apiVersion": "g/v1", "kind": "K", "metadata": {"name": "a"}});
        let (mut object, mut expected) = (base_object.clone(), base_object);
        (object["spec"], expected["spec"]) = (input, pruned);
        let problems = schema_with(schema).prune(&mut object);
        assert_eq!(problems.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), reported);
        assert_eq!(object, expected);
    }
    let mut object = json!({"metadata": {"name": "a", "unknown": 1}, "free": 1});
    let schema = json!({"type": "object"});
    let problems = StructuralSchema::parse(&schema, true).prune(&mut object);
    assert_eq!(problems.len(), 1);
    assert_eq!(object, json!({"metadata": {"name": "a"}, "free": 1}));
}

#[test]
fn validation_errors_match_kubernetes() {
    for (schema, value, expected) in [
        (
            json!({"type": "integer"}),
            json!("a"),
            r#"spec.x: Invalid value: "string": spec.x in body must be of type integer: "string""#,
        ),
        (json!({"type": "integer"}), json!(1.0), ""),
        (json!({"type": "number"}), json!(1), ""),
        (
            json!({"type": "string"}),
            Value::Null,
            r#"spec.x: Invalid value: "null": spec.x in body must be of type string: "null""#,
        ),
        (json!({"type": "string", "nullable": true}), Value::Null, ""),
        (json!({"x-kubernetes-int-or-string": true}), json!("1%"), ""),
        (
            json!({"x-kubernetes-int-or-string": true}),
            json!(true),
            r#"spec.x: Invalid value: "boolean": spec.x in body must be of type integer,string: "boolean""#,
        ),
        (
            json!({"type": "integer", "format": "int32"}),
            json!(3_000_000_000_u32),
            r#"<nil>: Invalid value: "": Checked value must be of type integer with format int32 in spec.x"#,
        ),
        (
            json!({"type": "string", "format": "date-time"}),
            json!("today"),
            r#"spec.x: Invalid value: "today": spec.x in body must be of type date-time: "today""#,
        ),
        (
            json!({"type": "string", "format": "date-time"}),
            json!(5),
            r#"spec.x: Invalid value: "int64": spec.x in body must be of type date-time: "int64""#,
        ),
        (
            json!({"type": "integer", "minimum": 1, "maximum": 3}),
            json!(5),
            "spec.x: Invalid value: 5: spec.x in body should be less than or equal to 3",
        ),
        (
            json!({"type": "number", "minimum": 0.5, "exclusiveMinimum": true}),
            json!(0.5),
            "spec.x: Invalid value: 0.5: spec.x in body should be greater than 0.5",
        ),
        (
            json!({"type": "integer", "multipleOf": 3}),
            json!(4),
            "spec.x: Invalid value: 4: spec.x in body should be a multiple of 3",
        ),
        (json!({"type": "string", "maxLength": 3}), json!("äöü"), ""),
        (
            json!({"type": "string", "maxLength": 2}),
            json!("äöü"),
            "spec.x: Too long: may not be more than 2 bytes",
        ),
        (
            json!({"type": "string", "minLength": 3}),
            json!("ab"),
            r#"spec.x: Invalid value: "ab": spec.x in body should be at least 3 chars long"#,
        ),
        (
            json!({"type": "string", "pattern": "^a$"}),
            json!("b"),
            r#"spec.x: Invalid value: "b": spec.x in body should match '^a$'"#,
        ),
        (
            json!({"type": "string", "enum": ["b", "a"]}),
            json!("c"),
            r#"spec.x: Unsupported value: "c": supported values: "b", "a""#,
        ),
        (
            json!({"type": "array", "maxItems": 1, "items": {"type": "integer"}}),
            json!([1, "a"]),
            "spec.x[1]: Invalid value: \"string\": spec.x[1] in body must be of type integer: \"string\"\n\
             spec.x: Too many: 2: must have at most 1 items",
        ),
        (
            json!({"type": "array", "minItems": 1, "items": {"type": "integer"}}),
            json!([]),
            "spec.x: Invalid value: 0: spec.x in body should have at least 1 items",
        ),
        (
            json!({"type": "object", "required": ["b", "a"]}),
            json!({}),
            "spec.x.b: Required value\nspec.x.a: Required value",
        ),
        (
            json!({"type": "object", "maxProperties": 1, "additionalProperties": {"type": "integer"}}),
            json!({"a": 1, "b": "c"}),
            "spec.x: Too many: 2: must have at most 1 items\n\
             spec.x.b: Invalid value: \"string\": spec.x.b in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "object", "additionalProperties": false}),
            json!({"a": 1}),
            r#"spec.x: Invalid value: "a": spec.x.a in body is a forbidden property"#,
        ),
    ] {
        let errors = schema_with(schema.clone()).validate(&json!({"spec": {"x": value}}), None);
        assert_eq!(format_errors(&errors), expected, "{schema} {value}");
    }
}

#[test]
fn validates_schema_combinators() {
    let too_small = "spec.x: Invalid value: 3: spec.x in body should be greater than or equal to 5";
    for (combinator, combinator_error, expected) in [
        (json!({"anyOf": [{"minimum": 5}, {"maximum": 3}]}), "", ""),
        (
            json!({"anyOf": [{"minimum": 5}, {"maximum": 1}]}),
            "must validate at least one schema (anyOf)",
            too_small,
        ),
        (
            json!({"oneOf": [{"minimum": 5}, {"maximum": 1}]}),
            "must validate one and only one schema (oneOf). Found none valid",
            too_small,
        ),
        (
            json!({"oneOf": [{"minimum": 1}, {"maximum": 5}]}),
            "must validate one and only one schema (oneOf). Found 2 valid alternatives",
            "",
        ),
        (
            json!({"allOf": [{"minimum": 5}, {"maximum": 5}]}),
            "must validate all the schemas (allOf)",
            too_small,
        ),
        (json!({"not": {"enum": [3]}}), "must not validate the schema (not)", ""),
    ] {
        let mut schema = json!({"type": "integer"});
        schema.as_object_mut().unwrap().extend(combinator.as_object().unwrap().clone());
        let errors = schema_with(schema).validate(&json!({"spec": {"x": 3}}), None);
        let mut messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let combinator_error = format!("<nil>: Invalid value: \"\": \"spec.x\" {combinator_error}");
        messages.retain(|it| *it != combinator_error);
        assert_eq!(messages.join("\n"), expected, "{combinator}");
        assert_eq!(
            errors.len() > messages.len(),
            combinator_error.ends_with(')') || combinator_error.contains("Found")
        );
    }
}

#[test]
fn validates_list_uniqueness_and_embedded_resources() {
    let map = json!({"type": "array", "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "properties": {"k": {"type": "integer"}}}});
    let set =
        json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
    let resource = json!({"type": "object", "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true});
    for (schema, value, expected) in [
        (&set, json!(["a", "b", "a", "a"]), r#"spec.x[2]: Duplicate value: "a""#),
        (&map, json!([{"k": 1}, {"k": 2}, {"k": 1}]), r#"spec.x[2]: Duplicate value: {"k":1}"#),
        (&resource, json!({"apiVersion": "v1", "kind": "Pod"}), ""),
        (
            &resource,
            json!({"kind": "a pod", "metadata": {"name": "a/b"}}),
            "spec.x.apiVersion: Required value\n\
             spec.x.kind: Invalid value: \"a pod\": may have mixed case, but should otherwise match: a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')\n\
             spec.x.metadata.name: Invalid value: \"a/b\": may not contain '/'",
        ),
    ] {
        let errors = schema_with(schema.clone()).validate(&json!({"spec": {"x": value}}), None);
        assert_eq!(format_errors(&errors), expected, "{schema}");
    }
    let duplicates = json!({"spec": {"x": ["a", "a"]}});
    assert!(
        schema_with(set).validate(&duplicates, Some(&duplicates)).is_empty(),
        "existing duplicates are ratcheted"
    );
}

#[test]
fn ratchets_unchanged_values() {
    let image = json!({"type": "object", "properties": {
        "name": {"type": "string"},
        "image": {"type": "string", "maxLength": 1},
    }});
    let map = json!({"type": "array", "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["name"], "items": image});
    let atomic = json!({"type": "array", "x-kubernetes-list-type": "atomic", "items": image});
    let bad = json!({"name": "a", "image": "long"});
    let good = json!({"name": "b", "image": "s"});
    for (schema, old, new, n_errors) in [
        (&image, json!(bad), json!(bad), 0),
        (&image, json!(bad), json!({"name": "c", "image": "long"}), 0),
        (&image, json!(bad), json!({"name": "a", "image": "other"}), 1),
        (&map, json!([bad]), json!([good, bad]), 0),
        (&map, json!([good]), json!([good, bad]), 1),
        (&atomic, json!([bad]), json!([bad]), 0),
        (&atomic, json!([bad]), json!([bad, good]), 1),
        (&json!({"type": "array", "items": image}), json!([bad]), json!([bad]), 0),
        (&json!({"type": "array", "items": image}), json!([bad]), json!([bad, good]), 1),
    ] {
        let wrap = |x: &Value, y: &str| json!({"spec": {"x": x, "y": y}});
        let errors =
            schema_with(schema.clone()).validate(&wrap(&new, "new"), Some(&wrap(&old, "old")));
        assert_eq!(errors.len(), n_errors, "{old} {new}: {}", format_errors(&errors));
    }
}

#[test]
fn ownership_follows_list_and_map_types() {
    let item = json!({"type": "object", "properties": {"k": {"type": "integer", "default": 1}}});
    let list = |list_type: &str| {
        json!({"type": "array", "items": item, "x-kubernetes-list-type": list_type,
            "x-kubernetes-list-map-keys": ["k"]})
    };
    for (schema, is_atomic, list_type) in [
        (list("map"), false, Some(ListType::Map)),
        (list("set"), false, Some(ListType::Set)),
        (list(""), true, Some(ListType::Atomic)),
        (json!({"type": "object", "x-kubernetes-map-type": "atomic"}), true, None),
        (json!({"type": "object", "properties": {"a": {"type": "string"}}}), false, None),
        (json!({"x-kubernetes-preserve-unknown-fields": true}), false, None),
        (json!({"type": "string"}), true, None),
    ] {
        let fields = schema_with(schema.clone()).field_schema("g", "v1", "K");
        let node = fields.at("spec.x").expect("a field");
        assert_eq!(node.is_atomic(), is_atomic, "{schema}");
        assert_eq!(node.list().map(|it| it.list_type), list_type, "{schema}");
    }
    let fields = schema_with(list("map")).field_schema("g", "v1", "K");
    let keys = fields.at("spec.x").and_then(FieldNode::list).expect("a list").keys;
    assert_eq!(keys.iter().map(|it| &**it).collect::<Vec<_>>(), ["k"]);
    assert!(fields.at("metadata.ownerReferences").and_then(FieldNode::list).is_some());
}

const SCHEMA_KEYWORDS: &[&str] = &[
    "a",
    "additionalProperties",
    "allOf",
    "anyOf",
    "array",
    "default",
    "enum",
    "integer",
    "items",
    "map",
    "metadata",
    "name",
    "not",
    "nullable",
    "object",
    "pattern",
    "properties",
    "required",
    "set",
    "string",
    "type",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-list-type",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];

/// Arbitrary JSON built from schema keywords.
fn any_json() -> impl Strategy<Value = Value> {
    let word = || prop::sample::select(SCHEMA_KEYWORDS);
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        word().prop_map(Value::from),
    ];
    leaf.prop_recursive(6, 64, 6, move |inner| {
        let fields = prop::collection::btree_map(word(), inner.clone(), 0..6);
        prop_oneof![
            1 => prop::collection::vec(inner, 0..4).prop_map(Value::from),
            3 => fields.prop_map(|it| it.into_iter().collect::<Value>()),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn arbitrary_schemas_and_objects_never_panic(schema in any_json(), object in any_json(), old in any_json()) {
        crate::fuzz::schema(&schema, &object, &old);
    }
}
