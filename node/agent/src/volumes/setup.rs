//! Sets up a pod's volumes, refreshes them from their API objects, and removes them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_mounts::content::{PodSizeLimiter, VolumePayload, build_payload};
use kactor_mounts::volume_spec;
use kactor_pod::references::{self, PodReferences};
use kactor_pod::spec::{Container, Pod};
use kactor_pod::state_machine::{AttemptState, ObservedPod, ObservedSandbox, SetupState};
use kactor_pod::{huge_pages, limits};

use crate::node::node_config::node_values;
use crate::volumes::backend::VolumeBackendError;
use crate::volumes::certificate_files::{self, FilesByVolume};
use crate::volumes::error::PodVolumeError;
use crate::volumes::plugin_name::plugin_name;
use crate::volumes::{VolumeContext, access_modes, csi, local_volume_quota, pvc};

/// Sets up the volumes of the init and regular containers, and returns the resolved PVC sources.
pub(crate) async fn mount_all(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
) -> Result<BTreeMap<String, volume_spec::VolumeSource>, PodVolumeError> {
    mount_volumes(ctx, pod, observed, desired_volumes(ctx, pod, None)?).await
}

async fn mount_volumes(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
    mut volumes: Vec<volume_spec::Volume>,
) -> Result<BTreeMap<String, volume_spec::VolumeSource>, PodVolumeError> {
    let claims = access_modes::claim_uses(pod, &volumes);
    let (mut pvc_sources, local_volumes) = pvc::resolve_all(ctx, pod, &mut volumes).await?;
    access_modes::reserve(ctx, pod, observed, claims).await?;
    let (uid, started) = (&pod.metadata.uid, ctx.env.monotonic());
    // The boot ID does not show every loss of the mounts: a host in a container keeps it when the container restarts.
    if matches!(observed.volumes, SetupState::Failed { attempts: 0, .. })
        && !matches!(observed.sandbox, ObservedSandbox::Ready { .. })
        && let Some(csi) = ctx.volumes.csi()
    {
        csi.distrust_mounts(uid);
    }
    // Determine the plugin names first, because mounting overwrites each volume's `source`.
    let plugins: Vec<_> = volumes.iter().map(|it| plugin_name(&it.source)).collect();
    ctx.metrics.volumes.set_desired(uid, plugins.clone());
    let mount = async {
        if let Some(owner) = &ctx.owner {
            for it in &local_volumes {
                owner.admit_pod(uid, &it.volume).await.map_err(|message| {
                    PodVolumeError::set_up(&it.volume_name, VolumeBackendError { message })
                })?;
            }
        }
        pvc_sources.extend(csi::mount(ctx, pod, &mut volumes).await?);
        pvc_sources.extend(mount_file_systems(ctx, pod, &mut volumes).await?);
        let first_error = set_up_volumes(ctx, pod, observed, &volumes).await?.1;
        for it in &local_volumes {
            if it.volume["spec"]["hostPath"].is_object() {
                continue; // It was imported with its files, so it cannot get a quota.
            }
            let result = local_volume_quota::set_up(ctx, uid, it).await;
            result.map_err(|error| PodVolumeError::set_up(&it.volume_name, error))?;
        }
        first_error.map_or(Ok(()), Err)
    };
    let result = mount.await;
    let outcome = result.as_ref().copied().map_err(|error| {
        let PodVolumeError::SetUp { volume, .. } = error else { return None };
        volumes.iter().position(|it| it.name == *volume).map(|it| plugins[it].as_str())
    });
    ctx.metrics.volumes.record_mount(uid, ctx.env.monotonic().saturating_sub(started), outcome);
    result.map(|()| pvc_sources)
}

/// Removes all volumes of a pod. Idempotent.
pub(crate) async fn unmount_all(ctx: &VolumeContext, uid: &str) -> Result<(), VolumeBackendError> {
    let started = ctx.env.monotonic();
    let result = ctx.volumes.unmount(uid).await;
    ctx.certificates.remove_pod(uid);
    ctx.owner.iter().for_each(|it| it.release_pod(uid));
    let elapsed = ctx.env.monotonic().saturating_sub(started);
    ctx.metrics.volumes.record_unmount(uid, elapsed, result.is_ok());
    result
}

/// Mounts the volumes that need the host's `mount` command, and returns those whose source was replaced.
async fn mount_file_systems(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [volume_spec::Volume],
) -> Result<BTreeMap<String, volume_spec::VolumeSource>, PodVolumeError> {
    let mut replaced = BTreeMap::new();
    for volume in volumes {
        let name = volume.name.clone();
        let failed = |error: PodVolumeError| PodVolumeError::set_up(&name, error);
        if let volume_spec::VolumeSource::Iscsi(lun) = &volume.source {
            volume.source = csi::iscsi_login(ctx, pod, lun).await.map_err(failed)?;
            replaced.insert(volume.name.clone(), volume.source.clone());
        }
        let mounted = ctx.volumes.mount_file_system(&pod.metadata.uid, volume).await;
        let source = mounted.map_err(|it| failed(it.into()))?;
        if let Some(source) = source {
            volume.source = source.clone();
            replaced.insert(volume.name.clone(), source);
        }
    }
    Ok(replaced)
}

/// Returns the volumes of the init and regular containers, and of `other`.
fn desired_volumes(
    ctx: &VolumeContext,
    pod: &Pod,
    other: Option<&Container>,
) -> Result<Vec<volume_spec::Volume>, PodVolumeError> {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers).chain(other);
    let mut volumes = pod.spec.volumes.used_by(containers).collect::<Result<Vec<_>, _>>()?;
    let allocatable = ctx.config.node_values.allocatable_memory_bytes;
    limits::limit_memory_volumes(pod, allocatable, &mut volumes);
    huge_pages::set_default_page_size(pod, &mut volumes);
    Ok(volumes)
}

