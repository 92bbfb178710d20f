//! What a host says about the copies that it holds: on request, and in two annotations of its Node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_mounts::local_dir::LocalVolume;
use kactor_protocol::Timestamp;
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::report::{
    CopyRef, CopyState, HostCopy, HostReport, HostSummary, MissingDisk, SUMMARY_ANNOTATION,
    TrashCause,
};
use kactor_volume_model::trash::{self, DeletedVolume, TRASH_ANNOTATION};

use crate::gate::hold_of;
use crate::owner::Owner;
use crate::store::labels::writable_identity;
use crate::store::trash::TrashRecord;
use crate::store::{Store, Volume};
use crate::work_schedule::{Work, WorkResult};

/// Changes that come together are published together.
pub(crate) const PUBLISH_DELAY: Duration = Duration::from_millis(250);
pub(crate) const MISSING_DISK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a host with a separate disk for volumes checks that it is still there.
const DISK_INTERVAL: Duration = Duration::from_secs(60);
/// How often a host with volumes checks that their directories are still there.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn is_named(wanted: &CopyRef, path: &Path, identity: Option<&CopyIdentity>) -> bool {
    let is_same = match (&wanted.identity, identity) {
        (Some(wanted), Some(found)) => wanted.is_same_state(found),
        (wanted, found) => wanted.is_none() && found.is_none(),
    };
    is_same && Path::new(&wanted.path) == path
}

pub(crate) fn trashed_copy(store: &Store, record: &TrashRecord, retention: Duration) -> HostCopy {
    let deleted_at_ms = record.deleted_at_ms;
    let expires_at_ms = Timestamp(deleted_at_ms).plus(retention).0;
    HostCopy {
        volume: record.volume.clone(),
        claim: record.claim_name(),
        path: store.data_dir(record).display().to_string(),
        identity: Some(record.identity()),
        state: CopyState::Trash { cause: record.cause(), deleted_at_ms, expires_at_ms },
        capacity_bytes: record.capacity_bytes,
        used_bytes: None,
    }
}

fn trash_annotation(store: &Store) -> anyhow::Result<Option<String>> {
    let (entries, mut volumes) = (store.with_trash(Ok)?, Vec::new());
    for it in entries.iter().filter(|it| it.cause() == TrashCause::Deleted) {
        let volume =
            DeletedVolume { namespace: &it.namespace, claim: &it.claim, volume: &it.volume };
        volumes.push((volume, store.former_dir(it).display().to_string()));
    }
    Ok(trash::annotation(&volumes))
}

impl Owner {
    fn assigned_dirs(&self) -> BTreeSet<PathBuf> {
        let observed = self.host.observed.lock();
        observed
            .volumes
            .values()
            .map(|it| LocalVolume::from_pv(it).dir(&self.host.setup.root))
            .collect()
    }

    /// All directories that may have volumes in them.
    pub async fn parents(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let dirs = self.assigned_dirs();
        let mut in_use: BTreeSet<PathBuf> =
            dirs.iter().filter_map(|it| it.parent()).map(Path::to_owned).collect();
        in_use.insert(self.host.setup.volumes_dir.clone());
        self.on_disk(move |store| store.parents(in_use)).await
    }

