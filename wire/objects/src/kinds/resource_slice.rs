//! ResourceSlice: the devices that a DRA driver publishes, their pool, and the nodes that can access them.

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, SelectableField, Storage, Strategy};
use crate::field_error::FieldPath;
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};
use crate::quantity;

mod capacity;
mod validate;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "resource.k8s.io",
    kind: "ResourceSlice",
    resource: "resourceslices",
    singular: "resourceslice",
    scope: Scope::Cluster,
    storage: Storage::new(
        "resource.k8s.io",
        "resource.k8s.io/v1",
        "resourceslices",
        "ResourceSlice",
    ),
    strategy: STRATEGY,
    selectable_fields: &[
        SelectableField::text(&["spec.driver"]),
        SelectableField::text(&["spec.nodeName"]),
    ],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |slice| {
        for device in json::each_mut(slice, "spec.devices") {
            canonicalize_values(device, "capacity");
            json::each_mut(device, "consumesCounters")
                .for_each(|it| canonicalize_values(it, "counters"));
        }
        json::each_mut(slice, "spec.sharedCounters")
            .for_each(|it| canonicalize_values(it, "counters"));
    },
    prepare_create: |slice| {
        meta::set_generation(slice, 1);
        let created = json::text(slice, "metadata.creationTimestamp").to_owned();
        set_taint_times(slice, &created);
    },
    set_timestamps: Some(|slice, _, now| set_taint_times(slice, &now.rfc3339())),
    disabled_fields: &[
        "spec.devices.*.attributes.*.bools",
        "spec.devices.*.attributes.*.ints",
        "spec.devices.*.attributes.*.strings",
        "spec.devices.*.attributes.*.versions",
        "spec.devices.*.consumesCounters.*.compatibilityGroups",
        "spec.devices.*.nodeAllocatableResources",
        "spec.partitionTypeAttribute",
        "spec.skipNodeOperations",
    ],
    prepare_update: |new, old| {
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: validate::validate_slice,
    warnings: |slice, _| {
        let driver = json::text(slice, "spec.driver");
        if driver == driver.to_lowercase() {
            return Vec::new();
        }
        let detail = "contains uppercase characters";
        vec![format!("spec.driver: driver names should be lowercase; {driver:?} {detail}")]
    },
    validate_update: |new, old| {
        ["spec.driver", "spec.nodeName", "spec.pool.name"]
            .iter()
            .filter_map(|it| meta::validate::validate_immutable(new, old, it, &FieldPath::new(it)))
            .collect()
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Node", "The node that has the devices."),
        Column::text("Driver", "The driver that publishes the devices."),
        Column::text("Pool", "The pool that the devices belong to."),
        Column::AGE,
    ],
    cells: |slice, now| {
        let text = |path| json!(json::text(slice, path));
        vec![
            json!(meta::name(slice)),
            text("spec.nodeName"),
            text("spec.driver"),
            text("spec.pool.name"),
            printer::age(slice, now),
        ]
    },
};

/// Rewrites the quantities in canonical form.
fn canonicalize_values(parent: &mut Value, field: &str) {
    let Some(amounts) = json::find_mut(parent, field).and_then(Value::as_object_mut) else {
        return;
    };
    for it in amounts.values_mut() {
        json::default_if_empty(it, "value", "0");
        if let Some(value) = json::find_mut(it, "value")
            && let Ok(amount) = quantity::from_json(value)
        {
            *value = json!(amount.to_string());
        }
    }
}

/// Sets `timeAdded` on the taints that lack it, which are the taints that this write added.
fn set_taint_times(slice: &mut Value, now: &str) {
    for device in json::each_mut(slice, "spec.devices") {
        for taint in json::each_mut(device, "taints") {
            json::default_if_empty(taint, "timeAdded", now);
        }
    }
}
