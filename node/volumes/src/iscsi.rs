//! Disks of iSCSI targets: what a PersistentVolume or a pod says of one, and what it is once this host has logged in. Pure.
//!
//! Field reference: Kubernetes API reference, core/v1 ISCSIVolumeSource and ISCSIPersistentVolumeSource.

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use crate::driven::SecretName;
use crate::file_system::{self, FileSystem, Origin};
use crate::plan::{HostPathKind, Source};

/// Whose VolumeAttachments say which node may have such a volume (`kactor-view`, `persistent_volumes`).
pub const ATTACHER: &str = "iscsi.kactor.dev";
const PORT: u16 = 3260;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lun {
    /// `HOST:PORT`, in the order in which they are tried.
    pub portals: Vec<String>,
    pub iqn: String,
    pub number: u8,
    pub interface: String,
    /// Has the names and passwords of CHAP, if the session needs them.
    pub secret: Option<SecretName>,
    /// `None`: a raw device.
    pub fs_type: Option<String>,
    pub options: Vec<String>,
    pub is_read_only: bool,
    /// The pod only reads, however the disk is mounted.
    pub is_claimed_to_read: bool,
    /// The PersistentVolume; `None` if the pod names the disk itself.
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
    /// There is no discovery to authenticate: the volume names its target.
    #[serde(rename = "chapAuthDiscovery")]
    _chap_auth_discovery: bool,
    chap_auth_session: bool,
    secret_ref: Option<SecretName>,
    initiator_name: String,
}

impl RawLun {
    /// Refuses what `iscsiadm` could take for something else: its words become names of files, too.
    pub(crate) fn checked(self) -> Result<Lun, String> {
        if !self.initiator_name.is_empty() {
            let cure =
                "name it in /etc/iscsi/initiatorname.iscsi, or in an iscsiInterface of the host";
            return Err(format!("iscsi.initiatorName is not honoured: {cure}"));
        }
        if self.chap_auth_session && self.secret_ref.is_none() {
            return Err("iscsi.chapAuthSession needs a secretRef".to_owned());
        }
        let portals = std::iter::once(&self.target_portal).chain(&self.portals);
        let interface = Some(self.iscsi_interface.as_str()).filter(|it| !it.is_empty());
        Ok(Lun {
            portals: portals.map(|it| portal(it)).collect::<Result<_, _>>()?,
            iqn: plain("iqn", &self.iqn)?,
            number: self.lun,
            interface: plain("iscsiInterface", interface.unwrap_or("default"))?,
            secret: self.secret_ref.filter(|_| self.chap_auth_session),
            fs_type: Some(file_system::fs_type("iscsi", &self.fs_type)?),
            options: Vec::new(),
            is_read_only: self.read_only,
            is_claimed_to_read: false,
            volume: None,
        })
    }
}

fn plain(field: &str, text: &str) -> Result<String, String> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || ".:-_[]".contains(it);
    match text.is_empty() || text.starts_with(['-', '.']) || !text.chars().all(is_plain) {
        true => Err(format!("iscsi.{field}: {text:?} is not well formed")),
        false => Ok(text.to_owned()),
    }
}

fn portal(text: &str) -> Result<String, String> {
    let text = plain("targetPortal", text)?;
    Ok(match text.matches(':').count() {
        _ if text.ends_with(']') => format!("{text}:{PORT}"),
        0 => format!("{text}:{PORT}"),
        2.. if !text.starts_with('[') => format!("[{text}]:{PORT}"),
        _ => text,
    })
}

/// Reads a PersistentVolume for a pod that may claim it for reading alone; `None` if its kind is another one.
///
/// # Errors
/// Names what this node does not honour.
pub fn of_volume(volume: &Value, is_claimed_to_read: bool) -> Result<Option<Lun>, String> {
    let spec = &volume["spec"];
    if !spec["iscsi"].is_object() {
        return Ok(None);
    }
    let raw = RawLun::deserialize(&spec["iscsi"]).map_err(|error| format!("iscsi: {error}"))?;
    let mut lun = raw.checked()?;
    lun.volume = volume["metadata"]["name"].as_str().map(str::to_owned);
    lun.options = file_system::mount_options(spec);
    if spec["volumeMode"] == "Block" {
        if lun.is_read_only && !is_claimed_to_read {
            return Err("iscsi.readOnly of a raw device needs a claim with readOnly".to_owned());
        }
        lun.fs_type = None;
    }
    // Other nodes may have it mounted. Elsewhere a writer on this node may, and one disk is not mounted in both ways.
    let modes = || spec["accessModes"].as_array().into_iter().flatten();
    let is_shared = modes().any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany");
    let has_no_writer = modes().all(|it| it == "ReadOnlyMany");
    lun.is_read_only |= is_shared && (is_claimed_to_read || has_no_writer);
    lun.is_claimed_to_read = is_claimed_to_read;
    Ok(Some(lun))
}

