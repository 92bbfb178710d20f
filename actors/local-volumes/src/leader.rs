//! The leader's actor for local volumes: it drives moves, clones, failovers and the survey, and tells hosts about restores.
//!
//! The state of each volume is in its PV, so this holds nothing that a new leader would miss. While all volumes are
//! idle, it only waits for changes of PVs and Nodes. Its writes and its requests to hosts carry the leader's epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kactor_api::Api;
use kactor_api::internal_client::InternalClient;
use kactor_json::Value;
use kactor_model::volume_transfer::{TransferPhase, VolumeTransfer};
use kactor_model::well_known::{RESTORE_ANNOTATION, SURVEY_ANNOTATION, TRANSFER_ANNOTATION};
use kactor_protocol::LeaderEpoch;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec};
use kactor_store::{Leadership, MirrorEvent, MirrorWatch, StoredObject, WatchItem};
use kactor_text::format::error_chain;
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::survey::{BACKUP_CHECK_ANNOTATION, BackupCheck, SurveyRecord};
use kactor_volume_model::transfer::Fence;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::host_client::{HostConnector, KubeletConnector};
use self::inquiries::{Inquiries, SurveyProgress};
use self::state::{Transfer, api_error, core};
use crate::evidence::is_released;
use crate::{failover, selection};

mod copy;
mod failovers;
mod host_client;
mod inquiries;
mod phases;
mod pods;
mod state;

const TASK: TaskSpec = TaskSpec::new(
    "volumes/leader",
    Executor::Control,
    "moves and clones volumes and finds their newest copies, on the leader",
)
.without_time_limit();
#[cfg(test)]
mod tests;

const VOLUMES_PREFIX: &str = "//persistentvolumes/";
const CONCURRENT_COPIES_MAX: usize = 2;
/// A retry that has run for this long is copying data, so the error before it no longer counts.
const RECOVERED_AFTER: Duration = Duration::from_secs(45);
const RELIST_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_STEP: Duration = Duration::from_secs(1);
/// In units of `RETRY_STEP`. A clone that is retried is copied again, so it waits longer.
const RETRY_STEPS_MAX: u32 = 10;
const COPY_RETRY_STEPS_MAX: u32 = 300;
const CHECK_RETRY_STEPS_MAX: u32 = 60;

struct Coordinator {
    client: InternalClient,
    hosts: Arc<dyn HostConnector>,
    fence: Option<Fence>,
    inquiries: Inquiries,
    /// Separate, so that tenants' clones cannot hold up an administrator's move.
    move_slots: Semaphore,
    clone_slots: Semaphore,
    /// By PV, so that one transfer's success does not hide another's failure.
    errors: Mutex<BTreeMap<String, String>>,
}

/// What the leader does for a volume. A volume without such a state is idle, or waits for the user's choice.
enum VolumeWork {
    Survey(Box<SurveyRecord>),
    Transfer(Box<VolumeTransfer>),
    Restore(Box<RestoreOrder>),
    CheckBackups(BackupCheck),
}

impl VolumeWork {
    fn of(volume: &Value) -> Option<Self> {
        let survey = SurveyRecord::of(volume);
        // A clone from the snapshot waits for the survey. A move that is requested meanwhile fails on the hold.
        if let Some(transfer) =
            VolumeTransfer::of(volume).filter(|it| it.is_move() || survey.is_none())
        {
            return Some(Self::Transfer(Box::new(transfer)));
        }
        if let Some(order) = RestoreOrder::of(volume).filter(|_| !is_released(volume)) {
            return Some(Self::Restore(Box::new(order)));
        }
        if survey.is_none() && !is_released(volume) {
            return BackupCheck::of(volume).map(Self::CheckBackups);
        }
        survey
            .filter(|it| !it.is_diverged() || is_released(volume))
            .map(|it| Self::Survey(Box::new(it)))
    }
}

