//! How the outcome of an action updates the pod's observed state. This module performs no I/O.
//!
//! The pod actor performs the actions; this module records their results, the backoff after failures, and the messages
//! to report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use kactor_drivers::interned::Interned;
use kactor_mounts::volume_spec::VolumeSource;
use kactor_protocol::time::Timestamp;

use crate::state_machine::resize::SandboxLimits;
use crate::state_machine::{
    ActionBackoff, ActionTarget, CreateFailure, KillRequest, ObservedPod, ObservedSandbox,
    SetupState,
};
use crate::termination::TerminationReason;

/// Initial and maximum backoff after a volume or sandbox failure.
const RETRY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// Maximum backoff after a failed stop or teardown.
const TEARDOWN_RETRY_MAX: Duration = Duration::from_secs(10);
/// Initial and maximum backoff after a failed image pull (the kubelet's image backoff).
const PULL_RETRY_INITIAL: Duration = Duration::from_secs(10);
const PULL_RETRY_MAX: Duration = Duration::from_secs(300);
/// Fixed delay after a container could not be created (kubelet backOffPeriod), so that a user's fix takes effect
/// quickly.
pub const CREATE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The waiting reason of a container that the runtime failed to create.
pub const CREATE_ERROR: &str = "CreateContainerError";

/// The outcome of one action.
#[derive(Debug, Clone, PartialEq)]
pub enum ActionOutcome {
    VolumesReady {
        pvc_sources: BTreeMap<String, VolumeSource>,
    },
    /// A retryable failure to set up or release the pod's volumes, devices or exclusive CPUs.
    SetupFailed {
        message: String,
    },
    VolumesUnmounted,
    /// The node lacks something that the pod requires.
    Rejected {
        reason: TerminationReason,
    },
    SandboxReady {
        id: String,
        addresses: Vec<String>,
    },
    SandboxFailed {
        message: String,
    },
    SandboxRemoved,
    ImageReady {
        container: String,
    },
    ImageFailed {
        container: String,
        /// The reason of a permanent failure. With `None`, the status reports a pull error that is retried.
        reason: Option<&'static str>,
        message: String,
    },
    /// The container started. Its state is read from the runtime's status, not from this outcome.
    ContainerStarted {
        container: String,
    },
    /// The container is running, but its postStart hook failed, so it will be stopped.
    PostStartHookFailed {
        container: String,
    },
    ContainerCreateFailed {
        container: String,
        reason: &'static str,
        message: String,
    },
    ContainerStopped {
        container: String,
    },
    /// The container could not be stopped. The stop is no longer marked as in progress, so the state machine requests
    /// it again.
    ContainerStopFailed {
        container: String,
        message: String,
    },
    /// The container was resized. Its new limits are read from the runtime's status, not from this outcome.
    Resized {
        container: String,
    },
    ResizeFailed {
        container: String,
        message: String,
    },
    SandboxResized {
        limits: kactor_drivers::spec::CgroupLimits,
    },
    SandboxResizeFailed {
        message: String,
    },
    PodDeleted,
    PodDeleteFailed {
        message: String,
    },
}

/// The text shown by `kactor why` and `kactor trace`.
impl fmt::Display for ActionOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VolumesReady { .. } => f.write_str("volumes are mounted"),
            Self::VolumesUnmounted => f.write_str("volumes are unmounted"),
            Self::SandboxReady { addresses, .. } if addresses.is_empty() => {
                f.write_str("sandbox is ready")
            }
            Self::SandboxReady { addresses, .. } => {
                write!(f, "sandbox is ready at {}", addresses.join(", "))
            }
            Self::SandboxRemoved => f.write_str("sandbox is removed"),
            Self::ImageReady { container } => write!(f, "image of {container} is present"),
            Self::ContainerStarted { container } => write!(f, "container {container} started"),
            Self::PostStartHookFailed { container } => {
                write!(f, "container {container} started, but its postStart hook failed")
            }
            Self::ContainerStopped { container } => write!(f, "container {container} stopped"),
            Self::Resized { container } => write!(f, "container {container} was resized"),
            Self::SandboxResized { .. } => f.write_str("the pod was resized"),
            Self::PodDeleted => {
                f.write_str("the pod was cleaned up and deleted from the API server")
            }
            Self::Rejected { reason } => f.write_str(&reason.message),
            Self::SetupFailed { message }
            | Self::SandboxFailed { message }
            | Self::ImageFailed { message, .. }
            | Self::ContainerCreateFailed { message, .. }
            | Self::ContainerStopFailed { message, .. }
            | Self::ResizeFailed { message, .. }
            | Self::SandboxResizeFailed { message }
            | Self::PodDeleteFailed { message } => f.write_str(message),
        }
    }
}

