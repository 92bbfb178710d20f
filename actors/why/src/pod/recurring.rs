//! Harm that no single instant shows: evictions, losses of readiness, and a CPU limit that is reached all the time.

use std::time::Duration;

use kactor_facts::{Eviction, EvictionCause, PodFacts, Throttling};
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use super::memory::explain_kills;
use super::probes::{self, READINESS, START_TIME};
use super::view::{ContainerView, containers};
use crate::cluster::Cluster;
use crate::code::{CPU_THROTTLED, EVICTED, MEMORY_NEAR_LIMIT, READINESS_FLAPS};
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::object::{message, title};
use crate::selection::workload_title;

const HOUR: Duration = Duration::from_secs(3600);
/// The length of a period of the kernel's scheduler.
const CPU_PERIOD_MS: u128 = 100;

/// The times at which something happened lately.
struct Series {
    count: usize,
    span: Duration,
    since_last: Duration,
}

impl Series {
    fn new(
        cluster: &Cluster<'_>,
        times: impl Iterator<Item = Timestamp>,
        window: Duration,
    ) -> Option<Self> {
        let ages: Vec<Duration> =
            times.filter_map(|it| cluster.age(it)).filter(|it| *it <= window).collect();
        Some(Self { count: ages.len(), span: *ages.iter().max()?, since_last: *ages.iter().min()? })
    }

    /// It has stopped once two of its usual intervals, and at least `quiet`, have passed.
    fn goes_on(&self, count_min: usize, quiet: Duration) -> bool {
        let intervals = u32::try_from(self.count - 1).unwrap_or(u32::MAX).max(1);
        self.count >= count_min
            && self.since_last <= quiet.max((self.span - self.since_last) * 2 / intervals)
    }

    fn describe(&self) -> String {
        let (span, last) = (describe_duration(self.span), describe_duration(self.since_last));
        match self.count {
            1 => format!("once, {last} ago"),
            count => format!("{count} times in {span}, last {last} ago"),
        }
    }
}

/// Reads the cause from the message that a node gives an evicted pod.
pub(super) fn eviction_cause(message: &str) -> EvictionCause {
    if let Some((_, rest)) = message.split_once("EmptyDir volume \"") {
        EvictionCause::VolumeLimit { volume: rest.split('"').next().unwrap_or(rest).to_owned() }
    } else if message.contains("ephemeral") && message.contains("limit") {
        EvictionCause::StorageLimit
    } else {
        let resource = message.split_once("resource: ").and_then(|it| it.1.split('.').next());
        EvictionCause::NodePressure { resource: resource.unwrap_or("a resource").to_owned() }
    }
}

/// Returns the reason as a clause, and the fix.
pub(super) fn describe_eviction(pod: &Value, cause: &EvictionCause) -> (String, String) {
    match cause {
        EvictionCause::VolumeLimit { volume } => (
            format!("the volume {volume} grew past its sizeLimit"),
            format!("Raise the sizeLimit of the emptyDir {volume}, or write less to it."),
        ),
        EvictionCause::StorageLimit => (
            "it wrote more than its limit of ephemeral-storage".to_owned(),
            "Raise resources.limits.ephemeral-storage, or write less.".to_owned(),
        ),
        EvictionCause::NodePressure { resource } => (
            format!("the node ran short of {resource}"),
            format!(
                "Set the pod's requests and limits to what it uses, or free resources; see `kactor why node/{}`.",
                json::text(pod, "spec.nodeName")
            ),
        ),
    }
}

/// The evictions of the pods that `pod` has replaced: from their status, or from Events if they were deleted.
pub(super) async fn earlier_evictions(
    cluster: &Cluster<'_>,
    pod: &Value,
    pods: &[Value],
) -> Vec<Eviction> {
    // A Deployment's pods of another template have another prefix.
    let prefix = meta::generate_name(pod);
    let mut ended: Vec<&Value> = pods.iter().collect();
    ended.retain(|it| it["status"]["reason"] == "Evicted" && meta::generate_name(it) == prefix);
    let from_status = ended.iter().filter_map(|it| {
        let changes = json::list(it, "status.conditions").iter();
        let time = changes.filter_map(|it| json::time(it, "lastTransitionTime")).max()?;
        Some(Eviction { time, cause: eviction_cause(message(&it["status"])) })
    });
    let mut evictions: Vec<Eviction> = from_status.collect();
    if prefix.is_empty() {
        return evictions;
    }
    for event in &cluster.events_of_kind("Pod", meta::namespace(pod), "reason=Evicted").await {
        let name = json::text(event, "involvedObject.name");
        if name.strip_prefix(prefix).is_some_and(|it| !it.contains('-'))
            && ended.iter().all(|it| meta::name(it) != name)
            && let Some(time) = json::time(event, "lastTimestamp")
        {
            evictions.push(Eviction { time, cause: eviction_cause(message(event)) });
        }
    }
    evictions
}

