//! Finds other pods of a workload that may be gone. Their Events say how they fared, and the history has their specs.

use std::cmp::Reverse;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use crate::cluster::{ApiResourceType, Cluster};
use crate::object::{ObjectRef, count};
use crate::selection::{is_ready, workload_of};

const CANDIDATES_MAX: usize = 3;
/// A probe may fail a few times while a program starts or stops.
const PROBE_FAILURES_MIN: i64 = 3;

/// Returns the pod of this one's workload that was stopped last without having failed, and when that was.
pub(crate) async fn last_stopped(cluster: &Cluster<'_>, pod: &Value) -> Option<(Value, Timestamp)> {
    let failures = failures(cluster, pod).await;
    let mut stops = events_of_others(cluster, pod, "reason=Killing").await;
    stops.retain(|stop| {
        let is_same = |it: &Value| it["involvedObject"]["uid"] == stop["involvedObject"]["uid"];
        !failures.iter().any(|it| is_same(it) && first_seen(it) <= first_seen(stop))
    });
    for stop in stops.iter().take(CANDIDATES_MAX) {
        if let Some(former) = pod_of(cluster, pod, stop).await {
            return Some((former, first_seen(stop)?));
        }
    }
    None
}

/// Returns another pod of this one's workload that began to fail after that time, and has not recovered.
pub(crate) async fn failed_since(
    cluster: &Cluster<'_>,
    pod: &Value,
    since: Timestamp,
) -> Option<Value> {
    let failures = failures(cluster, pod).await;
    let is_later = |it: &&Value| first_seen(it).is_some_and(|it| it.seconds() >= since.seconds());
    for failure in failures.iter().filter(is_later).take(CANDIDATES_MAX) {
        let Some(other) = pod_of(cluster, pod, failure).await else { continue };
        let now =
            cluster.find(ApiResourceType::PODS, meta::namespace(pod), meta::name(&other)).await;
        if !now.is_some_and(|it| is_ready(&it)) {
            return Some(other);
        }
    }
    None
}

/// The Events of containers that ran, and crashed or failed their probes.
async fn failures(cluster: &Cluster<'_>, pod: &Value) -> Vec<Value> {
    let mut events = events_of_others(cluster, pod, "type=Warning").await;
    events.retain(|it| {
        it["reason"] == "BackOff"
            || it["reason"] == "Unhealthy" && count(it, "count") >= PROBE_FAILURES_MIN
    });
    events
}

/// The newest comes first. The names only suggest the workload; `pod_of` confirms it.
async fn events_of_others(cluster: &Cluster<'_>, pod: &Value, selector: &str) -> Vec<Value> {
    let Some((_, workload)) = workload_of(pod).filter(|_| !cluster.reader.is_simulated()) else {
        return Vec::new();
    };
    let mut events = cluster.events_of_kind("Pod", meta::namespace(pod), selector).await;
    let n_parts = |name: &str| name.split('-').count();
    events.retain(|it| {
        let name = json::text(it, "involvedObject.name");
        name.starts_with(workload)
            && n_parts(name) == n_parts(meta::name(pod))
            && it["involvedObject"]["uid"] != meta::uid(pod)
    });
    events.sort_by_key(|it| Reverse(first_seen(it)));
    events
}

fn first_seen(event: &Value) -> Option<Timestamp> {
    json::time(event, "firstTimestamp")
}

/// Returns the pod that the Event is about, if it has the same workload as `sibling`.
async fn pod_of(cluster: &Cluster<'_>, sibling: &Value, event: &Value) -> Option<Value> {
    let (name, time) = (json::text(event, "involvedObject.name").to_owned(), first_seen(event)?);
    let target = ObjectRef { name, ..ObjectRef::of(sibling) };
    // The time is rounded down, so the pod may be created, or deleted, within that second.
    for time in [time, Timestamp::from_seconds(time.seconds() + 1)] {
        let pod = cluster.object_at(&target, time).await;
        if let Some(pod) = pod.filter(|it| event["involvedObject"]["uid"] == meta::uid(it)) {
            return (workload_of(&pod) == workload_of(sibling)).then_some(pod);
        }
    }
    None
}
