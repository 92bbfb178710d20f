//! Backs up this host's volumes, on schedule and on demand. Old backups are deleted only after a new one is verified.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::{BackupCall, BackupContext, BackupReply};
use kactor_restic::FREEZE_LIMIT_DEFAULT;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_snapshots::schedule::SnapshotSchedule;
use kactor_text::format::error_chain;
use kactor_volume_ops::records::{BackupRecord, VolumeRecords, identity_tags};
use kactor_volumes::local_dir::describe_missing;

use crate::commands::{JobResult, JobStatus};
use crate::engine::{
    self, Backup, BackupGroup, BackupReport, BackupRequest, EngineError, EngineErrorKind, Event,
    FirstContact, Progress, Repository, Verification,
};
use crate::freezer::{FrozenPods, PodFreezer};
use crate::service::{VolumeBackups, WRONG_REPLY};
use crate::volume_users::pods_using;

const TASK: TaskSpec =
    TaskSpec::new("volumes/backups", Executor::Node, "backs up this host's volumes on schedule")
        .without_time_limit();
/// Beside the volumes, so that file system snapshots and reflinks are possible.
const SCRATCH_DIR: &str = ".backup";
const CLUSTER_TAG: &str = "cluster=";
/// Nobody follows the progress of a scheduled backup.
const NO_JOB: &str = "";

/// Takes the time of each volume's last backup, and returns the time from which the next check is scheduled. With
/// `@every`, each volume has its own due time.
fn next_check_from(schedule: SnapshotSchedule, times: &[Timestamp], now: Timestamp) -> Timestamp {
    times.iter().copied().filter(|it| !schedule.is_due(*it, now)).min().unwrap_or(now)
}

/// An old volume is late only from the round that first selected it, however many rounds its first backup takes.
fn due_since_selection(
    due_at: Timestamp,
    published: Option<Timestamp>,
    now: Timestamp,
) -> Timestamp {
    due_at.max(published.map_or(now, |it| it.min(now)))
}

/// The names are quoted, because a tenant chooses them.
fn describe_changes(n_changed: u64, names: &[String]) -> String {
    let mut names: Vec<String> = names.iter().map(|it| format!("{it:?}")).collect();
    if n_changed > names.len() as u64 {
        names.push("...".to_owned());
    }
    format!("files that changed meanwhile ({n_changed}): {}", names.join(", "))
}

/// Returns the IDs that retention deletes. It considers only backups with the cluster's tag and one of the volume's,
/// so a new cluster or a new, empty PVC of the same name never displaces the backups of an earlier one.
fn expired(
    backups: &[Backup],
    (cluster_tag, volume_tags): (&String, &[String]),
    newest: &str,
    retention: usize,
) -> Vec<String> {
    let older = backups.iter().rev().filter(|it| {
        it.id != newest
            && it.tags.contains(cluster_tag)
            && volume_tags.iter().any(|tag| it.tags.contains(tag))
    });
    older.skip(retention.saturating_sub(1)).map(|it| it.id.clone()).collect()
}

/// Whether kactor has stored a backup before `newest` that the PV's record does not know as verified. Its verification
/// may have found damage: the record is lost when a PVC is created again, and saving it can fail.
fn has_unverified(backups: &[Backup], newest: &str, last_success: Option<Timestamp>) -> bool {
    let since_success = backups.iter().filter(|it| {
        it.id != newest
            && it.tags.iter().any(|tag| tag.starts_with(CLUSTER_TAG))
            && last_success.is_none_or(|time| it.time >= time)
    });
    // The first of them is the successful one.
    since_success.count() > usize::from(last_success.is_some())
}

