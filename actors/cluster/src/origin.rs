//! Records that a cluster was restored or recovered. Other hosts check this before they discard their own data.

use bytes::Bytes;
use kactor_protocol::Timestamp;
use kactor_protocol::ids::{TraceId, Uid};
use kactor_protocol::store::{Key, KeyError, Precondition, Propose, StoreValue, Write};
use kactor_store::Command;
use serde::{Deserialize, Serialize};

use crate::host::GROUP;

/// Whether the cluster was restored or recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OriginKind {
    /// An administrator restored a snapshot.
    Restored,
    /// An administrator declared the quorum permanently lost (`kactor recover`).
    Recovered,
}

/// The record of the last restore or recovery. Its store key (`began`) and its JSON field names (`how`, `former`) are
/// kept for compatibility with released versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterOrigin {
    #[serde(rename = "how")]
    pub kind: OriginKind,
    pub at: Timestamp,
    /// The previous cluster ID.
    #[serde(rename = "former")]
    pub previous_cluster: String,
}

impl ClusterOrigin {
    pub fn key() -> Result<Key, KeyError> {
        Key::new(GROUP, "cluster", "", "began")
    }

    /// The command that writes this record into a state that is not being served yet.
    pub fn command(&self, uid: Uid) -> Result<Command, KeyError> {
        let body = serde_json::to_vec(self).expect("the record serializes to JSON");
        let value = StoreValue { storage_version: 1, flags: 0, uid, body: Bytes::from(body) };
        let write = Write::Put {
            key: Self::key()?,
            precondition: Precondition::None,
            value,
            expires_at: None,
        };
        let writes = vec![write];
        let propose =
            Propose { leader_epoch: None, guards: Vec::new(), writes, trace: TraceId::NONE };
        Ok(Command::Transact { now: self.at, proposal: propose })
    }
}
