//! The pass during which the pods are frozen. It uses no network, so that the pause is as short as the disk allows.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_mounts::capture::FILE_CLOCK_TICK;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::CaptureFailure;

use super::leases::SourceView;
use super::rounds::{Member, Moment, RoundError};
use crate::owner::{Owner, Permit};
use crate::ports::MirrorPart;

/// Of each volume. So a quiet one writes no file, and needs no free space.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// The parts of one volume's pass: first those in memory, then those in the file.
#[derive(Default)]
struct Spool {
    memory: Vec<Vec<u8>>,
    file_bytes: u64,
    is_complete: bool,
}

impl Owner {
    /// Also after a failed capture, all that was read has been sent, so the sessions go on.
    pub(super) async fn frozen_pass(
        &self,
        group: &[SourceView],
        members: &mut [Member],
        permit: &Permit,
    ) -> Result<Moment, RoundError> {
        let limit = group.iter().map(|it| it.record.freeze_limit_ms).min().flatten();
        let limit = Duration::from_millis(limit.ok_or(CaptureFailure::FreezeNotAllowed)?);
        let (mut pods, mut room) = (BTreeSet::new(), u64::MAX);
        for Member { volume, .. } in members.iter() {
            pods.extend(self.users(volume).await?);
            let ladder = self.ladder(volume.parent()).await?;
            // The pods write on afterward, so they keep a half.
            room = room.min(ladder.disk.free.bytes.saturating_sub(ladder.kept_free().bytes) / 2);
            let clear = self.on_volume(volume, |store, it| {
                store.prepare_standby_dir(it.parent())?;
                Ok(store.disk.remove_file(&it.spool())?)
            });
            if clear.await.is_err() {
                room = 0;
            }
        }
        if pods.is_empty() {
            return Err(CaptureFailure::OtherWriter.into());
        }
        let freeze = self.host.setup.fence.freeze(&Vec::from_iter(pods), limit).await;
        let freeze = freeze.map_err(|it| CaptureFailure::FreezeFailed(error_chain(&it)))?;
        let (moment, mut spools) = (self.moment(group), Vec::new());
        let captured =
            self.read_frozen(members, &mut spools, self.host.env.monotonic() + limit, room).await;
        let has_held = freeze.thaw().await;
        let mut sent = match captured {
            Err(RoundError::Inconsistent(_)) | Ok(()) => Ok(()),
            Err(_) => Err(None),
        };
        for (member, spool) in members.iter_mut().zip(spools) {
            let (file, has_file) = (member.volume.spool(), spool.file_bytes > 0);
            if sent.is_ok() {
                sent = self.send_spool(member, spool, permit).await.map_err(Some);
            }
            if has_file {
                let _ = self.on_disk(move |store| Ok(store.disk.remove_file(&file)?)).await; // So does the next round.
            }
        }
        if let Err(Some(error)) = sent {
            return Err(error);
        }
        captured?;
        has_held.then_some(moment).ok_or(CaptureFailure::Interrupted.into())
    }

    async fn read_frozen(
        &self,
        members: &mut [Member],
        spools: &mut Vec<Spool>,
        deadline: Duration,
        mut room: u64,
    ) -> Result<(), RoundError> {
        let env = &self.host.env;
        // From then on, any write gives a file another time than the pods have left.
        env.sleep(FILE_CLOCK_TICK).await;
        for Member { volume, session } in members.iter_mut() {
            let now = env.wall();
            self.read(session, move |it| it.begin_pass(now, true)).await?;
            spools.push(Spool::default());
            let spool = spools.last_mut().expect("it was just added");
            while !spool.is_complete {
                let is_in_memory =
                    spool.memory.iter().map(Vec::len).sum::<usize>() < MEMORY_BYTES_MAX;
                if env.monotonic() >= deadline {
                    return Err(CaptureFailure::TooSlow.into());
                }
                if !is_in_memory && room < MEMORY_BYTES_MAX as u64 {
                    return Err(CaptureFailure::NoSpace.into());
                }
                let (mirror, file) = (self.host.setup.mirror.clone(), volume.spool());
                let step = self.read(session, move |source| {
                    let part = source.step()?;
                    if !is_in_memory && !part.data.is_empty() {
                        mirror.append_part(&file, &part.data)?;
                    }
                    Ok(part)
                });
                let MirrorPart { data, is_last } = step.await?;
                spool.is_complete = is_last;
                if !is_in_memory {
                    spool.file_bytes += data.len() as u64;
                    room = room.saturating_sub(data.len() as u64);
                } else if !data.is_empty() {
                    spool.memory.push(data);
                }
            }
        }
        // A writer outside the pods must not hide within one tick.
        env.sleep(FILE_CLOCK_TICK).await;
        for Member { session, .. } in members {
            if !self.read(session, |it| it.is_current()).await? {
                return Err(CaptureFailure::OtherWriter.into());
            }
        }
        Ok(())
    }

    /// Reads the rest of a pass that the freeze has not lasted for.
    async fn send_spool(
        &self,
        member: &mut Member,
        spool: Spool,
        permit: &Permit,
    ) -> Result<(), RoundError> {
        let (Member { volume, session }, mut has_changed) = (member, false);
        for data in spool.memory {
            has_changed = self
                .send_part(&mut session.link, MirrorPart { data, is_last: false }, has_changed)
                .await?;
        }
        let mut offset = (spool.file_bytes > 0).then_some(0);
        while let Some(mut at) = offset.take() {
            permit.check()?;
            let (mirror, file) = (self.host.setup.mirror.clone(), volume.spool());
            let read =
                self.on_disk(move |_| Ok(mirror.read_part(&file, &mut at)?.map(|it| (it, at))));
            if let Some((data, next)) = read.await? {
                self.send_part(&mut session.link, MirrorPart { data, is_last: false }, has_changed)
                    .await?;
                offset = Some(next);
            }
        }
        match spool.is_complete {
            true => {
                self.send_part(
                    &mut session.link,
                    MirrorPart { data: Vec::new(), is_last: true },
                    has_changed,
                )
                .await
            }
            false => self.finish_pass(session, has_changed, permit).await,
        }
        .map(drop)
    }
}
