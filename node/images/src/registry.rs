//! Pulls images from an OCI registry, streaming layers into the store.
//!
//! `hosts` lists the endpoints to try, `client` speaks the protocol, and the content is hashed here as it is written.
//! Nothing is downloaded twice: tags are resolved with HEAD, which does not count against rate limits, and interrupted
//! downloads are resumed, even from another endpoint. A pull has no overall deadline, but fails if the registry sends
//! nothing for `IDLE_TIMEOUT`.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_drivers::{Image, RegistryAuth};
use kactor_protocol::ErrorChain;
use kactor_runtime::retry::is_temporary_status;

use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::{
    self, ConfigBlob, Descriptor, ImageManifest, JSON_BLOB_BYTES_MAX, platform_mismatch, validate,
};
use crate::platform::candidates;
use crate::pull_failure::PullFailure;
use crate::reference::ImageReference;
use crate::store::ImageStore;

mod blob;
mod challenge;
mod client;
mod failures;
pub mod hosts;
mod peers;
mod redirect;
mod resume;
pub mod upstream;

use client::{CONNECT_TIMEOUT, RegistryClient, RegistryRequestError};
use failures::EndpointFailure;
use hosts::{EmbeddedSource, RegistryEndpoint, RegistryHosts};
use peers::Peers;

/// How long a registry may send nothing (containerd's `image_pull_progress_timeout`).
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of manifests that one pull inspects, including nested indexes.
const MANIFESTS_MAX: usize = 32;
/// Limits for the list of an image's platforms in an error.
const PLATFORMS_LISTED_MAX: usize = 32;
const PLATFORM_CHARS_MAX: usize = 64;

/// Pulls an image from the first endpoint that has it, and tags it. Content that is already in the store is not
/// downloaded again, and with the embedded registry, neither is a layer that another host has.
pub async fn pull(
    store: &ImageStore,
    hosts: &RegistryHosts,
    reference: &ImageReference,
    auth: &RegistryAuth,
) -> Result<Image, ImageError> {
    let endpoints = hosts.endpoints(reference, auth);
    if endpoints.is_empty() {
        let detail = format!(
            "{} has no mirror endpoint, and --disable-default-registry-endpoint is set",
            reference.registry
        );
        let reference = reference.to_string();
        return Err(ImageError::Pull { reference, cause: PullFailure::Other, detail });
    }
    let (layers, mut failures) =
        (hosts.embedded_endpoint(reference, EmbeddedSource::Layers), Vec::new());
    for endpoint in &endpoints {
        let sharing = Sharing {
            peers: layers.as_ref().and_then(Peers::new),
            grant: layers.is_some().then(|| endpoint.grant_for(reference)),
        };
        let pulled = pull_from_endpoint(store, endpoint, reference, IDLE_TIMEOUT, sharing);
        let error = match pulled.await {
            Err(error) if !matches!(error, ImageError::DiskFull { .. }) => error,
            result => return result,
        };
        if failures.len() + 1 < endpoints.len() {
            let cause = ErrorChain(&error);
            tracing::info!(mirror = endpoint.url, %cause, "failed to pull from a mirror");
        }
        failures.push(EndpointFailure { url: endpoint.url.clone(), error });
    }
    Err(failures::combine(&reference.to_string(), failures))
}

/// Pulls an image that was imported on another host. Returns `None` if the embedded registry is disabled or no host has
/// the image.
pub async fn pull_imported(
    store: &ImageStore,
    hosts: &RegistryHosts,
    reference: &ImageReference,
) -> Result<Option<Image>, ImageError> {
    pull_embedded(store, hosts, reference, EmbeddedSource::Imported).await
}

