//! What the leader does next for a PV. Pure.
//!
//! The PV holds all progress, so a new leader, a retry and the first look all come to the same step. A new kind of work
//! is a variant here, and an arm in `Coordinator::perform`.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::volume_transfer::{TransferPhase, VolumeTransfer};
use kactor_model::well_known::{
    MAX_LOSS_ANNOTATION, RESTORE_ANNOTATION, STANDBY_ANNOTATION, SURVEY_ANNOTATION,
    TRANSFER_ANNOTATION,
};
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::standby::{StandbyRecord, max_loss_of};
use kactor_volume_model::survey::{BACKUP_CHECK_ANNOTATION, BackupCheck, SurveyRecord};

use crate::evidence::is_released;
use crate::failover;

/// A PV without any of these has no next step.
pub(super) const STEP_ANNOTATIONS: [&str; 6] = [
    MAX_LOSS_ANNOTATION,
    STANDBY_ANNOTATION,
    TRANSFER_ANNOTATION,
    SURVEY_ANNOTATION,
    RESTORE_ANNOTATION,
    BACKUP_CHECK_ANNOTATION,
];

pub(super) enum NextStep {
    Transfer(TransferTask, Box<VolumeTransfer>),
    /// Approves or cancels a restore onto another host.
    CheckFailover(Box<RestoreOrder>),
    /// Tells a host about a restore request, which it then carries out by itself.
    AnnounceRestore(Box<RestoreOrder>),
    SearchCopies(Box<SurveyRecord>),
    CheckBackups(BackupCheck),
    KeepStandby,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferTask {
    Copy,
    /// The claim was deleted during the copy.
    Cancel,
    Publish,
    Revert,
    CleanUp,
}

pub(super) fn has_standby(volume: &Value) -> bool {
    StandbyRecord::of(volume).is_some() || (max_loss_of(volume).is_some() && !is_released(volume))
}

/// Returns `None` for a volume that is idle, or waits for the user's choice.
pub(super) fn next_step(volume: &Value) -> Option<NextStep> {
    let (search, is_released) = (SurveyRecord::of(volume), is_released(volume));
    // A clone from the snapshot waits for the search. A move that is requested meanwhile fails on the hold.
    if let Some(transfer) = VolumeTransfer::of(volume).filter(|it| it.is_move() || search.is_none())
    {
        let task = match transfer.phase {
            TransferPhase::Copying if is_released => TransferTask::Cancel,
            TransferPhase::Copying => TransferTask::Copy,
            TransferPhase::Switched => TransferTask::Publish,
            TransferPhase::Reverting => TransferTask::Revert,
            TransferPhase::Published | TransferPhase::Canceled => TransferTask::CleanUp,
        };
        return Some(NextStep::Transfer(task, Box::new(transfer)));
    }
    if let Some(order) = RestoreOrder::of(volume).filter(|_| !is_released) {
        return Some(match failover::is_pending(volume, &order) {
            true => NextStep::CheckFailover(Box::new(order)),
            false => NextStep::AnnounceRestore(Box::new(order)),
        });
    }
    match search {
        None => {
            let check =
                BackupCheck::of(volume).filter(|_| !is_released).map(NextStep::CheckBackups);
            check.or(has_standby(volume).then_some(NextStep::KeepStandby))
        }
        Some(search) if search.is_diverged() && !is_released => None,
        Some(search) => Some(NextStep::SearchCopies(Box::new(search))),
    }
}

impl NextStep {
    /// Completes "failed to ...".
    pub fn describe(&self) -> &'static str {
        match self {
            Self::Transfer(TransferTask::Copy, transfer) if transfer.is_move() => "move the volume",
            Self::Transfer(TransferTask::Copy, _) => "clone the volume",
            Self::Transfer(TransferTask::Cancel, _) => "cancel the copy",
            Self::Transfer(TransferTask::Publish, _) => "put the copy in place",
            Self::Transfer(TransferTask::Revert, _) => "return the volume to its old host",
            Self::Transfer(TransferTask::CleanUp, _) => "clean up after the copy",
            Self::CheckFailover(_) => "approve the failover",
            Self::AnnounceRestore(_) => "announce the restore",
            Self::SearchCopies(_) => "find the newest copy",
            Self::CheckBackups(_) => "check the backups",
            Self::KeepStandby => "keep the standby",
        }
    }

    /// Whether the step can last while pods use the volume, so that its standby must not wait for it.
    pub fn runs_beside_standby(&self) -> bool {
        matches!(
            self,
            Self::Transfer(TransferTask::CleanUp, _) | Self::CheckBackups(_) | Self::KeepStandby
        )
    }

    /// The longest backoff while the step waits or fails. `age` is the time for which the volume has had work.
    pub fn delay_max(&self, age: Duration) -> Duration {
        Duration::from_secs(match self {
            // A clone that is retried is copied again.
            Self::Transfer(TransferTask::Copy, transfer) if !transfer.is_move() => 300,
            // Pods that have outlasted a partition serve again at once.
            Self::CheckFailover(_) => 1,
            // Hosts may still be connecting, so a backoff would only delay pods.
            Self::SearchCopies(_) if age < Duration::from_secs(30) => 1,
            Self::CheckBackups(_) => 60,
            _ => 10,
        })
    }
}

#[cfg(test)]
mod tests {
    use kactor_model::{json, meta};

    use super::*;
    use crate::fixture::{STAMP, volume};

    #[test]
    fn annotations_decide_the_next_step() {
        for (words, expected) in [
            ("", None),
            ("move", Some("move the volume")),
            ("move released", Some("cancel the copy")),
            ("switched released", Some("put the copy in place")),
            ("move search", Some("move the volume")),
            ("clone", Some("clone the volume")),
            ("clone search", Some("find the newest copy")),
            ("restore", Some("announce the restore")),
            ("restore released", None),
            ("failover check", Some("approve the failover")),
            ("failover search", Some("announce the restore")),
            ("diverged check", None),
            ("diverged released", Some("find the newest copy")),
            ("check", Some("check the backups")),
            ("check released", None),
        ] {
            let mut volume = volume("");
            for word in words.split_whitespace() {
                let a_move = VolumeTransfer::new_move("b", false);
                let order = |host| RestoreOrder::new(&volume, host, STAMP.now).to_annotation();
                let (key, value) = match word {
                    "move" => (TRANSFER_ANNOTATION, a_move.to_annotation()),
                    "switched" => (
                        TRANSFER_ANNOTATION,
                        a_move.in_phase(TransferPhase::Switched).to_annotation(),
                    ),
                    "clone" => {
                        (TRANSFER_ANNOTATION, VolumeTransfer::new_clone("b", "c").to_annotation())
                    }
                    "restore" => (RESTORE_ANNOTATION, order("a")),
                    "failover" => (RESTORE_ANNOTATION, order("b")),
                    "search" => (SURVEY_ANNOTATION, "{}".to_owned()),
                    "diverged" => (SURVEY_ANNOTATION, r#"{"diverged":["x"]}"#.to_owned()),
                    "check" => (BACKUP_CHECK_ANNOTATION, "{}".to_owned()),
                    _ => {
                        json::set(&mut volume, "status.phase", "Released");
                        continue;
                    }
                };
                meta::set_annotation(&mut volume, key, &value);
            }
            assert_eq!(next_step(&volume).map(|it| it.describe()), expected, "{words}");
        }
    }
}
