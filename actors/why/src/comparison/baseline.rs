//! Finds the last pod that worked: a ready one, the failing pod as it was earlier, or one that is gone.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use crate::cluster::{ApiResourceType, Cluster};
use crate::former_pods;
use crate::object::title;
use crate::selection::{is_ready, pods_of, restartable_workload, statuses, workload_of};

/// A container without a readiness probe is also ready for a moment before each crash.
const STEADY_TIME: Duration = Duration::from_secs(60);
/// A node forgets the oldest changes of readiness when it has this many.
const READINESS_CHANGES_MAX: usize = 32;

pub(super) struct Baseline {
    pub pod: Value,
    /// Such as `Pod web-1, which is ready`.
    pub title: String,
    /// When it got its configuration.
    pub started: Timestamp,
    /// When the failing pod itself stopped working. What changed only after that is no cause.
    pub failed: Option<Timestamp>,
}

/// The start of a container's current or last run.
pub(super) fn last_start(status: &Value) -> Option<Timestamp> {
    let runs = ["state.running", "state.terminated", "lastState.terminated"];
    runs.into_iter().find_map(|it| json::time(json::get(status, it), "startedAt"))
}

impl Baseline {
    /// The ready pod of the same workload whose `container` started last.
    pub async fn ready_pod(
        cluster: &Cluster<'_>,
        failing: &Value,
        container: &str,
    ) -> Option<Self> {
        let workload = workload_of(failing)?;
        // Includes the pods of all the workload's templates, whose labels may differ beyond its selector.
        let pods = match restartable_workload(failing) {
            Some(it) => pods_of(cluster, &cluster.resolve(&it).await.found()?).await?,
            None => cluster.list(ApiResourceType::PODS, meta::namespace(failing)).await?,
        };
        let is_flapping = |status: &Value| {
            status["lastState"]["terminated"].is_object()
                && cluster
                    .age_of(status, "state.running.startedAt")
                    .is_some_and(|it| it < STEADY_TIME)
        };
        let works = |it: &&Value| {
            is_ready(it) && workload_of(it) == Some(workload) && !statuses(it).any(is_flapping)
        };
        let start = |pod: &Value| {
            let same = statuses(pod).filter(|it| it["name"] == container);
            same.chain(statuses(pod)).find_map(last_start)
        };
        let pod = pods.iter().filter(works).max_by_key(|it| start(it))?;
        let title = format!("{}, which is ready", title(pod));
        Some(Self { pod: pod.clone(), title, started: start(pod)?, failed: None })
    }

    /// The failing pod during the longest time for which it was ready.
    pub async fn earlier_self(cluster: &Cluster<'_>, failing: &Value) -> Option<Self> {
        let changes = cluster.facts(failing).await?.readiness_changes;
        let is_complete = changes.len() < READINESS_CHANGES_MAX;
        let mut since = json::time(failing, "status.startTime").filter(|_| is_complete);
        let mut periods = Vec::new();
        for change in changes {
            periods.extend(since.take().filter(|_| !change.ready).map(|it| (it, change.time)));
            since = change.ready.then_some(change.time);
        }
        let (started, failed) = periods.into_iter().max_by_key(|it| it.1.since(it.0))?;
        let title = format!("the same pod while it was ready, until {}", failed.rfc3339());
        // Its status is that of the failing run.
        let mut pod = failing.clone();
        json::remove(&mut pod, "status");
        Some(Self { pod, title, started, failed: Some(failed) })
    }

    pub fn is_steady(&self) -> bool {
        self.failed.is_none_or(|it| it.since(self.started) >= STEADY_TIME)
    }

    pub async fn former_pod(cluster: &Cluster<'_>, failing: &Value) -> Option<Self> {
        let (pod, stopped) = former_pods::last_stopped(cluster, failing).await?;
        let title = format!(
            "the former {}, which ran without failures until {}",
            title(&pod),
            stopped.rfc3339()
        );
        Some(Self { started: meta::creation_timestamp(&pod)?, pod, title, failed: None })
    }
}
