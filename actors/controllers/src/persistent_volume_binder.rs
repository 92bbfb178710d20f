//! PV binder: binds PVCs and PVs one-to-one, and updates the phase of volumes whose PVC is deleted.
//!
//! Follows Kubernetes' pkg/controller/volume/persistentvolume. Each reconcile takes one step. The PV's `claimRef` is
//! set first, so that only one of two competing PVCs wins; then the PVC's `volumeName`; then the PVC's status.

mod claims;
mod volumes;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Meta, Object, ObjectChange, PersistentVolume, PersistentVolumeClaim,
};
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;

pub use claims::STORAGE_PROVISIONER;

pub struct PersistentVolumeBinder;

impl Controller for PersistentVolumeBinder {
    const NAME: &'static str = "persistent-volume-binder";
    const REPORTER: &'static str = "persistentvolume-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::PVCS, watches::PVS, watches::STORAGE_CLASSES]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        let current_uid = change.after.as_ref().map(|it| &it.meta().uid);
        for state in change.states() {
            match state {
                Object::PersistentVolumeClaim(claim) => {
                    keys.push(claim.meta.key.clone());
                    keys.extend(claim.volume.as_deref().and_then(volume_key));
                    // The PVC was deleted or chose a volume, so other volumes that reference it may be freed.
                    if current_uid != Some(&claim.meta.uid) || has_volume_name_changed(change) {
                        keys.extend(volumes_bound_to(&claim.meta, cache));
                    }
                }
                Object::PersistentVolume(volume) => {
                    keys.push(volume.meta.key.clone());
                    keys.extend(pvcs_for_volume(volume, cache));
                }
                Object::StorageClass(_) => {
                    let claims = cache.persistent_volume_claims().iter();
                    keys.extend(claims.filter(|it| !it.is_bound()).map(|it| it.meta.key.clone()));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        if let Some(claim) = ctx.cache.persistent_volume_claims().get(ctx.key) {
            claims::sync_claim(&mut plan, claim, ctx.cache);
        }
        if let Some(volume) = ctx.cache.persistent_volumes().get(ctx.key) {
            volumes::sync_volume(&mut plan, volume, ctx);
        }
        plan
    }
}

/// Returns `None` if the name is invalid.
fn volume_key(name: &str) -> Option<Key> {
    Key::new("", "persistentvolumes", "", name).ok()
}

fn has_volume_name_changed(change: &ObjectChange) -> bool {
    match (&change.before, &change.after) {
        (
            Some(Object::PersistentVolumeClaim(before)),
            Some(Object::PersistentVolumeClaim(after)),
        ) => before.volume != after.volume,
        _ => false,
    }
}

/// Whether the PVC in the volume's `claimRef` references the volume in return. The volume's phase is updated later.
pub(crate) fn is_claimed(volume: &PersistentVolume, cache: &ClusterCache) -> bool {
    let claim_ref = volume.claim_ref();
    claim_ref.is_some_and(|it| volumes::volume_name_of(it, cache) == Some(Some(volume.name())))
}

fn volumes_bound_to<'a>(
    claim: &'a Meta,
    cache: &'a ClusterCache,
) -> impl Iterator<Item = Key> + 'a {
    let volumes = cache.persistent_volumes().iter();
    volumes.filter(move |it| it.is_bound_to(claim)).map(|it| it.meta.key.clone())
}

/// The PVCs that are bound to the volume, request it by name, or might match it.
fn pvcs_for_volume(volume: &PersistentVolume, cache: &ClusterCache) -> Vec<Key> {
    let may_use_volume = |claim: &PersistentVolumeClaim| match &claim.volume {
        Some(name) => name == volume.name(),
        None => volume.is_bound_to(&claim.meta) || claim.class() == volume.storage_class,
    };
    let claims = cache.persistent_volume_claims().iter().filter(|it| may_use_volume(it));
    claims.map(|it| it.meta.key.clone()).collect()
}

#[cfg(test)]
mod tests;
