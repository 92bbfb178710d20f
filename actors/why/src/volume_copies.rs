//! Explains what kactor records about the copies and backups of local volumes.

use kactor_json::Value;
use kactor_model::meta;
use kactor_volume_model::mount::{DISK_MISSING_TEXT, ROLLED_BACK_TEXT, WRONG_COPY_TEXT};
use kactor_volume_model::records::{BackupRecord, RestoreOrder, claim_of};
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};
use kactor_volume_model::survey::{HOLD_FOR_SURVEY, SurveyRecord};

use crate::code;
use crate::finding::Finding;
use crate::object::title;

const MOUNT_DISK: &str =
    "Mount the disk on that host. Do not restore or recreate the claim: its data is on that disk.";
const CHOOSE_COPY: &str =
    "`kactor volume list` shows the copies, and `kactor volume use PVC ID` chooses one.";

/// What keeps new pods from a PV.
pub(crate) fn explain_hold(volume: &Value) -> Option<Finding> {
    let this = title(volume);
    if let Some(order) = RestoreOrder::of(volume) {
        let cause = format!("Restoring {this} on {} keeps failing: {}.", order.host, order.error?);
        let fix = "Correct that; the host tries again by itself.";
        return Some(code::VOLUME_HELD.proved(cause).with_fix(fix));
    }
    let survey = SurveyRecord::of(volume)?;
    let finding = code::VOLUME_HELD.proved(format!("{this} {}.", survey.cause()));
    Some(finding.with_fix(format!("{}.", survey.advice(&claim_of(volume)))))
}

pub(crate) fn explain_backup(volume: &Value) -> Option<Finding> {
    let flaw = BackupRecord::of(volume)?.flaw()?;
    let finding =
        code::BACKUP_FLAWED.proved(format!("The latest backup of {} {flaw}.", title(volume)));
    Some(finding.with_fix("Correct that, and run `kactor volume backup PVC`."))
}

pub(crate) fn explain_host(node: &Value) -> Option<Finding> {
    let (name, summary) =
        (meta::name(node), HostSummary::parse(meta::annotation(node, SUMMARY_ANNOTATION))?);
    if let Some(disk) = summary.missing_disks.first() {
        let cause = format!("On {name}, {}.", disk.advice);
        return Some(code::VOLUME_LOST.proved(cause).with_fix(MOUNT_DISK));
    }
    if summary.lost_volumes > 0 || summary.unmounted_volumes > 0 {
        let cause = format!("Node {name} has volumes whose directory or disk is missing.");
        let fix = "`kactor volume list` shows them. First check that their disks are mounted.";
        return Some(code::VOLUME_LOST.proved(cause).with_fix(fix));
    }
    let cause = format!(
        "Node {name} has directories of volumes that no PV refers to ({}).",
        summary.orphans
    );
    (summary.orphans > 0).then(|| code::ORPHANED_VOLUMES.proved(cause).with_fix(CHOOSE_COPY))
}

/// The fix for the message of a failed mount.
pub(crate) fn mount_fix(message: &str) -> Option<&'static str> {
    let lost = "First check that its disk is mounted, and look for its data with `kactor volume list` and `kactor \
                volume backups`; `kactor volume use PVC ID` brings a copy back. To start with an empty volume \
                instead, create the directory with mode 777.";
    let fixes = [
        (DISK_MISSING_TEXT, MOUNT_DISK),
        (WRONG_COPY_TEXT, CHOOSE_COPY),
        (
            ROLLED_BACK_TEXT,
            "`kactor volume backups PVC` shows the times of its backups; choose the data to keep.",
        ),
        (HOLD_FOR_SURVEY, "`kactor status` tells an administrator what the volume waits for."),
        ("the volume's directory", lost),
    ];
    fixes.into_iter().find(|it| message.contains(it.0)).map(|it| it.1)
}
