//! Stops the containers of pods that the agent has not synced yet, because the host shuts down soon after a start or
//! the API server is unreachable.
//!
//! As with the kubelet, each container's annotations hold what is needed to stop it. Only containers are stopped:
//! sandboxes and volumes disappear when the host shuts down, and the pod's status is updated once the pod has been
//! synced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_drivers::spec::ContainerSpec;
use kactor_drivers::status::{ContainerState, SandboxStatus};
use kactor_json::{Value, json};
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::spec::{Container, Pod, PortRef, Scheme};
use kactor_pod::state_machine::{ObservedPod, PodSyncAction};
use kactor_pod::termination::CRITICAL_PRIORITY;
use serde::{Deserialize, Serialize};

use crate::action::{ActionEventSender, ActionTask, KillDeadline};
use crate::eviction::pressure::is_critical;
use crate::lifecycle::LifecycleContext;
use crate::lifecycle::stop::stop_container;

/// Container annotation with `StopInfo` as JSON. A new format must use a new name.
const STOP_INFO_ANNOTATION: &str = "kactor.io/end.v1";
/// Container annotation with the pod's priority, unless that is 0. Without it, `StopInfo::is_critical` decides.
const PRIORITY_ANNOTATION: &str = "kactor.io/priority.v1";
/// A larger hook is not stored, because a container's annotations are limited to 64 KiB in total.
const HOOK_BYTES_MAX: usize = 16 * 1024;

/// How to stop a container. Containers that earlier kactor versions created lack this annotation; they count as
/// non-critical and get the full shutdown period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StopInfo {
    grace_seconds: Option<u64>,
    is_critical: bool,
    /// For a sidecar, its index among the init containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    sidecar: Option<usize>,
    /// The preStop hook in API form, with the address and port number resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pre_stop: Option<Value>,
}

/// Stores in a new container's annotations how to stop it. `address` is where hooks reach its pod.
pub(crate) fn annotate_stop_info(
    pod: &Pod,
    container: &Container,
    address: &str,
    spec: &mut ContainerSpec,
) {
    let mut init_containers = pod.spec.init_containers.iter();
    let info = StopInfo {
        grace_seconds: Some(pod.spec.termination_grace_period_seconds),
        is_critical: is_critical(pod),
        sidecar: init_containers.position(|it| it.is_sidecar() && it.name == container.name),
        pre_stop: resolved_pre_stop(container, address)
            .filter(|it| it.to_string().len() <= HOOK_BYTES_MAX),
    };
    let text = serde_json::to_string(&info).expect("StopInfo serializes to JSON");
    spec.annotations.insert(STOP_INFO_ANNOTATION.to_owned(), text);
    if let Some(priority) = pod.spec.priority.filter(|it| *it != 0) {
        spec.annotations.insert(PRIORITY_ANNOTATION.to_owned(), priority.to_string());
    }
}

fn resolved_pre_stop(container: &Container, address: &str) -> Option<Value> {
    let pre_stop = container.lifecycle.as_ref()?.pre_stop.as_ref()?;
    if let Some(it) = &pre_stop.sleep {
        return Some(json!({ "sleep": { "seconds": it.seconds } }));
    }
    let Some(get) = &pre_stop.http_get else {
        return Some(json!({ "exec": { "command": pre_stop.exec.as_ref()?.command } }));
    };
    let port = match &get.port {
        PortRef::Number(it) => *it,
        PortRef::Name(name) => {
            let named = container.ports.iter().find(|it| it.name.as_ref() == Some(name));
            named.map(|it| it.container_port).or_else(|| name.parse().ok())?
        }
    };
    let headers = get.http_headers.iter().map(|it| json!({ "name": it.name, "value": it.value }));
    Some(json!({ "httpGet": {
        "host": if get.host.is_empty() { address } else { &get.host },
        "httpHeaders": headers.collect::<Vec<_>>(),
        "path": get.path,
        "port": port,
        "scheme": if get.scheme == Scheme::Https { "HTTPS" } else { "HTTP" },
    } }))
}

/// A pod with running containers, reconstructed from their annotations.
#[derive(Debug)]
pub(super) struct UntrackedPod {
    uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub priority: i32,
    grace: Duration,
    /// The containers with their hooks, in groups that stop together: first the regular containers, then each sidecar
    /// in reverse order.
    stop_groups: Vec<Vec<(String, Option<Value>)>>,
}

