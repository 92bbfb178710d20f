//! Tells the failures of kactor or the host from the errors of a pod's author, and says how long each one matters.
//!
//! Only the former are problems of the node. A failure to set up or tear down a pod counts as the node's unless it is
//! known not to be, so that a new kind of error is reported without being listed here.

use kactor_drivers::status::ExitReason;

use crate::action_outcome::ActionOutcome;
use crate::spec::Pod;
use crate::state_machine::{
    ActionTarget, AttemptState, LifecycleStage, ObservedPod, ObservedSandbox, PodSyncAction,
    SetupState, lifecycle_stage, should_restart,
};

/// Container runtimes and system tools report only text. These lowercase phrases show a fault of the host, whatever
/// the operation was.
const HOST_ERRORS: [&str; 5] = [
    "the disk is full",
    "no space left on device",
    "input/output error",
    "too many open files",
    "has no mount.nfs",
];
/// These show that a runtime or a storage server refused what the pod asks for.
const POD_ERRORS: [&str; 13] = [
    "sysctl",
    "apparmor profile not found",
    "seccomp profile",
    "no command specified",
    "no users found",
    "no groups found",
    "unable to find user",
    "unable to find group",
    "no runtime for",
    "host port",
    "annotation",
    "-t nfs",
    "iscsi",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// kactor, the container runtime or the host.
    Node,
    /// The pod's spec or something that it refers to, or a cause that is reported elsewhere, such as an unreachable API
    /// server.
    Other,
}

/// A part of a pod's lifecycle that is retried until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodStep {
    ReadStatus,
    Volumes,
    Sandbox,
    /// A running pod is attached to the network again after kactor restarts. Each sync records the result.
    Reattach,
    Pull(String),
    Create(String),
    /// The runtime starts the container's process. A failure is an exit with the reason `StartError`.
    Run(String),
    Stop(String),
    Cleanup,
}

impl PodStep {
    /// A failed resize is no step, because the pod keeps running and has a condition for it.
    pub fn of(action: &PodSyncAction) -> Option<Self> {
        Some(match action {
            PodSyncAction::MountVolumes | PodSyncAction::UnmountVolumes => Self::Volumes,
            PodSyncAction::CreateSandbox | PodSyncAction::RemoveSandbox => Self::Sandbox,
            PodSyncAction::EnsureImage { container } => Self::Pull(container.clone()),
            PodSyncAction::Start { container, .. } => Self::Create(container.clone()),
            PodSyncAction::Stop { container, .. } => Self::Stop(container.clone()),
            PodSyncAction::DeletePod => Self::Cleanup,
            PodSyncAction::Resize { .. } | PodSyncAction::ResizeSandbox => return None,
        })
    }

    /// Whether the pod still waits for this step, after a successful read of its status.
    pub fn is_pending(&self, pod: &Pod, observed: &ObservedPod) -> bool {
        let is_in_flight = |target| observed.actions_in_flight.contains(&target);
        let is_active = lifecycle_stage(pod, observed) == LifecycleStage::Active;
        let is_running = |name: &str| {
            let state = observed.containers.get(name);
            state.is_some_and(|it| matches!(it.attempt, AttemptState::Running { .. }))
        };
        match self {
            Self::ReadStatus => false,
            Self::Volumes => {
                matches!(observed.volumes, SetupState::Failed { .. })
                    || is_in_flight(ActionTarget::Volumes)
            }
            Self::Sandbox => {
                matches!(
                    observed.sandbox,
                    ObservedSandbox::Failed { .. } | ObservedSandbox::Dead { .. }
                ) || is_in_flight(ActionTarget::Sandbox)
            }
            Self::Pull(name) | Self::Create(name) => is_active && !is_running(name),
            Self::Run(name) => is_active && start_errors(pod, observed).any(|it| it.0 == name),
            Self::Stop(name) => is_running(name),
            Self::Reattach | Self::Cleanup => true,
        }
    }
}

