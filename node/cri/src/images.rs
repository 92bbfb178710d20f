//! Looks up, pulls, imports and removes images in the runtime's store.
//!
//! The store belongs to the host, so images that users import or pull remain after a node is purged. CRI cannot import
//! a tarball, so kactor validates it (all images or none) and passes it to containerd with `ctr`.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use kactor_drivers::{DriverError, Image, ImageConfig, RegistryAuth};
use kactor_images::error::driver_error;
use kactor_images::{
    ImageError, ImageReference, ImageStore, ImageStoreLimits, PullFailure, archive, export,
};
use kactor_plugins::{GrpcCallError, GrpcCode};
use kactor_runtime::env::NOTIFY_SOCKET_VARIABLE;
use serde::Deserialize;

use crate::api;
use crate::driver::CriDriverInner;
use crate::labels::StringMap;
use crate::runtime::{
    CriImplementation, OPERATION_TIMEOUT, QUERY_TIMEOUT, ignore_not_found, parse_info,
};

/// Large images may be pulled over slow links.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);
/// containerd's CRI plugin sees an imported image only after a short delay.
const IMPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const IMPORT_POLLS_MAX: u32 = 400;

/// An image's config in OCI format.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct OciRunConfig {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    labels: Option<StringMap>,
    stop_signal: Option<String>,
}

impl From<OciRunConfig> for ImageConfig {
    fn from(it: OciRunConfig) -> Self {
        Self {
            entrypoint: it.entrypoint.unwrap_or_default(),
            cmd: it.cmd.unwrap_or_default(),
            env: it.env.unwrap_or_default(),
            user: it.user.unwrap_or_default(),
            working_dir: it.working_dir.unwrap_or_default(),
            stop_signal: it.stop_signal.filter(|it| !it.is_empty()),
            labels: it.labels.unwrap_or_default(),
        }
    }
}

fn to_image(mut it: api::Image, info: &StringMap) -> Image {
    let config = parse_info(info.get("info"))["imageSpec"]["config"].clone();
    it.repo_tags.sort();
    it.repo_digests.sort();
    Image {
        id: it.id,
        tags: it.repo_tags,
        digests: it.repo_digests,
        size_bytes: it.size,
        config: serde_json::from_value::<OciRunConfig>(config).unwrap_or_default().into(),
    }
}

/// Returns whether `reference` is an image ID and not a name.
fn is_id(reference: &str) -> bool {
    reference.starts_with("sha256:")
}

/// Returns the normalized reference, as the runtime stores it.
fn image_spec(reference: &str) -> Result<api::ImageSpec, DriverError> {
    let image = match is_id(reference) {
        true => reference.to_owned(),
        false => {
            let parsed: Result<ImageReference, ImageError> = reference.parse();
            parsed.map_err(|it| driver_error(reference, it))?.canonical().to_string()
        }
    };
    Ok(api::ImageSpec { image })
}

fn credentials(auth: &RegistryAuth) -> Option<api::AuthConfig> {
    match auth {
        RegistryAuth::Anonymous => None,
        // An empty username means that the password is an identity token.
        RegistryAuth::Basic { username, password } if username.is_empty() => {
            Some(api::AuthConfig { identity_token: password.clone(), ..Default::default() })
        }
        RegistryAuth::Basic { username, password } => Some(api::AuthConfig {
            username: username.clone(),
            password: password.clone(),
            ..Default::default()
        }),
        RegistryAuth::Bearer { token } => {
            Some(api::AuthConfig { registry_token: token.clone(), ..Default::default() })
        }
    }
}

