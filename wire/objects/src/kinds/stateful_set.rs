//! StatefulSet: pods with stable names and their own PVCs. Much of the spec is immutable.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::{persistent_volume_claim, pod_template, quantities};
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels::{self, LabelSelector};
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const ROLLING_UPDATE: &str = "RollingUpdate";
const ON_DELETE: &str = "OnDelete";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "apps",
    kind: "StatefulSet",
    resource: "statefulsets",
    singular: "statefulset",
    short_names: &["sts"],
    categories: &["all"],
    subresources: &[Subresource::SCALE, Subresource::status("apps", "v1", "StatefulSet", STATUS)],
    storage: Storage::new("apps", "apps/v1", "statefulsets", "StatefulSet"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |stateful_set| {
        json::set(stateful_set, "status", json!({"replicas": 0, "availableReplicas": 0}));
        meta::set_generation(stateful_set, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        // Earlier releases did not store this default, and adding it is no change.
        let mut stored = json::get(old, "spec").clone();
        default_max_unavailable(&mut stored);
        let spec = json::get(new, "spec");
        let is_changed = spec != json::get(old, "spec") && *spec != stored;
        preparation::bump_generation(new, old, is_changed);
    },
    validate,
    validate_create,
    validate_update,
    warnings,
    // Pod names start with this name and are used as hostnames.
    validate_name: names::dns1123_label,
    pod_spec: Some("spec.template.spec"),
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status, validate: validate_status };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Ready replicas out of the desired number."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
    ],
    cells: |stateful_set, now| {
        let count = |path| json::integer(stateful_set, path).unwrap_or(0);
        let (containers, images) =
            pod_template::names_and_images(json::get(stateful_set, "spec.template"));
        vec![
            json!(meta::name(stateful_set)),
            json!(format!("{}/{}", count("status.readyReplicas"), count("spec.replicas"))),
            printer::age(stateful_set, now),
            json!(containers),
            json!(images),
        ]
    },
};

fn default_max_unavailable(spec: &mut Value) {
    if json::text(spec, "updateStrategy.type") == ROLLING_UPDATE
        && let Some(it) = json::find_mut(spec, "updateStrategy.rollingUpdate")
    {
        json::default_if_missing(it, "maxUnavailable", 1);
    }
}

fn apply_defaults(stateful_set: &mut Value) {
    json::default_if_empty(stateful_set, "spec.replicas", 1);
    json::default_if_empty(stateful_set, "spec.podManagementPolicy", "OrderedReady");
    if json::text(stateful_set, "spec.updateStrategy.type").is_empty() {
        json::set(stateful_set, "spec.updateStrategy.type", ROLLING_UPDATE);
        json::default_if_empty(stateful_set, "spec.updateStrategy.rollingUpdate", json!({}));
    }
    let is_rolling = json::text(stateful_set, "spec.updateStrategy.type") == ROLLING_UPDATE;
    if is_rolling
        && let Some(it) = json::find_mut(stateful_set, "spec.updateStrategy.rollingUpdate")
    {
        json::default_if_empty(it, "partition", 0);
    }
    default_max_unavailable(json::entry_mut(stateful_set, "spec"));
    for field in ["whenDeleted", "whenScaled"] {
        let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
        json::default_if_empty(stateful_set, &path, "Retain");
    }
    json::default_if_empty(stateful_set, "spec.revisionHistoryLimit", 10);
    for claim in json::each_mut(stateful_set, "spec.volumeClaimTemplates") {
        json::set(claim, "apiVersion", "v1");
        json::set(claim, "kind", "PersistentVolumeClaim");
        json::default_if_missing(claim, "spec.volumeMode", "Filesystem");
        json::default_if_empty(claim, "status.phase", "Pending");
        for list in ["spec.resources.requests", "spec.resources.limits"] {
            if let Some(it) = json::find_mut(claim, list) {
                quantities::canonicalize_quantities(it);
            }
        }
    }
    pod_template::apply_defaults(json::entry_mut(stateful_set, "spec.template"));
}

fn validate(stateful_set: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(stateful_set, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    let policy = json::text(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let detail = "must be 'OrderedReady' or 'Parallel'";
        errors.push(FieldError::invalid(path.child("podManagementPolicy"), policy, detail));
    }
    let strategy = json::get(spec, "updateStrategy");
    errors.extend(validate_strategy(strategy, &path.child("updateStrategy")));
    for field in ["whenDeleted", "whenScaled"] {
        let field = format!("persistentVolumeClaimRetentionPolicy.{field}");
        let policy_value = json::text(spec, &field);
        if !matches!(policy_value, "Retain" | "Delete") {
            let supported = ["Retain", "Delete"];
            errors.push(FieldError::not_supported(path.child(&field), policy_value, &supported));
        }
    }
    let counts = ["replicas", "minReadySeconds", "ordinals.start"];
    errors.extend(pod_template::validate_counts(spec, &counts, &path));
    errors.extend(validate_selector(json::get(spec, "selector"), &path.child("selector")));
    errors.extend(validate_template(spec, &path.child("template")));
    errors
}

fn validate_strategy(strategy: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (rolling_update, field_path) =
        (json::get(strategy, "rollingUpdate"), path.child("rollingUpdate"));
    match json::text(strategy, "type") {
        ON_DELETE if rolling_update.is_null() => Vec::new(),
        ON_DELETE => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            vec![FieldError::invalid(field_path, rolling_update.clone(), detail)]
        }
        ROLLING_UPDATE if rolling_update.is_null() => Vec::new(),
        ROLLING_UPDATE => {
            let mut errors =
                pod_template::validate_counts(rolling_update, &["partition"], &field_path);
            let (max_unavailable, field_path) =
                (json::get(rolling_update, "maxUnavailable"), field_path.child("maxUnavailable"));
            errors
                .extend(pod_template::validate_pod_count_or_percent(max_unavailable, &field_path));
            if !max_unavailable.is_null() && pod_template::is_zero_int_or_percent(max_unavailable) {
                errors.push(FieldError::invalid(
                    field_path,
                    max_unavailable.clone(),
                    "cannot be 0",
                ));
            }
            errors
        }
        _ => {
            let detail = "must be 'RollingUpdate' or 'OnDelete'";
            vec![FieldError::invalid(path.clone(), strategy.clone(), detail)]
        }
    }
}

