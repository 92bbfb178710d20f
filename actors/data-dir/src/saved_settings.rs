//! The values of `--cluster-domain` and `--tls-san`, which later starts reuse and joining hosts inherit, and the
//! CIDRs of a restored snapshot.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::copies::ProtectedFile;
use crate::tls_san::TlsSan;
use crate::{DataDir, stored_file};

pub const DEFAULT_CLUSTER_DOMAIN: &str = "cluster.local";
/// The optional field of a join response that holds these settings. Earlier versions ignore it.
pub const JOIN_RESPONSE_FIELD: &str = "settings";

/// The content of `settings.json`. The file exists only once a setting has had another value than its default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SavedSettings {
    pub cluster_domain: String,
    pub tls_sans: Vec<TlsSan>,
    /// A restored snapshot's CIDRs, unless they are the defaults. They apply only until the host has `hosts.json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_pod_cidr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_service_cidr: Option<String>,
}

impl Default for SavedSettings {
    fn default() -> Self {
        Self {
            cluster_domain: DEFAULT_CLUSTER_DOMAIN.to_owned(),
            tls_sans: Vec::new(),
            restored_pod_cidr: None,
            restored_service_cidr: None,
        }
    }
}

impl SavedSettings {
    fn path(dir: &DataDir) -> PathBuf {
        ProtectedFile::Settings.path(dir)
    }

    pub fn read(dir: &DataDir) -> anyhow::Result<Self> {
        let advice = "`kactor up` repairs the file or says what to do";
        Ok(stored_file::read(&Self::path(dir), advice)?.unwrap_or_default())
    }

    /// Writes the file if the settings have changed.
    pub fn save(&self, dir: &DataDir) -> anyhow::Result<()> {
        if Self::read(dir)? == *self {
            return Ok(());
        }
        ProtectedFile::Settings.write(dir, &stored_file::encode(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let tls_sans =
            vec![TlsSan::Dns("api.example.com".to_owned()), TlsSan::Ip([192, 0, 2, 7].into())];
        let settings = SavedSettings {
            cluster_domain: "edge.example".to_owned(),
            tls_sans,
            ..SavedSettings::default()
        };
        kactor_test_support::stored_file::check_first_format(
            include_str!("formats/settings.1.json"),
            &settings,
        );
    }
}