/// Returns the running pods that have no actor. `tracked` holds the UIDs of the pods that have an actor.
pub(super) fn find_untracked(
    sandboxes: &[SandboxStatus],
    tracked: &BTreeSet<&str>,
) -> Vec<UntrackedPod> {
    let untracked = sandboxes.iter().filter(|it| !tracked.contains(it.spec.id.0.as_str()));
    untracked.filter_map(untracked_pod).collect()
}

fn untracked_pod(sandbox: &SandboxStatus) -> Option<UntrackedPod> {
    let stop_info = |spec: &ContainerSpec| -> StopInfo {
        let text = spec.annotations.get(STOP_INFO_ANNOTATION);
        text.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
    };
    let running = sandbox.containers.iter();
    let running = running.filter(|it| matches!(it.state, ContainerState::Running { .. }));
    let mut running: Vec<(&String, StopInfo)> =
        running.map(|it| (&it.id().name, stop_info(&it.spec))).collect();
    running.sort_by_key(|(_, it)| it.sidecar.map(std::cmp::Reverse));
    let groups = running.chunk_by(|a, b| a.1.sidecar == b.1.sidecar).map(|group| {
        group.iter().map(|(name, it)| ((*name).clone(), it.pre_stop.clone())).collect()
    });
    let seconds = running.iter().find_map(|(_, it)| it.grace_seconds);
    let mut containers = sandbox.containers.iter();
    let priority = containers.find_map(|it| it.spec.annotations.get(PRIORITY_ANNOTATION));
    let priority = priority.and_then(|it| it.parse::<i32>().ok());
    let is_critical = running.iter().any(|(_, it)| it.is_critical);
    (!running.is_empty()).then(|| UntrackedPod {
        uid: sandbox.spec.id.0.clone(),
        name: format!("{}/{}", sandbox.spec.namespace, sandbox.spec.name),
        priority: priority.unwrap_or(if is_critical { CRITICAL_PRIORITY } else { 0 }),
        grace: seconds.map_or(Duration::MAX, Duration::from_secs),
        stop_groups: groups.collect(),
    })
}

impl UntrackedPod {
    /// Stops the containers within `time_limit`, or the pod's own grace period if that is shorter. Returns whether all
    /// have stopped.
    pub(super) async fn terminate(&self, ctx: &LifecycleContext, time_limit: Duration) -> bool {
        let grace = self.grace.min(time_limit);
        let kill_at = KillDeadline::after(ctx.env.monotonic(), grace);
        let mut all_stopped = true;
        for group in &self.stop_groups {
            let stops = group.iter().map(|(name, hook)| {
                let action =
                    PodSyncAction::Stop { container: name.clone(), grace, reason: String::new() };
                let (mut events, _) = ActionEventSender::channel(&action.target()); // There is no Pod object to record Events for.
                let pod = Arc::new(self.minimal_pod(name, hook.as_ref()));
                let task =
                    ActionTask { pod, observed: ObservedPod::default(), action, kill_at: None };
                let kill_at = kill_at.clone();
                async move { stop_container(ctx, &task, name, &kill_at, &mut events).await }
            });
            for outcome in join_all(stops).await {
                if let ActionOutcome::ContainerStopFailed { container, message } = outcome {
                    tracing::warn!(pod = self.name, container, message, "failed to stop container");
                    all_stopped = false;
                }
            }
        }
        all_stopped
    }

