//! The input of the pod state machine: the observed state of a pod and its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_drivers::interned::Interned;
use kactor_mounts::volume_spec::VolumeSource;
use kactor_protocol::time::Timestamp;

use super::actions::ActionTarget;
use super::resize::SandboxLimits;
use crate::container_map::ContainerMap;
use crate::container_spec::ResizeMethod;
use crate::termination::TerminationReason;

/// The pod's state as last observed by its actor.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedPod {
    /// The state of the setup step that provides the pod's volumes, devices and exclusive CPUs.
    pub volumes: SetupState,
    /// The resolved PVC sources by volume name, once mounted, so that a container restart does not resolve them again.
    pub pvc_sources: BTreeMap<String, VolumeSource>,
    pub sandbox: ObservedSandbox,
    pub sandbox_limits: SandboxLimits,
    /// By container name, including init containers.
    pub containers: ContainerMap<ObservedContainer>,
    /// The targets of the actions that are in flight.
    pub actions_in_flight: BTreeSet<ActionTarget>,
    /// The kill deadline of each container that is being stopped.
    pub stopping: BTreeMap<String, Timestamp>,
    /// The backoff of each target whose last action failed and that has no retry time of its own, and of containers
    /// that were just resized.
    pub backoffs: BTreeMap<ActionTarget, ActionBackoff>,
    /// Set when the pod must terminate although its object is not being deleted (eviction, deadline, rejection).
    pub termination: Option<TerminationReason>,
    /// When this process first saw that the pod is being deleted.
    pub deletion_seen_at: Option<Timestamp>,
    /// During node shutdown, the time at which remaining containers are killed regardless of the pod's grace period.
    /// Once it is set, no container starts.
    pub shutdown_deadline: Option<Timestamp>,
    /// The node is about to stop the pod, so it is reported as not ready although it still serves.
    pub is_withdrawn: bool,
    /// When the node admitted the pod. `activeDeadlineSeconds` counts from here.
    pub started: Option<Timestamp>,
    /// The restart generation that newly started containers belong to. Each `RestartAllContainers` restart increments
    /// it; see `restart_all`.
    pub restart_generation: u32,
    /// The node's limit for the restart backoff. `None` means `BACKOFF_MAX`, which is also the most that is allowed.
    pub restart_backoff_max: Option<Duration>,
}

/// Delays the next action on a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActionBackoff {
    /// Number of consecutive failures.
    pub attempts: u32,
    pub until: Timestamp,
}

/// Whether a pod's volumes are mounted, or a container's image is pulled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SetupState {
    #[default]
    Absent,
    Ready,
    /// Try again at `retry_at`. With zero `attempts`, nothing has failed, but an earlier agent left the state unknown.
    Failed {
        message: String,
        retry_at: Timestamp,
        attempts: u32,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ObservedSandbox {
    #[default]
    Absent,
    Ready {
        id: String,
        addresses: Vec<String>,
    },
    /// The sandbox's namespaces are gone, so all containers are stopped and the sandbox is recreated.
    Dead {
        id: String,
    },
    Failed {
        message: String,
        retry_at: Timestamp,
        attempts: u32,
    },
}

/// The observed state of one container.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedContainer {
    pub image: SetupState,
    /// The waiting reason if `image` failed permanently.
    pub image_failure_reason: Option<&'static str>,
    /// The image that `image` refers to, until the container starts.
    pub requested_image: Option<String>,
    /// The image of the latest attempt, as the spec named it then. Empty if unknown.
    pub attempt_image: String,
    /// The digest of its image, once known.
    pub image_id: Interned<String>,
    /// The user of the latest attempt, if the container runtime reports it.
    pub user: Option<kactor_drivers::ContainerUser>,
    pub attempt: AttemptState,
    /// How the previous attempt terminated.
    pub last_termination: Option<Box<ContainerTermination>>,
    pub restarts: u32,
    /// Number of consecutive exits, which determines the restart backoff.
    pub consecutive_exits: u32,
    /// Why the next attempt could not be created. Cleared when one starts.
    pub create_failure: Option<Box<CreateFailure>>,
    pub ready: bool,
    /// Whether its startup probe, if any, has succeeded.
    pub startup_passed: bool,
    /// How to resize the container, if its limits differ from the current spec.
    pub needed_resize: Option<ResizeMethod>,
    /// Why the last resize failed.
    pub resize_error: Option<String>,
    /// The `mountPath`s that are recursively read-only in the latest attempt.
    pub recursive_read_only_mounts: BTreeSet<String>,
    /// Set when a failed probe or hook requires a stop. The restart policy decides whether it starts again.
    pub kill_request: Option<Box<KillRequest>>,
    /// The latest attempt is stopped because it has failed its liveness or startup probe.
    pub has_failed_probe: bool,
    /// Whether the pod's spec has changed the resources of this attempt.
    pub was_resized: bool,
    /// The restart generation of the latest attempt, if the container runtime has reported it.
    pub restart_generation: Option<u32>,
    /// Whether a restart of all containers was triggered after the latest attempt started.
    pub is_outdated: bool,
    /// Whether the latest attempt is stopped for a new image or a resize, so that another one follows regardless of the
    /// restart policy.
    pub needs_replacement: bool,
}

/// Why a container could not be created or started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateFailure {
    pub reason: &'static str,
    pub message: String,
    pub retry_at: Timestamp,
}

/// Why a running container must be stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KillRequest {
    pub reason: String,
    /// The probe's own grace period. `None` means the pod's.
    pub grace: Option<Duration>,
}

/// The state of a container's latest attempt. As in the CRI, each restart is a new attempt.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum AttemptState {
    #[default]
    NotStarted,
    Running {
        id: String,
        started: Timestamp,
    },
    Terminated(ContainerTermination),
}

impl AttemptState {
    /// The container ID without its scheme.
    pub fn id(&self) -> Option<&str> {
        match self {
            Self::NotStarted => None,
            Self::Running { id, .. } | Self::Terminated(ContainerTermination { id, .. }) => {
                Some(id)
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerTermination {
    pub id: String,
    pub exit_code: i32,
    pub signal: Option<i32>,
    /// `Completed`, `Error`, `OOMKilled`, `ContainerStatusUnknown`.
    pub reason: String,
    pub message: String,
    pub started: Timestamp,
    pub finished: Timestamp,
}
