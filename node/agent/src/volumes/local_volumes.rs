//! Follows this node's local PVs: expands them and, on a node with simulated pods, removes the finalizer of a deleted
//! one. On other nodes, the `LocalVolumeOwner` does that once it has dealt with the data.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_json::Value;
use kactor_mounts::reclaim::{ReclaimAction, reclaim_action, release_patch};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi, NodeWatchChange};
use parking_lot::{Mutex, MutexGuard};

use crate::api::{ApiCallError, get_object};
use crate::volumes::error::PodVolumeError;
use crate::volumes::{VolumeContext, local_volume_quota};

/// Initial and maximum retry backoff.
const RETRY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// With the backoff above, these attempts take about an hour.
const EXPAND_ATTEMPTS_MAX: u32 = 64;

/// The UIDs of volumes that are being reclaimed, so that another update does not start a second reclaim.
#[derive(Debug, Default)]
pub struct ActiveReclaims(Mutex<BTreeSet<String>>);

impl ActiveReclaims {
    fn uids(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock()
    }

    /// Returns `None` if the volume is already being reclaimed.
    fn begin(&self, uid: &str) -> Option<ReclaimGuard<'_>> {
        let is_first = self.uids().insert(uid.to_owned());
        is_first.then(|| ReclaimGuard { reclaims: self, uid: uid.to_owned() })
    }
}

/// Held until the reclaim finishes or is canceled with the agent.
struct ReclaimGuard<'a> {
    reclaims: &'a ActiveReclaims,
    uid: String,
}

impl Drop for ReclaimGuard<'_> {
    fn drop(&mut self) {
        self.reclaims.uids().remove(&self.uid);
    }
}

/// Passes a change of a PV to the owner at once, so that it sees them in order. Returns the agent's own part.
pub(crate) fn observe(ctx: VolumeContext, change: NodeWatchChange) -> impl Future<Output = ()> {
    let volume: Option<Value> =
        change.object.as_ref().and_then(|it| serde_json::from_slice(it).ok());
    ctx.owner.iter().for_each(|it| it.observe_volume(&change.name, volume.clone()));
    expand_or_reclaim(ctx, change, volume)
}

async fn expand_or_reclaim(ctx: VolumeContext, change: NodeWatchChange, volume: Option<Value>) {
    let Some(volume) = volume else { return ctx.quotas.forget_volume(&change.name) };
    if local_volume_quota::is_expanded(&volume) {
        return expand_with_retry(&ctx, &volume).await;
    }
    if ctx.owner.is_some()
        || reclaim_action(&volume, &ctx.config.node_name) == ReclaimAction::Nothing
    {
        return;
    }
    let uid = change.uid.as_str();
    let Some(_guard) = ctx.reclaims.begin(uid) else { return };
    let mut backoff = RETRY_INITIAL;
    while let Err(error) = reclaim(&ctx, &change.name, uid).await {
        tracing::warn!(
            volume = change.name,
            error = %ErrorChain(&error),
            "failed to reclaim local volume; will retry"
        );
        ctx.env.sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_MAX);
    }
}

/// Expands the volume, retrying with backoff. Gives up eventually, because every change of the volume and every pod
/// that mounts it starts another attempt.
async fn expand_with_retry(ctx: &VolumeContext, volume: &Value) {
    let mut backoff = RETRY_INITIAL;
    for _ in 0..EXPAND_ATTEMPTS_MAX {
        let Err(error) = local_volume_quota::expand(ctx, volume).await else { return };
        let name = kactor_model::meta::name(volume);
        tracing::warn!(volume = name, error = %ErrorChain(&error), "failed to expand local volume");
        if let Some(system) = &ctx.system {
            system.record_trace_event(
                format!("//persistentvolumes//{name}"),
                format!("failed to expand: {}", ErrorChain(&error)),
            );
        }
        ctx.env.sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_MAX);
    }
}

/// Makes one reclaim attempt, based on the current PV.
async fn reclaim(ctx: &VolumeContext, name: &str, uid: &str) -> Result<(), PodVolumeError> {
    let Some(volume) = get_object(ctx.control_plane.as_ref(), volume_target(name)).await? else {
        return Ok(());
    };
    if volume["metadata"]["uid"] != uid {
        return Ok(()); // The name now belongs to another PV.
    }
    if reclaim_action(&volume, &ctx.config.node_name) == ReclaimAction::Nothing {
        return Ok(());
    }
    let body = release_patch(&volume);
    let (verb, target) = (ApiVerb::MergePatch, volume_target(name));
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = ctx.control_plane.call(call).await.map_err(ApiCallError::from)?;
    match reply.code {
        200..300 | 404 => Ok(()),
        code => Err(ApiCallError::rejected(code, &reply.body).into()),
    }
}

pub(crate) fn volume_target(name: &str) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "persistentvolumes".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn does_not_start_reclaim_twice() {
        let reclaims = ActiveReclaims::default();
        let first = reclaims.begin("u");
        assert!(first.is_some() && reclaims.begin("u").is_none() && reclaims.begin("v").is_some());
        drop(first);
        assert!(reclaims.begin("u").is_some());
    }
}
