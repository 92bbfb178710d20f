//! The switch by which a host encrypts what its pods say to those of other hosts: a file in the network's folder.
//!
//! It names the pod networks of the whole cluster, so that a host that starts sends nothing there in clear before it has heard of
//! other nodes. It holds no key: each start draws its own.

use std::io;
use std::path::{Path, PathBuf};

use kactor_plugins::versioned;
use kactor_runtime::env::Disk;
use serde::{Deserialize, Serialize};

use crate::cidr::Cidr;
use crate::whole_file;

/// Where hosts take each other's encrypted packets; UDP.
pub const PORT: u16 = 8473;
/// A Node that encrypts shows its public key by it; sessions pass it on to all others.
pub const KEY_ANNOTATION: &str = "kactor.dev/pod-key";
const FILE: &str = "encryption.json";
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    pod_networks: Vec<String>,
}

fn file(folder: &Path) -> PathBuf {
    folder.join(FILE)
}

/// A file that cannot be read counts: no damage turns encryption off.
pub fn is_on(disk: &dyn Disk, folder: &Path) -> bool {
    disk.exists(&file(folder))
}

/// The cluster's pod networks if it is on.
pub fn read(disk: &dyn Disk, folder: &Path) -> io::Result<Option<Vec<Cidr>>> {
    if !is_on(disk, folder) {
        return Ok(None);
    }
    let path = file(folder);
    let stored: Stored = versioned::parse(&path, &whole_file::read(disk, &path, FILE_BYTES_MAX)?)?;
    let networks: Result<_, _> = stored.pod_networks.iter().map(|it| it.parse::<Cidr>()).collect();
    networks.map(Some).map_err(|it| io::Error::other(format!("{}: {it}", path.display())))
}

/// Turns it on for these pod networks, or off; durable when it returns. The file of a later kactor is refused and stays.
pub async fn write(disk: &dyn Disk, folder: &Path, networks: Option<&[Cidr]>) -> io::Result<()> {
    let path = file(folder);
    let before = is_on(disk, folder).then(|| whole_file::read(disk, &path, FILE_BYTES_MAX));
    let before = before.transpose()?;
    before.iter().try_for_each(|it| versioned::refuse_later(&path, it))?;
    let stored = |it: &[Cidr]| Stored { pod_networks: it.iter().map(Cidr::to_string).collect() };
    match networks.map(|it| versioned::print(&stored(it))).transpose()? {
        same if same == before => Ok(()),
        Some(text) => whole_file::write(disk, &path, &text).await,
        None => {
            disk.remove_file(&path)?;
            disk.sync_dir(folder).await
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_runtime::env::Machine;

    use super::*;

    #[test]
    fn the_switch_is_kept_and_no_damage_turns_it_off() {
        const FIRST: &str = r#"{"version":1,"podNetworks":["10.244.0.0/16","fd00:244::/56"]}"#;
        let (temp, machine) = (tempfile::tempdir().unwrap(), Machine::start());
        let (disk, folder) = (&*machine.env().disk, &temp.path().join("network"));
        let networks = ["10.244.0.0/16", "fd00:244::/56"].map(|it| it.parse().unwrap());
        block_on(write(disk, folder, None)).unwrap();
        assert_eq!(read(disk, folder).unwrap(), None);
        block_on(write(disk, folder, Some(&networks))).unwrap();
        assert_eq!(std::fs::read_to_string(file(folder)).unwrap(), FIRST);
        assert_eq!(read(disk, folder).unwrap().unwrap(), networks);
        for (text, why) in [
            ("", "encryption.json: EOF"),
            (r#"{"podNetworks":["x"]}"#, "encryption.json: `x` is not an IPv4 network"),
            (r#"{"version":2}"#, "encryption.json is of version 2"),
        ] {
            std::fs::write(file(folder), text).unwrap();
            let refused = read(disk, folder).unwrap_err().to_string();
            assert!(is_on(disk, folder) && refused.contains(why), "{refused}");
        }
        assert!(block_on(write(disk, folder, None)).is_err(), "that of a later one stays");
        std::fs::write(file(folder), FIRST).unwrap();
        block_on(write(disk, folder, None)).unwrap();
        assert!(!is_on(disk, folder));
    }
}
