//! The copies that this host keeps for others: their leases, their use in a failover or a move, and their removal.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_protocol::Timestamp;
use kactor_protocol::standby::{
    FencedCopy, LeaseGrant, RenewLease, StandbyClock, StandbyError, StandbyList, StandbyOutcome,
};
use kactor_text::format::error_chain;
use kactor_volume_model::identity::{CopyIdentity, Point};
use kactor_volume_model::standby::{StandbyCopy, StandbyPhase, StandbyRecord};
use tokio::sync::Mutex;

use super::REFRESH_RETRY;
use super::promise::Promise;
use super::state::KeptCopy;
use crate::owner::Owner;
use crate::store::Volume;
use crate::store::staging::StagingState;
use crate::store::standbys::{StoredCopies, StoredCopy};
use crate::work_schedule::{Work, WorkResult};

const RELEASE_POLL: Duration = Duration::from_millis(250);
/// A move also ends when its source dies. The copy stays until the cluster would know of that.
const REMOVAL_DELAY: Duration = Duration::from_secs(60);

pub(super) fn failed(error: anyhow::Error) -> StandbyError {
    error.downcast().unwrap_or_else(|it| StandbyError::Failed { reason: error_chain(&it) })
}

impl StoredCopy {
    pub(super) fn record(&self) -> StandbyRecord {
        StandbyRecord::assigned(&self.assignment)
    }

    pub(super) fn identity(&self) -> Option<String> {
        let commit = self.commit.as_ref()?;
        let source = CopyIdentity::parse(Some(&commit.identity))?;
        Some(source.copied_at(Point(commit.captured_at.0)).to_annotation())
    }
}

impl Owner {
    pub(super) async fn load_copies(&self) -> anyhow::Result<()> {
        if self.standbys.stored.borrow().is_some() {
            return Ok(());
        }
        self.change_copies(|_| Ok(())).await
    }

    /// A change counts only once it is on the disk.
    pub(super) async fn change_copies<T>(
        &self,
        change: impl FnOnce(&mut StoredCopies) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let _turn = self.standbys.store_turn.lock().await;
        let parent = self.host.setup.volumes_dir.clone();
        let known = self.standbys.stored.borrow().clone();
        let before = match known {
            Some(copies) => copies,
            None => {
                let parent = parent.clone();
                let copies = self.on_disk(move |store| store.standby_copies(&parent)).await?;
                copies.keys().for_each(|it| self.host.wake(Work::StandbyCopy(it.clone())));
                self.adopt_copies(copies.clone());
                copies
            }
        };
        let mut after = before.clone();
        let result = change(&mut after)?;
        if after != before {
            match self
                .on_disk(move |store| store.save_standby_copies(&parent, &after).map(|()| after))
                .await
            {
                Ok(saved) => self.adopt_copies(saved),
                Err(error) => {
                    self.standbys.stored.replace(None);
                    return Err(error);
                }
            }
        }
        Ok(result)
    }

    fn adopt_copies(&self, stored: StoredCopies) {
        let mut copies = self.standbys.copies.borrow_mut();
        copies.retain(|name, _| stored.contains_key(name));
        for name in stored.keys() {
            copies.entry(name.clone()).or_insert_with(|| {
                Rc::new(KeptCopy {
                    promise: Cell::new(Promise::new(self.host.env.monotonic())),
                    withdrawn_term: Cell::default(),
                    confirmed_at: Cell::default(),
                    confirmed_instant: Cell::default(),
                    received_bytes: Cell::default(),
                    is_expendable: Cell::default(),
                    receiver: Mutex::default(),
                })
            });
        }
        self.standbys.stored.replace(Some(stored));
        self.connect_partners();
    }

    pub(super) async fn change_copy<T>(
        &self,
        name: &str,
        change: impl FnOnce(&mut StoredCopy) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.change_copies(|it| change(it.get_mut(name).ok_or(StandbyError::NotAssigned)?)).await
    }

    pub(super) fn kept_copy(&self, name: &str) -> Result<(StoredCopy, Rc<KeptCopy>), StandbyError> {
        let stored = self.standbys.stored.borrow().as_ref().and_then(|it| it.get(name).cloned());
        stored
            .zip(self.standbys.copies.borrow().get(name).cloned())
            .ok_or(StandbyError::NotAssigned)
    }

    /// Fails unless `source` may change the copy now.
    pub(super) fn open_copy(
        &self,
        source: &str,
        name: &str,
    ) -> Result<(StoredCopy, Rc<KeptCopy>), StandbyError> {
        if let Some(reason) = self.host.setup.fence.hold_reason() {
            return Err(StandbyError::Failed { reason });
        }
        let (stored, kept) = self.kept_copy(name)?;
        if stored.assignment.source != source || stored.unassigned_at.is_some() {
            return Err(StandbyError::NotAssigned);
        }
        if stored.is_withdrawn || kept.withdrawn_term.get() == Some(stored.record().term) {
            return Err(StandbyError::Withdrawn);
        }
        Ok((stored, kept))
    }

