//! Defaulting and validation of PersistentVolume sources. Pods can use most of them as inline volumes.

use std::sync::LazyLock;

use kactor_json::Value;
use regex::Regex;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::csi_driver;
use crate::names;

/// Every source with its required fields, in upstream's order. If several are set, the first is validated and the
/// others are rejected.
const SOURCES: &[(&str, &[&str])] = &[
    ("hostPath", &["path"]),
    ("gcePersistentDisk", &["pdName"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("glusterfs", &["endpoints", "path"]),
    ("flocker", &[]),
    ("nfs", &["server", "path"]),
    ("rbd", &["monitors", "image"]),
    ("quobyte", &["registry", "volume"]),
    ("cephfs", &["monitors"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("cinder", &["volumeID"]),
    ("fc", &[]),
    ("flexVolume", &["driver"]),
    ("azureFile", &["secretName", "shareName"]),
    ("vsphereVolume", &["volumePath"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("local", &["path"]),
    ("storageos", &[]),
    ("csi", &["volumeHandle"]),
];

const DEFAULTS: &[(&str, &str, &str)] = &[
    ("azureDisk", "cachingMode", "ReadWrite"),
    ("azureDisk", "fsType", "ext4"),
    ("azureDisk", "kind", "Shared"),
    ("hostPath", "type", ""),
    ("iscsi", "iscsiInterface", "default"),
    ("rbd", "keyring", "/etc/ceph/keyring"),
    ("rbd", "pool", "rbd"),
    ("rbd", "user", "admin"),
    ("scaleIO", "fsType", "xfs"),
    ("scaleIO", "storageMode", "ThinProvisioned"),
];

const HOST_PATH_TYPES: &[&str] = &[
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];
/// Upstream does not check `nodeStageSecretRef`.
const CSI_SECRETS: [&str; 4] = [
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];
pub(crate) const ISCSI_NAME_TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";

static ISCSI_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let iqn = r"iqn\.[0-9]{4}-[0-9]{2}\.[-.a-zA-Z0-9]+:[^,;*&$| \t\n\f\r]+$";
    Regex::new(&format!("{iqn}|^eui.[a-zA-Z0-9]{{16}}$|^naa.[a-zA-Z0-9]{{32}}$"))
        .expect("the regex is valid")
});

/// The object that contains a source. The secret references of a PersistentVolume need a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceOwner<'a> {
    Pod,
    Volume { name: &'a str },
}

/// Defaults the source in a pod's volume or in the spec of a PersistentVolume.
pub(crate) fn apply_defaults(parent: &mut Value) {
    for (source, field, value) in DEFAULTS {
        if let Some(source) = json::find_mut(parent, source) {
            json::default_if_missing(source, field, *value);
        }
    }
    if let Some(disk) = json::find_mut(parent, "azureDisk") {
        json::default_if_empty(disk, "readOnly", false);
    }
}

/// Whether two specs have the same source. A CSI `controllerExpandSecretRef` may be added later.
pub(super) fn is_same_source(new: &Value, old: &Value) -> bool {
    let mut new_csi = json::get(new, "csi").clone();
    if json::get(old, "csi.controllerExpandSecretRef").is_null() {
        json::remove(&mut new_csi, "controllerExpandSecretRef");
    }
    new_csi == *json::get(old, "csi")
        && SOURCES
            .iter()
            .filter(|(source, _)| *source != "csi")
            .all(|(source, _)| json::get(new, source) == json::get(old, source))
}

/// Validates the source in the spec of the PersistentVolume `name`.
pub(super) fn validate(spec: &Value, name: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let present: Vec<&str> =
        SOURCES.iter().map(|it| it.0).filter(|it| spec.get(it).is_some()).collect();
    for (index, source_type) in present.iter().enumerate() {
        // Upstream allows a flexVolume in addition to another source.
        match index == 0 || *source_type == "flexVolume" {
            true => errors.extend(validate_source(
                source_type,
                json::get(spec, source_type),
                SourceOwner::Volume { name },
                path,
            )),
            false => errors.push(extra_source_error(source_type, path)),
        }
    }
    match present.first() {
        None => errors.push(FieldError::required(path.clone(), "must specify a volume type")),
        Some(&"local") if spec.get("nodeAffinity").is_none() => {
            errors.push(FieldError::required(
                path.child("nodeAffinity"),
                "Local volume requires node affinity",
            ));
        }
        Some(_) => {}
    }
    errors
}

/// The error for an additional source, with upstream's spelling of the field name.
pub(crate) fn extra_source_error(source_type: &str, parent: &FieldPath) -> FieldError {
    let name = match source_type {
        "cephfs" => "cephFS",
        "downwardAPI" => "downwarAPI",
        _ => source_type,
    };
    FieldError::forbidden(parent.child(name), "may not specify more than 1 volume type")
}

/// Validates one volume source of type `source_type`. `parent` is the path of the volume or spec that contains the
/// source.
pub(crate) fn validate_source(
    source_type: &str,
    source: &Value,
    owner: SourceOwner<'_>,
    parent: &FieldPath,
) -> Vec<FieldError> {
    let path = &parent.child(if source_type == "gcePersistentDisk" {
        "persistentDisk"
    } else {
        source_type
    });
    let required = SOURCES.iter().find(|it| it.0 == source_type).map_or(&[][..], |it| it.1);
    let mut errors = FieldError::missing(source, required, path);
    let source_path = json::text(source, "path");
    match source_type {
        "hostPath" | "local" if !source_path.is_empty() => {
            if source_path.split('/').any(|it| it == "..") {
                errors.push(FieldError::invalid(
                    path.child("path"),
                    source_path,
                    "must not contain '..'",
                ));
            }
            errors.extend(FieldError::check_enum(source, "type", path, HOST_PATH_TYPES));
        }
        "nfs" if !source_path.starts_with('/') => {
            errors.push(FieldError::invalid(
                path.child("path"),
                source_path,
                "must be an absolute path",
            ));
        }
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            errors.extend(validate_0_to_255(source, "partition", path))
        }
        "glusterfs" => errors.extend(FieldError::check_optional(
            source,
            "endpointsNamespace",
            path,
            names::dns1123_label,
        )),
        "azureFile" if source.get("secretNamespace").is_some() => {
            errors.extend(FieldError::missing(source, &["secretNamespace"], path));
        }
        "cinder" => errors.extend(validate_secret_ref(source, owner, path)),
        "storageos" => {
            errors.extend(FieldError::check_required(
                source,
                "volumeName",
                path,
                names::dns1123_label,
            ));
            errors.extend(FieldError::check_optional(
                source,
                "volumeNamespace",
                path,
                names::dns1123_label,
            ));
            errors.extend(validate_secret_ref(source, owner, path));
        }
        "flocker" => errors.extend(validate_flocker(source, path)),
        "quobyte" => errors.extend(validate_quobyte(source, path)),
        "iscsi" => errors.extend(validate_iscsi(source, owner, path)),
        "fc" => errors.extend(validate_fibre_channel(source, path)),
        "flexVolume" => errors.extend(validate_flex_options(source, path)),
        "azureDisk" => errors.extend(validate_azure_disk(source, path)),
        "csi" => errors.extend(validate_csi(source, path)),
        _ => {}
    }
    errors
}

fn validate_0_to_255(source: &Value, field: &str, path: &FieldPath) -> Option<FieldError> {
    let value = json::integer(source, field).filter(|it| !(0..=255).contains(it))?;
    Some(FieldError::invalid(path.child(field), value, names::out_of_range(0, 255)))
}

fn validate_secret_ref(
    source: &Value,
    owner: SourceOwner<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let Some(secret) = source.get("secretRef") else { return Vec::new() };
    let fields: &[&str] =
        if owner == SourceOwner::Pod { &["name"] } else { &["name", "namespace"] };
    FieldError::missing(secret, fields, &path.child("secretRef"))
}

fn validate_csi(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = csi_driver::validate_name(json::text(source, "driver"), &path.child("driver"));
    for field in CSI_SECRETS {
        if let Some(secret) = source.get(field) {
            let path = path.child(field);
            errors.extend(FieldError::check_required(
                secret,
                "name",
                &path,
                names::dns1123_subdomain,
            ));
            errors.extend(FieldError::check_required(
                secret,
                "namespace",
                &path,
                names::dns1123_label,
            ));
        }
    }
    errors
}

fn validate_flocker(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (name, mut errors) = (json::text(source, "datasetName"), Vec::new());
    match (name.is_empty(), json::text(source, "datasetUUID").is_empty()) {
        (true, true) => errors.push(FieldError::required(
            path.clone(),
            "one of datasetName and datasetUUID is required",
        )),
        (false, false) => {
            let detail = "datasetName and datasetUUID can not be specified simultaneously";
            errors.push(FieldError::invalid(path.clone(), "resource", detail));
        }
        _ => {}
    }
    if name.contains('/') {
        errors.push(FieldError::invalid(path.child("datasetName"), name, "must not contain '/'"));
    }
    errors
}

fn validate_quobyte(source: &Value, path: &FieldPath) -> Option<FieldError> {
    let registry = json::text(source, "registry");
    let has_port = |pair: &str| {
        pair.rsplit_once(':').is_some_and(|(host, _)| {
            !host.contains(':') || (host.starts_with('[') && host.ends_with(']'))
        })
    };
    if registry.is_empty() {
        return None;
    }
    if json::text(source, "tenant").len() > 64 {
        let detail = "must be a UUID and may not exceed a length of 64 characters";
        return Some(FieldError::required(path.child("tenant"), detail));
    }
    let detail = "must be a host:port pair or multiple pairs separated by commas";
    (!registry.split(',').all(has_port))
        .then(|| FieldError::invalid(path.child("registry"), registry, detail))
}

pub(crate) fn is_iscsi_name_too_long(volume_name: &str, iscsi: &Value) -> bool {
    iscsi.get("initiatorName").is_some()
        && volume_name.len() + 1 + json::text(iscsi, "targetPortal").len() > 64
}

fn validate_iscsi(source: &Value, owner: SourceOwner<'_>, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(validate_0_to_255(source, "lun", path));
    let iqn = json::get(source, "iqn").as_str().filter(|it| !it.is_empty());
    // Upstream's errors spell two of the field names in lower case.
    for (field, name) in
        [("iqn", iqn), ("initiatorname", json::get(source, "initiatorName").as_str())]
    {
        let Some(name) = name else { continue };
        let has_prefix = ["iqn", "eui", "naa"].iter().any(|it| name.starts_with(it));
        let detail = match has_prefix {
            true if ISCSI_NAME.is_match(name) => continue,
            false if owner == SourceOwner::Pod => {
                "must be valid format starting with iqn, eui, or naa"
            }
            _ => "must be valid format",
        };
        errors.push(FieldError::invalid(path.child(field), name, detail));
    }
    let has_chap =
        ["chapAuthDiscovery", "chapAuthSession"].iter().any(|it| json::is_true(source, it));
    if has_chap && source.get("secretRef").is_none() {
        errors.push(FieldError::required(path.child("secretRef"), ""));
    }
    if let SourceOwner::Volume { name } = owner {
        errors.extend(validate_secret_ref(source, SourceOwner::Pod, path));
        if is_iscsi_name_too_long(name, source) {
            let portal = json::text(source, "targetPortal");
            errors.push(FieldError::invalid(
                path.child("targetportal"),
                portal,
                ISCSI_NAME_TOO_LONG,
            ));
        }
    }
    errors
}

fn validate_fibre_channel(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (targets, has_wwids) =
        (json::list(source, "targetWWNs"), !json::list(source, "wwids").is_empty());
    let (mut errors, targets_path) = (Vec::new(), path.child("targetWWNs"));
    if targets.is_empty() {
        if !has_wwids {
            errors.push(FieldError::required(
                targets_path,
                "must specify either targetWWNs or wwids, but not both",
            ));
        }
        return errors;
    }
    if has_wwids {
        let detail = "targetWWNs and wwids can not be specified simultaneously";
        errors.push(FieldError::invalid(targets_path, targets.to_vec(), detail));
    }
    if source.get("lun").is_none() {
        errors.push(FieldError::required(
            path.child("lun"),
            "lun is required if targetWWNs is specified",
        ));
    }
    errors.extend(validate_0_to_255(source, "lun", path));
    errors
}

fn validate_flex_options(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let is_reserved = |key: &&str| {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io")
    };
    let detail = "kubernetes.io and k8s.io namespaces are reserved";
    let keys = json::entries(source, "options").map(|(key, _)| key);
    keys.filter(is_reserved)
        .map(|key| FieldError::invalid(path.child("options").key(key), key, detail))
        .collect()
}

fn validate_azure_disk(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    errors.extend(FieldError::check_enum(
        source,
        "cachingMode",
        path,
        &["None", "ReadOnly", "ReadWrite"],
    ));
    errors.extend(FieldError::check_enum(
        source,
        "kind",
        path,
        &["Dedicated", "Managed", "Shared"],
    ));
    let (prefix, uri_format) = match json::text(source, "kind") {
        "Managed" => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => (
            "https://",
            "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd",
        ),
    };
    let uri = json::text(source, "diskURI");
    if !uri.starts_with(prefix) {
        errors.push(FieldError::not_supported(path.child("diskURI"), uri, &[uri_format]));
    }
    errors
}
