//! Parses a pod's `spec.volumes` into typed volumes, without I/O.
//!
//! A pod with an unsupported volume type or field is rejected with an error that names it. Field reference: Kubernetes
//! API reference, core/v1 Volume.

use std::path::PathBuf;

use kactor_json::Value;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::certificate_sources::{PodCertificateSource, TrustBundleSource};
use crate::csi::{CsiSource, RawCsiSource};
use crate::file_system::{FileSystemMount, RawNfs};
use crate::iscsi::{Lun, RawLun};
use crate::source_error::VolumeSourceError;

/// The default mode of projected files (core/v1 defaults).
pub const DEFAULT_MODE: u32 = 0o644;

/// A parsed pod volume.
#[derive(Debug, Clone, PartialEq)]
pub struct Volume {
    pub name: String,
    pub source: VolumeSource,
}

#[derive(Debug, Clone, PartialEq)]
pub enum VolumeSource {
    EmptyDir {
        in_memory: bool,
        size_limit: Option<Value>,
    },
    /// An emptyDir backed by preallocated huge pages.
    HugePages {
        /// The page size, such as `2Mi` or `1Gi`. Empty means the single size that the pod requests.
        page_size: String,
    },
    HostPath {
        path: String,
        kind: HostPathKind,
    },
    /// Files built from API objects; `sources` are layered in order.
    Projected {
        sources: Vec<Projection>,
        default_mode: u32,
    },
    /// A PVC. If it has no name, it is the PVC of a generic ephemeral volume. The agent replaces it with the source of
    /// the bound PV.
    Pvc {
        name: Option<String>,
    },
    /// The contents of an image, which the runtime driver mounts for each container.
    Image {
        reference: String,
        /// As in the API: `Always`, `IfNotPresent` or `Never`.
        pull_policy: String,
    },
    /// A directory on this node that backs the named PersistentVolume and shares its lifetime.
    LocalDir {
        volume: crate::local_dir::LocalVolume,
    },
    /// A file system that the host's `mount` command mounts for this pod.
    FileSystem(Box<FileSystemMount>),
    /// An iSCSI LUN. The agent replaces it with another source after login.
    Iscsi(Box<Lun>),
    /// A CSI volume. The agent replaces it with `CsiMounted` once it is published.
    Csi(Box<CsiSource>),
    /// A published CSI volume. `needs_fs_group` is set if the node still has to apply the pod's fsGroup.
    CsiMounted {
        target_path: PathBuf,
        needs_fs_group: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum HostPathKind {
    /// Nothing is checked.
    #[default]
    #[serde(rename = "")]
    Any,
    DirectoryOrCreate,
    Directory,
    FileOrCreate,
    File,
    Socket,
    CharDevice,
    BlockDevice,
}

/// One source of a projected volume. A configMap, secret or downwardAPI volume is a projected volume with a single
/// source.
#[derive(Debug, Clone, PartialEq)]
pub enum Projection {
    ConfigMap { name: String, items: Vec<KeyToPath>, optional: bool },
    Secret { name: String, items: Vec<KeyToPath>, optional: bool },
    DownwardApi { items: Vec<DownwardFile> },
    ServiceAccountToken { audience: Option<String>, expiration_seconds: u64, path: String },
    TrustBundle(Box<TrustBundleSource>),
    PodCertificate(Box<PodCertificateSource>),
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyToPath {
    pub key: String,
    pub path: String,
    pub mode: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DownwardFile {
    pub path: String,
    pub mode: Option<u32>,
    pub field_ref: Option<FieldRef>,
    pub resource_field_ref: Option<ResourceRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FieldRef {
    pub api_version: Option<String>,
    pub field_path: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResourceRef {
    pub container_name: Option<String>,
    pub resource: String,
    pub divisor: Option<Value>,
}

/// A volume that this node does not support.
#[derive(Debug, thiserror::Error)]
#[error("spec.volumes[{index}] ({name}): {source}")]
pub struct UnsupportedVolumeError {
    pub index: usize,
    pub name: String,
    pub source: VolumeSourceError,
}

// The API's wire types. Only `parse` converts them to `Volume`s.

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawVolume {
    name: String,
    empty_dir: Option<RawEmptyDir>,
    host_path: Option<RawHostPath>,
    config_map: Option<RawConfigMap>,
    secret: Option<RawSecret>,
    #[serde(rename = "downwardAPI")]
    downward_api: Option<RawDownward>,
    projected: Option<RawProjected>,
    persistent_volume_claim: Option<RawClaim>,
    image: Option<RawImage>,
    csi: Option<RawCsiSource>,
    nfs: Option<RawNfs>,
    iscsi: Option<RawLun>,
    /// A template from which the control plane creates a PVC.
    ephemeral: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawImage {
    #[serde(default)]
    reference: String,
    #[serde(default)]
    pull_policy: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawClaim {
    claim_name: String,
    /// Ignored here, because it is applied to each container's mount instead.
    #[serde(rename = "readOnly")]
    _read_only: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawEmptyDir {
    #[serde(default)]
    medium: String,
    size_limit: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHostPath {
    path: String,
    #[serde(rename = "type", default)]
    kind: Option<HostPathKind>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawConfigMap {
    #[serde(default)]
    name: String,
    #[serde(default)]
    items: Vec<KeyToPath>,
    default_mode: Option<u32>,
    #[serde(default)]
    optional: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawSecret {
    #[serde(default)]
    secret_name: String,
    #[serde(default)]
    items: Vec<KeyToPath>,
    default_mode: Option<u32>,
    #[serde(default)]
    optional: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawDownward {
    #[serde(default)]
    items: Vec<DownwardFile>,
    default_mode: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawProjected {
    #[serde(default)]
    sources: Vec<RawSource>,
    default_mode: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawSource {
    config_map: Option<RawConfigMap>,
    secret: Option<RawProjectedSecret>,
    #[serde(rename = "downwardAPI")]
    downward_api: Option<RawDownward>,
    service_account_token: Option<RawToken>,
    cluster_trust_bundle: Option<Box<TrustBundleSource>>,
    pod_certificate: Option<Box<PodCertificateSource>>,
}

/// In a projected volume, the Secret's name is in `name` rather than `secretName`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawProjectedSecret {
    #[serde(default)]
    name: String,
    #[serde(default)]
    items: Vec<KeyToPath>,
    #[serde(default)]
    optional: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawToken {
    audience: Option<String>,
    #[serde(default = "default_token_expiration_seconds")]
    expiration_seconds: u64,
    path: String,
}

fn default_token_expiration_seconds() -> u64 {
    3600
}

/// Parses `spec.volumes`.
///
/// # Errors
/// Names the first volume that this node does not support.
pub fn parse(volumes: &[Value]) -> Result<Vec<Volume>, UnsupportedVolumeError> {
    volumes.iter().enumerate().map(|(index, it)| parse_volume(index, it)).collect()
}

/// Parses the entry of `spec.volumes` at `index`.
///
/// # Errors
/// If this node does not support the volume.
pub fn parse_volume(index: usize, json: &Value) -> Result<Volume, UnsupportedVolumeError> {
    let name = json["name"].as_str().unwrap_or_default().to_owned();
    let reject = |source| UnsupportedVolumeError { index, name: name.clone(), source };
    let raw: RawVolume = serde_path_to_error::deserialize(json).map_err(|error| {
        let path = error.path().clone();
        reject(VolumeSourceError::UnsupportedField { path, source: error.into_inner() })
    })?;
    Ok(Volume { name: raw.name.clone(), source: parse_source(raw).map_err(reject)? })
}

fn parse_source(raw: RawVolume) -> Result<VolumeSource, VolumeSourceError> {
    if let Some(it) = raw.empty_dir {
        return match it.medium.as_str() {
            "" => Ok(VolumeSource::EmptyDir { in_memory: false, size_limit: it.size_limit }),
            "Memory" => Ok(VolumeSource::EmptyDir { in_memory: true, size_limit: it.size_limit }),
            "HugePages" => Ok(VolumeSource::HugePages { page_size: String::new() }),
            // The page size becomes part of the mount options.
            other => match other.strip_prefix("HugePages-").filter(|it| is_alphanumeric(it)) {
                Some(page) => Ok(VolumeSource::HugePages { page_size: page.to_owned() }),
                None => Err(VolumeSourceError::EmptyDirMedium { medium: other.to_owned() }),
            },
        };
    }
    if let Some(it) = raw.host_path {
        return Ok(VolumeSource::HostPath { path: it.path, kind: it.kind.unwrap_or_default() });
    }
    let projected = |source, mode: Option<u32>| VolumeSource::Projected {
        sources: vec![source],
        default_mode: mode.unwrap_or(DEFAULT_MODE),
    };
    if let Some(it) = raw.config_map {
        let mode = it.default_mode;
        return Ok(projected(config_map(it), mode));
    }
    if let Some(it) = raw.secret {
        let source =
            Projection::Secret { name: it.secret_name, items: it.items, optional: it.optional };
        return Ok(projected(source, it.default_mode));
    }
    if let Some(it) = raw.downward_api {
        return Ok(projected(Projection::DownwardApi { items: it.items }, it.default_mode));
    }
    if let Some(it) = raw.projected {
        let sources: Result<_, _> = it.sources.into_iter().map(parse_projection).collect();
        return Ok(VolumeSource::Projected {
            sources: sources?,
            default_mode: it.default_mode.unwrap_or(DEFAULT_MODE),
        });
    }
    if let Some(it) = raw.persistent_volume_claim {
        return Ok(VolumeSource::Pvc { name: Some(it.claim_name) });
    }
    if let Some(it) = raw.image {
        return Ok(VolumeSource::Image { reference: it.reference, pull_policy: it.pull_policy });
    }
    if let Some(it) = raw.csi {
        return Ok(VolumeSource::Csi(Box::new(it.into())));
    }
    if let Some(it) = raw.nfs {
        return Ok(VolumeSource::FileSystem(Box::new(it.into_mount(Vec::new())?)));
    }
    if let Some(it) = raw.iscsi {
        return Ok(VolumeSource::Iscsi(Box::new(it.validate()?)));
    }
    if raw.ephemeral.is_some() {
        return Ok(VolumeSource::Pvc { name: None });
    }
    // No source at all means emptyDir (core/v1 SetDefaults_Volume).
    Ok(VolumeSource::EmptyDir { in_memory: false, size_limit: None })
}

fn is_alphanumeric(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_alphanumeric())
}

fn config_map(it: RawConfigMap) -> Projection {
    Projection::ConfigMap { name: it.name, items: it.items, optional: it.optional }
}

fn parse_projection(raw: RawSource) -> Result<Projection, VolumeSourceError> {
    if let Some(it) = raw.config_map {
        return Ok(config_map(it));
    }
    if let Some(it) = raw.secret {
        return Ok(Projection::Secret { name: it.name, items: it.items, optional: it.optional });
    }
    if let Some(it) = raw.downward_api {
        return Ok(Projection::DownwardApi { items: it.items });
    }
    if let Some(it) = raw.cluster_trust_bundle {
        return Ok(Projection::TrustBundle(it));
    }
    if let Some(it) = raw.pod_certificate {
        return Ok(Projection::PodCertificate(it));
    }
    match raw.service_account_token {
        Some(it) => Ok(Projection::ServiceAccountToken {
            audience: it.audience,
            expiration_seconds: it.expiration_seconds,
            path: it.path,
        }),
        None => Err(VolumeSourceError::EmptyProjection),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    fn parse_one(json: Value) -> Result<VolumeSource, String> {
        parse(&[json]).map(|mut it| it.remove(0).source).map_err(|it| it.to_string())
    }

    #[test]
    fn parses_all_supported_types() {
        let source = parse_one(json!({ "name": "v", "emptyDir": { "medium": "Memory" } })).unwrap();
        assert_eq!(source, VolumeSource::EmptyDir { in_memory: true, size_limit: None });
        for (medium, page) in [("HugePages", ""), ("HugePages-2Mi", "2Mi")] {
            let source = parse_one(json!({ "name": "v", "emptyDir": { "medium": medium } }));
            assert_eq!(source, Ok(VolumeSource::HugePages { page_size: page.to_owned() }));
        }
        let image = json!({ "reference": "r.io/data:1", "pullPolicy": "Always" });
        let (reference, pull_policy) = ("r.io/data:1".to_owned(), "Always".to_owned());
        let source = parse_one(json!({ "name": "v", "image": image })).unwrap();
        assert_eq!(source, VolumeSource::Image { reference, pull_policy });
        assert!(matches!(
            parse_one(json!({ "name": "v" })),
            Ok(VolumeSource::EmptyDir { in_memory: false, .. })
        ));
        let source =
            parse_one(json!({ "name": "v", "hostPath": { "path": "/x", "type": "" } })).unwrap();
        assert_eq!(
            source,
            VolumeSource::HostPath { path: "/x".to_owned(), kind: HostPathKind::Any }
        );
        let source =
            parse_one(json!({ "name": "v", "secret": { "secretName": "s", "defaultMode": 256 } }));
        assert!(matches!(source, Ok(VolumeSource::Projected { default_mode: 0o400, .. })));
        let nfs = json!({ "name": "v", "nfs": { "server": "s", "path": "/", "readOnly": true } });
        assert!(matches!(parse_one(nfs), Ok(VolumeSource::FileSystem(it)) if it.is_read_only));
        let claim =
            json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c", "readOnly": true } });
        assert_eq!(parse_one(claim), Ok(VolumeSource::Pvc { name: Some("c".to_owned()) }));
        let template =
            json!({ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } });
        assert_eq!(parse_one(template), Ok(VolumeSource::Pvc { name: None }));
        let token = json!({ "name": "v", "projected": { "sources": [
            { "serviceAccountToken": { "path": "token" } },
            { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
            { "downwardAPI": { "items": [{ "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } }] } },
        ] } });
        let Ok(VolumeSource::Projected { sources, .. }) = parse_one(token) else {
            panic!("not projected")
        };
        assert_eq!(sources.len(), 3);
        let expected = Projection::ServiceAccountToken {
            audience: None,
            expiration_seconds: 3600,
            path: "token".to_owned(),
        };
        assert_eq!(sources[0], expected);
    }

    #[test]
    fn rejects_unsupported_volume_by_name() {
        let error = parse_one(json!({ "name": "v", "fc": { "lun": 0 } })).unwrap_err();
        assert!(
            error.starts_with("spec.volumes[0] (v): fc") && error.contains("unknown field"),
            "{error}"
        );
        let error =
            parse_one(json!({ "name": "v", "nfs": { "server": "-o", "path": "/" } })).unwrap_err();
        assert!(error.ends_with("nfs.server: \"-o\" is not a valid host"), "{error}");
        for medium in ["Tape", "HugePages-2Mi,min_size=1G"] {
            let error =
                parse_one(json!({ "name": "v", "emptyDir": { "medium": medium } })).unwrap_err();
            assert!(error.contains(medium), "{error}");
        }
    }
}
