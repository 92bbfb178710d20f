//! Reads from an error's type whether the node or something else caused it. `kactor_pod::failure` has the rules.

use kactor_drivers::error::DriverError;
use kactor_pod::failure::FailureCause;
use kactor_pod::spec::Pod;

use super::ActionError;
use crate::prepare_error::PrepareError;
use crate::resources::devices::PodDeviceError;
use crate::volumes::error::PodVolumeError;

pub(super) fn of_driver_error(error: &DriverError) -> FailureCause {
    match error {
        DriverError::Invalid { .. }
        | DriverError::Unsupported { .. }
        | DriverError::InvalidReference { .. }
        | DriverError::InvalidImage { .. } => FailureCause::Other,
        _ => FailureCause::Node,
    }
}

pub(super) fn of_action_error(error: &ActionError) -> FailureCause {
    match error {
        ActionError::Driver(error) => of_driver_error(error),
        ActionError::RuntimeClass(_) | ActionError::Devices(_) => FailureCause::Other,
        _ => FailureCause::Node,
    }
}

pub(super) fn of_volume_error(pod: &Pod, error: &PodVolumeError) -> FailureCause {
    match error {
        PodVolumeError::SetUp { source, .. } | PodVolumeError::Pvc { source, .. } => {
            of_volume_error(pod, source)
        }
        PodVolumeError::Api(_)
        | PodVolumeError::Fetch(_)
        | PodVolumeError::Csi(_)
        | PodVolumeError::Unsupported(_)
        | PodVolumeError::Content(_)
        | PodVolumeError::Certificate(_)
        | PodVolumeError::Unusable(_) => FailureCause::Other,
        // The pod's author chose the path of a hostPath volume, but not that of a PersistentVolume.
        _ => {
            let message = error.to_string();
            let mut host_paths = pod.spec.volumes.names_of(&["hostPath"]);
            match host_paths.any(|it| message.starts_with(&format!("volume {it}:"))) {
                true => FailureCause::Other,
                false => FailureCause::Node,
            }
        }
    }
}

/// Most errors in a container's preparation are about its environment variables or its spec.
pub(super) fn of_prepare_error(pod: &Pod, error: &PrepareError) -> FailureCause {
    if matches!(
        error.source.downcast_ref::<PodDeviceError>(),
        Some(PodDeviceError::NotAllocated { .. })
    ) {
        return FailureCause::Node;
    }
    let of_volume = error.source.downcast_ref().map(|it| of_volume_error(pod, it));
    let of_driver = error.source.downcast_ref().map(of_driver_error);
    of_volume.or(of_driver).unwrap_or(FailureCause::Other)
}