/// `pod` is the one that runs now. The result is a note unless the evictions go on.
pub(super) fn explain_evictions(
    cluster: &Cluster<'_>,
    pod: &Value,
    evictions: &[Eviction],
) -> Option<Finding> {
    let series = Series::new(cluster, evictions.iter().map(|it| it.time), HOUR * 24)?;
    let (reason, fix) = describe_eviction(pod, &evictions.iter().max_by_key(|it| it.time)?.cause);
    let cause = format!(
        "A pod of {} was evicted {}, because {reason}.",
        workload_title(pod),
        series.describe()
    );
    let finding = EVICTED.proved(cause).with_fix(fix);
    Some(if series.goes_on(2, START_TIME * 10) { finding } else { finding.into_note() })
}

/// The result is a note unless the losses go on.
pub(super) async fn explain_flapping(
    cluster: &Cluster<'_>,
    pod: &Value,
    facts: &PodFacts,
) -> Option<Finding> {
    let containers = containers(pod);
    // An exit also ends readiness, and has its own explanation.
    let start =
        containers.iter().filter_map(|it| json::time(it.status, "state.running.startedAt")).max();
    let losses = facts.readiness_changes.iter().filter(|it| !it.ready && Some(it.time) > start);
    let series = Series::new(cluster, losses.map(|it| it.time), HOUR).filter(|it| it.count > 1)?;
    let events = cluster.events(pod).await;
    let error = containers.iter().find_map(|it| {
        let error = probes::last_failure(&events, it, READINESS)?;
        Some(probes::split_error(it, &it.spec["readinessProbe"], error))
    });
    let (detail, output) = error.unwrap_or_default();
    let cause = format!(
        "{} keeps losing readiness: {}. Its probe fails{detail}.",
        title(pod),
        series.describe()
    );
    let fix = "Correct what makes the readinessProbe fail at times, or raise its failureThreshold.";
    let finding = Finding { output, ..READINESS_FLAPS.symptom(cause).with_fix(fix) };
    Some(if series.goes_on(3, START_TIME) { finding } else { finding.into_note() })
}

/// The share of the periods in which a container ran and reached its limit, if those are many and at least half.
pub(super) fn throttled_percent(
    Throttling { periods, throttled_periods }: Throttling,
) -> Option<u64> {
    (periods >= 100).then(|| throttled_periods.saturating_mul(100) / periods).filter(|it| *it >= 50)
}

/// Compares what a running container uses with its limits.
pub(super) fn explain_resources(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
    facts: &PodFacts,
) -> Vec<Finding> {
    let Some(facts) = facts.containers.iter().find(|it| it.name == container.name()) else {
        return Vec::new();
    };
    let mut findings = Vec::from_iter(explain_kills(cluster, container, facts));
    let (this, limits) = (container.title(), &container.spec["resources"]["limits"]);
    if let Some((throttling, uptime)) = facts.throttling.zip(container.uptime(cluster))
        && let Some(percent) = throttled_percent(throttling)
    {
        // A program that is mostly idle reaches a low limit in each short burst, and a Job is meant to use it up.
        let is_constant = uptime > START_TIME
            && u128::from(throttling.throttled_periods) * CPU_PERIOD_MS * 3
                >= uptime.as_millis() * 2
            && container.pod["spec"]["restartPolicy"] == "Always";
        let cause = format!(
            "{this} runs at its CPU limit of {} {}, which slows it down: it was throttled in {percent} % of the time \
             that it ran.",
            json::text(limits, "cpu"),
            if is_constant { "nearly all the time" } else { "when it is busy" }
        );
        let finding = CPU_THROTTLED
            .proved(cause)
            .with_fix("Raise or remove resources.limits.cpu, or make the program use less.");
        findings.push(if is_constant { finding } else { finding.into_note() });
    }
    let limit = json::text(limits, "memory");
    let bytes = kactor_model::resources::parse(limit, 1).and_then(|it| u64::try_from(it).ok());
    let percent = facts
        .unreclaimable_memory_bytes
        .zip(bytes)
        .and_then(|(used, it)| used.saturating_mul(100).checked_div(it));
    findings.extend(percent.filter(|it| *it >= 90).map(|percent| {
        MEMORY_NEAR_LIMIT
            .note(format!("{this} uses {percent} % of its memory limit of {limit}, which can slow it down or get it killed."))
            .with_fix("Raise resources.limits.memory, or make the program use less.")
    }));
    findings
}
