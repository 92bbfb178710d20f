//! Carries out the restore orders on this host's PVs.
//!
//! The backup is restored beside the volume while its pods keep running. Only a complete copy takes the volume's place,
//! and the order is removed after that, so every step can be repeated after a crash.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_json::{Value, json};
use kactor_protocol::node_calls::{BackupCall, BackupReply, VolumeAssignment};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_text::format::error_chain;
use kactor_volume_ops::records::{BackupRecord, RestoreOrder, VolumeRecords, identity_tags};
use kactor_volumes::host::is_mount_point;
use kactor_volumes::local_dir::LocalVolume;
use kactor_volumes::staging::Staging;

use crate::commands::{JobResult, JobStatus};
use crate::engine::{EngineError, EngineErrorKind, Event, FirstContact, Progress, RestoreRequest};
use crate::service::{VolumeBackups, WRONG_REPLY};
use crate::unfinished::{StagedCopy, UnfinishedWork};

const TASK: TaskSpec = TaskSpec::new(
    "volumes/restores",
    Executor::Node,
    "runs restores, leftover post hooks and cleanups",
)
.without_time_limit()
.quiet();
const RETRY_INITIAL: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(5 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, the other orders get their turn.
const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);

fn staging_of(copy: &StagedCopy) -> io::Result<Staging> {
    // The kubelet directory matters only for a volume without a path.
    let volume = LocalVolume { name: copy.volume.clone(), path: Some(copy.dir.clone()) };
    Staging::new(Path::new("/"), &volume, copy.attempt)
}

/// How far an order has come, as the disk shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Fill,
    Swap,
    Finish,
}

fn next_step(staging: &Staging, only_if_missing: bool) -> io::Result<NextStep> {
    let dir = staging.volume_dir();
    let exists = match dir.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        other => Some(other?),
    };
    if exists.is_some() && only_if_missing {
        return Ok(NextStep::Finish);
    }
    if exists.is_some_and(|it| it.is_dir()) && is_mount_point(dir)? {
        let message = format!("{} is a mount point; restore with --to instead", dir.display());
        return Err(io::Error::other(message));
    }
    if staging.is_sealed() {
        return Ok(NextStep::Swap);
    }
    // Without a sealed copy, this succeeds only if the attempt was published before.
    Ok(if staging.publish().is_ok() { NextStep::Finish } else { NextStep::Fill })
}

impl VolumeBackups {
    pub(super) fn start_pending_work(self: &Arc<Self>) {
        let backups = self.clone();
        self.env.start_task(TASK, move || PendingWork {
            backups: backups.clone(),
            delay: RETRY_INITIAL,
            state: Value::Null,
        });
    }

    /// Returns the error of each order that is left.
    async fn run_orders(&self) -> anyhow::Result<Vec<String>> {
        let has_copies = !self.unfinished.lock().await.staged.is_empty();
        if self.config.store.is_none() && !has_copies {
            return Ok(Vec::new());
        }
        let mut orders = Vec::new();
        for volume in self.list_volumes().await? {
            if let Some(order) = volume.order().filter(|it| it.host == self.host) {
                orders.push((volume, order));
            }
        }
        let mut outstanding: Vec<(String, u64)> =
            orders.iter().map(|(volume, order)| (volume.name.clone(), order.attempt)).collect();
        self.discard_copies(&outstanding).await;
        let mut errors = Vec::new();
        for (volume, order) in &orders {
            let run = self.run_order(volume, order);
            if let Err(error) = self.env.report_success_once_stable(run).await {
                errors.push(format!("failed to restore volume {}: {error}", volume.name));
            } else {
                outstanding.retain(|it| it.0 != volume.name);
                self.discard_copies(&outstanding).await;
            }
        }
        Ok(errors)
    }

