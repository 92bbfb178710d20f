//! The cluster's CAs as this host last saved them. The file exists once a rotation has started, and then supersedes
//! `pki/ca.crt` and `pki/ca.key`. It is one file, so that a crash never separates a certificate from its key.

use std::path::{Path, PathBuf};

use kactor_gateway::pki::CaSet;
use serde::{Deserialize, Serialize};

use super::{DataDir, stored_file};

pub const CA_FILE: &str = "ca-rotation.json";

/// The content of `ca-rotation.json`. It has no `Debug`, so that the keys cannot reach a log.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaFile {
    pub ca_set: CaSet,
    /// The private keys of the current and earlier CAs, in PEM. A worker has none.
    pub keys: Vec<String>,
}

impl CaFile {
    pub fn control_path(dir: &DataDir) -> PathBuf {
        dir.pki().join(CA_FILE)
    }

    pub fn worker_path(dir: &DataDir) -> PathBuf {
        dir.host_dir().join(CA_FILE)
    }

    pub fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let advice = "`kactor up` repairs the file or says what to do";
        stored_file::read(path, advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_first_format() {
        let golden: kactor_json::Value =
            serde_json::from_str(include_str!("../formats/ca-rotation.1.json")).unwrap();
        let file: CaFile = kactor_json::from_value(golden.clone()).unwrap();
        assert_eq!(file.ca_set.trusted(), ["THIRD", "SECOND"]);
        assert_eq!(file.ca_set.predecessors().collect::<Vec<_>>(), ["SECOND", "FIRST"]);
        assert_eq!(kactor_json::json!(file), golden);
    }
}
