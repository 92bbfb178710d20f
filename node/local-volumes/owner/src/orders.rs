//! Carries out the orders on PVs, which fill a volume from a backup, a trash entry or another directory.
//!
//! A backup is restored beside the volume while its pods keep running. Only a complete copy takes the volume's place,
//! and the order is removed after that. The disk shows how far an order has come, so it continues after a crash.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use kactor_disk_budget::Space;
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{BackupCall, BackupReply, VolumeAssignment};
use kactor_text::format::error_chain;
use kactor_volume_model::commands::{JobResult, JobStatus};
use kactor_volume_model::identity::{CopyIdentity, Extent, Point};
use kactor_volume_model::records::{RestoreOrder, VolumeRecords};
use kactor_volume_model::report::TrashCause;

use crate::control_plane::WRONG_REPLY;
use crate::owner::{Owner, Permit};
use crate::states::Activity;
use crate::store::labels::Label;
use crate::store::staging::StagingState;
use crate::store::trash::parent_of;
use crate::store::{Store, Volume, unless_full};
use crate::work_schedule::{Work, WorkResult};

mod fill;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The watch does not show that an order for another host's volume was canceled.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The pods of a failover stop only when the copies of all their claims are complete.
const COMPANIONS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// An order, with the directories that it concerns.
#[derive(Clone)]
struct Restore {
    order: RestoreOrder,
    claim_uid: String,
    job: String,
    /// The volume's directory so far. `None` in a takeover.
    own: Option<Volume>,
    target: Volume,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Fill,
    Swap,
    Finish,
    /// The order is only for a missing directory, and there is one.
    Keep,
}

/// A copy stays on its disk, so the volume may get another path.
fn target_dir(order: &RestoreOrder, volume: &Volume) -> PathBuf {
    match order.local.as_ref().map(|it| parent_of(Path::new(&it.path))) {
        Some(parent) if parent != volume.parent() => parent.join(&volume.name),
        _ => volume.dir.clone(),
    }
}

impl Restore {
    fn local_path(&self) -> Option<&Path> {
        self.order.local.as_ref().map(|it| Path::new(&it.path))
    }

    /// Whether the order only gives the volume's own directory its next identity.
    fn is_in_place(&self) -> bool {
        self.own.as_ref().is_some_and(|it| Some(it.dir.as_path()) == self.local_path())
    }

    fn next_step(&self, store: &Store) -> anyhow::Result<NextStep> {
        let Self { order, target, .. } = self;
        let (state, label) =
            (store.staging(target, order.attempt).state()?, store.identity(&target.dir)?);
        let is_labeled =
            order.next.as_ref().zip(label).is_some_and(|(next, it)| it.is_same_state(next));
        if is_labeled || state == StagingState::Published {
            return Ok(NextStep::Finish);
        }
        if let Some(own) =
            self.own.as_ref().filter(|_| order.only_if_missing && !self.is_in_place())
            && store.disk.exists(&own.dir)?
        {
            return Ok(NextStep::Keep);
        }
        ensure!(
            self.local_path() == Some(target.dir.as_path())
                || !store.disk.is_mount_point(&target.dir)?,
            "{} is a mount point; restore with --to instead",
            target.dir.display()
        );
        let has_copy =
            order.local.is_some() || order.standby.is_some() || state == StagingState::Sealed;
        Ok(if has_copy { NextStep::Swap } else { NextStep::Fill })
    }

