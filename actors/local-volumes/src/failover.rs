//! A failover is a restore onto another host, which the user has requested because the volume's host was down.
//! Pure functions.
//!
//! ```text
//! pending --old host stays down--------------------------> the new host switches
//!    |----old host is back without the data--> required -> the new host switches
//!    `----old host is back with the data-----> canceled
//! ```
//!
//! A download can take hours, and the user's choice holds only while its reason does. So the PV is held from the
//! request on, and no switch begins while the old host is up. Each step is a conditional write of the PV, so a
//! cancellation and a switch cannot both succeed.

use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_volume_model::records::{RestoreOrder, host_of};
use kactor_volume_model::survey::SurveyRecord;

use crate::evidence::{HostAnswer, is_directory_of, is_ready};
use crate::plan::without_order;
use crate::survey::Verdict;

#[derive(Debug, thiserror::Error)]
#[error("the restore waits, because {host} is up again but does not say what it holds: {cause}")]
pub(crate) struct SilentHostError {
    host: String,
    cause: String,
}

/// Whether `order` is a failover that the return of the volume's host can still cancel. After a snapshot restore, that
/// host's readiness may be the snapshot's, and the volume has been held all along.
pub fn is_pending(volume: &Value, order: &RestoreOrder) -> bool {
    order.host != host_of(volume)
        && (order.local.is_none() || order.is_failover)
        && !order.is_required
        && !order.is_swapping
        && SurveyRecord::of(volume).is_none()
}

/// `node` is the Node of the volume's host, if it has one.
pub(crate) fn is_host_back(node: Option<&Value>) -> bool {
    node.is_some_and(|it| is_kactor_host(it) && is_ready(it))
}

/// Decides about a pending failover whose old host is back and has given `answer`. `companions` are the PVs of the
/// other claims that the volume's pods use.
pub(crate) fn decide(
    volume: &Value,
    order: &RestoreOrder,
    answer: &HostAnswer,
    companions: &[Value],
) -> Result<Verdict, SilentHostError> {
    let (old_host, new_host) = (host_of(volume), order.host.as_str());
    let has_data = match answer {
        HostAnswer::Report(report) => {
            report.copies.iter().any(|it| is_directory_of(volume, old_host, it))
        }
        HostAnswer::Unsupported => true,
        HostAnswer::Silent(cause) => {
            return Err(SilentHostError { host: old_host.to_owned(), cause: cause.clone() });
        }
    };
    let has_left = |other: &Value| {
        let is_decided = |it: RestoreOrder| it.host == new_host && !is_pending(other, &it);
        host_of(other) == new_host || RestoreOrder::of(other).is_some_and(is_decided)
    };
    let cause = if !has_data {
        "it lacks the volume's directory"
    } else if companions.iter().any(has_left) {
        // A pod with claims on two hosts could run on neither.
        "another PVC of the same pod has left it already"
    } else {
        let message = format!(
            "{old_host} is back with the volume's data, so the restore on {new_host} was canceled"
        );
        let event = Some(("Normal", "VolumeRestoreCanceled", message));
        return Ok(Verdict { annotations: without_order(volume), event });
    };
    let required = RestoreOrder { is_required: true, ..order.clone() };
    let message = format!("{old_host} is back, but {cause}; the restore on {new_host} goes on");
    Ok(Verdict {
        annotations: json!({ RESTORE_ANNOTATION: required.to_annotation() }),
        event: Some(("Warning", "RestoringVolume", message)),
    })
}

#[cfg(test)]
mod tests {
    use kactor_model::meta;
    use kactor_model::well_known::HOLD_ANNOTATION;
    use kactor_protocol::node::LOCAL_PV_NODE_LABEL;

    use super::*;
    use crate::fixture::{STAMP, evidence, volume};
    use crate::plan::{annotate, choose_backup, find_copy, replace};

    #[test]
    fn only_a_choice_for_a_host_that_is_down_holds_the_volume_as_a_failover() {
        for (words, host, expected) in [
            ("a:silent a:backup:first", "b", true),
            ("a:gone a:backup:first", "b", true),
            ("a:silent b:dir:first", "b", true),
            ("a:dir:moved b:dir:first", "b", false),
            ("a:dir:moved a:backup:first", "a", false),
        ] {
            let (evidence, volume) = (evidence(words), volume("moved"));
            let chosen = match evidence.copies().find(|(host, _)| *host == "b") {
                Some((host, copy)) => find_copy(&evidence, Some(&volume), &copy.id(host)),
                None => choose_backup(&evidence, Some(&volume), None),
            };
            let plan = replace(&evidence, &volume, chosen.unwrap(), host, STAMP).unwrap();
            assert_eq!(is_pending(&volume, &plan.order.unwrap()), expected, "{words}");
            assert_eq!(plan.annotations[HOLD_ANNOTATION].is_string(), expected, "{words}");
        }
    }

    #[test]
    fn returning_host_keeps_the_volume_if_its_pods_can_run_there() {
        let order = RestoreOrder::new(&volume(""), "b", STAMP.now);
        let companion = |state: &str| {
            let mut other = volume("");
            let order = RestoreOrder { is_swapping: state == "swapping", ..order.clone() };
            match state {
                "switched" => meta::set_label(&mut other, LOCAL_PV_NODE_LABEL, "b"),
                "idle" => {}
                _ => meta::set_annotation(&mut other, RESTORE_ANNOTATION, &order.to_annotation()),
            }
            other
        };
        for (words, state, expected) in [
            ("a:dir:first", "idle", "canceled"),
            ("a:dir:first", "pending", "canceled"),
            ("a:old", "idle", "canceled"),
            ("a:dir:first", "swapping", "required"),
            ("a:dir:first", "switched", "required"),
            ("", "idle", "required"),
            ("a:unmounted", "idle", "required"),
            ("a:trash:first", "idle", "required"),
            ("a:silent", "idle", "waits"),
        ] {
            let (answer, volume) = (&evidence(words).hosts["a"], volume(""));
            let verdict = decide(&volume, &order, answer, &[companion(state)]);
            let found =
                match verdict.map(|it| RestoreOrder::of(&annotate(&volume, &it.annotations))) {
                    Ok(None) => "canceled",
                    Ok(Some(next)) if !is_pending(&volume, &next) => "required",
                    Ok(Some(_)) | Err(_) => "waits",
                };
            assert_eq!(found, expected, "{words} {state}");
        }
    }
}
