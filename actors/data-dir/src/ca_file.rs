//! The cluster's CAs as this host last saved them. The file exists once a rotation has started, and then supersedes
//! `pki/ca.crt` and `pki/ca.key`. It is one file, so that a crash never separates a certificate from its key.

use std::path::{Path, PathBuf};

use kactor_pki::{CaSet, private_key_hash};
use serde::{Deserialize, Serialize};

use crate::copies::{Copies, ProtectedFile};
use crate::{DataDir, stored_file};

pub const CA_FILE: &str = "ca-rotation.json";
/// Maximum number of CA private keys kept. Old ones are needed after a snapshot restore, because the rotated Secret
/// encryption and token signing keys in the store are encrypted with a key derived from a CA key.
pub(crate) const KEYS_MAX: usize = 32;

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

    /// Parses the file's content; `None` if it is damaged.
    pub fn decode(content: &[u8]) -> Option<Self> {
        stored_file::decode(content)
    }

    /// Returns the intact copy of a control host's file, if it belongs to `cluster`.
    pub fn read_copy(dir: &DataDir, cluster: &str) -> Option<Self> {
        let content = Copies::lock(dir).read(ProtectedFile::RotatedCas, Some(cluster))?;
        stored_file::decode(&content)
    }

    /// Whether a control host's file is from another cluster than `first_key`, the content of `pki/ca.key`. Every
    /// rotation keeps that key until the list is full. A damaged `first_key` proves nothing.
    pub fn is_foreign_to(&self, first_key: &[u8]) -> bool {
        let Some(first) = private_key_hash(&String::from_utf8_lossy(first_key)) else {
            return false;
        };
        self.keys.len() < KEYS_MAX
            && !self.keys.iter().any(|it| private_key_hash(it) == Some(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_first_format() {
        let golden: kactor_json::Value =
            serde_json::from_str(include_str!("formats/ca-rotation.1.json")).unwrap();
        let file: CaFile = kactor_json::from_value(golden.clone()).unwrap();
        assert_eq!(file.ca_set.trusted(), ["THIRD", "SECOND"]);
        assert_eq!(file.ca_set.predecessors().collect::<Vec<_>>(), ["SECOND", "FIRST"]);
        assert_eq!(kactor_json::json!(file), golden);
    }
}
