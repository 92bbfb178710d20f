//! How a pod terminated: its containers' exit codes and restart counts, and its finish time.

use std::time::Duration;

use kactor_protocol::Timestamp;
use serde_json::Value;

use crate::json;

/// A container that terminated and was not restarted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerExitCode {
    pub container: String,
    pub code: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTermination {
    /// The exit codes of the regular containers, followed by those of the init containers.
    pub exits: Vec<ContainerExitCode>,
    /// Total restart count of all containers.
    pub restarts: i64,
    /// The finish time; only meaningful for a terminal or terminating pod.
    pub at: Timestamp,
}

impl PodTermination {
    pub fn parse(body: &Value) -> Self {
        let containers = json::list(body, "/status/containerStatuses");
        let init_containers = json::list(body, "/status/initContainerStatuses");
        let all_statuses = || containers.iter().chain(init_containers);
        Self {
            exits: all_statuses().filter_map(parse_exit).collect(),
            restarts: all_statuses().filter_map(|it| json::int(it, "/restartCount")).sum(),
            at: containers_finished_at(containers, init_containers)
                .or_else(|| not_ready_since(body))
                .or_else(|| deletion_requested_at(body))
                .or_else(|| json::time(body, "/metadata/creationTimestamp"))
                .unwrap_or(Timestamp::EPOCH),
        }
    }
}

fn parse_exit(status: &Value) -> Option<ContainerExitCode> {
    let code = json::int(status, "/state/terminated/exitCode")?;
    Some(ContainerExitCode { container: json::text(status, "/name").to_owned(), code })
}

/// When the last container finished, if all have. Sidecars terminate after the regular containers.
fn containers_finished_at(statuses: &[Value], init_statuses: &[Value]) -> Option<Timestamp> {
    let finished_at = |it: &Value| json::time(it, "/state/terminated/finishedAt");
    let finish_times: Option<Vec<Timestamp>> = statuses.iter().map(finished_at).collect();
    let last = finish_times?.into_iter().max()?;
    Some(init_statuses.iter().filter_map(finished_at).fold(last, Timestamp::max))
}

fn not_ready_since(body: &Value) -> Option<Timestamp> {
    let ready = json::list(body, "/status/conditions")
        .iter()
        .find(|it| json::text(it, "/type") == "Ready" && json::text(it, "/status") == "False")?;
    json::time(ready, "/lastTransitionTime")
}

fn deletion_requested_at(body: &Value) -> Option<Timestamp> {
    let deadline = json::time(body, "/metadata/deletionTimestamp")?;
    let grace = json::int(body, "/metadata/deletionGracePeriodSeconds").unwrap_or(0);
    Some(deadline.minus(Duration::from_secs(u64::try_from(grace).unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finish_time_uses_most_precise_source() {
        let finish_time = |body: &Value| PodTermination::parse(body).at.seconds();
        let mut pod = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:01Z"}});
        assert_eq!(finish_time(&pod), 1);
        pod["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:40Z".into();
        pod["metadata"]["deletionGracePeriodSeconds"] = 30.into();
        assert_eq!(finish_time(&pod), 10);
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False",
            "lastTransitionTime": "1970-01-01T00:00:20Z"}]);
        assert_eq!(finish_time(&pod), 20);
        let terminated_status = |finish_time: &str| {
            json!({"name": "c", "restartCount": 2,
            "state": {"terminated": {"exitCode": 3, "finishedAt": finish_time}}})
        };
        pod["status"]["containerStatuses"] = json!([
            terminated_status("1970-01-01T00:00:25Z"),
            terminated_status("1970-01-01T00:00:22Z")
        ]);
        assert_eq!(finish_time(&pod), 25);
        let mut with_sidecar = pod.clone();
        with_sidecar["status"]["initContainerStatuses"] =
            json!([terminated_status("1970-01-01T00:00:28Z")]);
        assert_eq!(finish_time(&with_sidecar), 28);
        pod["status"]["containerStatuses"][1]["state"] = json!({"running": {}});
        assert_eq!(finish_time(&pod), 20, "one container is still running");
        let termination = PodTermination::parse(&pod);
        assert_eq!(
            (termination.exits[0].code, termination.exits.len(), termination.restarts),
            (3, 1, 4)
        );
    }
}