/// Returns the error if the outcome is a failure of the node. `cause` is what the error's type says, if anything.
pub fn node_failure(outcome: &ActionOutcome, cause: Option<FailureCause>) -> Option<&str> {
    let (message, default_cause) = match outcome {
        ActionOutcome::SetupFailed { message }
        | ActionOutcome::SandboxFailed { message }
        | ActionOutcome::ContainerCreateFailed { message, .. }
        | ActionOutcome::ContainerStopFailed { message, .. }
        | ActionOutcome::PodDeleteFailed { message }
        | ActionOutcome::ImageFailed { reason: Some("ImageInspectError"), message, .. } => {
            (message, FailureCause::Node)
        }
        ActionOutcome::ImageFailed { message, .. } => (message, FailureCause::Other),
        _ => return None,
    };
    let is_node = cause.unwrap_or(default_cause) == FailureCause::Node;
    (mentions(message, &HOST_ERRORS) || (is_node && !mentions(message, &POD_ERRORS)))
        .then_some(message)
}

/// Returns each container that the host keeps from starting, with the error. Most start errors are the pod's own, such
/// as a command that does not exist.
pub fn start_errors<'a>(
    pod: &'a Pod,
    observed: &'a ObservedPod,
) -> impl Iterator<Item = (&'a String, &'a str)> {
    pod.spec.all_containers().filter_map(move |container| {
        let AttemptState::Terminated(exit) = &observed.containers.get(&container.name)?.attempt
        else {
            return None;
        };
        let is_host_error = exit.reason == ExitReason::StartFailed.as_str()
            && should_restart(pod, container, exit)
            && mentions(&exit.message, &HOST_ERRORS);
        is_host_error.then_some((&container.name, exit.message.as_str()))
    })
}

/// A phrase does not count inside a name or a path, which may be anything.
fn mentions(message: &str, phrases: &[&str]) -> bool {
    let message = message.to_lowercase();
    let is_name_part = |it: char| it.is_alphanumeric() || "-_/\"".contains(it);
    phrases.iter().any(|phrase| {
        message.match_indices(phrase).any(|(at, _)| !message[..at].ends_with(is_name_part))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action_outcome::CREATE_ERROR;

    #[test]
    fn only_failures_of_kactor_or_the_host_count() {
        let sandbox = |it: &str| ActionOutcome::SandboxFailed { message: it.to_owned() };
        let setup = |it: &str| ActionOutcome::SetupFailed { message: it.to_owned() };
        let pull = |reason, it: &str| ActionOutcome::ImageFailed {
            container: "a".to_owned(),
            reason,
            message: it.to_owned(),
        };
        let create = |it: &str| ActionOutcome::ContainerCreateFailed {
            container: "a".to_owned(),
            reason: CREATE_ERROR,
            message: it.to_owned(),
        };
        let other = Some(FailureCause::Other);
        for (outcome, cause, expected) in [
            (ActionOutcome::SandboxRemoved, None, false),
            (sandbox("an error that nobody has listed"), None, true),
            (sandbox("starting the pod's shim: setting sysctl a.b: Invalid argument"), None, false),
            (setup("volume data: /var/lib/iscsi-backup/pvc-1 does not exist"), None, true),
            (setup("secret \"s\" not found"), other, false),
            (setup("mount failed\nMounting arguments: -t nfs a:/b /c"), None, false),
            (pull(None, "manifest unknown"), None, false),
            (pull(None, "the disk is full: app:1"), None, true),
            (pull(Some("ImageInspectError"), "dockerd is not responding"), None, true),
            (create("sandbox u not found on this host"), None, true),
            (create("apparmor profile not found \"p\""), None, false),
            (create("failed to write hosts: No space left on device (os error 28)"), other, true),
        ] {
            assert_eq!(node_failure(&outcome, cause).is_some(), expected, "{outcome}");
        }
    }
}
