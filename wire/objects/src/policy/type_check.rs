//! Type-checks a validating policy's expressions against the kinds that it matches, for `status.typeChecking`.
//!
//! The result does not affect the policy, whose expressions run on objects of any type. Follows Kubernetes' apiserver
//! pkg/admission/plugin/policy/validating/typechecking.go, including its messages.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::{CelEnv, Program, Type};
use kactor_json::{Value, json};

use super::composition::{declare_variables_object, variable_path};
use super::kind_types;
use crate::admission_cel::{self, ParamsVariable};
use crate::descriptor::{Kind, Registry};
use crate::json;

const KINDS_MAX: usize = 10;
/// Variables beyond this number are typed as `dyn`.
const TYPED_VARIABLES_MAX: usize = 256;
/// Size limits for the message about one expression and kind, and for all messages. Each error quotes its source line,
/// and the policy must still fit in the store.
const WARNING_BYTES_MAX: usize = 4 << 10;
const TOTAL_WARNING_BYTES_MAX: usize = 64 << 10;

/// The `expressionWarnings` for a policy's `spec`: one for each validation or message expression that fails to
/// type-check for some kind.
pub(crate) fn expression_warnings(spec: &Value, kinds: &Registry) -> Vec<Value> {
    let expressions = expressions(spec);
    let mut messages_by_expression: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    let mut n_bytes = 0;
    for kind in matched_kinds(spec, kinds) {
        let cel_env = build_cel_env(spec, kind, kinds);
        for (index, (_, text)) in expressions.iter().enumerate() {
            if n_bytes >= TOTAL_WARNING_BYTES_MAX {
                break;
            }
            let Err(errors) = Program::compile(text, &cel_env) else { continue };
            let Kind { group, version, kind, .. } = kind;
            let mut message = format!("{group}/{version}, Kind={kind}: {errors}");
            message.truncate(message.floor_char_boundary(WARNING_BYTES_MAX));
            n_bytes += message.len();
            messages_by_expression.entry(index).or_default().push(message + "\n");
        }
    }
    let warning = |(index, messages): (usize, Vec<String>)| json!({"fieldRef": expressions[index].0, "warning": messages.join("\n")});
    messages_by_expression.into_iter().map(warning).collect()
}

/// The field path and source of each expression.
fn expressions(spec: &Value) -> Vec<(String, &str)> {
    let validations = json::list(spec, "validations").iter().enumerate();
    let fields = validations.flat_map(|(index, it)| {
        ["expression", "messageExpression"]
            .map(|field| (format!("spec.validations[{index}].{field}"), json::text(it, field)))
    });
    fields.filter(|(_, text)| !text.is_empty()).collect()
}

/// The first `KINDS_MAX` kinds that the rules match without wildcards, sorted by group, version and kind.
fn matched_kinds<'a>(spec: &Value, kinds: &'a Registry) -> Vec<&'a Kind> {
    let mut matched = BTreeMap::new();
    for rule in json::list(spec, "matchConstraints.resourceRules") {
        let names = |field| -> BTreeSet<&str> {
            json::list(rule, field).iter().filter_map(Value::as_str).collect()
        };
        // No registered resource is named `*` or `pods/status`, so wildcards and subresources match nothing.
        let (groups, versions) = (names("apiGroups"), names("apiVersions"));
        let resources = names("resources");
        let is_in_rule = |it: &&Kind| {
            groups.contains(it.group)
                && versions.contains(it.version)
                && resources.contains(it.resource)
        };
        let mut rule_kinds: Vec<&Kind> = kinds.iter().map(|it| &**it).filter(is_in_rule).collect();
        rule_kinds.sort_by_key(|it| (it.group, it.version, it.resource));
        for it in rule_kinds {
            if matched.len() < KINDS_MAX {
                matched.insert((it.group, it.version, it.kind), it);
            }
        }
    }
    matched.into_values().collect()
}

/// The variables available to the policy's expressions for this kind.
fn build_cel_env(spec: &Value, kind: &Kind, kinds: &Registry) -> CelEnv {
    let object = kind_types::kind_type(kind);
    let mut variables = declare_variables_object(admission_cel::declare_variables(
        ParamsVariable::for_policy(spec),
    ))
    .variable("object", object.clone())
    .variable("oldObject", object)
    .variable("request", kind_types::request_type())
    .variable("namespaceObject", kind_types::namespace_type());
    let text = |field| json::text(&spec["paramKind"], field);
    if let Some(params) = kinds.by_api_version(text("apiVersion"), text("kind")) {
        variables = variables.variable("params", kind_types::kind_type(params));
    }
    for (index, variable) in json::list(spec, "variables").iter().enumerate() {
        let compile = || Program::compile(json::text(variable, "expression"), &variables).ok();
        let program = (index < TYPED_VARIABLES_MAX).then(compile).flatten();
        let variable_type = program.map_or(Type::Dyn, |it| erase_object_types(it.result_type()));
        variables = variables.variable(&variable_path(json::text(variable, "name")), variable_type);
    }
    variables
}