/// Returns a request with the directory to read, and the place for a temporary copy.
fn request_for(dir: &Path, volume: &str) -> anyhow::Result<BackupRequest> {
    // An administrator may have moved the data and left a symlink. No pod can do that.
    let source = dir.canonicalize().with_context(|| describe_missing(dir))?;
    let parent = source.with_file_name(SCRATCH_DIR);
    // A full disk must not prevent a backup.
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&parent);
    let scratch = created.ok().map(|()| parent.join(volume));
    let free = rustix::fs::statvfs(&parent).map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
    Ok(BackupRequest { source, scratch, scratch_bytes_max: free / 4, ..BackupRequest::default() })
}

impl VolumeBackups {
    pub(super) fn start_schedule(self: &Arc<Self>, schedule: SnapshotSchedule) {
        let (spec, backups) =
            (TASK.with_start_delay(schedule.delay(self.env.wall())), self.clone());
        self.env.start_task(spec, move || ScheduledBackups {
            backups: backups.clone(),
            schedule,
            complete_at: None,
        });
    }

    /// Returns the time from which the next check is scheduled, or `None` if a backup is missing.
    async fn back_up_due_volumes(
        &self,
        schedule: SnapshotSchedule,
        errors: &mut Vec<String>,
    ) -> anyhow::Result<Option<Timestamp>> {
        let (mut due, mut times) = (Vec::new(), Vec::new());
        let volumes = self.list_volumes().await?;
        let now = self.env.wall();
        self.stored_but_failed.lock().retain(|_, time| !schedule.is_due(*time, now));
        for volume in volumes {
            if volume.order().is_some() {
                self.work_available.notify_one();
            }
            if volume.host != self.host {
                continue;
            }
            // Published first, so that a backup that hangs or never gets its turn becomes overdue.
            let record = volume.record();
            let last = record.last_success.unwrap_or(volume.created);
            let due_at = schedule.due_at(last, now).filter(|_| volume.is_selected);
            let due_at = due_at.map(|it| due_since_selection(it, record.due_at, now));
            if record.due_at != due_at {
                let is_relevant = due_at.is_some() || record.is_damaged;
                let error = record.error.clone().filter(|_| is_relevant);
                self.save_record(&volume.name, BackupRecord { due_at, error, ..record }).await;
            }
            if !volume.is_selected {
                continue;
            }
            let last = self.stored_but_failed.lock().get(&volume.name).copied().unwrap_or(last);
            times.push(last);
            if schedule.is_due(last, now) {
                due.push((due_at, volume.name, volume.is_ready));
            }
        }
        due.sort();
        let mut is_complete = true;
        for (_, volume, is_ready) in due {
            is_complete &= is_ready;
            let backup = self.back_up(&volume, NO_JOB, false);
            if is_ready && let Err(error) = self.env.report_success_once_stable(backup).await {
                errors.push(format!("failed to back up volume {volume}: {}", error_chain(&error)));
                is_complete = false;
            }
        }
        Ok(is_complete.then(|| next_check_from(schedule, &times, now)))
    }

    /// Starts a backup that continues if the client disconnects, and returns the ID of its job.
    pub(super) fn start_backup(
        self: &Arc<Self>,
        volume: String,
        verify_all: bool,
    ) -> anyhow::Result<String> {
        self.store()?;
        let job = self.env.random_uuid();
        self.add_job(&job, JobStatus::Waiting("other backups of this host".to_owned()))?;
        let (backups, id) = (self.clone(), job.clone());
        self.env.spawn(Executor::Node, async move {
            let result = backups.back_up(&volume, &id, verify_all).await;
            backups.finish_job(&id, result);
        });
        Ok(job)
    }

