//! MutatingWebhookConfigurations and ValidatingWebhookConfigurations: who is asked before something is written.
//!
//! Both are lists of webhooks with the same fields; only mutating ones may be asked again. Whom they are asked about is
//! kactor-api's business (`webhooks.rs`).

use serde_json::{Value, json};

use super::client_config::SERVICE_PORT;
use crate::meta;
use crate::registry::{Kind, PutWithoutRevision, Scope, Storage, Strategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

pub(crate) mod validate;

use validate::Webhooks;

pub const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        kind: "MutatingWebhookConfiguration",
        resource: "mutatingwebhookconfigurations",
        singular: "mutatingwebhookconfiguration",
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "mutatingwebhookconfigurations",
            "MutatingWebhookConfiguration",
        ),
        strategy: Strategy {
            default: |configuration| {
                default(configuration);
                for webhook in tree::each_mut(configuration, "webhooks") {
                    tree::fill(webhook, "reinvocationPolicy", "Never");
                }
            },
            validate: |configuration| validate::validate(configuration, Webhooks::Mutating),
            ..STRATEGY
        },
        ..PLAIN
    },
    Kind {
        kind: "ValidatingWebhookConfiguration",
        resource: "validatingwebhookconfigurations",
        singular: "validatingwebhookconfiguration",
        storage: Storage::of(
            GROUP,
            API_VERSION,
            "validatingwebhookconfigurations",
            "ValidatingWebhookConfiguration",
        ),
        strategy: Strategy {
            default,
            validate: |configuration| validate::validate(configuration, Webhooks::Validating),
            ..STRATEGY
        },
        ..PLAIN
    },
];

const PLAIN: Kind = Kind {
    group: GROUP,
    scope: Scope::Cluster,
    categories: &["api-extensions"],
    printer: PRINTER,
    ..Kind::PLAIN
};

const STRATEGY: Strategy = Strategy {
    prepare_create: |configuration| meta::put_generation(configuration, 1),
    prepare_update: |new, old| {
        let changed = tree::at(new, "webhooks") != tree::at(old, "webhooks");
        writes::bump_generation(new, old, changed);
    },
    warnings: warn_of_reserved_name,
    put_without_revision: PutWithoutRevision::Refuse,
    ..Strategy::PLAIN
};

/// For all kinds of this group: Kubernetes keeps such names for what its API server reads from files.
pub(super) fn warn_of_reserved_name(object: &Value, _: Option<&Value>) -> Vec<String> {
    const SUFFIX: &str = ".static.k8s.io";
    if !meta::name(object).ends_with(SUFFIX) {
        return Vec::new();
    }
    let why =
        "are reserved for static manifest-based configurations and cannot be managed via the API";
    vec![format!("metadata.name: names ending with {SUFFIX:?} {why}")]
}

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Webhooks", "How many webhooks the configuration has."),
        Column::AGE,
    ],
    cells: |configuration, now| {
        vec![
            json!(meta::name(configuration)),
            json!(tree::list(configuration, "webhooks").len()),
            table::age(configuration, now),
        ]
    },
};

fn default(configuration: &mut Value) {
    for webhook in tree::each_mut(configuration, "webhooks") {
        tree::fill(webhook, "failurePolicy", "Fail");
        tree::fill(webhook, "matchPolicy", "Equivalent");
        tree::fill(webhook, "namespaceSelector", json!({}));
        tree::fill(webhook, "objectSelector", json!({}));
        tree::fill(webhook, "timeoutSeconds", 10);
        if let Some(service) = tree::find_mut(webhook, "clientConfig.service") {
            tree::fill(service, "port", SERVICE_PORT);
        }
        for rule in tree::each_mut(webhook, "rules") {
            tree::fill(rule, "scope", "*");
        }
    }
}
