//! Applies a namespace's LimitRanges: default requests and limits, minimums, maximums and ratios.
//!
//! A namespace without LimitRanges costs one prefix scan. Reference: Kubernetes plugin/pkg/admission/limitranger.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::quantity::Quantity;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::resource_list::{self, LIMITS, REQUESTS, ResourceList};
use crate::admission_output::AdmissionOutput;

/// Records the defaults that were added to a pod.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// A pod's container lists, each with its description in the annotation.
const CONTAINERS: [(&str, &str); 2] =
    [("spec.containers", "container"), ("spec.initContainers", "init container")];
const RANGES_MAX: usize = 1000;
/// Limit on the number of a pod's containers multiplied by the number of values in all LimitRanges. It bounds the work,
/// because each (container, value) pair can add a default or an error.
const COMPARISONS_MAX: usize = 100_000;

pub(super) struct LimitRanger;

impl AdmissionPlugin for LimitRanger {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.old.is_some() || !admission.is_kind("", "Pod") {
            return Ok(());
        }
        for range in limit_ranges(admission, new)? {
            add_defaults(new, &range);
        }
        Ok(())
    }

    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let subresource = admission.subresource.map(|it| it.name);
        let is_new = admission.old.is_none();
        let is_pod = admission.is_kind("", "Pod") && (is_new || subresource == Some("resize"));
        let is_pvc = admission.is_kind("", "PersistentVolumeClaim") && subresource.is_none();
        let is_terminating = admission.old.is_some_and(meta::is_terminating);
        let Some(new) = new.filter(|_| (is_pod || is_pvc) && !is_terminating) else {
            return Ok(());
        };
        for range in limit_ranges(admission, new)? {
            let mut violations = Vec::new();
            for limit in json::list(&range, "spec.limits") {
                violations.extend(if is_pod {
                    pod_violations(limit, new)
                } else {
                    pvc_violations(limit, new)
                });
            }
            if !violations.is_empty() {
                return Err(admission.forbid_object(new, &format_aggregate_error(violations)));
            }
        }
        Ok(())
    }
}

/// Returns the namespace's LimitRanges, or an error if applying them to the object would exceed `COMPARISONS_MAX`.
fn limit_ranges(admission: &AdmissionContext<'_>, object: &Value) -> Result<Vec<Value>, Status> {
    let namespace = admission.request.resource.namespace.as_deref().unwrap_or_default();
    let prefix = Key::namespace_prefix("", "limitranges", namespace);
    let page = admission.deps.store.range(&prefix, None, RANGES_MAX, None);
    let stored_ranges = page.map(|it| it.items).unwrap_or_default();
    let limit_ranges: Vec<Value> =
        stored_ranges.iter().filter_map(|it| serde_json::from_slice(&it.value.body).ok()).collect();
    let limits = limit_ranges.iter().flat_map(|it| json::list(it, "spec.limits"));
    let lists = limits.flat_map(|it| json::entries(it, ""));
    let n_values: usize = lists.map(|(_, it)| it.as_object().map_or(0, |it| it.len())).sum();
    let n_containers: usize = CONTAINERS.iter().map(|it| json::list(object, it.0).len()).sum();
    if n_values.saturating_mul(n_containers) > COMPARISONS_MAX {
        let message = format!(
            "too many LimitRange checks: {n_containers} containers multiplied by {n_values} values in the \
                 namespace's LimitRanges exceeds {COMPARISONS_MAX}; use fewer containers or LimitRange values"
        );
        return Err(admission.forbid_object(object, &message));
    }
    Ok(limit_ranges)
}

/// Adds missing requests and limits to each container. This can change the pod's QoS class.
fn add_defaults(pod: &mut Value, range: &Value) {
    let container_limits: Vec<&Value> = json::list(range, "spec.limits")
        .iter()
        .filter(|it| json::text(it, "type") == "Container")
        .collect();
    let mut added = Vec::new();
    for (list, description) in CONTAINERS {
        for container in json::each_mut(pod, list) {
            let name = json::text(container, "name").to_owned();
            for (path, defaults, requirement) in
                [(REQUESTS, "defaultRequest", "request"), (LIMITS, "default", "limit")]
            {
                let names = add_missing(container, path, &container_limits, defaults);
                if !names.is_empty() {
                    added.push(format!(
                        "{} {requirement} for {description} {name}",
                        names.join(", ")
                    ));
                }
            }
        }
    }
    if !added.is_empty() {
        let text = format!("LimitRanger plugin set: {}", added.join("; "));
        meta::set_annotation(pod, ANNOTATION, &text);
    }
}

/// Returns the sorted names of the added resources.
fn add_missing(
    container: &mut Value,
    path: &str,
    limits: &[&Value],
    defaults_field: &str,
) -> Vec<String> {
    let mut names = Vec::new();
    for (name, amount) in limits.iter().flat_map(|it| json::entries(it, defaults_field)) {
        if json::get(container, path).get(name).is_none() {
            json::ensure_object(json::entry_mut(container, path))
                .insert(name.to_owned(), amount.clone());
            names.push(name.to_owned());
        }
    }
    names.sort();
    names
}

