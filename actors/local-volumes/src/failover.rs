//! A failover is a restore onto another host, which the user has requested because the volume's host was down or its
//! disk had failed. Pure functions.
//!
//! ```text
//! Preparing --the copy is complete--> Prepared --so are its companions--> Approved --> the new host switches
//!     `----------------------------------+------------------------------------'
//!                                        |--old host is back without the data--> required --> the new host switches
//!                                        `--old host is back with the data-----> canceled
//! ```
//!
//! A download can take hours, and the user's choice holds only while its reason does. So the PV is held from the
//! request on, and no switch begins while the old host could serve it. No claim of a pod switches before all are
//! prepared, so the pod can return to the old host until then. Each step is a conditional write of the PV, so a
//! cancellation and a switch cannot both succeed.

use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::meta;
use kactor_model::volume_transfer::volume_path;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::failover::FailoverPhase;
use kactor_volume_model::records::{RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};
use kactor_volume_model::survey::SurveyRecord;

use crate::evidence::{HostAnswer, is_directory_of, is_ready};
use crate::plan::without_order;
use crate::survey::Verdict;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FailoverError {
    #[error(
        "the restore waits, because {host} is up again but does not say what it holds: {cause}"
    )]
    SilentHost { host: String, cause: String },
    #[error(
        "the restore waits for PVC {companion} of the same pod, which is not being restored on {host}; repeat `kactor \
         volume restore`, or end it with --cancel"
    )]
    MissingCompanion { companion: ClaimName, host: String },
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

pub(crate) fn is_host_up(node: Option<&Value>) -> bool {
    node.is_some_and(|it| is_kactor_host(it) && is_ready(it))
}

/// Whether the volume's host may be able to serve it, as far as its Node says.
pub(crate) fn is_source_back(volume: &Value, node: Option<&Value>) -> bool {
    let summary = HostSummary::parse(node.and_then(|it| meta::annotation(it, SUMMARY_ANNOTATION)));
    let mut disks = summary.iter().flat_map(|it| &it.missing_disks);
    is_host_up(node) && !disks.any(|it| it.has_failed_for(volume_path(volume)))
}

pub(crate) fn phase_of(order: &RestoreOrder) -> Option<FailoverPhase> {
    order.failover.as_ref().map(|it| it.phase)
}

pub(crate) fn awaits_approval(order: &RestoreOrder) -> bool {
    phase_of(order) == Some(FailoverPhase::Prepared)
}

pub(crate) fn in_phase(order: &RestoreOrder, phase: FailoverPhase) -> RestoreOrder {
    let mut next = order.clone();
    next.failover.get_or_insert_default().phase = phase;
    next
}

pub fn is_companion(order: &RestoreOrder, volume: &Value) -> bool {
    order.failover.iter().flat_map(|it| &it.companions).any(|it| it == meta::name(volume))
}

/// A companion among `volumes` that is neither on the new host nor on its way there, as after an interrupted command.
pub fn missing_companion<'a>(order: &RestoreOrder, volumes: &'a [Value]) -> Option<&'a Value> {
    volumes.iter().find(|it| {
        is_companion(order, it)
            && host_of(it) != order.host
            && RestoreOrder::of(it).is_none_or(|it| it.host != order.host)
    })
}

/// Decides about a pending failover. `answer` is that of the old host, if it is up. `companions` are the PVs of the
/// other claims that the volume's pods use. Returns `None` if it goes on waiting.
pub(crate) fn decide(
    volume: &Value,
    order: &RestoreOrder,
    answer: Option<&HostAnswer>,
    companions: &[Value],
) -> Result<Option<Verdict>, FailoverError> {
    match answer.filter(|it| !it.has_failed_disk(volume)) {
        Some(answer) => decide_on_return(volume, order, answer, companions).map(Some),
        None => approve(order, companions),
    }
}

