//! Node: capacity, taints and addresses. After creation, the status is written only through its subresource.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use crate::descriptor::{
    Kind, Scope, SelectableField, Storage, Strategy, Subresource, SubresourceAccess,
    SubresourceStrategy, Verb,
};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};
use crate::quantity;

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const ROLE_LABEL: &str = "kubernetes.io/role";
const FEATURE_NAME_BYTES_MAX: usize = 253;
pub const TAINT_EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Node",
    resource: "nodes",
    singular: "node",
    scope: Scope::Cluster,
    short_names: &["no"],
    subresources: &[
        Subresource::core("proxy", "NodeProxyOptions", Verb::PROXY, SubresourceAccess::Connect),
        Subresource::status("", "v1", "Node", STATUS),
    ],
    storage: Storage::new("", "v1", "nodes", "Node"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::with_default(&["spec.unschedulable"], "false")],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults,
    // A Node may be created with a status, which is how node agents register.
    prepare_create: |_| {},
    disabled_fields: &["spec.configSource", "spec.podPreemptionPolicy", "status.config"],
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    warnings: |node, _| {
        let (mut warnings, spec) = (Vec::new(), json::get(node, "spec"));
        if !json::get(spec, "configSource").is_null() {
            warnings.push("spec.configSource: the feature is removed".to_owned());
        }
        if !json::text(spec, "externalID").is_empty() {
            let detail = "this field is deprecated, and is unused by Kubernetes";
            warnings.push(format!("spec.externalID: {detail}"));
        }
        let path = FieldPath::new("spec.podCIDRs");
        let cidrs = json::list(spec, "podCIDRs").iter().filter_map(Value::as_str).enumerate();
        warnings
            .extend(cidrs.filter_map(|(index, it)| ip_warnings::for_cidr(&path.index(index), it)));
        warnings
    },
    validate_update: |new, old| {
        let mut errors = Vec::new();
        let provider = json::text(old, "spec.providerID");
        if !provider.is_empty() && provider != json::text(new, "spec.providerID") {
            errors.push(FieldError::forbidden(
                FieldPath::new("spec.providerID"),
                "node updates may not change providerID except from \"\" to valid",
            ));
        }
        if json::text(new, "spec.externalID") != json::text(old, "spec.externalID") {
            errors.push(FieldError::forbidden(
                FieldPath::new("spec.externalID"),
                "may not be updated",
            ));
        }
        let (new, old) = (json::get(new, "spec.podCIDRs"), json::get(old, "spec.podCIDRs"));
        if !json::is_empty(old) && new != old {
            errors.push(FieldError::forbidden(
                FieldPath::new("spec.podCIDRs"),
                "node updates may not change podCIDR except from \"\" to valid",
            ));
        }
        errors
    },
    ..Strategy::DEFAULT
};

pub const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        sync_extended_resources(new, old);
    },
    validate: |new, old| {
        let mut errors = ratcheted_errors(validate_status, new, old);
        errors.extend(ratcheted_errors(validate_addresses, new, old));
        errors
    },
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "Whether the node is ready and schedulable."),
        Column::text("Roles", "Roles from the node's labels."),
        Column::AGE,
        Column::text("Version", "The version that the node's agent reports."),
        Column::text("Internal-IP", "The internal IP address.").wide(),
        Column::text("External-IP", "The external IP address.").wide(),
        Column::text("OS-Image", "The operating system.").wide(),
        Column::text("Kernel-Version", "The kernel version.").wide(),
        Column::text("Container-Runtime", "The container runtime and its version.").wide(),
    ],
    cells: |node, now| {
        let node_info = |field: &str| match json::get(node, "status.nodeInfo").get(field) {
            Some(Value::String(it)) if !it.is_empty() => json!(it),
            _ => json!("<unknown>"),
        };
        vec![
            json!(meta::name(node)),
            json!(format_status(node)),
            printer::or_none(roles(node).join(",")),
            printer::age(node, now),
            json!(json::text(node, "status.nodeInfo.kubeletVersion")),
            address_cell(node, "InternalIP"),
            address_cell(node, "ExternalIP"),
            node_info("osImage"),
            match (node_info("kernelVersion"), json::text(node, "status.nodeInfo.architecture")) {
                (kernel, "") => kernel,
                (kernel, architecture) => {
                    json!(format!("{} ({architecture})", json::text(&kernel, "")))
                }
            },
            node_info("containerRuntimeVersion"),
        ]
    },
};

