//! Reads a backup into a staging directory, within the disk budget and across outages of the store.

use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_disk_budget::Space;
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::backup::{Error, ErrorKind, Event, Progress, RestoreRequest};
use kactor_volume_model::commands::{JobResult, JobStatus};
use kactor_volume_model::records::{BackupRecord, VolumeRecords};

use super::Restore;
use crate::owner::{Owner, Permit};
use crate::ports::{OnOutage, Repositories, StoreAccess};
use crate::space::CHECK_INTERVAL;
use crate::states::Activity;
use crate::store::Volume;
use crate::store::unfinished::StagedCopy;

const OUTAGE_PAUSE: Duration = Duration::from_secs(30);

impl Owner {
    /// Fails if the restore would be refused now.
    pub async fn check_restore(
        &self,
        source: &ClaimName,
        backup: &str,
        name: Option<String>,
    ) -> anyhow::Result<()> {
        let volume = match name.and_then(|it| self.observed_pv(&it)) {
            Some(pv) => self.volume_of(&pv)?,
            None => Volume::at(self.host.setup.volumes_dir.join("new")),
        };
        self.on_volume(&volume, |_, _| Ok(())).await?;
        let size = self.open_store(StoreAccess::Read).await?.measure(source, backup).await?;
        let permit = self.begin(&[], Activity::Restoring).await;
        self.reserve(
            &permit,
            &volume,
            Space { bytes: size.bytes, inodes: size.inodes },
            Space::ZERO,
        )
        .await
    }

    /// Leaves a sealed copy. After a failure it leaves none, unless the store could not even be opened.
    pub(super) async fn fill(
        &self,
        restore: &Restore,
        permit: &Permit,
    ) -> anyhow::Result<JobResult> {
        let error = loop {
            let store = self.open_store(StoreAccess::Read).await?;
            let error = match self.try_fill(restore, permit, store.as_ref()).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let kind = error.downcast_ref::<Error>().map(|it| it.kind);
            if !matches!(kind, Some(ErrorKind::Unavailable | ErrorKind::Locked)) {
                break error;
            }
            self.jobs.report(&restore.job, Event::WaitingForStore);
            self.note_failure(restore, &error).await;
            if let Err(error) =
                self.while_wanted(restore, permit, self.host.env.sleep(OUTAGE_PAUSE)).await
            {
                break error;
            }
        };
        let discarded = self.discard_staged(&restore.target.name, None).await;
        let kind = error.downcast_ref::<Error>().map(|it| it.kind);
        if matches!(kind, Some(ErrorKind::Damaged | ErrorKind::Other)) {
            self.mark_damaged(restore).await;
        }
        discarded.and(Err(error))
    }

    /// The cause may be damage that the samples have missed, and that new backups would share.
    async fn mark_damaged(&self, Restore { order, own, .. }: &Restore) {
        let Some(own) = own.as_ref().filter(|it| it.claim.as_ref() == Some(&order.source)) else {
            return;
        };
        // A backup may have just ended. An outdated record does less harm than damage that is forgotten.
        let volumes = self.list_volumes().await.unwrap_or_default();
        let record = volumes.iter().find(|it| it.name == own.name).map(|it| it.record());
        let record =
            record.or_else(|| BackupRecord::of(&self.observed_pv(&own.name)?)).unwrap_or_default();
        if !record.is_damaged {
            self.save_record(&own.name, BackupRecord { is_damaged: true, ..record }).await;
        }
    }

    /// Drops `work` if the order is canceled, or if others fill the disk.
    async fn while_wanted<T>(
        &self,
        restore: &Restore,
        permit: &Permit,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(permit.run(work));
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = self.host.env.sleep(CHECK_INTERVAL) => {}
            }
            ensure!(
                self.is_listed(&restore.target.name, &restore.order),
                "the restore was canceled"
            );
            self.enforce_budget(restore.target.parent()).await?;
        }
    }

    async fn find_backup(
        &self,
        restore: &Restore,
        store: &dyn Repositories,
    ) -> anyhow::Result<(String, Space)> {
        let Restore { order, target, claim_uid, .. } = restore;
        let id = match &order.backup {
            Some(id) => id.clone(),
            None => {
                // An earlier PVC of this name may have belonged to somebody else.
                let mut backups = store
                    .list(&order.source, OnOutage::Wait, &mut |_| ())
                    .await?
                    .backups
                    .into_iter();
                let newest = backups.rfind(|it| it.is_of(&target.name, claim_uid));
                let location = store.location(&order.source);
                newest.with_context(|| format!("{location} has no backup of this volume"))?.id
            }
        };
        let size = store.measure(&order.source, &id).await?;
        Ok((id, Space { bytes: size.bytes, inodes: size.inodes }))
    }

    async fn try_fill(
        &self,
        restore: &Restore,
        permit: &Permit,
        store: &dyn Repositories,
    ) -> anyhow::Result<JobResult> {
        let (Restore { order, target, job, .. }, attempt) = (restore, restore.order.attempt);
        self.jobs.update(job, JobStatus::Waiting("other restores of this host".to_owned()));
        let _turn = self.while_wanted(restore, permit, self.restore_turn.lock()).await?;
        self.jobs.update(job, JobStatus::Running(Progress::default()));
        let (id, size) =
            self.while_wanted(restore, permit, self.find_backup(restore, store)).await??;
        let kept = self.on_volume(target, move |store, it| {
            Ok(store.disk.used_bytes(&store.staging(it, attempt).partial_dir())?)
        });
        let kept = kept.await?;
        self.reserve(permit, target, size, Space::from_bytes(kept)).await?;
        let copy = StagedCopy { volume: target.name.clone(), dir: target.dir.clone(), attempt };
        let remember = self.on_disk(move |store| {
            store.change_unfinished(|work| {
                work.staged.retain(|it| *it != copy);
                work.staged.push(copy);
            })
        });
        remember.await?;
        let dir = self
            .stage(target, attempt, 0)
            .await
            .context("failed to create a directory for the restored data")?;
        let ladder = self.ladder(target.parent()).await?;
        let (host, jobs) = (&self.host, &self.jobs);
        // The progress lags behind the disk, so it only tells other operations how much is still to come.
        let note_written = |written: Space| {
            _ = host.change_states(|it| it.check_progress(permit.ticket, &ladder, written))
        };
        let mut on_event = |event: Event| {
            if let Event::Progress(it) = event {
                note_written(Space::from_bytes(it.done_bytes.max(kept)));
            }
            jobs.report(job, event);
        };
        let request = RestoreRequest { backup: Some(id), target: dir, resume: true };
        let read = store.restore(&order.source, request, &mut on_event);
        let report = self.while_wanted(restore, permit, read).await??;
        note_written(size);
        let seal = self.on_volume(target, move |store, it| store.staging(it, attempt).seal());
        seal.await.context("failed to sync the restored data")?;
        self.enforce_budget(target.parent()).await?;
        permit.check()?;
        Ok(JobResult {
            backup: Some(report.backup),
            warnings: report.warnings,
            ..JobResult::default()
        })
    }
}
