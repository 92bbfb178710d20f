//! Tests for evaluating a CRD's CEL rules.

use kactor_json::{Value, json};

use super::super::StructuralSchema;

/// The validation errors of an object whose `spec.x` has the schema `x`.
fn errors_for(x: &Value, new: &Value, old: Option<&Value>) -> String {
    let spec = json!({"type": "object", "properties": {"x": x, "y": {"type": "string"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let wrap = |x: &Value, y: &str| json!({"spec": {"x": x, "y": y}});
    let old = old.map(|old| wrap(old, "old"));
    let errors = StructuralSchema::parse(&schema, false).validate(&wrap(new, "new"), old.as_ref());
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn range_schema(rule: &Value) -> Value {
    json!({"type": "object", "x-kubernetes-validations": [rule], "properties": {
        "min": {"type": "integer"},
        "max": {"type": "integer"},
    }})
}

#[test]
fn errors_use_rule_message_and_reason() {
    let new = json!({"min": 2, "max": 1});
    let text = "self.min <= self.max";
    for (rule, expected) in [
        (json!({"rule": "self.min >= self.max"}), ""),
        (json!({"rule": text}), "spec.x: Invalid value: failed rule: self.min <= self.max"),
        (
            json!({"rule": text, "message": "min is above max"}),
            "spec.x: Invalid value: min is above max",
        ),
        (
            json!({"rule": text, "message": "no", "messageExpression": "'at most ' + string(self.max)"}),
            "spec.x: Invalid value: at most 1",
        ),
        (
            json!({"rule": text, "message": "no", "reason": "FieldValueForbidden", "fieldPath": ".min"}),
            "spec.x.min: Forbidden: no",
        ),
        (
            json!({"rule": "1 / (self.max - 1) == 0"}),
            "spec.x: Invalid value: \"object\": division by zero evaluating rule: 1 / (self.max - 1) == 0",
        ),
    ] {
        assert_eq!(errors_for(&range_schema(&rule), &new, None), expected, "{rule}");
    }
    let rule = range_schema(&json!({"rule": text}));
    assert_eq!(errors_for(&rule, &new, Some(&new)), "", "x is unchanged; only y changed");
    let errors = errors_for(&rule, &json!({"min": "2"}), None);
    assert!(errors.ends_with("correct the existing errors to complete validation"), "{errors}");
}

#[test]
fn old_self_is_bound_only_for_correlated_values() {
    let monotonic_schema = |overrides: Value| {
        let mut rule = json!({"rule": "self >= oldSelf", "message": "must not decrease"});
        rule.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        json!({"type": "integer", "x-kubernetes-validations": [rule]})
    };
    let number = monotonic_schema(json!({}));
    let map = json!({"type": "array", "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "required": ["k"],
        "properties": {"k": {"type": "string"}, "n": number}}});
    let optional_old_self = monotonic_schema(json!({
        "rule": "oldSelf.hasValue() || self == 1",
        "optionalOldSelf": true,
        "message": "starts at 1",
    }));
    let old = json!([{"k": "a", "n": 5}, {"k": "b", "n": 1}]);
    for (schema, new, old, expected) in [
        (&number, json!(1), None, ""),
        (&number, json!(1), Some(json!(2)), "spec.x: Invalid value: 1: must not decrease"),
        (&number, json!(3), Some(json!(2)), ""),
        (&map, json!([{"k": "b", "n": 2}, {"k": "a", "n": 6}]), Some(old.clone()), ""),
        (
            &map,
            json!([{"k": "b", "n": 2}, {"k": "a", "n": 4}]),
            Some(old),
            "spec.x[1].n: Invalid value: 4: must not decrease",
        ),
        (&optional_old_self, json!(2), None, "spec.x: Invalid value: 2: starts at 1"),
        (&optional_old_self, json!(2), Some(json!(1)), ""),
    ] {
        assert_eq!(errors_for(schema, &new, old.as_ref()), expected, "{new}");
    }
}
