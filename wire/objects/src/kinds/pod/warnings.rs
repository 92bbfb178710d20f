//! Warnings for pods and pod templates: fields that are accepted but deprecated, ignored or misleading.
//!
//! Rules and messages follow upstream's pkg/api/pod/warnings.go.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::validate::annotations::{
    APPARMOR_CONTAINER_PREFIX, SECCOMP_CONTAINER_PREFIX, SECCOMP_POD_KEY,
};
use super::validate::security::containers_with_paths;
use crate::field_error::{FieldPath, quote};
use crate::ip_warnings;
use crate::json;
use crate::names;
use crate::quantity;

pub(crate) mod node_labels;
mod ports;
mod volume_paths;

/// Maximum number of warnings of one type. Without a limit, 2,000 identical ports would produce two million warnings,
/// far more than fit in a response.
const WARNINGS_MAX: usize = 100;
/// Maximum number of ports in a pod, or files in a volume, that are compared pairwise.
const PAIRWISE_CHECK_ITEMS_MAX: usize = 1000;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const DEPRECATED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
/// The removed volume plugins: the field, its name in upstream's warning, and the message.
pub(crate) const REMOVED_VOLUME_PLUGINS: &[(&str, &str, &str)] = &[
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    ("gitRepo", "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Returns the warnings for a new pod. Updates get no warnings, because they usually come from controllers.
pub(super) fn for_pod(pod: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some() {
        return Vec::new();
    }
    let mut warnings: Vec<String> = for_name(pod, "the Pod's hostname").into_iter().collect();
    warnings.extend(for_template(pod, &FieldPath::ROOT));
    // Admission has already copied an AppArmor annotation to its container's field. `for_template` assumes that the
    // user set that field and does not warn, so warn here.
    for (container, _) in containers_with_paths(json::get(pod, "spec"), &FieldPath::ROOT) {
        let key = format!("{APPARMOR_CONTAINER_PREFIX}{}", json::text(container, "name"));
        let has_field = !json::get(container, "securityContext.appArmorProfile").is_null();
        if has_field && crate::meta::annotation(pod, &key).is_some() {
            let detail = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
            warnings.push(format!("metadata.annotations[{key}]: {detail}"));
        }
    }
    warnings
}

/// Warns if an object name that becomes a hostname is not a DNS label.
pub(crate) fn for_name(object: &Value, used_in: &str) -> Option<String> {
    let messages = names::dns1123_label(crate::meta::name(object));
    (!messages.is_empty()).then(|| {
        let messages = messages.join(" ");
        format!(
            "metadata.name: this is used in {used_in}, which can result in surprising behavior; a DNS label is recommended: [{messages}]"
        )
    })
}

/// Returns the warnings for a pod or a pod template located at `path`.
pub(crate) fn for_template(template: &Value, path: &FieldPath) -> Vec<String> {
    let (spec, spec_path) = (json::get(template, "spec"), path.child("spec"));
    let mut warnings = node_labels::for_spec(spec, &spec_path);
    warnings.extend(spread_constraint_warnings(spec, &spec_path));
    warnings.extend(annotation_warnings(template, path));
    warnings.extend(volume_warnings(spec, &spec_path));
    warnings.extend(volume_paths::for_spec(spec));
    warnings.extend(duplicate_warnings(spec, &spec_path));
    warnings.extend(fractional_bytes_warnings(
        json::get(spec, "overhead"),
        &spec_path.child("overhead"),
    ));
    for (container, path) in containers_with_paths(spec, &spec_path) {
        for list in ["resources.limits", "resources.requests"] {
            warnings
                .extend(fractional_bytes_warnings(json::get(container, list), &path.child(list)));
        }
        warnings.extend(env_warnings(container, &path));
    }
    warnings.extend(ports::for_spec(spec, &spec_path));
    if let Some(..0) = json::integer(spec, "terminationGracePeriodSeconds") {
        let path = spec_path.child("terminationGracePeriodSeconds");
        let detail = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{path}: {detail}"));
    }
    warnings.extend(affinity_warnings(spec, &spec_path));
    warnings.extend(ip_address_warnings(spec, &spec_path));
    warnings
}

fn null_selector_warning(path: &FieldPath) -> String {
    format!("{path}: a null labelSelector results in matching no pod")
}

fn spread_constraint_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, it) in json::list(spec, "topologySpreadConstraints").iter().enumerate() {
        let path = path.child("topologySpreadConstraints").index(index);
        let key = json::text(it, "topologyKey");
        warnings.extend(node_labels::for_key(key, &path.child("topologyKey")));
        if json::get(it, "labelSelector").is_null() {
            warnings.push(null_selector_warning(&path.child("labelSelector")));
        }
    }
    warnings
}

fn affinity_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    for affinity_type in ["podAffinity", "podAntiAffinity"] {
        let affinity = json::get(json::get(spec, "affinity"), affinity_type);
        let path = path.child("affinity").child(affinity_type);
        for (list, selector) in
            [(REQUIRED, "labelSelector"), (PREFERRED, "podAffinityTerm.labelSelector")]
        {
            let terms = json::list(affinity, list).iter().enumerate();
            let without_selector = terms.filter(|(_, it)| json::get(it, selector).is_null());
            warnings.extend(without_selector.map(|(index, _)| {
                null_selector_warning(&path.child(list).index(index).child(selector))
            }));
        }
    }
    warnings
}

