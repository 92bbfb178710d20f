//! Debug assertions about the actions that the state machine returns.

use super::{
    LifecycleStage, ObservedPod, ObservedSandbox, PodSyncAction, SetupState, lifecycle_stage,
};
use crate::spec::Pod;

/// Checks that `action` is allowed in this state.
pub(super) fn check(pod: &Pod, observed: &ObservedPod, action: &PodSyncAction) {
    let is_active = || lifecycle_stage(pod, observed) == LifecycleStage::Active;
    debug_assert!(
        matches!(action, PodSyncAction::Stop { .. })
            || !observed.actions_in_flight.contains(&action.target()),
        "{action}: only a stop may interrupt another action"
    );
    match action {
        PodSyncAction::MountVolumes | PodSyncAction::CreateSandbox => {
            debug_assert!(is_active(), "{action}: the pod is not active");
        }
        PodSyncAction::EnsureImage { .. } | PodSyncAction::Start { .. } => {
            debug_assert!(is_active(), "{action}: the pod is not active");
            debug_assert_eq!(observed.volumes, SetupState::Ready, "{action}");
            debug_assert!(
                matches!(observed.sandbox, ObservedSandbox::Ready { .. }),
                "{action}: the sandbox is not ready"
            );
        }
        PodSyncAction::Stop { container, .. } => {
            debug_assert!(!observed.stopping.contains_key(container), "{action}: already stopping");
        }
        PodSyncAction::UnmountVolumes => {
            debug_assert_eq!(observed.sandbox, ObservedSandbox::Absent, "{action}");
        }
        PodSyncAction::DeletePod => {
            debug_assert!(
                pod.metadata.deletion_timestamp.is_some(),
                "{action}: the pod has no deletionTimestamp"
            );
            debug_assert!(
                observed.actions_in_flight.is_empty(),
                "{action}: other actions are in flight"
            );
        }
        PodSyncAction::RemoveSandbox
        | PodSyncAction::Resize { .. }
        | PodSyncAction::ResizeSandbox => {}
    }
}
