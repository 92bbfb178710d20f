//! VolumeAttributesClass: mutable volume attributes, such as throughput, that a PVC can select.

use kactor_json::json;

use super::storage_class;
use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "VolumeAttributesClass",
    resource: "volumeattributesclasses",
    singular: "volumeattributesclass",
    scope: Scope::Cluster,
    short_names: &["vac"],
    storage: Storage::new(
        "storage.k8s.io",
        "storage.k8s.io/v1",
        "volumeattributesclasses",
        "VolumeAttributesClass",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    validate: |class| {
        let mut errors = storage_class::validate_provisioner(class, "driverName");
        if json::entries(class, "parameters").next().is_none() {
            let detail = "must contain at least one key/value pair";
            errors.push(FieldError::required(FieldPath::new("parameters"), detail));
        }
        errors.extend(storage_class::validate_parameters(class));
        errors
    },
    validate_update: |new, old| {
        ["driverName", "parameters"]
            .iter()
            .filter_map(|it| storage_class::validate_unchanged(new, old, it))
            .collect()
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("DriverName", "The CSI driver that the attributes apply to."),
        Column::AGE,
    ],
    cells: |class, now| {
        vec![
            json!(meta::name(class)),
            json!(json::text(class, "driverName")),
            printer::age(class, now),
        ]
    },
};
