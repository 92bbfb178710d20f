//! Lease: its holder and renewal time. Used for node heartbeats and leader election.

use kactor_json::{Value, json};

use crate::descriptor::{CreateOnUpdate, Kind, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "coordination.k8s.io",
    kind: "Lease",
    resource: "leases",
    singular: "lease",
    storage: Storage::new("coordination.k8s.io", "coordination.k8s.io/v1", "leases", "Lease"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    validate,
    disabled_fields: &["spec.strategy", "spec.preferredHolder"],
    create_on_update: CreateOnUpdate::Allow,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Holder", "The identity of the lease holder."),
        Column::AGE,
    ],
    cells: |lease, now| {
        vec![
            json!(meta::name(lease)),
            json!(json::text(lease, "spec.holderIdentity")),
            printer::age(lease, now),
        ]
    },
};

fn validate(lease: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec");
    let mut errors = Vec::new();
    if let Some(seconds @ ..=0) = json::integer(lease, "spec.leaseDurationSeconds") {
        let detail = "must be greater than 0";
        errors.push(FieldError::invalid(path.child("leaseDurationSeconds"), seconds, detail));
    }
    if let Some(transitions @ ..0) = json::integer(lease, "spec.leaseTransitions") {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(path.child("leaseTransitions"), transitions, detail));
    }
    let strategy = json::text(lease, "spec.strategy");
    let preferred = json::text(lease, "spec.preferredHolder");
    if !preferred.is_empty() && strategy.is_empty() {
        let detail = "may only be specified if `strategy` is defined";
        errors.push(FieldError::forbidden(path.child("preferredHolder"), detail));
    }
    errors
}
