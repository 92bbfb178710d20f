//! The file with which `snapshot restore` and `recover` tell the next start to survey volumes, and whether it
//! may be a trial (`restore-volumes.json`).

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, stored_file};
use kactor_snapshots::trial::TrialCondition;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryMarker {
    /// The host that saved the snapshot, if this blank host takes its place under whatever name it is started with.
    pub replaced_host: Option<String>,
    /// The new host for the volumes of each old one. It overrides `replaced_host`.
    pub hosts: BTreeMap<String, String>,
    /// `None` if this host takes the cluster's place in any case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<TrialCondition>,
}

pub(crate) fn path(dir: &DataDir) -> PathBuf {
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

    /// Keeps a marker that no start has used yet.
    pub fn ensure(dir: &DataDir) -> anyhow::Result<()> {
        if path(dir).exists() { Ok(()) } else { Self::default().write(dir) }
    }

    /// The new host for the volumes of each old one.
    pub(crate) fn replaced_hosts(&self, this_host: &str) -> BTreeMap<String, String> {
        let own = self.replaced_host.clone().map(|it| (it, this_host.to_owned()));
        own.into_iter().chain(self.hosts.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format_and_maps_hosts() {
        let hosts = BTreeMap::from([("b".to_owned(), "y".to_owned())]);
        let marker = RecoveryMarker { replaced_host: Some("a".to_owned()), hosts, trial: None };
        let golden = include_str!("formats/restore-volumes.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &marker);
        assert_eq!(format!("{:?}", marker.replaced_hosts("x")), r#"{"a": "x", "b": "y"}"#);
    }

    #[test]
    fn reads_the_conditions_of_a_trial() {
        let addresses = vec!["192.0.2.1:6443".parse().unwrap()];
        let conditions = [
            TrialCondition::Always,
            TrialCondition::OriginalRuns { addresses, ca: "CA".to_owned() },
        ];
        let mut lines = include_str!("formats/restore-volumes-trial.1.jsonl").lines();
        for condition in conditions {
            let marker = RecoveryMarker { trial: Some(condition), ..RecoveryMarker::default() };
            kactor_test_support::stored_file::check_first_format(lines.next().unwrap(), &marker);
        }
    }
}
