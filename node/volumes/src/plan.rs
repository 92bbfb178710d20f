//! What a pod's `spec.volumes` ask for, as a plan without IO.
//!
//! A kind or field that this node does not honour refuses the pod by name (design section 9).
//! Field reference: Kubernetes API reference, core/v1 Volume.

use std::path::PathBuf;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::driven::{Driven, RawDriven};
use crate::file_system::{FileSystem, RawNfs};
use crate::iscsi::{Lun, RawLun};

/// Mode bits of projected files when the object names none (core/v1 defaults).
pub const DEFAULT_MODE: u32 = 0o644;

/// A volume as the node makes it.
#[derive(Debug, Clone, PartialEq)]
pub struct Volume {
    pub name: String,
    pub source: Source,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    EmptyDir {
        in_memory: bool,
        size_limit: Option<Value>,
    },
    /// An emptyDir of pages that the host has set aside.
    HugePages {
        /// `2Mi`, `1Gi`; empty: the one size that the pod asks for.
        page: String,
    },
    HostPath {
        path: String,
        kind: HostPathKind,
    },
    /// Files made of API objects; `sources` are layered in order.
    Projected {
        sources: Vec<Projection>,
        default_mode: u32,
    },
    /// What a claim got; without a name the one that is made for the pod. Whoever asks the API puts another source in its
    /// place.
    Claim {
        name: Option<String>,
    },
    /// What an image holds. Whoever has the images puts it there, for each container.
    Image {
        reference: String,
        /// As the API has it: `Always`, `IfNotPresent` or `Never`.
        pull_policy: String,
    },
    /// A folder of this node that is the PersistentVolume of this name, and lives as long.
    Folder {
        volume: String,
    },
    /// What a program of the host mounts, for this pod alone.
    FileSystem(Box<FileSystem>),
    /// A disk of an iSCSI target. Whoever logs in puts another source in its place.
    Iscsi(Box<Lun>),
    /// What a storage driver mounts. Whoever has the drivers puts `Mounted` in its place.
    Driven(Box<Driven>),
    /// A driver has mounted it there; whether its files are still to be given to the pod's group.
    Mounted {
        at: PathBuf,
        needs_group: bool,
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

/// One source of a projected volume. A configMap, secret or downwardAPI volume is one with a single source.
#[derive(Debug, Clone, PartialEq)]
pub enum Projection {
    ConfigMap { name: String, items: Vec<KeyToPath>, optional: bool },
    Secret { name: String, items: Vec<KeyToPath>, optional: bool },
    DownwardApi { items: Vec<DownwardFile> },
    ServiceAccountToken { audience: Option<String>, expiration_seconds: u64, path: String },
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

/// Why this node does not make a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("spec.volumes[{index}] ({name}): {problem}")]
pub struct Unsupported {
    pub index: usize,
    pub name: String,
    pub problem: String,
}

// The API's shapes; only `read` turns them into a plan.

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
    csi: Option<RawDriven>,
    nfs: Option<RawNfs>,
    iscsi: Option<RawLun>,
    /// A template, of which the control plane makes a claim.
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
    /// Honoured with each mount.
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
}

/// Inside a projected volume a secret is named by `name`.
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
    #[serde(default = "an_hour")]
    expiration_seconds: u64,
    path: String,
}

fn an_hour() -> u64 {
    3600
}

/// Reads `spec.volumes`.
///
/// # Errors
/// Names the first volume that this node does not honour.
pub fn read(volumes: &[Value]) -> Result<Vec<Volume>, Unsupported> {
    volumes.iter().enumerate().map(|(index, it)| read_one(index, it)).collect()
}

fn read_one(index: usize, json: &Value) -> Result<Volume, Unsupported> {
    let name = json["name"].as_str().unwrap_or_default().to_owned();
    let raw: RawVolume = serde_path_to_error::deserialize(json).map_err(|error| Unsupported {
        index,
        name: name.clone(),
        problem: format!("{}: this node does not honour it: {}", error.path(), error.inner()),
    })?;
    let refuse = |problem: String| Unsupported { index, name: name.clone(), problem };
    Ok(Volume { name: raw.name.clone(), source: source(raw).map_err(refuse)? })
}

fn source(raw: RawVolume) -> Result<Source, String> {
    if let Some(it) = raw.empty_dir {
        return match it.medium.as_str() {
            "" => Ok(Source::EmptyDir { in_memory: false, size_limit: it.size_limit }),
            "Memory" => Ok(Source::EmptyDir { in_memory: true, size_limit: it.size_limit }),
            "HugePages" => Ok(Source::HugePages { page: String::new() }),
            // The page's size becomes a part of mount options.
            other => match other.strip_prefix("HugePages-").filter(|it| is_plain(it)) {
                Some(page) => Ok(Source::HugePages { page: page.to_owned() }),
                None => Err(format!("emptyDir.medium {other:?} is not honoured")),
            },
        };
    }
    if let Some(it) = raw.host_path {
        return Ok(Source::HostPath { path: it.path, kind: it.kind.unwrap_or_default() });
    }
    let projected = |source, mode: Option<u32>| Source::Projected {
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
        let sources: Result<_, _> = it.sources.into_iter().map(projection).collect();
        return Ok(Source::Projected {
            sources: sources?,
            default_mode: it.default_mode.unwrap_or(DEFAULT_MODE),
        });
    }
    if let Some(it) = raw.persistent_volume_claim {
        return Ok(Source::Claim { name: Some(it.claim_name) });
    }
    if let Some(it) = raw.image {
        return Ok(Source::Image { reference: it.reference, pull_policy: it.pull_policy });
    }
    if let Some(it) = raw.csi {
        return Ok(Source::Driven(Box::new(it.into())));
    }
    if let Some(it) = raw.nfs {
        return Ok(Source::FileSystem(Box::new(it.with(Vec::new())?)));
    }
    if let Some(it) = raw.iscsi {
        return Ok(Source::Iscsi(Box::new(it.checked()?)));
    }
    if raw.ephemeral.is_some() {
        return Ok(Source::Claim { name: None });
    }
    // No source at all means emptyDir (core/v1 SetDefaults_Volume).
    Ok(Source::EmptyDir { in_memory: false, size_limit: None })
}

fn is_plain(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_alphanumeric())
}

