//! Checks that a workload's next pod is admitted, and that its containers fit their images, users and limits. A
//! simulated node notices none of that.

use std::collections::BTreeSet;

use kactor_facts::{ContainerFacts, PodFacts};
use kactor_json::Value;
use kactor_model::{Quantity, json};
use kactor_why::Confidence;
use kactor_why::object::join_truncated;

use super::codes::{INVALID_IMAGE, LIMIT_TOO_LOW, POD_REJECTED, RUNS_AS_ROOT, TAKES_EFFECT_LATER};
use super::live::{LiveCluster, Unread, is_same_program};
use super::report::{ChangeReport, Finding};
use super::state::{ClusterObjects, Workload, containers, is_init, limit, security};

/// No container starts with less. Such a limit has lost its unit, or has `m` for `Mi`.
const LIMIT_BYTES_MIN: i64 = 1 << 20;

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for workload in state.active() {
        let pod = state.admitted(workload);
        for container in containers(pod) {
            let (name, image) = (json::text(container, "name"), json::text(container, "image"));
            for resource in ["memory", "ephemeral-storage"] {
                if let Some(limit) =
                    limit(container, resource).filter(|it| it.value() < LIMIT_BYTES_MIN)
                {
                    let message = format!(
                        "Container {name} has the {resource} limit {limit}, which is under 1Mi."
                    );
                    report.likely(LIMIT_TOO_LOW, &workload.path, message);
                }
            }
            if let Some(reason) = state.invalid_images.get(image) {
                let reason = if image.ends_with(':') { "the tag is empty" } else { reason };
                let message =
                    format!("Container {name} has the invalid image name {image:?}: {reason}.");
                report.proved(INVALID_IMAGE, &workload.path, message);
            }
            if security(pod, container, "runAsNonRoot") == true
                && security(pod, container, "runAsUser") == 0
            {
                let message = format!(
                    "Container {name} has runAsNonRoot and runAsUser 0, so it cannot start."
                );
                report.proved(RUNS_AS_ROOT, &workload.path, message);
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
            report.proved(POD_REJECTED, path, message);
        }
    }
    for (old, new) in before.kept(after) {
        if json::is_true(&new.object, "spec.paused") && old.pod != new.pod {
            let message = "It is paused, so its pods change only after `kubectl rollout resume`.";
            report.note(TAKES_EFFECT_LATER, &new.path, message);
        }
    }
    let mut images = BTreeSet::new();
    for new in after.active() {
        let old = before.workloads.get(&new.path).map(|it| before.admitted(it)).unwrap_or_default();
        let added = containers(after.admitted(new))
            .filter(|new| !containers(old).any(|it| it["image"] == new["image"]));
        images.extend(
            added
                .map(|it| json::text(it, "image"))
                .filter(|it| !after.invalid_images.contains_key(*it)),
        );
    }
    if !images.is_empty() {
        report
            .cannot_know
            .push(format!("whether these images can be pulled: {}", join_truncated(images)));
    }
    let programs = "whether programs start, pass their probes and accept their configuration: no container ran";
    report.cannot_know.push(programs.to_owned());
}

/// Compares new limits and security contexts with what the running containers use.
pub(super) async fn compare_with_running(
    states: [&ClusterObjects; 2],
    live: &mut LiveCluster<'_>,
    report: &mut ChangeReport,
) {
    let [before, after] = states;
    let checks_image_user = |pod: &Value, container: &Value| {
        security(pod, container, "runAsNonRoot") == true
            && security(pod, container, "runAsUser").is_null()
    };
    for (old, new) in before.kept(after) {
        let (from, to) = (before.admitted(old), after.admitted(new));
        for later in containers(to) {
            let name = json::text(later, "name");
            let earlier =
                containers(from).find(|it| it["name"] == name && it["image"] == later["image"]);
            let Some(earlier) = earlier else { continue };
            let mut findings = Vec::new();
            if checks_image_user(to, later) && !checks_image_user(from, earlier) {
                findings
                    .extend(check_user(name, observe(live, old, name, |it| it.image_user).await));
            }
            if let Some(lower) = limit(later, "memory")
                && limit(earlier, "memory").is_none_or(|it| lower.value() < it.value())
                && !is_init(to, later)
                && is_same_program(states, [old, new], name)
            {
                let used = observe(live, old, name, |it| it.unreclaimable_memory_bytes).await;
                findings.extend(check_memory(name, &lower, used));
            }
            findings.into_iter().for_each(|it| report.add(&new.path, it));
        }
    }
}

/// Returns the greatest value of a container's fact among the workload's pods.
async fn observe<T: Ord>(
    live: &mut LiveCluster<'_>,
    workload: &Workload,
    name: &str,
    fact: fn(ContainerFacts) -> Option<T>,
) -> Result<T, Unread> {
    let all =
        live.observe::<PodFacts>("facts", workload).await?.into_iter().flat_map(|it| it.containers);
    let greatest = all.filter(|it| it.name == name).filter_map(fact).max();
    greatest.ok_or_else(|| Unread::Failed("its node does not report that".to_owned()))
}

fn check_user(name: &str, user: Result<String, Unread>) -> Option<Finding> {
    let user = match &user {
        Ok(user) => user.split(':').next().unwrap_or_default(),
        Err(unread) => {
            return Some(unread.finding(&format!("which user the image of container {name} has")));
        }
    };
    let problem = match (user, user.parse::<u64>()) {
        ("" | "root", _) | (_, Ok(0)) => "its image runs as root".to_owned(),
        (_, Err(_)) => format!("its image names the user {user:?}, which is no number"),
        (_, Ok(_)) => return None,
    };
    let message = format!(
        "Container {name} cannot start with runAsNonRoot and without runAsUser: {problem}."
    );
    Some(Finding::new(RUNS_AS_ROOT, Confidence::Proved, message))
}

fn check_memory(name: &str, limit: &Quantity, used: Result<u64, Unread>) -> Option<Finding> {
    match used {
        Err(unread) => Some(unread.finding(&format!("whether container {name} uses less memory than {limit}"))),
        // It is not proved, because some runtimes size their heap by the limit.
        Ok(used) => u64::try_from(limit.value()).is_ok_and(|it| used >= it).then(|| {
            let used = used >> 20;
            let message = format!("Container {name} gets the memory limit {limit}, but the same program uses {used}Mi now.");
            Finding::new(LIMIT_TOO_LOW, Confidence::Likely, message)
        }),
    }
}
