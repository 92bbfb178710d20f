//! The standby's side of a session. A complete copy changes only through journals that were committed, so at any
//! moment it is, or can be brought to, one instant of its volume.

use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use kactor_disk_budget::Space;
use kactor_protocol::standby::{CommitMirror, MirrorCall, MirrorMember, MirrorStep, StandbyError};

use super::copies::failed;
use super::state::{KeptCopy, Receiver};
use crate::owner::Owner;
use crate::store::Volume;
use crate::store::standbys::{Commit, StoredCopy};
use crate::work_schedule::Work;

/// A volume that is never captured at one instant starts over after this many.
const PASSES_MAX: u32 = 256;

impl Owner {
    pub async fn receive(&self, source: &str, call: MirrorCall) -> Result<Bytes, StandbyError> {
        self.load_copies().await.map_err(failed)?;
        let MirrorCall { volume: name, session, sequence, step } = call;
        let (_, kept) = self.open_copy(source, &name)?;
        let mut slot = kept.receiver.lock().await;
        if let Some(last) = slot
            .as_ref()
            .filter(|it| it.session == session && it.sequence.checked_sub(1) == Some(sequence))
        {
            return Ok(last.last_reply.clone());
        }
        let volume = self.apply_pending(&name).await.map_err(failed)?;
        let (stored, _) = self.open_copy(source, &name)?;
        let mut receiver = match step {
            MirrorStep::Open { .. } if slot.as_ref().is_none_or(|it| it.session != session) => {
                *slot = None;
                Receiver { session, ..Receiver::default() }
            }
            _ => self.take_receiver(&mut slot, &stored, (session, sequence)).await?,
        };
        match self.perform_mirror_step(&mut receiver, &kept, &volume, step).await {
            Ok(reply) => {
                *slot = Some(Receiver {
                    sequence: receiver.sequence + 1,
                    last_reply: reply.clone(),
                    ..receiver
                });
                Ok(reply)
            }
            Err(error) => {
                // They may be what fills the disk. The next session tries again.
                let _ = self.on_volume(&volume, |store, it| store.remove_journals(it)).await;
                Err(failed(error))
            }
        }
    }

    /// After a restart, a session goes on from its last commit. No journal may be pending.
    async fn take_receiver(
        &self,
        slot: &mut Option<Receiver>,
        stored: &StoredCopy,
        next: (u64, u64),
    ) -> Result<Receiver, StandbyError> {
        if slot.is_some() {
            return slot
                .take_if(|it| (it.session, it.sequence) == next)
                .ok_or(StandbyError::OutOfSequence);
        }
        let commit = stored.commit.as_ref().filter(|it| (it.session, it.sequence) == next);
        let Commit { session, sequence, .. } = *commit.ok_or(StandbyError::OutOfSequence)?;
        let volume = self.volume_in(&stored.assignment).map_err(failed)?;
        let resume = self.on_volume(&volume, |store, it| {
            ensure!(store.has_dir(&it.standby_dir())?, StandbyError::OutOfSequence);
            store.remove_journals(it)
        });
        resume.await.map_err(failed)?;
        Ok(Receiver { session, sequence, ..Receiver::default() })
    }

    /// A copy reserves nothing, so it gives way to all operations that do.
    async fn check_room(&self, volume: &Volume, bytes: u64) -> anyhow::Result<()> {
        let ladder = self.ladder(volume.parent()).await?;
        let reserved = self.host.states.borrow().reserved_by_others(Default::default(), &ladder);
        Ok(ladder
            .check(Space::from_bytes(bytes), reserved)
            .map_err(|it| StandbyError::NoSpace { reason: it.to_string() })?)
    }

    async fn perform_mirror_step(
        &self,
        receiver: &mut Receiver,
        kept: &KeptCopy,
        volume: &Volume,
        step: MirrorStep,
    ) -> anyhow::Result<Bytes> {
        let mirror = self.host.setup.mirror.clone();
        match step {
            MirrorStep::Open { key, needed_bytes } => {
                let look = self.on_volume(volume, |store, it| {
                    store.remove_journals(it)?;
                    Ok((
                        store.has_dir(&it.standby_dir())?,
                        store.disk.used_bytes(&it.standby_dir())?,
                    ))
                });
                let (exists, used_bytes) = look.await?;
                if !exists {
                    let forget = self.change_copy(&volume.name, |it| {
                        (it.commit, it.is_late, it.sealed_for) = (None, true, None);
                        Ok(())
                    });
                    forget.await?;
                    kept.promise.set(kept.promise.get().without_copy());
                }
                self.check_room(volume, needed_bytes.saturating_sub(used_bytes)).await?;
                kept.received_bytes.set(0);
                let open = self.on_volume(volume, move |store, it| {
                    store.prepare_standby_dir(it.parent())?;
                    store.disk.create_private_dir(&it.standby_home())?;
                    store
                        .disk
                        .create_volume_dir(&it.standby_dir(), it.capacity_bytes.unwrap_or(0))?;
                    store.disk.sync(it.parent())?; // The inventory then reads the disk, and not the cache.
                    Ok(mirror.open_inventory(&it.standby_dir(), key)?)
                });
                receiver.inventory = Some(open.await?);
            }
            MirrorStep::Inventory => {
                while let Some(mut inventory) = receiver.inventory.take() {
                    let (inventory, part) =
                        self.on_disk(move |_| Ok(inventory().map(|it| (inventory, it))?)).await?;
                    receiver.inventory = (!part.is_last).then_some(inventory);
                    if !part.data.is_empty() {
                        return Ok(part.data.into());
                    }
                }
            }
            MirrorStep::Write { part, ends_pass } => {
                ensure!(receiver.inventory.is_none(), StandbyError::OutOfSequence);
                ensure!(
                    receiver.n_passes < PASSES_MAX,
                    "the volume was not captured at one instant in {PASSES_MAX} passes"
                );
                let is_complete = self.kept_copy(&volume.name)?.0.commit.is_some();
                // A journal is on the disk once it arrives, but what it adds to the copy is not until it is applied.
                let expanded_bytes = mirror.expanded_len(&part)? as u64;
                receiver.unapplied_bytes += if is_complete { expanded_bytes } else { 0 };
                self.check_room(volume, receiver.unapplied_bytes + expanded_bytes).await?;
                kept.received_bytes.set(kept.received_bytes.get() + expanded_bytes);
                let journal = volume.journal(receiver.n_passes);
                let write = self.on_volume(volume, move |_, it| {
                    Ok(if is_complete {
                        mirror.append_part(&journal, &part)
                    } else {
                        mirror.apply(&it.standby_dir(), &part)
                    }?)
                });
                write.await?;
                receiver.is_in_pass = !ends_pass;
                receiver.n_passes += u32::from(ends_pass);
            }
        }
        Ok(Bytes::new())
    }

