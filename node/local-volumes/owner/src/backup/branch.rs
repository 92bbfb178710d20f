//! Notices that a directory's generation has gone on elsewhere, because its disk was reverted or cloned. Pure functions.
//!
//! ```text
//! generation 0 ──●──┬──●──●        later backups, which stay
//!                   └──► generation 1 ──●──► the directory
//! ```
//!
//! Pods may have written to the directory since, so neither side is the wrong one. The directory begins a generation
//! of its own before its next backup.

use kactor_protocol::node_calls::BackupContext;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::identity::{CopyIdentity, Extent, Version};
use kactor_volume_model::tags::{STORE_TAG, VOLUME_TAG};

pub(super) const BRANCH_WARNING: &str = "the volume's disk was reverted or cloned, so it goes on as a branch of its \
                                         own; the other branch keeps its backups, see `kactor volume backups`";

/// Whether this PV has made the backup. Another store may be a trial.
fn is_own(backup: &Backup, context: &BackupContext) -> bool {
    backup.tag(STORE_TAG) == Some(&context.cluster)
        && backup.tag(VOLUME_TAG) == Some(&context.volume.name)
}

/// The backups in whose place a new branch is the volume's current data.
pub(super) fn own_identities(context: &BackupContext, stored: &[Backup]) -> Vec<CopyIdentity> {
    stored.iter().filter(|it| is_own(it, context)).filter_map(Backup::tagged_identity).collect()
}

/// How much of the generation `own` the repository shows. The PV may have been reverted with the disk.
pub(super) fn last_stored(
    own: &CopyIdentity,
    context: &BackupContext,
    stored: &[Backup],
) -> Option<Version> {
    let generation = own.generation.id;
    let extent_of = |backup: &Backup| {
        let identity = backup.tagged_identity().filter(|it| it.lineage == own.lineage)?;
        if identity.generation.id == generation {
            return backup.labeled_identity().map(|it| it.extent);
        }
        let is_missed = |known: &Version| {
            known.generation == identity.generation.id && known.extent < identity.extent
        };
        if backup.labeled_identity().is_some() && own.generation.last_backups.iter().any(is_missed)
        {
            return Some(Extent::All);
        }
        // This cluster has restored or moved the volume, and has forgotten that.
        (identity.continues(generation) && is_own(backup, context)).then_some(Extent::All)
    };
    stored.iter().filter_map(extent_of).max().map(|extent| Version { generation, extent })
}