    /// Counts the PVs whose directory is lost, and lists those whose own disk is not mounted.
    pub async fn find_absent(&self) -> anyhow::Result<(usize, Vec<MissingDisk>)> {
        let dirs: Vec<(PathBuf, bool)> = {
            let (observed, root) = (self.host.observed.lock(), &self.host.setup.root);
            let volumes = observed.volumes.values();
            volumes
                .map(|it| (LocalVolume::from_pv(it).dir(root), self.needs_directory(it)))
                .collect()
        };
        if dirs.is_empty() {
            return Ok((0, Vec::new()));
        }
        let look = self.on_disk(move |store| {
            let (mut n_lost, mut unmounted) = (0_usize, Vec::new());
            for (dir, is_needed) in dirs {
                if store.find_fault(dir.parent().unwrap_or(&dir)).is_some() {
                    continue; // The parent has a report of its own.
                }
                if let Some(advice) = store.check_own_disk(&dir)? {
                    let dir = dir.display().to_string();
                    unmounted.push(MissingDisk { dir, advice, has_failed: false });
                } else if is_needed && !store.has_dir(&dir)? {
                    // A parent whose disk is missing has a report of its own.
                    n_lost +=
                        usize::from(store.check_disk(dir.parent().unwrap_or(&dir))?.is_none());
                }
            }
            Ok((n_lost, unmounted))
        });
        look.await
    }

    /// Includes the directories from before a restore or move that their PV knows of.
    async fn find_rolled_back(&self) -> anyhow::Result<Vec<String>> {
        let is_at_rest = |it: &&Value| hold_of(it).is_none() && RestoreOrder::of(it).is_none();
        let pvs: Vec<Value> =
            self.host.observed.lock().volumes.values().filter(is_at_rest).cloned().collect();
        let volumes: Vec<Volume> = pvs.iter().filter_map(|it| self.volume_of(it).ok()).collect();
        if volumes.is_empty() {
            return Ok(Vec::new());
        }
        let look = self.on_disk(move |store| {
            let mut dirs = Vec::new();
            for volume in volumes.into_iter().filter(|it| store.find_fault(it.parent()).is_none()) {
                let Some(label) = store.label(&volume.dir)? else { continue };
                let is_outdated = writable_identity(Some(&label.identity), &volume).is_none()
                    && volume.current().outdates(&label.identity);
                if is_outdated || label.is_rolled_back(&volume) {
                    dirs.push(volume.dir.display().to_string());
                }
            }
            Ok(dirs)
        });
        look.await
    }

    /// Whether a disk that has volumes has failed, and the Node's summary does not say so.
    async fn has_unreported_fault(&self, summary: &HostSummary) -> anyhow::Result<bool> {
        let dirs = self.assigned_dirs();
        let mut parents: BTreeSet<PathBuf> =
            dirs.iter().filter_map(|it| it.parent()).map(Path::to_owned).collect();
        for disk in &summary.missing_disks {
            parents.remove(Path::new(&disk.dir)); // `publish` watches that one.
        }
        if parents.is_empty() {
            return Ok(false);
        }
        self.on_disk(move |store| Ok(parents.iter().any(|it| store.find_fault(it).is_some()))).await
    }

    /// Calls no control host while the Node's summary is right.
    pub async fn watch_directories(&self) -> WorkResult {
        let (n_lost, unmounted) = self.find_absent().await?;
        let n_rolled_back = self.find_rolled_back().await?.len();
        let (summary, has_volumes) = {
            let observed = self.host.observed.lock();
            let [_, _, summary] = &observed.node;
            (
                HostSummary::parse(Some(summary.as_str())).unwrap_or_default(),
                !observed.volumes.is_empty(),
            )
        };
        let counts = (n_lost, unmounted.len(), n_rolled_back);
        if counts != (summary.lost_volumes, summary.unmounted_volumes, summary.rolled_back)
            || self.has_unreported_fault(&summary).await?
        {
            self.host.wake(Work::Publish);
        }
        Ok(has_volumes.then_some(if counts == (0, 0, 0) {
            DIRECTORY_INTERVAL
        } else {
            MISSING_DISK_INTERVAL
        }))
    }

