//! Saves a control host's scheduled snapshots, and reports on them in `kactor status` and `/metrics`.
//!
//! Each control host saves its own snapshots, so that losing a host loses only its copies. Old snapshots are deleted
//! only after a new one has been read back from the same directory or S3 bucket.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use kactor_client::admin_api::status::SnapshotStatus;
use kactor_cluster::host::KeyHash;
use kactor_metrics::{MetricType, MetricsPage};
use kactor_protocol::Timestamp;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_store::Store;
use kactor_text::format::{error_chain, format_duration};
use parking_lot::{Mutex, MutexGuard};

use crate::config::SnapshotConfig;
use crate::last_success::LastSnapshot;
use crate::names::SnapshotSeries;
use crate::storage::{SnapshotBucket, SnapshotStorage};
use crate::uploads::UploadRecord;
use crate::writer::TEMP_SUFFIX;

pub const SNAPSHOTS: &str = "snapshots";
const TASK: TaskSpec =
    TaskSpec::new(SNAPSHOTS, Executor::Blocking, "saves and uploads scheduled snapshots")
        .without_time_limit();
/// How long to wait for the leader to confirm that the store is current.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the last snapshot is read again, to find damage before a restore needs the file.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The inputs of [`SnapshotScheduler::start`].
pub struct SchedulerSetup {
    pub store: Store,
    pub storage: Box<dyn SnapshotStorage>,
    pub cluster: String,
    pub node: String,
    pub config: SnapshotConfig,
    pub dir: PathBuf,
    pub created_at: Timestamp,
    pub last_success: Option<LastSnapshot>,
    pub uploads: UploadRecord,
}

pub struct SnapshotScheduler {
    env: Env,
    store: Store,
    storage: Box<dyn SnapshotStorage>,
    cluster: String,
    node: String,
    config: SnapshotConfig,
    dir: PathBuf,
    series: SnapshotSeries,
    /// When this host got the cluster's keys. The first snapshot is due at the next scheduled time after that.
    created_at: Timestamp,
    history: Mutex<SnapshotHistory>,
    uploads: Mutex<UploadRecord>,
}

#[derive(Clone, Default)]
struct SnapshotHistory {
    last_success: Option<LastSnapshot>,
    /// Why the latest attempt failed; `None` if it succeeded.
    last_error: Option<String>,
    n_failures: u64,
    /// The time and hash of the last file that was saved, whether or not its upload succeeded.
    last_file: Option<(Timestamp, KeyHash)>,
}

impl SnapshotScheduler {
    pub fn start(setup: SchedulerSetup) -> Arc<Self> {
        let SchedulerSetup {
            store,
            storage,
            cluster,
            node,
            config,
            dir,
            created_at,
            last_success,
            uploads,
        } = setup;
        let (env, series) = (store.env().clone(), SnapshotSeries::new(&node, &cluster));
        // An earlier version's snapshot was not read back, so a new one is due.
        let last_success = last_success.filter(|it| it.cluster == cluster && it.sha256.is_some());
        let spec = TASK.with_start_delay(config.schedule.delay(env.wall()));
        let scheduler = Arc::new(Self {
            env,
            store,
            storage,
            cluster,
            series,
            node,
            config,
            dir,
            created_at,
            history: Mutex::new(SnapshotHistory { last_success, ..Default::default() }),
            uploads: Mutex::new(uploads),
        });
        let shared = scheduler.clone();
        scheduler.env.start_task(spec, move || SnapshotTask {
            scheduler: shared.clone(),
            recheck_at: Duration::ZERO,
        });
        scheduler
    }

