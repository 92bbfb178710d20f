//! How data leaves a host: into the trash when its PV is deleted or has moved, and out of the trash in a sweep.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use kactor_json::json;
use kactor_mounts::reclaim::{ReclaimAction, reclaim_action, release_patch};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{BackupCall, BackupReply, ClaimName};
use kactor_volume_model::identity::Extent;
use kactor_volume_model::mount::MountRefusal;
use kactor_volume_model::report::TrashCause;

use crate::control_plane::{VOLUMES, WRONG_REPLY};
use crate::gate::hold_of;
use crate::owner::{Host, Owner};
use crate::report::trashed_copy;
use crate::states::Activity;
use crate::store::trash::{RemovalCause, SweepRules, TrashRecord};
use crate::store::{Volume, is_disk_full};
use crate::work_schedule::{Work, WorkResult};

const SWEEP_PERIOD: Duration = Duration::from_secs(10);
/// Short, because a full disk waits for the sweep.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(3);
const ENTRIES_PER_CALL_MAX: usize = 64;
const USERS_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Host {
    /// Only the expiry of what a user has deleted goes without an Event. Blocks.
    fn announce_removal(&self, claim: Option<ClaimName>, origin: TrashCause, cause: RemovalCause) {
        let claim = claim.map_or_else(|| "an unknown PVC".to_owned(), |it| format!("PVC {it}"));
        let data = match origin {
            TrashCause::Deleted => format!("the deleted data of {claim}"),
            TrashCause::Replaced => format!("the replaced data of {claim}"),
            TrashCause::Moved => format!("the data of {claim} from before its move"),
        };
        let (reason, why) = match cause {
            RemovalCause::Expired if origin == TrashCause::Deleted => {
                return tracing::info!(claim, "removing an expired volume from the trash");
            }
            RemovalCause::Expired => ("VolumeTrashExpired", "its time has ended"),
            RemovalCause::TooManyEntries => {
                ("VolumeTrashRemoved", "the trash has too many entries")
            }
            RemovalCause::DiskShort => ("VolumeTrashRemoved", "its disk is almost full"),
        };
        self.warn(None, reason, &format!("removed {data} from the trash, because {why}"));
    }
}

impl Owner {
    pub async fn reclaim(&self, name: &str) -> WorkResult {
        let _permit = self.begin(&[name], Activity::Trashing).await;
        let Some(pv) = self.read_own_pv(name).await? else {
            return Ok(Some(SWEEP_PERIOD)); // Until the watch confirms that it is gone.
        };
        let (action, volume) = (reclaim_action(&pv, &self.host.setup.host), self.volume_of(&pv)?);
        if action == ReclaimAction::Nothing {
            return Ok(None);
        }
        if !self.users(&volume).await?.is_empty() {
            return Ok(Some(USERS_POLL_INTERVAL)); // A pod that was deleted by force may still run.
        }
        if hold_of(&pv).is_none() {
            let is_retained = action == ReclaimAction::Retain;
            let settled = self.on_volume(&volume, move |store, volume| {
                store.settle(volume, |it| it.is_retained = is_retained)
            });
            // A directory that is not the current copy keeps the label that it has.
            if let Err(error) = settled.await
                && !error.is::<MountRefusal>()
                && !is_disk_full(&error)
            {
                return Err(error);
            }
        }
        if action == ReclaimAction::Delete {
            self.discard(&volume, TrashCause::Deleted, Extent::All).await?;
            // The Node lists the entry first, so that the data is never reported as gone while it exists.
            self.publish().await?;
        }
        self.patch(VOLUMES, name, release_patch(&pv)).await.map(|()| None)
    }

