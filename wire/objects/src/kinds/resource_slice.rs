//! ResourceSlices: devices that a driver has, in pools, and the nodes that reach them.

use serde_json::{Value, json};

use super::pod::validate::node_selector;
use super::{csi_driver, device_terms};
use crate::field_error::{FieldError, Path};
use crate::fields::SelectableField;
use crate::meta;
use crate::names;
use crate::quantity;
use crate::registry::{Kind, Scope, Storage, Strategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "resource.k8s.io",
    kind: "ResourceSlice",
    resource: "resourceslices",
    singular: "resourceslice",
    scope: Scope::Cluster,
    storage: Storage::of(
        "resource.k8s.io",
        "resource.k8s.io/v1",
        "resourceslices",
        "ResourceSlice",
    ),
    strategy: STRATEGY,
    fields: &[SelectableField::text(&["spec.driver"]), SelectableField::text(&["spec.nodeName"])],
    printer: PRINTER,
    ..Kind::PLAIN
}];

const DEVICES_MAX: usize = 128;
/// Where devices have taints or share counters.
const TAINTED_DEVICES_MAX: usize = 64;
const COUNTERS_MAX: usize = 8;
/// Attributes and capacities of one device together.
const ATTRIBUTES_MAX: usize = 32;
const PLACES: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

const STRATEGY: Strategy = Strategy {
    default: |slice| {
        for device in tree::each_mut(slice, "spec.devices") {
            print_amounts(device, "capacity");
            tree::each_mut(device, "consumesCounters").for_each(|it| print_amounts(it, "counters"));
        }
        tree::each_mut(slice, "spec.sharedCounters").for_each(|it| print_amounts(it, "counters"));
    },
    prepare_create: |slice| {
        meta::put_generation(slice, 1);
        date_taints(slice);
    },
    prepare_update: |new, old| {
        writes::bump_generation(new, old, tree::at(new, "spec") != tree::at(old, "spec"));
    },
    validate,
    warnings: |slice, _| {
        let driver = tree::text(slice, "spec.driver");
        if driver == driver.to_lowercase() {
            return Vec::new();
        }
        let why = "contains uppercase characters";
        vec![format!("spec.driver: driver names should be lowercase; {driver:?} {why}")]
    },
    validate_update: |new, old| {
        ["spec.driver", "spec.nodeName", "spec.pool.name"]
            .iter()
            .filter_map(|it| meta::validate::immutable(new, old, it, &Path::new(it)))
            .collect()
    },
    ..Strategy::PLAIN
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Node", "The node that has the devices."),
        Column::text("Driver", "The driver that has them."),
        Column::text("Pool", "The pool that they are in."),
        Column::AGE,
    ],
    cells: |slice, now| {
        let text = |path| json!(tree::text(slice, path));
        vec![
            json!(meta::name(slice)),
            text("spec.nodeName"),
            text("spec.driver"),
            text("spec.pool.name"),
            table::age(slice, now),
        ]
    },
};

/// Amounts are as Kubernetes prints them, however they were written.
fn print_amounts(of: &mut Value, field: &str) {
    let Some(amounts) = tree::find_mut(of, field).and_then(Value::as_object_mut) else { return };
    for it in amounts.values_mut() {
        if let Some(value) = tree::find_mut(it, "value")
            && let Ok(amount) = quantity::of_json(value)
        {
            *value = json!(amount.to_string());
        }
    }
}

/// A taint of a new slice is as old as the slice, unless it says otherwise.
fn date_taints(slice: &mut Value) {
    let born = tree::text(slice, "metadata.creationTimestamp").to_owned();
    for device in tree::each_mut(slice, "spec.devices") {
        for taint in tree::each_mut(device, "taints") {
            tree::fill(taint, "timeAdded", born.as_str());
        }
    }
}

