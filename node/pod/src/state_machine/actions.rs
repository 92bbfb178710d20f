//! The output of the pod state machine: the actions to start, and changes to actions that are in flight.

use std::fmt;
use std::time::Duration;

use kactor_protocol::time::Timestamp;

/// What an action operates on. At most one action per target is in flight.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActionTarget {
    Volumes,
    Sandbox,
    Container(String),
    /// The limits of a running container.
    Limits(String),
    /// The limits of the pod cgroup.
    SandboxLimits,
    /// The Pod object in the API server.
    Object,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodSyncAction {
    MountVolumes,
    UnmountVolumes,
    CreateSandbox,
    /// Removes the sandbox and everything left in it.
    RemoveSandbox,
    /// Pulls the image if the pull policy requires it.
    EnsureImage {
        container: String,
    },
    /// Creates and starts attempt number `attempt` of the container.
    Start {
        container: String,
        attempt: u32,
    },
    /// Runs the preStop hook, sends the stop signal, and kills the container after `grace`.
    Stop {
        container: String,
        grace: Duration,
        reason: String,
    },
    /// Applies the current spec's limits to a running container.
    Resize {
        container: String,
    },
    /// Applies changed pod-level resources.
    ResizeSandbox,
    /// Deletes the Pod object, confirming that the node has cleaned up.
    DeletePod,
}

/// The text shown by `kactor why` and `kactor trace`.
impl fmt::Display for PodSyncAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MountVolumes => f.write_str("mount volumes"),
            Self::UnmountVolumes => f.write_str("unmount volumes"),
            Self::CreateSandbox => f.write_str("create the sandbox"),
            Self::RemoveSandbox => f.write_str("remove the sandbox"),
            Self::EnsureImage { container } => write!(f, "ensure the image of {container}"),
            Self::Start { container, attempt: 0 } => write!(f, "start container {container}"),
            Self::Start { container, attempt } => {
                write!(f, "restart container {container} (restart {attempt})")
            }
            Self::Stop { container, grace, reason } => {
                write!(f, "stop container {container} within {} s: {reason}", grace.as_secs())
            }
            Self::Resize { container } => write!(f, "resize container {container}"),
            Self::ResizeSandbox => f.write_str("resize the pod"),
            Self::DeletePod => f.write_str("delete the pod from the API server"),
        }
    }
}

impl PodSyncAction {
    pub fn target(&self) -> ActionTarget {
        match self {
            Self::MountVolumes | Self::UnmountVolumes => ActionTarget::Volumes,
            Self::CreateSandbox | Self::RemoveSandbox => ActionTarget::Sandbox,
            Self::EnsureImage { container }
            | Self::Start { container, .. }
            | Self::Stop { container, .. } => ActionTarget::Container(container.clone()),
            Self::Resize { container } => ActionTarget::Limits(container.clone()),
            Self::ResizeSandbox => ActionTarget::SandboxLimits,
            Self::DeletePod => ActionTarget::Object,
        }
    }
}

/// A change to an in-flight action. It takes effect immediately and has no outcome of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionUpdate {
    /// Shortens the grace period of a container that is being stopped to `grace`.
    ShortenGrace { container: String, grace: Duration, reason: String },
    /// Cancels an image pull that is no longer needed.
    CancelPull { container: String },
}

/// The text shown by `kactor why` and `kactor trace`.
impl fmt::Display for ActionUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ShortenGrace { container, grace, reason } => {
                write!(
                    f,
                    "shorten the grace period of container {container} to {} s: {reason}",
                    grace.as_secs()
                )
            }
            Self::CancelPull { container } => {
                write!(f, "cancel the image pull of {container}")
            }
        }
    }
}

/// The actions to start now, and when to sync again if nothing else happens.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodActions {
    pub actions: Vec<PodSyncAction>,
    pub updates: Vec<ActionUpdate>,
    pub resync_at: Option<Timestamp>,
}
