//! The on-disk setting that enables encryption of pod traffic between hosts: a file in the network directory.
//!
//! The file lists the cluster's pod CIDRs, so that a starting host sends no plaintext to them before it has learned
//! about the other nodes. It holds no key: a new one is generated at each start.

use std::io;
use std::path::{Path, PathBuf};

pub use kactor_model::well_known::POD_KEY_ANNOTATION as KEY_ANNOTATION;
use kactor_plugins::versioned;
use kactor_runtime::env::Disk;
use serde::{Deserialize, Serialize};

use crate::atomic_file;
use crate::cidr::Cidr;

/// UDP port on which hosts receive encrypted pod traffic.
pub const PORT: u16 = 8473;
const FILE: &str = "encryption.json";
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptionFile {
    pod_networks: Vec<String>,
}

fn file_path(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

/// Returns whether encryption is enabled. An unreadable file counts as enabled, so corruption never disables it.
pub fn is_enabled(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&file_path(dir))
}

/// Returns the cluster's pod CIDRs if encryption is enabled.
pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Vec<Cidr>>> {
    if !is_enabled(disk, dir) {
        return Ok(None);
    }
    let path = file_path(dir);
    let stored: EncryptionFile =
        versioned::parse(&path, &atomic_file::read(disk, &path, FILE_BYTES_MAX)?)?;
    let networks: Result<_, _> = stored.pod_networks.iter().map(|it| it.parse::<Cidr>()).collect();
    networks.map(Some).map_err(|it| io::Error::other(format!("{}: {it}", path.display())))
}

/// Durably enables encryption for `networks`, or disables it for `None`. Fails without a change if a newer kactor wrote
/// the file.
pub async fn write(disk: &dyn Disk, dir: &Path, networks: Option<&[Cidr]>) -> io::Result<()> {
    let path = file_path(dir);
    let before = is_enabled(disk, dir).then(|| atomic_file::read(disk, &path, FILE_BYTES_MAX));
    let before = before.transpose()?;
    before.iter().try_for_each(|it| versioned::reject_newer(&path, it))?;
    let stored =
        |it: &[Cidr]| EncryptionFile { pod_networks: it.iter().map(Cidr::to_string).collect() };
    match networks.map(|it| versioned::serialize(&stored(it))).transpose()? {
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
        let networks = ["10.244.0.0/16", "fd00:244::/56"].map(|it| it.parse().unwrap());
        block_on(write(disk, dir, None)).unwrap();
        assert_eq!(read(disk, dir).unwrap(), None);
        block_on(write(disk, dir, Some(&networks))).unwrap();
        assert_eq!(std::fs::read_to_string(file_path(dir)).unwrap(), VERSION_1);
        assert_eq!(read(disk, dir).unwrap().unwrap(), networks);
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
