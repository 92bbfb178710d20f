//! Enforces the capacity of local PVs with file system quotas, reports when that is not possible, and tracks their
//! usage.
//!
//! The control plane expands the PV. This module updates the PVC's status once the quota has been raised.

use std::collections::{BTreeMap, BTreeSet};

use kactor_csi::{PodVolumeStats, UsageCounts, VolumeStats};
use kactor_json::Value;
use kactor_model::well_known::EXPANDED_ANNOTATION;
use kactor_model::{json, meta, quantity};
use kactor_mounts::local_dir::LocalVolume;
use kactor_mounts::quota::{QuotaUnavailable, QuotaUsage};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use parking_lot::{Mutex, MutexGuard};

use crate::api::{ApiCallError, core_target};
use crate::node::object_event::build_event;
use crate::volumes::VolumeContext;
use crate::volumes::csi::{patch_pvc_capacity, pending_expansion};
use crate::volumes::error::{PodVolumeError, UnusableVolumeError};

#[derive(Debug, Default)]
pub struct QuotaTracker(Mutex<QuotaState>);

#[derive(Debug, Default)]
struct QuotaState {
    /// Usage by pod UID, then by volume.
    pods: BTreeMap<String, BTreeMap<LocalVolume, PodVolumeStats>>,
    /// Volumes whose PVC has already received a `SizeNotEnforced` event.
    reported: BTreeSet<String>,
}

impl QuotaTracker {
    fn state(&self) -> MutexGuard<'_, QuotaState> {
        self.0.lock()
    }

    /// Returns the last measured usage of the pod's volumes that have a quota.
    pub fn usage_of(&self, pod_uid: &str) -> Vec<PodVolumeStats> {
        self.state().pods.get(pod_uid).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    pub(crate) fn forget_pod(&self, uid: &str) {
        self.state().pods.remove(uid);
    }

    pub(crate) fn forget_volume(&self, name: &str) {
        self.state().reported.remove(name);
    }

    /// Updates a volume's usage for all pods that share it.
    fn update_usage(&self, volume: &LocalVolume, usage: VolumeStats) {
        let mut state = self.state();
        state.pods.values_mut().filter_map(|it| it.get_mut(volume)).for_each(|it| it.usage = usage);
    }
}

/// A local volume that a pod mounts as `volume_name`, with its PVC and PV.
pub(crate) struct ClaimedVolume {
    pub volume_name: String,
    pub claim: Value,
    pub volume: Value,
}

/// Applies the quota. Call it after the directory is created and before a container writes to it.
pub(crate) async fn set_up(
    ctx: &VolumeContext,
    pod_uid: &str,
    claimed: &ClaimedVolume,
) -> Result<(), PodVolumeError> {
    let name = meta::name(&claimed.volume);
    match apply_quota(ctx, &claimed.volume).await? {
        Some(Ok(quota)) => {
            let claim = Some(meta::name(&claimed.claim).to_owned());
            let stats = PodVolumeStats {
                name: claimed.volume_name.clone(),
                claim,
                usage: usage(ctx, quota),
            };
            let volume = LocalVolume::from_pv(&claimed.volume);
            ctx.quotas.state().pods.entry(pod_uid.to_owned()).or_default().insert(volume, stats);
        }
        Some(Err(reason)) => report_unenforced(ctx, claimed, reason).await,
        None => {}
    }
    // A conflicting PVC update must not block the pod. The PVC is read and updated once more.
    if !update_pvc_capacity(ctx, &claimed.claim, &claimed.volume).await?
        && let Err(error) = expand(ctx, &claimed.volume).await
    {
        tracing::warn!(
                    volume = name,
        error = %ErrorChain(&error),
                    "failed to update the PVC's capacity; will retry when the next pod mounts it"
                );
    }
    Ok(())
}

/// Refreshes the usage of the pod's local volumes.
pub(crate) async fn measure(ctx: &VolumeContext, pod_uid: &str) {
    let volumes: Vec<LocalVolume> = ctx
        .quotas
        .state()
        .pods
        .get(pod_uid)
        .into_iter()
        .flat_map(BTreeMap::keys)
        .cloned()
        .collect();
    for volume in volumes {
        // Quotas never shrink, so a size of 0 only reads the usage.
        match ctx.volumes.apply_quota(&volume, 0).await {
            Ok(Some(Ok(quota))) => ctx.quotas.update_usage(&volume, usage(ctx, quota)),
            // Clear the usage if it cannot be read, because stale numbers would hide that the volume is filling up.
            _ => ctx.quotas.update_usage(
                &volume,
                VolumeStats { at_ms: ctx.env.wall().0, bytes: None, inodes: None },
            ),
        }
    }
}

