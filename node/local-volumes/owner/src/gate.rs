//! The mount gate: a pod gets a directory only if that is the copy which its PV names.
//!
//! A directory is created exactly once, so that a lost volume is never replaced by an empty one. The PV's
//! `DIRECTORY_ANNOTATION` remembers that, because the node itself may have been replaced.
//!
//! The caller's PV may be old. That is enough to use a directory as it is, so a normal start needs no control host.
//! Anything else is decided from a PV that was read while no other operation could touch the directory.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, HOLD_ANNOTATION,
};
use kactor_mounts::reclaim::{ReclaimAction, reclaim_action};
use kactor_protocol::Timestamp;
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::mount::MountRefusal;
use kactor_volume_model::records::{HOLD_REASON, RestoreOrder};
use kactor_volume_model::survey::HOLD_FOR_SURVEY;

use crate::control_plane::VOLUMES;
use crate::owner::Owner;
use crate::report::{MISSING_DISK_INTERVAL, PUBLISH_DELAY};
use crate::states::Activity;
use crate::store::labels::writable_identity;
use crate::store::trash::ClaimTooSmall;
use crate::work_schedule::{Work, WorkResult};

const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How old a PV without the annotation may be, or how far in the future, to count as new.
const UNMARKED_AGE_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DirectoryAction {
    Use,
    /// Create the directory if it is missing, and mark the PV.
    Create,
    /// The same for a PV from a control plane of an earlier version, which may refuse the mark.
    CreateUnmarked,
    ReportLoss,
}

/// `uptime` is the time since this agent started.
fn directory_action(
    volume: &Value,
    exists: bool,
    now: Timestamp,
    uptime: Duration,
) -> DirectoryAction {
    // An unmarked PV that is older than this agent may have been used by an earlier version.
    let is_new = meta::creation_timestamp(volume).is_some_and(|it| {
        now.since(it) < uptime.min(UNMARKED_AGE_MAX) && it.since(now) < UNMARKED_AGE_MAX
    });
    match meta::annotation(volume, DIRECTORY_ANNOTATION) {
        Some(DIRECTORY_PENDING) => DirectoryAction::Create,
        None if is_new => DirectoryAction::CreateUnmarked,
        _ if exists => DirectoryAction::Use,
        _ => DirectoryAction::ReportLoss,
    }
}