    /// Removes the staging directories of all but these volumes and attempts.
    async fn discard_copies(&self, outstanding: &[(String, u64)]) {
        let staged = self.unfinished.lock().await.staged.clone();
        for copy in staged {
            if outstanding.iter().any(|it| it.0 == copy.volume && it.1 == copy.attempt) {
                continue;
            }
            if let Err(error) = self.discard_copy(&copy).await {
                tracing::warn!(volume = copy.volume, error = %error_chain(&error), "failed to clean up after a restore");
            }
        }
    }

    async fn discard_copy(&self, copy: &StagedCopy) -> anyhow::Result<()> {
        let staging = staging_of(copy)?;
        self.env.run_on(Executor::Blocking, async move { staging.discard() }).await?;
        let forget = |work: &mut UnfinishedWork| work.staged.retain(|it| it != copy);
        self.update_unfinished(&forget).await
    }

    /// Fails if the order remains.
    async fn run_order(
        &self,
        volume: &VolumeAssignment,
        order: &RestoreOrder,
    ) -> Result<(), String> {
        let (name, attempt, job) = (volume.name.as_str(), order.attempt, order.job(&volume.name));
        // Without a job, only the progress is missing.
        let _ = self.add_job(&job, JobStatus::Waiting("a backup of the volume".to_owned()));
        let _guard = loop {
            if let Some(guard) = self.try_lock_volume(name) {
                break guard;
            }
            self.env.sleep(POLL_INTERVAL).await;
        };
        self.update_job(&job, JobStatus::Running(Progress::default()));
        let copy = StagedCopy { volume: name.to_owned(), dir: self.volume_dir(volume), attempt };
        let result = self.restore(volume, order, &copy).await;
        let outcome = match &result {
            Ok(_) => Ok(()),
            Err(error) => {
                // The cause may be damage that the samples have missed, and that new backups would share.
                let is_own = volume.host == self.host && order.source == volume.claim;
                let kind = error.downcast_ref::<EngineError>().map(|it| it.kind);
                if is_own && kind.is_some_and(|it| it != EngineErrorKind::Unavailable) {
                    self.mark_damaged(volume).await;
                }
                let error = error_chain(error);
                tracing::warn!(volume = name, %error, "failed to restore a volume");
                let is_gone = self.handle_failure(volume, order, &copy, error.clone()).await;
                if is_gone { Ok(()) } else { Err(error) }
            }
        };
        self.finish_job(&job, result);
        outcome
    }

    /// Reads the record again, because a backup may have ended while the order waited for the volume's lock.
    async fn mark_damaged(&self, volume: &VolumeAssignment) {
        let volumes = self.list_volumes().await.unwrap_or_default();
        // An outdated record does less harm than damage that is forgotten.
        let record = volumes.iter().find(|it| it.name == volume.name).unwrap_or(volume).record();
        if !record.is_damaged {
            self.save_record(&volume.name, BackupRecord { is_damaged: true, ..record }).await;
        }
    }

    /// Gives the order up if the volume still has its data: nobody expects a failed restore to replace it hours later.
    /// Returns whether the order is gone.
    async fn handle_failure(
        &self,
        volume: &VolumeAssignment,
        order: &RestoreOrder,
        copy: &StagedCopy,
        error: String,
    ) -> bool {
        let (name, attempt) = (volume.name.clone(), order.attempt);
        let Ok(staging) = staging_of(copy) else { return false };
        let (exists, is_sealed) = (copy.dir.is_dir(), staging.is_sealed());
        if !exists && !is_sealed {
            // A partial copy must not fill the disk until the next try.
            let _ = self.discard_copy(copy).await;
        }
        if exists && !is_sealed && volume.host == self.host {
            let call = BackupCall::FinishOrder { volume: name, attempt, dir: copy.dir.clone() };
            return self.call(call).await.is_ok();
        }
        let _ =
            self.call(BackupCall::UpdateOrder { volume: name, attempt, error: Some(error) }).await;
        false
    }

