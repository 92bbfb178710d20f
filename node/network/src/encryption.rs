//! The on-disk setting that enables encryption of pod traffic between hosts: a file in the network directory.
//!
//! The file lists the cluster's pod CIDRs, so that a starting host sends no plaintext to them before it has learned
//! about the other nodes. It holds no key: a new one is generated at each start.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

pub use kactor_model::well_known::POD_KEY_ANNOTATION as KEY_ANNOTATION;
use kactor_plugins::versioned;
use kactor_runtime::env::Disk;
use serde::{Deserialize, Serialize};

use crate::atomic_file;
use crate::cidr::Cidr;
use crate::nat::Nat;

/// UDP port on which hosts receive encrypted pod traffic.
pub const PORT: u16 = 8473;
/// The name of `ClusterEncryption` in the `Policies` watch, to which no API object can add it. 0.2 skips it.
pub const CLUSTER_CHUNK: &str = "encryption";
const FILE: &str = "encryption.json";
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptionFile {
    pod_networks: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nat: Option<String>,
}

/// The settings of a host that encrypts pod traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionSettings {
    /// The networks from which pod CIDRs are allocated.
    pub cluster_cidrs: Vec<Cidr>,
    pub nat: Nat,
}

/// The cluster's setting, of which the file is this host's copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterEncryption {
    /// The control hosts that have turned it on.
    pub required_by: BTreeSet<String>,
}

impl ClusterEncryption {
    pub fn is_on(&self) -> bool {
        !self.required_by.is_empty()
    }
}

fn file_path(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

/// Returns whether encryption is enabled. An unreadable file counts as enabled, so corruption never disables it.
pub fn is_enabled(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&file_path(dir))
}

/// Returns the settings if encryption is enabled.
pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<EncryptionSettings>> {
    if !is_enabled(disk, dir) {
        return Ok(None);
    }
    let path = file_path(dir);
    let stored: EncryptionFile =
        versioned::parse(&path, &atomic_file::read(disk, &path, FILE_BYTES_MAX)?)?;
    let networks: Result<Vec<Cidr>, _> =
        stored.pod_networks.iter().map(|it| it.parse::<Cidr>()).collect();
    let invalid = |error: String| io::Error::other(format!("{}: {error}", path.display()));
    let nat = stored.nat.as_deref().map_or(Ok(Nat::Off), str::parse::<Nat>);
    Ok(Some(EncryptionSettings {
        cluster_cidrs: networks.map_err(|it| invalid(it.to_string()))?,
        nat: nat.map_err(|it| invalid(it.to_string()))?,
    }))
}

/// Durably enables encryption, or disables it for `None`. Fails without a change if a newer kactor wrote the file.
pub async fn write(
    disk: &dyn Disk,
    dir: &Path,
    settings: Option<&EncryptionSettings>,
) -> io::Result<()> {
    let path = file_path(dir);
    let before = is_enabled(disk, dir).then(|| atomic_file::read(disk, &path, FILE_BYTES_MAX));
    let before = before.transpose()?;
    before.iter().try_for_each(|it| versioned::reject_newer(&path, it))?;
    let stored = |it: &EncryptionSettings| EncryptionFile {
        pod_networks: it.cluster_cidrs.iter().map(Cidr::to_string).collect(),
        nat: it.nat.to_stored(),
    };
    match settings.map(|it| versioned::serialize(&stored(it))).transpose()? {
        contents if contents == before => Ok(()),
        Some(text) => atomic_file::write(disk, &path, &text).await,
        None => {
            disk.remove_file(&path)?;
            disk.sync_dir(dir).await
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn persists_setting_and_corruption_does_not_disable_it() {
        const VERSION_1: &str = r#"{"version":1,"podNetworks":["10.244.0.0/16","fd00:244::/56"]}"#;
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let (disk, dir) = (&*runtime.env().disk, &temp.path().join("network"));
        let networks = ["10.244.0.0/16", "fd00:244::/56"].map(|it| it.parse::<Cidr>().unwrap());
        block_on(write(disk, dir, None)).unwrap();
        assert_eq!(read(disk, dir).unwrap(), None);
        let with_nat = VERSION_1.replace('}', r#","nat":"outbound"}"#);
        for (nat, text) in [(Nat::Off, VERSION_1), (Nat::Outbound, with_nat.as_str())] {
            let settings = EncryptionSettings { cluster_cidrs: networks.to_vec(), nat };
            block_on(write(disk, dir, Some(&settings))).unwrap();
            assert_eq!(std::fs::read_to_string(file_path(dir)).unwrap(), text);
            assert_eq!(read(disk, dir).unwrap(), Some(settings));
        }
        for (text, expected) in [
            ("", "encryption.json: EOF"),
            (r#"{"podNetworks":["x"]}"#, "encryption.json: `x` is not an IPv4 network"),
            (r#"{"version":2}"#, "encryption.json has version 2"),
        ] {
            std::fs::write(file_path(dir), text).unwrap();
            let error = read(disk, dir).unwrap_err().to_string();
            assert!(is_enabled(disk, dir) && error.contains(expected), "{error}");
        }
        assert!(
            block_on(write(disk, dir, None)).is_err(),
            "a newer version's file is not overwritten"
        );
        std::fs::write(file_path(dir), VERSION_1).unwrap();
        block_on(write(disk, dir, None)).unwrap();
        assert!(!is_enabled(disk, dir));
    }
}
