//! Copies a claim's wish for a standby to its PV, where the leader's actor for volumes reads it.

use kactor_cache::ClusterCache;
use kactor_cache::persistent_volume_claims::PersistentVolumeClaim;
use kactor_cache::persistent_volumes::PersistentVolume;
use kactor_cache::storage_classes::StorageClass;
use kactor_model::well_known::{MAX_LOSS_ANNOTATION, MAX_LOSS_PARAMETER};
use kactor_protocol::store::Key;
use kactor_volume_model::standby::{InvalidMaxLoss, parse_max_loss};
use serde_json::json;

use crate::plan::{EventSeverity, Plan};

pub(super) fn has_invalid_parameter(class: &StorageClass) -> bool {
    class.parameters.get(MAX_LOSS_PARAMETER).is_some_and(|it| parse_max_loss(it).is_err())
}

/// What the PV's annotation should be. A class that was deleted changes nothing.
fn wanted<'a>(
    volume: &'a PersistentVolume,
    claim: &'a PersistentVolumeClaim,
    cache: &'a ClusterCache,
) -> Result<Option<&'a str>, InvalidMaxLoss> {
    let of_class = || {
        let key = Key::new("storage.k8s.io", "storageclasses", "", claim.class()).ok();
        match key.and_then(|it| cache.storage_classes().get(&it)) {
            Some(class) => class.parameters.get(MAX_LOSS_PARAMETER).map(String::as_str),
            None => volume.meta.annotation(MAX_LOSS_ANNOTATION),
        }
    };
    let Some(text) = claim.meta.annotation(MAX_LOSS_ANNOTATION).or_else(of_class) else {
        return Ok(None);
    };
    Ok(parse_max_loss(text)?.map(|_| text))
}

pub(super) fn differs(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    cache: &ClusterCache,
) -> bool {
    volume.is_bound_to(&claim.meta)
        && wanted(volume, claim, cache) != Ok(volume.meta.annotation(MAX_LOSS_ANNOTATION))
}

pub(super) fn copy_to_volume(
    plan: &mut Plan,
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    cache: &ClusterCache,
) {
    if !differs(volume, claim, cache) {
        return;
    }
    match wanted(volume, claim, cache) {
        Ok(text) => {
            plan.patch_if_unchanged(
                &volume.meta,
                json!({"metadata": {"annotations": {MAX_LOSS_ANNOTATION: text}}}),
            );
        }
        Err(error) => {
            let message =
                format!("ignoring the invalid maximum loss of the claim or its class: {error}");
            plan.record_event(&claim.meta.key, EventSeverity::Warning, "InvalidMaxLoss", message);
        }
    }
}
