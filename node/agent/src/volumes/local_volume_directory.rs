//! Creates the directory of a local PV exactly once, so that a lost volume is never replaced by an empty one.
//!
//! The PV's `DIRECTORY_ANNOTATION` remembers the creation, because the node itself may have been replaced. The directory
//! is durable before the PV is marked, and no container uses it before that.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING};
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{AttemptState, ObservedPod};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_volumes::local_dir;

use crate::api::{ApiCallError, core_target};
use crate::volumes::VolumeContext;
use crate::volumes::backend::VolumeBackendError;
use crate::volumes::error::PodVolumeError;
use crate::volumes::local_volumes::volume_target;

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
pub(crate) async fn ensure(
    ctx: &VolumeContext,
    volume: &Value,
    pod: &Pod,
    observed: &ObservedPod,
) -> Result<(), PodVolumeError> {
    let name = meta::name(volume);
    let Some(exists) = ctx.volumes.has_local_volume(name).await? else { return Ok(()) };
    let mut action = directory_action(volume, exists, ctx.env.wall(), ctx.env.monotonic());
    if action == DirectoryAction::ReportLoss && is_unused(ctx, volume, pod, observed).await? {
        action = DirectoryAction::CreateUnmarked;
    }
    match action {
        DirectoryAction::Use => Ok(()),
        DirectoryAction::Create => create_and_mark(ctx, volume).await,
        DirectoryAction::CreateUnmarked => {
            ctx.volumes.create_local_volume(name).await?;
            let _ = mark_created(ctx, volume).await; // Without the mark, the PV counts as used once it is no longer new.
            Ok(())
        }
        DirectoryAction::ReportLoss => {
            let dir = ctx.volumes.local_volumes_dir().join(name);
            Err(VolumeBackendError { message: local_dir::describe_missing(&dir) }.into())
        }
    }
}

/// Whether an earlier version provisioned the PV for this pod, which has been waiting ever since. That version created
/// the directory only at the first mount. For a later pod, an unused volume looks the same as a lost one.
async fn is_unused(
    ctx: &VolumeContext,
    volume: &Value,
    pod: &Pod,
    observed: &ObservedPod,
) -> Result<bool, ApiCallError> {
    if meta::annotation(volume, DIRECTORY_ANNOTATION).is_some() || !has_never_run(observed) {
        return Ok(false);
    }
    let pods = list_node_pods(ctx, &pod.metadata.namespace).await?;
    let is_old = pods.iter().any(|it| meta::uid(it) == pod.metadata.uid && predates(it, volume));
    Ok(is_old && all_users_still_wait(&pods, volume))
}

async fn list_node_pods(ctx: &VolumeContext, namespace: &str) -> Result<Vec<Value>, ApiCallError> {
    let target = ApiTarget { name: None, ..core_target("pods", namespace, "") };
    let selector = format!("spec.nodeName={}", ctx.config.node_name);
    let options = vec![("fieldSelector".to_owned(), selector)];
    let call = CallApi { verb: ApiVerb::List, target, options, body: bytes::Bytes::new() };
    let reply = ctx.control_plane.call(call).await?;
    if reply.code != 200 {
        return Err(ApiCallError::rejected(reply.code, &reply.body));
    }
    let list = kactor_json::parse(&reply.body).unwrap_or_default();
    Ok(list["items"].as_array().cloned().unwrap_or_default())
}

/// Pods can share a PVC, so one that has never run does not show that the others have written nothing.
fn all_users_still_wait(pods: &[Value], volume: &Value) -> bool {
    let claim = volume["spec"]["claimRef"]["name"].as_str();
    let mut users = pods.iter().filter(|pod| {
        let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        volumes.any(|it| it["persistentVolumeClaim"]["claimName"].as_str() == claim)
    });
    users.all(|it| predates(it, volume) && !has_started_a_container(it))
}

fn has_started_a_container(pod: &Value) -> bool {
    let fields = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let mut statuses = fields.into_iter().filter_map(|it| pod["status"][it].as_array()).flatten();
    statuses.any(|it| it["containerID"].is_string() || it["lastState"]["terminated"].is_object())
}

/// `observed` includes what the pod's status says, so this also holds on a machine that has replaced the pod's host.
fn has_never_run(observed: &ObservedPod) -> bool {
    observed.containers.values().all(|it| {
        it.attempt == AttemptState::NotStarted && it.restarts == 0 && it.last_termination.is_none()
    })
}

fn predates(pod: &Value, volume: &Value) -> bool {
    let created = meta::creation_timestamp(pod).zip(meta::creation_timestamp(volume));
    created.is_some_and(|(pod, volume)| pod <= volume)
}

/// Marks a pending PV whose directory exists. A node of an earlier version creates directories without marking them.
pub(crate) async fn mark_if_present(ctx: &VolumeContext, volume: &Value) {
    let name = meta::name(volume);
    if meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
        && !meta::is_terminating(volume)
        && matches!(ctx.volumes.has_local_volume(name).await, Ok(Some(true)))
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
    ctx.volumes.create_local_volume(meta::name(volume)).await?;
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

    #[test]
    fn recognizes_the_pod_that_a_volume_still_waits_for() {
        let object = |created_s: u64| {
            let created = Timestamp(created_s * 1000).to_string();
            json!({ "metadata": { "creationTimestamp": created } })
        };
        let running = AttemptState::Running { id: "c".to_owned(), started: Timestamp::EPOCH };
        for (pod_created_s, attempt, restarts, expected) in [
            (99, AttemptState::NotStarted, 0, true),
            (100, AttemptState::NotStarted, 0, true),
            (101, AttemptState::NotStarted, 0, false), // An earlier pod may have used the volume.
            (99, running, 0, false),
            (99, AttemptState::NotStarted, 1, false),
        ] {
            let mut observed = ObservedPod::default();
            let container = observed.containers.get_or_insert_default("c");
            (container.attempt, container.restarts) = (attempt, restarts);
            let is_waiting =
                has_never_run(&observed) && predates(&object(pod_created_s), &object(100));
            assert_eq!(is_waiting, expected, "{pod_created_s} {restarts}");
        }
    }

    #[test]
    fn volume_is_unused_only_if_all_its_pods_still_wait() {
        let metadata = |created_s: u64| json!({ "creationTimestamp": Timestamp(created_s * 1000).to_string() });
        let pod = |claim: &str, created_s: u64, status: &Value| {
            let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": claim } }]);
            json!({ "metadata": metadata(created_s), "spec": { "volumes": volumes }, "status": status.clone() })
        };
        let volume = json!({ "metadata": metadata(100), "spec": { "claimRef": { "name": "c" } } });
        let waiting = json!({ "containerStatuses": [{ "name": "a" }] });
        let started = json!({ "containerStatuses": [{ "containerID": "kactor://1" }] });
        let restarting =
            json!({ "initContainerStatuses": [{ "lastState": { "terminated": {} } }] });
        for (other, expected) in [
            (pod("c", 99, &waiting), true),
            (pod("c", 99, &started), false),
            (pod("c", 99, &restarting), false),
            (pod("c", 101, &waiting), false), // It may have replaced a pod that ran.
            (pod("another", 101, &started), true),
        ] {
            let pods = [pod("c", 99, &waiting), other];
            assert_eq!(all_users_still_wait(&pods, &volume), expected, "{}", pods[1]);
        }
    }
}