    fn history(&self) -> MutexGuard<'_, SnapshotHistory> {
        self.history.lock()
    }

    /// The time from which the next snapshot is scheduled.
    fn schedule_start(&self) -> Timestamp {
        self.history().last_success.as_ref().map_or(self.created_at, |it| it.saved_at)
    }

    /// Makes a new snapshot due if the last one is damaged. A missing file is not an error: users move snapshots away.
    async fn recheck_last_snapshot(&self) {
        let Some(last) = self.history().last_success.clone() else { return };
        let is_intact = match self.storage.hash(&last.file).await {
            Ok(hash) => Some(hash) == last.sha256,
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        if !is_intact {
            tracing::warn!(file = %last.file.display(), "the last scheduled snapshot is damaged");
            self.record_failure(format!("{} is damaged; check the disk", last.file.display()));
            self.history().last_success = None;
        }
    }

    fn record_failure(&self, error: String) {
        let mut history = self.history();
        history.n_failures += 1;
        history.last_error = Some(error);
    }

    async fn take_snapshot(&self) -> anyhow::Result<LastSnapshot> {
        let mut files = self.storage.list(&self.dir)?;
        for file in &files {
            let target = file.strip_suffix(TEMP_SUFFIX);
            if target.is_some_and(|it| self.series.time_of(it).is_some()) {
                self.remove(file)?; // Left by a crash.
            }
        }
        let superseded = self.find_current(&files);
        let (saved_at, sha256) = match self.reusable_file(superseded).await {
            Some(file) => file,
            None => {
                // Prune before saving, so that lowering the retention frees space even if the disk is full.
                let names = files.iter().map(String::as_str);
                let excess =
                    self.series.expired(names, "", self.config.retention.saturating_add(1));
                for name in &excess {
                    self.remove(name)?;
                }
                let saved = self.save().await?;
                self.history().last_file = Some(saved);
                if let Some(time) = superseded.filter(|it| *it != saved.0) {
                    self.remove(&self.name(time))?;
                }
                files = self.storage.list(&self.dir)?;
                saved
            }
        };
        let name = self.name(saved_at);
        let names = files.iter().map(String::as_str);
        for expired in self.series.expired(names, &name, self.config.retention) {
            self.remove(expired)?;
        }
        let unverified = match self.storage.bucket()? {
            Some(bucket) => self.upload(&*bucket, &name, sha256).await?,
            None => None,
        };
        let (cluster, file) = (self.cluster.clone(), self.dir.join(name));
        let snapshot = LastSnapshot { cluster, file, saved_at, sha256: Some(sha256), unverified };
        self.storage.record_success(&snapshot)?;
        Ok(snapshot)
    }

    fn name(&self, saved_at: Timestamp) -> String {
        self.series.name(saved_at, !self.config.recipients.is_empty())
    }

    /// Returns the time and hash of the file saved at `time` if it is known to be intact.
    async fn reusable_file(&self, time: Option<Timestamp>) -> Option<(Timestamp, KeyHash)> {
        let last_file = self.history().last_file;
        let (time, sha256) = last_file.filter(|it| Some(it.0) == time)?;
        let stored = self.storage.hash(&self.dir.join(self.name(time))).await.ok()?;
        (stored == sha256).then_some((time, sha256))
    }

    /// Finds the snapshot that an earlier attempt saved for the current scheduled time. It is reused or replaced:
    /// keeping one for each retry of an upload would displace all local snapshots within minutes.
    fn find_current(&self, files: &[String]) -> Option<Timestamp> {
        let now = self.env.wall();
        files.iter().find_map(|file| {
            let time = self.series.time_of(file)?;
            let is_current = !self.config.schedule.is_due(time, now);
            (is_current && *file == self.name(time)).then_some(time)
        })
    }

    /// Saves a snapshot in the directory and returns its time and hash.
    async fn save(&self) -> anyhow::Result<(Timestamp, KeyHash)> {
        let deadline = Deadline::after(self.env.monotonic(), READ_INDEX_TIMEOUT);
        let confirmed = self.store.read_index(deadline).await;
        confirmed.context("no leader confirmed that this host's store is current")?;
        let saved_at = Timestamp::from_seconds(self.env.wall().seconds());
        Ok((saved_at, self.storage.save(&self.dir.join(self.name(saved_at))).await?))
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let path = self.dir.join(name);
        self.storage.remove(&path)
    }

    /// Returns why the upload could not be read back, if the credentials do not allow that.
    async fn upload(
        &self,
        client: &dyn SnapshotBucket,
        name: &str,
        sha256: KeyHash,
    ) -> anyhow::Result<Option<String>> {
        self.update_uploads(|it| it.record_unverified(name, sha256));
        let unverified = client.upload(name, &self.dir.join(name), sha256).await?;
        if unverified.is_some() {
            return Ok(unverified); // The older objects may be the only intact ones.
        }
        self.update_uploads(|it| it.record_verified(name, self.config.s3_retention));
        // Write-only credentials are a sensible protection for backups, so this is not a failure.
        if let Err(error) = self.prune_bucket(client, name).await {
            tracing::warn!(error = %error_chain(&error), "failed to delete old snapshots from S3");
        }
        Ok(None)
    }

    /// Reads the unverified uploads again, and deletes those that retention no longer keeps.
    async fn prune_bucket(&self, client: &dyn SnapshotBucket, latest: &str) -> anyhow::Result<()> {
        let retention = self.config.s3_retention;
        let objects = client.list(self.series.prefix()).await?;
        let listed: Vec<&str> = objects.iter().map(String::as_str).collect();
        let existing: BTreeSet<&str> = listed.iter().copied().chain([latest]).collect();
        self.update_uploads(|record| record.retain(|it| existing.contains(it)));
        let unverified = self.uploads.lock().unverified();
        for (name, sha256) in unverified {
            if client.has_content(&name, sha256).await {
                self.update_uploads(|it| it.record_verified(&name, retention));
            } else {
                tracing::warn!(object = %name, "failed to verify an upload; retention ignores it");
            }
        }
        let expired = self.uploads.lock().expired(&self.series, &listed, (latest, retention));
        for name in expired {
            client.delete(name).await?;
        }
        Ok(())
    }

    /// A full data directory must not stop the uploads, and an outdated file only delays deletions.
    fn update_uploads(&self, change: impl FnOnce(&mut UploadRecord)) {
        let mut uploads = self.uploads.lock();
        change(&mut uploads);
        if let Err(error) = self.storage.record_uploads(&uploads) {
            tracing::warn!(error = %error_chain(&error), "failed to save the record of uploads");
        }
    }

    pub fn status(&self) -> SnapshotStatus {
        let (now, schedule, start) = (self.env.wall(), self.config.schedule, self.schedule_start());
        let SnapshotHistory { last_success, last_error, n_failures, .. } = self.history().clone();
        SnapshotStatus {
            last_success_at: last_success.as_ref().map(|it| it.saved_at.rfc3339()),
            age_seconds: last_success.as_ref().map(|it| now.since(it.saved_at).as_secs()),
            unverified: last_success.as_ref().and_then(|it| it.unverified.clone()),
            file: last_success.map(|it| it.file.display().to_string()),
            due_at: schedule.due_at(start, now).map(Timestamp::rfc3339),
            overdue: schedule.is_overdue(start, now, self.env.monotonic()),
            failures: n_failures,
            last_error,
        }
    }

    pub fn problem(&self) -> Option<String> {
        describe_problem(&self.node, &self.status())
    }

    pub fn metrics(&self) -> String {
        let history = self.history().clone();
        let mut page = MetricsPage::default();
        if let Some(snapshot) = history.last_success {
            page.add_unlabeled(
                "kactor_snapshot_last_success_timestamp_seconds",
                MetricType::Gauge,
                "Unix time of this host's last successful scheduled snapshot.",
                snapshot.saved_at.seconds() as f64,
            );
        }
        page.add_unlabeled(
            "kactor_snapshot_failures_total",
            MetricType::Counter,
            "Failed attempts to save or upload a scheduled snapshot.",
            history.n_failures as f64,
        );
        page.into_text()
    }
}

