//! The controller of the cluster's hosts. It applies the changes that `decide_membership_change` returns, one at a time,
//! fenced by the leader epoch, and tells hosts of their new roles.
//!
//! The actor runs on every control host and is idle unless that host is the leader. After a failure the next change is
//! computed from the current state; only the diagnostics for `inspect` are kept.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_json::json;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId};
use kactor_protocol::roles::{AssignRole, AssignedRole, ControlSecrets, RoleProgress, RoleRefusal};
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_protocol::{ErrorChain, HostId};
use kactor_runtime::env::{BoxFuture, Env};
use kactor_runtime::prelude::*;
use kactor_runtime::report;
use kactor_store::{Command, MembershipControl, MembershipError};

use crate::host::{HostRole, control_peers};
use crate::membership_policy::{
    MembershipChange, MembershipInput, decide_membership_change, hosts_to_assign,
};
use crate::records::{ClusterRecords, RecordError};
use crate::role_actor::ask_host;

/// The actor's registry name.
pub const MEMBERSHIP: &str = "membership";
/// How often membership is reconciled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a failed change.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a host is told of its new role.
const ASSIGN_INTERVAL: Duration = Duration::from_secs(1);
/// Writes wait during a transfer of leadership, so one that keeps failing or is undone must be rare.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(15);

/// Returns what a promoted host needs, or why it cannot be read.
pub type ControlSecretsFn = Arc<dyn Fn() -> Result<ControlSecrets, String> + Send + Sync>;
/// Removes the control plane's label from the Node of a demoted host.
pub type UnlabelFn =
    Arc<dyn Fn(HostId, LeaderEpoch) -> BoxFuture<Result<(), String>> + Send + Sync>;

/// What the controller acts through.
#[derive(Clone)]
pub struct MembershipContext {
    pub system: ActorSystem,
    pub records: ClusterRecords,
    pub members: Arc<dyn MembershipControl>,
    pub own_replica: ReplicaId,
    pub control_secrets: ControlSecretsFn,
    pub unlabel: UnlabelFn,
}

/// What the leader does in one reconcile.
enum MembershipStep {
    Change(MembershipChange),
    Assign(Vec<HostId>),
}

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("failed to remove the Node's role label: {0}")]
    Unlabel(String),
    #[error("failed to read the keys for a new control host: {0}")]
    Secrets(String),
    #[error("{host} cannot take its new role")]
    Refused { host: HostId, source: RoleRefusal },
    #[error("timed out after {} s", CHANGE_TIMEOUT.as_secs())]
    Timeout,
}

pub struct MembershipActor {
    context: MembershipContext,
    /// The leader epoch and its start (monotonic time), if this replica is the leader.
    leadership: Option<(LeaderEpoch, Duration)>,
    /// The earliest monotonic times of the next such steps.
    assign_at: Duration,
    hand_over_at: Duration,
    n_steps: u64,
    last_step: Option<String>,
    last_failure: Option<String>,
}

impl MembershipActor {
    pub fn new(context: MembershipContext) -> Self {
        Self {
            context,
            leadership: None,
            assign_at: Duration::ZERO,
            hand_over_at: Duration::ZERO,
            n_steps: 0,
            last_step: None,
            last_failure: None,
        }
    }

    fn env(&self) -> &Env {
        self.context.records.store().env()
    }

    fn reconcile_after(&self, ctx: &mut Context<Self>, delay: Duration) {
        let delay = self.env().sleep(delay);
        ctx.spawn(delay.into_actor(self).map(|(), actor, ctx| actor.reconcile(ctx)));
    }

    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        let now = self.env().monotonic();
        let current_epoch = self.context.records.store().leadership().current().local_epoch;
        self.leadership = match (current_epoch, self.leadership) {
            (Some(epoch), Some((previous_epoch, since))) if epoch == previous_epoch => {
                Some((epoch, since))
            }
            (Some(epoch), _) => Some((epoch, now)),
            (None, paused) => paused, // The epoch may resume, and its time must not start again.
        };
        let leadership = self.leadership.filter(|_| current_epoch.is_some());
        let step = leadership.and_then(|(_, since)| self.next_step(now, now.saturating_sub(since)));
        let Some((step, epoch)) = step.zip(current_epoch) else {
            report::success();
            return self.reconcile_after(ctx, POLL_INTERVAL);
        };
        let context = self.context.clone();
        let result = async move {
            let result = context.run(epoch, &step).await;
            (step, result)
        };
        ctx.spawn(result.into_actor(self).map(|(step, result), actor, ctx| {
            let delay = actor.record_result(&step, result);
            actor.reconcile_after(ctx, delay);
        }));
    }

    fn next_step(&mut self, now: Duration, leader_duration: Duration) -> Option<MembershipStep> {
        let MembershipContext { records, members, own_replica, .. } = &self.context;
        let may_hand_over = now >= self.hand_over_at;
        let input = MembershipInput {
            hosts: &records.hosts(),
            unreadable: &records.unreadable_hosts(),
            members: &members.state(),
            leader: *own_replica,
            leader_duration,
            feature_level: records.store().feature_level(),
            min_host_level: records.min_host_level(),
            cluster: records.cluster(),
            maintenance: &if may_hand_over { records.maintenance() } else { BTreeMap::new() },
            is_tolerance_expected: records.is_tolerance_expected(),
        };
        if let Some(change) = decide_membership_change(input) {
            if matches!(change, MembershipChange::HandOverLeadership { .. }) {
                self.hand_over_at = now + HAND_OVER_INTERVAL;
            }
            tracing::info!(%change, "changing Raft membership");
            return Some(MembershipStep::Change(change));
        }
        let hosts = hosts_to_assign(input);
        if hosts.is_empty() || now < self.assign_at {
            return None;
        }
        self.assign_at = now + ASSIGN_INTERVAL;
        Some(MembershipStep::Assign(hosts))
    }

    /// Returns the delay until the next reconcile.
    fn record_result(
        &mut self,
        step: &MembershipStep,
        result: Result<(), ChangeError>,
    ) -> Duration {
        let description = match step {
            MembershipStep::Change(change) => change.to_string(),
            MembershipStep::Assign(_) => "telling hosts of their new roles".to_owned(),
        };
        let Err(error) = result else {
            report::success();
            self.n_steps += 1;
            self.last_step = Some(description);
            return Duration::ZERO;
        };
        let error = ErrorChain(&error).to_string();
        tracing::warn!(change = %description, error, "failed to change Raft membership; will retry");
        report::attempt("failed to change Raft membership", Some(&error));
        self.last_failure = Some(format!("{description}: {error}"));
        RETRY_DELAY
    }
}