/// Returns the pod's violations of one limit.
fn pod_violations(limit: &Value, pod: &Value) -> Vec<String> {
    match json::text(limit, "type") {
        "Container" => CONTAINERS
            .iter()
            .flat_map(|(list, _)| json::list(pod, list))
            .flat_map(|container| {
                let read = |list| resource_list::parse(json::get(container, list));
                LimitedResources {
                    limit_type: "Container",
                    requests: read(REQUESTS),
                    limits: read(LIMITS),
                }
                .violations(limit)
            })
            .collect(),
        "Pod" => {
            let sum = |list| resource_list::pod_total(pod, list);
            LimitedResources { limit_type: "Pod", requests: sum(REQUESTS), limits: sum(LIMITS) }
                .violations(limit)
        }
        _ => Vec::new(),
    }
}

/// Returns the PVC's violations of one limit. Only its request is checked.
fn pvc_violations(limit: &Value, claim: &Value) -> Vec<String> {
    if json::text(limit, "type") != "PersistentVolumeClaim" {
        return Vec::new();
    }
    let requests = resource_list::parse(json::get(claim, "spec.resources.requests"));
    let requirements = LimitedResources {
        limit_type: "PersistentVolumeClaim",
        requests,
        limits: ResourceList::new(),
    };
    let bounds = |list| resource_list::parse(json::get(limit, list));
    let min_violations =
        bounds("min").into_iter().filter_map(|(name, it)| requirements.check_min(&name, it));
    let max_violations = bounds("max").into_iter().filter_map(|(name, max)| {
        let usage = requirements.usage_message("maximum", &name, max);
        match requirements.requests.get(&name) {
            None => Some(format!("{usage}.  No request is specified")),
            Some(it) => (*it > max).then(|| format!("{usage}, but request is {it}")),
        }
    });
    min_violations.chain(max_violations).collect()
}

/// The requests and limits of a container, pod or PVC.
struct LimitedResources {
    limit_type: &'static str,
    requests: ResourceList,
    limits: ResourceList,
}

impl LimitedResources {
    fn violations(&self, limit: &Value) -> Vec<String> {
        let bounds = |list| resource_list::parse(json::get(limit, list)).into_iter();
        let min_violations = bounds("min").filter_map(|(name, it)| self.check_min(&name, it));
        let max_violations = bounds("max").filter_map(|(name, it)| self.check_max(&name, it));
        let ratio_violations =
            bounds("maxLimitRequestRatio").filter_map(|(name, it)| self.check_ratio(&name, it));
        min_violations.chain(max_violations).chain(ratio_violations).collect()
    }

    fn usage_message(&self, bound: &str, name: &str, value: Quantity) -> String {
        format!("{bound} {name} usage per {} is {value}", self.limit_type)
    }

    fn check_min(&self, name: &str, min: Quantity) -> Option<String> {
        let mut message = self.usage_message("minimum", name, min);
        match (self.requests.get(name), self.limits.get(name)) {
            (None, _) => message.push_str(".  No request is specified"),
            (Some(it), _) if *it < min => append_actual(&mut message, "request", *it),
            (_, Some(it)) if *it < min => append_actual(&mut message, "limit", *it),
            _ => return None,
        }
        Some(message)
    }

    fn check_max(&self, name: &str, max: Quantity) -> Option<String> {
        let mut message = self.usage_message("maximum", name, max);
        match (self.requests.get(name), self.limits.get(name)) {
            (_, None) => message.push_str(".  No limit is specified"),
            (_, Some(it)) if *it > max => append_actual(&mut message, "limit", *it),
            (Some(it), _) if *it > max => append_actual(&mut message, "request", *it),
            _ => return None,
        }
        Some(message)
    }

    /// Checks `maxLimitRequestRatio`.
    fn check_ratio(&self, name: &str, max: Quantity) -> Option<String> {
        let (request, limit) =
            (resource_list::get(&self.requests, name), resource_list::get(&self.limits, name));
        let message = format!("{name} max limit to request ratio per {} is {max}", self.limit_type);
        if request.is_zero() {
            return Some(format!("{message}, but no request is specified or request is 0"));
        }
        if limit.is_zero() {
            return Some(format!("{message}, but no limit is specified or limit is 0"));
        }
        let ratio = limit.milli_value() as f64 / request.milli_value() as f64;
        let exceeds = ratio * 1000.0 > max.milli_value() as f64;
        exceeds.then(|| format!("{message}, but provided ratio is {ratio:.6}"))
    }
}

fn append_actual(message: &mut String, requirement: &str, value: Quantity) {
    message.push_str(&format!(", but {requirement} is {value}"));
}

/// Formats errors like a Kubernetes aggregate error: deduplicated, and in brackets if there are several.
fn format_aggregate_error(violations: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    let unique: Vec<String> = violations.into_iter().filter(|it| seen.insert(it.clone())).collect();
    match unique.as_slice() {
        [one] => one.clone(),
        _ => format!("[{}]", unique.join(", ")),
    }
}
