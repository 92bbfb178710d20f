//! ResourceQuota: limits on the total resource usage of a namespace, optionally restricted by scopes.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::{quantities, resource_names};
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};
use crate::quantity;

const SCOPES: &[&str] = &[
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
/// The scopes that take no values and support only `Exists`.
const VALUELESS_SCOPES: &[&str] =
    &["BestEffort", "CrossNamespacePodAffinity", "NotBestEffort", "NotTerminating", "Terminating"];
const POD_RESOURCES: &[&str] =
    &["cpu", "limits.cpu", "limits.memory", "memory", "pods", "requests.cpu", "requests.memory"];
const PVC_RESOURCES: &[&str] = &["persistentvolumeclaims", "requests.storage"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ResourceQuota",
    resource: "resourcequotas",
    singular: "resourcequota",
    short_names: &["quota"],
    subresources: &[Subresource::status("", "v1", "ResourceQuota", STATUS)],
    storage: Storage::new("", "v1", "resourcequotas", "ResourceQuota"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |quota| {
        for list in ["spec.hard", "status.hard", "status.used"] {
            if let Some(it) = json::find_mut(quota, list) {
                quantities::canonicalize_quantities(it);
            }
        }
    },
    prepare_create: preparation::reset_status,
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    warnings,
    validate_update: |new, old| {
        let scopes = |it| -> BTreeSet<&str> {
            json::list(it, "spec.scopes").iter().filter_map(Value::as_str).collect()
        };
        if scopes(new) == scopes(old) {
            return Vec::new();
        }
        let (value, detail) = (json::get(new, "spec.scopes"), meta::validate::FIELD_IS_IMMUTABLE);
        vec![FieldError::invalid(FieldPath::new("spec.scopes"), value.clone(), detail)]
    },
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, _| {
        let lists = ["status.hard", "status.used"];
        lists
            .iter()
            .flat_map(|it| validate_resource_list(json::get(new, it), &FieldPath::new(it)))
            .collect()
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Request", "Used and hard amounts of object counts and requests."),
        Column::text("Limit", "Used and hard amounts of limits."),
        Column::AGE,
    ],
    cells: |quota, now| {
        let amounts = |are_limits: bool| {
            let used =
                |name: &str| json::get(quota, "status.used").get(name).and_then(Value::as_str);
            let printed: Vec<String> = json::entries(quota, "status.hard")
                .filter(|(name, _)| name.starts_with("limits.") == are_limits)
                .map(|(name, hard)| {
                    let (used, hard) = (used(name).unwrap_or("0"), hard.as_str().unwrap_or("0"));
                    format!("{name}: {used}/{hard}")
                })
                .collect();
            json!(printed.join(", "))
        };
        vec![json!(meta::name(quota)), amounts(false), amounts(true), printer::age(quota, now)]
    },
};

/// Warns if a request in a new quota is greater than the corresponding limit.
fn warnings(quota: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some() {
        return Vec::new();
    }
    let hard_limit = |name: String| {
        let amount = quantity::from_json(json::get(quota, "spec.hard").get(&name)?).ok()?;
        Some((name, amount))
    };
    let warning = |name: &str| {
        let unprefixed =
            || hard_limit(name.to_owned()).filter(|_| matches!(name, "cpu" | "memory"));
        let (requests_name, requested) =
            hard_limit(format!("requests.{name}")).or_else(unprefixed)?;
        let (limits_name, limit) = hard_limit(format!("limits.{name}"))?;
        (requested > limit).then(|| {
            format!("ResourceQuota {requests_name} ({requested}) should be less than {limits_name} ({limit})")
        })
    };
    ["cpu", "memory", "storage", "ephemeral-storage"].into_iter().filter_map(warning).collect()
}

fn validate(quota: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec");
    let mut errors = validate_resource_list(json::get(quota, "spec.hard"), &path.child("hard"));
    errors.extend(validate_scopes(quota, &path.child("scopes")));
    errors.extend(validate_selector(quota, &path.child("scopeSelector.matchExpressions")));
    errors
}

fn validate_resource_list(amounts: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (name, amount) in json::entries(amounts, "") {
        let path = path.key(name);
        errors.extend(resource_names::validate_for_quota(name, &path));
        let detail = match quantity::from_json(amount) {
            Err(detail) => detail.to_string(),
            Ok(it) if it.is_negative() => "must be greater than or equal to 0".to_owned(),
            Ok(it) if resource_names::is_integer_resource(name) && !it.is_integer() => {
                "must be an integer".to_owned()
            }
            Ok(_) => continue,
        };
        errors.push(FieldError::invalid(path, amount.clone(), detail));
    }
    errors
}

/// Whether the scope supports every standard resource in `spec.hard`.
fn scope_supports_resources(scope: &str, quota: &Value) -> bool {
    let supported: &[&str] = match scope {
        "BestEffort" => &["pods"],
        "VolumeAttributesClass" => PVC_RESOURCES,
        _ if SCOPES.contains(&scope) => POD_RESOURCES,
        _ => return true,
    };
    json::entries(quota, "spec.hard")
        .all(|(name, _)| supported.contains(&name) || !resource_names::is_quota_resource(name))
}

fn validate_scopes(quota: &Value, path: &FieldPath) -> Vec<FieldError> {
    let value = json::get(quota, "spec.scopes");
    let scopes: BTreeSet<&str> = json::list(value, "").iter().filter_map(Value::as_str).collect();
    // Each error quotes the full list of scopes, so each distinct message is reported only once.
    let mut messages = BTreeSet::new();
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            messages.insert("unsupported scope");
        }
        if !scope_supports_resources(scope, quota) {
            messages.insert("unsupported scope applied to resource");
        }
    }
    if has_conflict(&scopes) {
        messages.insert("conflicting scopes");
    }
    messages
        .into_iter()
        .map(|detail| FieldError::invalid(path.clone(), value.clone(), detail))
        .collect()
}

fn has_conflict(scopes: &BTreeSet<&str>) -> bool {
    let pairs = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];
    pairs.iter().any(|pair| pair.iter().all(|it| scopes.contains(it)))
}

fn validate_selector(quota: &Value, path: &FieldPath) -> Vec<FieldError> {
    let selector = json::get(quota, "spec.scopeSelector");
    let (mut errors, mut scopes) = (Vec::new(), BTreeSet::new());
    for term in json::list(selector, "matchExpressions") {
        let (scope, operator) = (json::text(term, "scopeName"), json::text(term, "operator"));
        let values = json::list(term, "values");
        if !SCOPES.contains(&scope) {
            let path = path.child("scopeName");
            errors.push(FieldError::invalid(path, scope, "unsupported scope"));
        }
        if scopes.insert(scope) && !scope_supports_resources(scope, quota) {
            let detail = "unsupported scope applied to resource";
            errors.push(FieldError::invalid(path.clone(), selector.clone(), detail));
        }
        if VALUELESS_SCOPES.contains(&scope) && operator != "Exists" {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.push(FieldError::invalid(path.child("operator"), operator, detail));
        }
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.push(FieldError::required(path.child("values"), detail));
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.push(FieldError::invalid(path.child("values"), values.to_vec(), detail));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => {
                let detail = "not a valid selector operator";
                errors.push(FieldError::invalid(path.child("operator"), operator, detail));
            }
        }
    }
    if has_conflict(&scopes) {
        errors.push(FieldError::invalid(path.clone(), selector.clone(), "conflicting scopes"));
    }
    errors
}