    async fn back_up(
        &self,
        volume: &str,
        job: &str,
        verify_all: bool,
    ) -> anyhow::Result<JobResult> {
        let _turn = self.backup_turn.lock().await;
        let guard = self.try_lock_volume(volume);
        let guard =
            guard.context("the volume is being restored, or a hook still runs; try again")?;
        let call = BackupCall::PrepareBackup { volume: volume.to_owned() };
        let BackupReply::Context(context) = self.call(call).await? else { bail!(WRONG_REPLY) };
        ensure!(
            context.volume.is_ready,
            "the volume is being moved or restored, or no pod has used it yet"
        );
        self.update_job(job, JobStatus::Running(Progress::default()));
        let started = self.env.wall();
        let verify_all = verify_all || context.volume.record().is_damaged;
        let result = self.back_up_and_prune(&context, job, verify_all).await;
        let record = context.volume.record();
        let record = match &result {
            Ok(_) => {
                tracing::info!(volume, "backed up a volume");
                self.stored_but_failed.lock().remove(volume);
                let schedule = self.config.schedule.filter(|_| record.due_at.is_some());
                let due_at = schedule.and_then(|it| it.due_at(started, self.env.wall()));
                BackupRecord { last_success: Some(started), due_at, error: None, is_damaged: false }
            }
            Err(error) => {
                let kind = error.downcast_ref::<EngineError>().map(|it| it.kind);
                let is_damaged = record.is_damaged || kind == Some(EngineErrorKind::Damaged);
                let error = error_chain(error);
                tracing::warn!(volume, %error, "failed to back up a volume");
                BackupRecord { error: Some(error), is_damaged, ..record }
            }
        };
        self.save_record(volume, record).await;
        drop(guard);
        if !self.clear_scratch().await || self.has_pending_hooks().await {
            self.work_available.notify_one();
        }
        result
    }

    pub(super) async fn save_record(&self, volume: &str, record: BackupRecord) {
        let record = kactor_json::json!(record).to_string();
        let call = BackupCall::SaveRecord { volume: volume.to_owned(), record };
        if let Err(error) = self.call(call).await {
            tracing::warn!(volume, error = %error_chain(&error), "failed to save the status of a volume's backups");
        }
    }

    async fn back_up_and_prune(
        &self,
        context: &BackupContext,
        job: &str,
        verify_all: bool,
    ) -> anyhow::Result<JobResult> {
        let volume = &context.volume;
        let repository = self.writable_repository(&volume.claim).await?;
        let (dir, name) = (self.volume_dir(volume), volume.name.clone());
        let request = async move { request_for(&dir, &name) };
        let request = self.env.run_on(Executor::Blocking, request).await?;
        if let Some(scratch) = &request.scratch {
            self.remember_scratch(scratch).await;
        }
        let cluster_tag = format!("{CLUSTER_TAG}{}", context.cluster);
        let volume_tags = identity_tags(&volume.name, &volume.claim_uid);
        let mut tags = volume_tags.to_vec();
        tags.push(cluster_tag.clone());
        let description = Some(context.description.clone());
        let request = BackupRequest { hostname: self.host.clone(), tags, description, ..request };
        let started = self.env.wall();
        let (report, post_hooks) =
            self.back_up_between_hooks(&repository, request, context, job).await;
        let BackupReport {
            backup,
            n_changed,
            changed,
            mut warnings,
            capture_failure,
            pause,
            needs_pruning,
            problem,
            ..
        } = report?;
        self.stored_but_failed.lock().insert(volume.name.clone(), started);
        if let Some(pause) = pause {
            tracing::info!(
                volume = volume.name,
                ?pause,
                "froze the pods of a volume for its backup"
            );
        }
        if let Some(cause) = capture_failure {
            let changes = describe_changes(n_changed, &changed);
            warnings.push(format!("the backup does not show one instant: {cause}; {changes}"));
        }
        warnings.extend(problem.map(|it| it.to_string()));

        let backups = repository.list_with(FirstContact::Wait).await?;
        let verify_all =
            verify_all || has_unverified(&backups, &backup.id, volume.record().last_success);
        let level = match if verify_all { 100 } else { self.config.verify_percent } {
            0 => Verification::Structure,
            100.. => Verification::AllData,
            percent => {
                let earlier =
                    backups.iter().rfind(|it| it.id != backup.id && it.consistency.is_some());
                let since = earlier.map(|it| it.id.clone());
                Verification::Added { backup: backup.id.clone(), since, percent }
            }
        };
        let mut on_event = |event: Event| self.report_event(job, event);
        let verified = repository.verify(level, &mut on_event).await;
        verified.with_context(|| format!("failed to verify {}", repository.location()))?;

        let ids =
            expired(&backups, (&cluster_tag, &volume_tags), &backup.id, self.config.retention);
        // Credentials that cannot delete are a sensible protection for backups, so this is not a failure.
        let has_expired = !ids.is_empty();
        if (has_expired || needs_pruning)
            && let Err(error) = repository.forget(ids, &mut on_event).await
            && (has_expired || error.kind != EngineErrorKind::DeleteDenied)
        {
            warnings.push(format!("failed to delete old backups: {error}"));
        }
        // Last, so that a hook that always fails does not switch retention off.
        warnings.extend(post_hooks?);
        for warning in &warnings {
            tracing::warn!(volume = volume.name, %warning, "a volume's backup has a warning");
        }
        Ok(JobResult { backup: Some(backup), warnings })
    }

