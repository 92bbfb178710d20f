//! Opens a replica's on-disk data: the state machine database, and the journal (WAL) that continues from it.
//!
//! There must be no gap between the two. Everything purged from the journal is in the database, and the journal reaches
//! the last applied entry unless the database holds an installed snapshot (`installed_snapshot.rs`), in which case the
//! missing purge record is written here. Any other journal that ends before the last applied entry has lost data,
//! possibly including votes. A sole replica then fails to start. A replica with peers is replaced
//! (`rollback_detector.rs`), because the peers still have the data.
//!
//! A journal that ends before its recorded end (`journal_end.rs`) is corrupt, like one with a damaged batch.

use std::path::Path;
use std::sync::Arc;

use kactor_runtime::env::Disk;

use crate::data_dir::{DataDirError, has_identity_copy, read_identity, was_started};
use crate::journal::{Journal, JournalError, JournalEvidence, RecoveredLog};
use crate::record::{LogIdRecord, PayloadRecord};
use crate::state_db::{CheckpointMeta, LoadedCheckpoint, StateDb, StateDbError};
use crate::{installed_snapshot, journal_end};

pub(crate) struct OpenedStorage {
    pub checkpoint: Option<LoadedCheckpoint>,
    pub journal: Journal,
    pub recovered: RecoveredLog,
    /// Set if this replica lost data that other replicas still have. It must not participate in Raft.
    pub data_loss: Option<JournalError>,
}

/// Must be polled on an executor that may block.
pub(crate) async fn open<E>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
    state_db: &mut dyn StateDb,
) -> Result<OpenedStorage, E>
where
    E: From<DataDirError> + From<StateDbError> + From<JournalError>,
{
    let mut checkpoint = state_db.load()?;
    let mut opened = open_journal::<E>(disk, dir, segment_bytes, checkpoint.as_ref()).await?;
    if let Err(error) = check_contiguous(last_applied(checkpoint.as_ref()), &opened.1) {
        let purged_index = opened.1.purged.map_or(0, |it| it.index);
        drop((checkpoint, opened));
        checkpoint = Some(state_db.load_fallback(purged_index)?.ok_or(error)?);
        opened = open_journal::<E>(disk, dir, segment_bytes, checkpoint.as_ref()).await?;
        check_contiguous(last_applied(checkpoint.as_ref()), &opened.1)?;
    }
    let (journal, recovered, data_loss) = opened;
    if data_loss.is_none() {
        journal_end::write(disk, dir, journal.end()).await?;
    }
    Ok(OpenedStorage { checkpoint, journal, recovered, data_loss })
}

fn last_applied(checkpoint: Option<&LoadedCheckpoint>) -> Option<LogIdRecord> {
    checkpoint?.meta.last_applied
}

/// Opens the journal that must reach `checkpoint`. The last value is `OpenedStorage::data_loss`.
async fn open_journal<E>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
    checkpoint: Option<&LoadedCheckpoint>,
) -> Result<(Journal, RecoveredLog, Option<JournalError>), E>
where
    E: From<DataDirError> + From<JournalError>,
{
    let last_applied = last_applied(checkpoint);
    let evidence = JournalEvidence {
        applied_index: last_applied.map(|it| it.index),
        was_started: was_started(disk.as_ref(), dir) || has_identity_copy(disk.as_ref(), dir),
        end: journal_end::read(disk.as_ref(), dir)?,
    };
    let journal_dir = dir.join("journal");
    let open =
        |evidence| Journal::open_with_evidence(disk.clone(), &journal_dir, segment_bytes, evidence);
    let (error, last_applied_id) = match (open(evidence).await, last_applied) {
        (Err(error @ JournalError::BehindStateMachine { .. }), Some(id)) => (error, id),
        (opened, _) => {
            let (journal, recovered) = opened?;
            return Ok((journal, recovered, None));
        }
    };
    let is_snapshot = installed_snapshot::read(disk.as_ref(), dir)? == Some(last_applied_id);
    let can_be_replaced =
        checkpoint.is_some_and(|it| has_other_voters(disk.as_ref(), dir, &it.meta));
    let (mut journal, mut recovered) = match (is_snapshot, can_be_replaced) {
        (true, _) => open(JournalEvidence { applied_index: None, ..evidence }).await?,
        (false, true) => open(JournalEvidence::default()).await?,
        (false, false) => return Err(error.into()),
    };
    // A follower persists its leader's vote before installing a snapshot. If that vote is missing, more than the purge
    // record was lost.
    let is_intact = is_snapshot && recovered.vote.is_some_and(|it| it.term >= last_applied_id.term);
    if !is_intact && !can_be_replaced {
        return Err(error.into());
    }
    if is_intact {
        tracing::info!(
            last_applied_id = last_applied_id.index,
            "advancing the journal past an installed snapshot"
        );
        journal.purge(last_applied_id).await?;
    }
    recovered.purge(last_applied_id);
    Ok((journal, recovered, (!is_intact).then_some(error)))
}

/// Returns whether any other replica is a voter.
fn has_other_voters(disk: &dyn Disk, dir: &Path, meta: &CheckpointMeta) -> bool {
    let local_id = read_identity(disk, dir).ok().flatten().map(|it| it.replica);
    meta.membership.voters.iter().flatten().any(|id| Some(*id) != local_id)
}

/// Rejects a store that was copied from another member's host. Two hosts would act as one replica, and if that is the
/// only voter, both would accept writes. A host that is no member under its name may just have been renamed.
pub(crate) fn check_owner(
    dir: &Path,
    (replica, host): (u64, &str),
    checkpoint: Option<&LoadedCheckpoint>,
    recovered: &RecoveredLog,
) -> Result<(), DataDirError> {
    let in_journal = recovered.entries.values().rev().find_map(|it| match &it.payload {
        PayloadRecord::Membership(membership) => Some(membership),
        PayloadRecord::Blank | PayloadRecord::Command(_) => None,
    });
    let Some(membership) = in_journal.or(checkpoint.map(|it| &it.meta.membership)) else {
        return Ok(());
    };
    let hosts = &membership.addresses;
    let is_member = !host.is_empty() && hosts.values().any(|it| it == host);
    match hosts.get(&replica) {
        Some(owner) if is_member && !owner.is_empty() && owner != host => {
            let reason = format!("it is a copy of the store of host {owner}");
            Err(DataDirError::Corrupt { path: dir.to_owned(), reason })
        }
        _ => Ok(()),
    }
}

/// Checks that everything purged from the journal is in the state machine database.
fn check_contiguous(
    applied: Option<LogIdRecord>,
    recovered: &RecoveredLog,
) -> Result<(), StateDbError> {
    let applied = applied.map(|it| it.index);
    match recovered.purged.map(|it| it.index) {
        Some(purged) if applied.is_none_or(|it| it < purged) => {
            Err(StateDbError::BehindJournal { applied: applied.unwrap_or(0), purged })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
