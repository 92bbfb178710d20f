//! Delays the status updates of a starting or deleted pod, to batch several steps into one API write.

use std::time::Duration;

use kactor_pod::spec::{Container, Pod, RestartPolicy};
use kactor_pod::state_machine::{
    AttemptState, LifecycleStage, ObservedContainer, ObservedPod, ObservedSandbox, SetupState,
    lifecycle_stage,
};
use kactor_runtime::prelude::*;

use super::PodActor;
use crate::status_json::StatusJson;

/// Most pods whose images are present are ready within this time.
const SHORT_DELAY: Duration = Duration::from_millis(100);
/// The delay for a pod that already shows ContainerCreating and has only made progress since, such as getting its IP
/// address, and for a pod that waits for the API server. On a busy node every step takes longer than `SHORT_DELAY`, and
/// a write for each would add to the load.
const LONG_DELAY: Duration = Duration::from_secs(2);
/// The longest time that a deleted pod's status waits for its containers to stop.
const TEARDOWN_DELAY: Duration = Duration::from_secs(2);

/// The state of the delay before the next status write.
#[derive(Debug, Clone, Copy)]
pub(super) enum StatusDelay {
    NotStarted,
    Waiting { timer: SpawnHandle, duration: Duration },
    Elapsed,
}

impl PodActor {
    /// Returns whether the status must be held back. In that case a timer calls `report_status` later.
    pub(super) fn delay_status(&mut self, pod: &Pod, ctx: &mut Context<Self>) -> bool {
        let delay = required_delay(pod, &self.observed, &self.published_status);
        match self.status_delay {
            StatusDelay::Waiting { duration, .. } if delay >= Some(duration) => return true,
            StatusDelay::Waiting { timer, .. } => drop(ctx.cancel_future(timer)),
            StatusDelay::NotStarted | StatusDelay::Elapsed => {}
        }
        let previous = std::mem::replace(&mut self.status_delay, StatusDelay::NotStarted);
        let Some(duration) = delay.filter(|_| !matches!(previous, StatusDelay::Elapsed)) else {
            return false;
        };
        let timer = ctx.run_later(duration, |actor, ctx| {
            actor.status_delay = StatusDelay::Elapsed;
            actor.report_status(ctx);
        });
        self.status_delay = StatusDelay::Waiting { timer, duration };
        true
    }
}

/// Returns how long the status of a deleted pod may wait for the next step of its teardown.
fn teardown_delay(pod: &Pod, observed: &ObservedPod, published: &StatusJson) -> Option<Duration> {
    if observed.actions_in_flight.is_empty() {
        return None;
    }
    let is_running = |it: &ObservedContainer| matches!(it.attempt, AttemptState::Running { .. });
    if !observed.containers.values().any(is_running) {
        // A crash after the sandbox's removal loses unreported exit codes, and a Job depends on those of its pods.
        let can_wait = pod.spec.restart_policy == RestartPolicy::Always
            && observed.sandbox != ObservedSandbox::Absent;
        // Until this status is written, the pod's endpoints count as serving.
        return can_wait.then_some(SHORT_DELAY);
    }
    // The deletion increments the generation, which alone is not worth a write. A loss of readiness must not wait.
    let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    let is_serving = |it: &Container| {
        observed.containers.get(&it.name).is_some_and(|it| it.ready && is_running(it))
    };
    let can_wait =
        sidecars.chain(&pod.spec.containers).all(is_serving) && !published.is_for_generation(pod);
    can_wait.then_some(TEARDOWN_DELAY)
}

