//! Backs up this host's volumes. The claims of a pod form a group, which is captured at one instant.
//!
//! ```text
//! find the group --> pre hooks --> capture, post hooks, upload --> verify all --> prune and record each
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_json::json;
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{
    BackupCall, BackupContext, BackupReply, ClaimName, VolumeAssignment,
};
use kactor_text::format::error_chain;
use kactor_volume_model::backup::{Backup, BackupReport, Error, ErrorKind, Event, Progress};
use kactor_volume_model::commands::JobResult;
use kactor_volume_model::records::{BackupRecord, VolumeRecords};
use kactor_volume_model::tags::HOOKS_TAG;

use self::reservation::BackupReservation;
use crate::control_plane::WRONG_REPLY;
use crate::jobs::RequestedBackup;
use crate::owner::{Owner, Permit};
use crate::ports::{OnOutage, Repositories, StoreAccess};
use crate::states::Activity;
use crate::work_schedule::{Work, WorkResult};

mod branch;
mod capture;
pub(crate) mod hook_window;
mod hooks;
pub(crate) mod reservation;
mod retention;
mod schedule;

/// The requests of one command arrive within this time, so that the claims of a pod among them form a group.
const GATHER_TIME: Duration = Duration::from_millis(500);
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
const GROUP_LEN_MAX: usize = 64;

/// A volume of a group.
struct Member {
    context: BackupContext,
    /// Empty if nobody has asked for this backup.
    jobs: Vec<String>,
    verify_all: bool,
}

/// A backup that was read back.
struct Verified {
    report: BackupReport,
    no_guarantee: Option<String>,
    warnings: Vec<String>,
}

/// Whether each volume of a group was backed up.
type Outcomes = BTreeMap<String, bool>;

/// The names are quoted, because a tenant chooses them.
fn describe_changes(n_changed: u64, names: &[String]) -> String {
    let mut names: Vec<String> = names.iter().map(|it| format!("{it:?}")).collect();
    if n_changed > names.len() as u64 {
        names.push("...".to_owned());
    }
    format!("files that changed meanwhile ({n_changed}): {}", names.join(", "))
}

/// Why a backup has no guarantee, if it has none.
fn missing_guarantee(
    report: &BackupReport,
    context: &BackupContext,
    captured: &capture::Captured,
) -> Option<String> {
    (!report.backup.has_guarantee()).then(|| match (&context.users, &report.capture_failure) {
        (None, _) => "pods are not frozen while the control host runs kactor 0.2".to_owned(),
        _ if captured.relied_on_hooks => match captured.hook_lapse {
            Some(lapse) => lapse.to_string(),
            None => "a container may have started or stopped after the pre hook".to_owned(),
        },
        (_, Some(cause)) => cause.to_string(),
        (_, None) => "files changed while they were read".to_owned(),
    })
}

fn shares_a_pod(context: &BackupContext, other: &VolumeAssignment) -> bool {
    other.claim.namespace == context.volume.claim.namespace
        && other.host == context.volume.host
        && context.users.iter().flatten().any(|it| it.claims.contains(&other.claim.name))
}

impl Owner {
    pub async fn open_store(&self, access: StoreAccess) -> anyhow::Result<Box<dyn Repositories>> {
        self.confirm_policy().await?;
        self.host.setup.backups.open(access).await
    }

    /// Returns the ID of a job.
    pub fn request_backup(&self, volume: String, verify_all: bool) -> anyhow::Result<String> {
        let job = self.host.env.random_uuid();
        self.jobs.add(&job, "other backups of this host")?;
        self.backups.requested.borrow_mut().push(RequestedBackup {
            job: job.clone(),
            volume,
            verify_all,
        });
        self.host.wake_after(Work::RequestedBackups, GATHER_TIME);
        Ok(job)
    }

    pub async fn run_requested_backups(&self) -> WorkResult {
        let _turn = self.backups.turn.lock().await;
        let first = self.backups.requested.borrow().first().map(|it| it.volume.clone());
        let Some(volume) = first else { return Ok(None) };
        self.back_up_group_of(&volume).await;
        Ok((!self.backups.requested.borrow().is_empty()).then_some(GATHER_TIME))
    }

    fn take_requests(&self, volume: &str) -> Vec<RequestedBackup> {
        let (taken, rest) =
            self.backups.requested.take().into_iter().partition(|it| it.volume == volume);
        self.backups.requested.replace(rest);
        taken
    }