fn config_map(it: RawConfigMap) -> Projection {
    Projection::ConfigMap { name: it.name, items: it.items, optional: it.optional }
}

fn projection(raw: RawSource) -> Result<Projection, String> {
    if let Some(it) = raw.config_map {
        return Ok(config_map(it));
    }
    if let Some(it) = raw.secret {
        return Ok(Projection::Secret { name: it.name, items: it.items, optional: it.optional });
    }
    if let Some(it) = raw.downward_api {
        return Ok(Projection::DownwardApi { items: it.items });
    }
    match raw.service_account_token {
        Some(it) => Ok(Projection::ServiceAccountToken {
            audience: it.audience,
            expiration_seconds: it.expiration_seconds,
            path: it.path,
        }),
        None => Err("projected.sources has an empty source".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn one(json: Value) -> Result<Source, String> {
        read(&[json]).map(|mut it| it.remove(0).source).map_err(|it| it.to_string())
    }

    #[test]
    fn every_honoured_kind_is_read() {
        let source = one(json!({ "name": "v", "emptyDir": { "medium": "Memory" } })).unwrap();
        assert_eq!(source, Source::EmptyDir { in_memory: true, size_limit: None });
        for (medium, page) in [("HugePages", ""), ("HugePages-2Mi", "2Mi")] {
            let source = one(json!({ "name": "v", "emptyDir": { "medium": medium } }));
            assert_eq!(source, Ok(Source::HugePages { page: page.to_owned() }));
        }
        let image = json!({ "reference": "r.io/data:1", "pullPolicy": "Always" });
        let (reference, pull_policy) = ("r.io/data:1".to_owned(), "Always".to_owned());
        let source = one(json!({ "name": "v", "image": image })).unwrap();
        assert_eq!(source, Source::Image { reference, pull_policy });
        assert!(matches!(
            one(json!({ "name": "v" })),
            Ok(Source::EmptyDir { in_memory: false, .. })
        ));
        let source = one(json!({ "name": "v", "hostPath": { "path": "/x", "type": "" } })).unwrap();
        assert_eq!(source, Source::HostPath { path: "/x".to_owned(), kind: HostPathKind::Any });
        let source =
            one(json!({ "name": "v", "secret": { "secretName": "s", "defaultMode": 256 } }));
        assert!(matches!(source, Ok(Source::Projected { default_mode: 0o400, .. })));
        let nfs = json!({ "name": "v", "nfs": { "server": "s", "path": "/", "readOnly": true } });
        assert!(matches!(one(nfs), Ok(Source::FileSystem(it)) if it.is_read_only));
        let claim =
            json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c", "readOnly": true } });
        assert_eq!(one(claim), Ok(Source::Claim { name: Some("c".to_owned()) }));
        let template =
            json!({ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } });
        assert_eq!(one(template), Ok(Source::Claim { name: None }));
        let token = json!({ "name": "v", "projected": { "sources": [
            { "serviceAccountToken": { "path": "token" } },
            { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
            { "downwardAPI": { "items": [{ "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } }] } },
        ] } });
        let Ok(Source::Projected { sources, .. }) = one(token) else { panic!("not projected") };
        assert_eq!(sources.len(), 3);
        let expected = Projection::ServiceAccountToken {
            audience: None,
            expiration_seconds: 3600,
            path: "token".to_owned(),
        };
        assert_eq!(sources[0], expected);
    }

    #[test]
    fn what_is_not_honoured_is_refused_by_name() {
        let error = one(json!({ "name": "v", "fc": { "lun": 0 } })).unwrap_err();
        assert!(
            error.starts_with("spec.volumes[0] (v): fc") && error.contains("unknown field"),
            "{error}"
        );
        let error =
            one(json!({ "name": "v", "nfs": { "server": "-o", "path": "/" } })).unwrap_err();
        assert!(error.ends_with("nfs.server: \"-o\" is no host"), "{error}");
        for medium in ["Tape", "HugePages-2Mi,min_size=1G"] {
            let error = one(json!({ "name": "v", "emptyDir": { "medium": medium } })).unwrap_err();
            assert!(error.contains(medium), "{error}");
        }
    }
}
