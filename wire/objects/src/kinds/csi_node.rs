//! CSINode: the CSI drivers on a node, and each driver's ID for that node.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::{Value, json};

use super::csi_driver;
use crate::descriptor::{Kind, Scope, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "CSINode",
    resource: "csinodes",
    singular: "csinode",
    scope: Scope::Cluster,
    storage: Storage::new("storage.k8s.io", "storage.k8s.io/v1", "csinodes", "CSINode"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const NODE_ID_BYTES_MAX: usize = 256;

const STRATEGY: Strategy = Strategy {
    disabled_fields: &["status.storageHealth"],
    validate,
    validate_update: |new, old| {
        let drivers = json::list(new, "spec.drivers").iter();
        let drivers: BTreeMap<&str, &Value> =
            drivers.map(|it| (json::text(it, "name"), it)).collect();
        let path = FieldPath::new("spec.drivers");
        let mut errors = Vec::new();
        for old_driver in json::list(old, "spec.drivers") {
            let new_driver = drivers.get(json::text(old_driver, "name")).copied();
            let is_changed = |it: &&Value| {
                ["nodeID", "topologyKeys"]
                    .iter()
                    .any(|field| it.get(field) != old_driver.get(field))
            };
            // To change these fields, a driver must be removed and registered again.
            if let Some(changed) = new_driver.filter(is_changed) {
                let detail = meta::validate::FIELD_IS_IMMUTABLE;
                errors.push(FieldError::invalid(path.clone(), changed.clone(), detail));
            }
        }
        errors
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Drivers", "Number of drivers on the node."),
        Column::AGE,
    ],
    cells: |node, now| {
        vec![
            json!(meta::name(node)),
            json!(json::list(node, "spec.drivers").len()),
            printer::age(node, now),
        ]
    },
};

fn validate(node: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, driver) in json::list(node, "spec.drivers").iter().enumerate() {
        let path = FieldPath::new("spec.drivers").index(index);
        let (name, id) = (json::text(driver, "name"), json::text(driver, "nodeID"));
        errors.extend(csi_driver::validate_name(name, &path.child("name")));
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(path.child("name"), name));
        }
        seen.insert(name);
        if id.is_empty() {
            errors.push(FieldError::required(path.child("nodeID"), ""));
        } else if id.len() > NODE_ID_BYTES_MAX {
            let detail = format!("must be {NODE_ID_BYTES_MAX} characters or less");
            errors.push(FieldError::invalid(path.child("nodeID"), id, detail));
        }
        if let Some(count @ ..0) = json::integer(driver, "allocatable.count") {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(path.child("allocatable.count"), count, detail));
        }
        // Upstream reports topology key errors at the driver's path.
        let keys = json::list(driver, "topologyKeys");
        let mut seen = BTreeSet::new();
        for text in keys.iter().map(|it| it.as_str().unwrap_or("")) {
            if text.is_empty() {
                errors.push(FieldError::required(path.clone(), ""));
            }
            if !seen.insert(text) {
                errors.push(FieldError::duplicate(path.clone(), text));
            }
            errors.extend(FieldError::each_invalid(&path, text, names::qualified_name(text)));
        }
    }
    errors
}
