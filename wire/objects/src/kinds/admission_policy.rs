//! ValidatingAdmissionPolicies, MutatingAdmissionPolicies and their bindings: expressions that judge or change what is written.
//!
//! A policy says what is looked for, a binding where and with which parameters. What their expressions do is `crate::policy`.

use serde_json::{Value, json};

use super::webhook_configuration::{GROUP, warn_of_reserved_name};
use crate::labels::Selector;
use crate::meta;
use crate::policy::type_check;
use crate::registry::{Kind, PutWithoutRevision, Registry, Scope, Storage, Strategy, Subresource};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

mod binding;
mod matching;
mod policy;
mod status;

const API_VERSION: &str = "admissionregistration.k8s.io/v1";

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        kind: "ValidatingAdmissionPolicy",
        resource: "validatingadmissionpolicies",
        singular: "validatingadmissionpolicy",
        subresources: &[Subresource::status(
            GROUP,
            "v1",
            "ValidatingAdmissionPolicy",
            status::STRATEGY,
        )],
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "validatingadmissionpolicies",
            "ValidatingAdmissionPolicy",
        ),
        strategy: Strategy {
            default: default_policy,
            prepare_create: |policy| {
                writes::reset_status(policy);
                meta::put_generation(policy, 1);
            },
            prepare_update: |new, old| {
                tree::copy(new, old, "status");
                prepare_update(new, old);
            },
            validate: policy::validating,
            put_findings: Some(check_types),
            ..STRATEGY
        },
        printer: Printer {
            columns: &[
                Column::NAME,
                Column::integer("Validations", "How many validations the policy has."),
                PARAM_KIND,
                Column::AGE,
            ],
            cells: |policy, now| {
                let n_validations = tree::list(policy, "spec.validations").len();
                policy_cells(policy, n_validations, table::age(policy, now))
            },
        },
        ..PLAIN
    },
    Kind {
        kind: "MutatingAdmissionPolicy",
        resource: "mutatingadmissionpolicies",
        singular: "mutatingadmissionpolicy",
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "mutatingadmissionpolicies",
            "MutatingAdmissionPolicy",
        ),
        strategy: Strategy { default: default_policy, validate: policy::mutating, ..STRATEGY },
        printer: Printer {
            columns: &[
                Column::NAME,
                Column::integer("Mutations", "How many mutations the policy has."),
                PARAM_KIND,
                Column::AGE,
            ],
            cells: |policy, now| {
                let n_mutations = tree::list(policy, "spec.mutations").len();
                policy_cells(policy, n_mutations, table::age(policy, now))
            },
        },
        ..PLAIN
    },
    Kind {
        kind: "ValidatingAdmissionPolicyBinding",
        resource: "validatingadmissionpolicybindings",
        singular: "validatingadmissionpolicybinding",
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "validatingadmissionpolicybindings",
            "ValidatingAdmissionPolicyBinding",
        ),
        strategy: Strategy { default: default_binding, validate: binding::validating, ..STRATEGY },
        printer: BINDING_PRINTER,
        ..PLAIN
    },
    Kind {
        kind: "MutatingAdmissionPolicyBinding",
        resource: "mutatingadmissionpolicybindings",
        singular: "mutatingadmissionpolicybinding",
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "mutatingadmissionpolicybindings",
            "MutatingAdmissionPolicyBinding",
        ),
        strategy: Strategy { default: default_binding, validate: binding::mutating, ..STRATEGY },
        printer: BINDING_PRINTER,
        ..PLAIN
    },
];

const PLAIN: Kind =
    Kind { group: GROUP, scope: Scope::Cluster, categories: &["api-extensions"], ..Kind::PLAIN };

const STRATEGY: Strategy = Strategy {
    prepare_create: |object| meta::put_generation(object, 1),
    prepare_update,
    warnings: warn_of_reserved_name,
    put_without_revision: PutWithoutRevision::Refuse,
    ..Strategy::PLAIN
};

const PARAM_KIND: Column = Column::text("ParamKind", "The kind of the policy's parameters.");

const BINDING_PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("PolicyName", "The policy that is bound."),
        Column::text("ParamRef", "The parameters that the policy gets."),
        Column::AGE,
    ],
    cells: |binding, now| {
        vec![
            json!(meta::name(binding)),
            json!(tree::text(binding, "spec.policyName")),
            json!(params_of(tree::at(binding, "spec.paramRef"))),
            table::age(binding, now),
        ]
    },
};

fn policy_cells(policy: &Value, n_parts: usize, age: Value) -> Vec<Value> {
    let kind = match tree::at(policy, "spec.paramKind") {
        Value::Null => "<unset>".to_owned(),
        it => format!("{}/{}", tree::text(it, "apiVersion"), tree::text(it, "kind")),
    };
    vec![json!(meta::name(policy)), json!(n_parts), json!(kind), age]
}

fn params_of(reference: &Value) -> String {
    let (namespace, name) = (tree::text(reference, "namespace"), tree::text(reference, "name"));
    match (namespace, name) {
        (_, "") => match Selector::from_object(tree::at(reference, "selector")) {
            Ok(selector @ Selector::All(_)) => selector.to_string(),
            _ => "<unset>".to_owned(),
        },
        // Whether the parameters have namespaces is not known here.
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

fn prepare_update(new: &mut Value, old: &Value) {
    let changed = tree::at(new, "spec") != tree::at(old, "spec");
    writes::bump_generation(new, old, changed);
}

/// Once for each generation, as Kubernetes' controller does it; but within the write, so nobody waits for it.
fn check_types(policy: &mut Value, old: Option<&Value>, kinds: &Registry) {
    let generation = meta::generation(policy);
    if old.is_some_and(|it| meta::generation(it) == generation) {
        return;
    }
    let warnings = type_check::warnings(tree::at(policy, "spec"), kinds);
    tree::put(policy, "status.observedGeneration", generation);
    tree::put(policy, "status.typeChecking", json!({}));
    if !warnings.is_empty() {
        tree::put(policy, "status.typeChecking.expressionWarnings", warnings);
    }
}

fn default_policy(policy: &mut Value) {
    tree::fill(policy, "spec.failurePolicy", "Fail");
    if let Some(it) = tree::find_mut(policy, "spec.matchConstraints") {
        matching::default(it);
    }
}

fn default_binding(binding: &mut Value) {
    if let Some(it) = tree::find_mut(binding, "spec.matchResources") {
        matching::default(it);
    }
}