impl CriDriverInner {
    pub async fn image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        let request =
            api::ImageStatusRequest { image: Some(image_spec(reference)?), verbose: true };
        let response = self.runtime.call_images("ImageStatus", &request, QUERY_TIMEOUT).await;
        let response: api::ImageStatusResponse = match response {
            Err(error) if error.has_code(GrpcCode::NOT_FOUND) => return Ok(None),
            other => other.map_err(|it| {
                self.runtime.convert_error(format!("inspecting image {reference}"), it)
            })?,
        };
        Ok(response.image.map(|it| to_image(it, &response.info)))
    }

    pub async fn images(&self) -> Result<Vec<Image>, DriverError> {
        let listed = self.runtime.call_images("ListImages", &(), QUERY_TIMEOUT).await;
        let listed: api::ListImagesResponse =
            listed.map_err(|it| self.runtime.convert_error("listing images", it))?;
        let mut images = Vec::new();
        for it in listed.images {
            images.extend(self.image(&it.id).await?);
        }
        images.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(images)
    }

    pub async fn pull_image(
        &self,
        reference: &str,
        auth: &RegistryAuth,
    ) -> Result<Image, DriverError> {
        let pull_error = |detail: &str| {
            let cause = PullFailure::classify(None, detail);
            let (reference, reason) = (reference.to_owned(), cause.describe(detail));
            DriverError::Pull { reference, reason, retry: cause.retry_policy() }
        };
        let request =
            api::PullImageRequest { image: Some(image_spec(reference)?), auth: credentials(auth) };
        let pulled: Result<(), GrpcCallError> =
            self.runtime.call_images("PullImage", &request, PULL_TIMEOUT).await;
        pulled.map_err(|it| match it {
            GrpcCallError::Status { message, .. } => pull_error(&message),
            other => self.runtime.convert_error(format!("pulling {reference}"), other),
        })?;
        let image = self.image(reference).await?;
        image.ok_or_else(|| {
            pull_error("the runtime reported a successful pull but does not have the image")
        })
    }

    pub async fn import_images(&self, tarball: &Path) -> Result<Vec<Image>, DriverError> {
        if self.runtime.kind != CriImplementation::Containerd {
            return Err(DriverError::Unsupported {
                driver: crate::config::RUNTIME_NAME,
                field: "image import",
                reason: "importing tarballs is supported only with containerd; use the runtime's own tools, or a \
                     registry"
                    .to_owned(),
            });
        }
        let dir = self.state_dir.join(format!("load-{:016x}", self.env.random_u64()));
        let (socket, tarball) = (self.runtime.socket().to_owned(), tarball.to_owned());
        let work = async move {
            let loaded = load(&socket, &tarball, &dir);
            let _ = kactor_runtime::env::tree::remove(&dir); // Leftovers are removed by a purge.
            loaded
        };
        let loaded = self.env.blocking(work).await.ok_or_else(|| DriverError::Runtime {
            operation: "importing images".to_owned(),
            reason: "the blocking executor has stopped".to_owned(),
        })?;
        let mut images = Vec::new();
        for (id, names) in loaded? {
            images.push(self.wait_for_image(&id, &names).await?);
        }
        Ok(images)
    }

    async fn wait_for_image(&self, id: &str, names: &[String]) -> Result<Image, DriverError> {
        for _ in 0..IMPORT_POLLS_MAX {
            match self.image(id).await? {
                Some(image) if names.iter().all(|it| image.tags.contains(it)) => return Ok(image),
                _ => self.env.sleep(IMPORT_POLL_INTERVAL).await,
            }
        }
        let limit_ms = (IMPORT_POLL_INTERVAL * IMPORT_POLLS_MAX).as_millis() as u64;
        Err(DriverError::Timeout { operation: format!("importing {}", names.join(", ")), limit_ms })
    }

    /// Removes an image. CRI removes all its tags at once, so removing one of several tags is rejected.
    pub async fn remove_image(&self, reference: &str) -> Result<(), DriverError> {
        let image = self.image(reference).await?;
        let image =
            image.ok_or_else(|| DriverError::ImageNotFound { reference: reference.to_owned() })?;
        if !is_id(reference) && image.tags.len() > 1 {
            return Err(DriverError::Runtime {
                operation: format!("removing image {reference}"),
                reason: format!(
                    "CRI would remove all tags of the image ({}); to do that, remove it by its ID {}",
                    image.tags.join(", "),
                    image.id
                ),
            });
        }
        let containers = self.list_raw_containers(StringMap::new()).await?;
        let uses_image = |it: &&api::Container| {
            it.image_ref == image.id || image.digests.contains(&it.image_ref)
        };
        let n_containers = containers.iter().filter(uses_image).count();
        if n_containers > 0 {
            return Err(DriverError::ImageInUse {
                reference: reference.to_owned(),
                n_users: n_containers,
            });
        }
        let request = api::RemoveImageRequest { image: Some(api::ImageSpec { image: image.id }) };
        let removed = self.runtime.call_images("RemoveImage", &request, OPERATION_TIMEOUT).await;
        ignore_not_found(removed)
            .map_err(|it| self.runtime.convert_error(format!("removing image {reference}"), it))
    }
}

