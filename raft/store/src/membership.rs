//! The interface to Raft membership: voters, learners and their replication progress.
//!
//! `actors/cluster` decides which hosts should be members; the log makes each change safe (joint consensus, Raft §6). A
//! member is identified by its replica ID and host name. Addresses are not stored in the log, so a host may change
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;

/// The latest membership known to this replica, whether committed or not.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MembershipState {
    /// One set of voters, or two during a membership change (joint consensus).
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The host of every member, voter or learner.
    pub hosts: BTreeMap<ReplicaId, HostId>,
    /// False while a membership change is in progress.
    pub is_committed: bool,
    /// The replication progress of each member. Only the leader has it.
    pub progress: BTreeMap<ReplicaId, MemberProgress>,
    /// The last index of this replica's log.
    pub last_index: u64,
}

impl MembershipState {
    pub fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.iter().any(|it| it.contains(&id))
    }

    /// Members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = (ReplicaId, &HostId)> {
        self.hosts.iter().filter(|(id, _)| !self.is_voter(**id)).map(|(id, host)| (*id, host))
    }
}

/// A member's replication progress, as known to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberProgress {
    /// The last index known to be durable on the member.
    pub matched_index: u64,
    /// Time since the member's last response, or `None` if it has never responded to this leader.
    pub since_last_ack: Option<Duration>,
}

/// The reason a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this replica is not the leader")]
    NotLeader { leader: Option<ReplicaId> },
    #[error("another membership change is in progress")]
    Busy,
    #[error("membership change rejected: {reason}")]
    Rejected { reason: String },
    #[error("a quorum of replicas is not responding")]
    NoQuorum,
    #[error("the store stopped")]
    Stopped,
}

/// Changes the Raft membership. The methods succeed only on the leader and return once the change is committed.
#[async_trait]
pub trait MembershipControl: Send + Sync {
    fn state(&self) -> MembershipState;

    /// Starts replicating to a new non-voting member. Does not wait for it to catch up.
    async fn add_learner(&self, id: ReplicaId, host: &HostId) -> Result<(), MembershipError>;

    /// Replaces the set of voters in one joint-consensus change. Former voters become learners.
    async fn set_voters(&self, voters: BTreeSet<ReplicaId>) -> Result<(), MembershipError>;

    /// Removes a non-voting member.
    async fn remove_learner(&self, id: ReplicaId) -> Result<(), MembershipError>;

    /// Transfers leadership to replica `to`. Returns once this replica is no longer the leader, or fails with the
    /// reason that the transfer did not happen.
    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), MembershipError>;
}
