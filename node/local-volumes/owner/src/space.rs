//! Applies the disk budget. An operation reserves before it writes, and removes its copy before it ends the
//! reservation. The trash gives way only on a file system without reservations, so never because of an operation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_model::meta;
use kactor_model::well_known::TRANSFER_ANNOTATION;

use crate::owner::{Host, Owner, Permit};
use crate::states::Activity;
use crate::store::Volume;
use crate::store::staging::StagingState;
use crate::store::trash::parent_of;

pub(crate) const BLOCK_BYTES: u64 = 4096;
/// For the staging directories, the label and a trash record.
const RECORDS_SPACE: Space = Space { bytes: 16 * BLOCK_BYTES, inodes: 16 };
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// After this time without a request, no leader is about to switch a PV to a sealed copy.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(3600);

impl Host {
    /// Whether the trash must give way.
    pub fn is_short(&self, disk: FileSystem) -> bool {
        (self.setup.ladder)(disk).must_trash_give_way()
            && !self.states.borrow().has_reservation(disk.device)
    }
}

impl Owner {
    pub async fn ladder(&self, dir: &Path) -> anyhow::Result<Ladder> {
        let dir = dir.to_owned();
        Ok((self.host.setup.ladder)(self.on_disk(move |store| store.measure(&dir)).await?))
    }

    /// Reserves the space for a copy beside the volume, or fails with the figures.
    pub async fn reserve(
        &self,
        permit: &Permit,
        volume: &Volume,
        size: Space,
        written: Space,
    ) -> anyhow::Result<()> {
        let disk = self.on_volume(volume, |store, it| store.measure(it.parent())).await?;
        let ladder = (self.host.setup.ladder)(disk);
        let total = Space {
            bytes: size.bytes.saturating_add(RECORDS_SPACE.bytes),
            inodes: size.inodes.saturating_add(RECORDS_SPACE.inodes),
        };
        let reserved =
            self.host.change_states(|it| it.reserve(permit.ticket, &ladder, total, written));
        let Err(refusal) = reserved else { return Ok(()) };
        let trash = self.on_volume(volume, |store, volume| {
            let dirs = store.with_trash(Ok)?.into_iter().map(|it| store.data_dir(&it));
            let dirs = dirs.filter(|it| parent_of(it) == volume.parent());
            Ok(dirs.filter_map(|it| store.disk.used_bytes(&it).ok()).sum::<u64>())
        });
        Err(refusal.with_trash(Space::from_bytes(trash.await.unwrap_or(0))).into())
    }

    /// Creates the directory for a copy whose space is reserved, and returns it.
    pub async fn stage(
        &self,
        volume: &Volume,
        attempt: u64,
        bytes: u64,
    ) -> anyhow::Result<PathBuf> {
        let create = self.on_volume(volume, move |store, volume| {
            let staging = store.staging(volume, attempt);
            staging.create(volume.capacity_bytes.unwrap_or(0))?;
            // A volume can outgrow its claim on a host without quotas.
            let limit = store.measure(&staging.partial_dir())?.capacity.bytes;
            ensure!(
                limit == 0 || bytes <= limit,
                "the volume holds {} MiB, which exceeds its claim, and this host enforces quotas; expand the claim",
                bytes >> 20
            );
            Ok(staging.partial_dir())
        });
        create.await
    }

    /// Cancels the operations that write to this file system if it is short of space. Returns its levels.
    pub async fn enforce_budget(&self, dir: &Path) -> anyhow::Result<Ladder> {
        let ladder = self.ladder(dir).await?;
        if let Err(refusal) = ladder.check(Space::ZERO, Space::ZERO) {
            self.host.change_states(|it| it.cancel_writers(ladder.disk.device, &refusal));
        }
        Ok(ladder)
    }

    /// Removes the partial copies that nothing will continue and, on a disk that is short of space, all of them.
    /// Returns whether a later sweep must look again.
    pub async fn clear_unfinished_copies(&self, parent: PathBuf) -> anyhow::Result<bool> {
        let ladder = self.enforce_budget(&parent).await?;
        let is_short = ladder.must_trash_give_way();
        if is_short {
            let ended = self.host.wait_for_states(|it| !it.has_reservation(ladder.disk.device));
            self.within(GIVE_UP_TIMEOUT, "volume operations to give up", ended).await?;
            self.clear_idle_scratch().await?;
        }
        let attempts = self.on_disk(move |store| match store.check_disk(&parent)? {
            Some(_) => Ok(Vec::new()),
            None => store.finish_destroying(&parent).and_then(|()| store.attempts(&parent)),
        });
        let attempts = attempts.await?;
        let has_attempts = !attempts.is_empty();
        for (volume, attempt) in attempts {
            // Freeing a full disk must not wait for a control host.
            let is_forgotten = !is_short && self.is_forgotten(&volume.name).await;
            if !self.host.states.borrow().is_idle(&volume.name) {
                continue;
            }
            let _permit = self.begin(&[volume.name.as_str()], Activity::Receiving).await;
            let host = self.host.clone();
            let clear = self.on_volume(&volume, move |store, volume| {
                let (staging, staged) =
                    (store.staging(volume, attempt), store.unfinished()?.staged);
                let is_ordered =
                    staged.iter().any(|it| it.dir == volume.dir && it.attempt == attempt);
                match staging.state()? {
                    StagingState::Partial if is_short || !is_ordered => {}
                    _ if is_ordered || !is_forgotten => return Ok(()),
                    StagingState::Sealed => {
                        host.warn(
                            None,
                            "VolumeCopyRemoved",
                            "removed the copy of a move or clone that never ended",
                        );
                    }
                    _ => {}
                }
                staging.discard()
            });
            clear.await?;
        }
        Ok(has_attempts)
    }

    /// Whether no transfer can still want a copy of this volume.
    async fn is_forgotten(&self, name: &str) -> bool {
        if self.host.env.monotonic() < self.started_at + SWITCH_TIMEOUT {
            return false;
        }
        let Ok(pv) = self.read_own_pv(name).await else { return false };
        pv.is_none_or(|it| meta::annotation(&it, TRANSFER_ANNOTATION).is_none())
            && !self.transfers.has(name)
    }
}