fn validate(slice: &Value) -> Vec<FieldError> {
    let (spec, path) = (tree::at(slice, "spec"), Path::new("spec"));
    let mut errors = csi_driver::validate_name(tree::text(spec, "driver"), &path.child("driver"));
    errors.extend(validate_pool(tree::at(spec, "pool"), &path.child("pool")));
    errors.extend(validate_place(spec, &path));
    let (devices, of_devices) = (tree::list(spec, "devices"), path.child("devices"));
    let is_special = |it: &Value| {
        ["taints", "consumesCounters"].iter().any(|field| !tree::list(it, field).is_empty())
    };
    let len_max = match devices.iter().any(is_special) {
        true => TAINTED_DEVICES_MAX,
        false => DEVICES_MAX,
    };
    if devices.len() > len_max {
        errors.push(FieldError::too_many(of_devices.clone(), devices.len(), len_max));
    }
    errors.extend(device_terms::validate_unique_names(devices, &of_devices));
    for (at, it) in devices.iter().enumerate() {
        errors.extend(validate_device(it, &of_devices.index(at)));
    }
    let (counters, path) = (tree::list(spec, "sharedCounters"), path.child("sharedCounters"));
    if counters.len() > COUNTERS_MAX {
        errors.push(FieldError::too_many(path.clone(), counters.len(), COUNTERS_MAX));
    }
    errors.extend(device_terms::validate_unique_names(counters, &path));
    errors
}

fn validate_pool(pool: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (name, of_name) = (tree::text(pool, "name"), path.child("name"));
    if name.is_empty() {
        errors.push(FieldError::required(of_name, ""));
    } else {
        let faults = name.split('/').flat_map(names::dns1123_subdomain).collect();
        errors.extend(FieldError::each_invalid(&of_name, name, faults));
    }
    for (field, min, why) in [
        ("resourceSliceCount", 1, "must be greater than zero"),
        ("generation", 0, "must be greater than or equal to zero"),
    ] {
        let count = tree::integer(pool, field).unwrap_or(0);
        if count < min {
            errors.push(FieldError::invalid(path.child(field), count, why));
        }
    }
    errors
}

/// Which nodes reach the devices: said in one way only.
fn validate_place(spec: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let is_said = |field: &&&str| match tree::at(spec, field) {
        Value::Bool(it) => *it,
        it => !tree::is_empty(it),
    };
    let said: Vec<String> = PLACES.iter().filter(is_said).map(|it| format!("`{it}`")).collect();
    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match said.len() {
        0 => errors.push(FieldError::required(path.clone(), why)),
        1 => {}
        _ => {
            let (said, why) =
                (format!("{{{}}}", said.join(", ")), format!("{why}, but multiple fields are set"));
            errors.push(FieldError::invalid(path.clone(), said, why));
        }
    }
    let node = tree::text(spec, "nodeName");
    if !node.is_empty() {
        let faults = names::dns1123_subdomain(node);
        errors.extend(FieldError::each_invalid(&path.child("nodeName"), node, faults));
    }
    let selector = tree::at(spec, "nodeSelector");
    if !selector.is_null() {
        errors.extend(node_selector(selector, &path.child("nodeSelector")));
        let terms = tree::list(selector, "nodeSelectorTerms");
        if terms.len() > 1 {
            let why = "must have exactly one node selector term";
            let path = path.child("nodeSelector.nodeSelectorTerms");
            errors.push(FieldError::invalid(path, terms.to_vec(), why));
        }
    }
    errors
}

fn validate_device(device: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let n_attributes =
        tree::entries(device, "attributes").count() + tree::entries(device, "capacity").count();
    if n_attributes > ATTRIBUTES_MAX {
        let why = format!(
            "the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}"
        );
        errors.push(FieldError::invalid(path.clone(), n_attributes, why));
    }
    for (name, attribute) in tree::entries(device, "attributes") {
        let path = path.child("attributes").key(name);
        match tree::entries(attribute, "").count() {
            0 => errors.push(FieldError::required(path, "exactly one value must be specified")),
            1 => {}
            _ => {
                let why = "exactly one value must be specified";
                errors.push(FieldError::invalid(path, attribute.clone(), why));
            }
        }
    }
    for (at, taint) in tree::list(device, "taints").iter().enumerate() {
        let path = path.child("taints").index(at);
        let (key, effect) = (tree::text(taint, "key"), tree::text(taint, "effect"));
        errors.extend(FieldError::each_invalid(
            &path.child("key"),
            key,
            names::qualified_name(key),
        ));
        let known = ["NoExecute", "NoSchedule", "None"];
        if effect.is_empty() {
            errors.push(FieldError::required(path.child("effect"), ""));
        } else if !known.contains(&effect) {
            errors.push(FieldError::not_supported(path.child("effect"), effect, &known));
        }
    }
    errors
}
