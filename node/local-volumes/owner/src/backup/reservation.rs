//! The space of a backup to a directory. Its size is unknown in advance, so its reservation is renewed for each write.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use kactor_disk_budget::Space;
use kactor_runtime::env::Executor;
use kactor_volume_model::backup::SpaceRequest;
use parking_lot::Mutex;

use crate::owner::{Host, Permit};
use crate::ports::BackupSpace;

/// Dropping it releases all of the operation's space.
pub(crate) struct BackupReservation<'a> {
    host: Arc<Host>,
    permit: &'a Permit,
    /// What the operation has reserved for local copies, by device.
    scratch_bytes: BTreeMap<u64, u64>,
    /// What is left of the estimates.
    expected_bytes: Mutex<u64>,
}

impl<'a> BackupReservation<'a> {
    pub fn new(host: &Arc<Host>, permit: &'a Permit, scratch_bytes: BTreeMap<u64, u64>) -> Self {
        Self { host: host.clone(), permit, scratch_bytes, expected_bytes: Mutex::new(0) }
    }

    /// Returns the bytes that are needed now, and those that may follow.
    fn count(&self, request: SpaceRequest) -> (u64, u64) {
        let mut expected = self.expected_bytes.lock();
        let (now, later) = match request {
            SpaceRequest::Expect(bytes) => (0, expected.saturating_add(bytes)),
            SpaceRequest::Write(bytes) => (bytes, expected.saturating_sub(bytes)),
        };
        *expected = later;
        (now, later)
    }
}

#[async_trait]
impl BackupSpace for BackupReservation<'_> {
    async fn reserve(&self, dir: PathBuf, request: SpaceRequest) -> anyhow::Result<()> {
        let (host, ticket) = (self.host.clone(), self.permit.ticket);
        let measure = async move { host.store.measure(&dir) };
        let mut disk = self.host.env.run_on(Executor::Blocking, measure).await?;
        disk.capacity.inodes = 0; // A repository has few files.
        let (ladder, (now, later)) = ((self.host.setup.ladder)(disk), self.count(request));
        let mut scratch = self.scratch_bytes.get(&ladder.disk.device).copied().unwrap_or(0);
        let reserved = self.host.change_states(|states| {
            let others = states.reserved_by_others(ticket, &ladder).bytes;
            let taken = [ladder.kept_free().bytes, others, now];
            let spare = taken.into_iter().fold(ladder.disk.free.bytes, u64::saturating_sub);
            if others == 0 {
                // Local copies seldom reach their limit, and here they could take no other operation's space.
                scratch = scratch.min(spare);
            }
            // The estimate can be far too high, so it leaves room for a restore.
            let total = now + scratch + later.min(spare.saturating_sub(scratch) / 2);
            states.reserve(ticket, &ladder, Space::from_bytes(total), Space::ZERO)
        });
        Ok(reserved?)
    }
}

impl Drop for BackupReservation<'_> {
    fn drop(&mut self) {
        self.host.change_states(|it| it.release_space(self.permit.ticket));
    }
}
