//! Carries out moves and clones of local volumes, on the leader.
//!
//! The state is in the PVs (`kactor_model::volume_transfer`), so this holds nothing that a new leader would miss. While
//! there is no transfer, it only waits for changes of PVs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kactor_api::Api;
use kactor_api::internal_client::InternalClient;
use kactor_model::volume_transfer::VolumeTransfer;
use kactor_model::well_known::TRANSFER_ANNOTATION;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec};
use kactor_store::{Leadership, MirrorEvent, MirrorWatch, StoredObject, WatchItem};
use kactor_streams::NodeStreams;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::host_client::{HostConnector, KubeletConnector};

mod copy;
mod host_client;
mod phases;
mod pods;
mod state;

const TASK: TaskSpec = TaskSpec::new(
    "volumes/transfers",
    Executor::Control,
    "moves and clones volumes, on the leader",
)
.without_time_limit();
#[cfg(test)]
mod tests;

const VOLUMES_PREFIX: &str = "//persistentvolumes/";
const CONCURRENT_COPIES_MAX: usize = 2;
/// A retry that has run for this long is copying data, so the error before it no longer counts.
const RECOVERED_AFTER: Duration = Duration::from_secs(45);
const RELIST_INTERVAL: Duration = Duration::from_secs(1);

struct Coordinator {
    client: InternalClient,
    hosts: Box<dyn HostConnector>,
    /// Separate, so that tenants' clones cannot hold up an administrator's move.
    move_slots: Semaphore,
    clone_slots: Semaphore,
    /// By PV, so that one transfer's success does not hide another's failure.
    errors: Mutex<BTreeMap<String, String>>,
}

pub fn start(api: Api, nodes: Arc<dyn NodeStreams>) {
    api.env().clone().start_task(TASK, move || {
        let hosts = Box::new(KubeletConnector { env: api.env().clone(), nodes: nodes.clone() });
        TransferTask {
            leadership: api.store().leadership(),
            coordinator: Coordinator::new(api.clone(), hosts),
        }
    });
}

/// On the leader, one activation lasts for the epoch. The PVs hold all progress, so the next one resumes the work.
struct TransferTask {
    leadership: Leadership,
    coordinator: Coordinator,
}

impl Task for TransferTask {
    async fn activate(&mut self) -> TaskResult {
        let Self { leadership, coordinator } = self;
        let Some(epoch) = leadership.current().local_epoch else { return Ok(Next::OnChange) };
        coordinator.errors.lock().clear();
        coordinator.client.api.env().report_result(Ok(()));
        let epoch_end = async {
            while leadership.changed().await?.local_epoch == Some(epoch) {}
            Some(Next::After(Duration::ZERO))
        };
        tokio::select! {
            biased;
            next = epoch_end => Ok(next.unwrap_or(Next::Stop)),
            () = coordinator.supervise() => Ok(Next::After(RELIST_INTERVAL)),
        }
    }

    async fn changed(&mut self) {
        if self.leadership.changed().await.is_none() {
            std::future::pending().await
        }
    }
}

fn transfer_of(stored: &StoredObject) -> Option<VolumeTransfer> {
    let text = std::str::from_utf8(&stored.value.body).ok()?;
    let volume = text.contains(TRANSFER_ANNOTATION).then(|| kactor_json::parse(text.as_bytes()))?;
    VolumeTransfer::of(&volume.ok()?)
}

impl Coordinator {
    fn new(api: Api, hosts: Box<dyn HostConnector>) -> Self {
        Self {
            client: InternalClient { api, name: "kactor-volume-transfer" },
            hosts,
            move_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            clone_slots: Semaphore::new(CONCURRENT_COPIES_MAX),
            errors: Mutex::default(),
        }
    }

    /// Drives every PV that has a transfer, until the watch ends.
    async fn supervise(&self) {
        let store = self.client.api.store();
        let Ok(mut watch) = store.watch(VOLUMES_PREFIX, store.revision()) else { return };
        let mut found: Vec<String> = Vec::new();
        MirrorWatch::new(VOLUMES_PREFIX).drain(store, |event| {
            if let MirrorEvent::Put(stored) = event
                && transfer_of(stored).is_some()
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
            tokio::select! {
                biased;
                item = watch.next() => match item {
                    Ok(WatchItem::Change(change)) => {
                        if change.current.as_ref().and_then(transfer_of).is_some() {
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
                    // The next transfer may have been requested while this one was ending.
                    if self.stored(&name).as_ref().and_then(transfer_of).is_some() {
                        found.push(name);
                    }
                }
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
            Err(format!("failed to move or clone volume {name}: {error}"))
        });
        self.client.api.env().report_result(result);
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
