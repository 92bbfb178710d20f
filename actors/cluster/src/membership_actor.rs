//! Applies the membership changes that `decide_membership_change` returns, one at a time, fenced by the leader epoch.
//!
//! The actor runs on every control host and is idle unless that host is the leader. After a failure the next change is
//! computed from the current state; only the diagnostics for `inspect` are kept.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::json;
use kactor_protocol::ErrorChain;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId};
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_runtime::prelude::*;
use kactor_runtime::report;
use kactor_store::{Command, MembershipControl, MembershipError};

use crate::membership_policy::{MembershipChange, MembershipInput, decide_membership_change};
use crate::records::{ClusterRecords, RecordError};

/// The actor's registry name.
pub const MEMBERSHIP: &str = "membership";
/// How often membership is reconciled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a failed change.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one reconcile.
enum MembershipOutcome {
    NotLeader,
    NoChange,
    Applied(MembershipChange),
    Failed(MembershipChange, ChangeError),
}

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("timed out after {} s", CHANGE_TIMEOUT.as_secs())]
    Timeout,
}

pub struct MembershipActor {
    records: ClusterRecords,
    members: Arc<dyn MembershipControl>,
    own_replica: ReplicaId,
    /// The leader epoch and its start (monotonic time), if this replica is the leader.
    leadership: Option<(LeaderEpoch, Duration)>,
    n_steps: u64,
    last_step: Option<String>,
    last_failure: Option<String>,
}

impl MembershipActor {
    pub fn new(
        records: ClusterRecords,
        members: Arc<dyn MembershipControl>,
        own_replica: ReplicaId,
    ) -> Self {
        let (n_steps, last_step, last_failure) = (0, None, None);
        Self { records, members, own_replica, leadership: None, n_steps, last_step, last_failure }
    }

    fn env(&self) -> &Env {
        self.records.store().env()
    }

    fn reconcile_after(&self, ctx: &mut Context<Self>, delay: Duration) {
        let delay = self.env().sleep(delay);
        ctx.spawn(delay.into_actor(self).map(|(), actor, ctx| actor.reconcile(ctx)));
    }

    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        let now = self.env().monotonic();
        let current_epoch = self.records.store().leadership().current().local_epoch;
        self.leadership = match (current_epoch, self.leadership) {
            (Some(epoch), Some((previous_epoch, since))) if epoch == previous_epoch => {
                Some((epoch, since))
            }
            (Some(epoch), _) => Some((epoch, now)),
            (None, paused) => paused, // The epoch may resume, and its time must not start again.
        };
        let leadership = self.leadership.filter(|_| current_epoch.is_some());
        let (records, members, own_replica) =
            (self.records.clone(), self.members.clone(), self.own_replica);
        let result = async move {
            let Some((epoch, since)) = leadership else { return MembershipOutcome::NotLeader };
            let leader_for = now.saturating_sub(since);
            let Some(change) = next_change(&records, &*members, own_replica, leader_for) else {
                return MembershipOutcome::NoChange;
            };
            tracing::info!(%change, "changing Raft membership");
            match apply_change(&records, &*members, epoch, &change).await {
                Ok(()) => MembershipOutcome::Applied(change),
                Err(error) => MembershipOutcome::Failed(change, error),
            }
        };
        ctx.spawn(
            result.into_actor(self).map(|result, actor, ctx| actor.handle_outcome(result, ctx)),
        );
    }

    fn handle_outcome(&mut self, result: MembershipOutcome, ctx: &mut Context<Self>) {
        if !matches!(result, MembershipOutcome::Failed(..)) {
            report::success();
        }
        let delay = match result {
            MembershipOutcome::NotLeader | MembershipOutcome::NoChange => POLL_INTERVAL,
            MembershipOutcome::Applied(change) => {
                self.n_steps += 1;
                self.last_step = Some(change.to_string());
                Duration::ZERO
            }
            MembershipOutcome::Failed(change, error) => {
                let error = ErrorChain(&error).to_string();
                tracing::warn!(%change, error, "failed to change Raft membership; will retry");
                report::attempt("failed to change Raft membership", Some(&error));
                self.last_failure = Some(format!("{change}: {error}"));
                RETRY_DELAY
            }
        };
        self.reconcile_after(ctx, delay);
    }
}

fn next_change(
    records: &ClusterRecords,
    members: &dyn MembershipControl,
    own_replica: ReplicaId,
    leader_for: Duration,
) -> Option<MembershipChange> {
    let level = records.store().shared_state().read().feature_level();
    decide_membership_change(MembershipInput {
        hosts: &records.hosts(),
        unreadable: &records.unreadable_hosts(),
        members: &members.state(),
        leader: own_replica,
        leader_duration: leader_for,
        feature_level: level,
        min_host_level: records.min_host_level(),
        cluster: records.cluster(),
    })
}

async fn apply_change(
    records: &ClusterRecords,
    members: &dyn MembershipControl,
    epoch: LeaderEpoch,
    change: &MembershipChange,
) -> Result<(), ChangeError> {
    let store = records.store();
    let deadline = Deadline::after(store.env().monotonic(), CHANGE_TIMEOUT);
    let step = async {
        match change {
            MembershipChange::AddLearner { id, host } => members.add_learner(*id, host).await?,
            MembershipChange::SetVoters { voters, .. } => {
                members.set_voters(voters.clone()).await?
            }
            MembershipChange::RemoveLearner { id } => members.remove_learner(*id).await?,
            MembershipChange::TransferLeadership { to } => members.transfer_leader(*to).await?,
            MembershipChange::DeleteHost { host } => {
                records.delete_host(host, epoch, deadline).await?
            }
            MembershipChange::SetMinHostLevel { level } => {
                records.set_min_host_level(*level, epoch, deadline).await?
            }
            MembershipChange::RaiseLevel { level } => {
                let now = store.env().wall();
                store.submit(Command::SetFeatureLevel { now, level: *level }, deadline).await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        biased;
        result = step => result,
        () = store.env().clock.sleep_until(deadline.at()) => Err(ChangeError::Timeout),
    }
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.reconcile(ctx);
    }
}

impl Inspect for MembershipActor {
    const KIND: &'static str = "Membership";

    fn state(&self) -> kactor_json::Value {
        json!({
            // Whether this host is the Raft leader.
            "leads": self.records.store().leadership().current().local_epoch.is_some(),
            "steps": self.n_steps,
            "last_step": self.last_step,
            // Hosts that are skipped because their records cannot be read.
            "left_alone": self.records.unreadable_hosts().values().map(ToString::to_string).collect::<Vec<_>>(),
            "last_failure": self.last_failure,
        })
    }
}
