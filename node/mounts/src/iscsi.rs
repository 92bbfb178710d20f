//! iSCSI volume sources, from a PersistentVolume or inline in a pod, and their conversion to a block device or a file
//! system mount after the iSCSI login.
//!
//! Field reference: Kubernetes API reference, core/v1 ISCSIVolumeSource and ISCSIPersistentVolumeSource.

use std::path::Path;

use kactor_json::Value;
use serde::Deserialize;

use crate::csi::SecretReference;
use crate::file_system::{self, FileSystemMount, MountOrigin};
use crate::source_error::VolumeSourceError;
use crate::volume_spec::{HostPathKind, VolumeSource};

/// The attacher name of the VolumeAttachments that assign iSCSI volumes to nodes. It must equal `ISCSI_ATTACHER` in
/// `kactor-cache`.
pub const ATTACHER: &str = "iscsi.kactor.dev";
const DEFAULT_PORT: u16 = 3260;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lun {
    /// The portals as `HOST:PORT`, in the order in which they are tried.
    pub portals: Vec<String>,
    pub iqn: String,
    pub number: u8,
    pub interface: String,
    /// The Secret with the CHAP credentials, if the session needs them.
    pub secret: Option<SecretReference>,
    /// `None` for a raw block device.
    pub fs_type: Option<String>,
    pub options: Vec<String>,
    pub is_read_only: bool,
    /// Whether the pod's PVC reference is read-only, regardless of how the disk is mounted.
    pub is_claim_read_only: bool,
    /// The PersistentVolume's name; `None` for an inline volume.
    pub volume: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct RawLun {
    target_portal: String,
    portals: Vec<String>,
    iqn: String,
    lun: u8,
    iscsi_interface: String,
    fs_type: String,
    read_only: bool,
    /// Ignored, because there is no discovery: the volume names its target.
    #[serde(rename = "chapAuthDiscovery")]
    _chap_auth_discovery: bool,
    chap_auth_session: bool,
    secret_ref: Option<SecretReference>,
    initiator_name: String,
}

impl RawLun {
    /// Rejects values that `iscsiadm` could misinterpret. They also become file names.
    pub(crate) fn validate(self) -> Result<Lun, VolumeSourceError> {
        if !self.initiator_name.is_empty() {
            return Err(VolumeSourceError::IscsiInitiatorName);
        }
        if self.chap_auth_session && self.secret_ref.is_none() {
            return Err(VolumeSourceError::IscsiNoSecret);
        }
        let portals = std::iter::once(&self.target_portal).chain(&self.portals);
        let interface = Some(self.iscsi_interface.as_str()).filter(|it| !it.is_empty());
        Ok(Lun {
            portals: portals.map(|it| normalize_portal(it)).collect::<Result<_, _>>()?,
            iqn: validate_name("iqn", &self.iqn)?,
            number: self.lun,
            interface: validate_name("iscsiInterface", interface.unwrap_or("default"))?,
            secret: self.secret_ref.filter(|_| self.chap_auth_session),
            fs_type: Some(file_system::fs_type("iscsi", &self.fs_type)?),
            options: Vec::new(),
            is_read_only: self.read_only,
            is_claim_read_only: false,
            volume: None,
        })
    }
}

fn validate_name(field: &'static str, text: &str) -> Result<String, VolumeSourceError> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || ".:-_[]".contains(it);
    match text.is_empty() || text.starts_with(['-', '.']) || !text.chars().all(is_allowed) {
        true => Err(VolumeSourceError::IscsiName { field, text: text.to_owned() }),
        false => Ok(text.to_owned()),
    }
}

fn normalize_portal(text: &str) -> Result<String, VolumeSourceError> {
    let text = validate_name("targetPortal", text)?;
    Ok(match text.matches(':').count() {
        _ if text.ends_with(']') => format!("{text}:{DEFAULT_PORT}"),
        0 => format!("{text}:{DEFAULT_PORT}"),
        2.. if !text.starts_with('[') => format!("[{text}]:{DEFAULT_PORT}"),
        _ => text,
    })
}

/// Parses a PersistentVolume for a pod whose PVC reference may be read-only. Returns `None` if it is not an iSCSI
/// volume.
///
/// # Errors
/// Names the unsupported field.
pub fn from_pv(volume: &Value, is_claim_read_only: bool) -> Result<Option<Lun>, VolumeSourceError> {
    let spec = &volume["spec"];
    if !spec["iscsi"].is_object() {
        return Ok(None);
    }
    let raw = RawLun::deserialize(&spec["iscsi"])
        .map_err(|source| VolumeSourceError::Malformed { field: "iscsi", source })?;
    let mut lun = raw.validate()?;
    lun.volume = volume["metadata"]["name"].as_str().map(str::to_owned);
    lun.options = file_system::mount_options(spec);
    if spec["volumeMode"] == "Block" {
        if lun.is_read_only && !is_claim_read_only {
            return Err(VolumeSourceError::IscsiReadOnlyBlock);
        }
        lun.fs_type = None;
    }
    // A shared volume may be mounted on other nodes, so it is mounted read-only. A volume that is not shared stays
    // read-write even for a read-only PVC reference: a writer on this node may have it mounted, and one disk cannot be
    // mounted both ways.
    let modes = || spec["accessModes"].as_array().into_iter().flatten();
    let is_shared = modes().any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany");
    let has_no_writer = modes().all(|it| it == "ReadOnlyMany");
    lun.is_read_only |= is_shared && (is_claim_read_only || has_no_writer);
    lun.is_claim_read_only = is_claim_read_only;
    Ok(Some(lun))
}

/// Returns the suffix of the disk's udev name in `/dev/disk/by-path`. An adapter's name may precede it.
pub fn device_name(portal: &str, iqn: &str, number: u8) -> String {
    format!("ip-{}-iscsi-{iqn}-lun-{number}", portal.replace(['[', ']'], ""))
}

impl Lun {
    /// Returns the volume source for the attached device.
    pub fn source_for_device(&self, device: &Path) -> VolumeSource {
        let path = device.display().to_string();
        match self.fs_type.clone() {
            None => VolumeSource::HostPath { path, kind: HostPathKind::BlockDevice },
            Some(fs_type) => VolumeSource::FileSystem(Box::new(FileSystemMount {
                origin: match self.is_claim_read_only {
                    true => MountOrigin::SharedReadOnly { path, fs_type },
                    false => MountOrigin::Local { path, fs_type },
                },
                options: self.options.clone(),
                is_read_only: self.is_read_only,
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn parse_lun(mut spec: Value, is_claim_read_only: bool) -> Result<Lun, VolumeSourceError> {
        for (field, default) in [("targetPortal", "192.0.2.1"), ("iqn", "iqn.2026-01.a:b")] {
            if spec["iscsi"][field].is_null() {
                spec["iscsi"][field] = json!(default);
            }
        }
        from_pv(&json!({ "spec": spec }), is_claim_read_only).map(Option::unwrap)
    }

    #[test]
    fn normalizes_portals_and_derives_device_name() {
        let lun = parse_lun(
            json!({"iscsi": {"portals": ["san:99", "fd00::1", "[fd00::2]", "[fd00::3]:1"]}}),
            false,
        );
        let expected =
            ["192.0.2.1:3260", "san:99", "[fd00::1]:3260", "[fd00::2]:3260", "[fd00::3]:1"];
        assert_eq!(lun.unwrap().portals, expected);
        assert_eq!(device_name(expected[2], "iqn.a:b", 7), "ip-fd00::1:3260-iscsi-iqn.a:b-lun-7");
    }

    #[test]
    fn mount_options_follow_pv_and_claim() {
        for (spec, is_claim_read_only, expected) in [
            (json!({"accessModes": ["ReadWriteOnce"]}), true, "-t ext4"),
            (json!({"accessModes": ["ReadOnlyMany"]}), true, "-t ext4 -o ro"),
            (json!({"accessModes": ["ReadOnlyMany"]}), false, "-t ext4 -o ro"),
            (json!({"accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}), false, "-t ext4"),
            (
                json!({"iscsi": {"fsType": "xfs", "readOnly": true}, "mountOptions": ["noatime"]}),
                false,
                "-t xfs -o noatime,ro",
            ),
        ] {
            let source =
                parse_lun(spec, is_claim_read_only).unwrap().source_for_device(Path::new("/d"));
            let VolumeSource::FileSystem(it) = source else { panic!("{source:?}") };
            assert_eq!(it.arguments(Path::new("/mnt")).join(" "), format!("{expected} -- /d /mnt"));
        }
        let raw = parse_lun(json!({"volumeMode": "Block"}), false)
            .unwrap()
            .source_for_device(Path::new("/d"));
        assert_eq!(
            raw,
            VolumeSource::HostPath { path: "/d".to_owned(), kind: HostPathKind::BlockDevice }
        );
    }

    #[test]
    fn read_only_claim_neither_formats_nor_applies_fs_group() {
        for is_claim_read_only in [false, true] {
            let lun =
                parse_lun(json!({"accessModes": ["ReadWriteOnce"]}), is_claim_read_only).unwrap();
            let VolumeSource::FileSystem(it) = lun.source_for_device(Path::new("/d")) else {
                panic!("{lun:?}")
            };
            assert_eq!([it.may_format(), it.applies_fs_group()], [!is_claim_read_only; 2]);
        }
    }

    #[test]
    fn rejects_unsupported_or_malformed_fields() {
        for (field, value) in [
            ("targetPortal", json!("-o")),
            ("iqn", json!("../../a")),
            ("iscsiInterface", json!("a b")),
            ("fsType", json!("../ext4")),
            ("initiatorName", json!("iqn.2026-01.a:me")),
            ("chapAuthSession", json!(true)),
            ("readOnly", json!(true)),
        ] {
            let error = parse_lun(json!({"volumeMode": "Block", "iscsi": {field: value}}), false)
                .unwrap_err()
                .to_string();
            assert!(error.starts_with(&format!("iscsi.{field}")), "{error}");
        }
    }
}
