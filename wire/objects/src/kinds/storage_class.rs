//! StorageClass: the provisioner and parameters for dynamically provisioned volumes. The fields that affect existing
//! volumes are immutable.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::pod::warnings::node_labels;
use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "StorageClass",
    resource: "storageclasses",
    singular: "storageclass",
    scope: Scope::Cluster,
    short_names: &["sc"],
    storage: Storage::new("storage.k8s.io", "storage.k8s.io/v1", "storageclasses", "StorageClass"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |class| {
        json::default_if_empty(class, "reclaimPolicy", "Delete");
        json::default_if_missing(class, "volumeBindingMode", "Immediate");
    },
    validate,
    validate_update: |new, old| {
        ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"]
            .iter()
            .filter_map(|it| meta::validate::validate_immutable(new, old, it, &FieldPath::new(it)))
            .collect()
    },
    warnings: |class, _| {
        let mut warnings = Vec::new();
        for (index, term) in json::list(class, "allowedTopologies").iter().enumerate() {
            let path =
                FieldPath::new("allowedTopologies").index(index).child("matchLabelExpressions");
            for (index, it) in json::list(term, "matchLabelExpressions").iter().enumerate() {
                let path = path.index(index).child("key");
                warnings.extend(node_labels::for_key(json::text(it, "key"), &path));
            }
        }
        warnings
    },
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Provisioner", "The provisioner of the volumes."),
        Column::text("ReclaimPolicy", "What happens to a volume when its PVC is deleted."),
        Column::text("VolumeBindingMode", "When volumes are provisioned and bound."),
        Column::text("AllowVolumeExpansion", "Whether volumes can be expanded."),
        Column::AGE,
    ],
    cells: |class, now| {
        let is_default = [
            "storageclass.kubernetes.io/is-default-class",
            "storageclass.beta.kubernetes.io/is-default-class",
        ]
        .iter()
        .any(|it| meta::annotation(class, it) == Some("true"));
        let name = match is_default {
            true => format!("{} (default)", meta::name(class)),
            false => meta::name(class).to_owned(),
        };
        vec![
            json!(name),
            json!(json::text(class, "provisioner")),
            json!(json::text(class, "reclaimPolicy")),
            json!(json::text(class, "volumeBindingMode")),
            json!(json::is_true(class, "allowVolumeExpansion")),
            printer::age(class, now),
        ]
    },
};

/// Checks that an immutable field of a VolumeAttributesClass is unchanged.
pub(super) fn validate_unchanged(new: &Value, old: &Value, field: &str) -> Option<FieldError> {
    let (new, old) = (json::get(new, field), json::get(old, field));
    let is_same = new == old || (json::is_empty(new) && json::is_empty(old));
    let detail = format!("updates to {field} are forbidden.");
    (!is_same).then(|| FieldError::forbidden(FieldPath::new(field), detail))
}

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = validate_provisioner(class, "provisioner");
    errors.extend(validate_parameters(class));
    for (field, supported) in [
        ("reclaimPolicy", ["Delete", "Retain"]),
        ("volumeBindingMode", ["Immediate", "WaitForFirstConsumer"]),
    ] {
        let value = json::text(class, field);
        if !supported.contains(&value) {
            errors.push(FieldError::not_supported(FieldPath::new(field), value, &supported));
        }
    }
    errors.extend(validate_topologies(json::list(class, "allowedTopologies")));
    errors
}

pub(super) fn validate_provisioner(class: &Value, field: &str) -> Vec<FieldError> {
    FieldError::check_required(class, field, &FieldPath::ROOT, |name| {
        names::qualified_name(&name.to_lowercase())
    })
}

const PARAMETERS_MAX: usize = 512;
const PARAMETER_BYTES_MAX: usize = 256 * 1024;

/// Validates the `parameters` that are passed to the driver.
pub(super) fn validate_parameters(class: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("parameters");
    let (mut errors, mut bytes, mut n_parameters) = (Vec::new(), 0, 0);
    for (key, value) in json::entries(class, "parameters") {
        if key.is_empty() {
            errors.push(FieldError::invalid(path.clone(), key, "field can not be empty."));
        }
        bytes += key.len() + value.as_str().map_or(0, str::len);
        n_parameters += 1;
    }
    if n_parameters > PARAMETERS_MAX {
        errors.push(FieldError::too_long(path.clone(), PARAMETERS_MAX));
    }
    if bytes > PARAMETER_BYTES_MAX {
        errors.push(FieldError::too_long(path, PARAMETER_BYTES_MAX));
    }
    errors
}

fn validate_topologies(terms: &[Value]) -> Vec<FieldError> {
    let path = FieldPath::new("allowedTopologies");
    let (mut errors, is_duplicate) = (Vec::new(), json::mark_duplicates(terms));
    for (term_index, term) in terms.iter().enumerate() {
        let path = path.index(term_index).child("matchLabelExpressions");
        let mut keys = BTreeSet::new();
        for (index, it) in json::list(term, "matchLabelExpressions").iter().enumerate() {
            let (path, key) = (path.index(index), json::text(it, "key"));
            let values = json::list(it, "values");
            if values.is_empty() {
                errors.push(FieldError::required(path.child("values"), ""));
            }
            let is_duplicate = json::mark_duplicates(values);
            for (index, value) in
                values.iter().enumerate().filter(|(index, _)| is_duplicate[*index])
            {
                errors
                    .push(FieldError::duplicate(path.child("values").index(index), value.clone()));
            }
            let key_path = path.child("key");
            errors.extend(FieldError::each_invalid(&key_path, key, names::qualified_name(key)));
            if !keys.insert(key) {
                errors.push(FieldError::duplicate(key_path, key));
            }
        }
        // Upstream also reports an empty term as a duplicate.
        if is_duplicate[term_index] || keys.is_empty() {
            errors.push(FieldError::duplicate(path, ""));
        }
    }
    errors
}
