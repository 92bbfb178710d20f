//! Tests for CRD schema validation.

use kactor_json::json;

use super::*;

fn format_errors(errors: &[FieldError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Returns the errors for a schema whose only property, `a`, has the schema `property_schema`.
fn errors_for(property_schema: Value) -> String {
    let schema = json!({"type": "object", "properties": {"a": property_schema}});
    format_errors(&check(&schema, &FieldPath::new("s"))).replace("s.properties[a]", "a")
}

#[test]
fn validates_root_type_and_metadata() {
    let metadata = |it: Value| json!({"type": "object", "properties": {"metadata": it}});
    for (schema, expected) in [
        (json!({"type": "object"}), ""),
        (json!({}), "s.type: Required value: must not be empty at the root"),
        (
            json!({"type": "string"}),
            "s.type: Invalid value: \"string\": must be object at the root",
        ),
        (
            json!({"type": "object", "nullable": true}),
            "s.nullable: Forbidden: nullable cannot be true at the root",
        ),
        (
            json!({"type": "object", "additionalProperties": true}),
            "s.additionalProperties: Forbidden: must not be used at the root",
        ),
        (
            json!({"type": "object", "$schema": "x"}),
            "s: Invalid value: \"\": OpenAPIV3Schema 'schema' is not supported",
        ),
        (
            json!({"type": "object", "anyOf": [{"properties": {"a": {"minLength": 1}}}]}),
            "s.properties[a]: Required value: because it is defined in s.anyOf[0].properties[a]",
        ),
        (metadata(json!({"type": "object", "properties": {"name": {"type": "string"}}})), ""),
        (
            metadata(json!({"type": "object", "required": ["name"]})),
            "s.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
        ),
        (
            metadata(
                json!({"type": "object", "properties": {"name": {"type": "string", "default": "a"}}}),
            ),
            "s.properties[metadata].properties[name].default: Forbidden: must not be set in top-level metadata",
        ),
    ] {
        assert_eq!(format_errors(&check(&schema, &FieldPath::new("s"))), expected, "{schema}");
    }
    let schema = json!({"type": "object", "maxProperties": 3});
    assert!(check(&schema, &FieldPath::new("s")).is_empty());
    let errors = format_errors(&check_with_status(&schema, &FieldPath::new("s")));
    assert!(errors.contains("XValidations] fields are allowed at the root"), "{errors}");
}

#[test]
fn requires_types_outside_of_combinators() {
    for (property_schema, expected) in [
        (json!({"type": "string"}), ""),
        (json!({"x-kubernetes-preserve-unknown-fields": true}), ""),
        (
            json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}),
            "",
        ),
        (json!({}), "a.type: Required value: must not be empty for specified object fields"),
        (json!({"type": "array"}), "a.items: Required value: must be specified"),
        (
            json!({"type": "array", "items": {}}),
            "a.items.type: Required value: must not be empty for specified array items",
        ),
        (
            json!({"type": "text"}),
            r#"a.type: Unsupported value: "text": supported values: "array", "boolean", "integer", "number", "object", "string""#,
        ),
        (
            json!({"type": "integer", "oneOf": [{"type": "integer", "title": "b"}]}),
            "a.oneOf[0].title: Forbidden: must be empty to be structural\n\
             a.oneOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            json!({"type": "object", "not": {"additionalProperties": false}}),
            "a.not.additionalProperties: Forbidden: must be undefined to be structural",
        ),
        (
            json!({"type": "string", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
            "a.type: Invalid value: \"string\": must be object if x-kubernetes-embedded-resource is true",
        ),
        (
            json!({"type": "string", "pattern": "a("}),
            "a.pattern: Invalid value: \"a(\": must be a valid regular expression, but isn't: error parsing regexp: unclosed group",
        ),
        (json!({"type": "string", "$ref": "b"}), "a.$ref: Forbidden: $ref is not supported"),
        (
            json!({"type": "object", "properties": {"b": {"type": "string"}}, "additionalProperties": {"type": "string"}}),
            "a.additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            json!({"type": "array", "items": {"type": "string"}, "uniqueItems": true}),
            "a.uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        ),
    ] {
        assert_eq!(errors_for(property_schema.clone()), expected, "{property_schema}");
    }
}

#[test]
fn validates_defaults() {
    for (property_schema, expected) in [
        (json!({"type": "integer", "default": 1}), ""),
        (
            json!({"type": "integer", "default": "b"}),
            "a.default: Invalid value: \"string\":  in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "object", "default": {"c": 1}, "properties": {"b": {"type": "string"}}}),
            "a.default: Invalid value: {\"c\":1}: must not have unknown fields",
        ),
    ] {
        assert_eq!(errors_for(property_schema.clone()), expected, "{property_schema}");
    }
}

#[test]
fn validates_list_and_map_types() {
    let map = |items: Value| json!({"type": "array", "items": items, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]});
    let k = json!({"k": {"type": "string"}});
    for (property_schema, expected) in [
        (map(json!({"type": "object", "properties": k, "required": ["k"]})), ""),
        (
            map(json!({"type": "object", "properties": k})),
            "a.items.properties[k].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property",
        ),
        (
            map(json!({"type": "object"})),
            "a.x-kubernetes-list-map-keys: Invalid value: [\"k\"]: entries must all be names of item properties",
        ),
        (
            map(json!({"type": "string"})),
            "a.items.type: Invalid value: \"string\": must be object if parent array's x-kubernetes-list-type is map",
        ),
        (
            json!({"type": "array", "items": {"type": "object"}, "x-kubernetes-list-type": "set"}),
            "a.items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with x-kubernetes-list-type=set",
        ),
        (
            json!({"type": "string", "x-kubernetes-list-type": "atomic"}),
            "a.type: Invalid value: \"string\": must be array if x-kubernetes-list-type is specified",
        ),
        (
            json!({"type": "object", "x-kubernetes-map-type": "set"}),
            "a.x-kubernetes-map-type: Unsupported value: \"set\": supported values: \"atomic\", \"granular\"",
        ),
    ] {
        assert_eq!(errors_for(property_schema.clone()), expected, "{property_schema}");
    }
}

#[test]
fn validates_cel_rules() {
    let with_rule = |rule: Value| json!({"type": "integer", "x-kubernetes-validations": [rule]});
    let rule_path = "a.x-kubernetes-validations[0]";
    for (rule, expected) in [
        (json!({"rule": "self > 0"}), String::new()),
        (json!({}), format!("{rule_path}.rule: Required value: rule is not specified")),
        (
            json!({"rule": "self >\n0"}),
            format!(
                "{rule_path}.message: Required value: message must be specified if rule contains line breaks"
            ),
        ),
        (
            json!({"rule": "self > 0", "fieldPath": ".b"}),
            format!("{rule_path}.fieldPath: Invalid value: \".b\": must be a valid path"),
        ),
        (
            json!({"rule": "self > 0", "optionalOldSelf": true}),
            format!(
                "{rule_path}.optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule"
            ),
        ),
        (
            json!({"rule": "self + 1"}),
            format!(
                "{rule_path}.rule: Invalid value: {{\"rule\":\"self + 1\"}}: cel expression must evaluate to a bool"
            ),
        ),
    ] {
        assert_eq!(errors_for(with_rule(rule.clone())), expected, "{rule}");
    }
    let errors = errors_for(with_rule(json!({"rule": "self.b"})));
    assert!(errors.contains("compilation failed: ERROR: "), "{errors}");
    let list_with_transition_rule = json!({"type": "array", "maxItems": 3, "items": with_rule(json!({"rule": "self == oldSelf"}))});
    assert_eq!(
        errors_for(list_with_transition_rule),
        "a.items.x-kubernetes-validations[0].rule: Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within a"
    );
}

#[test]
fn int_or_string_cost_depends_on_max_length() {
    let rule = json!({"rule": "self.matches('^[0-9]+%?$')"});
    let unbounded = json!({"x-kubernetes-int-or-string": true, "x-kubernetes-validations": [rule]});
    let mut bounded = unbounded.clone();
    bounded["maxLength"] = json!(5);
    let list_errors =
        |items: Value| errors_for(json!({"type": "array", "maxItems": 100, "items": items}));
    assert_eq!(list_errors(bounded), "");
    let errors = list_errors(unbounded);
    assert!(errors.contains("estimated rule cost exceeds budget"), "{errors}");
}
