//! The words in which classes, claims and slices speak of devices: selectors, configuration, requests, constraints.

use std::collections::BTreeSet;

use serde_json::Value;

use super::csi_driver;
use super::pod_template::canonicalize_quantities;
use crate::device_selector;
use crate::field_error::{FieldError, Path};
use crate::names;
use crate::tree;

/// Most selectors, requests, constraints or configurations in one list.
const TERMS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const TOLERATIONS_MAX: usize = 16;

/// What requests get when they leave it out; `devices` is a claim's `spec.devices`.
pub(super) fn default_requests(devices: &mut Value) {
    for request in tree::each_mut(devices, "requests") {
        if let Some(exactly) = tree::find_mut(request, "exactly") {
            default_wish(exactly);
        }
        tree::each_mut(request, "firstAvailable").for_each(default_wish);
    }
}

/// What tolerations get when they leave it out; `of` holds them.
pub(super) fn default_tolerations(of: &mut Value) {
    for it in tree::each_mut(of, "tolerations") {
        tree::fill(it, "operator", "Equal");
    }
}

fn default_wish(request: &mut Value) {
    default_tolerations(request);
    if let Some(amounts) = tree::find_mut(request, "capacity.requests") {
        canonicalize_quantities(amounts);
    }
    tree::fill(request, "allocationMode", "ExactCount");
    let is_counted = tree::text(request, "allocationMode") == "ExactCount";
    if is_counted && tree::integer(request, "count").unwrap_or(0) == 0 {
        tree::put(request, "count", 1);
    }
}

fn too_many(list: &[Value], len_max: usize, path: &Path) -> Option<FieldError> {
    (list.len() > len_max).then(|| FieldError::too_many(path.clone(), list.len(), len_max))
}

/// `selectors`: CEL expressions over a device.
pub(super) fn validate_selectors(of: &Value, path: &Path) -> Vec<FieldError> {
    let (selectors, path) = (tree::list(of, "selectors"), path.child("selectors"));
    let mut errors: Vec<FieldError> = too_many(selectors, TERMS_MAX, &path).into_iter().collect();
    for (at, it) in selectors.iter().enumerate() {
        let path = path.index(at).child("cel");
        let expression = tree::text(it, "cel.expression");
        if tree::at(it, "cel").is_null() {
            errors.push(FieldError::required(path, ""));
        } else {
            errors.extend(device_selector::validate(expression, path.child("expression")));
        }
    }
    errors
}

/// `config`: what drivers are told. `requests` are the names that it may be for.
pub(super) fn validate_config(
    of: &Value,
    requests: &BTreeSet<String>,
    path: &Path,
) -> Vec<FieldError> {
    let (configs, path) = (tree::list(of, "config"), path.child("config"));
    let mut errors: Vec<FieldError> = too_many(configs, TERMS_MAX, &path).into_iter().collect();
    for (at, it) in configs.iter().enumerate() {
        let path = path.index(at);
        errors.extend(validate_names_of(it, requests, &path));
        let (opaque, path) = (tree::at(it, "opaque"), path.child("opaque"));
        if opaque.is_null() {
            errors.push(FieldError::required(path, ""));
            continue;
        }
        let driver = tree::text(opaque, "driver");
        errors.extend(csi_driver::validate_name(driver, &path.child("driver")));
        match tree::at(opaque, "parameters") {
            Value::Null => errors.push(FieldError::required(path.child("parameters"), "")),
            Value::Object(_) => {}
            other => {
                let why = "parameters must be a valid JSON object";
                errors.push(FieldError::invalid(path.child("parameters"), other.clone(), why));
            }
        }
    }
    errors
}

/// `requests` inside of constraints and configurations.
fn validate_names_of(of: &Value, known: &BTreeSet<String>, path: &Path) -> Vec<FieldError> {
    let (named, path) = (tree::list(of, "requests"), path.child("requests"));
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (at, it) in named.iter().enumerate() {
        let name = it.as_str().unwrap_or("");
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.index(at), name));
        } else if !known.contains(name) {
            let why = "must be the name of a request in the claim";
            errors.push(FieldError::invalid(path.index(at), name, why));
        }
    }
    errors
}