    async fn read_context(&self, volume: &str) -> anyhow::Result<BackupContext> {
        let call = BackupCall::PrepareBackup { volume: volume.to_owned() };
        let BackupReply::Context(mut context) = self.call(call).await? else { bail!(WRONG_REPLY) };
        ensure!(
            context.volume.is_ready,
            "the volume is being moved or restored, or no pod has used it yet"
        );
        self.apply_unsaved_record(&mut context.volume);
        Ok(*context)
    }

    /// A claim that is neither selected nor requested stays out, because its data is not meant to leave the host.
    async fn form_group(&self, first: &str) -> anyhow::Result<(Permit, Vec<BackupContext>)> {
        let mut others = self.list_volumes().await?;
        let is_requested =
            |name: &str| self.backups.requested.borrow().iter().any(|it| it.volume == name);
        others.retain(|it| {
            it.name != first && it.is_ready && (it.is_selected || is_requested(&it.name))
        });
        let mut group = vec![self.read_context(first).await?];
        while let Some(at) =
            others.iter().position(|it| group.iter().any(|member| shares_a_pod(member, it)))
        {
            ensure!(
                group.len() < GROUP_LEN_MAX,
                "its pods have more than {GROUP_LEN_MAX} PVCs to back up"
            );
            group.push(self.read_context(&others.remove(at).name).await?);
        }
        let names: Vec<&str> = group.iter().map(|it| it.volume.name.as_str()).collect();
        let turn = self.begin(&names, Activity::BackingUp);
        let permit = self.within(TURN_TIMEOUT, "a move or restore of the volume", turn).await?;
        // Only what is read from now on stays true.
        let mut contexts = Vec::new();
        for name in names {
            contexts.push(self.read_context(name).await?);
        }
        Ok((permit, contexts))
    }