    /// Unlike a deletion, this fails on a full disk, because the replaced data was promised to the trash.
    fn swap(&self, store: &Store, now: Timestamp) -> anyhow::Result<()> {
        let Self { order, target, .. } = self;
        // Without a next identity, the restored data continues the generation.
        let extent = if order.next.is_some() { Extent::All } else { Extent::UpTo(Point(now.0)) };
        if let Some(own) = self.own.as_ref().filter(|_| !self.is_in_place())
            && store.check_disk(own.parent())?.is_none()
        {
            let _ = store.settle(own, |_| ()); // A directory that is not the current copy keeps its label.
            store.put_in_trash(own, TrashCause::Replaced, extent, now)?;
        }
        let label = Label::new(target, order.next.clone().unwrap_or_else(|| target.current()));
        if self.local_path() == Some(target.dir.as_path()) {
            let own_disk = store.own_disk(&target.dir)?;
            return store.set_label(target, Some(&Label { own_disk, ..label }));
        }
        if store.disk.exists(&target.dir)? {
            // It was not the PV's directory, so without a label nothing says that it has any of the PV's writes.
            let extent = store.label(&target.dir)?.map_or(Extent::UpTo(Point(0)), |_| extent);
            let stale = Volume { identity: None, ..target.clone() };
            store.put_in_trash(&stale, TrashCause::Replaced, extent, now)?;
        }
        match self.local_path() {
            None if order.standby.is_some() => {
                store.move_in(&target.standby_dir(), target, Some(&label))
            }
            None => store.staging(target, order.attempt).publish(Some(&label)),
            Some(path) if path.parent() == Some(target.parent()) => {
                store.move_in(path, target, Some(&label))?;
                store.set_label(&Volume::at(path.to_owned()), None)
            }
            Some(path) => {
                ensure!(
                    store.take_from_trash(path, target, label.identity)?,
                    "the copy has left the trash"
                );
                Ok(())
            }
        }
    }
}

impl Owner {
    pub async fn find_orders(&self) -> WorkResult {
        self.read_cluster().await?;
        let mut orders: BTreeMap<String, RestoreOrder> = BTreeMap::new();
        for volume in self.list_volumes().await? {
            orders.extend(self.order_of(&volume).map(|it| (volume.name, it)));
        }
        let staged = self.on_disk(Store::unfinished).await?.staged;
        let before = std::mem::replace(&mut *self.orders.lock(), orders.clone());
        for name in orders.keys().chain(before.keys()).chain(staged.iter().map(|it| &it.volume)) {
            let [old, new] = [&before, &orders].map(|it| it.get(name).map(|it| it.attempt));
            if new.is_none() || new != old {
                self.host.wake(Work::Order(name.clone()));
                self.host.wake(Work::Publish);
            }
        }
        self.host.wake(Work::Sweep); // An order that has ended no longer holds its volume's trash.
        Ok((!orders.is_empty()).then_some(LIST_INTERVAL))
    }

    fn order_of(&self, volume: &VolumeAssignment) -> Option<RestoreOrder> {
        volume.order().filter(|it| it.host == self.host.setup.host)
    }

    /// Whether the last list has this order.
    fn is_listed(&self, volume: &str, order: &RestoreOrder) -> bool {
        self.orders.lock().get(volume).is_some_and(|it| it.attempt == order.attempt)
    }

    pub async fn follow_order(&self, name: &str) -> WorkResult {
        let assigned = self.list_volumes().await?.into_iter().find(|it| it.name == name);
        let order = assigned.as_ref().and_then(|it| self.order_of(it));
        self.discard_staged(name, order.as_ref().map(|it| it.attempt)).await?;
        let (Some(assigned), Some(mut order)) = (assigned, order) else { return Ok(None) };
        if !self.is_listed(name, &order) || !self.host.observed.lock().is_listed {
            self.host.wake(Work::FindOrders);
            return Ok(Some(POLL_INTERVAL));
        }
        let volume = self.assigned_volume(&assigned)?;
        self.locate_copy(&mut order, &volume).await?;
        let target = Volume { dir: target_dir(&order, &volume), ..volume.clone() };
        let own = (assigned.host == self.host.setup.host).then_some(volume);
        let restore =
            Restore { job: order.job(name), order, claim_uid: assigned.claim_uid, own, target };
        // Without a job, only the progress is missing.
        let _ = self.jobs.add(&restore.job, "a backup of the volume");
        let permit = self.begin(&[name], Activity::Restoring).await;
        let (result, is_ended) = self.run_order(&restore, &permit).await;
        self.jobs.finish(&restore.job, &result);
        if let Err(error) = result {
            tracing::warn!(volume = name, error = %error_chain(&error), "failed to restore a volume");
            if !is_ended {
                return Err(error);
            }
        }
        self.host.wake(Work::FindOrders);
        self.discard_staged(name, None).await.map(|()| None)
    }

