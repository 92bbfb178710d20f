//! The file with which `kactor snapshot restore` tells the next start to restore lost volumes (`restore-volumes.json`).

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, stored_file};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryMarker {
    /// The host that saved the snapshot, if this blank host takes its place under whatever name it is started with.
    pub replaced_host: Option<String>,
    /// The new host for the volumes of each old one. It overrides `replaced_host`.
    pub hosts: BTreeMap<String, String>,
}

fn path(dir: &DataDir) -> PathBuf {
    dir.root().join("restore-volumes.json")
}

impl RecoveryMarker {
    pub(crate) fn read(dir: &DataDir) -> anyhow::Result<Option<Self>> {
        stored_file::read(&path(dir), "delete it, and run `kactor volume restore --lost`")
    }

    pub fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        stored_file::write(&path(dir), self)
    }

    pub fn remove(dir: &DataDir) -> anyhow::Result<()> {
        remove_durably(&path(dir))
    }

    /// Returns the host on which the volumes of `old_host` are restored.
    pub(crate) fn new_host<'a>(&'a self, old_host: &'a str, this_host: &'a str) -> &'a str {
        match self.hosts.get(old_host) {
            Some(host) => host,
            None if self.replaced_host.as_deref() == Some(old_host) => this_host,
            None => old_host,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format_and_maps_hosts() {
        let hosts = BTreeMap::from([("b".to_owned(), "y".to_owned())]);
        let marker = RecoveryMarker { replaced_host: Some("a".to_owned()), hosts };
        let golden = include_str!("formats/restore-volumes.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &marker);
        assert_eq!(["a", "b", "c"].map(|it| marker.new_host(it, "x")), ["x", "y", "c"]);
    }
}
