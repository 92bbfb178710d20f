//! The pod `status` subresource: which stored values are preserved, and how an update is validated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_json::Value;
use kactor_model::QosClass;

use super::validate::annotations;
use crate::field_error::{self, FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;

mod resources;
mod transitions;

/// Each list of container statuses, with the list of containers in the spec that it reports on.
const STATUS_LISTS: [(&str, &str); 3] = [
    ("status.containerStatuses", "spec.containers"),
    ("status.initContainerStatuses", "spec.initContainers"),
    ("status.ephemeralContainerStatuses", "spec.ephemeralContainers"),
];
const QOS_CLASS: &str = "status.qosClass";
const NOT_NEGATIVE: &str = "must be a non-negative integer";

pub(super) fn prepare(new: &mut Value, old: &Value) {
    preparation::prepare_status(new, old);
    // A node reports the QoS class that it computes. An older kactor release may have stored a different class, and the
    // field is immutable, so keep the stored class instead of rejecting the node's update.
    let class = json::text(new, QOS_CLASS);
    if class != json::text(old, QOS_CLASS)
        && (class.is_empty() || class == QosClass::of_pod(old).as_str())
    {
        json::copy(new, old, QOS_CLASS);
    }
    // Older clients drop `observedGeneration`, because they do not know the field.
    if json::integer(new, "status.observedGeneration").unwrap_or(0) == 0 {
        json::copy(new, old, "status.observedGeneration");
    }
    let conditions = json::list(old, "status.conditions").iter();
    let generations: BTreeMap<&str, i64> = conditions
        .filter_map(|it| Some((json::text(it, "type"), json::integer(it, "observedGeneration")?)))
        .collect();
    for condition in json::each_mut(new, "status.conditions") {
        if let Some(generation) = generations.get(json::text(condition, "type")).copied() {
            json::default_if_empty(condition, "observedGeneration", generation);
        }
    }
}

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = field_error::ratcheted_errors(validate_fields, new, old);
    if meta::annotations(new) != meta::annotations(old) {
        errors.extend(annotations::validate_update(new, old));
        let path = FieldPath::new("metadata.annotations");
        errors.extend(field_error::ratcheted_errors(
            |it| annotations::validate(it, &path),
            new,
            old,
        ));
    }
    errors.extend(meta::validate::validate_immutable(
        new,
        old,
        QOS_CLASS,
        &FieldPath::new(QOS_CLASS),
    ));
    let field = "status.nominatedNodeName";
    let nominated = json::text(new, field);
    if !nominated.is_empty() && nominated != json::text(old, field) {
        errors.extend(FieldError::check(
            &FieldPath::new(field),
            nominated,
            names::dns1123_subdomain,
        ));
        if !json::text(old, "spec.nodeName").is_empty() {
            let detail = "may not be set on pods that are already bound to a node";
            errors.push(FieldError::forbidden(FieldPath::new(field), detail));
        }
    }
    errors.extend(transitions::validate(new, old));
    errors
}

fn validate_fields(pod: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(pod, "status"), FieldPath::new("status"));
    let mut errors: Vec<FieldError> =
        validate_observed_generation(status, &path).into_iter().collect();
    for (index, condition) in json::list(status, "conditions").iter().enumerate() {
        let path = path.child("conditions").index(index);
        errors.extend(validate_observed_generation(condition, &path));
        // Upstream's error capitalizes the field name.
        errors.extend(FieldError::check(
            &path.child("Type"),
            json::text(condition, "type"),
            names::qualified_name,
        ));
    }
    errors.extend(validate_ips(json::list(status, "podIPs"), &path.child("podIPs")));
    errors.extend(validate_ips(json::list(status, "hostIPs"), &path.child("hostIPs")));
    let host_ip = json::text(status, "hostIP");
    match json::list(status, "hostIPs").first().map(|it| json::text(it, "ip")) {
        Some(first) if first != host_ip => {
            let path = path.child("hostIPs").index(0).child("ip");
            errors.push(FieldError::invalid(path, first, "must be equal to `hostIP`"));
        }
        // Stricter than upstream, which checks `hostIP` only through `hostIPs`.
        None if !host_ip.is_empty() => {
            errors.extend(FieldError::check(&path.child("hostIP"), host_ip, names::ip))
        }
        _ => {}
    }
    for (list, _) in STATUS_LISTS {
        for (index, status) in json::list(pod, list).iter().enumerate() {
            let user = json::get(status, "user.linux");
            if !user.is_null() {
                errors.extend(validate_linux_user(
                    user,
                    pod,
                    FieldPath::new(list).index(index).child("user.linux"),
                ));
            }
        }
    }
    errors.extend(resources::validate(pod));
    errors
}

fn validate_observed_generation(parent: &Value, path: &FieldPath) -> Option<FieldError> {
    let generation = json::integer(parent, "observedGeneration").filter(|it| *it < 0)?;
    Some(FieldError::invalid(path.child("observedGeneration"), generation, NOT_NEGATIVE))
}

fn validate_ips(list: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut families, mut has_invalid_ip) = (Vec::new(), BTreeSet::new(), false);
    for (index, it) in list.iter().enumerate() {
        let ip = json::text(it, "ip");
        errors.extend(FieldError::check(&path.index(index), ip, names::ip));
        match ip.parse::<IpAddr>() {
            Ok(ip) => families.extend([ip.to_canonical().is_ipv4()]),
            Err(_) => has_invalid_ip = true,
        }
    }
    if list.len() > 1 && families.len() != list.len() {
        if has_invalid_ip {
            errors.push(FieldError::internal(
                path.clone(),
                "failed to check for dual stack: invalid IP address",
            ));
        }
        let detail = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(path.clone(), list.to_vec(), detail));
    }
    errors
}

/// Validates the UID and GIDs that a container runs as. Any 32-bit ID is accepted, although upstream's limit is 2^31 -
/// 1, because an image can specify such an ID and its pod must still be able to report a status.
fn validate_linux_user(user: &Value, pod: &Value, path: FieldPath) -> Vec<FieldError> {
    if json::text(pod, "spec.os.name") == "windows" {
        return vec![FieldError::forbidden(path, "cannot be set for a windows pod")];
    }
    let ids = ["uid", "gid"].into_iter().map(|it| (json::get(user, it), path.child(it)));
    let groups = json::list(user, "supplementalGroups").iter().enumerate();
    let groups = groups.map(|(index, it)| (it, path.child("supplementalGroups").index(index)));
    let error = |(id, path): (&Value, FieldPath)| {
        let id = id.as_i64().filter(|it| u32::try_from(*it).is_err())?;
        Some(FieldError::invalid(path, id, names::out_of_range(0, i64::from(u32::MAX))))
    };
    ids.chain(groups).filter_map(error).collect()
}