    /// The caller has the turn.
    async fn back_up_group_of(&self, first: &str) -> Outcomes {
        let (permit, contexts) = match self.form_group(first).await {
            Ok(group) => group,
            Err(error) => {
                tracing::warn!(volume = first, error = %error_chain(&error), "failed to start a volume's backup");
                let result = Err(error);
                self.take_requests(first).iter().for_each(|it| self.jobs.finish(&it.job, &result));
                return Outcomes::from([(first.to_owned(), false)]);
            }
        };
        let mut members = Vec::new();
        for context in contexts {
            let requests = self.take_requests(&context.volume.name);
            let verify_all =
                context.volume.record().is_damaged || requests.iter().any(|it| it.verify_all);
            let jobs: Vec<String> = requests.into_iter().map(|it| it.job).collect();
            jobs.iter().for_each(|it| self.jobs.report(it, Event::Progress(Progress::default())));
            members.push(Member { context, jobs, verify_all });
        }
        let (started, mut outcomes) = (self.host.env.wall(), Outcomes::new());
        let mut captured = self.capture(&permit, &members).await;
        // Retention must know which of the group's backups are good.
        let (mut checked, mut listings) = (Vec::new(), retention::Listings::new());
        for member in &members {
            let mut record = member.context.volume.record();
            let result = match &mut captured {
                Ok(it) => self.check_upload(&permit, member, it, &mut record, started).await,
                Err(error) => Err(anyhow!(error_chain(error))),
            };
            let result = result.map(|(verified, backups)| {
                listings.insert(member.context.volume.claim.name.clone(), backups);
                verified
            });
            checked.push((member, record, result));
        }
        let (mut results, mut failures) = (Vec::new(), Vec::new());
        for (member, mut record, result) in checked {
            let name = &member.context.volume.name;
            let result = match result {
                Ok(verified) => {
                    let group = (captured.as_ref().expect("it has stored a backup"), &listings);
                    self.complete(&permit, member, group, verified, &mut record, started).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = &result {
                record.is_damaged |=
                    error.downcast_ref::<Error>().is_some_and(|it| it.kind == ErrorKind::Damaged);
                record.error = Some(error_chain(error));
                failures.push((member.context.volume.claim.clone(), error_chain(error)));
                tracing::warn!(
                    volume = name,
                    error = error_chain(error),
                    "failed to back up a volume"
                );
            }
            // Without a place for backups, only a mistaken command gets here.
            let is_expected = self.host.setup.backups.policy().has_store || member.jobs.is_empty();
            // Giving way to a move is no problem of the volume, whose next host backs it up.
            let has_given_way =
                result.is_err() && self.host.states.borrow().is_doing(name, Activity::Sending);
            if is_expected && !has_given_way {
                self.save_record(name, record).await;
            }
            outcomes.insert(name.clone(), result.is_ok());
            results.push(result);
        }
        for (member, result) in members.iter().zip(results) {
            let result = result.map(|it| JobResult { group_failures: failures.clone(), ..it });
            member.jobs.iter().for_each(|it| self.jobs.finish(it, &result));
        }
        self.host.wake(Work::Leftovers);
        outcomes
    }

    /// Also returns all backups of the claim.
    async fn check_upload(
        &self,
        permit: &Permit,
        member: &Member,
        captured: &mut capture::Captured,
        record: &mut BackupRecord,
        started: Timestamp,
    ) -> anyhow::Result<(Verified, Vec<Backup>)> {
        let (assigned, store) = (&member.context.volume, captured.store.as_ref());
        let report =
            captured.reports.remove(&assigned.name).context("the backup reported nothing")??;
        self.backups.stored_but_failed.borrow_mut().insert(assigned.name.clone(), started);
        record.generation = report.backup.tagged_identity().map(|it| it.generation.id);
        record.labeled = report.backup.labeled_identity().map(|it| it.version()).or(record.labeled);
        let (no_guarantee, mut warnings) =
            (missing_guarantee(&report, &member.context, captured), report.warnings.clone());
        if let Some(cause) = &no_guarantee {
            let changes = describe_changes(report.n_changed, &report.changed);
            let message = format!("the backup does not show one instant: {cause}");
            warnings.push(format!("{message}; {changes}"));
            self.warn_about_claim(assigned, "BackupWithoutGuarantee", message).await?;
        } else if let Some(cause) =
            report.capture_failure.as_ref().filter(|_| report.backup.tag(HOOKS_TAG).is_none())
        {
            warnings.push(format!(
                "the backups of the pod's PVCs do not show the same instant: {cause}"
            ));
        }
        warnings.extend(report.problem.map(|it| it.to_string()));
        if captured.branched.contains(&assigned.name) {
            warnings.push(branch::BRANCH_WARNING.to_owned());
        }
        warnings.extend(captured.hook_lapse.map(|it| it.to_string()));
        let volume = self.assigned_volume(assigned)?;
        // If the disk went during the backup, that may be of the bare mount point, and must displace no other.
        self.on_volume(&volume, |_, _| Ok(())).await?;
        let backups = permit.run(self.verify_backup(store, member, &report)).await??;
        Ok((Verified { report, no_guarantee, warnings }, backups))
    }

    /// Prunes, and updates the record after a success.
    async fn complete(
        &self,
        permit: &Permit,
        member: &Member,
        (captured, listings): (&capture::Captured, &retention::Listings),
        verified: Verified,
        record: &mut BackupRecord,
        started: Timestamp,
    ) -> anyhow::Result<JobResult> {
        let Verified { report, no_guarantee, mut warnings } = verified;
        let (assigned, store) = (&member.context.volume, captured.store.as_ref());
        let (volume, location) = (self.assigned_volume(assigned)?, store.location(&assigned.claim));
        warnings.extend(
            permit.run(self.prune_backups(permit, store, member, &report, listings)).await?,
        );
        // Last, so that a post hook that always fails does not switch retention off.
        warnings.extend(captured.hooks.clone().map_err(anyhow::Error::msg)?);
        self.on_volume(&volume, move |store, it| {
            store.settle(it, |it| it.repository = Some(location))
        })
        .await?;
        for warning in &warnings {
            tracing::warn!(volume = volume.name, %warning, "a volume's backup has a warning");
        }
        let pause_ms = report.pause.and_then(|it| u64::try_from(it.as_millis()).ok());
        tracing::info!(volume = volume.name, pause_ms, "backed up a volume");
        self.backups.stored_but_failed.borrow_mut().remove(&volume.name);
        let schedule =
            self.host.setup.backups.policy().schedule.filter(|_| record.due_at.is_some());
        *record = BackupRecord {
            last_success: Some(started),
            due_at: schedule.and_then(|it| it.due_at(started, self.host.env.wall())),
            last_guaranteed: if no_guarantee.is_none() {
                Some(started)
            } else {
                record.last_guaranteed
            },
            no_guarantee,
            problem: report.problem,
            pause_ms,
            generation: record.generation,
            labeled: record.labeled,
            ..BackupRecord::default()
        };
        Ok(JobResult {
            backup: Some(report.backup),
            warnings,
            pause_ms,
            group_failures: Vec::new(),
        })
    }

    async fn warn_about_claim(
        &self,
        volume: &VolumeAssignment,
        reason: &'static str,
        message: String,
    ) -> anyhow::Result<()> {
        let object = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "namespace": volume.claim.namespace, "name": volume.claim.name, "uid": volume.claim_uid,
        });
        let host = self.host.clone();
        let queue = self.on_disk(move |_| {
            host.warn(Some(object), reason, &message);
            Ok(())
        });
        queue.await
    }

