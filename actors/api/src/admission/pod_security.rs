//! Pod Security admission: namespace labels select the Pod Security Standard that pods must meet.
//!
//! A violation is rejected (`enforce`), returned as a warning (`warn`) or recorded in the audit log (`audit`). Pod
//! templates are never rejected, because their pods are checked later. Changing the labels warns about existing pods
//! that violate the new level. The defaults for missing labels and the exemptions are in `config`. Reference:
//! k8s.io/pod-security-admission admission/admission.go.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::body_layout::BodyLayout;
use crate::store_reader::StoreReader;

mod checks;
pub(super) mod config;
mod policy;

use checks::PodRef;
use config::PodSecurityConfig;
use policy::{LevelVersion, PodSecurityPolicy, SecurityLevel};

/// Maximum number of existing pods checked when a namespace's labels change.
const PODS_CHECKED_MAX: usize = 3000;

/// The location of the pod template in workload kinds: group, resource, path.
const TEMPLATES: &[(&str, &str, &str)] = &[
    ("", "podtemplates", "template"),
    ("", "replicationcontrollers", "spec.template"),
    ("apps", "daemonsets", "spec.template"),
    ("apps", "deployments", "spec.template"),
    ("apps", "replicasets", "spec.template"),
    ("apps", "statefulsets", "spec.template"),
    ("batch", "cronjobs", "spec.jobTemplate.spec.template"),
    ("batch", "jobs", "spec.template"),
];

pub(super) struct PodSecurity;

impl AdmissionPlugin for PodSecurity {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let Some(new) = new else {
            return Ok(());
        };
        let subresource = admission.subresource.map(|it| it.name);
        if admission.is_kind("", "Pod") {
            // Any subresource other than `status` can change the pod spec.
            let is_checked = subresource != Some("status")
                && !is_request_exempt(admission, output)
                && admission.old.is_none_or(|it| is_significant_update(new, it));
            return if is_checked { evaluate_pod(admission, new, output) } else { Ok(()) };
        }
        if subresource.is_some() {
            return Ok(());
        }
        if admission.is_kind("", "Namespace") {
            return validate_namespace_labels(admission, new, output);
        }
        let (group, resource) = (admission.kind.group, admission.kind.resource);
        let entry = TEMPLATES.iter().find(|it| (it.0, it.1) == (group, resource));
        let template = entry.map_or(&Value::Null, |it| json::get(new, it.2));
        if !template.is_null() && !is_request_exempt(admission, output) {
            let policy = namespace_policy(admission);
            if policy != PodSecurityPolicy::default() && !is_pod_exempt(admission, template, output)
            {
                warn_and_audit(&policy, &as_pod(template), output);
            }
        }
        Ok(())
    }
}

/// Whether the request's namespace or user is exempt. The audit log records which.
fn is_request_exempt(admission: &AdmissionContext<'_>, output: &mut AdmissionOutput) -> bool {
    let (config, request) = (&admission.deps.settings.pod_security, admission.request);
    let namespace = request.resource.namespace.as_deref().unwrap_or_default();
    let reason = if config.exempt_namespaces.contains(namespace) {
        "namespace"
    } else if config.exempt_users.contains(request.caller.user.name.as_str()) {
        "user"
    } else {
        return false;
    };
    output.annotations.insert(audit_annotation_key("exempt"), reason.to_owned());
    true
}

fn is_pod_exempt(
    admission: &AdmissionContext<'_>,
    pod: &Value,
    output: &mut AdmissionOutput,
) -> bool {
    let is_exempt = has_exempt_runtime_class(&admission.deps.settings.pod_security, pod);
    if is_exempt {
        output.annotations.insert(audit_annotation_key("exempt"), "runtimeClass".to_owned());
    }
    is_exempt
}

fn has_exempt_runtime_class(config: &PodSecurityConfig, pod: &Value) -> bool {
    config.exempt_runtime_classes.contains(json::text(pod, "spec.runtimeClassName"))
}

fn as_pod(object: &Value) -> PodRef<'_> {
    PodRef { metadata: json::get(object, "metadata"), spec: json::get(object, "spec") }
}

/// Enforces the namespace's policy on a pod, then evaluates the `warn` and `audit` levels.
fn evaluate_pod(
    admission: &AdmissionContext<'_>,
    new: &Value,
    output: &mut AdmissionOutput,
) -> Result<(), Status> {
    let policy = namespace_policy(admission);
    if policy == PodSecurityPolicy::default() || is_pod_exempt(admission, new, output) {
        return Ok(());
    }
    let pod = as_pod(new);
    let enforced = policy.enforce;
    output.annotations.insert(audit_annotation_key("enforce-policy"), enforced.to_string());
    let violations = checks::evaluate(enforced, &pod);
    if !violations.is_empty() {
        let message =
            format!("violates PodSecurity \"{enforced}\": {}", checks::format_details(&violations));
        return Err(admission.forbid(meta::name(new), &message));
    }
    warn_and_audit(&policy, &pod, output);
    Ok(())
}

