//! What a validating policy's expressions get wrong about the kinds that it names: `status.typeChecking`.
//!
//! Nothing here changes what a policy does: its expressions run over objects of any type. Reference: Kubernetes apiserver
//! pkg/admission/plugin/policy/validating/typechecking.go, which words the warnings.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::{Declaration, Program, Type};
use serde_json::{Value, json};

use super::composition::{path, with_variables};
use super::kind_types;
use crate::registry::{Kind, Registry};
use crate::seen::{self, Params};
use crate::tree;

const KINDS_MAX: usize = 10;
/// Those behind them may be anything.
const TYPED_VARIABLES_MAX: usize = 256;
/// Of what is said about one expression and one kind, and of all: each fault quotes its line, and the policy must still fit
/// into the store.
const FINDING_BYTES_MAX: usize = 4 << 10;
const ALL_BYTES_MAX: usize = 64 << 10;

/// `expressionWarnings` of a policy's `spec`: one for each validation or message that does not fit all of its kinds.
pub(crate) fn warnings(spec: &Value, kinds: &Registry) -> Vec<Value> {
    let expressions = expressions(spec);
    let mut findings: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    let mut n_bytes = 0;
    for kind in named_kinds(spec, kinds) {
        let declaration = declaration(spec, kind, kinds);
        for (at, (_, text)) in expressions.iter().enumerate() {
            if n_bytes >= ALL_BYTES_MAX {
                break;
            }
            let Err(faults) = Program::compile(text, &declaration) else { continue };
            let Kind { group, version, kind, .. } = kind;
            let mut finding = format!("{group}/{version}, Kind={kind}: {faults}");
            finding.truncate(finding.floor_char_boundary(FINDING_BYTES_MAX));
            n_bytes += finding.len();
            findings.entry(at).or_default().push(finding + "\n");
        }
    }
    let warning = |(at, all): (usize, Vec<String>)| json!({"fieldRef": expressions[at].0, "warning": all.join("\n")});
    findings.into_iter().map(warning).collect()
}

/// Where each stands, and its text.
fn expressions(spec: &Value) -> Vec<(String, &str)> {
    let validations = tree::list(spec, "validations").iter().enumerate();
    let all = validations.flat_map(|(at, it)| {
        ["expression", "messageExpression"]
            .map(|field| (format!("spec.validations[{at}].{field}"), tree::text(it, field)))
    });
    all.filter(|(_, text)| !text.is_empty()).collect()
}

/// The first kinds that rules name in full, by group, version and kind.
fn named_kinds<'a>(spec: &Value, kinds: &'a Registry) -> Vec<&'a Kind> {
    let mut found = BTreeMap::new();
    for rule in tree::list(spec, "matchConstraints.resourceRules") {
        let names = |field| -> BTreeSet<&str> {
            tree::list(rule, field).iter().filter_map(Value::as_str).collect()
        };
        // No row is called `*` or `pods/status`, so wildcards and subresources name nothing.
        let (groups, versions) = (names("apiGroups"), names("apiVersions"));
        let resources = names("resources");
        let is_named = |it: &&Kind| {
            groups.contains(it.group)
                && versions.contains(it.version)
                && resources.contains(it.resource)
        };
        let mut named: Vec<&Kind> = kinds.iter().map(|it| &**it).filter(is_named).collect();
        named.sort_by_key(|it| (it.group, it.version, it.resource));
        for it in named {
            if found.len() < KINDS_MAX {
                found.insert((it.group, it.version, it.kind), it);
            }
        }
    }
    found.into_values().collect()
}

/// What the policy's expressions may name when they judge that kind.
fn declaration(spec: &Value, kind: &Kind, kinds: &Registry) -> Declaration {
    let object = kind_types::of_kind(kind);
    let mut named = with_variables(seen::declaration(Params::of_policy(spec)))
        .variable("object", object.clone())
        .variable("oldObject", object)
        .variable("request", kind_types::of_request())
        .variable("namespaceObject", kind_types::of_namespace());
    let text = |field| tree::text(&spec["paramKind"], field);
    if let Some(params) = kinds.by_api_version(text("apiVersion"), text("kind")) {
        named = named.variable("params", kind_types::of_kind(params));
    }
    for (at, variable) in tree::list(spec, "variables").iter().enumerate() {
        let compile = || Program::compile(tree::text(variable, "expression"), &named).ok();
        let program = (at < TYPED_VARIABLES_MAX).then(compile).flatten();
        let made = program.map_or(Type::Dyn, |it| without_objects(it.result_type()));
        named = named.variable(&path(tree::text(variable, "name")), made);
    }
    named
}

