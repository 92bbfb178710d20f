//! Looks for what can be wrong with a pod although it is ready. Only harm that is shown is a problem.

use std::cmp::Reverse;
use std::time::Duration;

use kactor_facts::{ConnectionFailure, PodFacts};
use kactor_json::Value;
use kactor_model::{json, meta};

use super::case::Case;
use super::containers::{explain_restart, is_from_shutdown, recent_exit};
use super::probes::START_TIME;
use super::view::{ContainerView, containers};
use super::{files, peers, recurring, variables};
use crate::cluster::Cluster;
use crate::code::{CONNECTIONS_FAILED, Confidence, POD_STARTING, RESIZE_PENDING};
use crate::finding::{Finding, HealthVerdict};
use crate::object::{condition, message, title};
use crate::selection::is_ready;
use crate::{dns, history, rbac};

const CONTAINERS_MAX: usize = 4;
/// How many pods of a group are judged by their facts alone, besides the two that are examined in full.
const SAMPLE_MAX: usize = 2;
/// A lookup or connection that has not failed for this long has stopped failing.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(300);
/// Fewer failures may be chance.
const FAILURES_MIN: u64 = 3;

/// Examines the pods of a workload or Service, including the ended ones. Returns `None` if the ready ones are healthy.
pub(crate) async fn explain_ready(cluster: &Cluster<'_>, pods: &[Value]) -> Option<Finding> {
    let mut ready: Vec<&Value> = pods.iter().filter(|it| is_ready(it)).collect();
    // A pod that has lost readiness or replaced another is among the last to have become ready.
    ready.sort_by_key(|it| {
        Reverse(condition(it, "Ready", "True").and_then(|it| json::time(it, "lastTransitionTime")))
    });
    let newest = *ready.first()?;
    let evictions = recurring::earlier_evictions(cluster, newest, pods).await;
    let evicted = recurring::explain_evictions(cluster, newest, &evictions);
    if let Some(finding) = decide(cluster, newest, Vec::from_iter(evicted)) {
        return Some(finding.with_link(newest, "replaces an evicted pod"));
    }
    let restarts = |pod: &Value| {
        containers(pod).iter().filter_map(|it| it.status["restartCount"].as_i64()).max()
    };
    // The oldest pod is the most likely one to have stale configuration.
    let oldest = ready.iter().copied().min_by_key(|it| meta::creation_timestamp(it));
    let restarted =
        ready.iter().copied().max_by_key(|it| restarts(it)).filter(|it| restarts(it) > Some(0));
    let mut examined: Vec<&Value> = oldest.into_iter().chain(restarted).collect();
    examined.dedup();
    ready.retain(|it| !examined.contains(it));
    let mut findings = Vec::new();
    for pod in examined {
        findings.push(explain(cluster, pod).await.with_link(pod, "Running"));
    }
    for pod in ready.into_iter().take(SAMPLE_MAX) {
        let facts = cluster.facts(pod).await.unwrap_or_default();
        let finding = decide(cluster, pod, explain_facts(cluster, pod, &facts).await);
        findings.extend(finding.map(|it| it.with_link(pod, "Running")));
    }
    findings
        .into_iter()
        .min_by_key(|it| Reverse(it.verdict))
        .filter(|it| it.verdict != HealthVerdict::Healthy)
}

pub(super) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let (subject, node) = (title(pod), json::text(pod, "spec.nodeName"));
    if let Some(resize) = condition(pod, "PodResizePending", "True") {
        return RESIZE_PENDING
            .proved(format!("{subject} is ready, but its resize is pending: {}.", message(resize)))
            .with_fix("Request less, or free resources on its node.");
    }
    let mut healthy =
        Finding::healthy(format!("{subject} is running and ready on the node {node}."));
    let mut running = containers(pod);
    running.retain(|it| it.is_running());
    // A status may name the image by another tag, so only the node's Event proves a change.
    if let Some(old) = running
        .iter()
        .find(|it| !json::text(it.status, "image").contains(json::text(it.spec, "image")))
        && pod["metadata"]["generation"].as_u64() > Some(1)
        && let Some(event) = cluster.last_event(pod, &["Killing"]).await
        && message(&event).contains("definition changed")
    {
        return POD_STARTING.waiting(format!("{} still runs its old image.", old.title()));
    }
    let facts = cluster.facts(pod).await.unwrap_or_default();
    let mut findings = Vec::new();
    for (index, container) in running.iter().enumerate() {
        if let Some(exit) = container.last_exit() {
            let cause = match is_from_shutdown(exit) {
                true => "a reboot of its node".to_owned(),
                false => format!("exit code {} ({})", exit["exitCode"], json::text(exit, "reason")),
            };
            healthy.cause += &format!(
                " Its container {} last restarted after {cause} at {}.",
                container.name(),
                json::text(exit, "finishedAt"),
            );
        }
        findings.extend(explain_crash(cluster, container).await);
        // Without a failure that the node saw, a container's output and configuration give only notes.
        if index < CONTAINERS_MAX || has_failures(&facts) {
            findings.extend(explain_container(cluster, container, &facts).await);
        }
    }
    findings.extend(explain_facts(cluster, pod, &facts).await);
    findings.extend(rbac::explain_denials(cluster, pod).await);
    findings.extend(dns::explain_blocked_lookup(cluster, pod).await.map(Finding::into_note));
    findings.extend(history::explain_stale_config(cluster, pod).await);
    decide(cluster, pod, findings).unwrap_or(healthy)
}

