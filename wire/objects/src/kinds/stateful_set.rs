//! StatefulSets: pods with names and volume claims of their own; much of what makes them never changes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{persistent_volume_claim, pod_template};
use crate::field_error::{FieldError, Path};
use crate::labels::{self, Selector};
use crate::meta;
use crate::names;
use crate::registry::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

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
    storage: Storage::of("apps", "apps/v1", "statefulsets", "StatefulSet"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

const STRATEGY: Strategy = Strategy {
    default,
    prepare_create: |set| {
        tree::put(set, "status", json!({"replicas": 0, "availableReplicas": 0}));
        meta::put_generation(set, 1);
    },
    prepare_update: |new, old| {
        tree::copy(new, old, "status");
        writes::bump_generation(new, old, tree::at(new, "spec") != tree::at(old, "spec"));
    },
    validate,
    validate_create,
    validate_update,
    warnings,
    // Its pods' names are host names, and begin with its own.
    name: names::dns1123_label,
    ..Strategy::PLAIN
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: writes::only_status, validate: validate_status };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Ready replicas of those wanted."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
    ],
    cells: |set, now| {
        let count = |path| tree::integer(set, path).unwrap_or(0);
        let (containers, images) = pod_template::names_and_images(tree::at(set, "spec.template"));
        vec![
            json!(meta::name(set)),
            json!(format!("{}/{}", count("status.readyReplicas"), count("spec.replicas"))),
            table::age(set, now),
            json!(containers),
            json!(images),
        ]
    },
};

fn default(set: &mut Value) {
    tree::fill(set, "spec.replicas", 1);
    tree::fill(set, "spec.podManagementPolicy", "OrderedReady");
    if tree::text(set, "spec.updateStrategy.type").is_empty() {
        tree::put(set, "spec.updateStrategy.type", ROLLING_UPDATE);
        tree::fill(set, "spec.updateStrategy.rollingUpdate", json!({}));
    }
    let is_rolling = tree::text(set, "spec.updateStrategy.type") == ROLLING_UPDATE;
    if is_rolling && let Some(it) = tree::find_mut(set, "spec.updateStrategy.rollingUpdate") {
        tree::fill(it, "partition", 0);
        tree::fill(it, "maxUnavailable", 1);
    }
    for field in ["whenDeleted", "whenScaled"] {
        let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
        tree::fill(set, &path, "Retain");
    }
    tree::fill(set, "spec.revisionHistoryLimit", 10);
    for claim in tree::each_mut(set, "spec.volumeClaimTemplates") {
        tree::fill(claim, "apiVersion", "v1");
        tree::fill(claim, "kind", "PersistentVolumeClaim");
        tree::fill(claim, "spec.volumeMode", "Filesystem");
        tree::fill(claim, "status.phase", "Pending");
        for list in ["spec.resources.requests", "spec.resources.limits"] {
            if let Some(it) = tree::find_mut(claim, list) {
                pod_template::canonicalize_quantities(it);
            }
        }
    }
    pod_template::default(tree::place(set, "spec.template"));
}

fn validate(set: &Value) -> Vec<FieldError> {
    let (spec, path) = (tree::at(set, "spec"), Path::new("spec"));
    let mut errors = Vec::new();
    let policy = tree::text(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let why = "must be 'OrderedReady' or 'Parallel'";
        errors.push(FieldError::invalid(path.child("podManagementPolicy"), policy, why));
    }
    let strategy = tree::at(spec, "updateStrategy");
    errors.extend(validate_strategy(strategy, &path.child("updateStrategy")));
    for field in ["whenDeleted", "whenScaled"] {
        let field = format!("persistentVolumeClaimRetentionPolicy.{field}");
        let wish = tree::text(spec, &field);
        if !matches!(wish, "Retain" | "Delete") {
            let known = ["Retain", "Delete"];
            errors.push(FieldError::not_supported(path.child(&field), wish, &known));
        }
    }
    let counts = ["replicas", "minReadySeconds", "ordinals.start"];
    errors.extend(pod_template::validate_counts(spec, &counts, &path));
    errors.extend(validate_selector(tree::at(spec, "selector"), &path.child("selector")));
    errors.extend(validate_template(spec, &path.child("template")));
    errors
}

fn validate_strategy(strategy: &Value, path: &Path) -> Vec<FieldError> {
    let (rolling, at) = (tree::at(strategy, "rollingUpdate"), path.child("rollingUpdate"));
    match tree::text(strategy, "type") {
        ON_DELETE if rolling.is_null() => Vec::new(),
        ON_DELETE => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            vec![FieldError::invalid(at, rolling.clone(), why)]
        }
        ROLLING_UPDATE if rolling.is_null() => Vec::new(),
        ROLLING_UPDATE => {
            let mut errors = pod_template::validate_counts(rolling, &["partition"], &at);
            let (share, at) = (tree::at(rolling, "maxUnavailable"), at.child("maxUnavailable"));
            errors.extend(pod_template::validate_share(share, &at));
            if pod_template::is_no_share(share) {
                errors.push(FieldError::invalid(at, share.clone(), "cannot be 0"));
            }
            errors
        }
        _ => {
            let why = "must be 'RollingUpdate' or 'OnDelete'";
            vec![FieldError::invalid(path.clone(), strategy.clone(), why)]
        }
    }
}