fn apply_defaults(node: &mut Value) {
    let capacity = json::get(node, "status.capacity").clone();
    if !capacity.is_null() && json::get(node, "status.allocatable").is_null() {
        json::set(node, "status.allocatable", capacity);
    }
    for list in ["status.capacity", "status.allocatable"] {
        if let Some(list) = json::find_mut(node, list) {
            super::quantities::canonicalize_quantities(list);
        }
    }
    if json::get(node, "spec").is_null() {
        json::set(node, "spec", json!({}));
    }
    // Older clients know only `podCIDR`, so it takes precedence over `podCIDRs`.
    let first = json::list(node, "spec.podCIDRs").first().cloned();
    match (json::text(node, "spec.podCIDR").to_owned(), first) {
        (cidr, Some(first)) if cidr.is_empty() => json::set(node, "spec.podCIDR", first),
        (cidr, first) if cidr.is_empty() || first.as_ref().is_some_and(|it| *it == cidr) => {}
        (cidr, _) => json::set(node, "spec.podCIDRs", json!([cidr])),
    }
}

/// Copies changes to extended resources, such as `example.com/dongle`, from the capacity to the allocatable resources.
/// In Kubernetes the kubelet does this. If a client changes both, its values are kept.
fn sync_extended_resources(new: &mut Value, old: &Value) {
    const CAPACITY: &str = "status.capacity";
    const ALLOCATABLE: &str = "status.allocatable";
    let is_extended = |it: &str| it.contains('/') && !it.contains("kubernetes.io/");
    let names: BTreeSet<String> = json::entries(new, CAPACITY)
        .chain(json::entries(old, CAPACITY))
        .map(|(name, _)| name.to_owned())
        .filter(|it| is_extended(it))
        .collect();
    for name in names {
        let is_changed = |list| json::get(new, list).get(&name) != json::get(old, list).get(&name);
        if !is_changed(CAPACITY) || is_changed(ALLOCATABLE) {
            continue;
        }
        let amount = json::get(new, CAPACITY).get(&name).cloned();
        let allocatable = json::ensure_object(json::entry_mut(new, ALLOCATABLE));
        match amount {
            Some(amount) => drop(allocatable.insert(name, amount)),
            None => drop(allocatable.remove(&name)),
        }
    }
}

fn format_status(node: &Value) -> String {
    let ready =
        json::list(node, "status.conditions").iter().find(|it| json::text(it, "type") == "Ready");
    let mut parts = vec![match ready {
        Some(it) if json::text(it, "status") == "True" => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    }];
    if json::is_true(node, "spec.unschedulable") {
        parts.push("SchedulingDisabled");
    }
    parts.join(",")
}

fn roles(node: &Value) -> Vec<&str> {
    let mut roles: Vec<&str> = json::entries(node, "metadata.labels")
        .filter_map(|(key, value)| match key.strip_prefix(ROLE_PREFIX) {
            Some(role) if !role.is_empty() => Some(role),
            _ if key == ROLE_LABEL => value.as_str().filter(|it| !it.is_empty()),
            _ => None,
        })
        .collect();
    roles.sort_unstable();
    roles.dedup();
    roles
}

fn address_cell(node: &Value, address_type: &str) -> Value {
    let address = json::list(node, "status.addresses")
        .iter()
        .find(|it| json::text(it, "type") == address_type);
    printer::or_none(address.map_or("", |it| json::text(it, "address")))
}

