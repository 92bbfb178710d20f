//! The `clusterTrustBundle` and `podCertificate` sources of a projected volume. The agent fetches their content.

use std::collections::BTreeMap;

use kactor_json::Value;
use serde::Deserialize;

/// Selects ClusterTrustBundles, either by `name` or by `signer_name` and `label_selector`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TrustBundleSource {
    pub name: Option<String>,
    pub signer_name: Option<String>,
    /// Null selects nothing, and an empty selector everything.
    #[serde(default)]
    pub label_selector: Value,
    #[serde(default)]
    pub optional: bool,
    pub path: String,
}

/// A private key and a certificate for it. A file whose path is empty is not written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PodCertificateSource {
    pub signer_name: String,
    pub key_type: String,
    pub max_expiration_seconds: Option<u32>,
    pub user_annotations: BTreeMap<String, String>,
    pub credential_bundle_path: String,
    pub key_path: String,
    pub certificate_chain_path: String,
}

/// The content of one volume's sources of these two types, by path. The API does not let them share a path.
pub type CertificateFiles = BTreeMap<String, String>;

impl PodCertificateSource {
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        let paths = [&self.credential_bundle_path, &self.key_path, &self.certificate_chain_path];
        paths.into_iter().filter(|it| !it.is_empty())
    }

    /// Returns the files for a key and a certificate chain, both in PEM.
    pub fn files(&self, key: &str, chain: &str) -> CertificateFiles {
        let mut files = CertificateFiles::from([
            (self.credential_bundle_path.clone(), format!("{key}{chain}")),
            (self.key_path.clone(), key.to_owned()),
            (self.certificate_chain_path.clone(), chain.to_owned()),
        ]);
        files.remove("");
        files
    }
}