impl ActionOutcome {
    pub fn target(&self) -> ActionTarget {
        match self {
            Self::VolumesReady { .. }
            | Self::SetupFailed { .. }
            | Self::VolumesUnmounted
            | Self::Rejected { .. } => ActionTarget::Volumes,
            Self::SandboxReady { .. } | Self::SandboxFailed { .. } | Self::SandboxRemoved => {
                ActionTarget::Sandbox
            }
            Self::ImageReady { container }
            | Self::ImageFailed { container, .. }
            | Self::ContainerStarted { container }
            | Self::PostStartHookFailed { container }
            | Self::ContainerCreateFailed { container, .. }
            | Self::ContainerStopped { container }
            | Self::ContainerStopFailed { container, .. } => {
                ActionTarget::Container(container.clone())
            }
            Self::Resized { container } | Self::ResizeFailed { container, .. } => {
                ActionTarget::Limits(container.clone())
            }
            Self::SandboxResized { .. } | Self::SandboxResizeFailed { .. } => {
                ActionTarget::SandboxLimits
            }
            Self::PodDeleted | Self::PodDeleteFailed { .. } => ActionTarget::Object,
        }
    }
}

/// Exponential backoff, capped at `max`.
fn backoff(attempts: u32, initial: Duration, max: Duration) -> Duration {
    initial.saturating_mul(1 << attempts.saturating_sub(1).min(16)).min(max)
}