    /// Moves a deleted or moved volume into the trash, or removes it if the trash is off or the disk is full.
    pub async fn discard(
        &self,
        volume: &Volume,
        cause: TrashCause,
        extent: Extent,
    ) -> anyhow::Result<()> {
        let host = self.host.clone();
        assert!(host.states.borrow().is_doing(&volume.name, Activity::Trashing));
        let discard = self.on_volume(volume, move |store, volume| {
            if host.setup.trash_retention.is_zero() || !store.fits_in_trash(&volume.dir)? {
                return store.destroy(volume);
            }
            match store.put_in_trash(volume, cause, extent, host.env.wall()) {
                // The next sweep would remove it anyway.
                Err(error)
                    if is_disk_full(&error) && host.is_short(store.measure(volume.parent())?) =>
                {
                    host.announce_removal(volume.claim.clone(), cause, RemovalCause::DiskShort);
                    store.destroy(volume)
                }
                result => result,
            }
        });
        let result = discard.await;
        self.copies_changed();
        result
    }

    pub fn copies_changed(&self) {
        self.host.wake(Work::Sweep);
        self.host.wake(Work::Publish);
    }

    /// The expired entries that no PV needs. Only a control host can tell, because the PV may be on another host.
    async fn find_expendable(&self, now: Timestamp) -> anyhow::Result<BTreeSet<PathBuf>> {
        let (store, retention) = (&self.host.store, self.host.setup.trash_retention);
        let mut entries = self.on_disk(|store| store.with_trash(Ok)).await?;
        entries.retain(|it| it.age(now) >= retention);
        let mut expendable: BTreeSet<PathBuf> =
            entries.iter().map(|it| store.data_dir(it)).collect();
        for chunk in entries.chunks(ENTRIES_PER_CALL_MAX) {
            let copies = chunk.iter().map(|it| trashed_copy(store, it, retention));
            let copies = copies.map(|it| json!(it).to_string()).collect();
            let call = self.call(BackupCall::FindNeeded { copies });
            let reply = self.within(CONSENT_TIMEOUT, "a control host", call).await??;
            let BackupReply::Needed { paths } = reply else { bail!(WRONG_REPLY) };
            for path in paths {
                expendable.remove(&PathBuf::from(path));
            }
        }
        Ok(expendable)
    }

    pub async fn sweep(&self) -> WorkResult {
        // One disk that fails must not keep the others full.
        let mut has_copies: anyhow::Result<bool> = Ok(false);
        for parent in self.parents().await? {
            let result = self.clear_unfinished_copies(parent).await;
            has_copies = has_copies.and_then(|before| Ok(result? || before));
        }
        let (now, retention) = (self.host.env.wall(), self.host.setup.trash_retention);
        let expendable = self.find_expendable(now).await.unwrap_or_default(); // The next sweep asks again.
        let (is_listed, mut held) = {
            let observed = self.host.observed.lock();
            let held = observed.volumes.iter().filter(|it| hold_of(it.1).is_some());
            (observed.is_listed, held.map(|it| it.0.clone()).collect::<BTreeSet<String>>())
        };
        let orders = self.orders.lock().clone();
        held.extend(orders.keys().cloned());
        let ordered: Vec<PathBuf> =
            orders.into_values().filter_map(|it| it.local).map(|it| it.path.into()).collect();
        let host = self.host.clone();
        let sweep = self.on_disk(move |store| {
            let is_needed = |it: &TrashRecord| {
                let dir = store.data_dir(it);
                !is_listed
                    || held.contains(&it.volume)
                    || ordered.contains(&dir)
                    || (it.age(now) >= retention && !expendable.contains(&dir))
            };
            let announce = |it: &TrashRecord, cause: RemovalCause| {
                host.announce_removal(it.claim_name(), it.cause(), cause);
                host.wake(Work::Publish);
            };
            store.sweep(&SweepRules {
                now,
                retention,
                is_needed: &is_needed,
                is_short: &|it| host.is_short(it),
                announce: &announce,
            })
        });
        let has_entries = sweep.await?;
        Ok((has_copies? || has_entries).then_some(SWEEP_PERIOD))
    }
}