pub(crate) fn is_unused(pv: &Value) -> bool {
    meta::annotation(pv, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
}

/// Why the PV keeps pods away, and the owner from changing anything by itself.
pub(crate) fn hold_of(pv: &Value) -> Option<&str> {
    let is_awaited = |it: RestoreOrder| it.is_swapping || it.is_required || is_unused(pv);
    let is_ordered = RestoreOrder::of(pv).is_some_and(is_awaited);
    meta::annotation(pv, HOLD_ANNOTATION).or(is_ordered.then_some(HOLD_REASON))
}

/// Whether the PV's directory has existed. One that is being cloned, moved or restored may be yet to come.
pub(crate) fn has_had_directory(pv: &Value) -> bool {
    meta::annotation(pv, DIRECTORY_ANNOTATION) == Some(DIRECTORY_CREATED)
        && hold_of(pv).is_none_or(|it| it == HOLD_FOR_SURVEY)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Pod,
    /// A volume that has no pod must not expire in the trash, or keep the label of its source.
    Watch,
}

impl Owner {
    pub async fn admit(&self, pod: &str, pv: Value) -> anyhow::Result<()> {
        let name = meta::name(&pv).to_owned();
        let names = [name.as_str()];
        let turn = self.begin(&names, Activity::Checking);
        let _permit = self.within(TURN_TIMEOUT, "another operation on the volume", turn).await?;
        self.check_directory(pv, Caller::Pod).await?;
        let observed = self.host.observed.lock();
        ensure!(observed.pods.contains(pod), "the pod has ended");
        self.host.change_states(|it| it.add_user(&name, pod));
        Ok(())
    }

    pub async fn follow_volume(&self, name: &str) -> WorkResult {
        let Some(pv) = self.observed_pv(name) else { return Ok(None) };
        if reclaim_action(&pv, &self.host.setup.host) != ReclaimAction::Nothing {
            return self.reclaim(name).await;
        }
        if meta::is_terminating(&pv) || hold_of(&pv).is_some() {
            return Ok(None);
        }
        let _permit = self.begin(&[name], Activity::Checking).await;
        let Err(error) = self.check_directory(pv, Caller::Watch).await else { return Ok(None) };
        // A refusal is reported to the pods that it concerns.
        match error.downcast_ref::<MountRefusal>() {
            Some(MountRefusal::DiskMissing { .. } | MountRefusal::DiskFailed { .. }) => {
                Ok(Some(MISSING_DISK_INTERVAL))
            }
            None if !error.is::<ClaimTooSmall>() => Err(error),
            _ => Ok(None),
        }
    }

    async fn check_directory(&self, mut pv: Value, caller: Caller) -> anyhow::Result<()> {
        let (env, volume) = (&self.host.env, self.volume_of(&pv)?);
        let look = self.on_volume(&volume, |store, volume| {
            let is_departing =
                store.notes()?.departures.iter().any(|it| it.is_open_for(&volume.name));
            let keeps_label = store.identity(&volume.dir)?.is_none_or(|label| {
                writable_identity(Some(&label), volume).is_some_and(|it| it.is_same_state(&label))
            });
            Ok((store.has_dir(&volume.dir)?, is_departing, keeps_label))
        });
        let (exists, is_departing, keeps_label) = look.await?;
        if caller == Caller::Watch && !exists && is_unused(&pv) {
            return Ok(());
        }
        let is_plain = exists && keeps_label && !is_departing && !self.may_have_changed(&pv);
        if !is_plain {
            let current = self.read_own_pv(&volume.name).await.context("failed to read the PV")?;
            let current = current.filter(|it| meta::uid(it) == volume.uid);
            pv = current.ok_or_else(|| MountRefusal::Busy("no longer on this node".to_owned()))?;
        }
        if let Some(reason) = hold_of(&pv) {
            bail!(MountRefusal::Busy(reason.to_owned()));
        }
        let volume = self.volume_of(&pv)?;
        let action = directory_action(&pv, exists, env.wall(), env.monotonic());
        // An imported hostPath volume is new to this cluster, but has had data.
        let may_create = exists || (caller == Caller::Pod && !pv["spec"]["hostPath"].is_object());
        let creates =
            may_create && !matches!(action, DirectoryAction::Use | DirectoryAction::ReportLoss);
        let may_recover = !exists && !is_unused(&pv) && !meta::is_terminating(&pv);
        let settle = self.on_volume(&volume, move |store, volume| {
            if may_recover && store.recover_deleted(volume)? {
                tracing::info!(volume = volume.name, "restored a volume from the trash");
            } else if creates {
                store.create(volume)?;
            }
            store.settle(volume, |_| ())?;
            if is_departing {
                // The volume is here and not held, so its move was canceled.
                store
                    .change_notes(|it| it.departures.retain(|it| !it.is_open_for(&volume.name)))?;
            }
            Ok(())
        });
        settle.await?;
        if !is_plain {
            self.host.wake_after(Work::Publish, PUBLISH_DELAY);
        }
        if !creates {
            return Ok(());
        }
        let annotations = json!({ DIRECTORY_ANNOTATION: DIRECTORY_CREATED });
        let patch = json!({ "metadata": { "uid": volume.uid, "annotations": annotations } });
        let marked = self.patch(VOLUMES, &volume.name, patch).await;
        // Without the mark, an unmarked PV counts as used once it is no longer new.
        if action == DirectoryAction::Create { marked } else { Ok(()) }
    }

    /// Whether it is a loss if the PV has no directory, because nothing is about to bring or remove one.
    pub fn needs_directory(&self, pv: &Value) -> bool {
        let env = &self.host.env;
        directory_action(pv, false, env.wall(), env.monotonic()) == DirectoryAction::ReportLoss
            && hold_of(pv).is_none()
            && RestoreOrder::of(pv).is_none()
            && pv["status"]["phase"].as_str() != Some("Released")
            && reclaim_action(pv, &self.host.setup.host) == ReclaimAction::Nothing
    }

    /// Whether this host has seen a sign that this version of the PV is out of date.
    fn may_have_changed(&self, pv: &Value) -> bool {
        let (name, observed) = (meta::name(pv), self.host.observed.lock());
        let differs =
            |it: &Value| hold_of(it).is_some() || CopyIdentity::of(it) != CopyIdentity::of(pv);
        observed.volumes.get(name).map_or(observed.is_listed, differs) || self.transfers.has(name)
    }
}

#[cfg(test)]
mod tests {
    use super::DirectoryAction::{Create, CreateUnmarked, ReportLoss, Use};
    use super::*;

    #[test]
    fn order_keeps_pods_away_only_from_a_directory_that_must_not_be_used() {
        for (directory, is_swapping, is_required, expected) in [
            ("created", false, false, false),
            ("created", true, false, true),
            ("created", false, true, true),
            ("pending", false, false, true),
        ] {
            let mut pv =
                json!({ "metadata": { "annotations": { DIRECTORY_ANNOTATION: directory } } });
            assert_eq!(hold_of(&pv), None);
            let order = RestoreOrder {
                is_swapping,
                is_required,
                ..RestoreOrder::new(&pv, "n1", Timestamp(1))
            };
            meta::set_annotation(
                &mut pv,
                kactor_model::well_known::RESTORE_ANNOTATION,
                &order.to_annotation(),
            );
            assert_eq!(hold_of(&pv).is_some(), expected, "{pv}");
        }
    }

    #[test]
    fn creates_only_a_directory_that_cannot_have_held_data() {
        const CREATED_S: u64 = 3600;
        for (annotation, exists, now_s, uptime_s, expected) in [
            (Some("pending"), false, 9000, 1, Create),
            (Some("pending"), true, 9000, 1, Create),
            (Some("created"), true, 3601, 60, Use),
            (Some("created"), false, 3601, 60, ReportLoss),
            (None, true, 9000, 1, Use),
            (None, false, 3601, 60, CreateUnmarked),
            (None, false, 3610, 5, ReportLoss), // The PV is older than the agent.
            (None, false, 9000, 9000, ReportLoss),
            (None, false, 10, 5, ReportLoss), // The node's clock has not been set.
        ] {
            let created = Timestamp(CREATED_S * 1000).to_string();
            let mut volume = json!({ "metadata": { "creationTimestamp": created } });
            if let Some(annotation) = annotation {
                meta::set_annotation(&mut volume, DIRECTORY_ANNOTATION, annotation);
            }
            let (now, uptime) = (Timestamp(now_s * 1000), Duration::from_secs(uptime_s));
            let action = directory_action(&volume, exists, now, uptime);
            assert_eq!(action, expected, "{annotation:?} {exists} {now_s} {uptime_s}");
        }
    }
}