/// How the name ends that udev gives the disk in `/dev/disk/by-path`; that of an adapter may stand before it.
pub fn device_name(portal: &str, iqn: &str, number: u8) -> String {
    format!("ip-{}-iscsi-{iqn}-lun-{number}", portal.replace(['[', ']'], ""))
}

impl Lun {
    /// From here on it is a disk of this host.
    pub fn at(&self, device: &Path) -> Source {
        let path = device.display().to_string();
        match self.fs_type.clone() {
            None => Source::HostPath { path, kind: HostPathKind::BlockDevice },
            Some(fs_type) => Source::FileSystem(Box::new(FileSystem {
                origin: match self.is_claimed_to_read {
                    true => Origin::Lent { path, fs_type },
                    false => Origin::Local { path, fs_type },
                },
                options: self.options.clone(),
                is_read_only: self.is_read_only,
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(mut spec: Value, is_claimed_to_read: bool) -> Result<Lun, String> {
        for (field, usual) in [("targetPortal", "192.0.2.1"), ("iqn", "iqn.2026-01.a:b")] {
            if spec["iscsi"][field].is_null() {
                spec["iscsi"][field] = json!(usual);
            }
        }
        of_volume(&json!({ "spec": spec }), is_claimed_to_read).map(Option::unwrap)
    }

    #[test]
    fn portals_get_their_port_and_name_a_device() {
        let lun = read(
            json!({"iscsi": {"portals": ["san:99", "fd00::1", "[fd00::2]", "[fd00::3]:1"]}}),
            false,
        );
        let expected =
            ["192.0.2.1:3260", "san:99", "[fd00::1]:3260", "[fd00::2]:3260", "[fd00::3]:1"];
        assert_eq!(lun.unwrap().portals, expected);
        assert_eq!(device_name(expected[2], "iqn.a:b", 7), "ip-fd00::1:3260-iscsi-iqn.a:b-lun-7");
    }

    #[test]
    fn a_disk_is_mounted_as_its_volume_and_its_claim_say() {
        for (spec, is_claimed_to_read, expected) in [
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
            let source = read(spec, is_claimed_to_read).unwrap().at(Path::new("/d"));
            let Source::FileSystem(it) = source else { panic!("{source:?}") };
            assert_eq!(it.arguments(Path::new("/at")).join(" "), format!("{expected} -- /d /at"));
        }
        let raw = read(json!({"volumeMode": "Block"}), false).unwrap().at(Path::new("/d"));
        assert_eq!(
            raw,
            Source::HostPath { path: "/d".to_owned(), kind: HostPathKind::BlockDevice }
        );
    }

    #[test]
    fn a_pod_that_only_reads_gives_the_disk_no_file_system_and_no_group() {
        for is_claimed_to_read in [false, true] {
            let lun = read(json!({"accessModes": ["ReadWriteOnce"]}), is_claimed_to_read).unwrap();
            let Source::FileSystem(it) = lun.at(Path::new("/d")) else { panic!("{lun:?}") };
            assert_eq!([it.may_be_made(), it.is_given_to_group()], [!is_claimed_to_read; 2]);
        }
    }

    #[test]
    fn what_is_not_honoured_or_not_well_formed_is_refused_by_name() {
        for (field, value) in [
            ("targetPortal", json!("-o")),
            ("iqn", json!("../../a")),
            ("iscsiInterface", json!("a b")),
            ("fsType", json!("../ext4")),
            ("initiatorName", json!("iqn.2026-01.a:me")),
            ("chapAuthSession", json!(true)),
            ("readOnly", json!(true)),
        ] {
            let why =
                read(json!({"volumeMode": "Block", "iscsi": {field: value}}), false).unwrap_err();
            assert!(why.starts_with(&format!("iscsi.{field}")), "{why}");
        }
    }
}
