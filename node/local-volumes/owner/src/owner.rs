//! What the owner's operations share, and how one gets its turn on a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use kactor_json::Value;
use kactor_protocol::node_calls::ClusterIds;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::{ActorSystem, watch};
use kactor_volume_model::records::RestoreOrder;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::jobs::{BackupQueue, Jobs};
use crate::operations::Operations;
use crate::ports::OwnerSetup;
use crate::standby::state::Standbys;
use crate::states::{Activity, Ticket, VolumeStates};
use crate::store::{Store, Volume};
use crate::transfers::Transfers;
use crate::work_schedule::{Work, WorkResult, WorkSchedule};

/// What the node agent has reported.
#[derive(Default)]
pub(crate) struct Observations {
    /// This host's PVs, by name.
    pub volumes: BTreeMap<String, Value>,
    pub is_listed: bool,
    /// The Node's UID and the owner's annotations on it.
    pub node: [String; 3],
    /// The pods that have come to the gate and were not released.
    pub pods: BTreeSet<String>,
}

/// The part that outlives a restart of the actor.
pub(crate) struct Host {
    pub env: Env,
    pub setup: OwnerSetup,
    pub store: Store,
    pub states: watch::Sender<VolumeStates>,
    pub observed: Mutex<Observations>,
    pub work_schedule: Mutex<WorkSchedule>,
    pub work_schedule_changed: Notify,
}

impl Host {
    pub fn new(env: Env, setup: OwnerSetup) -> Arc<Self> {
        Arc::new(Self {
            env,
            store: Store::new(setup.disk.clone(), setup.root.clone(), &setup.host),
            setup,
            states: watch::Sender::new(VolumeStates::default()),
            observed: Mutex::default(),
            work_schedule: Mutex::default(),
            work_schedule_changed: Notify::new(),
        })
    }

    pub fn wake(&self, work: Work) {
        self.wake_after(work, Duration::ZERO);
    }

    pub fn wake_after(&self, work: Work, delay: Duration) {
        self.work_schedule.lock().add(work, self.env.monotonic() + delay);
        self.work_schedule_changed.notify_one();
    }

    pub fn change_states<T>(&self, change: impl FnOnce(&mut VolumeStates) -> T) -> T {
        let mut result = None;
        self.states.send_modify(|states| result = Some(change(states)));
        result.expect("the change has run")
    }

    pub async fn wait_for_states(&self, condition: impl FnMut(&VolumeStates) -> bool) {
        let mut states = self.states.subscribe();
        let _ = states.wait_for(condition).await; // This host has the sender.
    }
}

/// An operation's place in the states of its volumes. Dropping it ends the operation and its reservations.
pub(crate) struct Permit {
    host: Arc<Host>,
    pub ticket: Ticket,
}

impl Permit {
    pub fn check(&self) -> anyhow::Result<()> {
        match self.host.states.borrow().cancellation(self.ticket) {
            Some(reason) => Err(anyhow!("gave up: {reason}")),
            None => Ok(()),
        }
    }

    /// Drops `work` if the operation is canceled. It must not change the disk through `on_disk`, which would go on.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            () = self.host.wait_for_states(|it| it.cancellation(self.ticket).is_some()) => {
                Err(self.check().expect_err("a cancellation is final"))
            }
            result = work => Ok(result),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.host.change_states(|it| it.finish(self.ticket));
    }
}

/// One life of the actor.
pub(crate) struct Owner {
    pub host: Arc<Host>,
    pub started_at: Duration,
    pub cluster: Mutex<Option<ClusterIds>>,
    /// The orders for this host as of the last list, by volume.
    pub orders: Mutex<BTreeMap<String, RestoreOrder>>,
    pub jobs: Jobs,
    pub backups: BackupQueue,
    pub transfers: Transfers,
    pub standbys: Standbys,
    pub operations: watch::Sender<Operations>,
    /// Each restore takes a process with its memory.
    pub restore_turn: tokio::sync::Mutex<()>,
    /// Keeps an older summary from overwriting a newer one.
    pub publish_turn: tokio::sync::Mutex<()>,
}

