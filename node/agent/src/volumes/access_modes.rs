//! Enforces ReadWriteOncePod on the node, because a pod with a `nodeName` gets past the scheduler.

use kactor_model::json;
use kactor_mounts::volume_spec::{Volume, VolumeSource};
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{ObservedPod, ObservedSandbox, SetupState};

use crate::api::get_namespaced;
use crate::volumes::VolumeContext;
use crate::volumes::error::{PodVolumeError, UnusableVolumeError};

/// A volume of a pod, and the PVC that it names.
pub(super) struct ClaimUse {
    volume: String,
    claim: String,
}

/// Call this before the PVCs are resolved, which replaces their names.
pub(super) fn claim_uses(pod: &Pod, volumes: &[Volume]) -> Vec<ClaimUse> {
    let claim_use = |it: &Volume| {
        let VolumeSource::Pvc { name } = &it.source else { return None };
        let claim = name.clone().unwrap_or_else(|| format!("{}-{}", pod.metadata.name, it.name));
        Some(ClaimUse { volume: it.name.clone(), claim })
    };
    volumes.iter().filter_map(claim_use).collect()
}

/// Reserves the volumes of the ReadWriteOncePod claims, which must be bound. Fails if another pod holds one.
pub(super) async fn reserve(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
    uses: Vec<ClaimUse>,
) -> Result<(), PodVolumeError> {
    let (mut names, mut pv_names) = (Vec::new(), Vec::new());
    for ClaimUse { volume, claim: name } in uses {
        let claim =
            get_namespaced(ctx.control_plane.as_ref(), pod, "persistentvolumeclaims", &name)
                .await?;
        let claim = claim.ok_or(UnusableVolumeError::PvcNotFound { name })?;
        if json::list(&claim, "spec.accessModes").iter().any(|it| it == "ReadWriteOncePod") {
            let pv_name = json::opt_text(&claim, "spec.volumeName").filter(|it| !it.is_empty());
            pv_names.push(pv_name.ok_or(UnusableVolumeError::PvcNotBound)?.to_owned());
            names.push(volume);
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    // Only the first mount after a restart of the agent can find the pod running with these volumes.
    let is_running = matches!(observed.sandbox, ObservedSandbox::Ready { .. })
        && observed.volumes != SetupState::Ready;
    match ctx.volumes.reserve_for_single_pod((&pod.metadata.uid, is_running), pv_names).await? {
        Some(nth) => Err(PodVolumeError::set_up(&names[nth], UnusableVolumeError::InUseByOtherPod)),
        None => Ok(()),
    }
}