/// Kubernetes knows of a variable whether it is a scalar, a list or a map, but no fields.
fn without_objects(kind: &Type) -> Type {
    match kind {
        Type::List(inner) => Type::List(Box::new(without_objects(inner))),
        Type::Map(inner) => Type::Map(Box::new(without_objects(inner))),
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

    fn checked(rules: &[Value], mut spec: Value) -> Vec<Value> {
        spec["matchConstraints"] = json!({"resourceRules": rules});
        warnings(&spec, registry())
    }

    #[test]
    fn each_expression_is_told_of_each_kind_that_it_does_not_fit() {
        let rules =
            [rule("apps", "v1", &["replicasets", "deployments"]), rule("", "v1", &["pods"])];
        let spec = json!({"validations": [
            {"expression": "object.metadata.name != ''"},
            {"expression": "object.spec.replicas > 1", "messageExpression": "object.spec.nodeName"},
        ]});
        let of_pod = "/v1, Kind=Pod: ERROR: <input>:1:12: undefined field 'replicas'\n \
            | object.spec.replicas > 1\n | ...........^\n";
        let of_set = |kind: &str| {
            format!(
                "apps/v1, Kind={kind}: ERROR: <input>:1:12: undefined field 'nodeName'\n \
                | object.spec.nodeName\n | ...........^\n"
            )
        };
        let of_sets = format!("{}\n{}", of_set("Deployment"), of_set("ReplicaSet"));
        assert_eq!(
            checked(&rules, spec),
            [
                json!({"fieldRef": "spec.validations[1].expression", "warning": of_pod}),
                json!({"fieldRef": "spec.validations[1].messageExpression", "warning": of_sets}),
            ]
        );
    }

    #[test]
    fn all_that_an_expression_may_name_has_a_type() {
        let variables = json!([
            {"name": "n", "expression": "object.spec.priority"},
            {"name": "all", "expression": "object.spec.containers"},
            {"name": "broken", "expression": "object.absent"},
        ]);
        let mixed = "found no matching overload for '_>_' applied to '(int, string)'";
        for (expression, fault) in [
            ("oldObject == null || object.spec == oldObject.spec", ""),
            ("object.spec.priority > '1'", mixed),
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
            ("variables.n > '1'", mixed),
            ("variables.all[0].whatever == variables.broken", ""),
        ] {
            let spec = json!({
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                "variables": variables,
                "validations": [{"expression": expression}],
            });
            let all = checked(&[rule("", "v1", &["pods"])], spec);
            let said = all.first().map_or("", |it| tree::text(it, "warning"));
            assert!(said.contains(fault), "{expression}: {said}");
            assert_eq!(said.is_empty(), fault.is_empty(), "{expression}: {said}");
        }
    }

    #[test]
    fn what_is_not_named_in_full_or_not_known_is_not_checked() {
        let spec = json!({"validations": [{"expression": "object.absent == 1"}]});
        for rule in [
            rule("*", "v1", &["pods"]),
            rule("", "*", &["pods"]),
            rule("", "v1", &["*", "pods/status"]),
            rule("example.com", "v1", &["widgets"]),
        ] {
            assert!(checked(std::slice::from_ref(&rule), spec.clone()).is_empty(), "{rule}");
        }
        let spec = json!({
            "paramKind": {"apiVersion": "example.com/v1", "kind": "Widget"},
            "validations": [{"expression": "params.whatever == 1"}],
        });
        assert!(checked(&[rule("", "v1", &["pods"])], spec).is_empty());
    }

    #[test]
    fn kinds_and_words_are_bounded() {
        let all: Vec<Value> =
            registry().iter().map(|it| rule(it.group, it.version, &[it.resource])).collect();
        let said = checked(&all, json!({"validations": [{"expression": "object.absent == 1"}]}));
        assert_eq!(tree::text(&said[0], "warning").matches(", Kind=").count(), KINDS_MAX);

        let long = json!({"expression": format!("object.absent == '{}'", "ä".repeat(9000))});
        let said = checked(&all, json!({"validations": vec![long; 50]}));
        let n_bytes: usize = said.iter().map(|it| tree::text(it, "warning").len()).sum();
        assert!((ALL_BYTES_MAX..ALL_BYTES_MAX + 2 * FINDING_BYTES_MAX).contains(&n_bytes));
    }
}
