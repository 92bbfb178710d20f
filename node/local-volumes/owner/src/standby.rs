//! Standby copies: which ones this host has a part in. `STANDBY.md` explains why there are never two writers.
//!
//! ```text
//! the source:   leases, protection (pure), rounds, frozen_pass
//! the standby:  copies, promise (pure), receiver
//! ```
//!
//! Both sides keep their assignments on the disk, so that they need no control host to go on.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use kactor_mounts::local_dir::LocalVolume;
use kactor_protocol::node_calls::{BackupCall, BackupReply};
use kactor_protocol::standby::{
    ListedCopy, StandbyAssignment, StandbyCall, StandbyList, StandbyOperation, StandbyOutcome,
};
use kactor_volume_model::standby::StandbyRecord;

use crate::control_plane::WRONG_REPLY;
use crate::owner::Owner;
use crate::store::standbys::SavedLeases;
use crate::store::{Store, Volume};
use crate::work_schedule::{Work, WorkResult};

mod copies;
mod frozen_pass;
mod leases;
mod promise;
mod protection;
mod receiver;
mod rounds;
pub(crate) mod state;

/// Short, because ending a protection may wait for another call, and must succeed within the lease.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The leader announces changes, but not to a host that is down.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const REFRESH_RETRY: Duration = Duration::from_secs(2);

impl Owner {
    /// The directory that the volume has here, or would have after a failover.
    fn volume_in(&self, assignment: &StandbyAssignment) -> anyhow::Result<Volume> {
        let (setup, name) = (&self.host.setup, assignment.volume.clone());
        let path = match assignment.source == setup.host {
            true => assignment.path.clone(),
            false => Some(setup.volumes_dir.join(&name)),
        };
        let dir = LocalVolume { name: name.clone(), path }.checked_dir(&setup.root)?;
        Ok(Volume {
            name,
            dir,
            capacity_bytes: Some(assignment.capacity_bytes),
            ..Volume::default()
        })
    }

    async fn load_leases(&self) -> anyhow::Result<()> {
        if self.standbys.leases.borrow().is_some() {
            return Ok(());
        }
        let saved = self.on_disk(Store::leases).await?;
        if self.standbys.leases.borrow().is_none() {
            saved.volumes.keys().for_each(|it| self.wake_source(it));
            self.standbys.saved_leases.replace(saved.clone());
            self.standbys.leases.replace(Some(saved));
            self.connect_partners();
        }
        Ok(())
    }

    fn with_leases<T>(&self, change: impl FnOnce(&mut SavedLeases) -> T) -> T {
        change(self.standbys.leases.borrow_mut().as_mut().expect("the leases were read before"))
    }

    /// The caller has the turn.
    async fn save_leases(&self) -> anyhow::Result<()> {
        let leases = self.with_leases(|it| it.clone());
        if leases != *self.standbys.saved_leases.borrow() {
            let saved =
                self.on_disk(move |store| store.save_leases(&leases).map(|()| leases)).await?;
            self.standbys.saved_leases.replace(saved);
        }
        Ok(())
    }

    fn connect_partners(&self) {
        let (leases, stored) = (self.standbys.leases.borrow(), self.standbys.stored.borrow());
        let own = leases
            .iter()
            .flat_map(|it| it.volumes.values())
            .filter(|it| !it.is_gone)
            .map(|it| &it.assignment);
        let kept = stored.iter().flat_map(BTreeMap::values).filter(|it| it.unassigned_at.is_none());
        let partners = own.chain(kept.map(|it| &it.assignment)).filter_map(|it| it.partner.clone());
        (self.host.setup.set_partners)(&Vec::from_iter(partners));
    }

    async fn call_about_standbys(&self, call: StandbyCall) -> anyhow::Result<StandbyList> {
        let reply =
            self.within(CALL_TIMEOUT, "a control host", self.call(BackupCall::Standby(call)));
        let BackupReply::Standby(list) = reply.await?? else { bail!(WRONG_REPLY) };
        Ok(list)
    }

    /// Calls no control host unless this host has a part in a standby copy.
    pub async fn follow_standbys(&self) -> WorkResult {
        self.load_leases().await?;
        let (has_leases, keeps_copies) =
            self.with_leases(|it| (!it.volumes.is_empty(), it.keeps_copies));
        let is_named =
            self.host.observed.lock().volumes.values().any(|it| StandbyRecord::of(it).is_some());
        if !has_leases && !keeps_copies && !is_named {
            return Ok(None);
        }
        // Its partners need it also while there is no quorum, which `kactor status` reports by itself.
        let loaded = if keeps_copies { self.load_copies().await } else { Ok(()) };
        match self.refresh_standbys().await? {
            Ok(()) => loaded.map(|()| Some(REFRESH_INTERVAL)),
            Err(_) => Ok(Some(REFRESH_RETRY)),
        }
    }

    /// The inner error is that of the call.
    async fn refresh_standbys(&self) -> anyhow::Result<anyhow::Result<()>> {
        self.load_leases().await?;
        let turn = self.standbys.turn.lock().await;
        let leases = self.with_leases(|it| Vec::from_iter(it.volumes.keys().cloned()));
        let copies =
            Vec::from_iter(self.standbys.stored.borrow().iter().flatten().map(|(volume, copy)| {
                ListedCopy { volume: volume.clone(), identity: copy.identity() }
            }));
        let list = match self
            .call_about_standbys(StandbyCall::List { leases: leases.clone(), copies })
            .await
        {
            Ok(list) => list,
            Err(error) => return Ok(Err(error)),
        };
        self.update_sources(&list, &leases).await?;
        let is_standby = list.assignments.iter().any(|it| it.source != self.host.setup.host);
        let keeps_copies = self.with_leases(|it| {
            it.keeps_copies |= is_standby;
            it.keeps_copies
        });
        let saved = self.save_leases().await;
        if keeps_copies {
            // The update takes its place in line before the turn ends. So the lists apply in order, and a slow disk holds
            // up no release.
            let (updated, ()) = futures::join!(self.update_copies(list), async { drop(turn) });
            updated?;
        }
        saved.map(Ok)
    }

    pub async fn prepare_stop(&self) {
        futures::join!(self.release_own_pods(), self.release_sources());
    }

    pub async fn serve_standby_operation(
        &self,
        operation: StandbyOperation,
    ) -> anyhow::Result<StandbyOutcome> {
        match operation {
            StandbyOperation::Refresh => {
                self.refresh_standbys().await??;
                self.host.wake_after(Work::Standbys, REFRESH_INTERVAL);
                Ok(StandbyOutcome::Done)
            }
            StandbyOperation::Withdraw { volume, term, is_forced } => {
                self.withdraw(&volume, term, is_forced).await
            }
            StandbyOperation::Mirror { volume, request, goal } => {
                self.mirror_for_move(&volume, request, goal).await
            }
        }
    }
}