    async fn restore(
        &self,
        volume: &VolumeAssignment,
        order: &RestoreOrder,
        copy: &StagedCopy,
    ) -> anyhow::Result<JobResult> {
        let (name, attempt, job) = (&volume.name, order.attempt, order.job(&volume.name));
        let staging = staging_of(copy)?;
        let mut result = JobResult::default();
        if self.next_step(&staging, order).await? == NextStep::Fill {
            result = self.fill(volume, order, copy).await?;
        } else if volume.host != self.host && !self.unfinished.lock().await.staged.contains(copy) {
            // It may have come with the old host's disk, or date from before an earlier takeover.
            let warning = format!(
                "{} existed and was kept; if its data is outdated, run `kactor volume restore {}`",
                copy.dir.display(),
                volume.claim.name
            );
            tracing::warn!(volume = volume.name, %warning, "took over a volume without restoring it");
            result.warnings.push(warning);
        }
        // Pods that wait for a missing directory need no restart. All others have the old data mounted.
        if !order.only_if_missing || volume.host != self.host {
            self.update_job(&job, JobStatus::Waiting("the volume's pods to stop".to_owned()));
            self.stop_pods(name, attempt).await?;
        }
        // This and a cancellation are both conditional writes of the PV, so only one of them succeeds.
        self.call(BackupCall::BeginSwap { volume: name.clone(), attempt }).await?;
        match self.next_step(&staging, order).await? {
            NextStep::Fill => bail!("the restored copy or the volume's directory has disappeared"),
            NextStep::Swap => self.swap(volume, staging).await?,
            NextStep::Finish => {}
        }
        let dir = copy.dir.clone();
        self.call(BackupCall::FinishOrder { volume: name.clone(), attempt, dir }).await?;
        Ok(result)
    }

    async fn next_step(&self, staging: &Staging, order: &RestoreOrder) -> io::Result<NextStep> {
        let (staging, only_if_missing) = (staging.clone(), order.only_if_missing);
        self.env
            .run_on(Executor::Blocking, async move { next_step(&staging, only_if_missing) })
            .await
    }

    /// Leaves a sealed copy.
    async fn fill(
        &self,
        volume: &VolumeAssignment,
        order: &RestoreOrder,
        copy: &StagedCopy,
    ) -> anyhow::Result<JobResult> {
        let repository = self.readable_repository(&order.source).await?;
        let backup = match &order.backup {
            Some(id) => id.clone(),
            None => {
                // An earlier PVC of this name may have belonged to somebody else.
                let tags = identity_tags(&volume.name, &volume.claim_uid);
                let backups = repository.list_with(FirstContact::Wait).await?;
                let newest =
                    backups.iter().rfind(|it| tags.iter().any(|tag| it.tags.contains(tag)));
                let location = repository.location();
                newest
                    .with_context(|| format!("{location} has no backup of this volume"))?
                    .id
                    .clone()
            }
        };
        let remember = |work: &mut UnfinishedWork| {
            work.staged.retain(|it| it != copy);
            work.staged.push(copy.clone());
        };
        self.update_unfinished(&remember).await?;
        let (staging, quota_bytes) = (staging_of(copy)?, volume.capacity_bytes);
        let create = async move {
            let partial = staging.partial_dir();
            if partial.is_dir() { Ok(partial) } else { staging.create(quota_bytes) }
        };
        let target = self.env.run_on(Executor::Blocking, create).await;
        let target = target.context("failed to create a directory for the restored data")?;
        let job = order.job(&volume.name);
        let mut on_event = |event: Event| self.report_event(&job, event);
        let request = RestoreRequest { backup: Some(backup), target, resume: true };
        let report = repository.restore(request, &mut on_event).await?;
        let staging = staging_of(copy)?;
        let sealed = self.env.run_on(Executor::Blocking, async move { staging.seal() }).await;
        sealed.context("failed to sync the restored data")?;
        Ok(JobResult { backup: Some(report.backup), warnings: report.warnings })
    }

