//! Defaulting and validation shared by the DRA kinds (DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice):
//! selectors, configuration, requests, constraints and taints.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::csi_driver;
use super::quantities::canonicalize_quantities;
use crate::device_selector;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

/// Maximum number of selectors, requests, constraints or configurations in one list.
pub(super) const LIST_LEN_MAX: usize = 32;
const SUBREQUESTS_MAX: usize = 8;
const TOLERATIONS_MAX: usize = 16;
const BINDING_CONDITIONS_MAX: usize = 4;
const JSON_BYTES_MAX: usize = 10 * 1024;
const POOL_NAME_BYTES_MAX: usize = 253;
const IDENTIFIER_BYTES_MAX: usize = 32;
const TAINT_EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

/// Applies defaults to the requests. `devices` is a ResourceClaim's `spec.devices`.
pub(super) fn default_requests(devices: &mut Value) {
    for request in json::each_mut(devices, "requests") {
        if let Some(exactly) = json::find_mut(request, "exactly") {
            default_device_request(exactly);
        }
        json::each_mut(request, "firstAvailable").for_each(default_device_request);
    }
}

/// Applies defaults to the `tolerations` of `parent`.
pub(super) fn default_tolerations(parent: &mut Value) {
    for it in json::each_mut(parent, "tolerations") {
        json::default_if_empty(it, "operator", "Equal");
    }
}

fn default_device_request(request: &mut Value) {
    default_tolerations(request);
    if let Some(amounts) = json::find_mut(request, "capacity.requests") {
        canonicalize_quantities(amounts);
    }
    json::default_if_empty(request, "allocationMode", "ExactCount");
    let is_exact_count = json::text(request, "allocationMode") == "ExactCount";
    if is_exact_count && json::integer(request, "count").unwrap_or(0) == 0 {
        json::set(request, "count", 1);
    }
}

/// Validates each item of the list `field`. If the list is too long, only its length is reported.
pub(super) fn validate_list(
    parent: &Value,
    field: &str,
    len_max: usize,
    path: &FieldPath,
    check: impl Fn(&Value, &FieldPath) -> Vec<FieldError>,
) -> Vec<FieldError> {
    let (items, path) = (json::list(parent, field), path.child(field));
    if items.len() > len_max {
        return vec![FieldError::too_many(path, items.len(), len_max)];
    }
    items.iter().enumerate().flat_map(|(index, it)| check(it, &path.index(index))).collect()
}

/// Like `validate_list`, but also rejects items with duplicate `keys` fields. The key `""` is the item itself.
pub(super) fn validate_unique_list(
    parent: &Value,
    (field, keys): (&str, &[&str]),
    len_max: usize,
    path: &FieldPath,
    check: impl Fn(&Value, &FieldPath) -> Vec<FieldError>,
) -> Vec<FieldError> {
    let (mut errors, mut seen) =
        (validate_list(parent, field, len_max, path, check), BTreeSet::new());
    let items = json::list(parent, field);
    for (index, item) in items.iter().enumerate().filter(|_| items.len() <= len_max) {
        let key: Vec<&str> = keys.iter().map(|it| json::text(item, it)).collect();
        if let Some(key) = seen.replace(key) {
            errors.push(FieldError::duplicate(path.child(field).index(index), key.join("/")));
        }
    }
    errors
}

/// Validates the name of a request or a device.
pub(super) fn validate_dns_label(parent: &Value, field: &str, path: &FieldPath) -> Vec<FieldError> {
    FieldError::check(&path.child(field), json::text(parent, field), names::dns1123_label)
}

pub(super) fn validate_pool_name(name: &str, path: &FieldPath) -> Vec<FieldError> {
    if name.is_empty() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let mut errors = Vec::from_iter(
        (name.len() > POOL_NAME_BYTES_MAX)
            .then(|| FieldError::too_long(path.clone(), POOL_NAME_BYTES_MAX)),
    );
    errors.extend(
        name.split('/').flat_map(|it| FieldError::check(path, it, names::dns1123_subdomain)),
    );
    errors
}

/// Validates an attribute or capacity name: `model` or `example.com/model`.
pub(super) fn validate_attribute_name(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, id) = match name.split_once('/') {
        None => (Vec::new(), name),
        // Upstream does not check a name with several slashes.
        Some((_, id)) if id.contains('/') => return Vec::new(),
        Some(("", id)) => {
            (vec![FieldError::invalid(path.clone(), "", "the domain must not be empty")], id)
        }
        Some((domain, id)) => (csi_driver::validate_name(domain, path), id),
    };
    if id.len() > IDENTIFIER_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), IDENTIFIER_BYTES_MAX));
    }
    errors.extend(FieldError::check(path, id, names::c_identifier));
    errors
}

