//! The leader's part in local volumes: it drives moves, clones, failovers, standbys and the search for copies.
//!
//! ```text
//! PV or Node changed --> queue --> next_step --> Coordinator::perform --> writes of the PV, requests to hosts
//!                          ^--------------- advanced, waiting or failed ---------'
//! ```
//!
//! The state of each volume is in its PV, so this holds nothing that a new leader would miss. While all volumes are
//! idle, it only waits for changes of PVs and Nodes. Its writes and its requests to hosts carry the leader's epoch.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;
use kactor_api::internal_client::InternalClient;
use kactor_json::Value;
use kactor_protocol::LeaderEpoch;
use kactor_protocol::store::Key;
use kactor_runtime::{ActorStartError, ActorSystem};
use kactor_store::StoredObject;
use kactor_text::format::error_chain;
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::transfer::Fence;
use tokio::sync::{Mutex, Semaphore};

pub use self::connector::{ClusterConnector, HostConnector, HostError, MessageConnector};
use self::host_queries::{HostQueries, SurveyProgress};
pub use self::leader_actor::LEADER_ACTOR;
use self::leader_actor::LeaderSetup;
use self::next_step::{NextStep, has_standby, next_step};
use self::queue::StepOutcome;
use self::standbys::StandbyMemory;
use self::state::{Transfer, core};
use crate::selection;

mod connector;
mod copy;
mod failovers;
mod host_client;
mod host_queries;
mod leader_actor;
mod mirrored_move;
mod next_step;
mod phases;
mod pods;
mod queue;
mod standbys;
mod state;
#[cfg(test)]
mod tests;

const CONCURRENT_COPIES_MAX: usize = 2;
const READ_RETRY_MAX: Duration = Duration::from_secs(10);

/// Starts the leader's actors for volumes. `store_id` is the cluster's ID.
pub fn start(
    system: &ActorSystem,
    api: Api,
    store_id: &str,
    hosts: Arc<dyn HostConnector>,
) -> Result<(), ActorStartError> {
    selection::start(api.clone(), store_id);
    leader_actor::start(LeaderSetup {
        system: system.clone(),
        api,
        store_id: store_id.to_owned(),
        hosts,
    })
}

/// Performs the steps of one leader epoch.
struct Coordinator {
    client: InternalClient,
    hosts: Arc<dyn HostConnector>,
    fence: Option<Fence>,
    host_queries: HostQueries,
    /// Separate, so that tenants' clones cannot hold up an administrator's move.
    move_slots: Semaphore,
    clone_slots: Semaphore,
    standby_turn: Mutex<()>,
}

/// What the steps of one volume remember until it is idle. Losing it only repeats requests.
struct VolumeMemory {
    since: Duration,
    /// The attempt of the restore request that its host has heard of.
    announced: Option<u64>,
    search: SurveyProgress,
    standby: StandbyMemory,
}

impl VolumeMemory {
    fn new(now: Duration) -> Self {
        Self {
            since: now,
            announced: None,
            search: SurveyProgress::default(),
            standby: StandbyMemory::default(),
        }
    }
}

/// Parses only an object that may have one of these annotations.
fn parse_if_annotated(stored: &StoredObject, annotations: &[&str]) -> Option<Value> {
    let text = std::str::from_utf8(&stored.value.body).ok()?;
    annotations
        .iter()
        .any(|it| text.contains(*it))
        .then(|| kactor_json::parse(text.as_bytes()))?
        .ok()
}

impl Coordinator {
    fn new(api: Api, hosts: Arc<dyn HostConnector>, fence: Option<Fence>) -> Self {
        let leader_epoch = fence.as_ref().map(|it| LeaderEpoch(it.epoch));
        Self {
            client: InternalClient { api, name: "kactor-volume-transfer", leader_epoch },
            hosts,
            fence,
            host_queries: HostQueries::default(),
            move_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            clone_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            standby_turn: Mutex::default(),
        }
    }

    /// Performs the next step of the PV, as the leader has confirmed it.
    async fn advance(&self, name: &str, memory: &mut VolumeMemory) -> StepOutcome {
        let volume = match self.client.get(core("persistentvolumes").named(name)).await {
            Ok(Some(volume)) => volume,
            Ok(None) => return StepOutcome::Idle,
            Err(status) => {
                let error = format!("failed to read the PV: {}", status.message);
                return StepOutcome::Failed { error, delay_max: READ_RETRY_MAX };
            }
        };
        let Some(step) = next_step(&volume) else { return StepOutcome::Idle };
        let action = step.describe();
        let mut delay_max = step.delay_max(self.now().saturating_sub(memory.since));
        if step.runs_beside_standby() && has_standby(&volume) {
            let outcome = Box::pin(self.keep_standby(name, &mut memory.standby))
                .await
                .unwrap_or_else(|error| {
                    // The volume's host writes the record too.
                    if state::is_conflict(&error) {
                        return StepOutcome::Waiting { delay_max: Duration::from_secs(1) };
                    }
                    let error = format!("failed to keep the standby: {}", error_chain(&error));
                    StepOutcome::Failed { error, delay_max: Duration::from_secs(2) }
                });
            match outcome {
                _ if matches!(step, NextStep::KeepStandby) => return outcome,
                StepOutcome::Advanced => return outcome,
                StepOutcome::Waiting { delay_max: own }
                | StepOutcome::Failed { delay_max: own, .. } => {
                    delay_max = delay_max.min(own);
                }
                StepOutcome::Idle => {}
            }
        }
        match Box::pin(self.perform(volume, step, memory)).await {
            Ok(true) => StepOutcome::Advanced,
            Ok(false) => StepOutcome::Waiting { delay_max },
            Err(error) => {
                let error = format!("failed to {action}: {}", error_chain(&error));
                StepOutcome::Failed { error, delay_max }
            }
        }
    }

    /// Returns whether the volume has advanced.
    async fn perform(
        &self,
        volume: Value,
        step: NextStep,
        memory: &mut VolumeMemory,
    ) -> anyhow::Result<bool> {
        match step {
            NextStep::Transfer(task, record) => {
                let transfer = Transfer { coordinator: self, volume, record: *record };
                transfer.perform(task).await.map(|()| true)
            }
            NextStep::CheckFailover(order) => {
                let result = self.check_failover(&volume, &order).await;
                self.announce_once(&order, memory).await;
                result
            }
            NextStep::AnnounceRestore(order) => {
                self.announce_once(&order, memory).await;
                Ok(false)
            }
            NextStep::SearchCopies(record) => {
                self.survey(&volume, &record, &mut memory.search).await
            }
            NextStep::CheckBackups(check) => self.check_backups(&volume, check).await,
            NextStep::KeepStandby => unreachable!("`advance` has performed it"),
        }
    }

    async fn announce_once(&self, order: &RestoreOrder, memory: &mut VolumeMemory) {
        if memory.announced != Some(order.attempt) && self.announce_restores(&order.host).await {
            memory.announced = Some(order.attempt);
        }
    }

    fn now(&self) -> Duration {
        self.client.api.env().monotonic()
    }

    /// The PV in this host's replica.
    fn stored(&self, name: &str) -> Option<StoredObject> {
        self.client.api.store().get(&Key::new("", "persistentvolumes", "", name).ok()?)
    }
}
