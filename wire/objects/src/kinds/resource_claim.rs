//! ResourceClaim and ResourceClaimTemplate: the devices that pods request, their allocation and their consumers.

use kactor_json::{Value, json};

use super::dra;
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod status;

const GROUP: &str = "resource.k8s.io";
const API_VERSION: &str = "resource.k8s.io/v1";

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        group: GROUP,
        kind: "ResourceClaim",
        resource: "resourceclaims",
        singular: "resourceclaim",
        subresources: &[Subresource::status(GROUP, "v1", "ResourceClaim", STATUS)],
        storage: Storage::new(GROUP, API_VERSION, "resourceclaims", "ResourceClaim"),
        strategy: STRATEGY,
        printer: PRINTER,
        ..Kind::DEFAULT
    },
    Kind {
        group: GROUP,
        kind: "ResourceClaimTemplate",
        resource: "resourceclaimtemplates",
        singular: "resourceclaimtemplate",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "resourceclaimtemplates",
            "ResourceClaimTemplate",
        ),
        strategy: TEMPLATE_STRATEGY,
        ..Kind::DEFAULT
    },
];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |claim| {
        if let Some(devices) = json::find_mut(claim, "spec.devices") {
            dra::default_requests(devices);
        }
        let results = "status.allocation.devices.results";
        json::each_mut(claim, results).for_each(dra::default_tolerations);
    },
    disabled_fields: &[
        "spec.devices.requests.*.exactly.derivedAttributes",
        "spec.devices.requests.*.firstAvailable.*.derivedAttributes",
        "status.allocation.devices.results.*.skipNodeOperations",
    ],
    prepare_create: preparation::reset_status,
    prepare_update: |new, old| json::copy(new, old, "status"),
    // The spec is immutable, so it is validated only on create.
    validate_create: |claim| {
        dra::validate_device_claim(
            json::get(claim, "spec.devices"),
            &FieldPath::new("spec.devices"),
        )
    },
    validate_update: validate_spec_unchanged,
    ..Strategy::DEFAULT
};

const TEMPLATE_STRATEGY: Strategy = Strategy {
    apply_defaults: |template| {
        if let Some(devices) = json::find_mut(template, "spec.spec.devices") {
            dra::default_requests(devices);
        }
    },
    disabled_fields: &[
        "spec.spec.devices.requests.*.exactly.derivedAttributes",
        "spec.spec.devices.requests.*.firstAvailable.*.derivedAttributes",
    ],
    validate_create: |template| {
        let devices = json::get(template, "spec.spec.devices");
        let mut errors = meta::validate::validate_template_metadata(
            json::get(template, "spec"),
            &FieldPath::new("spec.metadata"),
        );
        errors.extend(dra::validate_device_claim(devices, &FieldPath::new("spec.spec.devices")));
        errors
    },
    validate_update: validate_spec_unchanged,
    ..Strategy::DEFAULT
};

fn validate_spec_unchanged(new: &Value, old: &Value) -> Vec<FieldError> {
    meta::validate::validate_immutable(new, old, "spec", &FieldPath::new("spec"))
        .into_iter()
        .collect()
}

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: status::prepare, validate: status::validate };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("State", "The allocation and reservation state."),
        Column::AGE,
    ],
    cells: |claim, now| {
        let is_terminating = meta::is_terminating(claim);
        let mut states = Vec::new();
        if is_terminating {
            states.push("deleted");
        }
        if !json::get(claim, "status.allocation").is_null() {
            states.push("allocated");
            if !json::list(claim, "status.reservedFor").is_empty() {
                states.push("reserved");
            }
        } else if !is_terminating {
            states.push("pending");
        }
        vec![json!(meta::name(claim)), json!(states.join(",")), printer::age(claim, now)]
    },
};