/// Starts the leader's actors for volumes. `store_id` is the cluster's ID.
pub fn start(api: Api, store_id: &str, hosts: Arc<dyn HostConnector>) {
    selection::start(api.clone(), store_id);
    let store_id = store_id.to_owned();
    api.env().clone().start_task(TASK, move || LeaderTask {
        leadership: api.store().leadership(),
        api: api.clone(),
        store_id: store_id.clone(),
        hosts: hosts.clone(),
    });
}

/// On the leader, one activation lasts for the epoch. The PVs hold all progress, so the next one resumes the work.
struct LeaderTask {
    leadership: Leadership,
    api: Api,
    store_id: String,
    hosts: Arc<dyn HostConnector>,
}

impl Task for LeaderTask {
    async fn activate(&mut self) -> TaskResult {
        let Self { leadership, api, store_id, hosts } = self;
        report::show("isLeader", leadership.current().local_epoch.is_some());
        report::show("activeVolumes", 0_usize);
        let Some(epoch) = leadership.current().local_epoch else { return Ok(Next::OnChange) };
        let fence = Fence { store: store_id.clone(), epoch: epoch.0 };
        let coordinator = Coordinator::new(api.clone(), hosts.clone(), Some(fence));
        report::success();
        let epoch_end = async {
            // The steps are fenced, so they go on while the lease has only lapsed.
            let replica = Some(api.store().status().replica);
            loop {
                let state = leadership.changed().await?;
                if state.local_epoch.map_or(state.leader != replica, |it| it != epoch) {
                    break;
                }
            }
            Some(Next::After(Duration::ZERO))
        };
        tokio::select! {
            biased;
            next = epoch_end => Ok(next.unwrap_or(Next::Stop)),
            () = coordinator.supervise() => Ok(Next::After(RELIST_INTERVAL)),
            () = coordinator.watch_summaries() => Ok(Next::After(RELIST_INTERVAL)),
            () = coordinator.check_copies() => Ok(Next::After(RELIST_INTERVAL)),
        }
    }

