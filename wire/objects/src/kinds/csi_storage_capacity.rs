//! CSIStorageCapacity: the available capacity of a StorageClass in one topology segment.

use kactor_json::{Value, json};

use super::pod::warnings::node_labels;
use crate::descriptor::{Kind, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;
use crate::printer::Printer;
use crate::quantity;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "CSIStorageCapacity",
    resource: "csistoragecapacities",
    singular: "csistoragecapacity",
    storage: Storage::new(
        "storage.k8s.io",
        "storage.k8s.io/v1",
        "csistoragecapacities",
        "CSIStorageCapacity",
    ),
    strategy: STRATEGY,
    printer: Printer::CREATED_AT,
    ..Kind::DEFAULT
}];

const QUANTITY_FIELDS: [&str; 2] = ["capacity", "maximumVolumeSize"];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |capacity| {
        for field in QUANTITY_FIELDS {
            if let Some(amount) = json::find_mut(capacity, field)
                && let Ok(it) = quantity::from_json(amount)
            {
                *amount = json!(it.to_string());
            }
        }
    },
    validate: |capacity| {
        let class = json::text(capacity, "storageClassName");
        let messages = names::dns1123_subdomain(class);
        let mut errors =
            FieldError::each_invalid(&FieldPath::new("storageClassName"), class, messages);
        errors.extend(QUANTITY_FIELDS.iter().filter_map(|it| validate_quantity(capacity, it)));
        let topology = json::get(capacity, "nodeTopology");
        errors.extend(labels::validate(topology, &FieldPath::new("nodeTopology")));
        errors
    },
    validate_update: |new, old| {
        ["nodeTopology", "storageClassName"]
            .iter()
            .filter_map(|it| meta::validate::validate_immutable(new, old, it, &FieldPath::new(it)))
            .collect()
    },
    warnings: |capacity, _| {
        node_labels::for_selector(
            json::get(capacity, "nodeTopology"),
            &FieldPath::new("nodeTopology"),
        )
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

fn validate_quantity(capacity: &Value, field: &str) -> Option<FieldError> {
    let (amount, path) = (json::get(capacity, field), FieldPath::new(field));
    if amount.is_null() {
        return None;
    }
    match quantity::from_json(amount) {
        Ok(it) if it.is_negative() && field == "capacity" => {
            let detail = "must be greater than or equal to 0";
            Some(FieldError::invalid(path, it.to_string(), detail))
        }
        Ok(_) => None,
        Err(detail) => Some(FieldError::invalid(path, amount.clone(), detail.to_string())),
    }
}
