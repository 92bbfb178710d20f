//! Pulls images from an OCI registry, streaming layers into the store.
//!
//! oci-client implements the protocol, and the content is hashed here as it is written. Nothing is downloaded twice:
//! tags are resolved with HEAD, which does not count against rate limits, and interrupted downloads are resumed. Plain
//! HTTP is used only for loopback registries. A pull has no overall deadline, but fails if the registry sends nothing
//! for `IDLE_TIMEOUT`. Credentials are not sent when the registry redirects to another host, as is common for blobs. A
//! token that expires during a long pull is renewed.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Once;
use std::time::Duration;

use kactor_drivers::{Image, RegistryAuth};
use kactor_protocol::ErrorChain;
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth as OciAuth;
use oci_client::{Client, Reference as OciReference, RegistryOperation};

use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::{
    self, ConfigBlob, Descriptor, ImageIndex, ImageManifest, JSON_BLOB_BYTES_MAX,
    platform_mismatch, validate,
};
use crate::platform::candidates;
use crate::pull_failure::PullFailure;
use crate::reference::ImageReference;
use crate::store::ImageStore;

mod auth_client;
mod blob;

use auth_client::RegistryAuthClient;

const ACCEPTED_MEDIA_TYPES: &[&str] = &[
    manifest::MANIFEST_MEDIA_TYPE,
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
/// How long a registry may send nothing (containerd's `image_pull_progress_timeout`).
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of manifests that one pull inspects, including nested indexes.
const MANIFESTS_MAX: usize = 32;

/// Pulls an image and tags it. Content that is already in the store is not downloaded again.
pub async fn pull(
    store: &ImageStore,
    reference: &ImageReference,
    auth: &RegistryAuth,
) -> Result<Image, ImageError> {
    pull_with_idle_timeout(store, reference, auth, IDLE_TIMEOUT).await
}

async fn pull_with_idle_timeout(
    store: &ImageStore,
    reference: &ImageReference,
    auth: &RegistryAuth,
    idle_timeout: Duration,
) -> Result<Image, ImageError> {
    let mut puller = ImagePuller::new(store, reference, auth, idle_timeout)?;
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
    reference: OciReference,
    credentials: &'a RegistryAuth,
    auth: OciAuth,
    client: Client,
    auth_client: RegistryAuthClient,
    idle_timeout: Duration,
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

/// Creates a client without cached tokens.
fn new_client(
    protocol: &ClientProtocol,
    idle_timeout: Duration,
) -> Result<Client, OciDistributionError> {
    Client::try_from(ClientConfig {
        protocol: protocol.clone(),
        user_agent: "kactor",
        read_timeout: Some(idle_timeout),
        connect_timeout: Some(CONNECT_TIMEOUT),
        ..ClientConfig::default()
    })
}

impl<'a> ImagePuller<'a> {
    fn new(
        store: &'a ImageStore,
        reference: &ImageReference,
        credentials: &'a RegistryAuth,
        idle_timeout: Duration,
    ) -> Result<Self, ImageError> {
        install_crypto_provider();
        let display_name = reference.to_string();
        let pull_error = |detail: String| {
            let reference = display_name.clone();
            ImageError::Pull { reference, cause: PullFailure::Other, detail }
        };
        let protocol = match reference.is_loopback() {
            true => ClientProtocol::Http,
            false => ClientProtocol::Https,
        };
        let canonical = reference.canonical().to_string();
        let oci_reference =
            OciReference::from_str(&canonical).map_err(|it| pull_error(it.to_string()))?;
        let client =
            new_client(&protocol, idle_timeout).map_err(|it| pull_error(it.to_string()))?;
        let auth_client = RegistryAuthClient::new(
            protocol,
            oci_reference.resolve_registry(),
            oci_reference.repository(),
            idle_timeout,
        );
        Ok(Self {
            store,
            repository_name: reference.name(),
            reference: oci_reference,
            credentials,
            auth: OciAuth::Anonymous,
            client,
            auth_client,
            idle_timeout,
            display_name,
            needed_digests: BTreeSet::new(),
        })
    }

    async fn pull_image(&mut self, reference: &ImageReference) -> Result<Image, ImageError> {
        self.log_in().await?;
        let resolved = self.resolve().await?;
        let cached_digest = reference.digest.as_ref().or(resolved.as_ref());
        let (root_digest, bytes) =
            self.get_manifest(cached_digest, reference.digest.as_ref()).await?;
        let (digest, manifest) = self.select_platform(root_digest.clone(), bytes).await?;
        // Retain all layers now, so that those which an earlier attempt downloaded survive if this attempt fails
        // sooner.
        self.needed_digests.extend(manifest.layers.iter().map(|it| it.digest.clone()));
        for layer in &manifest.layers {
            self.fetch_blob(layer).await?;
        }
        let mut names = vec![reference.with_digest(&root_digest)];
        names.extend(reference.digest.is_none().then(|| reference.clone()));
        let mut images = self.store.register(&[(digest, names)])?;
        Ok(images.pop().expect("`register` returns one image per manifest"))
    }

    /// Resolves the reference to a digest, or `None` if that is not a SHA-256. The registry is queried even if the
    /// reference has a digest, because a pull also proves that the credentials grant access to the image.
    async fn resolve(&mut self) -> Result<Option<Digest>, ImageError> {
        let mut resolved = self.client.fetch_manifest_digest(&self.reference, &self.auth).await;
        if let Err(error) = resolved {
            self.reauthenticate(error).await?;
            resolved = self.client.fetch_manifest_digest(&self.reference, &self.auth).await;
        }
        match resolved {
            Ok(digest) => Ok(digest.parse().ok()),
            Err(error) => Err(self.convert_error(&error).await),
        }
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

    /// Sets up authentication. An identity token is exchanged for a registry token.
    async fn log_in(&mut self) -> Result<(), ImageError> {
        self.auth = match self.credentials {
            RegistryAuth::Anonymous => OciAuth::Anonymous,
            RegistryAuth::Bearer { token } => OciAuth::Bearer(token.clone()),
            RegistryAuth::Basic { username, password } if username.is_empty() => {
                match self.auth_client.registry_token(password).await {
                    Ok(Some(token)) => OciAuth::Bearer(token),
                    Ok(None) => OciAuth::Anonymous,
                    Err(it) => return Err(self.pull_error(it.status, &it.detail)),
                }
            }
            RegistryAuth::Basic { username, password } => {
                OciAuth::Basic(username.clone(), password.clone())
            }
        };
        Ok(())
    }

    /// Handles a failed request. Returns `Ok` if the request should be retried with a new token. The token server's
    /// error is preferred, since it is more specific.
    async fn reauthenticate(&mut self, error: OciDistributionError) -> Result<(), ImageError> {
        if !matches!(error, OciDistributionError::UnauthorizedError { .. }) {
            return Err(self.convert_error(&error).await);
        }
        self.client = match new_client(self.auth_client.protocol(), self.idle_timeout) {
            Ok(client) => client,
            Err(error) => return Err(self.convert_error(&error).await),
        };
        self.log_in().await?;
        match self.client.auth(&self.reference, &self.auth, RegistryOperation::Pull).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.convert_error(&error).await),
        }
    }

    /// Downloads and stores the manifest with this digest, or else the one that the reference names.
    async fn download_manifest(
        &mut self,
        digest: Option<&Digest>,
    ) -> Result<(Digest, Vec<u8>), ImageError> {
        let reference = match digest {
            Some(it) => OciReference::from_str(&format!("{}@{it}", self.repository_name))
                .map_err(|reason| ImageError::malformed("the index", reason))?,
            None => self.reference.clone(),
        };
        let mut pulled =
            self.client.pull_manifest_raw(&reference, &self.auth, ACCEPTED_MEDIA_TYPES).await;
        if let Err(error) = pulled {
            self.reauthenticate(error).await?;
            pulled =
                self.client.pull_manifest_raw(&reference, &self.auth, ACCEPTED_MEDIA_TYPES).await;
        }
        let bytes = match pulled {
            Ok((bytes, _)) => bytes,
            Err(error) => return Err(self.convert_error(&error).await),
        };
        let actual = Digest::of(&bytes);
        if let Some(expected) = digest.filter(|it| **it != actual) {
            let (name, expected) = (self.display_name.clone(), expected.clone());
            return Err(ImageError::DigestMismatch { name, expected, actual });
        }
        if bytes.len() as u64 > JSON_BLOB_BYTES_MAX {
            let name = format!("the manifest of {}", self.display_name);
            return Err(ImageError::TooLarge { name, bytes_max: JSON_BLOB_BYTES_MAX });
        }
        let (digest, _) = self.store.write_blob("the manifest", &bytes[..], None)?;
        self.store.record_manifest(&self.repository_name, &digest);
        Ok((digest, bytes.to_vec()))
    }

    /// Follows indexes to the best manifest for this host's platform.
    async fn select_platform(
        &mut self,
        root_digest: Digest,
        bytes: Vec<u8>,
    ) -> Result<(Digest, ImageManifest), ImageError> {
        let mut pending: Vec<Descriptor> = Vec::new();
        let mut other_platforms: Vec<String> = Vec::new();
        let mut next = (root_digest.clone(), bytes);
        // An entry without a platform may be for another platform, or not be an image at all.
        let mut lacks_platform = false;
        for _ in 0..MANIFESTS_MAX {
            let (digest, bytes) = next;
            if let Ok(index) = manifest::parse::<ImageIndex>("the index", &bytes) {
                let platforms = index.manifests.iter().filter_map(|it| it.platform.as_ref());
                other_platforms.extend(platforms.map(ToString::to_string));
                let compatible = candidates(manifest::host_architecture(), &index.manifests);
                pending.extend(compatible.into_iter().rev().cloned()); // Reversed, because `pending` is a stack.
            } else {
                match self.validate_manifest(&bytes).await {
                    Ok(manifest) => return Ok((digest, manifest)),
                    Err(ImageError::PlatformMismatch { actual: available, .. })
                        if digest != root_digest =>
                    {
                        other_platforms.push(available)
                    }
                    Err(
                        ImageError::Malformed { .. }
                        | ImageError::UnsupportedMediaType { .. }
                        | ImageError::NotAnImage { .. },
                    ) if lacks_platform => {}
                    Err(error) => return Err(error),
                }
            }
            let Some(entry) = pending.pop() else { break };
            lacks_platform = entry.platform.is_none();
            next = self.get_manifest(Some(&entry.digest), Some(&entry.digest)).await?;
        }
        other_platforms.retain(|it| it != "unknown/unknown");
        other_platforms.sort();
        other_platforms.dedup();
        let available = if other_platforms.is_empty() {
            "no platform".to_owned()
        } else {
            other_platforms.join(", ")
        };
        Err(platform_mismatch(&available))
    }

    /// Parses a manifest and checks that its config can run here, before any layer is downloaded.
    async fn validate_manifest(&mut self, bytes: &[u8]) -> Result<ImageManifest, ImageError> {
        let manifest: ImageManifest = manifest::parse("the manifest", bytes)?;
        let config = self.fetch_config_blob(&manifest.config).await?;
        let config: ConfigBlob = manifest::parse("the image's config", &config)?;
        validate(&manifest, &config)?;
        Ok(manifest)
    }

    async fn fetch_config_blob(&mut self, descriptor: &Descriptor) -> Result<Vec<u8>, ImageError> {
        if descriptor.size > JSON_BLOB_BYTES_MAX {
            let name = format!("the config of {}", self.display_name);
            return Err(ImageError::TooLarge { name, bytes_max: JSON_BLOB_BYTES_MAX });
        }
        self.fetch_blob(descriptor).await?;
        self.store.read_json_blob(&descriptor.digest)
    }

    /// Converts an oci-client error.
    async fn convert_error(&self, error: &OciDistributionError) -> ImageError {
        let (status, detail, url) = error_parts(error);
        if PullFailure::classify(status, &detail) == PullFailure::RateLimited {
            let reference = self.display_name.clone();
            let retry_after_s = match url {
                Some(url) => self.auth_client.retry_after(url).await,
                None => None,
            };
            return ImageError::RateLimited { reference, detail, retry_after_s };
        }
        self.pull_error(status, &detail)
    }

    fn pull_error(&self, status: Option<u16>, detail: &str) -> ImageError {
        let (reference, cause) = (self.display_name.clone(), PullFailure::classify(status, detail));
        let detail = match cause {
            PullFailure::Timeout => {
                let (idle, connect) = (self.idle_timeout.as_secs(), CONNECT_TIMEOUT.as_secs());
                format!(
                    "{detail}; a pull times out after {connect} s without a connection and {idle} s \
                         without data"
                )
            }
            _ => detail.to_owned(),
        };
        ImageError::Pull { reference, cause, detail }
    }
}

/// Extracts the HTTP status, message and URL from an oci-client error, as far as available.
fn error_parts(error: &OciDistributionError) -> (Option<u16>, String, Option<&str>) {
    use OciDistributionError as E;
    match error {
        E::AuthenticationFailure(detail) => (Some(401), detail.clone(), None),
        E::UnauthorizedError { .. } => (Some(401), String::new(), None),
        E::ImageManifestNotFoundError(detail) => (Some(404), detail.clone(), None),
        E::ServerError { code, message, url } => {
            (Some(*code), format!("status {code}: {}", message.trim()), Some(url))
        }
        E::RegistryError { envelope, url } => {
            let status = envelope.errors.iter().find_map(|it| match it.code {
                OciErrorCode::Unauthorized | OciErrorCode::Denied => Some(403),
                OciErrorCode::ManifestUnknown
                | OciErrorCode::NameUnknown
                | OciErrorCode::NotFound
                | OciErrorCode::BlobUnknown => Some(404),
                OciErrorCode::Toomanyrequests => Some(429),
                _ => None,
            });
            let detail: Vec<&str> = envelope.errors.iter().map(|it| it.message.as_str()).collect();
            (status, detail.join("; "), Some(url))
        }
        other => (None, ErrorChain(other).to_string(), None),
    }
}

/// Installs ring as the process's default crypto provider, since oci-client is built without one.
fn install_crypto_provider() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // Fails only if a provider is already installed, which is fine.
        let _ = rustls::crypto::ring::default_provider().install_default();
    });
}

#[cfg(test)]
mod tests;