    pub(super) async fn update_copies(&self, list: StandbyList) -> anyhow::Result<()> {
        let (own, now) = (&self.host.setup.host, self.host.env.wall());
        let update = self.change_copies(|copies| {
            let mut gone = std::mem::take(copies);
            for assignment in list.assignments.iter().filter(|it| it.source != *own).cloned() {
                let (name, term) =
                    (assignment.volume.clone(), StandbyRecord::assigned(&assignment).term);
                let mut copy = gone.remove(&name).unwrap_or_else(|| StoredCopy {
                    assignment: assignment.clone(),
                    unassigned_at: None,
                    is_withdrawn: false,
                    is_late: true,
                    commit: None,
                    n_pending_passes: 0,
                    sealed_for: None,
                });
                copy.is_withdrawn &= copy.record().term == term;
                if copy.assignment.source != assignment.source || copy.unassigned_at.is_some() {
                    copy.is_late = true;
                    if let Ok((_, kept)) = self.kept_copy(&name) {
                        kept.promise.set(kept.promise.get().without_copy());
                    }
                }
                copies.insert(name, StoredCopy { assignment, unassigned_at: None, ..copy });
            }
            for (name, copy) in gone {
                copies.insert(
                    name,
                    StoredCopy { unassigned_at: copy.unassigned_at.or(Some(now)), ..copy },
                );
            }
            Ok(copies.clone())
        });
        let copies = update.await?;
        let is_short = !(list.orphaned.is_empty() && list.expendable.is_empty())
            && self.ladder(&self.host.setup.volumes_dir).await?.must_trash_give_way();
        for (name, copy) in &copies {
            let is_unused_for =
                |time| copy.unassigned_at.is_some_and(|it| is_short || now.since(it) >= time);
            let is_expendable = if list.expendable.contains(name) {
                self.observed_pv(name).is_some() || is_unused_for(REMOVAL_DELAY)
            } else {
                // An orphan may be the only copy of its writes, so it stays for as long as trash does.
                list.orphaned.contains(name) && is_unused_for(self.host.setup.trash_retention)
            };
            let Ok((_, kept)) = self.kept_copy(name) else { continue };
            kept.is_expendable.set(is_expendable);
            if is_expendable {
                self.host.wake(Work::StandbyCopy(name.clone()));
            } else if copy.unassigned_at.is_some_and(|it| now.since(it) < 2 * REMOVAL_DELAY) {
                self.host.wake_after(Work::Standbys, REFRESH_RETRY); // Its move or failover is about to end.
            }
        }
        if copies.is_empty() {
            self.with_leases(|it| it.keeps_copies = false);
        }
        Ok(())
    }

    pub async fn grant_lease(
        &self,
        source: &str,
        request: RenewLease,
    ) -> Result<LeaseGrant, StandbyError> {
        self.load_copies().await.map_err(failed)?;
        let (name, mut turn) = (request.volume.as_str(), None);
        loop {
            let open = self.open_copy(source, name).and_then(|(stored, kept)| {
                (stored.record().term == request.term)
                    .then_some((stored, kept))
                    .ok_or(StandbyError::NotAssigned)
            });
            let (stored, kept) =
                open.inspect_err(|_| self.host.wake_after(Work::Standbys, REFRESH_RETRY))?;
            let now = self.host.env.monotonic();
            let promise = kept.promise.get().renewed(now);
            let is_in_time = promise.is_in_time(stored.record().max_loss());
            // After a restart, only the disk says whether the leases were in time. A commit may be about to say so.
            if is_in_time || (stored.is_late && turn.is_some()) {
                kept.promise.set(promise);
                let clock =
                    StandbyClock { run: self.standbys.run(), elapsed_ms: now.as_millis() as u64 };
                let is_in_time = is_in_time && !stored.is_late && !self.standbys.is_leaving.get();
                return Ok(LeaseGrant { clock, is_in_time });
            }
            if stored.is_late {
                turn = Some(self.standbys.store_turn.lock().await);
                continue;
            }
            turn = None;
            let mark = self.change_copy(name, |it| {
                it.is_late |= !kept
                    .promise
                    .get()
                    .renewed(self.host.env.monotonic())
                    .is_in_time(it.record().max_loss());
                Ok(())
            });
            mark.await.map_err(failed)?;
        }
    }