fn approve(order: &RestoreOrder, companions: &[Value]) -> Result<Option<Verdict>, FailoverError> {
    if !awaits_approval(order) {
        return Ok(None);
    }
    if let Some(other) = missing_companion(order, companions) {
        let (companion, host) = (claim_of(other), order.host.clone());
        return Err(FailoverError::MissingCompanion { companion, host });
    }
    let is_preparing = |other: &Value| {
        RestoreOrder::of(other).is_some_and(|it| {
            is_pending(other, &it) && phase_of(&it) == Some(FailoverPhase::Preparing)
        })
    };
    if companions.iter().any(|it| is_companion(order, it) && is_preparing(it)) {
        return Ok(None);
    }
    let approved = in_phase(order, FailoverPhase::Approved).to_annotation();
    Ok(Some(Verdict { annotations: json!({ RESTORE_ANNOTATION: approved }), event: None }))
}

fn decide_on_return(
    volume: &Value,
    order: &RestoreOrder,
    answer: &HostAnswer,
    companions: &[Value],
) -> Result<Verdict, FailoverError> {
    let (old_host, new_host) = (host_of(volume), order.host.as_str());
    let report = match answer {
        HostAnswer::Report(report) => Some(report),
        HostAnswer::Unsupported => None,
        HostAnswer::Silent(cause) => {
            let (host, cause) = (old_host.to_owned(), cause.clone());
            return Err(FailoverError::SilentHost { host, cause });
        }
    };
    let has_data = |volume: &Value| {
        report.is_none_or(|it| it.copies.iter().any(|it| is_directory_of(volume, old_host, it)))
    };
    let has_left = |other: &Value| {
        let is_decided = |it: RestoreOrder| it.host == new_host && !is_pending(other, &it);
        host_of(other) == new_host || RestoreOrder::of(other).is_some_and(is_decided)
    };
    let cause = if !has_data(volume) {
        "it lacks the volume's directory"
    } else if companions.iter().any(has_left) {
        // A pod with claims on two hosts could run on neither.
        "another PVC of the same pod has left it already"
    } else if companions.iter().any(|it| is_companion(order, it) && !has_data(it)) {
        "it lacks the directory of another PVC of the same pod"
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
    use kactor_model::json;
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
            ("a:failed b:dir:first", "b", true),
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
            let verdict =
                decide(&volume, &order, Some(answer), &[companion(state)]).map(Option::unwrap);
            let found =
                match verdict.map(|it| RestoreOrder::of(&annotate(&volume, &it.annotations))) {
                    Ok(None) => "canceled",
                    Ok(Some(next)) if !is_pending(&volume, &next) => "required",
                    Ok(Some(_)) | Err(_) => "waits",
                };
            assert_eq!(found, expected, "{words} {state}");
        }
    }

    #[test]
    fn switch_is_approved_when_all_claims_are_prepared_and_the_reason_still_holds() {
        use FailoverPhase::{Approved, Prepared, Preparing};
        let order = |phase| {
            let mut order = in_phase(&RestoreOrder::new(&volume(""), "b", STAMP.now), phase);
            order.failover.as_mut().unwrap().companions = vec!["pvc-2".to_owned()];
            order
        };
        for (words, own, other, expected) in [
            ("a:gone", Preparing, Some(Prepared), "waits"),
            ("a:gone", Prepared, Some(Preparing), "waits"),
            ("a:gone", Prepared, None, "not being restored on b"),
            ("a:gone", Prepared, Some(Prepared), "approved"),
            ("a:gone", Prepared, Some(Approved), "approved"),
            ("a:failed", Preparing, Some(Prepared), "waits"),
            ("a:failed", Prepared, Some(Prepared), "approved"),
            // The old host has only this claim's directory.
            ("a:dir:first", Approved, Some(Prepared), "required"),
        ] {
            let (volume, mut companion, evidence) = (volume(""), volume(""), evidence(words));
            json::set(&mut companion, "metadata.name", "pvc-2");
            if let Some(phase) = other {
                let text = order(phase).to_annotation();
                meta::set_annotation(&mut companion, RESTORE_ANNOTATION, &text);
            }
            let found = match decide(&volume, &order(own), evidence.hosts.get("a"), &[companion]) {
                Err(error) => error.to_string(),
                Ok(None) => "waits".to_owned(),
                Ok(Some(verdict)) => {
                    let next = RestoreOrder::of(&annotate(&volume, &verdict.annotations)).unwrap();
                    assert_eq!(phase_of(&next), Some(Approved));
                    if next.is_required { "required" } else { "approved" }.to_owned()
                }
            };
            assert!(found.contains(expected), "{words} {own:?} {other:?}: {found}");
        }
    }
}
