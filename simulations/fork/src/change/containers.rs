//! Checks a workload's next pod for what a simulated node does not notice, and for rejection by admission.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::{Quantity, json, quantity};
use kactor_why::network_policy::{container_ports, named_port};
use kactor_why::object::join_truncated;

use super::report::{Category, ChangeReport};
use super::state::{ClusterObjects, containers, mentions, security};

/// A container runtime needs about half of this to start a container at all.
const MEMORY_LIMIT_MIN: i64 = 12 << 20;
/// A limit is implausible if the same container had this many times as much.
const MEMORY_CUT_FACTOR: i64 = 8;
/// Scheduling and starting a pod can take this long.
const DEADLINE_SECONDS_MIN: i64 = 10;

pub(super) fn declared_ports(pod: &Value) -> BTreeSet<i64> {
    container_ports(pod).filter_map(|it| it["containerPort"].as_i64()).collect()
}

/// Describes a port number that contradicts those that the pod declares. Declaring ports is optional.
pub(super) fn describe_undeclared(pod: &Value, port: i64) -> Option<String> {
    let declared = declared_ports(pod);
    (!declared.is_empty() && !declared.contains(&port) && !mentions(pod, &port.to_string())).then(
        || format!("the pods declare only {}", join_truncated(declared.iter().map(i64::to_string))),
    )
}

pub(super) fn memory_limit(container: &Value) -> Option<Quantity> {
    quantity::from_json(&container["resources"]["limits"]["memory"]).ok().filter(|it| !it.is_zero())
}

/// Whether the liveness probe gives up before the readiness probe begins. `None` without a liveness probe.
fn is_killed_early(container: &Value) -> Option<bool> {
    let probe = json::find(container, "livenessProbe")?;
    let number = |field: &str, default| probe[field].as_i64().unwrap_or(default);
    let failing = number("periodSeconds", 10).saturating_mul(number("failureThreshold", 3));
    let delay = json::integer(container, "readinessProbe.initialDelaySeconds").unwrap_or(0);
    Some(
        container["startupProbe"].is_null()
            && number("initialDelaySeconds", 0).saturating_add(failing) < delay,
    )
}

fn short_deadline(object: &Value) -> Option<i64> {
    let job = json::find(object, "spec.jobTemplate").unwrap_or(object);
    json::integer(job, "spec.activeDeadlineSeconds").filter(|it| *it < DEADLINE_SECONDS_MIN)
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for workload in state.active() {
        let pod = state.admitted(workload);
        for container in containers(pod) {
            let name = json::text(container, "name");
            let mut harm = |problem: String| {
                report.harm(
                    Category::Broken,
                    &workload.path,
                    format!("Container {name} {problem}."),
                );
            };
            if let Some(limit) = memory_limit(container).filter(|it| it.value() < MEMORY_LIMIT_MIN)
            {
                harm(format!("has the memory limit {limit}, which is too little to run"));
            }
            let image = json::text(container, "image");
            if let Some(reason) = state.invalid_images.get(image) {
                let reason = if image.ends_with(':') { "the tag is empty" } else { reason };
                harm(format!("has the invalid image name {image:?}: {reason}"));
            }
            let security = |field| security(pod, container, field);
            if security("runAsNonRoot") == true && security("runAsUser") == 0 {
                harm("has runAsNonRoot and runAsUser 0, so it cannot start".to_owned());
            }
            for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
                for port in ["httpGet", "tcpSocket", "grpc"].map(|it| &container[probe][it]["port"])
                {
                    let problem = match port {
                        Value::String(name) if named_port(pod, name, "TCP").is_none() => {
                            Some("no port has that name".to_owned())
                        }
                        _ => port.as_i64().and_then(|it| describe_undeclared(pod, it)),
                    };
                    if let Some(problem) = problem {
                        harm(format!("has a {probe} on port {port}, but {problem}"));
                    }
                }
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    // The text of a rejection has a random pod name and the current usage of a quota, so it is not compared.
    for (path, result) in &after.replacements {
        if let Err(error) = result
            && !matches!(before.replacements.get(path), Some(Err(_)))
        {
            let error = error.split_once(" is forbidden: ").map_or(error.as_str(), |it| it.1);
            let message = format!("The API rejects its next pod: {}.", error.trim_end_matches('.'));
            report.harm(Category::Broken, path, message);
        }
    }
    for (old, new) in before.kept(after) {
        if let (None, Some(seconds)) = (short_deadline(&old.object), short_deadline(&new.object)) {
            let message = format!("activeDeadlineSeconds now ends each run after {seconds}s.");
            report.harm(Category::Broken, &new.path, message);
        }
        if json::is_true(&new.object, "spec.paused") && old.pod != new.pod {
            report.warn(
                &new.path,
                "it is paused, so its pods change only after `kubectl rollout resume`.",
            );
        }
    }
    let mut images = BTreeSet::new();
    for new in after.active() {
        let old = before.workloads.get(&new.path).map(|it| before.admitted(it)).unwrap_or_default();
        for container in containers(after.admitted(new)) {
            let earlier =
                containers(old).find(|it| it["name"] == container["name"]).unwrap_or_default();
            let image = json::text(container, "image");
            if earlier["image"] != container["image"] && !after.invalid_images.contains_key(image) {
                images.insert(image);
            }
            if is_killed_early(earlier) != Some(true)
                && is_killed_early(container) == Some(true)
                && earlier["readinessProbe"] == container["readinessProbe"]
            {
                let name = json::text(container, "name");
                let message = format!(
                    "The livenessProbe of container {name} now gives up before its readinessProbe begins."
                );
                report.harm(Category::Broken, &new.path, message);
            }
            if let (Some(from), Some(to)) = (memory_limit(earlier), memory_limit(container))
                && to.value() >= MEMORY_LIMIT_MIN
                && to.value() <= from.value() / MEMORY_CUT_FACTOR
            {
                let name = json::text(container, "name");
                let message =
                    format!("The memory limit of container {name} drops from {from} to {to}.");
                report.harm(Category::Broken, &new.path, message);
            }
        }
    }
    if !images.is_empty() {
        report
            .cannot_know
            .push(format!("whether these images can be pulled: {}", join_truncated(images)));
    }
    let programs = "whether programs start, pass their probes and accept their configuration: no container ran";
    report.cannot_know.push(programs.to_owned());
}
