//! The JSON documents of an image: index, manifest and config. Only the fields that kactor uses.
//!
//! See OCI image-spec v1.1 and Docker's schema 2, which differ only in media types.

use std::collections::BTreeMap;

use kactor_drivers::ImageConfig;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::error::ImageError;
use crate::go_json;
use crate::platform::{Platform, rank};

pub const JSON_BLOB_BYTES_MAX: u64 = 4 * 1024 * 1024;
pub const LAYERS_MAX: usize = 127;
pub const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const CONFIG_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
pub const LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    #[serde(default)]
    pub size: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageManifest {
    #[serde(default)]
    pub schema_version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    pub config: Descriptor,
    #[serde(default)]
    pub layers: Vec<Descriptor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageIndex {
    #[serde(default)]
    pub schema_version: u32,
    pub manifests: Vec<Descriptor>,
}

/// The image's config blob.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigBlob {
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub os: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub variant: String,
    #[serde(default)]
    pub config: Option<ImageRunConfig>,
    pub rootfs: RootFs,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootFs {
    #[serde(rename = "type", default)]
    pub kind: String,
    #[serde(default)]
    pub diff_ids: Vec<Digest>,
}

impl RootFs {
    /// Returns an ID for each layer together with all layers below it (OCI image-spec, "Layer ChainID").
    pub fn chain_ids(&self) -> Vec<Digest> {
        let mut out: Vec<Digest> = Vec::with_capacity(self.diff_ids.len());
        for diff_id in &self.diff_ids {
            let id = match out.last() {
                Some(below) => Digest::of(format!("{below} {diff_id}").as_bytes()),
                None => diff_id.clone(),
            };
            out.push(id);
        }
        out
    }
}

/// The `config` object of an image config: the defaults for running a container. Docker writes `null` for an empty
/// list, so every field is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageRunConfig {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cmd: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "deserialize_volumes")]
    pub volumes: Option<ImageVolumes>,
}

/// The keys are paths.
type ImageVolumes = BTreeMap<String, kactor_json::Value>;

/// Ignores anything but an object, because this field was not validated when existing images were stored.
fn deserialize_volumes<'a, D: Deserializer<'a>>(it: D) -> Result<Option<ImageVolumes>, D::Error> {
    Ok(Option::deserialize(it).unwrap_or_default())
}

impl ConfigBlob {
    /// The paths of the image's `VOLUME` instructions.
    pub fn volumes(&self) -> Vec<&str> {
        let volumes = self.config.as_ref().and_then(|it| it.volumes.as_ref());
        volumes.into_iter().flat_map(|it| it.keys()).map(|it| it.as_str()).collect()
    }

    pub fn to_image_config(&self) -> ImageConfig {
        let it = self.config.clone().unwrap_or_default();
        ImageConfig {
            // `ENTRYPOINT [""]` resets the entrypoint of the base image.
            entrypoint: it.entrypoint.filter(|it| *it != [""]).unwrap_or_default(),
            cmd: it.cmd.unwrap_or_default(),
            env: it.env.unwrap_or_default(),
            user: it.user.unwrap_or_default(),
            working_dir: it.working_dir.unwrap_or_default(),
            stop_signal: it.stop_signal.filter(|it| !it.is_empty()),
            labels: it.labels.unwrap_or_default(),
        }
    }

    pub fn from_image_config(image_config: &ImageConfig, diff_ids: Vec<Digest>) -> Self {
        let list = |it: &Vec<String>| (!it.is_empty()).then(|| it.clone());
        let text = |it: &String| (!it.is_empty()).then(|| it.clone());
        Self {
            architecture: host_architecture().to_owned(),
            os: "linux".to_owned(),
            variant: String::new(),
            config: Some(ImageRunConfig {
                user: text(&image_config.user),
                env: list(&image_config.env),
                entrypoint: list(&image_config.entrypoint),
                cmd: list(&image_config.cmd),
                working_dir: text(&image_config.working_dir),
                stop_signal: image_config.stop_signal.clone(),
                labels: (!image_config.labels.is_empty()).then(|| image_config.labels.clone()),
                volumes: None,
            }),
            rootfs: RootFs { kind: "layers".to_owned(), diff_ids },
        }
    }

    /// Rejects an image for another platform. Empty fields, as in very old images, are accepted.
    ///
    /// Cross-builds often record the build host here. As in containerd, the config therefore only decides about an
    /// index entry that has no platform, and never about an image that is a single manifest.
    pub fn check_platform(&self) -> Result<(), ImageError> {
        let or_default = |value: &str, default: &str| {
            if value.is_empty() { default.to_owned() } else { value.to_owned() }
        };
        let actual = Platform {
            os: or_default(&self.os, "linux"),
            architecture: or_default(&self.architecture, host_architecture()),
            variant: self.variant.clone(),
        };
        match rank(host_architecture(), &actual) {
            Some(_) => Ok(()),
            None => Err(platform_mismatch(&actual.to_string())),
        }
    }
}

