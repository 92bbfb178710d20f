//! APIService: which server serves a group version, and the order of groups in discovery.
//!
//! An APIService without a service is local, meaning that this API server serves the version. Follows Kubernetes'
//! kube-aggregator, pkg/apis/apiregistration and pkg/registry/apiservice.

use kactor_json::{Value, json};

use crate::descriptor::{
    Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod local;

pub use local::{AUTOMANAGED_LABEL, DiscoveryPriority, local_api_service, name_of, priority};

const GROUP: &str = "apiregistration.k8s.io";
/// The condition that must be true for requests to be proxied.
pub const AVAILABLE: &str = "Available";
const DEFAULT_SERVICE_PORT: i64 = 443;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: "APIService",
    resource: "apiservices",
    singular: "apiservice",
    scope: Scope::Cluster,
    categories: &["api-extensions"],
    subresources: &[Subresource::status(GROUP, "v1", "APIService", STATUS)],
    storage: Storage::new(GROUP, "apiregistration.k8s.io/v1", "apiservices", "APIService"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |service| {
        if let Some(reference) = json::find_mut(service, "spec.service") {
            json::default_if_empty(reference, "port", DEFAULT_SERVICE_PORT);
        }
    },
    prepare_create: |service| {
        preparation::reset_status(service);
        if is_local(service) {
            let created = json::get(service, "metadata.creationTimestamp").clone();
            json::set(service, "status.conditions", json!([local::available_condition(&created)]));
        }
    },
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    validate_name: names::path_segment,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, _| {
        let supported = ["True", "False", "Unknown"];
        let path = FieldPath::new("status.conditions");
        let conditions = json::list(new, "status.conditions").iter().enumerate();
        let invalid = conditions.filter(|(_, it)| !supported.contains(&json::text(it, "status")));
        let error = |(index, it)| {
            let status = json::text(it, "status");
            FieldError::not_supported(path.index(index).child("status"), status, &supported)
        };
        invalid.map(error).collect()
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Service", "The reference to the service that hosts this API endpoint."),
        Column::text("Available", "Whether this service is available."),
        Column::AGE,
    ],
    cells: |service, now| {
        let reference = json::get(service, "spec.service");
        let backend = match reference {
            Value::Null => "Local".to_owned(),
            it => format!("{}/{}", json::text(it, "namespace"), json::text(it, "name")),
        };
        vec![
            json!(meta::name(service)),
            json!(backend),
            available_cell(service),
            printer::age(service, now),
        ]
    },
};

/// The Available column: `True` or `False (MissingEndpoints)`.
fn available_cell(service: &Value) -> Value {
    let mut conditions = json::list(service, "status.conditions").iter();
    let Some(condition) = conditions.find(|it| json::text(it, "type") == AVAILABLE) else {
        return json!("Unknown");
    };
    match json::text(condition, "status") {
        "True" => json!("True"),
        status => json!(format!("{status} ({})", json::text(condition, "reason"))),
    }
}

/// Whether this API server serves the version itself.
pub fn is_local(service: &Value) -> bool {
    json::get(service, "spec.service").is_null()
}

fn validate(service: &Value) -> Vec<FieldError> {
    let spec = FieldPath::new("spec");
    let (group, version) = (json::text(service, "spec.group"), json::text(service, "spec.version"));
    let mut errors = Vec::new();
    let expected = name_of(group, version);
    if !meta::name(service).is_empty() && meta::name(service) != expected {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        errors.push(FieldError::invalid(
            FieldPath::new("metadata.name"),
            meta::name(service),
            detail,
        ));
    }
    if group.is_empty() && version != "v1" {
        let detail = "only v1 may have an empty group and it better be legacy kube";
        errors.push(FieldError::required(spec.child("group"), detail));
    }
    if !group.is_empty() {
        let messages = names::dns1123_subdomain(group);
        errors.extend(FieldError::each_invalid(&spec.child("group"), group, messages));
    }
    let messages = names::dns1035_label(version);
    errors.extend(FieldError::each_invalid(&spec.child("version"), version, messages));
    for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let value = json::integer(json::get(service, "spec"), field).unwrap_or(0);
        if !(1..=max).contains(&value) {
            let detail = format!("must be positive and less than {max}");
            errors.push(FieldError::invalid(spec.child(field), value, detail));
        }
    }
    errors.extend(validate_server(json::get(service, "spec"), &spec));
    errors
}

/// Validates the service reference and the TLS settings.
fn validate_server(spec: &Value, spec_path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let bundle = json::text(spec, "caBundle");
    let skips_verify = json::is_true(spec, "insecureSkipTLSVerify");
    let skip_verify_path = spec_path.child("insecureSkipTLSVerify");
    let service = json::get(spec, "service");
    if service.is_null() {
        if !bundle.is_empty() {
            let detail = "local APIServices may not have a caBundle";
            let size = format!("{} bytes", decoded_len(bundle));
            errors.push(FieldError::invalid(spec_path.child("caBundle"), size, detail));
        }
        if skips_verify {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.push(FieldError::invalid(skip_verify_path, true, detail));
        }
        return errors;
    }
    let path = spec_path.child("service");
    for field in ["namespace", "name"] {
        if json::text(service, field).is_empty() {
            errors.push(FieldError::required(path.child(field), ""));
        }
    }
    let port = json::integer(service, "port").unwrap_or(DEFAULT_SERVICE_PORT);
    let messages = names::port_number(port);
    if !messages.is_empty() {
        let detail = format!("port is not valid: {}", messages.join(", "));
        errors.push(FieldError::invalid(path.child("port"), port, detail));
    }
    if skips_verify && !bundle.is_empty() {
        errors.push(FieldError::invalid(
            skip_verify_path,
            true,
            "may not be true if caBundle is present",
        ));
    }
    errors
}

/// The decoded length of a base64 string.
fn decoded_len(base64: &str) -> usize {
    base64.trim_end_matches('=').len() * 3 / 4
}

#[cfg(test)]
mod tests;
