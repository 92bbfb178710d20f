//! The source's leases: renews them, has the guard enforce them, and begins and ends a volume's protection.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use kactor_json::{Map, Value, json};
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::standby::{ProtectionWish, RenewLease, StandbyCall, StandbyList};
use kactor_text::format::error_chain;
use kactor_volume_model::mount::MountRefusal;
use kactor_volume_model::records::claim_of;
use kactor_volume_model::standby::{LEASE, StandbyPhase, StandbyRecord};

use super::protection::{Grant, RENEW_INTERVAL, Situation};
use super::state::Source;
use crate::owner::Owner;
use crate::store::standbys::SourceVolume;
use crate::work_schedule::{Work, WorkResult};

const RENEW_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A disk that hangs is not known to have failed.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// The standby may have another address by then.
const UNREACHABLE_REFRESH: Duration = Duration::from_secs(30);

/// A volume of this host, as of one moment.
pub(super) struct SourceView {
    pub saved: SourceVolume,
    pub record: StandbyRecord,
    pub live: Rc<Source>,
}

impl Owner {
    pub(super) fn source(&self, name: &str) -> Option<SourceView> {
        let saved = self.standbys.leases.borrow().as_ref()?.volumes.get(name)?.clone();
        let live = self.standbys.sources.borrow_mut().entry(name.to_owned()).or_default().clone();
        Some(SourceView { record: StandbyRecord::assigned(&saved.assignment), saved, live })
    }

    pub(super) fn wake_source(&self, name: &str) {
        for work in [Work::Lease, Work::Protection, Work::Mirror] {
            self.host.wake(work(name.to_owned()));
        }
    }

    /// Takes a control host's reply about the volumes `asked`. The caller has the turn.
    pub(super) async fn update_sources(
        &self,
        list: &StandbyList,
        asked: &[String],
    ) -> anyhow::Result<()> {
        for assignment in list.assignments.iter().filter(|it| it.source == self.host.setup.host) {
            let (name, record) = (&assignment.volume, StandbyRecord::assigned(assignment));
            let before = self.source(name);
            // It is protected without knowing so only if its disk was replaced or rolled back.
            let is_leased = record.phase != StandbyPhase::Unprotected
                || before.as_ref().is_some_and(|it| it.saved.is_leased);
            let saved = SourceVolume { assignment: assignment.clone(), is_leased, is_gone: false };
            self.with_leases(|it| it.volumes.insert(name.clone(), saved));
            let terms = |it: &StandbyRecord| (it.term, it.max_loss_ms, it.companions.clone());
            match before {
                Some(it) if !it.saved.is_gone && terms(&it.record) == terms(&record) => {
                    self.host.wake(Work::Protection(name.clone()));
                }
                _ => self.wake_source(name),
            }
        }
        let is_listed = |name: &String| {
            list.assignments
                .iter()
                .any(|it| it.volume == *name && it.source == self.host.setup.host)
        };
        for name in asked.iter().filter(|it| !is_listed(it)) {
            self.with_leases(|it| {
                it.volumes.get_mut(name).into_iter().for_each(|it| it.is_gone = true)
            });
            if list.released.contains(name) {
                self.lift_lease(name).await?;
            }
            self.host.wake(Work::Protection(name.clone()));
        }
        self.connect_partners();
        Ok(())
    }

    fn set_leased(&self, name: &str, is_leased: bool) {
        self.with_leases(|it| {
            it.volumes.get_mut(name).into_iter().for_each(|it| it.is_leased = is_leased)
        });
    }

    async fn lift_lease(&self, name: &str) -> anyhow::Result<()> {
        let Some(SourceView { live, .. }) = self.source(name).filter(|it| it.saved.is_leased)
        else {
            return Ok(());
        };
        let _turn = live.guard_turn.lock().await;
        self.host.setup.fence.lift(name).await.context("failed to end a lease")?;
        self.set_leased(name, false);
        live.protection.borrow_mut().guarded_until = None;
        Ok(())
    }

    /// Passes the last grant on to the guard.
    async fn extend_lease(&self, name: &str, live: &Source) -> anyhow::Result<()> {
        let _turn = live.guard_turn.lock().await;
        let grant = live.protection.borrow().grant;
        if let Some(grant) =
            grant.filter(|_| self.source(name).is_some_and(|it| it.saved.is_leased))
        {
            self.host.setup.fence.extend(name, grant.asked_at + LEASE).await?;
            live.protection.borrow_mut().guarded_until = Some(grant.asked_at + LEASE);
        }
        Ok(())
    }

    fn note_guard_error(&self, live: &Source, error: &anyhow::Error) {
        let error = format!("its host could not stop its pods in time: {}", error_chain(error));
        live.protection.borrow_mut().guard_error = Some((self.host.setup.fence.now(), error));
    }

