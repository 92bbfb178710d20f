//! Reconciles a PV: updates its phase, and releases it when its PVC is deleted.
//!
//! The provisioner deletes a volume. This controller only marks it as `Released`.

use kactor_cache::persistent_volume_claims::BOUND_BY_CONTROLLER;
use kactor_cache::persistent_volumes::{ClaimRef, ReclaimPolicy};
use kactor_cache::{ClusterCache, PersistentVolume};
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions::WholeSeconds;
use crate::controller::ReconcileContext;
use crate::plan::{EventSeverity, ObjectEvent, Plan, PlannedRequest};

pub(super) fn sync_volume(plan: &mut Plan, volume: &PersistentVolume, ctx: &ReconcileContext<'_>) {
    let Some(claim_ref) = volume.claim_ref().filter(|it| !it.uid.is_empty()) else {
        return ensure_phase(plan, volume, "Available", ctx);
    };
    match volume_name_of(claim_ref, ctx.cache) {
        None => release(plan, volume, ctx),
        Some(None) => {
            let message = format!(
                "waiting for PVC {}/{} to reference this volume",
                claim_ref.namespace, claim_ref.name
            );
            plan.explain(&volume.meta.key, "BindingIsUnderWay", message);
        }
        Some(Some(name)) if name == volume.name() => ensure_phase(plan, volume, "Bound", ctx),
        Some(Some(_))
            if is_provisioned_for_claim(volume) && volume.reclaim == ReclaimPolicy::Delete =>
        {
            release(plan, volume, ctx); // the PVC is bound to another volume
        }
        Some(Some(_)) => unbind(plan, volume),
    }
}

/// Whether the volume was provisioned for this PVC. A volume that existed before may contain data.
fn is_provisioned_for_claim(volume: &PersistentVolume) -> bool {
    volume.provisioner().is_some() && volume.meta.annotation(BOUND_BY_CONTROLLER).is_none()
}

/// Returns the `volumeName` of the referenced PVC, or `None` if no PVC with that UID exists.
pub(super) fn volume_name_of<'a>(
    claim_ref: &ClaimRef,
    cache: &'a ClusterCache,
) -> Option<Option<&'a str>> {
    let key = Key::new("", "persistentvolumeclaims", &claim_ref.namespace, &claim_ref.name).ok()?;
    let claim = cache.persistent_volume_claims().get(&key)?;
    (claim.meta.uid.as_str() == claim_ref.uid).then_some(claim.volume.as_deref())
}

fn ensure_phase(
    plan: &mut Plan,
    volume: &PersistentVolume,
    phase: &str,
    ctx: &ReconcileContext<'_>,
) {
    if volume.phase != phase {
        set_phase(plan, volume, (phase, None), ctx);
    }
}

fn set_phase<'a>(
    plan: &'a mut Plan,
    volume: &PersistentVolume,
    (phase, message): (&str, Option<&str>),
    ctx: &ReconcileContext<'_>,
) -> &'a mut PlannedRequest {
    let since = ctx.now.whole_seconds().to_string();
    let status = json!({"phase": phase, "message": message, "lastPhaseTransitionTime": since});
    plan.patch_status(&volume.meta, status)
}

/// Releases a volume whose PVC is gone. It is not reused, because its data remains until the reclaim policy is applied.
fn release(plan: &mut Plan, volume: &PersistentVolume, ctx: &ReconcileContext<'_>) {
    if volume.phase != "Released" && volume.phase != "Failed" {
        set_phase(plan, volume, ("Released", None), ctx);
        return;
    }
    let (reason, message) = match volume.reclaim {
        ReclaimPolicy::Retain => return,
        ReclaimPolicy::Delete if volume.provisioner().is_some() => return,
        ReclaimPolicy::Delete => {
            let name = volume.name();
            let message = format!(
                "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
            );
            ("VolumeFailedDelete", message)
        }
        ReclaimPolicy::Recycle => {
            ("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned())
        }
    };
    if volume.phase == "Released" && !volume.meta.is_terminating() {
        let request = set_phase(plan, volume, ("Failed", Some(&message)), ctx);
        request.on_success(ObjectEvent::new(
            &volume.meta.key,
            EventSeverity::Warning,
            reason,
            message,
        ));
    }
}

/// Unbinds a volume whose PVC is bound elsewhere. A user's pre-binding by name is kept.
fn unbind(plan: &mut Plan, volume: &PersistentVolume) {
    let patch = match volume.meta.annotation(BOUND_BY_CONTROLLER) {
        Some(_) => json!({
            "metadata": {"annotations": {BOUND_BY_CONTROLLER: null}},
            "spec": {"claimRef": null},
        }),
        None => json!({"spec": {"claimRef": {"uid": null}}}),
    };
    plan.patch_if_unchanged(&volume.meta, patch);
}
