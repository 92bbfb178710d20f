//! Membership changes in `ModelLog`, the simulator's simplified replacement for Raft. A change is an ordinary entry,
//! with no joint-consensus phase.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use kactor_store::{MemberProgress, MembershipControl, MembershipError, MembershipState};

use super::{ModelPayload, ModelReplica};

/// Timeout for a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl ModelReplica {
    fn check_leader(&self) -> Result<(), MembershipError> {
        let leader = self.log.lock().live_leader();
        if leader == Some(self.id) { Ok(()) } else { Err(MembershipError::NotLeader { leader }) }
    }

    async fn change(&self, payload: ModelPayload) -> Result<(), MembershipError> {
        self.check_leader()?;
        let appended = self.append(self.id, payload);
        let reply = appended.ok_or(MembershipError::NotLeader { leader: None })?;
        match select(reply, self.log.env.sleep(CHANGE_TIMEOUT)).await {
            Either::Left((Ok(_), _)) => Ok(()),
            Either::Left((Err(_), _)) => Err(MembershipError::NotLeader { leader: None }),
            Either::Right(_) => Err(MembershipError::NoQuorum),
        }
    }

    fn reject(reason: String) -> Result<(), MembershipError> {
        Err(MembershipError::Rejected { reason })
    }
}

#[async_trait]
impl MembershipControl for ModelReplica {
    fn state(&self) -> MembershipState {
        let now = self.log.env.monotonic();
        let model = self.log.lock();
        let is_leader = model.live_leader() == Some(self.id);
        let progress = model.replicas.iter().filter(|_| is_leader).map(|(id, it)| {
            let since_contact =
                it.running.as_ref().map(|it| now.saturating_sub(it.leader_contact_at));
            (*id, MemberProgress { matched_index: it.applied_index, since_last_ack: since_contact })
        });
        MembershipState {
            voters: vec![model.voters.clone()],
            hosts: model.replicas.iter().map(|(id, it)| (*id, it.host.clone())).collect(),
            is_committed: true,
            progress: progress.collect(),
            last_index: model.last_index(),
        }
    }

    async fn add_learner(&self, id: ReplicaId, host: &HostId) -> Result<(), MembershipError> {
        self.change(ModelPayload::AddLearner(id, host.clone())).await
    }

    async fn set_voters(&self, voters: BTreeSet<ReplicaId>) -> Result<(), MembershipError> {
        let unknown = {
            let model = self.log.lock();
            voters.iter().find(|it| !model.replicas.contains_key(it)).copied()
        };
        match unknown {
            Some(id) => Self::reject(format!("replica {} is not a member", id.0)),
            None if voters.is_empty() => Self::reject("the set of voters is empty".to_owned()),
            None => self.change(ModelPayload::SetVoters(voters)).await,
        }
    }

    async fn remove_learner(&self, id: ReplicaId) -> Result<(), MembershipError> {
        if self.state().is_voter(id) {
            return Self::reject(format!("replica {} is a voter", id.0));
        }
        self.change(ModelPayload::Remove(id)).await
    }

    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), MembershipError> {
        self.check_leader()?;
        let now = self.log.env.monotonic();
        let is_eligible = {
            let model = self.log.lock();
            to != self.id && model.voters.contains(&to) && model.has_quorum(to)
        };
        if !is_eligible {
            return Self::reject(format!("replica {} is not another voter with a quorum", to.0));
        }
        // The new leader takes over all pending entries, so none is lost.
        self.log.lock().become_leader(to, now);
        self.log.wakeup.notify_one();
        Ok(())
    }
}