/// Refreshes a running pod's projected volumes, then its CSI volumes. Other volumes are not looked up, so that an error
/// such as a deleted PVC cannot block the refresh and let a service account token expire.
pub(crate) async fn refresh_volumes(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
) -> Result<(), PodVolumeError> {
    let volumes = pod.spec.used_volumes();
    let (projected, mut csi_volumes): (Vec<_>, Vec<_>) = volumes
        .into_iter()
        .partition(|it| matches!(it.source, volume_spec::VolumeSource::Projected { .. }));
    csi_volumes.retain(|it| {
        matches!(
            observed.pvc_sources.get(&it.name),
            Some(volume_spec::VolumeSource::CsiMounted { .. })
        )
    });
    local_volume_quota::measure(ctx, &pod.metadata.uid).await;
    let first_error = set_up_volumes(ctx, pod, observed, &projected).await?.1;
    pvc::resolve(ctx, pod, &mut csi_volumes).await?;
    csi::remount(ctx, pod, &mut csi_volumes).await?;
    first_error.map_or(Ok(()), Err)
}

/// Refreshes the volumes of a pod that has mounted them before. A volume whose files cannot be built keeps its old
/// files and does not block the others, so that a deleted ConfigMap cannot prevent a service account token from being
/// renewed. All keep their files if the API server does not reply promptly. Returns the volume paths and the first
/// error.
///
/// A volume that only the ephemeral container `debugger` uses is mounted now, so that its failure holds up no other
/// container.
pub(crate) async fn sync_volumes(
    ctx: &VolumeContext,
    pod: &Pod,
    debugger: Option<&Container>,
    observed: &ObservedPod,
) -> Result<(BTreeMap<String, PathBuf>, Option<PodVolumeError>), PodVolumeError> {
    let mut volumes = desired_volumes(ctx, pod, debugger)?;
    if debugger.is_some() && volumes.len() > desired_volumes(ctx, pod, None)?.len() {
        let sources = Box::pin(mount_volumes(ctx, pod, observed, volumes.clone())).await?;
        pvc::apply_resolved(&sources, &mut volumes);
    }
    pvc::apply_resolved(&observed.pvc_sources, &mut volumes);
    // The first containers use the files that `mount_all` has just written, as with the kubelet. A label may have
    // changed during that mount, so volumes that expose labels are always rebuilt.
    if is_first_start(observed) && !references::exposes_mutable_metadata(&volumes) {
        return Ok((ctx.volumes.mount(pod, &volumes, BTreeMap::new(), "").await?, None));
    }
    let fetch = Box::pin(fetch_contents(ctx, pod, observed, &volumes));
    let (contents, first_error) =
        ctx.objects.run_if_responsive(&ctx.env, fetch).await.unwrap_or_default();
    Ok((write_contents(ctx, pod, &volumes, contents).await?, first_error))
}

/// Whether the volumes are mounted and no container has tried to start yet.
fn is_first_start(observed: &ObservedPod) -> bool {
    observed.volumes == SetupState::Ready
        && observed.containers.values().all(|it| {
            it.attempt == AttemptState::NotStarted
                && it.restarts == 0
                && it.create_failure.is_none()
        })
}

async fn set_up_volumes(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
    volumes: &[volume_spec::Volume],
) -> Result<(BTreeMap<String, PathBuf>, Option<PodVolumeError>), PodVolumeError> {
    let (contents, first_error) = fetch_contents(ctx, pod, observed, volumes).await;
    Ok((write_contents(ctx, pod, volumes, contents).await?, first_error))
}

async fn write_contents(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &[volume_spec::Volume],
    contents: BTreeMap<String, VolumePayload>,
) -> Result<BTreeMap<String, PathBuf>, VolumeBackendError> {
    ctx.volumes.mount(pod, volumes, contents, &ctx.env.wall().0.to_string()).await
}

async fn fetch_contents(
    ctx: &VolumeContext,
    pod: &Pod,
    observed: &ObservedPod,
    volumes: &[volume_spec::Volume],
) -> (BTreeMap<String, VolumePayload>, Option<PodVolumeError>) {
    match ctx.references.fetch(pod, &references::required_by_volumes(volumes)).await {
        Ok(fetched) => {
            let certificates = certificate_files::fetch(ctx, pod, volumes).await;
            let values = node_values(&ctx.config, &ctx.addresses, pod, observed);
            let resolver = PodReferences { pod, node: &values, fetched: &fetched };
            build_contents(&resolver, volumes, certificates)
        }
        // A pod that already has its files can run without the control plane.
        Err(error) => (BTreeMap::new(), Some(error.into())),
    }
}

/// Builds the files of each projected volume, and returns them with the first error.
fn build_contents(
    resolver: &PodReferences<'_>,
    volumes: &[volume_spec::Volume],
    mut certificates: FilesByVolume,
) -> (BTreeMap<String, VolumePayload>, Option<PodVolumeError>) {
    let (mut contents, mut first_error) = (BTreeMap::new(), None);
    let mut size_limiter = PodSizeLimiter::default();
    for volume in volumes {
        let volume_spec::VolumeSource::Projected { sources, default_mode } = &volume.source else {
            continue;
        };
        let payload = certificates.remove(&volume.name).transpose().and_then(|files| {
            let files = files.unwrap_or_default();
            build_payload(sources, *default_mode, resolver, &files, &mut size_limiter)
                .map_err(PodVolumeError::Content)
        });
        match payload {
            Ok(files) => drop(contents.insert(volume.name.clone(), files)),
            Err(error) => {
                let error = PodVolumeError::set_up(&volume.name, error);
                first_error = first_error.or(Some(error));
            }
        }
    }
    (contents, first_error)
}