/// Image IDs with their tags.
type LoadedImages = Vec<(String, Vec<String>)>;

/// Imports a tarball, blocking. Nothing is sent to containerd until everything has been validated.
fn load(socket: &Path, tarball: &Path, dir: &Path) -> Result<LoadedImages, DriverError> {
    let name = tarball.display().to_string();
    let image_error = |it| driver_error(&name, it);
    let store =
        ImageStore::open(&dir.join("store"), ImageStoreLimits::default()).map_err(image_error)?;
    let images = archive::import(&store, tarball).map_err(image_error)?;
    if images.iter().any(|it| it.tags.is_empty()) {
        let reason = "the tarball contains an untagged image, and containerd finds images by name";
        return Err(DriverError::InvalidImage { reference: name, reason: reason.to_owned() });
    }
    let images: LoadedImages = images.into_iter().map(|it| (it.id, it.tags)).collect();
    let validated_tarball = dir.join("images.tar");
    let file = File::create(&validated_tarball)
        .map_err(|it| DriverError::io(format!("writing {}", validated_tarball.display()), it))?;
    export::write_docker_archive(&store, &images, file).map_err(image_error)?;
    ctr_import(socket, &validated_tarball).map(|()| images)
}

fn ctr_import(socket: &Path, validated_tarball: &Path) -> Result<(), DriverError> {
    let context = || "importing images into containerd".to_owned();
    let output = Command::new("ctr")
        .arg("--address")
        .arg(socket)
        .args(["--namespace", "k8s.io", "images", "import"])
        .arg(validated_tarball)
        .env_remove(NOTIFY_SOCKET_VARIABLE)
        .stdin(Stdio::null())
        .output();
    let output = output.map_err(|it| DriverError::Runtime {
        operation: context(),
        reason: format!("failed to run `ctr`, which is part of containerd: {it}"),
    })?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(DriverError::Runtime { operation: context(), reason })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_image_config_from_verbose_info() {
        let image = api::Image {
            id: "sha256:1".to_owned(),
            repo_tags: vec!["r.io/b:1".to_owned(), "r.io/a:1".to_owned()],
            repo_digests: Vec::new(),
            size: 9,
        };
        let info =
            r#"{"imageSpec":{"config":{"User":"7","Cmd":["sh"],"WorkingDir":"/w","Env":null}}}"#;
        let info = StringMap::from([("info".to_owned(), info.to_owned())]);
        let it = to_image(image.clone(), &info);
        assert_eq!(it.tags, ["r.io/a:1", "r.io/b:1"]);
        assert_eq!((it.config.user.as_str(), it.config.working_dir.as_str()), ("7", "/w"));
        assert_eq!((it.config.cmd.as_slice(), it.config.env.len()), (&["sh".to_owned()][..], 0));
        assert_eq!(to_image(image, &StringMap::new()).config, ImageConfig::default());
    }

    #[test]
    fn normalizes_names_and_converts_credentials() {
        for (name, expected) in
            [("busybox", "docker.io/library/busybox:latest"), ("sha256:12", "sha256:12")]
        {
            assert_eq!(image_spec(name).unwrap().image, expected);
        }
        assert!(matches!(image_spec("UPPER CASE"), Err(DriverError::InvalidReference { .. })));
        let basic = |username: &str| {
            let (username, password) = (username.to_owned(), "p".to_owned());
            credentials(&RegistryAuth::Basic { username, password }).unwrap()
        };
        assert_eq!((basic("u").username.as_str(), basic("u").password.as_str()), ("u", "p"));
        assert_eq!((basic("").password.as_str(), basic("").identity_token.as_str()), ("", "p"));
        assert_eq!(format!("{:?}", basic("u")), "AuthConfig(…)");
    }
}
