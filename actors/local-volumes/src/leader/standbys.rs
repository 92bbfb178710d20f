//! Collects the facts for `crate::standby`, and carries out what it decides.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::standby::StandbyOperation;
use kactor_store::LEVEL_0_4;
use kactor_volume_model::records::{RestoreOrder, claim_of};
use kactor_volume_model::standby::{StandbyRecord, max_loss_of};

use super::Coordinator;
use super::queue::StepOutcome;
use super::state::{api_error, core};
use crate::standby::{self, StandbyAction, StandbyFacts};

/// Changes of PVs and Nodes end the wait, but those of pods do not.
const LOOK_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_RETRY: Duration = Duration::from_secs(30);

/// What the steps of one volume remember. Losing it only repeats requests.
#[derive(Default)]
pub(super) struct StandbyMemory {
    /// What the standby has heard of: its name, the term and the maximum loss.
    announced: Option<(String, u64, Option<u64>)>,
    /// When the move of the present drain was last requested.
    drained_at: Option<Duration>,
}

impl Coordinator {
    pub(super) async fn keep_standby(
        &self,
        name: &str,
        memory: &mut StandbyMemory,
    ) -> anyhow::Result<StepOutcome> {
        // The volumes of a pod decide by each other's phases.
        let turn = self.standby_turn.lock().await;
        let volumes = self.list("persistentvolumes", LOCAL_PV_NODE_LABEL).await?;
        let is_concerned =
            |it: &&Value| StandbyRecord::of(it).is_some() || max_loss_of(it).is_some();
        let Some(volume) = volumes.iter().find(|it| meta::name(it) == name).filter(is_concerned)
        else {
            return Ok(StepOutcome::Idle);
        };
        let pods = core("pods").in_namespace(&claim_of(volume).namespace);
        let pods = self.client.list(pods, String::new()).await.map_err(api_error)?;
        let (nodes, env) = (self.list("nodes", "").await?, self.client.api.env());
        let facts = StandbyFacts {
            volume,
            volumes: &volumes,
            nodes: &nodes,
            pods: json::list(&pods, "items"),
            is_supported: self.client.api.store().feature_level() >= LEVEL_0_4,
            now: env.wall(),
            random: env.random_u64(),
        };
        let delay_max = match facts.decide() {
            StandbyAction::Wait => {
                memory.drained_at = None;
                LOOK_INTERVAL
            }
            StandbyAction::Poll => POLL_INTERVAL,
            StandbyAction::Move(_)
                if memory.drained_at.is_some_and(|it| self.now() < it + DRAIN_RETRY) =>
            {
                POLL_INTERVAL
            }
            StandbyAction::Move(verdict) => {
                self.apply(volume, verdict).await?;
                memory.drained_at = Some(self.now());
                return Ok(StepOutcome::Advanced);
            }
            StandbyAction::Write(verdict) => {
                let written = crate::plan::annotate(volume, &verdict.annotations);
                self.apply(volume, verdict).await?;
                drop(turn);
                // The end of a move can hide the next step, so nothing else may tell the hosts.
                if let Some(order) = RestoreOrder::of(&written) {
                    self.announce_restores(&order.host).await;
                }
                let standby_of = |it: &Value| StandbyRecord::of(it)?.host;
                if let Some(former) =
                    standby_of(volume).filter(|it| Some(it) != standby_of(&written).as_ref())
                {
                    let _ = self.ask_about_standby(&former, StandbyOperation::Refresh).await; // It also asks by itself.
                }
                return Ok(StepOutcome::Advanced);
            }
            StandbyAction::Withdraw(record) => {
                drop(turn);
                return self.withdraw(volume, &record).await;
            }
        };
        drop(turn);
        let record = StandbyRecord::of(volume).unwrap_or_default();
        let assignment = record.host.map(|it| (it, record.term, record.max_loss_ms));
        // A standby whose disk was replaced has forgotten it.
        let is_news = assignment != memory.announced || record.problem.is_some();
        if let Some((host, ..)) = assignment.as_ref().filter(|_| is_news) {
            // A standby that is down shows in the source's reports.
            if self.ask_about_standby(host, StandbyOperation::Refresh).await.is_err() {
                return Ok(StepOutcome::Waiting { delay_max: delay_max.min(5 * POLL_INTERVAL) });
            }
            memory.announced = assignment;
        }
        Ok(StepOutcome::Waiting { delay_max })
    }

    async fn withdraw(
        &self,
        volume: &Value,
        record: &StandbyRecord,
    ) -> anyhow::Result<StepOutcome> {
        let host = record.host.as_deref().unwrap_or_default();
        let StandbyRecord { term, is_forced, .. } = *record;
        let operation =
            StandbyOperation::Withdraw { volume: meta::name(volume).to_owned(), term, is_forced };
        let outcome = self.ask_about_standby(host, operation).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "a standby does not answer");
            let cause = format!("its standby {host} does not answer, or has no copy");
            kactor_protocol::standby::StandbyOutcome::Unsuitable { cause }
        });
        let env = self.client.api.env();
        let next = standby::withdrawn(volume, record, outcome, env.wall());
        if next == *record {
            return Ok(StepOutcome::Waiting { delay_max: POLL_INTERVAL });
        }
        let _turn = self.standby_turn.lock().await;
        self.apply(volume, standby::write(&next, env.random_u64()))
            .await
            .map(|()| StepOutcome::Advanced)
    }
}