    /// The quorum may end with this host, and the sources could then neither renew their leases nor give them up.
    pub(super) async fn release_sources(&self) {
        self.standbys.is_leaving.set(true);
        let phases = || {
            let stored = self.standbys.stored.borrow();
            let copies = stored.iter().flat_map(BTreeMap::values);
            Vec::from_iter(
                copies.filter(|it| it.unassigned_at.is_none()).map(|it| it.record().phase),
            )
        };
        while !phases().is_empty() && matches!(self.refresh_standbys().await, Ok(Ok(()))) {
            let is_done = !phases().contains(&StandbyPhase::Protected);
            self.host.env.sleep(RELEASE_POLL).await; // The source's reply may still be on its way.
            if is_done {
                return;
            }
        }
    }

    /// The caller has locked the receiver.
    pub(super) async fn apply_pending(&self, name: &str) -> anyhow::Result<Volume> {
        self.load_copies().await?;
        let (stored, _) = self.kept_copy(name)?;
        let (volume, mirror) =
            (self.volume_in(&stored.assignment)?, self.host.setup.mirror.clone());
        if stored.n_pending_passes > 0 {
            self.on_volume(&volume, move |store, it| {
                store.apply_journals(&*mirror, it, stored.n_pending_passes)
            })
            .await?;
            self.change_copy(name, |it| Ok(std::mem::take(&mut it.n_pending_passes))).await?;
        }
        Ok(volume)
    }

    /// Returns the copy as it stays while the receiver is locked.
    async fn complete_copy(&self, name: &str) -> anyhow::Result<Option<StoredCopy>> {
        let volume = self.apply_pending(name).await?;
        let exists = self.on_volume(&volume, |store, it| store.has_dir(&it.standby_dir())).await?;
        Ok(Some(self.kept_copy(name)?.0).filter(|it| exists && it.commit.is_some()))
    }

    pub(super) async fn withdraw(
        &self,
        name: &str,
        term: u64,
        is_forced: bool,
    ) -> anyhow::Result<StandbyOutcome> {
        self.load_copies().await?;
        let is_current = |it: &StoredCopy| it.record().term == term && it.unassigned_at.is_none();
        if !self.kept_copy(name).is_ok_and(|(it, _)| is_current(&it)) {
            self.refresh_standbys().await??;
        }
        let (stored, kept) = self.kept_copy(name)?;
        ensure!(is_current(&stored), "the failover was canceled");
        let host = &self.host.setup.host;
        let unsuitable = |cause: String| Ok(StandbyOutcome::Unsuitable { cause });
        if let Some(reason) = self.host.setup.fence.hold_reason() {
            return unsuitable(format!("on {host}, {reason}"));
        }
        let missing = format!("{host} has no complete copy");
        let Some(commit) = &stored.commit else { return unsuitable(missing) };
        let captured_at = |it: Timestamp| kept.confirmed_at.get().unwrap_or(it);
        if stored.is_late && !is_forced {
            // The leases go on, so that a source which is only cut off keeps its pods.
            let time = captured_at(commit.captured_at);
            return unsuitable(format!(
                "its copy on {host} is of {time}, and may lack more than the maximum loss"
            ));
        }
        kept.withdrawn_term.set(Some(term));
        let mark = self.change_copy(name, |it| {
            ensure!(is_current(it), "the failover was canceled");
            it.is_withdrawn = true;
            Ok(())
        });
        mark.await?;
        let _receiver = kept.receiver.lock().await;
        let Some(stored) = self.complete_copy(name).await? else { return unsuitable(missing) };
        let promise = kept.promise.get();
        if !promise.has_run_out(self.host.env.monotonic()) {
            return Ok(StandbyOutcome::Pending);
        }
        let loss = promise.loss().or(stored.record().max_loss().filter(|_| !stored.is_late));
        let commit = stored.commit.expect("the copy is complete");
        Ok(StandbyOutcome::Fenced(FencedCopy {
            instant: commit.instant,
            captured_at: captured_at(commit.captured_at),
            identity: commit.identity,
            loss_ms: loss.filter(|_| !is_forced).map(|it| it.as_millis() as u64),
        }))
    }

    /// Fails unless the copy is the one that the leader has chosen, and nothing changes it any more.
    pub async fn check_withdrawn_copy(&self, target: &Volume, instant: u64) -> anyhow::Result<()> {
        self.load_copies().await?;
        let missing = "this host no longer has the standby copy";
        let (_, kept) = self.kept_copy(&target.name).context(missing)?;
        let _receiver = kept.receiver.lock().await;
        let stored = self.complete_copy(&target.name).await?.context(missing)?;
        ensure!(
            stored.is_withdrawn && stored.commit.is_some_and(|it| it.instant == instant),
            missing
        );
        Ok(())
    }