fn validate(node: &Value) -> Vec<FieldError> {
    let mut errors = validate_taints(node);
    errors.extend(validate_status(node));
    if let Some(bytes @ ..=0) = json::integer(node, "status.nodeInfo.swap.capacity") {
        let path = FieldPath::new("metadata.nodeSwapStatus.capacity"); // Upstream reports the error at this path, although the field is in the status.
        errors.push(FieldError::invalid(path, bytes, "must be greater than zero"));
    }
    let (cidrs, path) = (json::list(node, "spec.podCIDRs"), FieldPath::new("spec.podCIDRs"));
    let (mut families, mut has_invalid_cidr) = (BTreeSet::new(), false);
    for (index, cidr) in cidrs.iter().map(|it| it.as_str().unwrap_or("")).enumerate() {
        errors.extend(FieldError::check(&path.index(index), cidr, names::cidr));
        match ip_warnings::parse_cidr(cidr) {
            Some((ip, _)) => families.extend([ip.is_ipv4()]),
            None => has_invalid_cidr = true,
        }
    }
    if cidrs.len() > 1 && families.len() != cidrs.len() {
        if has_invalid_cidr {
            errors.push(FieldError::internal(
                path.clone(),
                "failed to check for dual stack: invalid CIDR",
            ));
        }
        let detail = "may specify no more than one CIDR for each IP family";
        errors.push(FieldError::invalid(path, cidrs.to_vec(), detail));
    }
    errors
}

fn validate_status(node: &Value) -> Vec<FieldError> {
    let mut errors = validate_resources(node);
    let (features, path) =
        (json::list(node, "status.declaredFeatures"), FieldPath::new("status.declaredFeatures"));
    let mut previous = None;
    for (index, name) in features.iter().map(|it| it.as_str().unwrap_or("")).enumerate() {
        let is_segment = |it: &str| {
            it.starts_with(|it: char| it.is_ascii_alphabetic())
                && it.chars().all(|it| it.is_ascii_alphanumeric())
        };
        let is_valid = name.len() <= FEATURE_NAME_BYTES_MAX
            && name.starts_with(|it: char| it.is_ascii_uppercase())
            && name.split('/').all(is_segment);
        if !is_valid {
            let detail = "invalid feature name: must have at most 253 characters, start with an UpperCamelCase segment, and contain only alphanumeric characters and slashes";
            errors.push(FieldError::invalid(path.index(index), name, detail));
        }
        if previous == Some(name) {
            errors.push(FieldError::duplicate(path.index(index), name));
        } else if previous > Some(name) {
            errors.push(FieldError::invalid(
                path.index(index),
                name,
                "list must be sorted alphabetically",
            ));
        }
        previous = Some(name);
    }
    errors
}

fn validate_addresses(node: &Value) -> Vec<FieldError> {
    let (addresses, path) =
        (json::list(node, "status.addresses"), FieldPath::new("status.addresses"));
    let duplicates =
        addresses.iter().zip(json::mark_duplicates(addresses)).enumerate().filter(|(_, it)| it.1);
    duplicates
        .map(|(index, (it, _))| FieldError::duplicate(path.index(index), it.clone()))
        .collect()
}

fn validate_taints(node: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, taint) in json::list(node, "spec.taints").iter().enumerate() {
        let path = FieldPath::new("metadata.taints").index(index); // Upstream reports errors at this path, although the field is `spec.taints`.
        let (key, effect) = (json::text(taint, "key"), json::text(taint, "effect"));
        for detail in names::qualified_name(key) {
            errors.push(FieldError::invalid(path.child("key"), key, detail));
        }
        let value = json::text(taint, "value");
        for detail in names::label_value(value) {
            errors.push(FieldError::invalid(path.child("value"), value, detail));
        }
        match effect {
            "" => errors.push(FieldError::required(path.child("effect"), "")),
            it if TAINT_EFFECTS.contains(&it) => {}
            it => errors.push(FieldError::not_supported(path.child("effect"), it, TAINT_EFFECTS)),
        }
        if seen.contains(&(key, effect)) {
            let mut error = FieldError::duplicate(path, taint.clone());
            error.detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(error);
        }
        seen.insert((key, effect));
    }
    errors
}

fn validate_resources(node: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in ["status.capacity", "status.allocatable"] {
        for (name, value) in json::entries(node, list) {
            let path = FieldPath::new(list).child(name);
            match quantity::from_json(value) {
                Ok(it) if it.is_negative() => {
                    let detail = "must be greater than or equal to 0";
                    errors.push(FieldError::invalid(path, it.to_string(), detail));
                }
                Ok(it) if super::resource_names::is_integer_resource(name) && !it.is_integer() => {
                    errors.push(FieldError::invalid(path, it.to_string(), "must be an integer"));
                }
                Ok(_) => {}
                Err(detail) => {
                    errors.push(FieldError::invalid(path, value.clone(), detail.to_string()))
                }
            }
        }
    }
    errors
}