    async fn freeze_users(&self, dir: PathBuf) -> anyhow::Result<FrozenPods> {
        let pods = pods_using(self.driver.as_ref(), &dir).await?;
        let freezer = PodFreezer::new(&self.env, self.driver.clone(), &self.data_dir);
        freezer.freeze(&pods, FREEZE_LIMIT_DEFAULT).await
    }

    /// The post hooks run as soon as the backup no longer reads the volume, or has failed. Their result is the second.
    async fn back_up_between_hooks(
        &self,
        repository: &Repository,
        request: BackupRequest,
        context: &BackupContext,
        job: &str,
    ) -> (anyhow::Result<BackupReport>, anyhow::Result<Vec<String>>) {
        let volume = context.volume.name.as_str();
        // Nothing is sent: dropping the sender is the signal.
        let (reading, read_ended) = tokio::sync::oneshot::channel::<()>();
        let backup = async move {
            let mut reading = Some(reading);
            let warnings = self.run_pre_hooks(volume, &context.pods).await?;
            let mut on_event = |event: Event| match event {
                Event::Captured => drop(reading.take()),
                other => self.report_event(job, other),
            };
            let group =
                BackupGroup { volumes: vec![request], freeze_limit: Some(FREEZE_LIMIT_DEFAULT) };
            let freeze = Box::pin(self.freeze_users(self.volume_dir(&context.volume)));
            // The schedule tries again, and a hook may have paused the application.
            let may_wait = job != NO_JOB && context.pods.is_empty();
            let first_contact = if may_wait { FirstContact::Wait } else { FirstContact::FailFast };
            let repositories = std::slice::from_ref(repository);
            let results =
                engine::back_up(repositories, group, first_contact, freeze, &mut on_event).await;
            let mut report = results?.pop().context("the backup process reported nothing")??;
            report.warnings.extend(warnings);
            anyhow::Ok(report)
        };
        let post_hooks = async {
            let _ = read_ended.await;
            self.run_post_hooks(volume).await
        };
        futures::join!(backup, post_hooks)
    }
}

struct ScheduledBackups {
    backups: Arc<VolumeBackups>,
    schedule: SnapshotSchedule,
    /// The time from which the next round is scheduled. `None` while a backup is missing.
    complete_at: Option<Timestamp>,
}

impl Task for ScheduledBackups {
    async fn activate(&mut self) -> TaskResult {
        let (schedule, now) = (self.schedule, self.backups.env.wall());
        if let Some(wait) = self.complete_at.and_then(|it| schedule.wait(it, now)) {
            return Ok(Next::After(wait));
        }
        let mut errors = Vec::new();
        let round = self.backups.back_up_due_volumes(schedule, &mut errors).await;
        self.complete_at = round.map_err(|error| {
            TaskError::new(error.context("failed to schedule backups of volumes"))
                .retry_after(schedule.delay(now))
        })?;
        if !errors.is_empty() {
            return Err(TaskError::several(errors).retry_after(schedule.delay(now)));
        }
        Ok(Next::After(self.complete_at.map_or(schedule.delay(now), |_| Duration::ZERO)))
    }