/// Validates `selectors`, which are CEL expressions over a device.
pub(super) fn validate_selectors(parent: &Value, path: &FieldPath) -> Vec<FieldError> {
    validate_list(parent, "selectors", LIST_LEN_MAX, path, |selector, path| {
        match selector.get("cel") {
            None => vec![FieldError::required(path.child("cel"), "")],
            Some(cel) => Vec::from_iter(device_selector::validate(
                json::text(cel, "expression"),
                path.child("cel.expression"),
            )),
        }
    })
}

/// Validates an opaque driver configuration.
pub(super) fn validate_opaque_config(config: &Value, path: &FieldPath) -> Vec<FieldError> {
    let path = path.child("opaque");
    let Some(opaque) = config.get("opaque") else { return vec![FieldError::required(path, "")] };
    let mut errors = csi_driver::validate_name(json::text(opaque, "driver"), &path.child("driver"));
    errors.extend(validate_json(json::get(opaque, "parameters"), path.child("parameters")));
    errors
}

/// Validates driver-specific JSON data.
pub(super) fn validate_json(value: &Value, path: FieldPath) -> Option<FieldError> {
    match value {
        Value::Null => Some(FieldError::required(path, "")),
        _ if value.to_string().len() > JSON_BYTES_MAX => {
            Some(FieldError::too_long(path, JSON_BYTES_MAX))
        }
        Value::Object(_) => None,
        _ => Some(FieldError::invalid(path, "<value omitted>", "must be a valid JSON object")),
    }
}

/// Validates the binding conditions of a device or an allocation result, which a pod waits for before it is bound.
pub(super) fn validate_binding_conditions(parent: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (success, failure) = ("bindingConditions", "bindingFailureConditions");
    let mut errors = Vec::new();
    for (field, other) in [(success, failure), (failure, success)] {
        errors.extend(validate_unique_list(
            parent,
            (field, &[""]),
            BINDING_CONDITIONS_MAX,
            path,
            |it, path| FieldError::check(path, json::text(it, ""), names::qualified_name),
        ));
        if json::list(parent, field).is_empty() && !json::list(parent, other).is_empty() {
            errors.push(FieldError::invalid(
                path.child(field),
                Value::Null,
                format!("{field} are required to use {other}"),
            ));
        }
    }
    for (index, it) in json::list(parent, failure).iter().enumerate().take(BINDING_CONDITIONS_MAX) {
        if json::list(parent, success).contains(it) {
            let detail = "bindingFailureConditions must not overlap with bindingConditions";
            errors.push(FieldError::invalid(path.child(failure).index(index), it.clone(), detail));
        }
    }
    errors
}

/// The request names in a ResourceClaim: `gpu`, and `gpu/large` for one of its subrequests.
pub(super) struct RequestNames<'a>(BTreeSet<(&'a str, Option<&'a str>)>);

impl<'a> RequestNames<'a> {
    /// `devices` is a ResourceClaim's `spec.devices`.
    pub(super) fn new(devices: &'a Value) -> Self {
        let mut request_names = BTreeSet::new();
        for request in json::list(devices, "requests") {
            let name = json::text(request, "name");
            request_names.insert((name, None));
            request_names.extend(
                json::list(request, "firstAvailable")
                    .iter()
                    .map(|it| (name, Some(json::text(it, "name")))),
            );
        }
        Self(request_names)
    }

    pub(super) fn validate_reference(&self, name: &str, path: &FieldPath) -> Vec<FieldError> {
        let key =
            name.split_once('/').map_or((name, None), |(request, rest)| (request, Some(rest)));
        let parts = std::iter::once(key.0).chain(key.1);
        let mut errors: Vec<FieldError> =
            parts.flat_map(|it| FieldError::check(path, it, names::dns1123_label)).collect();
        if !self.0.contains(&key) {
            let detail = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
            errors.push(FieldError::invalid(path.clone(), name, detail));
        }
        errors
    }

    /// Validates the `requests` list of a constraint or a configuration.
    pub(super) fn validate_references(&self, parent: &Value, path: &FieldPath) -> Vec<FieldError> {
        validate_unique_list(parent, ("requests", &[""]), LIST_LEN_MAX, path, |it, path| {
            self.validate_reference(json::text(it, ""), path)
        })
    }
}