fn validate_selector(selector: &Value, path: &Path) -> Vec<FieldError> {
    if selector.is_null() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let mut errors = labels::validate(selector, path);
    if Selector::from_object(selector).is_ok_and(|it| it.is_everything()) {
        let why = "empty selector is invalid for statefulset";
        errors.push(FieldError::invalid(path.clone(), selector.clone(), why));
    }
    errors
}

/// Checks the template as the pods will be: with a volume for each claim, and with names that come from the set.
fn validate_template(spec: &Value, path: &Path) -> Vec<FieldError> {
    let mut template = tree::at(spec, "template").clone();
    tree::remove(&mut template, "spec.hostname");
    tree::remove(&mut template, "spec.subdomain");
    let claims = tree::list(spec, "volumeClaimTemplates").iter();
    let names: Vec<&str> = claims.map(|it| tree::text(it, "metadata.name")).collect();
    if !names.is_empty() {
        let claimed = |it: &&str| json!({"name": it, "persistentVolumeClaim": {"claimName": it}});
        let mut volumes: Vec<Value> = names.iter().map(claimed).collect();
        let names: BTreeSet<&str> = names.into_iter().collect();
        let own = tree::list(&template, "spec.volumes").iter();
        volumes.extend(own.filter(|it| !names.contains(tree::text(it, "name"))).cloned());
        tree::put(&mut template, "spec.volumes", volumes);
    }
    let mut errors = Vec::new();
    if let Ok(selector) = Selector::from_object(tree::at(spec, "selector")) {
        errors.extend(pod_template::validate_match(&selector, &template, path));
    }
    errors.extend(pod_template::validate(&template, path));
    errors.extend(pod_template::validate_endless(&template, "StatefulSet", path));
    errors
}

/// What can never change is checked once.
fn validate_create(set: &Value) -> Vec<FieldError> {
    let path = Path::new("spec");
    let mut errors = Vec::new();
    let service = tree::text(set, "spec.serviceName");
    if !service.is_empty() {
        let faults = names::dns1123_label(service);
        errors.extend(FieldError::each_invalid(&path.child("serviceName"), service, faults));
    }
    for (at, claim) in tree::list(set, "spec.volumeClaimTemplates").iter().enumerate() {
        let path = path.child("volumeClaimTemplates").index(at).child("spec");
        errors.extend(persistent_volume_claim::validate_spec(tree::at(claim, "spec"), &path));
    }
    errors
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let fixed = |set: &Value| {
        let mut spec = tree::at(set, "spec").clone();
        for field in [
            "replicas",
            "ordinals",
            "template",
            "updateStrategy",
            "revisionHistoryLimit",
            "persistentVolumeClaimRetentionPolicy",
            "minReadySeconds",
        ] {
            tree::remove(&mut spec, field);
        }
        spec
    };
    if fixed(new) == fixed(old) {
        return Vec::new();
    }
    let why = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
    vec![FieldError::forbidden(Path::new("spec"), why)]
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let (status, path) = (tree::at(new, "status"), Path::new("status"));
    let parts = ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
    let counts = ["replicas", "observedGeneration", "collisionCount"];
    let mut errors = pod_template::validate_counts(status, &counts, &path);
    errors.extend(pod_template::validate_counts(status, &parts, &path));
    let count = |field| tree::integer(status, field).unwrap_or(0);
    for part in parts {
        if count(part) > count("replicas") {
            let why = "cannot be greater than status.replicas";
            errors.push(FieldError::invalid(path.child(part), count(part), why));
        }
    }
    let available = count("availableReplicas");
    if available > count("readyReplicas") {
        let why = "cannot be greater than status.readyReplicas";
        errors.push(FieldError::invalid(path.child("availableReplicas"), available, why));
    }
    errors.extend(pod_template::validate_collisions(new, old));
    errors
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = pod_template::template_warnings(new, old, "spec.template");
    for (at, claim) in tree::list(new, "spec.volumeClaimTemplates").iter().enumerate() {
        let path = Path::new("spec.volumeClaimTemplates").index(at).child("spec");
        warnings.extend(persistent_volume_claim::warn_of_spec(tree::at(claim, "spec"), &path));
    }
    if tree::integer(new, "spec.revisionHistoryLimit").is_some_and(|it| it < 0) {
        let why = "a negative value retains all historical revisions; a value >= 0 is recommended";
        warnings.push(format!("spec.revisionHistoryLimit: {why}"));
    }
    warnings
}
