//! Checks whether a pod may use a local image, and pulls the image if it may not.
//!
//! A pod that could not have pulled an image learns nothing about it, not even that it is present
//! (`kactor_images::pull_records`).

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_drivers::Image;
use kactor_drivers::error::{DriverError, PullRetry};
use kactor_images::keyring::with_node_credentials;
use kactor_images::pull_records::{ImageAccess, PullCredentials, PullIntent};
use kactor_images::{ImageError, PullKeyring, PullRecords};
use kactor_interfaces::RuntimeOperation;
use kactor_pod::event::warning;
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;

use crate::action::ActionEventSender;
use crate::api::get_namespaced;
use crate::images::{ImageContext, service_account};

/// Calls `work` with the records of which credentials pulled each image. Uses the blocking executor if they are stored
/// on disk. Returns `None` if kactor is stopping.
async fn with_pull_records<T: Send + 'static>(
    ctx: &ImageContext,
    work: impl FnOnce(&std::sync::Arc<PullRecords>) -> T + Send + 'static,
) -> Option<T> {
    let records = ctx.pull_records.clone();
    if !records.has_file() {
        return Some(work(&records));
    }
    ctx.env.blocking(async move { work(&records) }).await
}

/// Whether the pod may use this local image under this reference.
pub(crate) async fn may_use_image(
    ctx: &ImageContext,
    pod: &Pod,
    reference: &str,
    image: &Image,
) -> bool {
    let access = {
        let (image, reference) = (image.clone(), reference.to_owned());
        with_pull_records(ctx, move |it| it.access(&image, &reference)).await
    };
    let Some(ImageAccess { is_public: false, credentials }) = &access else {
        return access.is_some();
    };
    if credentials.is_empty() {
        return false;
    }
    let (keyring, _) = load_keyring(ctx, pod).await;
    let mut pod_credentials: Vec<PullCredentials> =
        keyring.find(reference).into_iter().filter_map(|it| it.credentials).collect();
    if access.as_ref().is_some_and(|it| it.granted_by(&pod_credentials).is_none()) {
        pod_credentials.extend(service_account::pull_credentials(ctx, pod, reference).await);
    }
    let Some(used_credentials) = access.as_ref().and_then(|it| it.granted_by(&pod_credentials))
    else {
        return false;
    };
    // The Secret may have a new password, or be a copy of the Secret that pulled the image. Record it, so that from now
    // on both its identity and its content grant access.
    let (id, reference, used_credentials) =
        (image.id.clone(), reference.to_owned(), used_credentials.clone());
    if let Some(Err(error)) =
        with_pull_records(ctx, move |it| it.allow(&id, &reference, Some(&used_credentials))).await
    {
        tracing::warn!(error = %ErrorChain(&error), "failed to record image pull credentials");
    }
    true
}

/// Returns the keyring of the pod's pull secrets, and the names of the missing ones.
async fn load_keyring<'a>(ctx: &ImageContext, pod: &'a Pod) -> (PullKeyring, Vec<&'a str>) {
    let (mut secrets, mut missing) = (Vec::new(), Vec::new());
    let names = pod.spec.image_pull_secrets.iter().map(|it| it.name.as_str());
    // The API accepts references without a name, and the kubelet skips them.
    for name in names.filter(|it| !it.is_empty()) {
        match get_namespaced(ctx.control_plane.as_ref(), pod, "secrets", name).await {
            Ok(Some(secret)) => secrets.push(secret),
            Ok(None) | Err(_) => missing.push(name),
        }
    }
    (PullKeyring::new(&secrets), missing)
}

/// An image pull for which every credential failed.
pub(crate) struct ImagePullError {
    /// The waiting reason, if the failure is permanent.
    pub reason: Option<&'static str>,
    pub message: String,
    /// Whether the registry was unreachable or overloaded.
    pub is_unreachable: bool,
}

pub(crate) struct PulledImage {
    pub size_bytes: u64,
    /// The time of the attempt that succeeded.
    pub duration: Duration,
}