fn warn_and_audit(policy: &PodSecurityPolicy, pod: &PodRef<'_>, output: &mut AdmissionOutput) {
    let violation_message = |level: LevelVersion| {
        let violations = checks::evaluate(level, pod);
        let message = || {
            format!(
                "would violate PodSecurity \"{level}\": {}",
                checks::format_details(&violations)
            )
        };
        (!violations.is_empty()).then(message)
    };
    if let Some(message) = violation_message(policy.audit) {
        output.annotations.insert(audit_annotation_key("audit-violations"), message);
    }
    if let Some(message) = violation_message(policy.warn) {
        output.warn(message);
    }
}

fn audit_annotation_key(name: &str) -> String {
    format!("pod-security.kubernetes.io/{name}")
}

/// Whether an update changes containers or their images. All other checked fields are immutable.
fn is_significant_update(new: &Value, old: &Value) -> bool {
    let images = |pod: &Value, list: &str| -> Vec<(String, String)> {
        let containers = json::list(json::get(pod, "spec"), list).iter();
        containers
            .map(|it| (json::text(it, "name").to_owned(), json::text(it, "image").to_owned()))
            .collect()
    };
    ["initContainers", "containers", "ephemeralContainers"]
        .iter()
        .any(|it| images(new, it) != images(old, it))
}

/// Returns the policy of the request's namespace. A deleted namespace gets the default policy, since its objects are
/// being deleted too.
fn namespace_policy(admission: &AdmissionContext<'_>) -> PodSecurityPolicy {
    let name = admission.request.resource.namespace.as_deref().unwrap_or_default();
    let stored = Key::new("", "namespaces", "", name).ok();
    let stored = stored.and_then(|it| admission.deps.store.get(&it));
    let labels = stored.and_then(|it| {
        let body = &it.value.body;
        serde_json::from_slice(BodyLayout::of(&it, body)?.labels(body)).ok()
    });
    let labels: BTreeMap<String, String> = labels.unwrap_or_default();
    let defaults = admission.deps.settings.pod_security.defaults;
    PodSecurityPolicy::from_labels(defaults, |it| labels.get(it).map(String::as_str)).0
}

/// Rejects newly set invalid labels. If the level becomes stricter, warns about existing pods that violate it.
fn validate_namespace_labels(
    admission: &AdmissionContext<'_>,
    new: &Value,
    output: &mut AdmissionOutput,
) -> Result<(), Status> {
    let (config, name) = (&admission.deps.settings.pod_security, meta::name(new));
    let (policy, errors) =
        PodSecurityPolicy::from_labels(config.defaults, |it| meta::label(new, it));
    let old_policy = admission
        .old
        .map(|old| PodSecurityPolicy::from_labels(config.defaults, |it| meta::label(old, it)));
    if !errors.is_empty() && old_policy.as_ref().is_none_or(|(_, old)| *old != errors) {
        return Err(Status::invalid(admission.kind, name, &errors));
    }
    let new_level = policy.enforce;
    let may_be_stricter = old_policy.is_some_and(|(PodSecurityPolicy { enforce: old, .. }, _)| {
        let is_relaxed = new_level.version == old.version && new_level.level <= old.level;
        new_level.level != SecurityLevel::Privileged && !is_relaxed
    });
    if config.exempt_namespaces.contains(name) {
        let ignored = policy.describe_ignored(config.defaults, |it| meta::label(new, it).is_some());
        if let Some(ignored) = ignored.filter(|_| may_be_stricter || admission.old.is_none()) {
            output.warn(format!(
                "namespace {name:?} is exempt from Pod Security, and the policy ({ignored}) will be ignored"
            ));
        }
    } else if may_be_stricter {
        existing_pod_warnings(&admission.deps.store, config, name, new_level)
            .into_iter()
            .for_each(|it| output.warn(it));
    }
    Ok(())
}

/// Lists existing pods that violate the level, with one warning per set of reasons.
fn existing_pod_warnings(
    store: &StoreReader,
    config: &PodSecurityConfig,
    namespace: &str,
    enforced: LevelVersion,
) -> Vec<String> {
    let prefix = Key::namespace_prefix("", "pods", namespace);
    let Ok(page) = store.range(&prefix, None, PODS_CHECKED_MAX, None) else {
        return vec!["failed to list pods while checking new PodSecurity enforce level".to_owned()];
    };
    let mut pods_by_reasons: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for stored in &page.items {
        let pod = kactor_json::parse(&stored.value.body).unwrap_or_default();
        let violations = checks::evaluate(enforced, &as_pod(&pod));
        if !violations.is_empty() && !has_exempt_runtime_class(config, &pod) {
            let first = || (stored.key.name().to_owned(), 0);
            pods_by_reasons.entry(checks::format_reasons(&violations)).or_insert_with(first).1 += 1;
        }
    }
    let mut warnings = Vec::new();
    if page.remaining > 0 {
        let n_checked = page.items.len();
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {n_checked} of {} existing pods",
            n_checked as u64 + page.remaining
        ));
    }
    if !pods_by_reasons.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{enforced}\""
        ));
    }
    let mut pods: Vec<String> = pods_by_reasons
        .into_iter()
        .map(|(reasons, (first, n_pods))| match n_pods {
            1 => format!("{first}: {reasons}"),
            2 => format!("{first} (and 1 other pod): {reasons}"),
            _ => format!("{first} (and {} other pods): {reasons}", n_pods - 1),
        })
        .collect();
    pods.sort();
    warnings.extend(pods);
    warnings
}