impl MembershipContext {
    async fn run(&self, epoch: LeaderEpoch, step: &MembershipStep) -> Result<(), ChangeError> {
        let env = self.records.store().env();
        let deadline = Deadline::after(env.monotonic(), CHANGE_TIMEOUT);
        let run = async {
            match step {
                MembershipStep::Change(change) => self.apply(epoch, change, deadline).await,
                MembershipStep::Assign(hosts) => {
                    let assignments = hosts.iter().map(|it| self.assign(epoch, it, deadline));
                    join_all(assignments).await.into_iter().collect()
                }
            }
        };
        tokio::select! {
            biased;
            result = run => result,
            () = env.clock.sleep_until(deadline.at()) => Err(ChangeError::Timeout),
        }
    }

    async fn apply(
        &self,
        epoch: LeaderEpoch,
        change: &MembershipChange,
        deadline: Deadline,
    ) -> Result<(), ChangeError> {
        let Self { records, members, .. } = self;
        match change {
            MembershipChange::AddLearner { id, host } => members.add_learner(*id, host).await?,
            MembershipChange::SetVoters { voters, .. } => {
                members.set_voters(voters.clone()).await?
            }
            MembershipChange::RemoveLearner { id } => members.remove_learner(*id).await?,
            MembershipChange::TransferLeadership { to }
            | MembershipChange::HandOverLeadership { to } => members.transfer_leader(*to).await?,
            MembershipChange::ExpectTolerance => records.expect_tolerance(deadline).await?,
            MembershipChange::MakeWorker { host } => {
                records.make_worker(host, epoch, deadline).await?
            }
            MembershipChange::FinishPromotion { host } => {
                records.finish_role_change(host, HostRole::Control, epoch, deadline).await?
            }
            MembershipChange::DeleteHost { host } => {
                records.delete_host(host, epoch, deadline).await?
            }
            MembershipChange::SetMinHostLevel { level } => {
                records.set_min_host_level(*level, epoch, deadline).await?
            }
            MembershipChange::RaiseLevel { level } => {
                let now = records.store().env().wall();
                let command = Command::SetFeatureLevel { now, level: *level };
                records.store().submit(command, deadline).await?;
            }
        }
        Ok(())
    }

    /// A host that does not answer is no error here, because `kactor status` reports it.
    async fn assign(
        &self,
        epoch: LeaderEpoch,
        host: &HostId,
        deadline: Deadline,
    ) -> Result<(), ChangeError> {
        let Self { system, records, .. } = self;
        // A deposed leader must not send the keys to a host whose promotion was canceled.
        records.store().read_index(deadline).await.map_err(RecordError::from)?;
        let record = records.host(host).filter(|it| it.next_role == Some(it.role) && !it.leaving);
        let Some(record) = record else { return Ok(()) };
        let role = match record.replica {
            Some(replica) => {
                let secrets = (self.control_secrets)().map_err(ChangeError::Secrets)?;
                AssignedRole::Control { replica, secrets }
            }
            None => AssignedRole::Worker,
        };
        let cluster = records.cluster().to_owned();
        let peers = control_peers(&records.hosts(), &cluster);
        match ask_host(system, host, AssignRole { cluster, role, peers }).await {
            Ok(Ok(RoleProgress::Running)) if record.role == HostRole::Worker => {
                (self.unlabel)(host.clone(), epoch).await.map_err(ChangeError::Unlabel)?;
                Ok(records.finish_role_change(host, HostRole::Worker, epoch, deadline).await?)
            }
            Ok(Err(source)) => Err(ChangeError::Refused { host: host.clone(), source }),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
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
            "leads": self.context.records.store().leadership().current().local_epoch.is_some(),
            "steps": self.n_steps,
            "last_step": self.last_step,
            // Hosts that are skipped because their records cannot be read.
            "left_alone": self.context.records.unreadable_hosts().values().map(ToString::to_string).collect::<Vec<_>>(),
            "last_failure": self.last_failure,
        })
    }
}
