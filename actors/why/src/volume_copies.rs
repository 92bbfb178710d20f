//! Explains what kactor records about the copies and backups of local volumes.

use kactor_json::Value;
use kactor_model::meta;
use kactor_model::volume_transfer::volume_path;
use kactor_volume_model::failover::{StrandedCause, StrandedVolume};
use kactor_volume_model::mount::{
    DISK_FAILED_TEXT, DISK_MISSING_TEXT, ROLLED_BACK_TEXT, WRONG_COPY_TEXT,
};
use kactor_volume_model::records::{BackupRecord, RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};
use kactor_volume_model::survey::{HOLD_FOR_SURVEY, SurveyRecord};

use crate::cluster::Cluster;
use crate::code;
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::object::{claim_names, condition, title};

const MOUNT_DISK: &str =
    "Mount the disk on that host. Do not restore or recreate the claim: its data is on that disk.";
const REPAIR_DISK: &str = "Repair the disk, or fail over to backups on another host with `kactor volume restore \
                           --lost --host NAME`. Deleting a pod does not move its volume.";
/// How many claims of a pod are read.
const CLAIMS_MAX: usize = 8;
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

/// Returns `None` unless the PV's host is down or its disk has failed, and no restore is under way.
pub(crate) async fn explain_stranded(cluster: &Cluster<'_>, volume: &Value) -> Option<Finding> {
    if RestoreOrder::of(volume).is_some() || SurveyRecord::of(volume).is_some() {
        return None;
    }
    let node = cluster.get_if_readable("nodes", host_of(volume)).await?;
    let summary = HostSummary::parse(meta::annotation(&node, SUMMARY_ANNOTATION));
    let mut disks = summary.iter().flat_map(|it| &it.missing_disks);
    let (code, cause) = if condition(&node, "Ready", "Unknown").is_some() {
        (code::NODE_NOT_READY, StrandedCause::HostDown)
    } else if disks.any(|it| it.has_failed_for(volume_path(volume))) {
        (code::NODE_DISK_FAULT, StrandedCause::DiskFailed)
    } else {
        return None;
    };
    let stranded = StrandedVolume {
        claim: claim_of(volume),
        host: host_of(volume).to_owned(),
        cause,
        last_backup: BackupRecord::of(volume).and_then(|it| it.last_success),
        standby: kactor_volume_model::standby::StandbyRecord::of(volume),
    };
    let state = stranded.describe(|time| cluster.age(time).map(describe_duration));
    let fix = format!("For that volume, {}.", stranded.advice());
    Some(code.proved(format!("The volume {state}.")).with_fix(fix))
}

/// Adds to the finding about a pod's node that a local volume ties the pod to it.
pub(crate) async fn add_stranded(cluster: &Cluster<'_>, pod: &Value, finding: Finding) -> Finding {
    for name in claim_names(pod).iter().take(CLAIMS_MAX) {
        if let Some(volume) = cluster.volume_of(pod, name).await
            && let Some(stranded) = explain_stranded(cluster, &volume).await
        {
            let cause = format!("{} {}", finding.cause, stranded.cause);
            return Finding { cause, ..finding }.with_fix(stranded.advice.clone());
        }
    }
    finding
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
        return Some(match disk.has_failed {
            true => code::NODE_DISK_FAULT.proved(cause).with_fix(REPAIR_DISK),
            false => code::VOLUME_LOST.proved(cause).with_fix(MOUNT_DISK),
        });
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
        (DISK_FAILED_TEXT, REPAIR_DISK),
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