pub(crate) fn is_expanded(volume: &Value) -> bool {
    meta::annotation(volume, EXPANDED_ANNOTATION).is_some() && !meta::is_terminating(volume)
}

/// Makes one attempt to apply a PV expansion. The node is not authorized to read a PVC that none of its pods uses; such
/// a PVC is updated when the next pod mounts it.
pub(crate) async fn expand(ctx: &VolumeContext, volume: &Value) -> Result<(), PodVolumeError> {
    apply_quota(ctx, volume).await?;
    let claim_ref = &volume["spec"]["claimRef"];
    let (namespace, name) = (json::text(claim_ref, "namespace"), json::text(claim_ref, "name"));
    if name.is_empty() {
        return Ok(());
    }
    let target = core_target("persistentvolumeclaims", namespace, name);
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: bytes::Bytes::new() };
    let reply = ctx.control_plane.call(call).await.map_err(ApiCallError::from)?;
    let claim: Value = match reply.code {
        200 => serde_json::from_slice(&reply.body).unwrap_or_default(),
        403 | 404 => return Ok(()),
        code => return Err(ApiCallError::rejected(code, &reply.body).into()),
    };
    match claim["metadata"]["uid"] != claim_ref["uid"]
        || update_pvc_capacity(ctx, &claim, volume).await?
    {
        true => Ok(()),
        false => Err(UnusableVolumeError::PvcModified.into()),
    }
}

async fn apply_quota(
    ctx: &VolumeContext,
    volume: &Value,
) -> Result<Option<Result<QuotaUsage, QuotaUnavailable>>, PodVolumeError> {
    let size = quantity::from_json(json::get(volume, "spec.capacity.storage")).ok();
    let bytes = size.and_then(|it| u64::try_from(it.value()).ok()).unwrap_or(0);
    let volume = LocalVolume::from_pv(volume);
    let result = ctx.volumes.apply_quota(&volume, bytes).await?;
    if let Some(Ok(quota)) = result {
        ctx.quotas.update_usage(&volume, usage(ctx, quota));
    }
    Ok(result)
}

/// Updates the PVC's capacity. Returns `false` if the PVC has changed since it was read.
async fn update_pvc_capacity(
    ctx: &VolumeContext,
    claim: &Value,
    volume: &Value,
) -> Result<bool, PodVolumeError> {
    let capacity = json::text(volume, "spec.capacity.storage");
    Ok(pending_expansion(claim, capacity).is_none()
        || patch_pvc_capacity(ctx, claim, capacity).await?)
}

fn usage(ctx: &VolumeContext, it: QuotaUsage) -> VolumeStats {
    let bytes =
        UsageCounts { total: it.limit_bytes, used: it.used_bytes, available: it.available_bytes };
    let (used, available) = (it.used_inodes, it.available_inodes);
    let inodes = UsageCounts { total: used.saturating_add(available), used, available };
    VolumeStats { at_ms: ctx.env.wall().0, bytes: Some(bytes), inodes: Some(inodes) }
}

/// Records an Event once per volume and agent run. The Event is not a warning, because most file systems have no quotas
/// and nothing has failed.
async fn report_unenforced(ctx: &VolumeContext, claimed: &ClaimedVolume, reason: QuotaUnavailable) {
    let (node, volume) = (&ctx.config.node_name, meta::name(&claimed.volume));
    if !ctx.quotas.state().reported.insert(volume.to_owned()) {
        return;
    }
    let dir = ctx.volumes.local_volume_dir(&LocalVolume::from_pv(&claimed.volume));
    let message =
        format!("node {node} does not enforce the size of directory {}: {reason}", dir.display());
    let claim_ref = &claimed.volume["spec"]["claimRef"];
    let (namespace, name) =
        (json::text(&claimed.claim, "metadata.namespace"), meta::name(&claimed.claim));
    if let Some(system) = &ctx.system {
        system.record_trace_event(
            format!("//persistentvolumeclaims/{namespace}/{name}"),
            message.clone(),
        );
        system.record_trace_event(format!("//persistentvolumes//{volume}"), message.clone());
    }
    let involved_object = kactor_json::json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": namespace, "name": name, "uid": claim_ref["uid"],
    });
    let event =
        build_event(&ctx.env, node, involved_object, ("Normal", "SizeNotEnforced"), &message);
    let target = ApiTarget { name: None, ..core_target("events", namespace, "") };
    let body = event.to_string().into();
    let call = CallApi { verb: ApiVerb::Create, target, options: vec![], body };
    if !ctx.control_plane.call(call).await.is_ok_and(|reply| reply.code < 300) {
        ctx.quotas.forget_volume(volume); // Retry with the next pod.
    }
}

#[cfg(test)]
mod tests;
