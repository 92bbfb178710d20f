//! Reads what `rollout` needs: a workload, its pods, their trace events, and the writes to the workload.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_apiserver::ALL_HOSTS;
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_history::response::{HistoryOperation, HistoryResponse};
use kactor_json::Value;
use kactor_model::{json, labels, meta};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, TraceEventRow};
use kactor_protocol::work::{RolloutStep, StepRow, WorkQuery};
use kactor_why::ObjectRef;

use super::pod_steps::PodSteps;
use super::rollout::{Rollout, WorkloadWrite};
use crate::commands::insight::{
    DEFAULT_ROW_LIMIT, InspectRequest, InspectResponse, query_work, send,
};
use crate::commands::work;

/// The number of newest pods whose trace events are read. A host retains the events of about as many.
const TRACED_PODS_MAX: usize = 512;
/// How long a controller may take to create the next pod, in addition to the waits that the spec asks for.
const CONTROLLER_DELAY_MAX: Duration = Duration::from_secs(60);
const REVISION_LABEL: &str = "controller-revision-hash";

pub fn is_workload(object: &ObjectRef) -> bool {
    matches!(
        (object.group.as_str(), object.resource.as_str()),
        ("apps", "deployments" | "statefulsets" | "daemonsets" | "replicasets") | ("batch", "jobs")
    )
}

pub async fn read_rollout(client: &ApiClient, key: &str) -> anyhow::Result<Rollout> {
    let object = ObjectRef::from_key(key);
    let ObjectRef { group, resource, namespace, name } = &object;
    let base = format!("/apis/{group}/v1/namespaces/{namespace}");
    let workload = client.get(&format!("{base}/{resource}/{name}")).await?.json()?;
    let selector = labels::print_object(json::get(&workload, "spec.selector"));
    let selector: String = form_urlencoded::byte_serialize(selector.as_bytes()).collect();
    let list = |path: String| {
        let path = format!("{path}?labelSelector={selector}");
        async move { client.get(&path).await?.json() }
    };
    // The ReplicaSets or ControllerRevisions that say which pods are up to date.
    let revisions = match resource.as_str() {
        "deployments" => list(format!("{base}/replicasets")).await?,
        "daemonsets" => list(format!("{base}/controllerrevisions")).await?,
        _ => Value::Null,
    };
    let revisions: Vec<&Value> =
        json::list(&revisions, "items").iter().filter(|it| is_owned_by(it, &workload)).collect();
    let revision = revisions.iter().copied().max_by_key(|it| {
        let annotation = meta::annotation(it, "deployment.kubernetes.io/revision");
        json::integer(it, "revision").or_else(|| annotation?.parse().ok())
    });
    let is_current = |pod: &Value| match resource.as_str() {
        "deployments" => revision.is_some_and(|it| is_owned_by(pod, it)),
        "daemonsets" => {
            meta::label(pod, REVISION_LABEL)
                == revision.and_then(|it| meta::label(it, REVISION_LABEL))
        }
        "statefulsets" => {
            meta::label(pod, REVISION_LABEL) == json::opt_text(&workload, "status.updateRevision")
        }
        _ => true,
    };
    let all_pods = list(format!("/api/v1/namespaces/{namespace}/pods")).await?;
    let is_job = resource == "jobs";
    let (mut pods, old_pods): (Vec<&Value>, Vec<&Value>) = json::list(&all_pods, "items")
        .iter()
        .filter(|pod| {
            is_owned_by(pod, &workload) || revisions.iter().any(|it| is_owned_by(pod, it))
        })
        .partition(|pod| is_current(pod));
    pods.retain(|pod| {
        !meta::is_terminating(pod) && (is_job || json::text(pod, "status.phase") != "Failed")
    });
    pods.sort_by_key(|pod| meta::creation_timestamp(pod));

    let pod_key = |pod: &&Value| format!("//pods/{namespace}/{}", meta::name(pod));
    let replica_set = revision.filter(|_| resource == "deployments").map(meta::name);
    let replica_set_key = replica_set.map(|it| format!("/apps/replicasets/{namespace}/{it}"));
    let pod_keys = pods.iter().rev().take(TRACED_PODS_MAX).map(pod_key);
    let keys = pod_keys.chain(replica_set_key.clone()).chain([key.to_owned()]).collect();
    let recorded = read_steps(client, keys).await?;
    let steps_of = |key: &str| recorded.get(key).map_or(&[][..], Vec::as_slice);
    let mut steps: Vec<PodSteps> =
        pods.iter().map(|pod| PodSteps::new(pod, steps_of(&pod_key(pod)), is_job)).collect();
    steps.sort_by_key(|it| it.created_at);

    let replica_set = replica_set.zip(replica_set_key).and_then(|(name, key)| {
        let creation = steps_of(&key).iter().rfind(|it| it.step == RolloutStep::Created)?;
        Some((name.to_owned(), creation.clone()))
    });
    let mut writes = read_writes(client, &object, steps_of(key)).await;
    writes.retain(|it| Some(it.at) >= meta::creation_timestamp(&workload));
    let number = |path: &str| json::integer(&workload, path).map(i64::unsigned_abs);
    let n_desired = match resource.as_str() {
        "daemonsets" => number("status.desiredNumberScheduled"),
        "jobs" => number("spec.completions"),
        _ => number("spec.replicas"),
    };
    let waits = [
        number("spec.minReadySeconds"),
        number("spec.template.spec.terminationGracePeriodSeconds"),
    ];
    let waits = Duration::from_secs(waits.into_iter().flatten().fold(0, u64::saturating_add));
    Ok(Rollout {
        title: format!("{} {namespace}/{name}", meta::kind(&workload)),
        is_job,
        n_desired: n_desired.unwrap_or(1) as usize,
        is_observed: is_job
            || json::integer(&workload, "status.observedGeneration")
                >= Some(meta::generation(&workload)),
        writes,
        replica_set,
        pods: steps,
        n_old_pods: old_pods.len(),
        pause_max: waits.saturating_add(CONTROLLER_DELAY_MAX),
        now: crate::commands::why::now(client),
    })
}