struct SnapshotTask {
    scheduler: Arc<SnapshotScheduler>,
    recheck_at: Duration,
}

impl Task for SnapshotTask {
    async fn activate(&mut self) -> TaskResult {
        let scheduler = &self.scheduler;
        let (env, schedule) = (&scheduler.env, scheduler.config.schedule);
        if env.monotonic() >= self.recheck_at {
            self.recheck_at = env.monotonic() + RECHECK_INTERVAL;
            scheduler.recheck_last_snapshot().await;
        }
        if let Some(wait) = schedule.wait(scheduler.schedule_start(), env.wall()) {
            return Ok(Next::After(wait));
        }
        let snapshot = scheduler.take_snapshot().await.map_err(|error| {
            let cause = error_chain(&error);
            scheduler.record_failure(cause.clone());
            TaskError::new(format!("scheduled snapshot failed: {cause}"))
                .retry_after(schedule.delay(env.wall()))
        })?;
        tracing::info!(file = %snapshot.file.display(), "saved a scheduled snapshot");
        let mut history = scheduler.history();
        (history.last_success, history.last_error) = (Some(snapshot), None);
        Ok(Next::After(Duration::ZERO))
    }

    fn state(&self) -> Value {
        json!(self.scheduler.status())
    }
}

fn describe_problem(node: &str, status: &SnapshotStatus) -> Option<String> {
    let (state, cause) = match (status.overdue, status.last_error.as_deref()) {
        (false, None) => {
            let cause = status.unverified.as_ref()?;
            return Some(format!(
                "the scheduled snapshot of {node} was uploaded but not verified: {cause}"
            ));
        }
        (false, Some(error)) => ("failed", error),
        (true, error) => (
            "is overdue",
            error.unwrap_or("it has not finished; check the snapshot directory and the upload"),
        ),
    };
    let last = match status.age_seconds {
        Some(age) => format!("the last good one is {} old", format_duration(age)),
        None => "none has succeeded yet".to_owned(),
    };
    Some(format!("the scheduled snapshot of {node} {state} ({last}): {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_overdue_snapshots_are_problems() {
        for (overdue, error, age_seconds, expected) in [
            (false, None, Some(9), None),
            (false, Some("why"), None, Some("failed (none has succeeded yet): why")),
            (
                true,
                Some("why"),
                Some(90_000),
                Some("is overdue (the last good one is 1d1h old): why"),
            ),
            (true, None, None, Some("is overdue (none has succeeded yet): it has not finished")),
        ] {
            let last_error = error.map(str::to_owned);
            let status = SnapshotStatus { overdue, last_error, age_seconds, ..Default::default() };
            let problem = describe_problem("n1", &status);
            assert_eq!(problem.is_some(), expected.is_some());
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