    /// An undo names its copy only by identity. After a crash, that may be in place already.
    async fn locate_copy(&self, order: &mut RestoreOrder, volume: &Volume) -> anyhow::Result<()> {
        let Some(local) = order.local.as_mut().filter(|it| it.path.is_empty()) else {
            return Ok(());
        };
        let found = self.report().await?.copies.into_iter().find(|it| {
            let is = |wanted: Option<&CopyIdentity>| {
                it.identity.as_ref().zip(wanted).is_some_and(|(a, b)| a.is_same_state(b))
            };
            it.volume == volume.name
                && (is(local.identity.as_ref()) || (!it.is_in_trash() && is(order.next.as_ref())))
        });
        // Without a copy, the order then fails like any other whose copy is gone.
        local.path = found.map_or_else(|| volume.dir.display().to_string(), |it| it.path);
        Ok(())
    }

    /// Also returns whether the order is gone.
    async fn run_order(
        &self,
        restore: &Restore,
        permit: &Permit,
    ) -> (anyhow::Result<JobResult>, bool) {
        let result = match self.prepare(restore, permit).await {
            Ok(result) => result,
            Err(error) => {
                let is_ended = self.give_up(restore).await;
                if !is_ended {
                    self.note_failure(restore, &error).await;
                }
                return (Err(error), is_ended);
            }
        };
        match self.put_in_place(restore, permit).await {
            Ok(step) => {
                let _ = self.publish().await; // An undo looks for the replaced data there. The schedule retries it.
                let finished = self.finish_order(restore, step).await;
                let is_ended = finished.is_ok();
                (finished.map(|()| result), is_ended)
            }
            Err(error) => {
                self.note_failure(restore, &error).await;
                (Err(error), false)
            }
        }
    }

    async fn next_step(&self, restore: &Restore) -> anyhow::Result<NextStep> {
        let copy = restore.clone();
        self.on_volume(&restore.target, move |store, _| copy.next_step(store)).await
    }

    /// Does all that can be refused, while the pods still run.
    async fn prepare(&self, restore: &Restore, permit: &Permit) -> anyhow::Result<JobResult> {
        let Restore { order, own, target, .. } = restore;
        let is_known = order.local.is_none() || self.parents().await?.contains(target.parent());
        ensure!(is_known, "{:?} is not a directory for volumes", target.parent());
        if let Some(own) = own.as_ref().filter(|_| order.only_if_missing && order.next.is_none()) {
            // What the claim had when it was deleted is newer than its backups, but 0.2 does not look for it.
            let _permit = self.begin(&[own.name.as_str()], Activity::Checking).await;
            self.on_volume(own, Store::recover_deleted).await?;
        }
        match self.next_step(restore).await? {
            NextStep::Fill => return self.fill(restore, permit).await,
            NextStep::Finish | NextStep::Keep => return Ok(JobResult::default()),
            NextStep::Swap => {}
        }
        if let Some(local) = &order.local {
            self.find_copy(local).await?;
        }
        if let Some(instant) = order.standby {
            self.check_withdrawn_copy(target, instant).await?;
        }
        // On a disk that is short of space, the trash would not keep what the swap displaces.
        for volume in own.iter().chain([target]) {
            let (dir, stays) =
                (volume.dir.clone(), restore.local_path() == Some(volume.dir.as_path()));
            if !stays && self.on_disk(move |store| store.has_dir(&dir)).await? {
                self.reserve(permit, volume, Space::ZERO, Space::ZERO).await?;
            }
        }
        Ok(JobResult::default())
    }

    /// Ends the order if the volume still has its data: nobody expects a failed restore to replace it hours later.
    async fn give_up(&self, restore: &Restore) -> bool {
        let may_end = !restore.order.is_required && !restore.order.is_swapping;
        let Some(own) = restore.own.as_ref().filter(|_| may_end) else { return false };
        self.on_volume(own, |store, it| store.has_dir(&it.dir)).await.unwrap_or(false)
            && self.finish_order(restore, NextStep::Keep).await.is_ok()
    }

    async fn note_failure(&self, restore: &Restore, error: &anyhow::Error) {
        let (volume, attempt) = (restore.target.name.clone(), restore.order.attempt);
        // The next try stores it again.
        let _ = self
            .call(BackupCall::UpdateOrder { volume, attempt, error: Some(error_chain(error)) })
            .await;
    }