fn is_owned_by(object: &Value, owner: &Value) -> bool {
    let references = json::list(object, "metadata.ownerReferences");
    references.iter().any(|it| json::text(it, "uid") == meta::uid(owner))
}

/// Asks all hosts for the recorded steps of each object, oldest first.
async fn read_steps(
    client: &ApiClient,
    keys: Vec<String>,
) -> anyhow::Result<BTreeMap<String, Vec<StepRow>>> {
    let response = query_work(client, Some(ALL_HOSTS), WorkQuery::Steps { keys }).await?;
    work::report_unanswered(&response);
    let mut steps = BTreeMap::<_, Vec<_>>::new();
    for step in response.report.steps {
        steps.entry(step.key.clone()).or_default().push(step);
    }
    Ok(steps)
}

/// Asks all hosts for the trace events of one object.
pub async fn query_events(client: &ApiClient, key: String) -> anyhow::Result<InspectResponse> {
    let query = InspectionQuery::Why { key, limit: DEFAULT_ROW_LIMIT };
    send(client, &InspectRequest { query, host: Some(ALL_HOSTS.to_owned()) }).await
}

/// The events in a response of `query_events`, oldest first.
pub fn events_of(response: &InspectResponse) -> Vec<TraceEventRow> {
    let Ok(InspectionReply::Why { mut trace_events }) = response.reply() else { return Vec::new() };
    trace_events.sort_by_key(|it| it.at);
    trace_events
}

/// Prefers the history, because the status updates of one rollout can evict the request from the trace events. The
/// history may be turned off, or closed to this user.
async fn read_writes(
    client: &ApiClient,
    object: &ObjectRef,
    steps: &[StepRow],
) -> Vec<WorkloadWrite> {
    let ObjectRef { group, resource, namespace, name } = object;
    let path = format!(
        "/kactor/v1/history?group={group}&resource={resource}&namespace={namespace}&name={name}&limit=50"
    );
    let history = client.get(&path).await.and_then(|it| it.json());
    let history: HistoryResponse = history.and_then(|it| parse(&it)).unwrap_or_default();
    let mut writes = Vec::new();
    for entry in history.entries.iter().rev() {
        let verb = match entry.operation {
            HistoryOperation::Create => "created",
            HistoryOperation::Update => "updated",
            _ => continue,
        };
        let description = format!("{verb} by {} ({})", entry.user, entry.client);
        writes.extend(entry.time.parse().ok().map(|at| WorkloadWrite { at, description }));
    }
    if writes.is_empty() {
        writes.extend(steps.iter().map(|it| {
            let verb = if it.step == RolloutStep::Created { "created" } else { "updated" };
            WorkloadWrite { at: it.at, description: format!("{verb} by {}", it.subject) }
        }));
    }
    // The controller writes the number of each new revision to an annotation.
    writes.retain(|it| {
        resource != "deployments" || !it.description.contains(":kube-system:deployment-controller")
    });
    writes
}