/// Returns the first of the worst findings. The others remain visible, as its evidence or as notes.
fn decide(cluster: &Cluster<'_>, pod: &Value, mut findings: Vec<Finding>) -> Option<Finding> {
    findings.sort_by_key(|it| (it.is_note(), Reverse(it.verdict)));
    let mut answer: Option<Finding> = None;
    for finding in findings {
        match &mut answer {
            Some(answer) if answer.code == finding.code => {}
            _ if finding.is_note() => cluster.add_note(pod, finding),
            Some(answer) => answer.evidence.push(format!("Also: {}", finding.cause)),
            None => answer = Some(finding),
        }
    }
    answer
}

/// What the node's facts show without any further evidence.
async fn explain_facts(cluster: &Cluster<'_>, pod: &Value, facts: &PodFacts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(recurring::explain_evictions(cluster, pod, &facts.evictions));
    findings.extend(recurring::explain_flapping(cluster, pod, facts).await);
    findings.extend(
        containers(pod).iter().flat_map(|it| recurring::explain_resources(cluster, it, facts)),
    );
    // To turn clients away is what a policy is for.
    let dropped = facts.failed_connections.iter().flatten().filter(|it| {
        it.failure == ConnectionFailure::IngressDenied
            && cluster.age(it.last_seen) <= Some(FAILURE_AGE_MAX)
    });
    findings.extend(dropped.max_by_key(|it| it.count).map(|it| {
        let (peer, port, count) = (it.peer, it.port, it.count);
        CONNECTIONS_FAILED
            .note(format!("A NetworkPolicy drops what {peer} sends to port {port} of {} (packets: {count}).", title(pod)))
            .with_fix("If that client should get through, `kactor why pod/CLIENT --to pod/NAME:PORT` names the policy.")
    }));
    findings
}

/// One crash, or several before a database was up, need not happen again.
async fn explain_crash(cluster: &Cluster<'_>, container: &ContainerView<'_>) -> Option<Finding> {
    let exit = recent_exit(cluster, container, START_TIME)?;
    let is_repeated = container.status["restartCount"].as_i64() > Some(1)
        && recent_exit(cluster, container, START_TIME / 6).is_some();
    let finding = explain_restart(cluster, container, exit).await;
    Some(if is_repeated || exit["reason"] == "OOMKilled" { finding } else { finding.into_note() })
}

fn has_failures(facts: &PodFacts) -> bool {
    facts.failed_lookups.iter().flatten().count()
        + facts.failed_connections.iter().flatten().count()
        > 0
}

async fn explain_container(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
    facts: &PodFacts,
) -> Vec<Finding> {
    let run = &container.status["state"]["running"];
    let case = Case::new(cluster, container, run, facts.clone(), has_failures(facts)).await;
    let settled = json::time(run, "startedAt").map(|it| it.plus(START_TIME));
    let mut suspects = Vec::new();
    for it in peers::observed(&case).await {
        let is_harm = it.suspect.finding.confidence == Confidence::Proved
            && it.count >= FAILURES_MIN
            && Some(it.last_seen) > settled;
        if cluster.age(it.last_seen) <= Some(FAILURE_AGE_MAX) {
            suspects.push(it.suspect.guess_unless(is_harm));
        }
    }
    let mut guesses = variables::mistakes(&case);
    guesses.extend(container.mounts().iter().filter_map(|it| files::full(&case, it)));
    guesses.extend(files::missing_sub_path(&case.config));
    // The node does not see a policy on another node drop a packet.
    if case.output.is_repeating() || case.output.error().is_some() {
        guesses.extend(peers::suspects(&case).await);
    }
    suspects.extend(guesses.into_iter().map(|it| it.guess_unless(false)));
    let lead = format!("{} is ready, but", container.title());
    suspects.into_iter().map(|it| it.finding.after(&lead)).collect()
}
