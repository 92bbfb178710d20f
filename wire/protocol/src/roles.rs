//! The messages that turn a worker into a control host, and back. Only an administrator starts such a change.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::{HostKind, KnownPeer};
use crate::ids::ReplicaId;

/// Asks whether the receiver could run in a role. It changes nothing.
///
/// The control host that got the administrator's request sends this to the `role` actor of the host in question. An
/// overloaded receiver rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRole {
    pub role: HostKind,
}

/// Makes the receiver restart in the role that its host record has, unless it runs in that role already.
///
/// The leader sends this to the `role` actor of a host whose role is changing, every second until the host runs in it.
/// An overloaded receiver rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignRole {
    /// The ID of the sender's cluster.
    pub cluster: String,
    pub role: AssignedRole,
    /// The control hosts.
    pub peers: Vec<KnownPeer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignedRole {
    Worker,
    Control { replica: ReplicaId, secrets: ControlSecrets },
}

/// The cluster's keys and the settings that only control hosts may read, as the JSON that the receiver saves.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlSecrets(pub Bytes);

/// Omits the content, so that it is never logged.
impl fmt::Debug for ControlSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ControlSecrets(..)")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleProgress {
    /// The host has saved an assignment, and is about to restart.
    Restarting,
    /// The host runs in the assigned role.
    Running,
}

/// Why a host cannot take a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct RoleRefusal {
    pub reason: String,
}