    /// Builds just enough of a Pod to stop one container. A hook that cannot be parsed does not prevent the stop
    /// signal.
    fn minimal_pod(&self, name: &str, hook: Option<&Value>) -> Pod {
        let build_pod = |hook: Option<&Value>| {
            let container = json!({ "name": name, "lifecycle": { "preStop": hook } });
            let pod =
                json!({ "metadata": { "uid": self.uid }, "spec": { "containers": [container] } });
            kactor_json::from_value(pod)
        };
        build_pod(hook)
            .or_else(|_| build_pod(None))
            .expect("a container with only a name deserializes")
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::{ContainerId, SandboxId, SandboxSpec};
    use kactor_drivers::status::{ContainerStatus, SandboxState};
    use kactor_protocol::time::Timestamp;

    use super::*;

    fn sandbox() -> SandboxStatus {
        let pod = kactor_pod::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"terminationGracePeriodSeconds":40,"priority":2000001000,
            "initContainers":[{"name":"s","restartPolicy":"Always"},
                {"name":"t","restartPolicy":"Always","lifecycle":{"preStop":{"exec":{"command":["quit"]}}}}],
            "containers":[{"name":"a","ports":[{"name":"web","containerPort":81}],
                "lifecycle":{"preStop":{"httpGet":{"path":"/bye","port":"web"}}}},{"name":"b"}]}}"#,
        )
        .unwrap();
        let running_status = |container: &Container| {
            let (sandbox, name) = (SandboxId("u".to_owned()), container.name.clone());
            let mut spec = ContainerSpec::new(ContainerId { sandbox, name, attempt: 0 }, "i", "/l");
            annotate_stop_info(&pod, container, "10.0.0.9", &mut spec);
            ContainerStatus {
                spec,
                runtime_id: String::new(),
                image_id: String::new(),
                created: Timestamp(1),
                state: ContainerState::Running { started: Timestamp(1), pid: 1 },
                warnings: vec![],
                user: None,
            }
        };
        SandboxStatus {
            spec: SandboxSpec::new("u", "d", "p"),
            state: SandboxState::Ready,
            created: Timestamp(1),
            netns: None,
            addresses: vec![],
            containers: pod.spec.all_containers().map(running_status).collect(),
        }
    }

    #[test]
    fn annotation_v1_round_trips() {
        let sandbox = sandbox();
        let annotations =
            sandbox.containers.iter().map(|it| it.spec.annotations["kactor.io/end.v1"].as_str());
        let golden = [
            r#"{"graceSeconds":40,"isCritical":true,"sidecar":0}"#,
            r#"{"graceSeconds":40,"isCritical":true,"sidecar":1,"preStop":{"exec":{"command":["quit"]}}}"#,
            r#"{"graceSeconds":40,"isCritical":true,"preStop":{"httpGet":{"host":"10.0.0.9","httpHeaders":[],"path":"/bye","port":81,"scheme":"HTTP"}}}"#,
            r#"{"graceSeconds":40,"isCritical":true}"#,
        ];
        assert_eq!(annotations.collect::<Vec<_>>(), golden);
        assert_eq!(sandbox.containers[0].spec.annotations["kactor.io/priority.v1"], "2000001000");
        let it = untracked_pod(&sandbox).unwrap();
        let hook = |hook: Option<&Value>| {
            it.minimal_pod("a", hook).spec.containers[0].lifecycle.clone()?.pre_stop
        };
        assert_eq!(
            hook(it.stop_groups[0][0].1.as_ref()).unwrap().http_get.unwrap().port,
            PortRef::Number(81)
        );
        assert_eq!(hook(Some(&json!({ "unknownHandler": {} }))), None);
    }

    #[test]
    fn stops_untracked_pod_in_order_within_grace_period() {
        let mut unannotated = sandbox();
        unannotated.containers.iter_mut().for_each(|it| it.spec.annotations.clear());
        let mut without_priority = sandbox();
        for container in &mut without_priority.containers {
            container.spec.annotations.remove(PRIORITY_ANNOTATION);
        }
        let mut idle = sandbox();
        idle.containers.iter_mut().for_each(|it| it.state = ContainerState::Created);
        for (sandbox, tracked_uid, expected) in [
            (sandbox(), "other", Some(("ab t s", 2_000_001_000, 40))),
            (without_priority, "other", Some(("ab t s", CRITICAL_PRIORITY, 40))),
            (unannotated, "other", Some(("stab", 0, u64::MAX))),
            (sandbox(), "u", None),
            (idle, "other", None),
        ] {
            let actual = find_untracked(&[sandbox], &[tracked_uid].into()).pop().map(|it| {
                let names =
                    it.stop_groups.iter().map(|it| it.iter().map(|it| it.0.as_str()).collect());
                (names.collect::<Vec<String>>().join(" "), it.priority, it.grace.as_secs())
            });
            assert_eq!(actual.as_ref().map(|it| (it.0.as_str(), it.1, it.2)), expected);
        }
    }
}
