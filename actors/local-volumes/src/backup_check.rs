//! Finds data that only the backups hold, for a volume that went into use without a look at them. Pure functions.

use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::report::{CopyState, TrashCause};
use kactor_volume_model::survey::{BACKUP_CHECK_ANNOTATION, BackupCheck, NEWER_BACKUP_ANNOTATION};
use kactor_volume_model::tags::{STORE_TAG, VOLUME_TAG};

use crate::evidence::{Candidate, Evidence};
use crate::survey::Verdict;

/// Ends the check. The volume's pods may run already, so a finding is reported and holds none.
pub(crate) fn decide(evidence: &Evidence, volume: &Value, check: BackupCheck) -> Verdict {
    let mut annotations = json!({ BACKUP_CHECK_ANNOTATION: null });
    let Some(backup) = missed_backup(evidence, volume, check) else {
        return Verdict { annotations, event: None };
    };
    annotations[NEWER_BACKUP_ANNOTATION] = json!(backup.short_id());
    let backup = Candidate::backup(backup);
    let message = format!("{backup} may have data that the volume lacks; see `kactor status`");
    Verdict { annotations, event: Some(("Warning", "VolumeBackupFound", message)) }
}

fn missed_backup<'a>(
    evidence: &'a Evidence,
    volume: &Value,
    check: BackupCheck,
) -> Option<&'a Backup> {
    let current = evidence.current(volume);
    let diverged = evidence.backups.iter().rfind(|backup| {
        backup.identity().is_some_and(|it| it.lineage == current.lineage && !current.outdates(&it))
    });
    let of_other_claim = evidence.backups.iter().rfind(|backup| {
        backup.identity().is_some_and(|it| it.lineage != current.lineage)
            && (backup.tagged_identity().is_none() || evidence.is_ours(backup) != Some(false))
    });
    diverged.or(of_other_claim.filter(|it| match check.is_new {
        true => !was_deleted(evidence, it),
        false => Some(it.time) > meta::creation_timestamp(volume),
    }))
}

/// Whether the claim that made the backup is known to have been deleted, rather than lost with the restore.
fn was_deleted(evidence: &Evidence, backup: &Backup) -> bool {
    evidence.cluster.as_ref().is_some_and(|it| backup.tag(STORE_TAG) == Some(it.store.as_str()))
        || evidence.copies().any(|(_, it)| {
            backup.tag(VOLUME_TAG) == Some(it.volume.as_str())
                && matches!(it.state, CopyState::Trash { cause: TrashCause::Deleted, .. })
        })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::fixture::{evidence, volume};

    #[test]
    fn data_that_only_backups_hold_is_reported() {
        let held = crate::survey::begin(&volume("first"), &BTreeMap::new(), false);
        assert_eq!(BackupCheck::of(&held), Some(BackupCheck::default()));
        // A `trial` is any backup of another store, such as the one before the restore.
        for (words, generation, is_new, expected) in [
            ("a:trial:first a:backup:rebuilt", "rebuilt", false, None),
            ("a:trial:first a:trial:first", "rebuilt", false, Some("2")),
            ("a:trial:first b:trial:moved a:backup:rebuilt", "rebuilt", false, Some("2")),
            ("a:trial:first a:trial:first", "restored", false, None),
            ("a:trial:later a:backup:first", "", true, Some("1")),
            ("a:trial:later a:backup:later", "", true, None),
            ("a:backup:them", "", true, None),
        ] {
            let check = BackupCheck { is_new, has_failed: false };
            let verdict = decide(&evidence(words), &volume(generation), check);
            assert_eq!(verdict.annotations[NEWER_BACKUP_ANNOTATION].as_str(), expected, "{words}");
            assert_eq!(verdict.event.is_some(), expected.is_some(), "{words}");
        }
    }
}