    /// Touches no disk and asks no control host, so that neither can end a lease.
    pub async fn renew_lease(&self, name: &str) -> WorkResult {
        let Some(SourceView { saved, record, live }) = self.source(name) else { return Ok(None) };
        let Some(standby) =
            record.host.as_ref().filter(|_| record.max_loss_ms.is_some() && !saved.is_gone)
        else {
            return Ok(None);
        };
        // Without the data, each further lease would only add to the loss that the standby must assume.
        let fence = &self.host.setup.fence;
        if live.protection.borrow().damage.is_some() || fence.hold_reason().is_some() {
            return Ok(Some(RENEW_INTERVAL));
        }
        let (asked_at, request) =
            (fence.now(), RenewLease { volume: name.to_owned(), term: record.term });
        let result = match self.standbys.ask(standby, request, RENEW_TIMEOUT).await {
            Ok(result) => {
                result.map_err(|it| format!("its standby {standby} grants no lease: {it}"))
            }
            Err(rejection) => {
                self.host.wake_after(Work::Standbys, UNREACHABLE_REFRESH);
                Err(format!("its standby {standby} does not answer: {rejection}"))
            }
        };
        live.protection.borrow_mut().lease_error = result.as_ref().err().cloned();
        if let Ok(reply) = result {
            if live.protection.borrow().fresh_grant(&record, asked_at).is_none() {
                self.host.wake(Work::Mirror(name.to_owned())); // It has waited for this.
            }
            live.protection.borrow_mut().grant = Some(Grant { term: record.term, asked_at, reply });
            if let Err(error) = self.extend_lease(name, &live).await {
                self.note_guard_error(&live, &error);
            }
        }
        self.host.wake(Work::Protection(name.to_owned()));
        Ok(Some(if result.is_ok() { RENEW_INTERVAL } else { RETRY_INTERVAL }))
    }

    /// Notes whether the volume's directory and its disk are there.
    pub(super) async fn check_damage(&self, source: &SourceView) -> anyhow::Result<()> {
        let volume = self.volume_in(&source.saved.assignment)?;
        let look = self.on_volume(&volume, |store, it| {
            ensure!(
                store.has_dir(&it.dir)?,
                MountRefusal::DirectoryMissing { dir: it.dir.display().to_string() }
            );
            Ok(())
        });
        if let Ok(result) = self.within(DISK_TIMEOUT, "the disk", look).await {
            let refusal = result.err().filter(anyhow::Error::is::<MountRefusal>);
            source.live.protection.borrow_mut().damage = refusal.map(|it| it.to_string());
        }
        Ok(())
    }

    pub async fn keep_protection(&self, name: &str) -> WorkResult {
        let Some(source) = self.source(name) else { return Ok(None) };
        if source.saved.is_gone {
            return self.forget_source(name, &source).await;
        }
        if self.host.setup.fence.hold_reason().is_some() {
            return Ok(Some(RENEW_INTERVAL));
        }
        let is_stopping = self.standbys.is_stopping.get();
        let next_report = |it: &SourceView| {
            let (is_leased, now) = (it.saved.is_leased, self.host.setup.fence.now());
            it.live.protection.borrow().next_report(Situation {
                record: &it.record,
                is_leased,
                is_stopping,
                now,
            })
        };
        // A host that has lost the data must not call the failover off.
        let is_damaged = source.live.protection.borrow().damage.is_some();
        if is_damaged || next_report(&source).is_some() {
            self.check_damage(&source).await?;
        }
        let Some(report) = next_report(&source) else {
            return Ok(is_damaged.then_some(RENEW_INTERVAL));
        };
        let wish = report.wish;
        if wish == ProtectionWish::Protect
            && let Err(error) = self.guard_pods(name, &source).await
        {
            self.note_guard_error(&source.live, &error);
            return Ok(Some(Duration::ZERO));
        }
        let _turn = self.standbys.turn.lock().await;
        let serial = source.record.serial;
        if self.source(name).is_none_or(|it| it.record.serial != serial || it.saved.is_gone) {
            return Ok(Some(Duration::ZERO));
        }
        let call = StandbyCall::Report { volume: name.to_owned(), serial, report };
        let Ok(list) = self.call_about_standbys(call).await else {
            return Ok(Some(RETRY_INTERVAL));
        };
        source.live.protection.borrow_mut().reported_at = Some(self.host.setup.fence.now());
        self.update_sources(&list, &[name.to_owned()]).await?;
        // With another serial number, no earlier wish for protection can be granted any more.
        let is_released = |it: SourceView| {
            it.record.phase == StandbyPhase::Unprotected && it.record.serial != serial
        };
        if wish == ProtectionWish::Release && self.source(name).is_some_and(is_released) {
            self.lift_lease(name).await?;
        }
        let _ = self.save_leases().await; // What is lost only makes a later process ask again.
        Ok(None)
    }

    /// Afterward the volume's pods stop with its lease, also after a reboot.
    async fn guard_pods(&self, name: &str, source: &SourceView) -> anyhow::Result<()> {
        // From here on, each container that starts is covered by `admit_start`.
        self.set_leased(name, true);
        self.extend_lease(name, &source.live).await?;
        for pod in self.users(&self.volume_in(&source.saved.assignment)?).await? {
            self.host.setup.fence.cover(name, &pod).await?;
        }
        let _turn = self.standbys.turn.lock().await;
        self.save_leases().await
    }