/// Returns `None` unless the pod is starting or deleted. A starting pod that may be ready is reported immediately.
fn required_delay(pod: &Pod, observed: &ObservedPod, published: &StatusJson) -> Option<Duration> {
    if pod.metadata.deletion_timestamp.is_some() {
        return teardown_delay(pod, observed, published);
    }
    let is_ready = |it: &Container| observed.containers.get(&it.name).is_some_and(|it| it.ready);
    if !published.is_pending()
        || lifecycle_stage(pod, observed) != LifecycleStage::Active
        || pod.spec.containers.iter().all(is_ready)
    {
        return None;
    }
    let has_started_or_failed = |it: &ObservedContainer| {
        it.attempt != AttemptState::NotStarted
            || it.create_failure.is_some()
            || matches!(it.image, SetupState::Failed { .. })
    };
    // These volumes wait only for the API server. If it is slow, another write for each pod would slow it further.
    let awaits_api = observed.volumes == SetupState::Absent
        && !pod.spec.volumes.is_empty()
        && pod.spec.volumes.are_all_projected();
    let is_significant = !(published.has_start_time() || awaits_api)
        || matches!(observed.volumes, SetupState::Failed { .. })
        || matches!(observed.sandbox, ObservedSandbox::Failed { .. })
        || observed.containers.values().any(has_started_or_failed);
    Some(if is_significant { SHORT_DELAY } else { LONG_DELAY })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_pod::state_machine::ActionTarget;
    use kactor_protocol::time::Timestamp;

    use super::*;

    #[test]
    fn deleted_pod_reports_loss_of_readiness_immediately() {
        let metadata = json!({ "generation": 2, "deletionTimestamp": "2026-01-01T00:00:00Z" });
        let pod = json!({ "metadata": metadata, "spec": { "containers": [{ "name": "a" }] } });
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        for (ready, generation, expected) in
            [(true, 1, Some(TEARDOWN_DELAY)), (false, 1, None), (true, 2, None)]
        {
            let attempt = AttemptState::Running { id: "1".to_owned(), started: Timestamp::EPOCH };
            let container = ObservedContainer { attempt, ready, ..ObservedContainer::default() };
            let observed = ObservedPod {
                containers: [("a".to_owned(), container)].into(),
                actions_in_flight: [ActionTarget::Container("a".to_owned())].into(),
                ..ObservedPod::default()
            };
            let published = StatusJson::new(&json!({ "observedGeneration": generation }));
            assert_eq!(
                required_delay(&pod, &observed, &published),
                expected,
                "{ready} {generation}"
            );
        }
    }

    #[test]
    fn stopped_pod_waits_only_briefly_for_sandbox_removal() {
        let metadata = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" });
        let spec = json!({ "restartPolicy": "Always", "containers": [{ "name": "a" }] });
        let pod = json!({ "metadata": metadata, "spec": spec });
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        let observed = ObservedPod {
            sandbox: ObservedSandbox::Dead { id: "1".to_owned() },
            actions_in_flight: [ActionTarget::Sandbox].into(),
            ..ObservedPod::default()
        };
        let published = StatusJson::new(&json!({ "phase": "Running" }));
        assert_eq!(required_delay(&pod, &observed, &published), Some(SHORT_DELAY));
    }

    #[test]
    fn undeleted_pod_is_delayed_only_while_starting() {
        let pod = json!({ "metadata": {}, "spec": { "containers": [{ "name": "a" }] } });
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        let observed = |container: ObservedContainer| ObservedPod {
            containers: [("a".to_owned(), container)].into(),
            ..ObservedPod::default()
        };
        let running = |ready: bool| {
            let attempt = AttemptState::Running { id: "1".to_owned(), started: Timestamp::EPOCH };
            observed(ObservedContainer { attempt, ready, ..ObservedContainer::default() })
        };
        let failed =
            SetupState::Failed { message: String::new(), retry_at: Timestamp::EPOCH, attempts: 1 };
        let waiting = observed(ObservedContainer::default());
        let mount_failed = ObservedPod { volumes: failed.clone(), ..waiting.clone() };
        let pull_failed = observed(ObservedContainer { image: failed, ..Default::default() });
        let termination = Some(kactor_pod::termination::shutdown_termination());
        let terminating = ObservedPod { termination, ..waiting.clone() };
        let creating = json!({ "phase": "Pending", "startTime": "2026-01-01T00:00:00Z" });
        for (case, observed, published, expected) in [
            ("first status", &waiting, &json!({ "phase": "Pending" }), Some(SHORT_DELAY)),
            ("progress", &waiting, &creating, Some(LONG_DELAY)),
            ("mount failed", &mount_failed, &creating, Some(SHORT_DELAY)),
            ("pull failed", &pull_failed, &creating, Some(SHORT_DELAY)),
            ("started", &running(false), &creating, Some(SHORT_DELAY)),
            ("ready", &running(true), &creating, None),
            ("terminating", &terminating, &creating, None),
            ("no longer ready", &running(false), &json!({ "phase": "Running" }), None),
        ] {
            let delay = required_delay(&pod, observed, &StatusJson::new(published));
            assert_eq!(delay, expected, "{case}");
        }
    }
}
