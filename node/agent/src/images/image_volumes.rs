//! Image volumes: pulled according to their pull policy and mounted by the container runtime, which owns the images.
//!
//! They are pulled in the same action as the image of the container that mounts them, because a pull action can be
//! canceled and a start action cannot. They are mounted when that container starts, and belong to the pod's sandbox.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_drivers::error::DriverError;
use kactor_drivers::spec::SandboxId;
use kactor_mounts::volume_spec::{UnsupportedVolumeError, Volume, VolumeSource};
use kactor_pod::action_outcome::{ActionOutcome, CREATE_ERROR};
use kactor_pod::event::warning;
use kactor_pod::spec::{Container, Pod};
use kactor_protocol::ErrorChain;

use crate::action::ActionEventSender;
use crate::images::ImageContext;
use crate::images::access::{may_use_image, pull};
use crate::prepare_error::PrepareError;

/// Why the image of a volume is not available.
#[derive(Debug, thiserror::Error)]
enum ImageVolumeError {
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVolumeError),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("image \"{0}\" is not present with pull policy of Never")]
    NotPresent(String),
    #[error("Failed to pull image \"{reference}\": {message}")]
    Pull { reference: String, message: String },
}

/// Pulls the container's image volumes once its own image is present.
pub(crate) async fn ensure(
    ctx: &ImageContext,
    pod: &Pod,
    outcome: ActionOutcome,
    events: &mut ActionEventSender,
) -> ActionOutcome {
    let ActionOutcome::ImageReady { container: name } = &outcome else { return outcome };
    let Some(container) = pod.spec.find_container(name) else { return outcome };
    match pull_all(ctx, pod, container, events).await {
        Ok(()) => outcome,
        Err(error) => {
            let message = ErrorChain(&error).to_string();
            events.push(warning("Failed", format!("Error: {message}")));
            ActionOutcome::ImageFailed { container: name.clone(), reason: None, message }
        }
    }
}

async fn pull_all(
    ctx: &ImageContext,
    pod: &Pod,
    container: &Container,
    events: &mut ActionEventSender,
) -> Result<(), ImageVolumeError> {
    for volume in mounted_by(pod, container)? {
        if let VolumeSource::Image { reference, pull_policy } = &volume.source {
            pull_if_needed(ctx, pod, (reference, pull_policy), events).await?;
        }
    }
    Ok(())
}

/// Returns the images of the pod's volumes.
pub(crate) fn references(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = &pod.spec.volumes;
    let image_volumes = volumes.names_of(&["image"]).filter_map(|it| volumes.find(it));
    image_volumes.filter_map(|it| it["image"]["reference"].as_str().map(str::to_owned))
}

fn mounted_by(pod: &Pod, container: &Container) -> Result<Vec<Volume>, ImageVolumeError> {
    if pod.spec.volumes.names_of(&["image"]).next().is_none() {
        return Ok(Vec::new());
    }
    Ok(pod.spec.volumes.used_by(std::iter::once(container)).collect::<Result<_, _>>()?)
}

/// Mounts the container's image volumes and returns their paths by volume name.
pub(crate) async fn mount(
    ctx: &ImageContext,
    pod: &Pod,
    container: &Container,
) -> Result<BTreeMap<String, PathBuf>, PrepareError> {
    let mut paths = BTreeMap::new();
    let sandbox = SandboxId(pod.metadata.uid.clone());
    for volume in mounted_by(pod, container)? {
        let VolumeSource::Image { reference, .. } = &volume.source else { continue };
        let mounted = ctx.driver.mount_image(&sandbox, &volume.name, reference).await;
        let dir = mounted.map_err(|it| PrepareError { reason: CREATE_ERROR, source: it.into() })?;
        paths.insert(volume.name.clone(), dir);
    }
    Ok(paths)
}

async fn pull_if_needed(
    ctx: &ImageContext,
    pod: &Pod,
    (reference, policy): (&str, &str),
    events: &mut ActionEventSender,
) -> Result<(), ImageVolumeError> {
    let local_image = ctx.driver.reserve_image(reference).await?;
    if let Some(image) = &local_image
        && (ctx.is_offline || matches!(policy, "IfNotPresent" | "Never"))
        && may_use_image(ctx, pod, reference, image).await
    {
        return Ok(());
    }
    if policy == "Never" {
        return Err(ImageVolumeError::NotPresent(reference.to_owned()));
    }
    // As for container images, an imported image is used if the registry is unreachable.
    let is_imported = local_image.is_some_and(|it| it.digests.is_empty());
    match pull(ctx, pod, reference, events).await {
        Err(it) if !(is_imported && it.is_unreachable) => {
            Err(ImageVolumeError::Pull { reference: reference.to_owned(), message: it.message })
        }
        _ => Ok(()),
    }
}
