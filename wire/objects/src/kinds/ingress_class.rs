//! IngressClass: names the controller that serves its Ingresses.

use kactor_json::{Value, json};

use super::ingress::validate_reference;
use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "IngressClass",
    resource: "ingressclasses",
    singular: "ingressclass",
    scope: Scope::Cluster,
    storage: Storage::new(
        "networking.k8s.io",
        "networking.k8s.io/v1",
        "ingressclasses",
        "IngressClass",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const CONTROLLER_BYTES_MAX: usize = 250;

const STRATEGY: Strategy = Strategy {
    apply_defaults: |class| {
        if let Some(parameters) = json::find_mut(class, "spec.parameters") {
            json::default_if_missing(parameters, "scope", "Cluster");
        }
    },
    prepare_create: |class| meta::set_generation(class, 1),
    prepare_update: |new, old| {
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: |class| {
        let path = FieldPath::new("spec");
        let mut errors = validate_controller(class, &path.child("controller"));
        let parameters = json::get(class, "spec.parameters");
        if !parameters.is_null() {
            errors.extend(validate_parameters(parameters, &path.child("parameters")));
        }
        errors
    },
    validate_update: |new, old| {
        let field = "spec.controller";
        meta::validate::validate_immutable(new, old, field, &FieldPath::new(field))
            .into_iter()
            .collect()
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Controller", "The controller that serves Ingresses of this class."),
        Column::text("Parameters", "The resource with additional configuration."),
        Column::AGE,
    ],
    cells: |class, now| {
        let parameters = json::get(class, "spec.parameters");
        let text = |field| json::text(parameters, field);
        let printed = match (parameters.is_null(), text("apiGroup")) {
            (true, _) => String::new(),
            (false, "") => format!("{}/{}", text("kind"), text("name")),
            (false, group) => format!("{}.{group}/{}", text("kind"), text("name")),
        };
        vec![
            json!(meta::name(class)),
            json!(json::text(class, "spec.controller")),
            printer::or_none(printed),
            printer::age(class, now),
        ]
    },
};

/// Validates a controller name such as `example.com/ingress-controller`.
fn validate_controller(class: &Value, path: &FieldPath) -> Vec<FieldError> {
    let controller = json::text(class, "spec.controller");
    let mut errors = Vec::new();
    if controller.len() > CONTROLLER_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), CONTROLLER_BYTES_MAX));
    }
    if controller.is_empty() {
        errors.push(FieldError::required(path.clone(), ""));
        return errors;
    }
    let (domain, rest) = controller.split_once('/').unwrap_or(("", ""));
    if domain.is_empty() || rest.is_empty() {
        let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        errors.push(FieldError::invalid(path.clone(), controller, detail));
        return errors;
    }
    errors.extend(FieldError::each_invalid(path, domain, names::dns1123_subdomain(domain)));
    let is_path_char = |it: char| it.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(it);
    if !rest.chars().all(is_path_char) {
        let detail =
            "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
        errors.push(FieldError::invalid(path.clone(), rest, detail));
    }
    errors
}

fn validate_parameters(parameters: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate_reference(parameters, path);
    let namespace = json::get(parameters, "namespace").as_str();
    let namespace_path = path.child("namespace");
    match (json::text(parameters, "scope"), namespace) {
        ("Cluster", None) => {}
        ("Cluster", Some(_)) => {
            let detail = "`parameters.scope` is set to 'Cluster'";
            errors.push(FieldError::forbidden(namespace_path, detail));
        }
        ("Namespace", None) => {
            let detail = "`parameters.scope` is set to 'Namespace'";
            errors.push(FieldError::required(namespace_path, detail));
        }
        ("Namespace", Some(name)) => {
            errors.extend(FieldError::each_invalid(
                &namespace_path,
                name,
                names::dns1123_label(name),
            ));
        }
        (scope, _) => {
            let supported = ["Cluster", "Namespace"];
            errors.push(FieldError::not_supported(path.child("scope"), scope, &supported));
        }
    }
    errors
}