/// A claim's `spec.devices`.
pub(super) fn validate_claim(devices: &Value, path: &Path) -> Vec<FieldError> {
    let (requests, of_requests) = (tree::list(devices, "requests"), path.child("requests"));
    let wishes = requests
        .iter()
        .flat_map(|it| tree::list(it, "firstAvailable").iter().chain([tree::at(it, "exactly")]));
    let selectors = wishes.flat_map(|it| tree::list(it, "selectors"));
    let texts = selectors.map(|it| tree::text(it, "cel.expression"));
    if let Some(error) = device_selector::too_many_patterns(texts, &of_requests) {
        return vec![error];
    }
    let mut errors: Vec<FieldError> =
        too_many(requests, TERMS_MAX, &of_requests).into_iter().collect();
    errors.extend(validate_unique_names(requests, &of_requests));
    for (at, it) in requests.iter().enumerate() {
        errors.extend(validate_request(it, &of_requests.index(at)));
    }
    let known = names_of(requests);
    let (constraints, of_constraints) =
        (tree::list(devices, "constraints"), path.child("constraints"));
    errors.extend(too_many(constraints, TERMS_MAX, &of_constraints));
    for (at, it) in constraints.iter().enumerate() {
        let path = of_constraints.index(at);
        errors.extend(validate_names_of(it, &known, &path));
        let is_set = |field| !tree::text(it, field).is_empty();
        if !is_set("matchAttribute") && !is_set("distinctAttribute") {
            errors.push(FieldError::required(path.child("matchAttribute"), ""));
        }
        for field in ["matchAttribute", "distinctAttribute"].into_iter().filter(|it| is_set(it)) {
            let attribute = tree::text(it, field);
            if !attribute.contains('/') {
                errors.push(FieldError::invalid(
                    path.child(field),
                    attribute,
                    "must include a domain",
                ));
            }
        }
    }
    errors.extend(validate_config(devices, &known, path));
    errors
}

/// The names that a claim can speak of: `gpu`, and `gpu/large` for one of its alternatives.
fn names_of(requests: &[Value]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for request in requests {
        let name = tree::text(request, "name");
        found.insert(name.to_owned());
        let alternatives = tree::list(request, "firstAvailable").iter();
        found.extend(alternatives.map(|it| format!("{name}/{}", tree::text(it, "name"))));
    }
    found
}

/// Elements of a list that are told apart by `name`, a DNS label.
pub(super) fn validate_unique_names(list: &[Value], path: &Path) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (at, it) in list.iter().enumerate() {
        let (name, path) = (tree::text(it, "name"), path.index(at).child("name"));
        if name.is_empty() {
            errors.push(FieldError::required(path, ""));
            continue;
        }
        errors.extend(FieldError::each_invalid(&path, name, names::dns1123_label(name)));
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(path, name));
        }
        seen.insert(name);
    }
    errors
}

fn validate_request(request: &Value, path: &Path) -> Vec<FieldError> {
    let exactly = tree::at(request, "exactly");
    let (alternatives, of_alternatives) =
        (tree::list(request, "firstAvailable"), path.child("firstAvailable"));
    let why = "exactly one of `exactly` or `firstAvailable` is required";
    let mut errors = Vec::new();
    match (exactly.is_null(), alternatives.is_empty()) {
        (true, true) => errors.push(FieldError::required(path.clone(), why)),
        (false, false) => {
            let why = format!("{why}, but multiple fields are set");
            errors.push(FieldError::invalid(path.clone(), Value::Null, why));
        }
        _ => {}
    }
    if !exactly.is_null() {
        errors.extend(validate_wish(exactly, &path.child("exactly")));
    }
    errors.extend(too_many(alternatives, ALTERNATIVES_MAX, &of_alternatives));
    errors.extend(validate_unique_names(alternatives, &of_alternatives));
    for (at, it) in alternatives.iter().enumerate() {
        errors.extend(validate_wish(it, &of_alternatives.index(at)));
    }
    errors
}

/// Which devices, and how many.
fn validate_wish(wish: &Value, path: &Path) -> Vec<FieldError> {
    let (class, of_class) = (tree::text(wish, "deviceClassName"), path.child("deviceClassName"));
    let mut errors = Vec::new();
    if class.is_empty() {
        errors.push(FieldError::required(of_class, ""));
    } else {
        errors.extend(FieldError::each_invalid(&of_class, class, names::dns1123_subdomain(class)));
    }
    errors.extend(validate_selectors(wish, path));
    let count = tree::integer(wish, "count").unwrap_or(0);
    match tree::text(wish, "allocationMode") {
        "All" if count != 0 => {
            let why = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(path.child("count"), count, why));
        }
        "ExactCount" if count <= 0 => {
            let why = "must be greater than zero";
            errors.push(FieldError::invalid(path.child("count"), count, why));
        }
        "All" | "ExactCount" => {}
        other => {
            let (path, known) = (path.child("allocationMode"), ["All", "ExactCount"]);
            errors.push(FieldError::not_supported(path, other, &known));
        }
    }
    let tolerations = tree::list(wish, "tolerations");
    errors.extend(too_many(tolerations, TOLERATIONS_MAX, &path.child("tolerations")));
    errors
}
