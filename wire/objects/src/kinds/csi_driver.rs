//! CSIDriver: the capabilities and requirements of a CSI driver.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "CSIDriver",
    resource: "csidrivers",
    singular: "csidriver",
    scope: Scope::Cluster,
    storage: Storage::new("storage.k8s.io", "storage.k8s.io/v1", "csidrivers", "CSIDriver"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const NAME_BYTES_MAX: usize = 63;
const FS_GROUP_POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;
const ALLOCATABLE_UPDATE_PERIOD_SECONDS_MIN: i64 = 10;

const TOKENS_IN_ATTRIBUTES_WARNING: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes";

const STRATEGY: Strategy = Strategy {
    apply_defaults: |driver| {
        let spec = json::entry_mut(driver, "spec");
        json::default_if_empty(spec, "attachRequired", true);
        for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
            json::default_if_empty(spec, field, false);
        }
        json::default_if_empty(spec, "preventPodSchedulingIfMissing", false);
        json::default_if_missing(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
        if json::list(spec, "volumeLifecycleModes").is_empty() {
            json::set(spec, "volumeLifecycleModes", json!(["Persistent"]));
        }
    },
    prepare_update: |new, old| {
        // Earlier releases did not store this default, and adding it is no change.
        let mut stored = json::get(old, "spec").clone();
        json::default_if_empty(&mut stored, "preventPodSchedulingIfMissing", false);
        let spec = json::get(new, "spec");
        let is_changed = spec != json::get(old, "spec") && *spec != stored;
        preparation::bump_generation(new, old, is_changed);
    },
    validate,
    validate_update: |new, old| {
        let immutable = |field: &str, error_path: &str| {
            meta::validate::validate_immutable(new, old, field, &FieldPath::new(error_path))
        };
        let mut errors = Vec::new();
        // Upstream's error misspells `attachRequired`.
        errors.extend(immutable("spec.attachRequired", "spec.attachedRequired"));
        errors.extend(immutable("spec.volumeLifecycleModes", "spec.volumeLifecycleModes"));
        errors
    },
    warnings: |new, old| {
        let field = "spec.tokenRequests";
        let requests = json::list(new, field);
        let has_new_requests =
            !requests.is_empty() && old.is_none_or(|it| json::list(it, field) != requests);
        if !has_new_requests || !json::get(new, "spec.serviceAccountTokenInSecrets").is_null() {
            return Vec::new();
        }
        vec![TOKENS_IN_ATTRIBUTES_WARNING.to_owned()]
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::boolean("AttachRequired", "Whether volumes are attached before they are mounted."),
        Column::boolean("PodInfoOnMount", "Whether the driver receives pod information on mount."),
        Column::boolean(
            "StorageCapacity",
            "Whether the scheduler considers the driver's storage capacity.",
        ),
        Column::text(
            "TokenRequests",
            "The audiences of the service account tokens passed to the driver.",
        ),
        Column::boolean("RequiresRepublish", "Whether NodePublishVolume is called periodically."),
        Column::text("Modes", "The supported volume lifecycle modes."),
        Column::AGE,
    ],
    cells: |driver, now| {
        let is_true = |path| json!(json::is_true(driver, path));
        let requests = json::get(driver, "spec.tokenRequests");
        let audiences: Vec<&str> =
            json::list(requests, "").iter().map(|it| json::text(it, "audience")).collect();
        let modes: Vec<&str> = json::list(driver, "spec.volumeLifecycleModes")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        vec![
            json!(meta::name(driver)),
            json!(json::get(driver, "spec.attachRequired").as_bool().unwrap_or(true)),
            is_true("spec.podInfoOnMount"),
            is_true("spec.storageCapacity"),
            match requests.is_null() {
                true => json!("<unset>"),
                false => json!(audiences.join(",")),
            },
            is_true("spec.requiresRepublish"),
            printer::or_none(modes.join(",")),
            printer::age(driver, now),
        ]
    },
};

/// Validates a CSI driver name. Also used by other kinds.
pub(super) fn validate_name(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if name.is_empty() {
        errors.push(FieldError::required(path.clone(), ""));
        return errors;
    }
    if name.len() > NAME_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), NAME_BYTES_MAX));
    }
    let messages = names::dns1123_subdomain(&name.to_lowercase());
    errors.extend(FieldError::each_invalid(path, name, messages));
    errors
}

fn validate(driver: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(driver, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    if let Some(value) = spec.get("serviceAccountTokenInSecrets")
        && json::list(spec, "tokenRequests").is_empty()
    {
        let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        errors.push(FieldError::invalid(
            path.child("serviceAccountTokenInSecrets"),
            value.clone(),
            detail,
        ));
    }
    let policy = json::text(spec, "fsGroupPolicy");
    if !FS_GROUP_POLICIES.contains(&policy) {
        let path = path.child("fsGroupPolicy");
        errors.push(FieldError::not_supported(path, policy, FS_GROUP_POLICIES));
    }
    errors.extend(validate_token_requests(
        json::list(spec, "tokenRequests"),
        &path.child("tokenRequests"),
    ));
    for mode in json::list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
        let supported = ["Ephemeral", "Persistent"];
        if !supported.contains(&mode) {
            let path = path.child("volumeLifecycleModes");
            errors.push(FieldError::not_supported(path, mode, &supported));
        }
    }
    if let Some(seconds @ ..ALLOCATABLE_UPDATE_PERIOD_SECONDS_MIN) =
        json::integer(spec, "nodeAllocatableUpdatePeriodSeconds")
    {
        let path = path.child("nodeAllocatableUpdatePeriodSeconds");
        let detail = "must be greater than or equal to 10 seconds";
        errors.push(FieldError::invalid(path, seconds, detail));
    }
    errors
}

fn validate_token_requests(requests: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, request) in requests.iter().enumerate() {
        let (path, audience) = (path.index(index), json::text(request, "audience"));
        if seen.contains(&audience) {
            errors.push(FieldError::duplicate(path.child("audience"), audience));
        }
        seen.insert(audience);
        let Some(seconds) = json::integer(request, "expirationSeconds") else { continue };
        let detail = match seconds {
            ..TOKEN_SECONDS_MIN => "may not specify a duration less than 10 minutes",
            TOKEN_SECONDS_MIN..=TOKEN_SECONDS_MAX => continue,
            _ => "may not specify a duration larger than 2^32 seconds",
        };
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }
    errors
}