/// Tries each matching credential from the pod's pull secrets in turn, then its ServiceAccount's, then the node's.
pub(crate) async fn pull(
    ctx: &ImageContext,
    pod: &Pod,
    image: &str,
    events: &mut ActionEventSender,
) -> Result<PulledImage, ImagePullError> {
    let _wait = ctx.fact_ledger.await_image(&pod.metadata.uid, image);
    let (keyring, missing) = load_keyring(ctx, pod).await;
    if !missing.is_empty() {
        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            missing.join(", ")
        );
        events.push(warning("FailedToRetrieveImagePullSecret", message));
    }
    let (lookup, account) = service_account::find_credentials(ctx, pod, image).await;
    let intent = record_pull_intent(ctx, image).await?;
    let mut failures: Vec<String> = Vec::new();
    let mut is_unreachable = true;
    for candidate in with_node_credentials(keyring.find(image), &lookup, account.as_ref()) {
        let started = ctx.env.monotonic();
        let pull = ctx.driver.pull_image(image, &candidate.auth);
        let pulled = ctx.metrics.runtime.measure(&ctx.env, RuntimeOperation::PullImage, pull).await;
        let error = match pulled {
            Ok(image) => {
                let duration = ctx.env.monotonic().saturating_sub(started);
                let pulled = PulledImage { size_bytes: image.size_bytes, duration };
                record_pull_success(ctx, intent, image, candidate.credentials).await;
                return Ok(pulled);
            }
            Err(error @ DriverError::InvalidReference { .. }) => {
                record_pull_failure(ctx, intent).await;
                let reason = Some("InvalidImageName");
                return Err(ImagePullError {
                    reason,
                    message: ErrorChain(&error).to_string(),
                    is_unreachable: false,
                });
            }
            Err(error) => error,
        };
        is_unreachable &= matches!(error, DriverError::Pull { retry: PullRetry::Later, .. });
        let message = ErrorChain(&error).to_string();
        if !failures.contains(&message) {
            failures.push(message);
        }
    }
    record_pull_failure(ctx, intent).await;
    failures.extend(keyring.errors);
    failures.extend(lookup.errors);
    Err(ImagePullError { reason: None, message: failures.join("; "), is_unreachable })
}

/// Like `pull`, but from a host that has pulled the image. Returns whether there was one.
pub(crate) async fn pull_from_peer(
    ctx: &ImageContext,
    pod: &Pod,
    image: &str,
) -> Result<bool, String> {
    if !ctx.driver.shares_images() {
        return Ok(false);
    }
    let (keyring, _) = load_keyring(ctx, pod).await;
    let (lookup, account) = service_account::find_credentials(ctx, pod, image).await;
    let intent = record_pull_intent(ctx, image).await.map_err(|it| it.message)?;
    let mut result = Ok(false);
    for candidate in with_node_credentials(keyring.find(image), &lookup, account.as_ref()) {
        match ctx.driver.pull_image_from_peer(image, &candidate.auth).await {
            Ok(Some(image)) => {
                record_pull_success(ctx, intent, image, candidate.credentials).await;
                return Ok(true);
            }
            Ok(None) => {}
            Err(error) => result = Err(ErrorChain(&error).to_string()),
        }
    }
    record_pull_failure(ctx, intent).await;
    result
}

/// Pulls an image that was imported on another host. Like the original image, the copy is available to all pods.
/// Returns whether there was such an image.
pub(crate) async fn pull_imported(ctx: &ImageContext, image: &str) -> Result<bool, DriverError> {
    let Some(Image { id, .. }) = ctx.driver.pull_imported_image(image).await? else {
        return Ok(false);
    };
    let reference = image.to_owned();
    log_record_error(with_pull_records(ctx, move |it| it.allow(&id, &reference, None)).await);
    Ok(true)
}

async fn record_pull_intent(ctx: &ImageContext, image: &str) -> Result<PullIntent, ImagePullError> {
    let reference = image.to_owned();
    let message = match with_pull_records(ctx, move |it| it.begin_pull(&reference)).await {
        Some(Ok(intent)) => return Ok(intent),
        Some(Err(error)) => ErrorChain(&error).to_string(),
        None => "kactor is stopping".to_owned(),
    };
    Err(ImagePullError { reason: None, message, is_unreachable: false })
}

/// Records a successful pull. If recording fails, the registry may be contacted again after a restart.
async fn record_pull_success(
    ctx: &ImageContext,
    intent: PullIntent,
    image: Image,
    used_credentials: Option<PullCredentials>,
) {
    let mut stale = with_pull_records(ctx, |it| it.prune_candidates()).await.unwrap_or_default();
    if !stale.is_empty()
        && let Ok(local_images) = ctx.driver.images().await
    {
        let local_images: BTreeSet<String> = local_images.into_iter().map(|it| it.id).collect();
        stale.retain(|it| !local_images.contains(it));
        log_record_error(with_pull_records(ctx, move |it| it.remove_records(&stale)).await);
    }
    log_record_error(
        with_pull_records(ctx, move |_| intent.record_success(&image, used_credentials.as_ref()))
            .await,
    );
}

async fn record_pull_failure(ctx: &ImageContext, intent: PullIntent) {
    log_record_error(with_pull_records(ctx, move |_| intent.record_failure()).await);
}

fn log_record_error(result: Option<Result<(), ImageError>>) {
    if let Some(Err(error)) = result {
        tracing::warn!(
            error = %ErrorChain(&error),
            "failed to record the result of an image pull"
        );
    }
}
