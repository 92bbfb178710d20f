//! Installs a new version of the cluster's CAs on a control host.

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_data_dir::DataDir;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_json::Value;

use crate::ca_sync::{CaUpdate, LocalCas};

pub struct ControlCas {
    pub pki: SharedPki,
    pub dir: DataDir,
}

impl LocalCas for ControlCas {
    fn saved(&self) -> (u64, String) {
        let ca_set = self.pki.ca_set();
        (ca_set.version, ca_set.trusted().concat())
    }

    /// Fails until the admin kubeconfig also has the current CA, so that revoking the old CA never leaves this host's
    /// administrator without credentials.
    fn applied_version(&self) -> anyhow::Result<u64> {
        self.pki.apply()?;
        let (ca_set, path) = (self.pki.ca_set(), self.dir.kubeconfig());
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let kubeconfig: Value = serde_saphyr::from_str(&text).unwrap_or_default();
        let ca = &kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"];
        ensure!(
            ca_set.version == 0 || *ca == STANDARD.encode(&ca_set.signing),
            "{} does not have the current CA yet",
            path.display()
        );
        Ok(ca_set.version.min(self.pki.applied_version()))
    }

    /// A control host issues its own certificates.
    fn csrs(&self) -> Vec<String> {
        Vec::new()
    }

    fn install(&self, update: CaUpdate) -> anyhow::Result<()> {
        self.pki.adopt(update.file)
    }
}