    /// For volumes that have not changed, this writes nothing, and their instant stays.
    pub async fn commit_copies(
        &self,
        source: &str,
        mut commit: CommitMirror,
    ) -> Result<(), StandbyError> {
        self.load_copies().await.map_err(failed)?;
        commit.members.sort_by(|a, b| a.volume.cmp(&b.volume));
        commit.members.dedup_by(|a, b| a.volume == b.volume);
        let copies = commit
            .members
            .iter()
            .map(|it| self.open_copy(source, &it.volume).map(|(_, kept)| kept));
        let (copies, mut slots) = (copies.collect::<Result<Vec<_>, _>>()?, Vec::new());
        for (MirrorMember { volume, session, sequence, .. }, kept) in
            commit.members.iter().zip(&copies)
        {
            let mut slot = kept.receiver.lock().await;
            let target = self.apply_pending(volume).await.map_err(failed)?;
            let receiver = self
                .take_receiver(&mut slot, &self.kept_copy(volume)?.0, (*session, *sequence))
                .await?;
            let exists = self
                .on_volume(&target, |store, it| store.has_dir(&it.standby_dir()))
                .await
                .map_err(failed)?;
            if receiver.is_in_pass || receiver.inventory.is_some() || !exists {
                return Err(StandbyError::OutOfSequence);
            }
            *slot = Some(receiver);
            slots.push(slot);
        }
        let n_passes = Vec::from_iter(slots.iter().flat_map(|it| it.iter()).map(|it| it.n_passes));
        if n_passes.iter().any(|it| *it > 0) {
            let parent = self.host.setup.volumes_dir.clone();
            self.on_disk(move |store| Ok(store.disk.sync(&parent)?)).await.map_err(failed)?;
        }
        let seen = commit.seen.filter(|it| it.run == self.standbys.run());
        let seen =
            seen.map(|it| Duration::from_millis(it.elapsed_ms).min(self.host.env.monotonic()));
        let write = self.change_copies(|stored| {
            let first =
                commit.members.first().and_then(|it| stored.get(&it.volume)?.commit.clone());
            let is_known = |it: &MirrorMember| {
                stored.get(&it.volume).and_then(|it| it.commit.as_ref()).is_some_and(|known| {
                    (known.session, known.sequence, &known.identity)
                        == (it.session, it.sequence, &it.identity)
                        && first.as_ref().is_some_and(|it| it.instant == known.instant)
                })
            };
            let is_new = !commit.members.iter().all(is_known);
            for ((member, kept), n_passes) in commit.members.iter().zip(&copies).zip(&n_passes) {
                self.open_copy(source, &member.volume)?;
                let copy = stored.get_mut(&member.volume).ok_or(StandbyError::NotAssigned)?;
                copy.is_late &=
                    !kept.promise.get().confirmed(seen).is_in_time(copy.record().max_loss());
                if is_new {
                    copy.n_pending_passes = if copy.commit.is_some() { *n_passes } else { 0 };
                    let MirrorMember { session, sequence, identity, .. } = member.clone();
                    let (instant, captured_at) = (commit.instant, commit.captured_at);
                    copy.commit =
                        Some(Commit { instant, captured_at, identity, session, sequence });
                }
            }
            Ok(())
        });
        write.await.map_err(failed)?;
        for ((member, kept), slot) in commit.members.iter().zip(&copies).zip(&mut slots) {
            kept.promise.set(kept.promise.get().confirmed(seen));
            kept.confirmed_at.set(Some(commit.captured_at));
            kept.confirmed_instant.set(Some(commit.instant));
            if let Some(receiver) = slot.as_mut().filter(|it| it.n_passes > 0) {
                (receiver.n_passes, receiver.unapplied_bytes) = (0, 0);
                self.host.wake(Work::StandbyCopy(member.volume.clone()));
            }
        }
        Ok(())
    }
}
