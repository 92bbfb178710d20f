//! Reads a pod's ServiceAccount, and requests its tokens, for image credential provider plugins.

use kactor_images::ImageReference;
use kactor_images::node_credentials::{CredentialLookup, NodeCredentials, PullServiceAccount};
use kactor_images::pull_records::PullCredentials;
use kactor_pod::references::{RequiredObjects, TokenSpec};
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;

use crate::api::{ApiCallError, get_namespaced};
use crate::images::{ImageContext, image_volumes};

/// The API server's default, which the kubelet's requests get.
const TOKEN_SECONDS: u64 = 3600;

#[derive(Debug, thiserror::Error)]
enum ServiceAccountError {
    #[error("failed to get the pod's ServiceAccount: {0}")]
    Api(ApiCallError),
    #[error("the pod's ServiceAccount {0:?} does not exist")]
    NotFound(String),
}

/// Returns `None` if the pod has no ServiceAccount, like a static pod.
async fn read_account(
    ctx: &ImageContext,
    pod: &Pod,
) -> Result<Option<PullServiceAccount>, ServiceAccountError> {
    let Some(name) = pod.spec.service_account_name.as_deref().filter(|it| !it.is_empty()) else {
        return Ok(None);
    };
    let object = get_namespaced(ctx.control_plane.as_ref(), pod, "serviceaccounts", name).await;
    let object = object.map_err(ServiceAccountError::Api)?;
    let object = object.ok_or_else(|| ServiceAccountError::NotFound(name.to_owned()))?;
    let annotations = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let annotations =
        annotations.filter_map(|(key, value)| Some((key.to_string(), value.as_str()?.to_owned())));
    Ok(Some(PullServiceAccount {
        namespace: pod.metadata.namespace.clone(),
        name: name.to_owned(),
        uid: object["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
        annotations: annotations.collect(),
        ..PullServiceAccount::default()
    }))
}

/// Returns the pod's ServiceAccount if a plugin needs it for one of the pod's images.
pub(crate) fn account_for_pulls<'a>(source: &dyn NodeCredentials, pod: &'a Pod) -> Option<&'a str> {
    let images = pod.spec.all_containers().map(|it| it.image.clone());
    let mut images = images.chain(image_volumes::references(pod)).filter_map(|it| it.parse().ok());
    let is_needed = images.any(|it: ImageReference| !source.token_requirements(&it).is_empty());
    pod.spec.service_account_name.as_deref().filter(|_| is_needed)
}

/// Returns the identity of the pod's ServiceAccount, if a plugin for this image serves that account.
pub(super) async fn pull_credentials(
    ctx: &ImageContext,
    pod: &Pod,
    image: &str,
) -> Option<PullCredentials> {
    let image: ImageReference = image.parse().ok()?;
    let requirements = ctx.node_credentials.as_ref()?.token_requirements(&image);
    if requirements.is_empty() {
        return None;
    }
    let account = read_account(ctx, pod).await.ok()??;
    requirements.iter().any(|it| it.is_met_by(&account)).then(|| account.pull_credentials())
}

/// Returns the credentials that the node provides for a pull, and the ServiceAccount that some of them may belong to.
pub(super) async fn find_credentials(
    ctx: &ImageContext,
    pod: &Pod,
    image: &str,
) -> (CredentialLookup, Option<PullServiceAccount>) {
    let (Some(source), Ok(image)) = (&ctx.node_credentials, image.parse::<ImageReference>()) else {
        return (CredentialLookup::default(), None);
    };
    let requirements = source.token_requirements(&image);
    let mut errors = Vec::new();
    let mut account = None;
    if !requirements.is_empty() {
        account = read_account(ctx, pod).await.unwrap_or_else(|error| {
            errors.push(error.to_string());
            // Without tokens, so that no plugin treats the pod as one without a ServiceAccount.
            Some(PullServiceAccount::default())
        });
    }
    if let Some(account) = account.as_mut().filter(|_| errors.is_empty()) {
        for requirement in requirements {
            if !requirement.is_met_by(account) {
                continue;
            }
            let audience = &requirement.audience;
            let token =
                TokenSpec { audience: Some(audience.clone()), expiration_seconds: TOKEN_SECONDS };
            let required = RequiredObjects { tokens: [token].into(), ..RequiredObjects::default() };
            match ctx.references.fetch(pod, &required).await {
                Ok(fetched) => {
                    account
                        .tokens
                        .extend(fetched.tokens.into_values().map(|it| (audience.clone(), it)));
                }
                Err(error) => errors.push(format!(
                    "failed to get a ServiceAccount token for a credential provider: {}",
                    ErrorChain(&error)
                )),
            }
        }
    }
    let mut lookup = source.find(&image, account.as_ref()).await;
    lookup.errors.extend(errors);
    (lookup, account)
}