/// Warns about annotations that were replaced by fields, unless the field is also set.
fn annotation_warnings(template: &Value, path: &FieldPath) -> Vec<String> {
    let annotations = json::get(template, "metadata.annotations");
    if annotations.is_null() {
        return Vec::new();
    }
    let path_of = |key: &str| path.child("metadata.annotations").key(key);
    let mut warnings: Vec<String> = DEPRECATED_ANNOTATIONS
        .iter()
        .filter(|(key, _)| annotations.get(key).is_some())
        .map(|(key, detail)| format!("{}: {detail}", path_of(key)))
        .collect();
    let spec = json::get(template, "spec");
    let has_profile =
        |it: &Value, field: &str| !json::get(json::get(it, "securityContext"), field).is_null();
    let mut warn_replaced = |key: &str, deprecation: &str, field: &str| {
        if annotations.get(key).is_some() {
            warnings.push(format!(
                "{}: {deprecation}; use the \"{field}\" field instead",
                path_of(key)
            ));
        }
    };
    if !has_profile(spec, "seccompProfile") {
        warn_replaced(SECCOMP_POD_KEY, "non-functional in v1.27+", "seccompProfile");
    }
    for (container, _) in containers_with_paths(spec, path) {
        let name = json::text(container, "name");
        if !has_profile(container, "seccompProfile") {
            let key = format!("{SECCOMP_CONTAINER_PREFIX}{name}");
            warn_replaced(&key, "non-functional in v1.27+", "seccompProfile");
        }
        if !has_profile(spec, "appArmorProfile") && !has_profile(container, "appArmorProfile") {
            let key = format!("{APPARMOR_CONTAINER_PREFIX}{name}");
            warn_replaced(&key, "deprecated since v1.30", "appArmorProfile");
        }
    }
    warnings
}

fn volume_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, volume) in json::list(spec, "volumes").iter().enumerate() {
        let path = path.child("volumes").index(index);
        for (field, name_in_warning, detail) in REMOVED_VOLUME_PLUGINS {
            if !json::get(volume, field).is_null() {
                warnings.push(format!("{}: {detail}", path.child(name_in_warning)));
            }
        }
        let claim = "ephemeral.volumeClaimTemplate.spec.resources.requests";
        warnings.extend(fractional_bytes_warnings(json::get(volume, claim), &path.child(claim)));
    }
    warnings
}

/// Warns about duplicate or empty list entries.
fn duplicate_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    for (list, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();
        for (index, it) in json::list(spec, list).iter().enumerate() {
            let value = json::text(it, field);
            if seen.contains(&value) {
                let path = path.child(list).index(index).child(field);
                warnings.push(format!("{path}: duplicate {field} {}", quote(value)));
            }
            seen.insert(value);
        }
    }
    for (index, it) in json::list(spec, "imagePullSecrets").iter().enumerate() {
        if json::text(it, "name").is_empty() {
            let path = path.child("imagePullSecrets").index(index).child("name");
            warnings.push(format!("{path}: invalid empty name \"\""));
        }
    }
    warnings
}

/// Warns about fractional byte values, usually `m` written for `M`.
fn fractional_bytes_warnings(amounts: &Value, path: &FieldPath) -> Vec<String> {
    ["memory", "ephemeral-storage", "storage"]
        .iter()
        .filter_map(|name| {
            let amount =
                quantity::from_json(amounts.get(name)?).ok().filter(|it| !it.is_integer())?;
            let (path, amount) = (path.key(name), quote(&amount.to_string()));
            Some(format!("{path}: fractional byte value {amount} is invalid, must be an integer"))
        })
        .collect()
}

fn env_warnings(container: &Value, path: &FieldPath) -> Vec<String> {
    let (mut warnings, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, it) in json::list(container, "env").iter().enumerate() {
        let (name, value) = (json::text(it, "name"), json::text(it, "value"));
        if !seen.contains(&name) {
            seen.insert(name);
            continue;
        }
        // `X=$(X)more` extends the first definition and is fine.
        let self_reference = format!("$({name})");
        let extends_previous = value.contains(&self_reference) && value != self_reference;
        if !extends_previous || !json::get(it, "valueFrom").is_null() {
            let (path, name) = (path.child("env").index(index), quote(name));
            warnings.push(format!(
                "{path}: hides previous definition of {name}, which may be dropped when using apply"
            ));
        }
    }
    warnings
}

fn ip_address_warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let servers_path = path.child("dnsConfig.nameservers");
    let servers = json::list(spec, "dnsConfig.nameservers").iter().enumerate();
    let servers = servers.filter_map(|(index, it)| {
        ip_warnings::for_ip(&servers_path.index(index), it.as_str().unwrap_or_default())
    });
    let aliases_path = path.child("hostAliases");
    let aliases = json::list(spec, "hostAliases").iter().enumerate();
    let aliases = aliases.filter_map(|(index, it)| {
        ip_warnings::for_ip(&aliases_path.index(index).child("ip"), json::text(it, "ip"))
    });
    servers.chain(aliases).collect()
}

#[cfg(test)]
mod tests;
