//! CSIDrivers: what a storage driver can do and wants to be told.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::field_error::{FieldError, Path};
use crate::meta;
use crate::names;
use crate::registry::{Kind, PutWithoutRevision, Scope, Storage, Strategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "CSIDriver",
    resource: "csidrivers",
    singular: "csidriver",
    scope: Scope::Cluster,
    storage: Storage::of("storage.k8s.io", "storage.k8s.io/v1", "csidrivers", "CSIDriver"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

const NAME_BYTES_MAX: usize = 63;
const FS_GROUP_POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;
const UPDATE_SECONDS_MIN: i64 = 10;

const TOKENS_IN_ATTRIBUTES: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes";

const STRATEGY: Strategy = Strategy {
    default: |driver| {
        let spec = tree::place(driver, "spec");
        tree::fill(spec, "attachRequired", true);
        for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
            tree::fill(spec, field, false);
        }
        tree::fill(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
        if tree::list(spec, "volumeLifecycleModes").is_empty() {
            tree::put(spec, "volumeLifecycleModes", json!(["Persistent"]));
        }
    },
    prepare_update: |new, old| {
        let changed = ["tokenRequests", "requiresRepublish", "seLinuxMount"]
            .iter()
            .any(|it| tree::at(new, "spec").get(it) != tree::at(old, "spec").get(it));
        writes::bump_generation(new, old, changed);
    },
    validate,
    validate_update: |new, old| {
        let immutable = |field: &str, shown: &str| {
            meta::validate::immutable(new, old, field, &Path::new(shown))
        };
        let mut errors = Vec::new();
        // Upstream's error spells the first one so.
        errors.extend(immutable("spec.attachRequired", "spec.attachedRequired"));
        errors.extend(immutable("spec.volumeLifecycleModes", "spec.volumeLifecycleModes"));
        errors
    },
    warnings: |new, old| {
        let field = "spec.tokenRequests";
        let asks = tree::list(new, field);
        let asks_anew = !asks.is_empty() && old.is_none_or(|it| tree::list(it, field) != asks);
        if !asks_anew || !tree::at(new, "spec.serviceAccountTokenInSecrets").is_null() {
            return Vec::new();
        }
        vec![TOKENS_IN_ATTRIBUTES.to_owned()]
    },
    name: |name| names::dns1123_subdomain(&name.to_lowercase()),
    put_without_revision: PutWithoutRevision::Refuse,
    ..Strategy::PLAIN
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("AttachRequired", "Whether volumes are attached before they are mounted."),
        Column::text("PodInfoOnMount", "Whether it is told for which pod it mounts."),
        Column::text("StorageCapacity", "Whether pods go where it has room."),
        Column::text("TokenRequests", "For whom it gets tokens of the pod's account."),
        Column::text("RequiresRepublish", "Whether it is asked to mount again and again."),
        Column::text("Modes", "Volumes of claims, or volumes of single pods."),
        Column::AGE,
    ],
    cells: |driver, now| {
        let is_true = |path| json!(tree::is_true(driver, path));
        let requests = tree::at(driver, "spec.tokenRequests");
        let audiences: Vec<&str> =
            tree::list(requests, "").iter().map(|it| tree::text(it, "audience")).collect();
        let modes: Vec<&str> = tree::list(driver, "spec.volumeLifecycleModes")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        vec![
            json!(meta::name(driver)),
            json!(tree::at(driver, "spec.attachRequired").as_bool().unwrap_or(true)),
            is_true("spec.podInfoOnMount"),
            is_true("spec.storageCapacity"),
            match requests.is_null() {
                true => json!("<unset>"),
                false => json!(audiences.join(",")),
            },
            is_true("spec.requiresRepublish"),
            table::or_none(modes.join(",")),
            table::age(driver, now),
        ]
    },
};

/// The name of a driver, wherever it stands.
pub(super) fn validate_name(name: &str, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if name.is_empty() {
        errors.push(FieldError::required(path.clone(), ""));
        return errors;
    }
    if name.len() > NAME_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), NAME_BYTES_MAX));
    }
    let faults = names::dns1123_subdomain(&name.to_lowercase());
    errors.extend(FieldError::each_invalid(path, name, faults));
    errors
}

fn validate(driver: &Value) -> Vec<FieldError> {
    let (spec, path) = (tree::at(driver, "spec"), Path::new("spec"));
    let mut errors = Vec::new();
    if meta::name(driver).len() > NAME_BYTES_MAX {
        errors.push(FieldError::too_long(Path::new("name"), NAME_BYTES_MAX));
    }
    let policy = tree::text(spec, "fsGroupPolicy");
    if !FS_GROUP_POLICIES.contains(&policy) {
        let path = path.child("fsGroupPolicy");
        errors.push(FieldError::not_supported(path, policy, FS_GROUP_POLICIES));
    }
    errors.extend(validate_tokens(tree::list(spec, "tokenRequests"), &path.child("tokenRequests")));
    for mode in tree::list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
        let known = ["Ephemeral", "Persistent"];
        if !known.contains(&mode) {
            let path = path.child("volumeLifecycleModes");
            errors.push(FieldError::not_supported(path, mode, &known));
        }
    }
    if let Some(seconds @ ..UPDATE_SECONDS_MIN) =
        tree::integer(spec, "nodeAllocatableUpdatePeriodSeconds")
    {
        let path = path.child("nodeAllocatableUpdatePeriodSeconds");
        let why = "must be greater than or equal to 10 seconds";
        errors.push(FieldError::invalid(path, seconds, why));
    }
    errors
}

fn validate_tokens(requests: &[Value], path: &Path) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (at, request) in requests.iter().enumerate() {
        let (path, audience) = (path.index(at), tree::text(request, "audience"));
        if seen.contains(&audience) {
            errors.push(FieldError::duplicate(path.child("audience"), audience));
        }
        seen.insert(audience);
        let Some(seconds) = tree::integer(request, "expirationSeconds") else { continue };
        let why = match seconds {
            ..TOKEN_SECONDS_MIN => "may not specify a duration less than 10 minutes",
            TOKEN_SECONDS_MIN..=TOKEN_SECONDS_MAX => continue,
            _ => "may not specify a duration larger than 2^32 seconds",
        };
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, why));
    }
    errors
}
