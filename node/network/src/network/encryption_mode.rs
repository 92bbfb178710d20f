//! Whether this host encrypts pod traffic now. The host decides that from its flags and the cluster's setting.

use kactor_json::Value;
use kactor_runtime::watch;
use parking_lot::Mutex;
use serde::Deserialize;

use super::NodeNetwork;
use super::problems::NetworkComponent;
use crate::encryption::{ClusterEncryption, EncryptionSettings};

#[derive(Clone)]
pub(super) struct EncryptionMode {
    /// While set, no pod packet leaves or enters in plaintext.
    pub(super) settings: Option<EncryptionSettings>,
    /// Why the host does not encrypt although it must. It then has no key and no peers.
    pub(super) refusal: Option<String>,
}

pub(super) struct EncryptionState {
    mode: Mutex<EncryptionMode>,
    of_cluster: watch::Sender<Option<ClusterEncryption>>,
}

impl EncryptionState {
    pub(super) fn new(settings: Option<EncryptionSettings>) -> Self {
        let mode = Mutex::new(EncryptionMode { settings, refusal: None });
        Self { mode, of_cluster: watch::Sender::new(None) }
    }

    pub(super) fn mode(&self) -> EncryptionMode {
        self.mode.lock().clone()
    }

    /// A missing chunk changes nothing, because a control host of 0.2 sends none.
    pub(super) fn receive(&self, chunk: Option<&Value>) -> Result<(), String> {
        if let Some(chunk) = chunk {
            let setting = ClusterEncryption::deserialize(chunk).map_err(|it| it.to_string())?;
            self.of_cluster.send_replace(Some(setting));
        }
        Ok(())
    }
}

impl NodeNetwork {
    /// `None` until a control host has sent the setting.
    pub fn cluster_encryption(&self) -> watch::Receiver<Option<ClusterEncryption>> {
        self.encryption.of_cluster.subscribe()
    }

    pub fn can_encrypt(&self) -> bool {
        self.cni.is_none()
    }

    /// Saves nothing. A `refusal` cuts the pods off from other hosts, or with CNI plugins makes the node not ready.
    pub fn set_encryption(&self, settings: Option<EncryptionSettings>, refusal: Option<String>) {
        self.problems.set(NetworkComponent::EncryptionRefusal, refusal.clone());
        let settings = settings.filter(|_| self.can_encrypt());
        *self.encryption.mode.lock() = EncryptionMode { settings, refusal };
        self.request_sync();
    }
}