/// Pulls an image from a host that has pulled it with credentials that `pull` would send. Returns `None` if the embedded
/// registry is disabled or there is no such host.
pub async fn pull_from_peer(
    store: &ImageStore,
    hosts: &RegistryHosts,
    reference: &ImageReference,
    auth: &RegistryAuth,
) -> Result<Option<Image>, ImageError> {
    let endpoints = hosts.endpoints(reference, auth);
    let grants = BTreeSet::from_iter(endpoints.iter().map(|it| it.grant_for(reference)));
    for grant in grants {
        let source = EmbeddedSource::Pulled { grant };
        if let Some(image) = pull_embedded(store, hosts, reference, source).await? {
            return Ok(Some(image));
        }
    }
    Ok(None)
}

async fn pull_embedded(
    store: &ImageStore,
    hosts: &RegistryHosts,
    reference: &ImageReference,
    source: EmbeddedSource,
) -> Result<Option<Image>, ImageError> {
    let Some(endpoint) = hosts.embedded_endpoint(reference, source) else { return Ok(None) };
    let sharing = Sharing { peers: None, grant: endpoint.grant.clone() };
    match pull_from_endpoint(store, &endpoint, reference, IDLE_TIMEOUT, sharing).await {
        Err(ImageError::Pull { cause: PullFailure::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// A pull's part in the embedded registry.
#[derive(Default)]
struct Sharing<'a> {
    /// They are asked for each layer first.
    peers: Option<Peers<'a>>,
    /// With this, another host may have the image afterwards.
    grant: Option<Digest>,
}

async fn pull_from_endpoint(
    store: &ImageStore,
    endpoint: &RegistryEndpoint,
    reference: &ImageReference,
    idle_timeout: Duration,
    sharing: Sharing<'_>,
) -> Result<Image, ImageError> {
    let mut puller = ImagePuller::new(store, endpoint, reference, idle_timeout, sharing)?;
    let result = puller.pull_image(reference).await;
    if matches!(result, Ok(_) | Err(ImageError::DiskFull { .. })) {
        puller.needed_digests.clear();
        store.retain_for_retry(&puller.display_name, BTreeSet::new());
    }
    result
}

struct ImagePuller<'a> {
    store: &'a ImageStore,
    /// The full reference, for error messages.
    display_name: String,
    repository_name: String,
    /// The digest if the reference has one, otherwise the tag.
    version: String,
    client: RegistryClient<'a>,
    idle_timeout: Duration,
    is_anonymous: bool,
    sharing: Sharing<'a>,
    /// The manifests and blobs that this pull has needed so far.
    needed_digests: BTreeSet<Digest>,
}

/// Retains what an unfinished pull downloaded, for the next attempt. This also runs when the pull is canceled.
impl Drop for ImagePuller<'_> {
    fn drop(&mut self) {
        if !self.needed_digests.is_empty() {
            self.store
                .retain_for_retry(&self.display_name, std::mem::take(&mut self.needed_digests));
        }
    }
}

impl<'a> ImagePuller<'a> {
    fn new(
        store: &'a ImageStore,
        endpoint: &'a RegistryEndpoint,
        reference: &ImageReference,
        idle_timeout: Duration,
        sharing: Sharing<'a>,
    ) -> Result<Self, ImageError> {
        let display_name = reference.to_string();
        let client = RegistryClient::new(endpoint, idle_timeout).map_err(|it| {
            let reference = display_name.clone();
            ImageError::Pull { reference, cause: PullFailure::Other, detail: it.detail }
        })?;
        let digest = reference.digest.as_ref().map(ToString::to_string);
        Ok(Self {
            store,
            repository_name: reference.name(),
            version: digest.or_else(|| reference.tag.clone()).unwrap_or_default(),
            client,
            idle_timeout,
            is_anonymous: endpoint.auth == RegistryAuth::Anonymous,
            sharing,
            display_name,
            needed_digests: BTreeSet::new(),
        })
    }

    async fn pull_image(&mut self, reference: &ImageReference) -> Result<Image, ImageError> {
        // The registry is queried even if the reference has a digest, because a pull also proves that the credentials
        // grant access to the image.
        let resolved = self.client.resolve(&self.version).await;
        let resolved = resolved.map_err(|it| self.pull_error(it))?;
        let cached_digest = reference.digest.as_ref().or(resolved.as_ref());
        let (root_digest, bytes) =
            self.get_manifest(cached_digest, reference.digest.as_ref()).await?;
        let (digest, manifest) = self.select_platform(root_digest.clone(), bytes).await?;
        // Retain all layers now, so that those which an earlier attempt downloaded survive if this attempt fails
        // sooner.
        self.needed_digests.extend(manifest.layers.iter().map(|it| it.digest.clone()));
        let _tracked = self.store.track_pull(reference, &manifest.layers);
        self.fetch_layers(&manifest.layers).await?;
        let mut names = vec![reference.with_digest(&root_digest)];
        names.extend(reference.digest.is_none().then(|| reference.clone()));
        let mut images = self.store.register(&[(digest.clone(), names)])?;
        if let Some(grant) = self.sharing.grant.take()
            && let Err(error) = self.store.add_grant(&digest, grant)
        {
            tracing::warn!(error = %ErrorChain(&error), "failed to share an image with other hosts");
        }
        Ok(images.pop().expect("`register` returns one image per manifest"))
    }

    /// Returns the manifest for `cached_digest` if it is in the store. Otherwise downloads the manifest for
    /// `requested_digest`, or for the reference if that is `None`.
    async fn get_manifest(
        &mut self,
        cached_digest: Option<&Digest>,
        requested_digest: Option<&Digest>,
    ) -> Result<(Digest, Vec<u8>), ImageError> {
        let _guard = match cached_digest {
            Some(cached_digest) => Some(self.store.lock_download(cached_digest).await),
            None => None,
        };
        let (digest, bytes) = match cached_digest
            .filter(|it| self.store.has_manifest_from(&self.repository_name, it))
        {
            Some(cached_digest) => {
                (cached_digest.clone(), self.store.read_json_blob(cached_digest)?)
            }
            None => self.download_manifest(requested_digest).await?,
        };
        self.needed_digests.insert(digest.clone());
        Ok((digest, bytes))
    }

    /// Downloads and stores the manifest with this digest, or else the one that the reference names.
    async fn download_manifest(
        &mut self,
        digest: Option<&Digest>,
    ) -> Result<(Digest, Vec<u8>), ImageError> {
        let version = digest.map_or(self.version.as_str(), Digest::as_str);
        let bytes = self.client.get_manifest(version).await;
        let bytes = bytes.map_err(|it| self.pull_error(it))?;
        if bytes.len() as u64 > JSON_BLOB_BYTES_MAX {
            let name = format!("the manifest of {}", self.display_name);
            return Err(ImageError::TooLarge { name, bytes_max: JSON_BLOB_BYTES_MAX });
        }
        let actual = Digest::of(&bytes);
        if let Some(expected) = digest.filter(|it| **it != actual) {
            let (name, expected) = (self.display_name.clone(), expected.clone());
            return Err(ImageError::DigestMismatch { name, expected, actual });
        }
        let (digest, _) = self.store.write_blob("the manifest", &bytes[..], None)?;
        self.store.record_manifest(&self.repository_name, &digest);
        Ok((digest, bytes))
    }

    /// Follows indexes to the best manifest for this host's platform.
    async fn select_platform(
        &mut self,
        root_digest: Digest,
        bytes: Vec<u8>,
    ) -> Result<(Digest, ImageManifest), ImageError> {
        // Each digest, and whether its entry lacks a platform.
        let mut pending: Vec<(Digest, bool)> = Vec::new();
        let mut other_platforms = BTreeSet::<String>::new();
        let mut note_platform = |name: String| {
            if name != "unknown/unknown" && other_platforms.len() < PLATFORMS_LISTED_MAX {
                other_platforms.insert(name.chars().take(PLATFORM_CHARS_MAX).collect());
            }
        };
        let mut next = (root_digest, bytes);
        // An entry without a platform may be for another platform, or not be an image at all.
        let mut lacks_platform = false;
        for _ in 0..MANIFESTS_MAX {
            let (digest, bytes) = next;
            manifest::check_unambiguous("the manifest", &bytes)?;
            if let Some(index) = manifest::parse_index(&bytes) {
                let platforms = index.manifests.iter().filter_map(|it| it.platform.as_ref());
                platforms.for_each(|it| note_platform(it.to_string()));
                let compatible = candidates(manifest::host_architecture(), &index.manifests);
                let best = compatible.iter().take(MANIFESTS_MAX).rev(); // Reversed, because `pending` is a stack.
                pending.extend(best.map(|it| (it.digest.clone(), it.platform.is_none())));
            } else {
                match self.validate_manifest(&bytes, lacks_platform).await {
                    Ok(manifest) => return Ok((digest, manifest)),
                    Err(ImageError::PlatformMismatch { actual: available, .. }) => {
                        note_platform(available)
                    }
                    Err(
                        ImageError::Malformed { .. }
                        | ImageError::UnsupportedMediaType { .. }
                        | ImageError::NotAnImage { .. },
                    ) if lacks_platform => {}
                    Err(error) => return Err(error),
                }
            }
            let Some((digest, entry_lacks_platform)) = pending.pop() else { break };
            lacks_platform = entry_lacks_platform;
            next = self.get_manifest(Some(&digest), Some(&digest)).await?;
        }
        let available = if other_platforms.is_empty() {
            "no platform".to_owned()
        } else {
            Vec::from_iter(other_platforms).join(", ")
        };
        Err(platform_mismatch(&available))
    }

    /// Parses and checks a manifest and its config, before any layer is downloaded.
    async fn validate_manifest(
        &mut self,
        bytes: &[u8],
        checks_platform: bool,
    ) -> Result<ImageManifest, ImageError> {
        let manifest: ImageManifest = manifest::parse("the manifest", bytes)?;
        let config = self.fetch_config_blob(&manifest.config).await?;
        let config: ConfigBlob = manifest::parse("the image's config", &config)?;
        validate(&manifest, &config)?;
        if checks_platform {
            config.check_platform()?;
        }
        Ok(manifest)
    }

    async fn fetch_config_blob(&mut self, descriptor: &Descriptor) -> Result<Vec<u8>, ImageError> {
        if descriptor.size > JSON_BLOB_BYTES_MAX {
            let name = format!("the config of {}", self.display_name);
            return Err(ImageError::TooLarge { name, bytes_max: JSON_BLOB_BYTES_MAX });
        }
        self.needed_digests.insert(descriptor.digest.clone());
        self.fetch_blob(descriptor, None).await?;
        self.store.read_json_blob(&descriptor.digest)
    }

    fn pull_error(&self, error: RegistryRequestError) -> ImageError {
        let RegistryRequestError { status, detail, retry_after } = error;
        let (reference, cause) =
            (self.display_name.clone(), PullFailure::classify(status, &detail));
        if cause == PullFailure::RateLimited || status.is_some_and(is_temporary_status) {
            return ImageError::Temporary { reference, cause, detail, retry_after };
        }
        let detail = match cause {
            PullFailure::Timeout => {
                let (idle, connect) = (self.idle_timeout.as_secs(), CONNECT_TIMEOUT.as_secs());
                format!(
                    "{detail}; a pull times out after {connect} s without a connection and {idle} s \
                         without data"
                )
            }
            PullFailure::Denied if self.is_anonymous => {
                format!("no pull secret has an entry for this registry; {detail}")
            }
            _ => detail,
        };
        ImageError::Pull { reference, cause, detail }
    }
}

#[cfg(test)]
mod tests;