fn validate_selector(selector: &Value, path: &FieldPath) -> Vec<FieldError> {
    if selector.is_null() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let mut errors = labels::validate(selector, path);
    if LabelSelector::from_object(selector).is_ok_and(|it| it.is_everything()) {
        let detail = "empty selector is invalid for statefulset";
        errors.push(FieldError::invalid(path.clone(), selector.clone(), detail));
    }
    errors
}

/// Validates the template as it will be used for pods: with a volume for each PVC template, and the hostname and
/// subdomain set by the StatefulSet.
fn validate_template(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut template = json::get(spec, "template").clone();
    json::remove(&mut template, "spec.hostname");
    json::remove(&mut template, "spec.subdomain");
    let claims = json::list(spec, "volumeClaimTemplates").iter();
    let names: BTreeSet<&str> = claims.map(|it| json::text(it, "metadata.name")).collect();
    if !names.is_empty() {
        let pvc_volume =
            |it: &&str| json!({"name": it, "persistentVolumeClaim": {"claimName": it}});
        let mut volumes: Vec<Value> = names.iter().map(pvc_volume).collect();
        let template_volumes = json::list(&template, "spec.volumes").iter();
        volumes
            .extend(template_volumes.filter(|it| !names.contains(json::text(it, "name"))).cloned());
        json::set(&mut template, "spec.volumes", volumes);
    }
    let (mut errors, selector) = (Vec::new(), json::get(spec, "selector"));
    match pod_template::parse_valid_selector(selector) {
        Some(selector) => {
            errors.extend(pod_template::validate_selector_matches_template(
                &selector, &template, path,
            ));
            errors.extend(pod_template::validate(&template, path));
        }
        None => errors.push(FieldError::invalid(
            FieldPath::new("spec.selector"),
            selector.clone(),
            "invalid label selector",
        )),
    }
    errors.extend(pod_template::validate_restart_policy_and_deadline(
        &template,
        "StatefulSet",
        path,
    ));
    errors
}

/// Validates the immutable fields, which need checking only on create.
fn validate_create(stateful_set: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec");
    let mut errors = Vec::new();
    let service = json::text(stateful_set, "spec.serviceName");
    if !service.is_empty() {
        let messages = names::dns1123_label(service);
        errors.extend(FieldError::each_invalid(&path.child("serviceName"), service, messages));
    }
    for (index, claim) in json::list(stateful_set, "spec.volumeClaimTemplates").iter().enumerate() {
        let path = path.child("volumeClaimTemplates").index(index).child("spec");
        errors.extend(persistent_volume_claim::validate_spec(json::get(claim, "spec"), &path));
    }
    errors
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let immutable_fields = |stateful_set: &Value| {
        let mut spec = json::get(stateful_set, "spec").clone();
        for field in [
            "replicas",
            "ordinals",
            "template",
            "updateStrategy",
            "revisionHistoryLimit",
            "persistentVolumeClaimRetentionPolicy",
            "minReadySeconds",
        ] {
            json::remove(&mut spec, field);
        }
        // An older kactor release stored whatever the client sent as the `apiVersion` and `kind` of a PVC template, so
        // they are not compared.
        for claim in json::each_mut(&mut spec, "volumeClaimTemplates") {
            json::ensure_object(claim).retain(|field, _| field != "apiVersion" && field != "kind");
        }
        spec
    };
    if immutable_fields(new) == immutable_fields(old) {
        return Vec::new();
    }
    let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
    vec![FieldError::forbidden(FieldPath::new("spec"), detail)]
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(new, "status"), FieldPath::new("status"));
    let subset_counts =
        ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
    let counts = ["replicas", "observedGeneration", "collisionCount"];
    let mut errors = pod_template::validate_counts(status, &counts, &path);
    errors.extend(pod_template::validate_counts(status, &subset_counts, &path));
    let count = |field| json::integer(status, field).unwrap_or(0);
    for field in subset_counts {
        if count(field) > count("replicas") {
            let detail = "cannot be greater than status.replicas";
            errors.push(FieldError::invalid(path.child(field), count(field), detail));
        }
    }
    let available = count("availableReplicas");
    if available > count("readyReplicas") {
        let detail = "cannot be greater than status.readyReplicas";
        errors.push(FieldError::invalid(path.child("availableReplicas"), available, detail));
    }
    errors.extend(pod_template::validate_collision_count(new, old));
    errors
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = pod_template::template_warnings(new, old, "spec.template");
    for (index, claim) in json::list(new, "spec.volumeClaimTemplates").iter().enumerate() {
        let path = FieldPath::new("spec.volumeClaimTemplates").index(index).child("spec");
        warnings.extend(persistent_volume_claim::spec_warnings(json::get(claim, "spec"), &path));
    }
    if json::integer(new, "spec.revisionHistoryLimit").is_some_and(|it| it < 0) {
        let detail =
            "a negative value retains all historical revisions; a value >= 0 is recommended";
        warnings.push(format!("spec.revisionHistoryLimit: {detail}"));
    }
    warnings
}