/// Replaces object types with `dyn`. Kubernetes tracks whether a variable is a scalar, a list or a map, but not the
/// fields of an object.
fn erase_object_types(ty: &Type) -> Type {
    match ty {
        Type::List(inner) => Type::List(Box::new(erase_object_types(inner))),
        Type::Map(inner) => Type::Map(Box::new(erase_object_types(inner))),
        Type::Object { .. } | Type::Nullable(_) | Type::Optional(_) => Type::Dyn,
        scalar => scalar.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::registry;

    fn rule(group: &str, version: &str, resources: &[&str]) -> Value {
        json!({"apiGroups": [group], "apiVersions": [version], "resources": resources})
    }

    fn type_check(rules: &[Value], mut spec: Value) -> Vec<Value> {
        spec["matchConstraints"] = json!({"resourceRules": rules});
        expression_warnings(&spec, registry())
    }

    #[test]
    fn warns_for_each_expression_and_mismatched_kind() {
        let rules =
            [rule("apps", "v1", &["replicasets", "deployments"]), rule("", "v1", &["pods"])];
        let spec = json!({"validations": [
            {"expression": "object.metadata.name != ''"},
            {"expression": "object.spec.replicas > 1", "messageExpression": "object.spec.nodeName"},
        ]});
        let pod_warning = "/v1, Kind=Pod: ERROR: <input>:1:12: undefined field 'replicas'\n \
            | object.spec.replicas > 1\n | ...........^\n";
        let workload_warning = |kind: &str| {
            format!(
                "apps/v1, Kind={kind}: ERROR: <input>:1:12: undefined field 'nodeName'\n \
                | object.spec.nodeName\n | ...........^\n"
            )
        };
        let workload_warnings =
            format!("{}\n{}", workload_warning("Deployment"), workload_warning("ReplicaSet"));
        assert_eq!(
            type_check(&rules, spec),
            [
                json!({"fieldRef": "spec.validations[1].expression", "warning": pod_warning}),
                json!({"fieldRef": "spec.validations[1].messageExpression", "warning": workload_warnings}),
            ]
        );
    }

    #[test]
    fn all_variables_are_typed() {
        let variables = json!([
            {"name": "n", "expression": "object.spec.priority"},
            {"name": "all", "expression": "object.spec.containers"},
            {"name": "broken", "expression": "object.absent"},
        ]);
        let overload_error = "found no matching overload for '_>_' applied to '(int, string)'";
        for (expression, expected) in [
            ("oldObject == null || object.spec == oldObject.spec", ""),
            ("object.spec.priority > '1'", overload_error),
            ("has(oldObject.spec.absent)", "undefined field 'absent'"),
            ("object.spec.containers.all(it, it.imag != '')", "undefined field 'imag'"),
            ("object.spec.containers.all(it, quantity(it.resources.limits.cpu).sign() > 0)", ""),
            ("(object.spec.containers + object.spec.initContainers).size() > 1", ""),
            ("object.metadata.?labels['a'].orValue('') == object.metadata.namespace", ""),
            ("params.data['a'] == 'b'", ""),
            ("params.spec == 1", "undefined field 'spec'"),
            ("'a' in request.userInfo.groups && request.kind.group == request.namespace", ""),
            ("request.user == ''", "undefined field 'user'"),
            ("namespaceObject.metadata.labels.a == 'b'", ""),
            ("namespaceObject.labels.a == 'b'", "undefined field 'labels'"),
            ("authorizer.requestResource.check('get').allowed()", ""),
            ("variables.n > '1'", overload_error),
            ("variables.all[0].whatever == variables.broken", ""),
        ] {
            let spec = json!({
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                "variables": variables,
                "validations": [{"expression": expression}],
            });
            let warnings_list = type_check(&[rule("", "v1", &["pods"])], spec);
            let warning = warnings_list.first().map_or("", |it| json::text(it, "warning"));
            assert!(warning.contains(expected), "{expression}: {warning}");
            assert_eq!(warning.is_empty(), expected.is_empty(), "{expression}: {warning}");
        }
    }

    #[test]
    fn skips_wildcards_and_unknown_kinds() {
        let spec = json!({"validations": [{"expression": "object.absent == 1"}]});
        for rule in [
            rule("*", "v1", &["pods"]),
            rule("", "*", &["pods"]),
            rule("", "v1", &["*", "pods/status"]),
            rule("example.com", "v1", &["widgets"]),
        ] {
            assert!(type_check(std::slice::from_ref(&rule), spec.clone()).is_empty(), "{rule}");
        }
        let spec = json!({
            "paramKind": {"apiVersion": "example.com/v1", "kind": "Widget"},
            "validations": [{"expression": "params.whatever == 1"}],
        });
        assert!(type_check(&[rule("", "v1", &["pods"])], spec).is_empty());
    }

    #[test]
    fn number_of_kinds_and_message_size_are_bounded() {
        let rules: Vec<Value> =
            registry().iter().map(|it| rule(it.group, it.version, &[it.resource])).collect();
        let result =
            type_check(&rules, json!({"validations": [{"expression": "object.absent == 1"}]}));
        assert_eq!(json::text(&result[0], "warning").matches(", Kind=").count(), KINDS_MAX);

        let long = json!({"expression": format!("object.absent == '{}'", "ä".repeat(9000))});
        let result = type_check(&rules, json!({"validations": vec![long; 50]}));
        let n_bytes: usize = result.iter().map(|it| json::text(it, "warning").len()).sum();
        assert!(
            (TOTAL_WARNING_BYTES_MAX..TOTAL_WARNING_BYTES_MAX + 2 * WARNING_BYTES_MAX)
                .contains(&n_bytes)
        );
    }
}
