//! PriorityLevelConfiguration: the API server's concurrency limit for a priority level, and how excess requests are
//! handled.

use kactor_json::{Value, json};

use super::flow_schema::validate_conditions;
use crate::descriptor::{Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const KIND: &str = "PriorityLevelConfiguration";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: KIND,
    resource: "prioritylevelconfigurations",
    singular: "prioritylevelconfiguration",
    scope: Scope::Cluster,
    subresources: &[Subresource::status(GROUP, "v1", KIND, STATUS)],
    storage: Storage::new(
        GROUP,
        "flowcontrol.apiserver.k8s.io/v1",
        "prioritylevelconfigurations",
        KIND,
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const EXEMPT: &str = "Exempt";
const LIMITED: &str = "Limited";
const QUEUES_MAX: i64 = 10_000_000;
/// The maximum number of flow hash bits that shuffle sharding may use.
const ENTROPY_BITS_MAX: f64 = 60.0;

const STRATEGY: Strategy = Strategy {
    apply_defaults: |level| {
        let spec = json::entry_mut(level, "spec");
        if json::text(spec, "type") == EXEMPT {
            json::default_if_empty(spec, "exempt.nominalConcurrencyShares", 0);
            json::default_if_empty(spec, "exempt.lendablePercent", 0);
        }
        if let Some(limited) = json::find_mut(spec, "limited") {
            json::default_if_empty(limited, "nominalConcurrencyShares", 30);
            json::default_if_empty(limited, "lendablePercent", 0);
        }
        if let Some(queuing) = json::find_mut(spec, "limited.limitResponse.queuing") {
            for (field, value) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
                if json::integer(queuing, field).unwrap_or(0) == 0 {
                    json::set(queuing, field, value);
                }
            }
        }
    },
    prepare_create: |level| {
        preparation::reset_status(level);
        meta::set_generation(level, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, _| validate_conditions(new),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Type", "Limited or Exempt."),
        Column::text(
            "NominalConcurrencyShares",
            "Its share of the API server's concurrency limit.",
        ),
        Column::text("Queues", "Number of queues."),
        Column::text("HandSize", "Number of queues that one flow is sharded over."),
        Column::text("QueueLengthLimit", "Maximum number of requests in one queue."),
        Column::AGE,
    ],
    cells: |level, now| {
        let count = |field| match json::get(json::get(level, "spec.limited"), field) {
            Value::Null => json!("<none>"),
            it => it.clone(),
        };
        vec![
            json!(meta::name(level)),
            json!(json::text(level, "spec.type")),
            count("nominalConcurrencyShares"),
            count("limitResponse.queuing.queues"),
            count("limitResponse.queuing.handSize"),
            count("limitResponse.queuing.queueLengthLimit"),
            printer::age(level, now),
        ]
    },
};

fn validate(level: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(level, "spec"), FieldPath::new("spec"));
    let level_type = json::text(spec, "type");
    let (limited, exempt) = (json::get(spec, "limited"), json::get(spec, "exempt"));
    let (limited_path, exempt_path) = (path.child("limited"), path.child("exempt"));
    let mut errors = Vec::new();
    if (meta::name(level) == "exempt") != (level_type == EXEMPT) {
        let detail = "type must be 'Exempt' if and only if name is 'exempt'";
        errors.push(FieldError::invalid(path.child("type"), level_type, detail));
    }
    match level_type {
        EXEMPT => {
            if !limited.is_null() {
                let detail = "must be nil if the type is not Limited";
                errors.push(FieldError::forbidden(limited_path, detail));
            }
            errors.extend(validate_shares(exempt, &exempt_path));
        }
        LIMITED => {
            if !exempt.is_null() {
                let detail = "must be nil if the type is Limited";
                errors.push(FieldError::forbidden(exempt_path, detail));
            }
            if limited.is_null() {
                let detail = "must not be empty when type is Limited";
                errors.push(FieldError::required(limited_path, detail));
            } else {
                errors.extend(validate_shares(limited, &limited_path));
                errors
                    .extend(validate_limit_response(limited, &limited_path.child("limitResponse")));
            }
        }
        other => {
            errors.push(FieldError::not_supported(path.child("type"), other, &[EXEMPT, LIMITED]));
        }
    }
    errors.extend(validate_conditions(level));
    errors
}

fn validate_shares(config: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, max, detail) in [
        ("nominalConcurrencyShares", i64::MAX, "must be a non-negative integer"),
        ("lendablePercent", 100, "must be between 0 and 100, inclusive"),
        ("borrowingLimitPercent", i64::MAX, "if specified, must be a non-negative integer"),
    ] {
        let value = json::integer(config, field).unwrap_or(0);
        if !(0..=max).contains(&value) {
            errors.push(FieldError::invalid(path.child(field), value, detail));
        }
    }
    errors
}

/// Validates `limitResponse`, which decides whether excess requests are queued or rejected.
fn validate_limit_response(limited: &Value, path: &FieldPath) -> Vec<FieldError> {
    let response = json::get(limited, "limitResponse");
    let (queuing, queuing_path) = (json::get(response, "queuing"), path.child("queuing"));
    match (json::text(response, "type"), queuing.is_null()) {
        ("Reject", true) => Vec::new(),
        ("Reject", false) => {
            let detail = "must be nil if limited.limitResponse.type is not Limited";
            vec![FieldError::forbidden(queuing_path, detail)]
        }
        ("Queue", true) => {
            let detail = "must not be empty if limited.limitResponse.type is Limited";
            vec![FieldError::required(queuing_path, detail)]
        }
        ("Queue", false) => validate_queuing(queuing, &queuing_path),
        (other, _) => {
            vec![FieldError::not_supported(path.child("type"), other, &["Queue", "Reject"])]
        }
    }
}

fn validate_queuing(queuing: &Value, path: &FieldPath) -> Vec<FieldError> {
    let count = |field: &str| json::integer(queuing, field).unwrap_or(0);
    let (queues, hand_size) = (count("queues"), count("handSize"));
    let mut errors = Vec::new();
    let mut invalid = |field: &str, detail: String| {
        errors.push(FieldError::invalid(path.child(field), count(field), detail));
    };
    if count("queueLengthLimit") <= 0 {
        invalid("queueLengthLimit", "must be positive".to_owned());
    }
    if queues <= 0 {
        invalid("queues", "must be positive".to_owned());
    } else if queues > QUEUES_MAX {
        invalid("queues", format!("must not be greater than {QUEUES_MAX}"));
    }
    if hand_size <= 0 {
        invalid("handSize", "must be positive".to_owned());
    } else if hand_size > queues {
        invalid("handSize", format!("should not be greater than queues ({queues})"));
    } else if entropy_bits(queues, hand_size) > ENTROPY_BITS_MAX {
        let detail = format!(
            "required entropy bits of deckSize {queues} and handSize {hand_size} should not be greater than {ENTROPY_BITS_MAX}"
        );
        invalid("handSize", detail);
    }
    errors
}

/// The number of flow hash bits needed to pick `hand_size` queues.
fn entropy_bits(queues: i64, hand_size: i64) -> f64 {
    ((queues as f64).log2() * hand_size as f64).ceil()
}