    fn state(&self) -> Value {
        json!({ "completeAt": self.complete_at.map(Timestamp::rfc3339) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_check_is_when_the_first_waiting_volume_becomes_due() {
        let schedule: SnapshotSchedule = "@every 100s".parse().unwrap();
        for (times, expected) in [(&[][..], 1000), (&[800, 900], 1000), (&[800, 950, 910], 910)] {
            let times: Vec<Timestamp> =
                times.iter().map(|it| Timestamp::from_seconds(*it)).collect();
            let from = next_check_from(schedule, &times, Timestamp::from_seconds(1000));
            assert_eq!(from, Timestamp::from_seconds(expected), "{times:?}");
        }
    }

    #[test]
    fn volume_is_not_late_for_the_time_before_it_was_selected() {
        for (due_at, published, expected) in
            [(10, None, 100), (10, Some(90), 90), (10, Some(200), 100), (150, Some(90), 150)]
        {
            let found =
                due_since_selection(Timestamp(due_at), published.map(Timestamp), Timestamp(100));
            assert_eq!(found, Timestamp(expected), "{due_at} {published:?}");
        }
    }

    #[test]
    fn backups_without_a_recorded_success_are_unverified() {
        let backup = |time: &u64| Backup {
            id: time.to_string(),
            time: Timestamp(*time),
            hostname: String::new(),
            tags: vec!["cluster=c".to_owned()],
            description: None,
            bytes: None,
            files: 0,
            consistency: None,
        };
        for (times, last_success, expected) in [
            (&[40][..], None, false),
            (&[11, 40], None, true),
            (&[11, 21, 40], Some(20), false),
            (&[11, 21, 40], Some(10), true),
        ] {
            let backups: Vec<Backup> = times.iter().map(backup).collect();
            let found = has_unverified(&backups, "40", last_success.map(Timestamp));
            assert_eq!(found, expected, "{times:?} {last_success:?}");
        }
    }

    #[test]
    fn warning_names_the_changed_files() {
        let names = ["base/1".to_owned(), "a\nb".to_owned()];
        assert!(describe_changes(2, &names).ends_with(r#"(2): "base/1", "a\nb""#));
        assert!(describe_changes(30, &names).ends_with(r#"(30): "base/1", "a\nb", ..."#));
    }

    #[test]
    fn retention_deletes_only_this_clusters_older_backups_of_this_volume() {
        let backups = [
            ("other cluster", "cluster=old volume=a claim-uid=1"),
            ("earlier PVC", "cluster=c volume=z claim-uid=0"),
            ("made by hand", ""),
            ("after the clock was set back", "cluster=c volume=a claim-uid=1"),
            ("before a move", "cluster=c volume=b claim-uid=1"),
            ("before an undo", "cluster=c volume=a claim-uid=2"),
            ("latest", "cluster=c volume=a claim-uid=1"),
        ]
        .map(|(id, tags)| Backup {
            id: id.to_owned(),
            time: Timestamp::EPOCH,
            hostname: String::new(),
            tags: tags.split(' ').map(str::to_owned).collect(),
            description: None,
            bytes: None,
            files: 0,
            consistency: None,
        });
        let (cluster, tags) = ("cluster=c".to_owned(), identity_tags("a", "1"));
        for (newest, retention, expected) in [
            ("latest", 4, &[][..]),
            ("latest", 2, &["before a move", "after the clock was set back"]),
            ("after the clock was set back", 1, &["latest", "before an undo", "before a move"]),
        ] {
            assert_eq!(expired(&backups, (&cluster, &tags), newest, retention), expected);
        }
    }
}
