//! ResourceQuotas: how much a namespace may have and ask for in all, or in pods of some scopes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{pod_template, resource_names};
use crate::field_error::{FieldError, Path};
use crate::meta;
use crate::quantity;
use crate::registry::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

const SCOPES: &[&str] = &[
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
/// Scopes that are there or not; the others have values.
const PLAIN_SCOPES: &[&str] =
    &["BestEffort", "CrossNamespacePodAffinity", "NotBestEffort", "NotTerminating", "Terminating"];
const OF_PODS: &[&str] =
    &["cpu", "limits.cpu", "limits.memory", "memory", "pods", "requests.cpu", "requests.memory"];
const OF_CLAIMS: &[&str] = &["persistentvolumeclaims", "requests.storage"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ResourceQuota",
    resource: "resourcequotas",
    singular: "resourcequota",
    short_names: &["quota"],
    subresources: &[Subresource::status("", "v1", "ResourceQuota", STATUS)],
    storage: Storage::of("", "v1", "resourcequotas", "ResourceQuota"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

const STRATEGY: Strategy = Strategy {
    default: |quota| {
        for list in ["spec.hard", "status.hard", "status.used"] {
            if let Some(it) = tree::find_mut(quota, list) {
                pod_template::canonicalize_quantities(it);
            }
        }
    },
    prepare_create: writes::reset_status,
    prepare_update: |new, old| tree::copy(new, old, "status"),
    validate,
    warnings,
    validate_update: |new, old| {
        let scopes = |it| -> BTreeSet<&str> {
            tree::list(it, "spec.scopes").iter().filter_map(Value::as_str).collect()
        };
        if scopes(new) == scopes(old) {
            return Vec::new();
        }
        let (given, why) = (tree::at(new, "spec.scopes"), meta::validate::FIELD_IS_IMMUTABLE);
        vec![FieldError::invalid(Path::new("spec.scopes"), given.clone(), why)]
    },
    ..Strategy::PLAIN
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: writes::only_status,
    validate: |new, _| {
        let lists = ["status.hard", "status.used"];
        lists.iter().flat_map(|it| validate_amounts(tree::at(new, it), &Path::new(it))).collect()
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Request", "What is used of what may be had and requested."),
        Column::text("Limit", "What is used of the limits that may be set."),
        Column::AGE,
    ],
    cells: |quota, now| {
        let amounts = |are_limits: bool| {
            let used =
                |name: &str| tree::at(quota, "status.used").get(name).and_then(Value::as_str);
            let shown: Vec<String> = tree::entries(quota, "status.hard")
                .filter(|(name, _)| name.starts_with("limits.") == are_limits)
                .map(|(name, hard)| {
                    let (used, hard) = (used(name).unwrap_or("0"), hard.as_str().unwrap_or("0"));
                    format!("{name}: {used}/{hard}")
                })
                .collect();
            json!(shown.join(", "))
        };
        vec![json!(meta::name(quota)), amounts(false), amounts(true), table::age(quota, now)]
    },
};

/// A new quota that allows more requests than limits.
fn warnings(quota: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some() {
        return Vec::new();
    }
    let bound = |name: String| {
        let amount = quantity::of_json(tree::at(quota, "spec.hard").get(&name)?).ok()?;
        Some((name, amount))
    };
    let warning = |name: &str| {
        let bare = || bound(name.to_owned()).filter(|_| matches!(name, "cpu" | "memory"));
        let (requests, asked) = bound(format!("requests.{name}")).or_else(bare)?;
        let (limits, limit) = bound(format!("limits.{name}"))?;
        (asked > limit).then(|| {
            format!("ResourceQuota {requests} ({asked}) should be less than {limits} ({limit})")
        })
    };
    ["cpu", "memory", "storage", "ephemeral-storage"].into_iter().filter_map(warning).collect()
}

fn validate(quota: &Value) -> Vec<FieldError> {
    let path = Path::new("spec");
    let mut errors = validate_amounts(tree::at(quota, "spec.hard"), &path.child("hard"));
    errors.extend(validate_scopes(quota, &path.child("scopes")));
    errors.extend(validate_selector(quota, &path.child("scopeSelector.matchExpressions")));
    errors
}

fn validate_amounts(amounts: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (name, amount) in tree::entries(amounts, "") {
        let path = path.key(name);
        errors.extend(resource_names::validate_of_quotas(name, &path));
        let why = match quantity::of_json(amount) {
            Err(why) => why.to_string(),
            Ok(it) if it.is_negative() => "must be greater than or equal to 0".to_owned(),
            Ok(it) if resource_names::is_counted(name) && !it.is_whole() => {
                "must be an integer".to_owned()
            }
            Ok(_) => continue,
        };
        errors.push(FieldError::invalid(path, amount.clone(), why));
    }
    errors
}

/// Whether every bounded resource is one that a scope tells apart.
fn fits(scope: &str, quota: &Value) -> bool {
    let known: &[&str] = match scope {
        "BestEffort" => &["pods"],
        "VolumeAttributesClass" => OF_CLAIMS,
        _ if SCOPES.contains(&scope) => OF_PODS,
        _ => return true,
    };
    tree::entries(quota, "spec.hard")
        .all(|(name, _)| known.contains(&name) || !resource_names::is_of_quotas(name))
}

fn validate_scopes(quota: &Value, path: &Path) -> Vec<FieldError> {
    let given = tree::at(quota, "spec.scopes");
    let scopes: Vec<&str> = tree::list(given, "").iter().filter_map(Value::as_str).collect();
    let mut faults = Vec::new();
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            faults.push("unsupported scope");
        }
        if !fits(scope, quota) {
            faults.push("unsupported scope applied to resource");
        }
    }
    for (one, other) in [("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")] {
        if scopes.contains(&one) && scopes.contains(&other) {
            faults.push("conflicting scopes");
        }
    }
    faults.into_iter().map(|why| FieldError::invalid(path.clone(), given.clone(), why)).collect()
}

fn validate_selector(quota: &Value, path: &Path) -> Vec<FieldError> {
    let selector = tree::at(quota, "spec.scopeSelector");
    let mut errors = Vec::new();
    for term in tree::list(selector, "matchExpressions") {
        let (scope, operator) = (tree::text(term, "scopeName"), tree::text(term, "operator"));
        let values = tree::list(term, "values");
        if !SCOPES.contains(&scope) {
            let path = path.child("scopeName");
            errors.push(FieldError::invalid(path, scope, "unsupported scope"));
        }
        if !fits(scope, quota) {
            let why = "unsupported scope applied to resource";
            errors.push(FieldError::invalid(path.clone(), selector.clone(), why));
        }
        if PLAIN_SCOPES.contains(&scope) && operator != "Exists" {
            let why = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.push(FieldError::invalid(path.child("operator"), operator, why));
        }
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let why = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.push(FieldError::required(path.child("values"), why));
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.push(FieldError::invalid(path.child("values"), values.to_vec(), why));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => {
                let why = "not a valid selector operator";
                errors.push(FieldError::invalid(path.child("operator"), operator, why));
            }
        }
    }
    errors
}