    async fn verify_backup(
        &self,
        store: &dyn Repositories,
        member: &Member,
        report: &BackupReport,
    ) -> anyhow::Result<Vec<Backup>> {
        let (volume, newest, jobs) = (&member.context.volume, &report.backup, &self.jobs);
        let mut on_event = |event: Event| member.jobs.iter().for_each(|it| jobs.report(it, event));
        let backups = store.list(&volume.claim, OnOutage::Wait, &mut on_event).await?.backups;
        let percent =
            if member.verify_all { 100 } else { self.host.setup.backups.policy().verify_percent };
        let level =
            retention::verification(&backups, &newest.id, volume.record().last_success, percent);
        let verified = store.verify(&volume.claim, level, &mut on_event).await;
        verified.with_context(|| format!("failed to verify {}", store.location(&volume.claim)))?;
        Ok(backups)
    }

    /// `verified` has the claims whose new backup is good, this one among them. Returns a warning after a failure.
    async fn prune_backups(
        &self,
        permit: &Permit,
        store: &dyn Repositories,
        member: &Member,
        report: &BackupReport,
        verified: &retention::Listings,
    ) -> Option<String> {
        let (volume, newest, jobs) = (&member.context.volume, &report.backup, &self.jobs);
        let mut on_event = |event: Event| member.jobs.iter().for_each(|it| jobs.report(it, event));
        let backups = &verified[&volume.claim.name];
        let prune = async {
            // An order or a longer retention may have come since the backup began.
            self.confirm_policy().await?;
            let volumes = self.list_volumes().await?;
            let ordered: Vec<String> = volumes.iter().filter_map(|it| it.order()?.backup).collect();
            let policy = self.host.setup.backups.policy();
            let mut ids =
                retention::expired(backups, newest, &ordered, policy.retention, policy.is_extended);
            let mut listings = verified.clone();
            let names: Vec<&str> = backups
                .iter()
                .filter(|it| ids.contains(&it.id))
                .flat_map(Backup::companions)
                .collect();
            for name in names {
                if listings.contains_key(name) {
                    continue;
                }
                let claim =
                    ClaimName { namespace: volume.claim.namespace.clone(), name: name.to_owned() };
                let mut stored = store.list(&claim, OnOutage::Fail, &mut |_| ()).await?.backups;
                let other = volumes.iter().find(|it| it.claim == claim);
                if let Some(time) = other.and_then(|it| it.record().last_success) {
                    // The first one since then is that success. Later ones may be damaged.
                    stored.truncate(stored.partition_point(|it| it.time < time) + 1);
                }
                listings.insert(claim.name, stored);
            }
            let common = retention::last_common(backups, newest, &listings);
            ids.retain(|it| !common.contains(it));
            let space = BackupReservation::new(&self.host, permit, BTreeMap::new());
            let has_expired = !ids.is_empty();
            if (has_expired || report.needs_pruning)
                && let Err(error) = store.forget(&volume.claim, ids, &space, &mut on_event).await
                && (has_expired || error.kind != ErrorKind::DeleteDenied)
            {
                bail!(error);
            }
            anyhow::Ok(())
        };
        // Credentials that cannot delete are a sensible protection for backups, so this is not a failure.
        prune.await.err().map(|it| format!("failed to delete old backups: {}", error_chain(&it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_the_changed_files() {
        let names = ["base/1".to_owned(), "a\nb".to_owned()];
        assert!(describe_changes(2, &names).ends_with(r#"(2): "base/1", "a\nb""#));
        assert!(describe_changes(30, &names).ends_with(r#"(30): "base/1", "a\nb", ..."#));
    }
}