    /// The lease of a volume that has left stays expired until no pod can come back to it.
    async fn forget_source(&self, name: &str, source: &SourceView) -> WorkResult {
        let volume = self.volume_in(&source.saved.assignment)?;
        let is_observed = {
            let observed = self.host.observed.lock();
            !observed.is_listed || observed.volumes.contains_key(name)
        };
        if source.saved.is_leased && (is_observed || !self.users(&volume).await?.is_empty()) {
            return Ok(Some(RENEW_INTERVAL));
        }
        let _turn = self.standbys.turn.lock().await;
        if self.source(name).is_some_and(|it| it.saved.is_gone) {
            self.lift_lease(name).await?;
            self.with_leases(|it| it.volumes.remove(name));
            self.standbys.sources.borrow_mut().remove(name);
            let _ = self.on_disk(move |store| Ok(store.disk.remove_file(&volume.spool())?)).await; // Its disk may be gone.
        }
        self.save_leases().await.map(|()| None)
    }

    pub async fn admit_start(&self, pod: &str, claims: &[ClaimName]) -> anyhow::Result<()> {
        self.load_leases().await?;
        let refusal = |claim: &ClaimName| {
            format!(
                "PVC {claim} may be taken over by its standby, and this host reaches neither that nor a control host"
            )
        };
        let unknown = {
            let observed = self.host.observed.lock();
            let is_protected = |it: &&Value| {
                StandbyRecord::of(it).is_some_and(|it| it.phase != StandbyPhase::Unprotected)
            };
            let unknown = observed
                .volumes
                .iter()
                .filter(|(name, it)| is_protected(it) && self.source(name).is_none());
            unknown.map(|(_, it)| claim_of(it)).find(|it| claims.contains(it))
        };
        unknown.map_or(Ok(()), |it| Err(anyhow::Error::msg(refusal(&it))))?;
        let volumes = self.with_leases(|it| it.volumes.clone());
        for (name, volume) in
            volumes.iter().filter(|(_, it)| it.is_leased && claims.contains(&it.assignment.claim))
        {
            // A new claim of the same name must not wait for the old one's volume to be forgotten.
            if volume.is_gone
                && !self.users(&self.volume_in(&volume.assignment)?).await?.contains(pod)
            {
                continue;
            }
            let fence = &self.host.setup.fence;
            fence.cover(name, pod).await?;
            let Some(source) = self.source(name).filter(|it| it.saved.is_leased) else { continue };
            let until = source.live.protection.borrow().guarded_until;
            ensure!(until.is_some_and(|it| fence.now() < it), refusal(&volume.assignment.claim));
        }
        Ok(())
    }

    /// Pods that run on must not depend on a lease. If they have stopped, as in a shutdown, the standby gets their
    /// last writes instead.
    pub(super) async fn release_own_pods(&self) {
        let leases = self.standbys.leases.borrow().clone().unwrap_or_default();
        let leased =
            Vec::from_iter(leases.volumes.iter().filter(|(_, it)| it.is_leased && !it.is_gone));
        let mut is_in_use = false;
        for (_, volume) in &leased {
            is_in_use |= self.has_running_pods(volume).await.unwrap_or(true);
        }
        self.standbys.is_stopping.set(is_in_use);
        let prepare = leased.into_iter().map(async |(name, _)| {
            if !is_in_use {
                return drop(self.keep_mirroring(name).await);
            }
            self.host.wake(Work::Protection(name.clone()));
            while self.source(name).is_some_and(|it| it.saved.is_leased) {
                self.host.env.sleep(Duration::from_millis(20)).await;
            }
        });
        join_all(prepare).await;
        let _saved = self.standbys.turn.lock().await;
    }

    async fn has_running_pods(&self, volume: &SourceVolume) -> anyhow::Result<bool> {
        for pod in self.users(&self.volume_in(&volume.assignment)?).await? {
            if !self.host.setup.pods.running_containers(&pod).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// For `kactor inspect`.
    pub fn describe_leases(&self) -> Option<Value> {
        let names = Vec::from_iter(self.standbys.leases.borrow().as_ref()?.volumes.keys().cloned());
        let describe = |name: String| {
            let SourceView { record, live, .. } = self.source(&name)?;
            let (state, now) = (live.protection.borrow(), self.host.setup.fence.now());
            let seconds_left = state.guarded_until.map(|it| it.saturating_sub(now).as_secs());
            let errors = Vec::from_iter(
                [&state.damage, &state.lease_error, &state.copy_error].into_iter().flatten(),
            );
            Some((
                name,
                json!({ "standby": record.host, "phase": record.phase, "secondsLeft": seconds_left, "errors": errors }),
            ))
        };
        (!names.is_empty()).then(|| names.into_iter().filter_map(describe).collect::<Map>().into())
    }
}
