//! Creates the directory of a local PV exactly once, so that a lost volume is never replaced by an empty one.
//!
//! The PV's `DIRECTORY_ANNOTATION` remembers the creation, because the node itself may have been replaced. The directory
//! is durable before the PV is marked, and no container uses it before that.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING};
use kactor_protocol::node::{ApiVerb, CallApi};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_volumes::local_dir::{self, LocalVolume};

use crate::api::ApiCallError;
use crate::volumes::VolumeContext;
use crate::volumes::backend::VolumeBackendError;
use crate::volumes::error::PodVolumeError;
use crate::volumes::local_volumes::volume_target;
use crate::volumes::trash;

/// How old a PV without the annotation may be, or how far in the future, to count as new.
const UNMARKED_AGE_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DirectoryAction {
    Use,
    /// Create the directory if it is missing, and mark the PV.
    Create,
    /// The same for a PV from a control plane of an earlier version, which may refuse the mark.
    CreateUnmarked,
    ReportLoss,
}

/// `uptime` is the time since this agent started.
fn directory_action(
    volume: &Value,
    exists: bool,
    now: Timestamp,
    uptime: Duration,
) -> DirectoryAction {
    // An unmarked PV that is older than this agent may have been used by an earlier version.
    let is_new = meta::creation_timestamp(volume).is_some_and(|it| {
        now.since(it) < uptime.min(UNMARKED_AGE_MAX) && it.since(now) < UNMARKED_AGE_MAX
    });
    match meta::annotation(volume, DIRECTORY_ANNOTATION) {
        Some(DIRECTORY_PENDING) => DirectoryAction::Create,
        None if is_new => DirectoryAction::CreateUnmarked,
        _ if exists => DirectoryAction::Use,
        _ => DirectoryAction::ReportLoss,
    }
}

/// Makes sure that a pod can mount the PV's directory.
pub(crate) async fn ensure(ctx: &VolumeContext, volume: &Value) -> Result<(), PodVolumeError> {
    let local_volume = LocalVolume::from_pv(volume);
    if ctx.volumes.has_local_volume(&local_volume).await? == Some(false) {
        trash::restore(ctx, volume, true).await?;
    }
    let Some(exists) = ctx.volumes.has_local_volume(&local_volume).await? else { return Ok(()) };
    match directory_action(volume, exists, ctx.env.wall(), ctx.env.monotonic()) {
        DirectoryAction::Use => Ok(()),
        DirectoryAction::Create => create_and_mark(ctx, volume).await,
        DirectoryAction::CreateUnmarked => {
            ctx.volumes.create_local_volume(&local_volume).await?;
            let _ = mark_created(ctx, volume).await; // Without the mark, the PV counts as used once it is no longer new.
            Ok(())
        }
        DirectoryAction::ReportLoss => {
            let dir = ctx.volumes.local_volume_dir(&local_volume);
            Err(VolumeBackendError { message: local_dir::describe_missing(&dir) }.into())
        }
    }
}

/// Marks a pending PV whose directory exists. A node of an earlier version creates directories without marking them.
pub(crate) async fn mark_if_present(ctx: &VolumeContext, volume: &Value) {
    let name = meta::name(volume);
    if meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
        && !meta::is_terminating(volume)
        && matches!(
            ctx.volumes.has_local_volume(&LocalVolume::from_pv(volume)).await,
            Ok(Some(true))
        )
        && let Err(error) = create_and_mark(ctx, volume).await
    {
        tracing::warn!(
            volume = name,
            error = %ErrorChain(&error),
            "failed to mark a local volume as created; will retry when a pod mounts it"
        );
    }
}

async fn create_and_mark(ctx: &VolumeContext, volume: &Value) -> Result<(), PodVolumeError> {
    ctx.volumes.create_local_volume(&LocalVolume::from_pv(volume)).await?;
    Ok(mark_created(ctx, volume).await?)
}

async fn mark_created(ctx: &VolumeContext, volume: &Value) -> Result<(), ApiCallError> {
    let body = json!({ "metadata": {
        "uid": meta::uid(volume),
        "annotations": { DIRECTORY_ANNOTATION: DIRECTORY_CREATED },
    } });
    let (verb, target) = (ApiVerb::MergePatch, volume_target(meta::name(volume)));
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = ctx.control_plane.call(call).await?;
    match reply.code {
        200..300 => Ok(()),
        code => Err(ApiCallError::rejected(code, &reply.body)),
    }
}

#[cfg(test)]
mod tests {
    use super::DirectoryAction::{Create, CreateUnmarked, ReportLoss, Use};
    use super::*;

    #[test]
    fn creates_only_a_directory_that_cannot_have_held_data() {
        const CREATED_S: u64 = 3600;
        for (annotation, exists, now_s, uptime_s, expected) in [
            (Some("pending"), false, 9000, 1, Create),
            (Some("pending"), true, 9000, 1, Create),
            (Some("created"), true, 3601, 60, Use),
            (Some("created"), false, 3601, 60, ReportLoss),
            (None, true, 9000, 1, Use),
            (None, false, 3601, 60, CreateUnmarked),
            (None, false, 3610, 5, ReportLoss), // The PV is older than the agent.
            (None, false, 9000, 9000, ReportLoss),
            (None, false, 10, 5, ReportLoss), // The node's clock has not been set.
        ] {
            let created = Timestamp(CREATED_S * 1000).to_string();
            let mut volume = json!({ "metadata": { "creationTimestamp": created } });
            if let Some(annotation) = annotation {
                meta::set_annotation(&mut volume, DIRECTORY_ANNOTATION, annotation);
            }
            let (now, uptime) = (Timestamp(now_s * 1000), Duration::from_secs(uptime_s));
            let action = directory_action(&volume, exists, now, uptime);
            assert_eq!(action, expected, "{annotation:?} {exists} {now_s} {uptime_s}");
        }
    }
}