/// Builds the platform mismatch error. `actual` lists the image's platforms.
pub fn platform_mismatch(actual: &str) -> ImageError {
    let expected = format!("linux/{}", host_architecture());
    ImageError::PlatformMismatch { actual: actual.to_owned(), expected }
}

/// Returns this host's architecture by its Go name, as used in images.
pub fn host_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "riscv64" => "riscv64",
        other => other,
    }
}

/// Checks that the manifest and config are consistent, and that the layer types are supported.
pub fn validate(manifest: &ImageManifest, config: &ConfigBlob) -> Result<(), ImageError> {
    let (n_layers, n_ids) = (manifest.layers.len(), config.rootfs.diff_ids.len());
    if n_layers > LAYERS_MAX {
        return Err(ImageError::TooManyEntries {
            name: "the manifest".to_owned(),
            n_max: LAYERS_MAX,
        });
    }
    if n_layers != n_ids {
        return Err(ImageError::NotAnImage {
            reason: format!("the manifest has {n_layers} layers, but the config has {n_ids}"),
        });
    }
    manifest.layers.iter().try_for_each(|it| check_layer_type(&it.media_type))
}

fn check_layer_type(media_type: &str) -> Result<(), ImageError> {
    let supported = [
        LAYER_MEDIA_TYPE,
        "application/vnd.oci.image.layer.v1.tar+gzip",
        "application/vnd.oci.image.layer.v1.tar+zstd",
        "application/vnd.docker.image.rootfs.diff.tar",
        "application/vnd.docker.image.rootfs.diff.tar.gzip",
        "application/vnd.docker.image.rootfs.diff.tar.zstd",
        // These are fetched from the registry like any other layer, never from their own URLs.
        "application/vnd.oci.image.layer.nondistributable.v1.tar",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
        "application/vnd.docker.image.rootfs.foreign.diff.tar",
        "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
    ];
    match supported.contains(&media_type) {
        true => Ok(()),
        false => Err(ImageError::UnsupportedMediaType { media_type: media_type.to_owned() }),
    }
}

/// Parses a document of an image as Go does.
pub fn parse<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T, ImageError> {
    go_json::from_slice(bytes).map_err(|reason| ImageError::malformed(name, reason))
}

/// Parses a document whose keys count only in their exact spelling.
pub(crate) fn parse_exact<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T, ImageError> {
    serde_json::from_slice(bytes).map_err(|reason| ImageError::malformed(name, reason))
}

/// Rejects a document that is both an index and a manifest, since a scanner could check one image while the node runs
/// the other. Other faults are left to the parser of either type.
pub(crate) fn check_unambiguous(name: &str, bytes: &[u8]) -> Result<(), ImageError> {
    #[derive(Deserialize)]
    struct DocumentShape {
        manifests: Vec<IgnoredAny>,
        config: Option<IgnoredAny>,
        layers: Option<IgnoredAny>,
    }
    match go_json::from_slice::<DocumentShape>(bytes) {
        Ok(it) if !it.manifests.is_empty() && (it.config.is_some() || it.layers.is_some()) => {
            Err(ImageError::malformed(name, "it is both an index and a manifest"))
        }
        _ => Ok(()),
    }
}

/// Returns `None` unless the document is an index. A manifest may have an empty list of manifests.
pub(crate) fn parse_index(bytes: &[u8]) -> Option<ImageIndex> {
    let index: ImageIndex = go_json::from_slice(bytes).ok()?;
    let is_manifest =
        index.manifests.is_empty() && go_json::from_slice::<ImageManifest>(bytes).is_ok();
    (!is_manifest).then_some(index)
}

/// Parses a stored config. If Go rejects it, returns only its layers, which garbage collection needs.
pub(crate) fn parse_stored_config(bytes: &[u8]) -> Result<ConfigBlob, ImageError> {
    #[derive(Deserialize)]
    struct ConfigLayers {
        rootfs: RootFs,
    }
    let name = "the image's config";
    parse(name, bytes).or_else(|_| {
        let ConfigLayers { rootfs } = parse_exact(name, bytes)?;
        Ok(ConfigBlob { rootfs, ..ConfigBlob::default() })
    })
}

/// Whether version 0.2.0 can parse an image's documents. It needs exact keys, and the fields that the specification
/// requires.
pub(crate) fn is_strictly_valid(manifest: &[u8], config: &[u8]) -> bool {
    let tree = serde_json::from_slice(manifest).unwrap_or(kactor_json::Value::Null);
    let is_complete = |it: &kactor_json::Value| !it["mediaType"].is_null() && !it["size"].is_null();
    !tree["schemaVersion"].is_null()
        && is_complete(&tree["config"])
        && tree["layers"].as_array().is_some_and(|it| it.iter().all(is_complete))
        && serde_json::from_slice::<ImageManifest>(manifest).is_ok()
        && serde_json::from_slice::<ConfigBlob>(config).is_ok()
}

/// Serializes a document deterministically: fields in struct order, maps sorted.
pub fn serialize<T: Serialize>(document: &T) -> Vec<u8> {
    serde_json::to_vec(document).expect("documents contain only strings, numbers and lists")
}