impl Owner {
    /// Without `system`, it reaches no standby.
    pub fn new(host: Arc<Host>, system: Option<ActorSystem>) -> Self {
        *host.work_schedule.lock() = WorkSchedule::default();
        let volumes = Vec::from_iter(host.observed.lock().volumes.keys().cloned());
        let standing = [
            Work::FindOrders,
            Work::ScheduledBackups,
            Work::Leftovers,
            Work::Sweep,
            Work::Publish,
            Work::Events,
            Work::Standbys,
        ];
        volumes.into_iter().map(Work::Volume).chain(standing).for_each(|it| host.wake(it));
        Self {
            backups: BackupQueue::default(),
            standbys: Standbys::new(&host.env, system),
            started_at: host.env.monotonic(),
            host,
            cluster: Mutex::default(),
            orders: Mutex::default(),
            jobs: Jobs::default(),
            transfers: Transfers::default(),
            operations: watch::Sender::new(Operations::default()),
            restore_turn: tokio::sync::Mutex::new(()),
            publish_turn: tokio::sync::Mutex::new(()),
        }
    }

    pub async fn perform(&self, work: &Work) -> WorkResult {
        match work {
            Work::Volume(name) => Box::pin(self.follow_volume(name))
                .await
                .with_context(|| format!("failed to check or reclaim volume {name}")),
            Work::FindOrders => self.find_orders().await.context("failed to check for restores"),
            Work::Order(name) => Box::pin(self.follow_order(name)).await,
            Work::RequestedBackups => Box::pin(self.run_requested_backups()).await,
            Work::ScheduledBackups => Box::pin(self.run_scheduled_backups())
                .await
                .context("failed to schedule backups of volumes"),
            Work::UnsavedRecords => Box::pin(self.retry_records()).await,
            Work::Leftovers => self.clear_leftovers().await,
            Work::LapsedTransfers => self.end_lapsed_transfers().await,
            Work::OldResults => {
                Ok(self.change_operations(|it| it.expire(self.host.env.monotonic())))
            }
            Work::Sweep => self.sweep().await.context("failed to sweep the volume trash"),
            Work::Publish => self.publish().await.context("failed to report this host's volumes"),
            Work::Directories => {
                self.watch_directories().await.context("failed to check the directories of volumes")
            }
            Work::Standbys => {
                Box::pin(self.follow_standbys()).await.context("failed to look for standby copies")
            }
            Work::Lease(name) => Box::pin(self.renew_lease(name)).await,
            Work::Protection(name) => Box::pin(self.keep_protection(name)).await,
            Work::Mirror(name) => Box::pin(self.keep_mirroring(name)).await,
            Work::StandbyCopy(name) => Box::pin(self.tend_copy(name))
                .await
                .with_context(|| format!("failed to update or remove the standby copy of {name}")),
            Work::Events => self.send_events().await.context("failed to record an Event"),
        }
    }

    /// Waits until the operation may run.
    pub async fn begin(&self, volumes: &[&str], activity: Activity) -> Permit {
        let volumes = volumes.iter().map(|it| (*it).to_owned()).collect();
        let ticket = self.host.change_states(|it| it.request(volumes, activity));
        let permit = Permit { host: self.host.clone(), ticket };
        self.host.wait_for_states(|it| it.is_running(ticket)).await;
        permit
    }

    pub async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let host = self.host.clone();
        self.host.env.run_on(Executor::Blocking, async move { work(&host.store) }).await
    }

    /// Like `on_disk`, but fails if the volume's disk is not mounted.
    pub async fn on_volume<T: Send + 'static>(
        &self,
        volume: &Volume,
        work: impl FnOnce(&Store, &Volume) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let volume = volume.clone();
        self.on_disk(move |store| {
            store.require_disk(volume.parent())?;
            store.require_own_disk(&volume.dir)?;
            work(store, &volume)
        })
        .await
    }

    pub async fn within<T>(
        &self,
        limit: Duration,
        awaited: &str,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = self.host.env.sleep(limit) => bail!("timed out waiting for {awaited}"),
        }
    }

    /// The pods that use the directory or are about to. None is added while an activity keeps the gate waiting.
    pub async fn users(&self, volume: &Volume) -> anyhow::Result<BTreeSet<String>> {
        let mounted = self.host.setup.pods.users(&volume.name, &volume.dir).await?;
        let mut users = self.host.states.borrow().users(&volume.name);
        users.extend(mounted);
        Ok(users)
    }

    pub async fn ensure_unused(&self, volume: &Volume) -> anyhow::Result<()> {
        match self.users(volume).await?.len() {
            0 => Ok(()),
            n_pods => bail!("{n_pods} pods still use the volume"),
        }
    }
}
