//! Validation tests for admission policies, their bindings and their status.

use kactor_json::{Value, json};

use super::{cells, create_errors, write_status};

/// A valid policy, with the fields of `spec` merged in.
fn policy(spec: &Value) -> Value {
    let rule = json!({"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["*"]});
    let mut policy = json!({"spec": {"matchConstraints": {"resourceRules": [rule]}}});
    for (field, value) in spec.as_object().expect("fields") {
        policy["spec"][field] = value.clone();
    }
    policy
}

#[test]
fn validates_validating_policies() {
    let mut out = String::new();
    for spec in [
        json!({"validations": [{"expression": "object.spec.replicas < 5"}]}),
        json!({"matchConstraints": null}),
        json!({"matchConstraints": {}, "validations": [{"expression": "true"}]}),
        json!({"failurePolicy": "Never", "paramKind": {"apiVersion": "a/b/c"}, "validations": [{}]}),
        json!({
            "variables": [
                {"name": "in", "expression": "1"},
                {"name": "n", "expression": " "},
                {"name": "two", "expression": "2"},
            ],
            "validations": [
                {"expression": "variables.two", "message": "a\nb", "reason": "Bogus"},
                {"expression": "true", "messageExpression": " "},
                {"expression": "true", "messageExpression": "variables.two"},
            ],
        }),
        json!({"auditAnnotations": [
            {"key": "k", "valueExpression": "'v'"},
            {"key": "k", "valueExpression": "1"},
            {"key": "c"},
        ]}),
        json!({
            "variables": [{"name": "early", "expression": "variables.late"}, {"name": "late", "expression": "1"}],
            "validations": [{"expression": "variables.late == 1", "messageExpression": "variables.undefined"}],
        }),
    ] {
        out += &create_errors("validatingadmissionpolicies", policy(&spec));
    }
    expect_test::expect![[r#"
        spec.matchConstraints: Required value
        spec.validations: Required value: validations or auditAnnotations must contain at least one item
        spec.auditAnnotations: Required value: validations or auditAnnotations must contain at least one item
        spec.matchConstraints.resourceRules: Required value
        spec.failurePolicy: Unsupported value: "Never": supported values: "Fail", "Ignore"
        spec.paramKind.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c
        spec.paramKind.kind: Required value
        spec.validations[0].expression: Required value: expression is not specified
        spec.variables[0].name: Invalid value: "in": name is not a valid CEL identifier
        spec.variables[1].expression: Required value: expression is not specified
        spec.validations[0].expression: Invalid value: "variables.two": must evaluate to bool but got int
        spec.validations[0].message: Invalid value: "a\nb": message must not contain line breaks
        spec.validations[0].reason: Unsupported value: "Bogus": supported values: "Forbidden", "Invalid", "RequestEntityTooLarge"
        spec.validations[1].messageExpression: Invalid value: " ": must be non-empty if specified
        spec.validations[2].messageExpression: Invalid value: "variables.two": must evaluate to string but got int
        spec.auditAnnotations[1].valueExpression: Invalid value: "1": must evaluate to one of [string null_type] but got int
        spec.auditAnnotations[1].key: Duplicate value: "k"
        spec.auditAnnotations[2].valueExpression: Required value: valueExpression is not specified
        spec.variables[0].expression: Invalid value: "variables.late": compilation failed: ERROR: <input>:1:10: undefined field 'late'
         | variables.late
         | .........^
        spec.validations[0].messageExpression: Invalid value: "variables.undefined": compilation failed: ERROR: <input>:1:10: undefined field 'undefined'
         | variables.undefined
         | .........^
    "#]]
    .assert_eq(&out);
}

#[test]
fn validates_mutating_policies() {
    let mut out = String::new();
    let delete_rule = json!({"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    for spec in [
        json!({"reinvocationPolicy": "Never", "mutations": [
            {"patchType": "JSONPatch", "jsonPatch": {
                "expression": "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b'), value: 'c'}]",
            }},
            {"patchType": "ApplyConfiguration", "applyConfiguration": {
                "expression": "Object{spec: Object.spec{replicas: object.spec.replicas + 1}}",
            }},
        ]}),
        json!({"matchConstraints": {"resourceRules": [delete_rule]}}),
        json!({"reinvocationPolicy": "Never", "mutations": [
            {},
            {"patchType": "Merge"},
            {"patchType": "JSONPatch", "applyConfiguration": {}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression": "1"}},
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "{'a': 1}"}},
        ]}),
    ] {
        out += &create_errors("mutatingadmissionpolicies", policy(&spec));
    }
    expect_test::expect![[r#"
        spec.matchConstraints.resourceRules.operations: Unsupported value: "DELETE": supported values: "*", "CONNECT", "CREATE", "UPDATE"
        spec.mutations: Required value: mutations must contain at least one item
        spec.reinvocationPolicy: Required value
        spec.mutations[0].patchType: Required value
        spec.mutations[1].patchType: Unsupported value: "Merge": supported values: "ApplyConfiguration", "JSONPatch"
        spec.mutations[2].jsonPatch: Required value: must be specified when patchType is JSONPatch
        spec.mutations[2].applyConfiguration: Invalid value: "{applyConfiguration}": must not be specified when patchType is JSONPatch
        spec.mutations[3].jsonPatch.expression: Invalid value: "1": must evaluate to list(JSONPatch) but got int
        spec.mutations[4].applyConfiguration.expression: Invalid value: "{'a': 1}": must evaluate to Object but got map(string, int)
    "#]]
    .assert_eq(&out);
}

#[test]
fn validates_bindings() {
    let mut out = String::new();
    for spec in [
        json!({"policyName": "a", "validationActions": ["Deny", "Audit"], "matchResources": {}}),
        json!({"validationActions": ["Deny", "Warn", "Deny", "Bogus"]}),
        json!({"policyName": "a", "paramRef": {"name": "n", "selector": {}, "parameterNotFoundAction": "Bogus"}}),
        json!({"policyName": "a", "validationActions": ["Warn"], "paramRef": {}}),
    ] {
        out += &create_errors("validatingadmissionpolicybindings", json!({"spec": spec}));
    }
    expect_test::expect![[r#"
        spec.policyName: Required value
        spec.validationActions[2]: Duplicate value: "Deny"
        spec.validationActions[3]: Unsupported value: "Bogus": supported values: "Audit", "Deny", "Warn"
        spec.validationActions: Invalid value: ["Deny","Warn","Deny","Bogus"]: must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)
        spec.paramRef.name: Forbidden: name and selector are mutually exclusive
        spec.paramRef.selector: Forbidden: name and selector are mutually exclusive
        spec.paramRef.parameterNotFoundAction: Unsupported value: "Bogus": supported values: "Allow", "Deny"
        spec.validationActions: Required value: at least one validation action is required
        spec.paramRef: Required value: one of name or selector must be specified
        spec.paramRef.parameterNotFoundAction: Required value
    "#]]
    .assert_eq(&out);
}

#[test]
fn status_update_preserves_spec() {
    let old = json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"validations": [{"expression": "true"}]}});
    let status = json!({
        "observedGeneration": 1,
        "typeChecking": {"expressionWarnings": [{"fieldRef": "spec.validations[0].expression"}]},
        "conditions": [{"type": "Ready", "status": "Maybe", "reason": "R", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
    });
    let (new, errors) = write_status("validatingadmissionpolicies", "status", &old, status);
    assert_eq!(new["spec"]["validations"], old["spec"]["validations"]);
    expect_test::expect![[r#"
        status.typeChecking.expressionWarnings[0].warning: Required value
        status.conditions[0].status: Unsupported value: "Maybe": supported values: "False", "True", "Unknown"
    "#]]
    .assert_eq(&errors);
}

#[test]
fn tables_print_param_kind_and_ref() {
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let selector = json!({"matchLabels": {"a": "b"}});
    for (resource, spec, expected) in [
        ("validatingadmissionpolicies", json!({"validations": [{}]}), "a|1|<unset>|"),
        (
            "mutatingadmissionpolicies",
            json!({"mutations": [{}, {}], "paramKind": config_map}),
            "a|2|v1/ConfigMap|",
        ),
        (
            "validatingadmissionpolicybindings",
            json!({"policyName": "p", "paramRef": {"name": "m"}}),
            "a|p|*/m|",
        ),
        (
            "mutatingadmissionpolicybindings",
            json!({"policyName": "p", "paramRef": {"selector": selector}}),
            "a|p|a=b|",
        ),
    ] {
        let object = json!({"metadata": {"name": "a"}, "spec": spec});
        assert_eq!(cells(resource, &object), expected);
    }
}
