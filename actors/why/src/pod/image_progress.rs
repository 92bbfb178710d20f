//! Explains a pod that is waiting for an image to be downloaded or unpacked.

use std::time::Duration;

use kactor_facts::{AwaitedImage, ImageStep};
use kactor_json::Value;
use kactor_model::json;

use crate::cluster::Cluster;
use crate::code::{IMAGE_UNAVAILABLE, POD_STARTING};
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::object::title;

/// A shorter pause in a download is not mentioned.
const IDLE_SHOWN_SECONDS: u64 = 5;
const STALLED_SECONDS: u64 = 60;

/// Returns `None` unless the pod's node reports such a wait.
pub(super) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let images = cluster.facts(pod).await?.awaited_images;
    let idlest = images.iter().map(idle_seconds).max()?;
    let steps: Vec<String> = images.iter().map(describe).collect();
    let node = json::text(pod, "spec.nodeName");
    let cause = format!("{} is starting on the node {node}. {}", title(pod), steps.join(" "));
    Some(match idlest < STALLED_SECONDS {
        true => POD_STARTING.waiting(cause),
        false => IMAGE_UNAVAILABLE.proved(cause).with_fix(
            "Check the registry and the node's connection to it. After 5 minutes without data the node tries again, \
             from where it stopped.",
        ),
    })
}

/// A container keeps the error of its last pull while the next one runs.
pub(super) async fn explain_retry(
    cluster: &Cluster<'_>,
    pod: &Value,
    image: &str,
    last_error: &str,
) -> Option<Finding> {
    let images = cluster.facts(pod).await?.awaited_images;
    images.iter().find(|it| it.image == image && idle_seconds(it) < STALLED_SECONDS)?;
    let mut finding = explain(cluster, pod).await?;
    finding.cause = format!("{} The attempt before this one failed: {last_error}.", finding.cause);
    Some(finding)
}

fn idle_seconds(it: &AwaitedImage) -> u64 {
    match it.step {
        ImageStep::Downloading { idle_seconds, .. } => idle_seconds,
        ImageStep::Unpacking { .. } => 0,
    }
}

fn describe(AwaitedImage { image, step }: &AwaitedImage) -> String {
    match *step {
        ImageStep::Downloading { received_bytes, total_bytes, idle_seconds } => {
            let [received, total] =
                [received_bytes, total_bytes].map(|it| it as f64 / f64::from(1 << 20));
            let idle = (idle_seconds >= IDLE_SHOWN_SECONDS).then(|| {
                format!(
                    ", and nothing for {}",
                    describe_duration(Duration::from_secs(idle_seconds))
                )
            });
            let idle = idle.unwrap_or_default();
            format!(
                "Pulling image \"{image}\": {received:.1} of {total:.1} MiB have arrived{idle}."
            )
        }
        ImageStep::Unpacking { unpacked_layers, layers } => {
            format!("Unpacking image \"{image}\": {unpacked_layers} of {layers} layers are done.")
        }
    }
}
