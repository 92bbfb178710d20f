//! The actor `volumes/selection`. On the leader, it takes the next step for each PVC that has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, StatusReason};
use kactor_cluster::records::ClusterRecords;
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_protocol::node_calls::{ClaimName, ClaimSelection};
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, LeaderEpoch, Revision};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_snapshots::cluster_settings::SettingsRecord;
use kactor_snapshots::settings::HostBackupFlags;
use kactor_store::{Leadership, MirrorEvent, MirrorWatch, Store, WatchItem};
use kactor_text::format::error_chain;

use super::{Labels, NextStep, SelectedClaim, SelectedClaims, name_of};

const TASK: TaskSpec = TaskSpec::new(
    "volumes/selection",
    Executor::Control,
    "keeps recreated PVCs selected for backups, on the leader",
)
.quiet();
const CLAIMS: &str = "persistentvolumeclaims";
const CLAIMS_PREFIX: &str = "//persistentvolumeclaims/";
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
const REWATCH_DELAY: Duration = Duration::from_secs(1);

pub(crate) fn start(api: Api, store_id: &str) {
    let records = ClusterRecords::new(api.store().clone(), store_id.to_owned());
    api.env().clone().start_task(TASK, move || SelectionTask {
        leadership: api.store().leadership(),
        api: api.clone(),
        records: records.clone(),
        queue: None,
    });
}

/// Names the PVCs that have lost the label that selected them.
pub fn problems(records: &ClusterRecords) -> Vec<String> {
    // The task reports a record that cannot be read.
    let record: SelectedClaims = records.read_record(&SelectedClaims::key()).unwrap_or_default();
    let problem = |entry: &SelectedClaim| {
        let claim = read_claim(records.store(), &claim_key(&entry.claim)?)?;
        entry.problem(&claim).filter(|_| meta::uid(&claim) == entry.uid)
    };
    record.claims.iter().filter_map(problem).collect()
}

fn claim_key(claim: &ClaimName) -> Option<Key> {
    Key::new("", CLAIMS, &claim.namespace, &claim.name).ok()
}

fn read_claim(store: &Store, key: &Key) -> Option<Value> {
    let stored = store.get(key)?;
    let mut claim = kactor_json::parse(&stored.value.body).ok()?;
    meta::set_resource_version(&mut claim, stored.modified);
    Some(claim)
}

struct SelectionTask {
    api: Api,
    records: ClusterRecords,
    leadership: Leadership,
    /// Only on the leader.
    queue: Option<ClaimQueue>,
}

struct ClaimQueue {
    /// With another one, all PVCs are looked at again.
    selection: ClaimSelection,
    mirror: MirrorWatch,
    /// All changes up to this revision have been queued.
    revision: Revision,
    keys: BTreeSet<Key>,
}

impl Task for SelectionTask {
    async fn activate(&mut self) -> TaskResult {
        let queue = self.queue.take();
        let Some(epoch) = self.leadership.current().local_epoch else { return Ok(Next::OnChange) };
        let selection = self.selection().map_err(TaskError::new)?;
        let mut queue =
            queue.filter(|it| it.selection == selection).unwrap_or_else(|| ClaimQueue {
                selection,
                mirror: MirrorWatch::new(CLAIMS_PREFIX),
                revision: Revision::default(),
                keys: BTreeSet::new(),
            });
        queue.revision = self.api.store().revision();
        queue.mirror.drain(self.api.store(), |event| {
            if let MirrorEvent::Put(stored) = event {
                queue.keys.insert(stored.key.clone());
            }
        });
        let (mut record, mut errors) = (self.read_record().map_err(TaskError::new)?, Vec::new());
        for key in std::mem::take(&mut queue.keys) {
            let Some(claim) = read_claim(self.api.store(), &key) else { continue };
            let result = match record.next_step(&queue.selection, &claim) {
                NextStep::Nothing => continue,
                NextStep::Record(entry) => self.write_entry(&claim, Some(entry)).await,
                NextStep::Forget => self.write_entry(&claim, None).await,
                NextStep::AddLabels(labels) => self.add_labels(epoch, &claim, &labels).await,
            };
            match result.and_then(|()| self.read_record()) {
                Ok(current) => record = current,
                Err(error) => {
                    errors.push(format!("PVC {}: {}", name_of(&claim), error_chain(&error)));
                    queue.keys.insert(key);
                }
            }
        }
        self.queue = Some(queue);
        if errors.is_empty() { Ok(Next::OnChange) } else { Err(TaskError::several(errors)) }
    }

    async fn changed(&mut self) {
        let Self { api, leadership, queue, .. } = self;
        let claim_changed = async {
            let Some(queue) = queue else { return std::future::pending().await };
            if let Ok(mut watch) = api.store().watch(CLAIMS_PREFIX, queue.revision) {
                while let Ok(item) = watch.next().await {
                    if matches!(item, WatchItem::Change(_)) {
                        return;
                    }
                }
            }
            api.env().sleep(REWATCH_DELAY).await;
        };
        tokio::select! {
            biased;
            Some(_) = leadership.changed() => {}
            () = claim_changed => {}
        }
    }
}

impl SelectionTask {
    /// The cluster's, as a host without flags has it.
    fn selection(&self) -> anyhow::Result<ClaimSelection> {
        let settings = self.records.read_record::<SettingsRecord>(&SettingsRecord::key());
        let settings = settings.context("failed to read the cluster's backup settings")?;
        let shared = settings.shared(self.records.cluster());
        Ok(HostBackupFlags::default().resolve(&shared)?.volumes.selection)
    }

    fn read_record(&self) -> anyhow::Result<SelectedClaims> {
        let record = self.records.read_record(&SelectedClaims::key());
        record.context("failed to read which PVCs were selected for backups")
    }

    async fn write_entry(&self, claim: &Value, entry: Option<SelectedClaim>) -> anyhow::Result<()> {
        let store = self.api.store();
        let exists = |name: &ClaimName| claim_key(name).is_some_and(|it| store.get(&it).is_some());
        let change = |record: SelectedClaims| record.replace(claim, entry.clone(), exists);
        let deadline = Deadline::after(self.api.env().monotonic(), STORE_TIMEOUT);
        let updated = self.records.update_record(SelectedClaims::key(), change, deadline).await;
        updated.context("failed to record whether it is selected for backups")
    }

    async fn add_labels(
        &self,
        epoch: LeaderEpoch,
        claim: &Value,
        labels: &Labels,
    ) -> anyhow::Result<()> {
        let (api, name) = (self.api.clone(), name_of(claim));
        let client =
            InternalClient { api, name: "kactor-volume-backup", leader_epoch: Some(epoch) };
        let mut patch = json!({ "metadata": { "labels": labels } });
        kactor_model::json::copy(&mut patch, claim, "metadata.resourceVersion");
        let resource =
            Resource::new("", "v1", CLAIMS).in_namespace(&name.namespace).named(&name.name);
        match client.merge_patch(resource, patch).await {
            // That change queues the PVC again.
            Err(status)
                if matches!(status.reason, StatusReason::Conflict | StatusReason::NotFound) => {}
            result => {
                result.context("failed to select it for backups, as its predecessor was")?;
                tracing::info!(claim = %name, ?labels, "selected a recreated PVC for backups");
            }
        }
        Ok(())
    }
}