    async fn finish_order(&self, restore: &Restore, step: NextStep) -> anyhow::Result<()> {
        let kept = restore.own.as_ref().filter(|_| step == NextStep::Keep);
        let call = BackupCall::FinishOrder {
            volume: restore.target.name.clone(),
            attempt: restore.order.attempt,
            dir: kept.unwrap_or(&restore.target).dir.clone(),
            is_labeled: kept.is_none() && restore.order.next.is_some(),
        };
        self.call(call).await.map(drop)
    }

    /// Returns `Finish` or `Keep`.
    async fn put_in_place(&self, restore: &Restore, permit: &Permit) -> anyhow::Result<NextStep> {
        let Restore { order, own, target, .. } = restore;
        if let step @ (NextStep::Finish | NextStep::Keep) = self.next_step(restore).await? {
            return Ok(step);
        }
        // Pods that wait for a missing directory need no restart.
        let stops_pods = own.is_none() || !(order.only_if_missing || restore.is_in_place());
        if stops_pods {
            let (limit, awaited) = match &order.failover {
                Some(failover) if !failover.companions.is_empty() => {
                    (COMPANIONS_TIMEOUT, "the other claims of the volume's pods")
                }
                _ => (STOP_TIMEOUT, "the volume's pods to stop"),
            };
            self.jobs.update(&restore.job, JobStatus::Waiting(awaited.to_owned()));
            let stop = self.within(limit, awaited, self.stop_pods(restore));
            let stopped = permit.run(stop).await;
            if stopped.is_err() && !order.is_swapping {
                self.discard_staged(&target.name, None).await?;
            }
            stopped???;
        }
        let orphan = restore
            .local_path()
            .filter(|it| it.parent() == Some(target.parent()) && *it != target.dir);
        let orphan = orphan.map(|it| Volume::at(it.to_owned()));
        let names: Vec<&str> = orphan.iter().chain([target]).map(|it| it.name.as_str()).collect();
        let _permit = self.begin(&names, Activity::Swapping).await;
        match self.next_step(restore).await? {
            NextStep::Fill => bail!("the restored copy has disappeared"),
            NextStep::Swap => {}
            step => return Ok(step),
        }
        if stops_pods {
            self.ensure_unused(own.as_ref().unwrap_or(target)).await?;
        }
        if let Some(orphan) = &orphan {
            self.ensure_orphaned(orphan).await?;
        }
        if let Some(local) = &order.local {
            self.find_copy(local).await?;
        }
        // This and a cancellation are both conditional writes of the PV, so only one of them succeeds.
        self.call(BackupCall::BeginSwap { volume: target.name.clone(), attempt: order.attempt })
            .await?;
        let (copy, now) = (restore.clone(), self.host.env.wall());
        let swapped = self.on_volume(target, move |store, _| copy.swap(store, now)).await;
        self.copies_changed();
        swapped?;
        tracing::info!(volume = target.name, "restored a volume");
        Ok(NextStep::Finish)
    }

    async fn stop_pods(&self, restore: &Restore) -> anyhow::Result<()> {
        let volume = restore.own.as_ref().unwrap_or(&restore.target);
        loop {
            let call = BackupCall::StopPods {
                volume: volume.name.clone(),
                attempt: restore.order.attempt,
            };
            let BackupReply::PodsLeft(n_pods) = self.call(call).await? else { bail!(WRONG_REPLY) };
            if n_pods == 0 && self.users(volume).await?.is_empty() {
                return Ok(());
            }
            self.host.env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the copies that orders for this volume have left, except for one attempt's.
    async fn discard_staged(&self, name: &str, kept: Option<u64>) -> anyhow::Result<()> {
        for copy in self.on_disk(Store::unfinished).await?.staged {
            if copy.volume == name && Some(copy.attempt) != kept {
                let volume = Volume::at(copy.dir.clone());
                let discard = self.on_volume(&volume, move |store, volume| {
                    store.staging(volume, copy.attempt).discard()?;
                    unless_full(
                        store.change_unfinished(|work| work.staged.retain(|it| *it != copy)),
                    )
                });
                discard.await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