    async fn changed(&mut self) {
        if self.leadership.changed().await.is_none() {
            std::future::pending().await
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

fn work_of(stored: &StoredObject) -> Option<VolumeWork> {
    VolumeWork::of(&parse_if_annotated(
        stored,
        &[TRANSFER_ANNOTATION, SURVEY_ANNOTATION, RESTORE_ANNOTATION, BACKUP_CHECK_ANNOTATION],
    )?)
}

impl Coordinator {
    fn new(api: Api, hosts: Arc<dyn HostConnector>, fence: Option<Fence>) -> Self {
        let leader_epoch = fence.as_ref().map(|it| LeaderEpoch(it.epoch));
        Self {
            client: InternalClient { api, name: "kactor-volume-transfer", leader_epoch },
            hosts,
            fence,
            inquiries: Inquiries::default(),
            move_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            clone_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            errors: Mutex::default(),
        }
    }

    /// Drives every PV that has work, until the watch ends.
    async fn supervise(&self) {
        let store = self.client.api.store();
        let Ok(mut watch) = store.watch(VOLUMES_PREFIX, store.revision()) else { return };
        let mut found: Vec<String> = Vec::new();
        MirrorWatch::new(VOLUMES_PREFIX).drain(store, |event| {
            if let MirrorEvent::Put(stored) = event
                && work_of(stored).is_some()
            {
                found.push(stored.key.name().to_owned());
            }
        });
        let mut active = BTreeSet::new();
        let mut tasks: FuturesUnordered<BoxFuture<'_, String>> = FuturesUnordered::new();
        loop {
            for name in std::mem::take(&mut found) {
                if active.insert(name.clone()) {
                    tasks.push(self.drive(name).boxed());
                }
            }
            report::show("activeVolumes", active.len());
            tokio::select! {
                biased;
                item = watch.next() => match item {
                    Ok(WatchItem::Change(change)) => {
                        if change.current.as_ref().and_then(work_of).is_some() {
                            found.push(change.key.name().to_owned());
                        }
                    }
                    Ok(WatchItem::Progress(_)) => {}
                    Err(kactor_store::WatchClosed::Slow) => watch.resume(),
                    Err(_) => return,
                },
                Some(name) = tasks.next() => {
                    active.remove(&name);
                    self.report(&name, None);
                    self.inquiries.check_wanted.notify_one();
                    // The next transfer may have been requested while this one was ending.
                    if self.stored(&name).as_ref().and_then(work_of).is_some() {
                        found.push(name);
                    }
                }
            }
        }
    }

    /// Returns `name` once that PV has no work.
    async fn drive(&self, name: String) -> String {
        let (mut n_steps, mut announced) = (1, None);
        let mut progress = SurveyProgress::new(self.client.api.env().monotonic());
        loop {
            let mut n_steps_max = RETRY_STEPS_MAX;
            // Whether the volume has advanced.
            let result = match self.client.get(core("persistentvolumes").named(&name)).await {
                Err(status) => Err(api_error(status)),
                Ok(None) => return name,
                Ok(Some(volume)) => match VolumeWork::of(&volume) {
                    None => return name,
                    Some(VolumeWork::Survey(record)) => {
                        if progress.is_early(self.client.api.env().monotonic()) {
                            n_steps_max = 1;
                        }
                        self.survey(&volume, &record, &mut progress).await
                    }
                    Some(VolumeWork::CheckBackups(check)) => {
                        n_steps_max = CHECK_RETRY_STEPS_MAX;
                        // The hosts' copies must not wait for the bucket.
                        self.inquiries.check_wanted.notify_one();
                        self.check_backups(&volume, check).await
                    }
                    Some(VolumeWork::Restore(order)) => {
                        let mut result = Ok(false);
                        if failover::is_pending(&volume, &order) {
                            n_steps_max = 1; // Pods that have outlasted a partition serve again at once.
                            result = self.check_failover(&volume, &order).await;
                        }
                        if announced != Some(order.attempt)
                            && self.announce_orders(&order.host).await
                        {
                            announced = Some(order.attempt);
                        }
                        result
                    }
                    Some(VolumeWork::Transfer(record)) => {
                        if !record.is_move() && record.phase == TransferPhase::Copying {
                            n_steps_max = COPY_RETRY_STEPS_MAX;
                        }
                        let transfer = Transfer { coordinator: self, volume, record: *record };
                        self.attempt(&name, Box::pin(transfer.advance())).await.map(|()| true)
                    }
                },
            };
            let result = result.map_err(|it| error_chain(&it));
            self.report(&name, result.clone().err());
            match result {
                Ok(true) => {
                    n_steps = 1;
                    continue;
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(
                        volume = name,
                        error,
                        "failed to move, clone or check a volume; will retry"
                    );
                }
            }
            self.wait_for_change(&name, n_steps.min(n_steps_max)).await;
            n_steps = (n_steps * 2).min(n_steps_max);
        }
    }

    /// Waits for at least one step, and for at most `n_steps`.
    async fn wait_for_change(&self, name: &str, n_steps: u32) {
        let revision = || self.stored(name).map(|it| it.modified);
        let before = revision();
        for _ in 0..n_steps {
            self.client.api.env().sleep(RETRY_STEP).await;
            if revision() != before {
                return;
            }
        }
    }

    fn report(&self, name: &str, error: Option<String>) {
        let mut errors = self.errors.lock();
        match error {
            Some(error) => errors.insert(name.to_owned(), error),
            None => errors.remove(name),
        };
        let result = errors.first_key_value().map_or(Ok(()), |(name, error)| {
            Err(format!("failed to move, clone or check volume {name}: {error}"))
        });
        report::result(result);
    }

    async fn attempt<T>(&self, name: &str, mut work: BoxFuture<'_, T>) -> T {
        tokio::select! {
            biased;
            output = &mut work => return output,
            () = self.client.api.env().sleep(RECOVERED_AFTER) => self.report(name, None),
        }
        work.await
    }

    /// The PV in this host's replica.
    fn stored(&self, name: &str) -> Option<StoredObject> {
        let key = kactor_protocol::store::Key::new("", "persistentvolumes", "", name).ok()?;
        self.client.api.store().get(&key)
    }
}
