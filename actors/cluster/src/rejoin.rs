//! Decides whether a control host may rejoin with a new Raft replica. A host needs one if it missed a restore or
//! recovery of the cluster, or if its disk was rolled back. This module does no IO.
//!
//! The restore epoch is a number that increases when the cluster is restored from a backup or recovered from a lost
//! quorum. Only an administrator's command on a stopped host starts a new restore epoch, so a host that is merely
//! partitioned never sees one. Between two clusters, a host only moves to the one with the strictly later restore
//! epoch. The requester validates the response again, so it never discards its store just because the other side
//! requests it.

use kactor_protocol::HostId;
use kactor_protocol::cluster::{Rejoin, RejoinAssignment, RejoinError, ReplaceReplica};

use crate::host::{HostRecord, HostRole};
use crate::origin::OriginKind;

/// The responding host's state, confirmed by its quorum.
#[derive(Debug, Clone, Copy)]
pub struct ResponderState<'a> {
    pub cluster: &'a str,
    pub restore_epoch: u64,
    /// Whether the cluster was restored or recovered; `None` if neither.
    pub origin: Option<OriginKind>,
    pub feature_level: u32,
    /// The requester's record, looked up by name. The connection has authenticated the requester's key.
    pub record: Option<&'a HostRecord>,
}

/// Whether this is a different cluster with the same or a later restore epoch than the requester's. Needs no quorum
/// read.
pub fn is_later_cluster(request: &Rejoin, cluster: &str, epoch: u64) -> bool {
    request.cluster != cluster && epoch >= request.epoch
}

/// Validates a rejoin request. `from` is the authenticated sender.
pub fn check_rejoin(
    request: &Rejoin,
    from: &HostId,
    state: ResponderState<'_>,
) -> Result<(), RejoinError> {
    check_sender(&request.host, from)?;
    if state.restore_epoch == request.epoch {
        return Err(RejoinError::EpochConflict {
            cluster: state.cluster.to_owned(),
            epoch: state.restore_epoch,
        });
    }
    check_record(from, request.feature_level, state)?;
    if state.origin == Some(OriginKind::Recovered) && request.has_quorum {
        return Err(RejoinError::StillHasQuorum);
    }
    Ok(())
}

/// Validates a request to replace a replica whose disk was rolled back, within the same cluster.
pub fn check_replacement(
    request: &ReplaceReplica,
    from: &HostId,
    state: ResponderState<'_>,
) -> Result<(), RejoinError> {
    if request.cluster != state.cluster {
        let reason =
            format!("{from} belongs to cluster {}, not {}", request.cluster, state.cluster);
        return Err(RejoinError::Rejected { reason });
    }
    check_sender(&request.host, from)?;
    check_record(from, request.feature_level, state)
}

fn check_sender(host: &HostId, from: &HostId) -> Result<(), RejoinError> {
    if host == from {
        return Ok(());
    }
    Err(RejoinError::Rejected { reason: format!("{from} may not send requests for {host}") })
}

/// Checks that the requester is recorded as a control host and supports the cluster's feature level (the version that
/// determines which commands the Raft log may contain).
fn check_record(from: &HostId, level: u32, state: ResponderState<'_>) -> Result<(), RejoinError> {
    let Some(record) = state.record.filter(|it| !it.leaving) else {
        return Err(RejoinError::Unknown);
    };
    if record.role != HostRole::Control {
        let reason = format!("{from} is a {} of this cluster", record.role);
        return Err(RejoinError::Rejected { reason });
    }
    if level < state.feature_level {
        return Err(RejoinError::TooOld { cluster: state.feature_level, ours: level });
    }
    Ok(())
}

/// The requesting host's state, used to validate a response.
#[derive(Debug, Clone, Copy)]
pub struct RequesterState<'a> {
    pub cluster: &'a str,
    pub restore_epoch: u64,
    /// SHA-256 of the host's copy of the cluster keys.
    pub keys_hash: &'a [u8; 32],
}

/// The reason why this host does not accept an assignment.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignmentError {
    #[error(
        "the peer assigned a replica in epoch {epoch} of cluster {cluster}, but this host is already in epoch \
         {own_epoch} of cluster {own_cluster}"
    )]
    NotLater { epoch: u64, cluster: String, own_epoch: u64, own_cluster: String },
    #[error(
        "failed to rejoin: the peer belongs to a different cluster, or has not seen the latest restore (cluster \
         {cluster})"
    )]
    OtherCluster { cluster: String },
    #[error(
        "cluster {cluster} has different keys than this host; run `kactor down && kactor recover --join-again` here \
         and `kactor leave --host NAME` with this host's name on a control host of that cluster, then join with a token"
    )]
    OtherKeys { cluster: String },
    #[error("the response lists no control host to replicate from")]
    NoControlHost,
}

/// Validates an assignment that moves this host to a later restore epoch.
pub fn accept_rejoin(
    assignment: &RejoinAssignment,
    requester: RequesterState<'_>,
) -> Result<(), AssignmentError> {
    if assignment.cluster == requester.cluster || assignment.epoch <= requester.restore_epoch {
        return Err(AssignmentError::NotLater {
            epoch: assignment.epoch,
            cluster: assignment.cluster.clone(),
            own_epoch: requester.restore_epoch,
            own_cluster: requester.cluster.to_owned(),
        });
    }
    check_assignment(assignment, requester)
}

/// Validates the assignment of a new replica in the same cluster.
pub fn accept_replacement(
    assignment: &RejoinAssignment,
    requester: RequesterState<'_>,
) -> Result<(), AssignmentError> {
    if assignment.cluster != requester.cluster || assignment.epoch < requester.restore_epoch {
        return Err(AssignmentError::OtherCluster { cluster: assignment.cluster.clone() });
    }
    check_assignment(assignment, requester)
}

fn check_assignment(
    assignment: &RejoinAssignment,
    requester: RequesterState<'_>,
) -> Result<(), AssignmentError> {
    if assignment.keys_hash != *requester.keys_hash {
        return Err(AssignmentError::OtherKeys { cluster: assignment.cluster.clone() });
    }
    if !assignment.peers.iter().any(|it| it.kind == kactor_protocol::cluster::HostKind::Control) {
        return Err(AssignmentError::NoControlHost);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