    pub async fn seal_copy(
        &self,
        target: &Volume,
        instant: u64,
        attempt: u64,
    ) -> anyhow::Result<()> {
        self.load_copies().await?;
        let (_, kept) = self.kept_copy(&target.name)?;
        let _receiver = kept.receiver.lock().await;
        let stored = self.complete_copy(&target.name).await?;
        let stored = stored.filter(|_| kept.confirmed_instant.get() == Some(instant));
        let stored = stored.context("the host restarted during the copy")?;
        ensure!(
            self.volume_in(&stored.assignment)?.dir == target.dir,
            "the copy is on another disk"
        );
        self.change_copy(&target.name, |it| Ok(it.sealed_for.replace(attempt))).await.map(drop)
    }

    /// Does nothing for a move that has filled a directory of its own.
    pub async fn stage_sealed_copy(&self, target: &Volume, attempt: u64) -> anyhow::Result<()> {
        let Some(kept) = self.sealed_copy(&target.name, attempt).await? else { return Ok(()) };
        let mut receiver = kept.receiver.lock().await;
        *receiver = None;
        if self.complete_copy(&target.name).await?.is_none() {
            return Ok(());
        }
        let stage = self.on_volume(target, move |store, volume| {
            let staging = store.staging(volume, attempt);
            ensure!(staging.state()? == StagingState::Absent, "the move has two copies");
            staging.adopt(&volume.standby_dir())
        });
        stage.await
    }

    /// A delayed request must not publish the copy of a move that was canceled.
    pub async fn unseal_copy(&self, name: &str, attempt: u64) -> anyhow::Result<()> {
        if self.sealed_copy(name, attempt).await?.is_some() {
            self.change_copy(name, |it| Ok(it.sealed_for.take())).await?;
        }
        Ok(())
    }

    async fn sealed_copy(&self, name: &str, attempt: u64) -> anyhow::Result<Option<Rc<KeptCopy>>> {
        self.load_leases().await?;
        if self.with_leases(|it| it.keeps_copies) {
            self.load_copies().await?;
        }
        Ok(self
            .kept_copy(name)
            .ok()
            .filter(|(it, _)| it.sealed_for == Some(attempt))
            .map(|(_, kept)| kept))
    }

    pub async fn tend_copy(&self, name: &str) -> WorkResult {
        self.load_copies().await?;
        let Ok((_, kept)) = self.kept_copy(name) else { return Ok(None) };
        let mut receiver = kept.receiver.lock().await;
        let (stored, _) = self.kept_copy(name)?;
        if stored.unassigned_at.is_none() || !kept.is_expendable.get() {
            return self.apply_pending(name).await.map(|_| None);
        }
        *receiver = None;
        let volume = self.volume_in(&stored.assignment)?;
        let forget = self.change_copy(name, |it| {
            (it.commit, it.n_pending_passes, it.is_late) = (None, 0, true);
            Ok(())
        });
        // A full disk must not keep the copy. Its record then fails `complete_copy`, or is replaced by the next session.
        let forgotten = forget.await;
        kept.promise.set(kept.promise.get().without_copy());
        let remove = self.on_volume(&volume, move |store, it| {
            if forgotten.is_err() && store.has_dir(&it.standby_dir())? {
                store.disk.rename_synced(&it.standby_dir(), &it.standby_home().join("removed"))?;
            }
            store.disk.remove_tree(&it.standby_dir())?; // This also ends its quota.
            Ok(store.disk.remove_tree(&it.standby_home())?)
        });
        remove.await?;
        self.change_copies(|copies| {
            copies.retain(|key, it| key != name || it.unassigned_at.is_none());
            Ok(None)
        })
        .await
    }

    pub fn received_bytes(&self, name: &str) -> u64 {
        self.standbys.copies.borrow().get(name).map_or(0, |it| it.received_bytes.get())
    }

    pub fn describe_copies(&self) -> Vec<StandbyCopy> {
        let names =
            Vec::from_iter(self.standbys.stored.borrow().iter().flat_map(BTreeMap::keys).cloned());
        let describe = |volume: String| {
            let (stored, kept) =
                self.kept_copy(&volume).ok().filter(|(_, it)| !it.is_expendable.get())?;
            let path = self.volume_in(&stored.assignment).ok()?.standby_dir().display().to_string();
            let captured_at =
                stored.commit.map(|it| kept.confirmed_at.get().unwrap_or(it.captured_at));
            Some(StandbyCopy { volume, claim: stored.assignment.claim, path, captured_at })
        };
        names.into_iter().filter_map(describe).collect()
    }
}
