//! Explains an image that the node cannot get.

use kactor_model::{json, meta};

use super::image_progress::explain_retry;
use super::setup::explain_disk;
use super::view::{ContainerView, mentions};
use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code::IMAGE_UNAVAILABLE;
use crate::finding::Finding;
use crate::missing;
use crate::near_miss::closest;
use crate::object::{message, stub};

const PULL_SECRET_TYPES: [&str; 2] = ["kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg"];
const PULL_SECRETS_MAX: usize = 8;
const DENIALS: [&str; 5] = ["unauthorized", "not authorized", "denied", "forbidden", "basic auth"];

/// Returns `None` unless the container waits for its image.
pub(super) async fn explain(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
) -> Option<Finding> {
    let waiting = &container.status["state"]["waiting"];
    let (this, image) = (container.title(), json::text(container.spec, "image"));
    Some(match json::text(waiting, "reason") {
        "ErrImagePull" | "ImagePullBackOff" => {
            match explain_retry(cluster, container.pod, image, message(waiting)).await {
                Some(finding) => finding,
                None => explain_pull(cluster, container).await,
            }
        }
        "ErrImageNeverPull" => {
            let node = json::text(container.pod, "spec.nodeName");
            IMAGE_UNAVAILABLE
                .proved(format!("{this} has imagePullPolicy: Never, and its image {image} is not on the node {node}."))
                .with_fix(suggest_local_image(cluster, container).await.unwrap_or_default())
                .and_fix("Run `kactor image import` on that host, or change imagePullPolicy.")
        }
        "InvalidImageName" => IMAGE_UNAVAILABLE
            .proved(format!("{this} has an invalid image name: {}.", message(waiting)))
            .with_fix("Correct the image name: lower case, without a scheme, spaces or unexpanded variables."),
        _ => return None,
    })
}

fn short_name(image: &str) -> &str {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let image = image.strip_prefix("library/").unwrap_or(image);
    image.strip_suffix(":latest").unwrap_or(image)
}

/// Returns a fix if the pod's node has the image, or one with a similar name.
async fn suggest_local_image(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
) -> Option<String> {
    let image = short_name(json::text(container.spec, "image"));
    let node = json::text(container.pod, "spec.nodeName");
    let node = cluster.find(ApiResourceType::NODES, "", node).await?;
    let all = json::list(&node, "status.images").iter().flat_map(|it| json::list(it, "names"));
    let all = all.map(|it| short_name(json::text(it, "")));
    let names: Vec<&str> = all.filter(|it| !it.contains('@')).collect();
    if names.contains(&image) {
        let fix = "The node has this image; to use it, set imagePullPolicy: IfNotPresent.";
        return (container.spec["imagePullPolicy"] == "Always").then(|| fix.to_owned());
    }
    let untagged = |it: &str| it.rsplit('/').next()?.split(':').next().map(str::to_owned);
    let other_tag = names.iter().copied().find(|it| untagged(it) == untagged(image));
    let similar = closest(image, names.into_iter()).or(other_tag)?;
    Some(format!("The node has the image {similar}; if that was meant, correct the name or tag."))
}

async fn explain_pull(cluster: &Cluster<'_>, container: &ContainerView<'_>) -> Finding {
    let image = json::text(container.spec, "image");
    // While the node backs off, only the Event may still have the registry's error.
    let events = cluster.events(container.pod).await;
    let failure = events
        .iter()
        .map(message)
        .find(|it| it.starts_with("Failed to pull image") && it.contains(&format!("\"{image}\"")));
    let error = failure.unwrap_or_else(|| message(&container.status["state"]["waiting"]));
    let symptom = format!("{} cannot pull its image {image}", container.title());
    let (reason, cause) = (error.replace(image, ""), format!("{symptom}: {error}."));
    if let Some(finding) = explain_disk(container.pod, error, &cause) {
        return finding;
    }
    let fix = if mentions(&reason, &["proxyconnect"]) {
        "Start that proxy, or restart the node with another HTTPS_PROXY or with the registry in NO_PROXY."
    } else if mentions(&reason, &DENIALS) {
        if let Some(finding) = explain_pull_secret(cluster, container, &symptom).await {
            return finding.with_evidence(error);
        }
        "Check the image's name, and that imagePullSecrets has credentials for its registry."
    } else if mentions(&reason, &["not found", "manifest unknown"]) {
        "Correct the image's name or tag, or push it for the node's architecture."
    } else if mentions(&reason, &["tls", "http response", "certificate"]) {
        "Give the registry a ca_file or an http:// endpoint in the file of `kactor up --registries`."
    } else {
        "Fix what the error reports, or run `kactor image import` on the pod's host."
    };
    let local = suggest_local_image(cluster, container).await.unwrap_or_default();
    IMAGE_UNAVAILABLE.proved(cause).with_fix(local).and_fix(fix)
}

/// Explains a pull secret that is missing or has the wrong type.
async fn explain_pull_secret(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
    symptom: &str,
) -> Option<Finding> {
    for reference in
        json::list(container.pod, "spec.imagePullSecrets").iter().take(PULL_SECRETS_MAX)
    {
        let name = json::text(reference, "name");
        let blame = |fault: &str| {
            IMAGE_UNAVAILABLE.proved(format!("{symptom} because its pull secret {name} {fault}."))
        };
        let mut secret = stub("v1", "Secret", meta::namespace(container.pod), name);
        json::set(&mut secret, "type", PULL_SECRET_TYPES[0]);
        match cluster.resolve(&secret).await {
            Lookup::Missing => {
                let finding = blame("does not exist");
                return Some(missing::advise(cluster, &secret, "imagePullSecrets", finding).await);
            }
            Lookup::Found(it) if !PULL_SECRET_TYPES.contains(&json::text(&it, "type")) => {
                let finding = blame(&format!("has the type {}", json::text(&it, "type")));
                let fix = "Recreate it with `kubectl create secret docker-registry`.";
                return Some(finding.with_fix(fix));
            }
            _ => {}
        }
    }
    None
}