    async fn stop_pods(&self, volume: &str, attempt: u64) -> anyhow::Result<()> {
        let deadline = self.env.monotonic() + STOP_TIMEOUT;
        loop {
            let call = BackupCall::StopPods { volume: volume.to_owned(), attempt };
            let BackupReply::PodsLeft(n_pods) = self.call(call).await? else { bail!(WRONG_REPLY) };
            if n_pods == 0 {
                return Ok(());
            }
            ensure!(self.env.monotonic() < deadline, "{n_pods} pods still use the volume");
            self.env.sleep(POLL_INTERVAL).await;
        }
    }

    async fn swap(&self, volume: &VolumeAssignment, staging: Staging) -> anyhow::Result<()> {
        let replaced = json!({
            "metadata": { "name": volume.name, "uid": volume.uid },
            "spec": {
                "local": { "path": staging.volume_dir().display().to_string() },
                "claimRef": { "namespace": volume.claim.namespace, "name": volume.claim.name },
            },
        });
        if staging.volume_dir().is_dir() {
            let trash = self.volumes.trash().context("this node has no trash")?;
            trash.keep_replaced(&replaced).await?;
        }
        let published = self.env.run_on(Executor::Blocking, async move { staging.publish() }).await;
        published.context("failed to put the restored data in place")?;
        tracing::info!(volume = volume.name, "restored a volume from a backup");
        Ok(())
    }
}

struct PendingWork {
    backups: Arc<VolumeBackups>,
    /// The wait while work is unfinished.
    delay: Duration,
    state: Value,
}

impl Task for PendingWork {
    async fn activate(&mut self) -> TaskResult {
        let are_hooks_done = self.backups.retry_post_hooks().await;
        let is_scratch_clear = self.backups.retry_clear_scratch().await;
        let orders = self.backups.run_orders().await;
        let errors =
            orders.map_err(|it| TaskError::new(it.context("failed to check for restores")))?;
        self.state = json!({
            "pendingRestores": errors.len(),
            "areHooksDone": are_hooks_done,
            "isScratchClear": is_scratch_clear,
        });
        if are_hooks_done && is_scratch_clear && errors.is_empty() {
            return Ok(Next::OnChange);
        }
        let longer = (self.delay * 2).min(RETRY_MAX);
        let delay = std::mem::replace(&mut self.delay, longer);
        // Hooks and scratch copies are also pending during a healthy backup.
        if errors.is_empty() {
            return Ok(Next::After(delay));
        }
        Err(TaskError::several(errors).retry_after(delay))
    }

    fn state(&self) -> Value {
        self.state.clone()
    }

    async fn changed(&mut self) {
        self.backups.work_available.notified().await;
        self.delay = RETRY_INITIAL;
    }
}

#[cfg(test)]
mod tests {
    use super::NextStep::{Fill, Finish, Swap};
    use super::*;

    #[test]
    fn continues_after_a_crash_at_any_step_and_never_swaps_twice() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("pvc-1");
        let copy = StagedCopy { volume: "pvc-1".to_owned(), dir: dir.clone(), attempt: 1 };
        let staging = staging_of(&copy).unwrap();
        let steps = || [false, true].map(|it| next_step(&staging, it).unwrap());
        assert_eq!(steps(), [Fill, Fill], "the volume is lost");
        std::fs::create_dir(&dir).unwrap();
        assert_eq!(steps(), [Fill, Finish], "the volume has data");
        std::fs::write(staging.create(0).unwrap().join("file"), "restored").unwrap();
        assert_eq!(steps(), [Fill, Finish], "the copy is partial");
        staging.seal().unwrap();
        assert_eq!(steps(), [Swap, Finish], "the copy is complete");
        std::fs::remove_dir(&dir).unwrap();
        assert_eq!(steps(), [Swap, Swap], "the old data is in the trash");
        staging.publish().unwrap();
        assert_eq!(steps(), [Finish, Finish], "the copy is in place");
        let later = staging_of(&StagedCopy { attempt: 2, ..copy }).unwrap();
        assert_eq!(next_step(&later, false).unwrap(), Fill);
    }
}
