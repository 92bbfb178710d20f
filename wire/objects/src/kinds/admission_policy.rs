//! ValidatingAdmissionPolicy, MutatingAdmissionPolicy and their bindings.
//!
//! A policy defines CEL expressions that validate or mutate requests; a binding selects the resources and parameters.
//! The expressions are evaluated in `crate::policy`.

use kactor_json::{Value, json};

use super::webhook_configuration::{GROUP, reserved_name_errors, reserved_name_warnings};
use crate::descriptor::{
    Kind, Registry, Scope, Storage, Strategy, Subresource, UnconditionalUpdate,
};
use crate::json;
use crate::labels::LabelSelector;
use crate::meta;
use crate::policy::type_check;
use crate::preparation;
use crate::printer::{self, Column, Printer};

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
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "validatingadmissionpolicies",
            "ValidatingAdmissionPolicy",
        ),
        strategy: Strategy {
            apply_defaults: default_policy,
            prepare_create: |policy| {
                preparation::reset_status(policy);
                meta::set_generation(policy, 1);
            },
            prepare_update: |new, old| {
                json::copy(new, old, "status");
                prepare_update(new, old);
            },
            validate: policy::validate_validating,
            set_derived_status: Some(check_types),
            ..BASE_STRATEGY
        },
        printer: Printer {
            columns: &[
                Column::NAME,
                Column::integer("Validations", "Number of validations in the policy."),
                PARAM_KIND,
                Column::AGE,
            ],
            cells: |policy, now| {
                let n_validations = json::list(policy, "spec.validations").len();
                policy_cells(policy, n_validations, printer::age(policy, now))
            },
        },
        ..BASE_KIND
    },
    Kind {
        kind: "MutatingAdmissionPolicy",
        resource: "mutatingadmissionpolicies",
        singular: "mutatingadmissionpolicy",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "mutatingadmissionpolicies",
            "MutatingAdmissionPolicy",
        ),
        strategy: Strategy {
            apply_defaults: default_policy,
            validate: policy::validate_mutating,
            ..BASE_STRATEGY
        },
        printer: Printer {
            columns: &[
                Column::NAME,
                Column::integer("Mutations", "Number of mutations in the policy."),
                PARAM_KIND,
                Column::AGE,
            ],
            cells: |policy, now| {
                let n_mutations = json::list(policy, "spec.mutations").len();
                policy_cells(policy, n_mutations, printer::age(policy, now))
            },
        },
        ..BASE_KIND
    },
    Kind {
        kind: "ValidatingAdmissionPolicyBinding",
        resource: "validatingadmissionpolicybindings",
        singular: "validatingadmissionpolicybinding",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "validatingadmissionpolicybindings",
            "ValidatingAdmissionPolicyBinding",
        ),
        strategy: Strategy {
            apply_defaults: default_binding,
            validate: binding::validate_validating,
            ..BASE_STRATEGY
        },
        printer: BINDING_PRINTER,
        ..BASE_KIND
    },
    Kind {
        kind: "MutatingAdmissionPolicyBinding",
        resource: "mutatingadmissionpolicybindings",
        singular: "mutatingadmissionpolicybinding",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "mutatingadmissionpolicybindings",
            "MutatingAdmissionPolicyBinding",
        ),
        strategy: Strategy {
            apply_defaults: default_binding,
            validate: binding::validate_mutating,
            ..BASE_STRATEGY
        },
        printer: BINDING_PRINTER,
        ..BASE_KIND
    },
];

const BASE_KIND: Kind =
    Kind { group: GROUP, scope: Scope::Cluster, categories: &["api-extensions"], ..Kind::DEFAULT };

const BASE_STRATEGY: Strategy = Strategy {
    prepare_create: |object| meta::set_generation(object, 1),
    prepare_update,
    validate_create: reserved_name_errors,
    warnings: reserved_name_warnings,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const PARAM_KIND: Column = Column::text("ParamKind", "The kind of the policy's parameters.");

const BINDING_PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("PolicyName", "The name of the bound policy."),
        Column::text("ParamRef", "The parameters passed to the policy."),
        Column::AGE,
    ],
    cells: |binding, now| {
        vec![
            json!(meta::name(binding)),
            json!(json::text(binding, "spec.policyName")),
            json!(format_param_ref(json::get(binding, "spec.paramRef"))),
            printer::age(binding, now),
        ]
    },
};

fn policy_cells(policy: &Value, n_expressions: usize, age: Value) -> Vec<Value> {
    let kind = match json::get(policy, "spec.paramKind") {
        Value::Null => "<unset>".to_owned(),
        it => format!("{}/{}", json::text(it, "apiVersion"), json::text(it, "kind")),
    };
    vec![json!(meta::name(policy)), json!(n_expressions), json!(kind), age]
}

fn format_param_ref(reference: &Value) -> String {
    let (namespace, name) = (json::text(reference, "namespace"), json::text(reference, "name"));
    match (namespace, name) {
        (_, "") => match LabelSelector::from_object(json::get(reference, "selector")) {
            Ok(selector @ LabelSelector::All(_)) => selector.to_string(),
            _ => "<unset>".to_owned(),
        },
        // It is not known here whether the parameter kind is namespaced.
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

fn prepare_update(new: &mut Value, old: &Value) {
    let changed = json::get(new, "spec") != json::get(old, "spec");
    preparation::bump_generation(new, old, changed);
}

/// Type-checks the expressions once per generation, like Kubernetes' controller, but as part of the write so that
/// clients need not wait for it.
fn check_types(policy: &mut Value, old: Option<&Value>, kinds: &Registry) {
    let generation = meta::generation(policy);
    if old.is_some_and(|it| meta::generation(it) == generation) {
        return;
    }
    let warnings = type_check::expression_warnings(json::get(policy, "spec"), kinds);
    json::set(policy, "status.observedGeneration", generation);
    json::set(policy, "status.typeChecking", json!({}));
    if !warnings.is_empty() {
        json::set(policy, "status.typeChecking.expressionWarnings", warnings);
    }
}

fn default_policy(policy: &mut Value) {
    json::default_if_missing(policy, "spec.failurePolicy", "Fail");
    if let Some(it) = json::find_mut(policy, "spec.matchConstraints") {
        matching::apply_defaults(it);
    }
}

fn default_binding(binding: &mut Value) {
    if let Some(it) = json::find_mut(binding, "spec.matchResources") {
        matching::apply_defaults(it);
    }
}
