//! Cluster membership messages: host announcements, rejoining and address discovery.
//!
//! A control host is a control-plane host with a Raft replica. A host record is a host's entry in the replicated store.
//! The feature level is a version number that determines which commands may be written to the Raft log. The restore
//! epoch increases with every restore from a snapshot or recovery from a lost quorum.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::address::HostId;
use crate::ids::ReplicaId;
use crate::time::Timestamp;

/// The address at which this host reached a control host when it joined, if that is not the recorded one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvedAddress {
    pub host: HostId,
    pub address: SocketAddr,
    /// The proof is outdated once the record has another address.
    pub recorded: SocketAddr,
}

/// Reports a worker's address and version. The reply lists the control hosts.
///
/// A worker sends this about itself to the `hosts` actor on any control host every few seconds. An overloaded receiver
/// rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceHost {
    pub host: HostId,
    /// The `IP:PORT` at which the host listens, on both TCP and UDP.
    pub address: String,
    pub version: String,
    /// The highest feature level that the host supports.
    pub feature_level: u32,
    pub started_at: Timestamp,
}

/// The control hosts known to the replying host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHosts {
    pub peers: Vec<KnownPeer>,
}

/// Another host of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    pub host: HostId,
    pub kind: HostKind,
    /// The `IP:PORT` at which the host listens, on both TCP and UDP.
    pub address: String,
    /// SHA-256 of the host's public key.
    pub key_hash: [u8; 32],
}

/// A host's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostKind {
    Control,
    Worker,
}

/// Why a host announcement was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AnnounceError {
    #[error("the host has left the cluster or was removed from it")]
    Left,
    #[error("{reason}")]
    Rejected { reason: String },
    #[error("the cluster is unavailable: {reason}")]
    Unavailable { reason: String },
}

/// Checks whether the receiver's cluster supersedes the sender's. After a restore or recovery the cluster has a new ID
/// and a higher restore epoch, and the stores of the other hosts are obsolete.
///
/// A control host sends this about itself to the `rejoin` actor on any connected control host, even if its host record
/// belongs to the previous cluster. An overloaded receiver rejects it, and the sender retries every few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejoin {
    pub host: HostId,
    /// The ID of the cluster that the sender's store belongs to.
    pub cluster: String,
    pub epoch: u64,
    /// Whether a quorum of that cluster is responding.
    pub has_quorum: bool,
    /// The `IP:PORT` at which the host listens, on both TCP and UDP.
    pub address: String,
    pub version: String,
    /// The highest feature level that the host supports.
    pub feature_level: u32,
    pub started_at: Timestamp,
}

/// What the sender of `Rejoin` must do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejoinReply {
    /// Nothing: the receiver is in the same cluster, or in an earlier restore epoch.
    Stay,
    /// Move the store aside and start as a new member with these parameters.
    Join(RejoinAssignment),
}

/// The parameters with which a host joins the cluster that superseded its previous cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinAssignment {
    pub cluster: String,
    /// The restore epoch. After a restore or recovery it must be higher than the sender's; otherwise the sender does
    /// not rejoin.
    pub epoch: u64,
    pub replica: ReplicaId,
    /// The control hosts.
    pub peers: Vec<KnownPeer>,
    pub pod_cidr: String,
    pub service_cidr: String,
    /// SHA-256 of the cluster's keys. The sender only rejoins if it holds the same keys.
    pub keys_hash: [u8; 32],
}

/// Why a host cannot rejoin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RejoinError {
    #[error(
        "the remote cluster was restored or recovered and does not know this host; run `kactor down \
             && kactor recover --join-again` here, then join with a token"
    )]
    Unknown,
    #[error(
        "the remote cluster (`{cluster}`) and this host's cluster both started epoch {epoch}: two hosts \
             were restored. `kactor status` shows how to choose the cluster to keep"
    )]
    EpochConflict { cluster: String, epoch: u64 },
    #[error(
        "the remote host was recovered from a lost quorum, but this host's cluster still has a quorum; \
             `kactor status` shows how to choose the cluster to keep"
    )]
    StillHasQuorum,
    #[error(
        "the remote cluster is at feature level {cluster}, but this kactor supports up to {ours}; upgrade \
             kactor on this host"
    )]
    TooOld { cluster: u32, ours: u32 },
    #[error("{reason}")]
    Rejected { reason: String },
    #[error("the remote cluster is unavailable: {reason}")]
    Unavailable { reason: String },
}

/// Requests a new replica ID in the same cluster for a control host whose disk was rolled back. Such a replica must no
/// longer take part in Raft. The old replica is removed from the membership once the new one has caught up.
///
/// A control host sends this about itself to the `rejoin` actor on any connected control host. An overloaded receiver
/// rejects it, and the sender retries every few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceReplica {
    pub host: HostId,
    pub cluster: String,
    /// The replica to replace.
    pub replica: ReplicaId,
    /// The `IP:PORT` at which the host listens, on both TCP and UDP.
    pub address: String,
    pub version: String,
    /// The highest feature level that the host supports.
    pub feature_level: u32,
    pub started_at: Timestamp,
}

/// Requests the addresses of the control hosts that the receiver is connected to. Used when the sender's host records
/// are stale: all control hosts may have changed address while the sender was down.
///
/// Any host may send this to the address discovery actor (`whereabouts`) on any connected host. If the receiver is
/// overloaded, the sender retries every few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindHosts {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindHostsReply {
    pub hosts: Vec<FoundHost>,
}

/// A control host and the address at which it is currently connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundHost {
    pub host: HostId,
    /// The `IP:PORT` at which the host listens, on both TCP and UDP.
    pub address: String,
}