/// Applies an outcome to the observed state and marks the action as no longer in progress. After a failed teardown or
/// any resize, the next action on the same target waits for a backoff.
pub fn apply(observed: &mut ObservedPod, outcome: &ActionOutcome, now: Timestamp) {
    let target = outcome.target();
    observed.actions_in_flight.remove(&target);
    let previous_attempts = observed.backoffs.remove(&target).map_or(0, |it| it.attempts);
    if let ActionOutcome::SetupFailed { .. }
    | ActionOutcome::SandboxFailed { .. }
    | ActionOutcome::ContainerStopFailed { .. }
    | ActionOutcome::ResizeFailed { .. }
    | ActionOutcome::SandboxResizeFailed { .. }
    // A successful resize also backs off, because a runtime may skip a limit that its kernel does not support, report
    // success, and still list the old limits. Without a backoff, the resize would repeat in a tight loop.
    | ActionOutcome::Resized { .. }
    | ActionOutcome::PodDeleteFailed { .. } = outcome
    {
        let attempts = previous_attempts.saturating_add(1);
        let until = now.plus(backoff(attempts, RETRY_INITIAL, TEARDOWN_RETRY_MAX));
        observed.backoffs.insert(target, ActionBackoff { attempts, until });
    }
    // As in the kubelet, a replacement is tried once. If it cannot be started, the restart policy decides.
    if let ActionOutcome::ImageFailed { container, .. }
    | ActionOutcome::ContainerCreateFailed { container, .. } = outcome
    {
        observed.containers.get_or_insert_default(container).needs_replacement = false;
    }
    match outcome {
        ActionOutcome::VolumesReady { pvc_sources: claims } => {
            (observed.volumes, observed.pvc_sources) = (SetupState::Ready, claims.clone());
        }
        ActionOutcome::VolumesUnmounted => observed.volumes = SetupState::Absent,
        ActionOutcome::Rejected { reason } => observed.termination = Some(reason.clone()),
        ActionOutcome::SetupFailed { message } => {
            let attempts = 1 + failed_attempts(&observed.volumes);
            let retry_at = now.plus(backoff(attempts, RETRY_INITIAL, RETRY_MAX));
            observed.volumes = SetupState::Failed { message: message.clone(), retry_at, attempts };
        }
        ActionOutcome::SandboxReady { id, addresses } => {
            observed.sandbox =
                ObservedSandbox::Ready { id: id.clone(), addresses: addresses.clone() };
        }
        ActionOutcome::SandboxRemoved => {
            (observed.sandbox, observed.sandbox_limits) =
                (ObservedSandbox::Absent, SandboxLimits::default())
        }
        ActionOutcome::SandboxResized { limits } => {
            let applied = Some(Interned::new(limits.clone()));
            observed.sandbox_limits = SandboxLimits { applied, error: None };
        }
        ActionOutcome::SandboxResizeFailed { message } => {
            observed.sandbox_limits.error = Some(message.clone())
        }
        ActionOutcome::SandboxFailed { message } => {
            let attempts = match &observed.sandbox {
                ObservedSandbox::Failed { attempts, .. } => attempts + 1,
                _ => 1,
            };
            let retry_at = now.plus(backoff(attempts, RETRY_INITIAL, RETRY_MAX));
            observed.sandbox =
                ObservedSandbox::Failed { message: message.clone(), retry_at, attempts };
        }
        ActionOutcome::ImageReady { container } => {
            observed.containers.get_or_insert_default(container).image = SetupState::Ready;
        }
        ActionOutcome::ImageFailed { container, reason, message } => {
            let state = observed.containers.get_or_insert_default(container);
            state.image_failure_reason = *reason;
            let attempts = 1 + failed_attempts(&state.image);
            let retry_at = now.plus(backoff(attempts, PULL_RETRY_INITIAL, PULL_RETRY_MAX));
            state.image = SetupState::Failed { message: message.clone(), retry_at, attempts };
        }
        ActionOutcome::ContainerCreateFailed { container, reason, message } => {
            let retry_at = now.plus(CREATE_RETRY_DELAY);
            let state = observed.containers.get_or_insert_default(container);
            state.create_failure =
                Some(Box::new(CreateFailure { reason, message: message.clone(), retry_at }));
            if *reason == CREATE_ERROR {
                // The cause may be that the image was removed after it was pulled.
                (state.image, state.image_failure_reason) = (SetupState::Absent, None);
            }
        }
        ActionOutcome::ContainerStarted { container }
        | ActionOutcome::PostStartHookFailed { container } => {
            let state = observed.containers.get_or_insert_default(container);
            (state.create_failure, state.requested_image) = (None, None);
            // The next attempt checks the image again: it may be gone by then, or have pull policy Always.
            (state.image, state.image_failure_reason) = (SetupState::Absent, None);
            if matches!(outcome, ActionOutcome::PostStartHookFailed { .. }) {
                // The container is stopped normally, with its preStop hook and grace period. Its restart policy decides
                // what follows.
                let kill_reason = "FailedPostStartHook".to_owned();
                state.kill_request =
                    Some(Box::new(KillRequest { reason: kill_reason, grace: None }));
            }
        }
        ActionOutcome::ContainerStopped { container }
        | ActionOutcome::ContainerStopFailed { container, .. } => {
            observed.stopping.remove(container);
        }
        ActionOutcome::ResizeFailed { container, message } => {
            let state = observed.containers.get_or_insert_default(container);
            state.resize_error = Some(message.clone());
        }
        // The pod cgroup has changed with the container's, so its limits are observed again.
        ActionOutcome::Resized { .. } => observed.sandbox_limits.applied = None,
        ActionOutcome::PodDeleted | ActionOutcome::PodDeleteFailed { .. } => {}
    }
}