/// Validates a ResourceClaim's `spec.devices`.
pub(super) fn validate_device_claim(devices: &Value, path: &FieldPath) -> Vec<FieldError> {
    let requests = json::list(devices, "requests")
        .iter()
        .flat_map(|it| json::list(it, "firstAvailable").iter().chain([json::get(it, "exactly")]));
    let selectors = requests.flat_map(|it| json::list(it, "selectors"));
    let expressions = selectors.map(|it| json::text(it, "cel.expression"));
    if let Some(error) = device_selector::check_regex_count(expressions, &path.child("requests")) {
        return vec![error];
    }
    let mut errors = validate_unique_list(
        devices,
        ("requests", &["name"]),
        LIST_LEN_MAX,
        path,
        validate_request,
    );
    let request_names = RequestNames::new(devices);
    errors.extend(validate_list(devices, "constraints", LIST_LEN_MAX, path, |it, path| {
        [request_names.validate_references(it, path), validate_constraint(it, path)].concat()
    }));
    errors.extend(validate_list(devices, "config", LIST_LEN_MAX, path, |it, path| {
        [request_names.validate_references(it, path), validate_opaque_config(it, path)].concat()
    }));
    errors
}

fn validate_constraint(constraint: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut fields = ["matchAttribute", "distinctAttribute"].into_iter();
    let Some(field) = fields.find(|it| constraint.get(it).is_some()) else {
        let detail = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required";
        return vec![FieldError::required(path.clone(), detail)];
    };
    let (name, path) = (json::text(constraint, field), path.child(field));
    let mut errors = validate_attribute_name(name, &path);
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(FieldError::invalid(path, name, detail));
    }
    errors
}

fn validate_request(request: &Value, path: &FieldPath) -> Vec<FieldError> {
    let detail = "exactly one of `exactly` or `firstAvailable` is required";
    let mut errors = validate_dns_label(request, "name", path);
    errors.extend(match (request.get("exactly"), json::list(request, "firstAvailable")) {
        (None, []) => vec![FieldError::required(path.clone(), detail)],
        (Some(exactly), []) => validate_device_request(exactly, &path.child("exactly")),
        (None, _) => validate_unique_list(
            request,
            ("firstAvailable", &["name"]),
            SUBREQUESTS_MAX,
            path,
            |it, path| {
                [validate_dns_label(it, "name", path), validate_device_request(it, path)].concat()
            },
        ),
        (Some(_), _) => vec![FieldError::invalid(
            path.clone(),
            Value::Null,
            format!("{detail}, but multiple fields are set"),
        )],
    });
    errors
}

/// Validates an `exactly` request or a subrequest: its class, selectors, count and tolerations.
fn validate_device_request(request: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors =
        FieldError::check_required(request, "deviceClassName", path, names::dns1123_subdomain);
    errors.extend(validate_selectors(request, path));
    let count = json::integer(request, "count").unwrap_or(0);
    match json::text(request, "allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(path.child("count"), count, detail));
        }
        "ExactCount" if count <= 0 => {
            let detail = "must be greater than zero";
            errors.push(FieldError::invalid(path.child("count"), count, detail));
        }
        "All" | "ExactCount" => {}
        other => {
            let (path, supported) = (path.child("allocationMode"), ["All", "ExactCount"]);
            errors.push(FieldError::not_supported(path, other, &supported));
        }
    }
    errors.extend(validate_list(
        request,
        "tolerations",
        TOLERATIONS_MAX,
        path,
        validate_toleration,
    ));
    errors
}

/// Validates the taint of a device or of a DeviceTaintRule.
pub(super) fn validate_taint(taint: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors =
        FieldError::check(&path.child("key"), json::text(taint, "key"), names::qualified_name);
    errors.extend(FieldError::check_optional(taint, "value", path, names::label_value));
    match json::text(taint, "effect") {
        "" => errors.push(FieldError::required(path.child("effect"), "")),
        _ => errors.extend(FieldError::check_enum(taint, "effect", path, TAINT_EFFECTS)),
    }
    errors
}

fn validate_toleration(toleration: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = FieldError::check_optional(toleration, "key", path, names::qualified_name);
    let (value, value_path) = (json::text(toleration, "value"), path.child("value"));
    match json::text(toleration, "operator") {
        "Equal" => errors.extend(FieldError::check(&value_path, value, names::label_value)),
        "Exists" if value.is_empty() => {}
        "Exists" => errors.push(FieldError::invalid(
            value_path,
            value,
            "must be empty for operator `Exists`",
        )),
        other => errors.push(FieldError::not_supported(
            path.child("operator"),
            other,
            &["Equal", "Exists"],
        )),
    }
    errors.extend(FieldError::check_enum(toleration, "effect", path, TAINT_EFFECTS));
    errors
}
