//! MutatingWebhookConfiguration and ValidatingWebhookConfiguration: the admission webhooks called before a write.
//!
//! Both are lists of webhooks with the same fields, except that only mutating webhooks can be reinvoked. Matching
//! requests to webhooks is done in kactor-api (`webhooks.rs`).

use kactor_json::{Value, json};

use super::client_config::DEFAULT_SERVICE_PORT;
use crate::descriptor::{Kind, Scope, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) mod validate;

use validate::WebhookType;

pub const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        kind: "MutatingWebhookConfiguration",
        resource: "mutatingwebhookconfigurations",
        singular: "mutatingwebhookconfiguration",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "mutatingwebhookconfigurations",
            "MutatingWebhookConfiguration",
        ),
        strategy: Strategy {
            apply_defaults: |configuration| {
                apply_defaults(configuration);
                for webhook in json::each_mut(configuration, "webhooks") {
                    json::default_if_missing(webhook, "reinvocationPolicy", "Never");
                }
            },
            validate: |configuration| validate::validate(configuration, WebhookType::Mutating),
            ..BASE_STRATEGY
        },
        ..BASE_KIND
    },
    Kind {
        kind: "ValidatingWebhookConfiguration",
        resource: "validatingwebhookconfigurations",
        singular: "validatingwebhookconfiguration",
        storage: Storage::new(
            GROUP,
            API_VERSION,
            "validatingwebhookconfigurations",
            "ValidatingWebhookConfiguration",
        ),
        strategy: Strategy {
            apply_defaults,
            validate: |configuration| validate::validate(configuration, WebhookType::Validating),
            ..BASE_STRATEGY
        },
        ..BASE_KIND
    },
];

const BASE_KIND: Kind = Kind {
    group: GROUP,
    scope: Scope::Cluster,
    categories: &["api-extensions"],
    printer: PRINTER,
    ..Kind::DEFAULT
};

const BASE_STRATEGY: Strategy = Strategy {
    prepare_create: |configuration| meta::set_generation(configuration, 1),
    prepare_update: |new, old| {
        let changed = json::get(new, "webhooks") != json::get(old, "webhooks");
        preparation::bump_generation(new, old, changed);
    },
    validate_create: reserved_name_errors,
    warnings: reserved_name_warnings,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

/// The names of webhook configurations, policies and bindings from files end with this, and no others may.
pub const STATIC_NAME_SUFFIX: &str = ".static.k8s.io";

fn reserved_name_problem(object: &Value) -> Option<String> {
    let detail =
        "are reserved for static manifest-based configurations and cannot be managed via the API";
    let is_reserved = meta::name(object).ends_with(STATIC_NAME_SUFFIX);
    is_reserved.then(|| format!("names ending with {STATIC_NAME_SUFFIX:?} {detail}"))
}

/// Rejects a new object with a reserved name. Applies to all kinds in this group.
pub fn reserved_name_errors(object: &Value) -> Vec<FieldError> {
    let invalid = |detail: String| {
        FieldError::invalid(FieldPath::new("metadata").child("name"), meta::name(object), detail)
    };
    reserved_name_problem(object).map(invalid).into_iter().collect()
}

/// An object that was created before its name was reserved can still be updated.
pub(super) fn reserved_name_warnings(object: &Value, _: Option<&Value>) -> Vec<String> {
    reserved_name_problem(object).map(|it| format!("metadata.name: {it}")).into_iter().collect()
}

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Webhooks", "Number of webhooks in the configuration."),
        Column::AGE,
    ],
    cells: |configuration, now| {
        vec![
            json!(meta::name(configuration)),
            json!(json::list(configuration, "webhooks").len()),
            printer::age(configuration, now),
        ]
    },
};

fn apply_defaults(configuration: &mut Value) {
    for webhook in json::each_mut(configuration, "webhooks") {
        json::default_if_missing(webhook, "failurePolicy", "Fail");
        json::default_if_missing(webhook, "matchPolicy", "Equivalent");
        json::default_if_empty(webhook, "namespaceSelector", json!({}));
        json::default_if_empty(webhook, "objectSelector", json!({}));
        json::default_if_empty(webhook, "timeoutSeconds", 10);
        if let Some(service) = json::find_mut(webhook, "clientConfig.service") {
            json::default_if_empty(service, "port", DEFAULT_SERVICE_PORT);
        }
        for rule in json::each_mut(webhook, "rules") {
            json::default_if_missing(rule, "scope", "*");
        }
    }
}