fn failed_attempts(state: &SetupState) -> u32 {
    match state {
        SetupState::Failed { attempts: failed_attempts, .. } => *failed_attempts,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_backoff_doubles_up_to_limit() {
        let mut observed = ObservedPod::default();
        let failed = ActionOutcome::SetupFailed { message: "injected failure".to_owned() };
        for expected in [1, 2, 4, 8, 16, 32, 64, 120, 120] {
            apply(&mut observed, &failed, Timestamp(0));
            let SetupState::Failed { retry_at, .. } = observed.volumes else {
                panic!("not failed")
            };
            assert_eq!(retry_at, Timestamp(expected * 1000));
        }
        apply(
            &mut observed,
            &ActionOutcome::VolumesReady { pvc_sources: BTreeMap::new() },
            Timestamp(0),
        );
        assert_eq!(observed.volumes, SetupState::Ready);
    }

    #[test]
    fn outcome_clears_only_its_own_action() {
        let mut observed = ObservedPod::default();
        let targets = [
            ActionTarget::Sandbox,
            ActionTarget::Container("a".to_owned()),
            ActionTarget::Container("b".to_owned()),
        ];
        observed.actions_in_flight.extend(targets);
        apply(
            &mut observed,
            &ActionOutcome::ImageReady { container: "a".to_owned() },
            Timestamp(0),
        );
        let still_in_progress: Vec<_> = observed.actions_in_flight.iter().cloned().collect();
        assert_eq!(
            still_in_progress,
            [ActionTarget::Sandbox, ActionTarget::Container("b".to_owned())]
        );
        assert_eq!(observed.containers["a"].image, SetupState::Ready);
    }

    #[test]
    fn retries_failed_teardown_with_backoff() {
        let mut observed = ObservedPod::default();
        let failed = ActionOutcome::PodDeleteFailed { message: "injected failure".to_owned() };
        for expected in [1, 2, 4, 8, 10, 10] {
            apply(&mut observed, &failed, Timestamp(0));
            assert_eq!(observed.backoffs[&ActionTarget::Object].until, Timestamp(expected * 1000));
        }
        apply(&mut observed, &ActionOutcome::PodDeleted, Timestamp(0));
        assert!(observed.backoffs.is_empty());
    }

    #[test]
    fn retries_failed_create_every_ten_seconds() {
        let mut observed = ObservedPod::default();
        let failed = ActionOutcome::ContainerCreateFailed {
            container: "a".to_owned(),
            reason: "CreateContainerConfigError",
            message: "configmap \"x\" not found".to_owned(),
        };
        for now_ms in [0, 10_000, 20_000] {
            apply(&mut observed, &failed, Timestamp(now_ms));
            let it = &observed.containers["a"];
            assert_eq!(it.create_failure.as_ref().unwrap().retry_at, Timestamp(now_ms + 10_000));
            assert_eq!(it.consecutive_exits, 0, "a create failure must not count as a crash");
        }
        observed.containers.get_mut("a").unwrap().image = SetupState::Ready;
        apply(&mut observed, &failed, Timestamp(20_000));
        assert_eq!(
            observed.containers["a"].image,
            SetupState::Ready,
            "a config error must not reset the image state"
        );
        apply(
            &mut observed,
            &ActionOutcome::ContainerStarted { container: "a".to_owned() },
            Timestamp(30_000),
        );
        let it = &observed.containers["a"];
        assert_eq!((&it.create_failure, &it.image), (&None, &SetupState::Absent));
        assert_eq!(it.kill_request, None);
        apply(
            &mut observed,
            &ActionOutcome::PostStartHookFailed { container: "a".to_owned() },
            Timestamp(30_000),
        );
        assert_eq!(
            observed.containers["a"].kill_request.as_ref().unwrap().reason,
            "FailedPostStartHook"
        );
    }

    #[test]
    fn pulls_image_again_after_create_error() {
        let mut observed = ObservedPod::default();
        let container = || "a".to_owned();
        apply(&mut observed, &ActionOutcome::ImageReady { container: container() }, Timestamp(0));
        let message = "no image i".to_owned();
        let failed = ActionOutcome::ContainerCreateFailed {
            container: container(),
            reason: CREATE_ERROR,
            message,
        };
        apply(&mut observed, &failed, Timestamp(0));
        let it = &observed.containers["a"];
        assert_eq!(it.image, SetupState::Absent);
        assert_eq!(it.create_failure.as_ref().unwrap().retry_at, Timestamp(10_000));
    }

    #[test]
    fn backs_off_when_runtime_ignores_resize() {
        let mut observed = ObservedPod::default();
        let resized = ActionOutcome::Resized { container: "a".to_owned() };
        for expected in [1, 2, 4, 8, 10, 10] {
            apply(&mut observed, &resized, Timestamp(0));
            let until = observed.backoffs[&ActionTarget::Limits("a".to_owned())].until;
            assert_eq!(until, Timestamp(expected * 1000));
        }
    }
}
