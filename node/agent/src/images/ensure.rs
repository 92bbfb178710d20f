//! Makes a container's image available according to its pull policy.

use kactor_drivers::error::DriverError;
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::event::{normal, pulled, warning};
use kactor_pod::spec::{ImagePullPolicy, Pod};
use kactor_protocol::ErrorChain;

use crate::action::ActionEventSender;
use crate::images::ImageContext;
use crate::images::access::{
    ImagePullError, PulledImage, may_use_image, pull, pull_from_peer, pull_imported,
};

pub(crate) async fn ensure_image(
    ctx: &ImageContext,
    pod: &Pod,
    name: &str,
    events: &mut ActionEventSender,
) -> ActionOutcome {
    let Some(container) = pod.spec.find_container(name) else {
        return ActionOutcome::ImageReady { container: name.to_owned() };
    };
    let image = &container.image;
    let local_image = ctx.driver.reserve_image(image).await;
    // An image without a repository digest was imported rather than pulled.
    let is_imported = matches!(&local_image, Ok(Some(it)) if it.digests.is_empty());
    let failed = |reason: Option<&'static str>, message: String| ActionOutcome::ImageFailed {
        container: name.to_owned(),
        reason,
        message,
    };
    // A digest reference is immutable, so the registry cannot have a newer image.
    let may_skip_pull = container.image_pull_policy != ImagePullPolicy::Always
        || image.contains('@')
        || ctx.is_offline;
    let is_usable = match &local_image {
        Ok(Some(local)) if may_skip_pull => may_use_image(ctx, pod, image, local).await,
        _ => false,
    };
    if is_usable {
        let message = format!(
            "Container image \"{image}\" already present on machine and can be accessed by the pod"
        );
        events.push(normal("Pulled", message));
        return ActionOutcome::ImageReady { container: name.to_owned() };
    }
    match (local_image, container.image_pull_policy) {
        // Do not reveal that the image is present to a pod that may not use it.
        (Ok(_), ImagePullPolicy::Never) => {
            let message =
                format!("Container image \"{image}\" is not present with pull policy of Never");
            events.push(warning("ErrImageNeverPull", message.clone()));
            events.push(warning("Failed", "Error: ErrImageNeverPull".to_owned()));
            return failed(Some("ErrImageNeverPull"), message);
        }
        (Err(error), _) => {
            let message = format!("Failed to inspect image \"{image}\": {}", ErrorChain(&error));
            let reason = match error {
                DriverError::InvalidReference { .. } => "InvalidImageName",
                _ => "ImageInspectError",
            };
            events.push(warning("InspectFailed", message.clone()));
            return failed(Some(reason), message);
        }
        (Ok(_), _) => {}
    }
    events.push(normal("Pulling", format!("Pulling image \"{image}\"")));
    let started = ctx.env.monotonic();
    match pull(ctx, pod, image, events).await {
        Ok(PulledImage { size_bytes, duration }) => {
            let total = ctx.env.monotonic().saturating_sub(started);
            events.push(pulled(image, (duration, total), size_bytes));
            ActionOutcome::ImageReady { container: name.to_owned() }
        }
        Err(ImagePullError { message: cause, is_unreachable: true, .. }) if is_imported => {
            let message = format!(
                "Using imported container image \"{image}\" because the registry is unreachable ({cause})"
            );
            events.push(normal("Pulled", message));
            ActionOutcome::ImageReady { container: name.to_owned() }
        }
        Err(ImagePullError { reason, message: mut cause, is_unreachable }) => {
            // Another host's copy is as good as a cached one: its tag may be outdated.
            if reason.is_none() && may_skip_pull && is_unreachable {
                match pull_from_peer(ctx, pod, image).await {
                    Ok(true) => {
                        let message = format!(
                            "Successfully pulled image \"{image}\" from another host, because the registry is \
                             unreachable ({cause})"
                        );
                        events.push(normal("Pulled", message));
                        return ActionOutcome::ImageReady { container: name.to_owned() };
                    }
                    Ok(false) => {}
                    Err(error) => cause = format!("{cause}; other hosts: {error}"),
                }
            }
            // Fall back to a copy that was imported on another host. As for a locally imported image, the pull policy
            // must allow a cached image, or the registry must be unreachable.
            if reason.is_none() && !is_imported && (may_skip_pull || is_unreachable) {
                match pull_imported(ctx, image).await {
                    Ok(true) => {
                        let message = format!(
                            "Successfully pulled image \"{image}\" from the host where it was imported"
                        );
                        events.push(normal("Pulled", message));
                        return ActionOutcome::ImageReady { container: name.to_owned() };
                    }
                    Ok(false) => {}
                    Err(error) => {
                        cause = format!("{cause}; embedded registry: {}", ErrorChain(&error));
                    }
                }
            }
            events.push(warning("Failed", format!("Failed to pull image \"{image}\": {cause}")));
            events.push(warning("Failed", format!("Error: {}", reason.unwrap_or("ErrImagePull"))));
            failed(reason, cause)
        }
    }
}
