//! CSIStorageCapacities: how much room a class of storage has in a part of the cluster.

use serde_json::{Value, json};

use super::pod::warnings::node_labels;
use crate::field_error::{FieldError, Path};
use crate::labels;
use crate::meta;
use crate::names;
use crate::quantity;
use crate::registry::{Kind, PutWithoutRevision, Storage, Strategy};
use crate::table::{Column, Printer};
use crate::tree;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "CSIStorageCapacity",
    resource: "csistoragecapacities",
    singular: "csistoragecapacity",
    storage: Storage::of(
        "storage.k8s.io",
        "storage.k8s.io/v1",
        "csistoragecapacities",
        "CSIStorageCapacity",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

const AMOUNTS: [&str; 2] = ["capacity", "maximumVolumeSize"];

const STRATEGY: Strategy = Strategy {
    default: |capacity| {
        for field in AMOUNTS {
            if let Some(amount) = tree::find_mut(capacity, field)
                && let Ok(it) = quantity::of_json(amount)
            {
                *amount = json!(it.to_string());
            }
        }
    },
    validate: |capacity| {
        let class = tree::text(capacity, "storageClassName");
        let faults = names::dns1123_subdomain(class);
        let mut errors = FieldError::each_invalid(&Path::new("storageClassName"), class, faults);
        errors.extend(AMOUNTS.iter().filter_map(|it| validate_amount(capacity, it)));
        let topology = tree::at(capacity, "nodeTopology");
        errors.extend(labels::validate(topology, &Path::new("nodeTopology")));
        errors
    },
    validate_update: |new, old| {
        ["nodeTopology", "storageClassName"]
            .iter()
            .filter_map(|it| meta::validate::immutable(new, old, it, &Path::new(it)))
            .collect()
    },
    warnings: |capacity, _| {
        node_labels::of_selector(tree::at(capacity, "nodeTopology"), &Path::new("nodeTopology"))
    },
    put_without_revision: PutWithoutRevision::Refuse,
    ..Strategy::PLAIN
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("StorageClassName", "The class of storage."),
        Column::text("Capacity", "How much room there is."),
    ],
    cells: |capacity, _| {
        vec![
            json!(meta::name(capacity)),
            json!(tree::text(capacity, "storageClassName")),
            json!(tree::text(capacity, "capacity")),
        ]
    },
};

fn validate_amount(capacity: &Value, field: &str) -> Option<FieldError> {
    let (amount, path) = (tree::at(capacity, field), Path::new(field));
    if amount.is_null() {
        return None;
    }
    match quantity::of_json(amount) {
        Ok(it) if it.is_negative() => {
            let why = "must be greater than or equal to 0";
            Some(FieldError::invalid(path, it.to_string(), why))
        }
        Ok(_) => None,
        Err(why) => Some(FieldError::invalid(path, amount.clone(), why.to_string())),
    }
}
