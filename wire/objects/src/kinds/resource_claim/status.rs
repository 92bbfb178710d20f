//! The ResourceClaim `status` subresource: the allocation, the consumers, and the device status that drivers report.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::json;
use crate::kinds::dra::{self, LIST_LEN_MAX, RequestNames, validate_list, validate_unique_list};
use crate::kinds::pod::validate::validate_node_selector;
use crate::kinds::{conditions, csi_driver};
use crate::meta;
use crate::names;
use crate::preparation;

const RESERVED_FOR_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const IPS_MAX: usize = 16;
const ALLOCATION: &str = "status.allocation";
/// The fields that identify a device, in an allocation result and in a device status.
const DEVICE_ID_FIELDS: [&str; 4] = ["driver", "pool", "device", "shareID"];

fn device_id(device: &Value) -> [String; 4] {
    DEVICE_ID_FIELDS.map(|it| json::text(device, it).to_owned())
}

fn allocated_devices(claim: &Value) -> BTreeSet<[String; 4]> {
    json::list(claim, "status.allocation.devices.results").iter().map(device_id).collect()
}

/// Drops the device status of deallocated devices. The scheduler, which deallocates them, does not update
/// `status.devices`.
pub(super) fn prepare(new: &mut Value, old: &Value) {
    preparation::prepare_status_only(new, old);
    let (allocated, previously_allocated) = (allocated_devices(new), allocated_devices(old));
    if let Some(Value::Array(devices)) = json::find_mut(new, "status.devices") {
        devices.retain(|it| {
            allocated.contains(&device_id(it)) || !previously_allocated.contains(&device_id(it))
        });
        if devices.is_empty() {
            json::remove(new, "status.devices");
        }
    }
}

/// Consumers may be added and removed. An allocation can only be set or cleared, never modified.
pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(new, "status"), FieldPath::new("status"));
    let mut errors = validate_unique_list(
        status,
        ("reservedFor", &["uid"]),
        RESERVED_FOR_MAX,
        &path,
        |it, path| FieldError::missing(it, &["resource", "name", "uid"], path),
    );
    errors.extend(ratcheted_errors(validate_devices, new, old));
    let (consumers, allocation) = (json::list(status, "reservedFor"), json::get(new, ALLOCATION));
    let is_new = |it: &Value| !json::list(old, "status.reservedFor").contains(it);
    if !consumers.is_empty() && allocation.is_null() {
        let detail = "may not be specified when `allocated` is not set";
        errors.push(FieldError::forbidden(path.child("reservedFor"), detail));
    } else if meta::is_terminating(old) && consumers.iter().any(is_new) {
        let detail = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.push(FieldError::forbidden(path.child("reservedFor"), detail));
    }
    match (allocation.is_null(), json::get(old, ALLOCATION).is_null()) {
        (true, _) => {}
        (false, true) => errors.extend(validate_allocation(new)),
        (false, false) => errors.extend(meta::validate::validate_immutable(
            new,
            old,
            ALLOCATION,
            &FieldPath::new(ALLOCATION),
        )),
    }
    errors
}

fn validate_allocation(claim: &Value) -> Vec<FieldError> {
    let (allocation, path) = (json::get(claim, ALLOCATION), FieldPath::new(ALLOCATION));
    let requests = RequestNames::new(json::get(claim, "spec.devices"));
    let mut errors =
        validate_list(allocation, "devices.results", LIST_LEN_MAX, &path, |result, path| {
            let mut errors =
                requests.validate_reference(json::text(result, "request"), &path.child("request"));
            errors.extend(validate_device_id(result, path));
            errors.extend(dra::validate_binding_conditions(result, path));
            errors
        });
    // The limit is doubled, because the list holds the configurations of both the DeviceClasses and the claim.
    errors.extend(validate_list(
        allocation,
        "devices.config",
        2 * LIST_LEN_MAX,
        &path,
        |config, path| {
            let mut errors = FieldError::missing(config, &["source"], path);
            if errors.is_empty() {
                errors.extend(FieldError::check_enum(
                    config,
                    "source",
                    path,
                    &["FromClaim", "FromClass"],
                ));
            }
            errors.extend(requests.validate_references(config, path));
            errors.extend(dra::validate_opaque_config(config, path));
            errors
        },
    ));
    if let Some(selector) = allocation.get("nodeSelector") {
        errors.extend(validate_node_selector(selector, &path.child("nodeSelector")));
    }
    errors
}

fn validate_device_id(device: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = csi_driver::validate_name(json::text(device, "driver"), &path.child("driver"));
    errors.extend(dra::validate_pool_name(json::text(device, "pool"), &path.child("pool")));
    errors.extend(dra::validate_dns_label(device, "device", path));
    errors.extend(FieldError::check_optional(device, "shareID", path, validate_uuid));
    errors
}

fn validate_uuid(text: &str) -> Vec<String> {
    let is_hex = text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f' | b'-'));
    if is_hex && text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return Vec::new();
    }
    let detail = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";
    vec![detail.to_owned()]
}

fn validate_devices(claim: &Value) -> Vec<FieldError> {
    let (allocated, path) = (allocated_devices(claim), FieldPath::new("status"));
    validate_unique_list(
        json::get(claim, "status"),
        ("devices", &DEVICE_ID_FIELDS),
        usize::MAX,
        &path,
        |device, path| {
            let mut errors = validate_device_id(device, path);
            let id = device_id(device);
            if !allocated.contains(&id) {
                errors.push(FieldError::invalid(
                    path.clone(),
                    id[..3].join("/"),
                    "must be an allocated device in the claim",
                ));
            }
            let n_conditions = json::list(device, "conditions").len();
            if n_conditions > CONDITIONS_MAX {
                errors.push(FieldError::too_many(
                    path.child("conditions"),
                    n_conditions,
                    CONDITIONS_MAX,
                ));
            }
            errors.extend(conditions::validate(device, path));
            if let Some(data) = device.get("data").filter(|it| !it.is_null()) {
                errors.extend(dra::validate_json(data, path.child("data")));
            }
            errors.extend(validate_network(
                json::get(device, "networkData"),
                &path.child("networkData"),
            ));
            errors
        },
    )
}

fn validate_network(data: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate_unique_list(data, ("ips", &[""]), IPS_MAX, path, |it, path| {
        FieldError::check(path, json::text(it, ""), names::interface_address)
    });
    for (field, bytes_max) in [("interfaceName", 256), ("hardwareAddress", 128)] {
        if json::text(data, field).len() > bytes_max {
            errors.push(FieldError::too_long(path.child(field), bytes_max));
        }
    }
    errors
}