    /// Without sizes.
    pub async fn report(&self) -> anyhow::Result<HostReport> {
        let is_listed = self.host.observed.lock().is_listed;
        ensure!(is_listed, "this host has not read its volumes from the control plane yet");
        let (lost_volumes, unmounted_volumes) = self.find_absent().await?;
        let (parents, assigned) = (self.parents().await?, self.assigned_dirs());
        let mut busy = self.transfers.names();
        busy.extend(self.orders.lock().keys().cloned());
        let retention = self.host.setup.trash_retention;
        let mut report = HostReport {
            trash_retention_ms: u64::try_from(retention.as_millis()).unwrap_or(u64::MAX),
            has_backup_store: self.host.setup.backups.policy().has_store,
            lost_volumes,
            unmounted_volumes,
            rolled_back: self.find_rolled_back().await?,
            standbys: self.describe_copies(),
            ..HostReport::default()
        };
        let read = move |store: &Store, entries: Vec<TrashRecord>| -> anyhow::Result<HostReport> {
            for parent in parents {
                if let Some(advice) = store.check_disk(&parent)? {
                    let has_failed = store.find_fault(&parent).is_some();
                    let dir = parent.display().to_string();
                    report.missing_disks.push(MissingDisk { dir, advice, has_failed });
                    continue;
                }
                for it in store.directories(&parent)? {
                    let label = store.label(&it.dir)?;
                    let state = match &label {
                        _ if assigned.contains(&it.dir) || busy.contains(&it.name) => {
                            CopyState::Assigned
                        }
                        Some(label) if label.is_retained => CopyState::Retained,
                        _ => CopyState::Orphan,
                    };
                    report.copies.push(HostCopy {
                        volume: it.name,
                        claim: label.as_ref().and_then(|it| it.claim.clone()),
                        path: it.dir.display().to_string(),
                        capacity_bytes: label.as_ref().and_then(|it| it.capacity_bytes),
                        identity: label.map(|it| it.identity),
                        state,
                        used_bytes: None,
                    });
                }
            }
            report.copies.extend(entries.iter().map(|it| trashed_copy(store, it, retention)));
            report.departures =
                store.notes()?.departures.into_iter().map(|it| it.departure).collect();
            Ok(report)
        };
        self.on_disk(move |store| store.with_trash(|entries| read(store, entries))).await
    }

    /// A request can thus name no other path than that of a copy.
    pub async fn find_copy(&self, wanted: &CopyRef) -> anyhow::Result<HostCopy> {
        let mut copies = self.report().await?.copies.into_iter();
        let found = copies.find(|it| is_named(wanted, Path::new(&it.path), it.identity.as_ref()));
        let found = found.context("this host no longer has that copy; see `kactor volume list`")?;
        self.on_disk(move |store| {
            store.require_own_disk(Path::new(&found.path))?;
            Ok(found)
        })
        .await
    }

    pub async fn publish(&self) -> WorkResult {
        let _turn = self.publish_turn.lock().await;
        let name = &self.host.setup.host;
        let Some(node) = self.get("nodes", name).await? else { return Ok(None) };
        let trash = self.on_disk(trash_annotation).await?;
        let mut summary = meta::annotation(&node, SUMMARY_ANNOTATION).map(str::to_owned);
        let has_disks = self.on_disk(|store| Ok(!store.notes()?.disks.is_empty())).await?;
        let mut next = has_disks.then_some(DISK_INTERVAL);
        if self.host.observed.lock().is_listed {
            let report = self.report().await?;
            summary = report.summary();
            let has_volumes = !self.host.observed.lock().volumes.is_empty();
            if has_volumes {
                self.host.wake_after(Work::Directories, MISSING_DISK_INTERVAL);
            }
            if !report.missing_disks.is_empty() {
                next = Some(MISSING_DISK_INTERVAL);
            }
        }
        if meta::annotation(&node, TRASH_ANNOTATION) != trash.as_deref()
            || meta::annotation(&node, SUMMARY_ANNOTATION) != summary.as_deref()
        {
            let annotations = json!({ TRASH_ANNOTATION: trash, SUMMARY_ANNOTATION: summary });
            self.patch("nodes", name, json!({ "metadata": { "annotations": annotations } }))
                .await?;
        }
        Ok(next)
    }
}
