//! The admin API's response to `kactor rotate ca`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CaRotationProgress {
    /// Whether the requested operation is complete. If not, the request must be repeated.
    pub is_done: bool,
    /// The connected hosts that do not use the current CAs yet, each with the reason.
    pub waiting_for: BTreeMap<String, String>,
    /// The hosts that are not connected.
    pub offline: Vec<String>,
    /// Whether an earlier CA was ever revoked.
    pub has_revoked: bool,
}
