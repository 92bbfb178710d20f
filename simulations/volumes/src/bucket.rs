//! The repositories and the backup engine. Like the real one, it reads one file after another, takes a missing file
//! for one that the application has removed, and freezes the pods only if something has changed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::backup::{
    Backup, BackupReport, BackupRequest, CaptureFailure, Consistency, Error, ErrorKind, Event,
    Phase, Progress, RestoreReport, RestoreRequest, RestoreSize, StoredBackups, Verification,
};
use kactor_volume_owner::ports::{
    BackupBackend, BackupPolicy, BackupSpace, DiskGuard, EventHandler, GroupBackup, GuardedDisk,
    OnOutage, Repositories, Retention, StoreAccess, VolumeDisk,
};

use crate::control::selection;
use crate::disk::text;
use crate::file_tree::{FILE_BYTES, Files, N_FILES, split};
use crate::model::HostPorts;
use crate::truth::{Fault, Invariant, StoredBackup};

const REQUEST_MS: u64 = 50;
const FILE_MS: u64 = 400;

impl HostPorts {
    async fn use_bucket(&self, ms: u64) -> Result<(), Error> {
        self.model.sleep_ms(ms).await;
        if self.model.has_fault(Fault::BucketOutage) || !self.model.is_reachable(self.host) {
            return Err(Error::new(ErrorKind::Unavailable, "the bucket does not respond"));
        }
        Ok(())
    }

    fn stored_backups(&self, claim: &ClaimName) -> Vec<StoredBackup> {
        self.model
            .truth()
            .backups
            .iter()
            .filter(|it| it.claim == claim.name && !it.is_deleted)
            .cloned()
            .collect()
    }

    fn find_backup(&self, claim: &ClaimName, id: &str) -> Result<StoredBackup, Error> {
        let found = self.stored_backups(claim).into_iter().rfind(|it| it.listed.id.starts_with(id));
        found.ok_or_else(|| Error::new(ErrorKind::NoBackup, "there is no backup with that ID"))
    }

    fn freeze(&self, backup: &GroupBackup, request: &BackupRequest) -> Result<(), CaptureFailure> {
        backup.group.freeze_limit.ok_or(CaptureFailure::FreezeNotAllowed)?;
        if self.model.has_fault(Fault::FailingFreezes) {
            return Err(CaptureFailure::TooSlow);
        }
        let scratch = request.scratch.as_ref().filter(|_| request.scratch_bytes_max >= FILE_BYTES);
        scratch.and_then(|it| self.copy_file(it, 0, 1).ok()).ok_or(CaptureFailure::NoSpace)
    }

    async fn back_up_volume(
        &self,
        backup: &GroupBackup,
        claim: &ClaimName,
        request: &BackupRequest,
    ) -> Result<BackupReport, Error> {
        let read = || self.directory(&request.source).unwrap_or_default();
        let (time, before, mut files) = (self.model.env.wall(), read(), Files::default());
        if let Some(scratch) = &request.scratch {
            let _ = self.create_private_dir(scratch); // Only a freeze needs it.
        }
        for (index, file) in files.0.iter_mut().enumerate() {
            self.use_bucket(FILE_MS).await?;
            *file = read().files.0[index];
        }
        let after = read();
        let frozen = (before.files != after.files).then(|| self.freeze(backup, request));
        let (consistency, files, capture_failure) = match frozen {
            None => (Consistency::Unchanged, files, None),
            Some(Ok(())) => (Consistency::Frozen, after.files, None),
            Some(Err(cause)) => (Consistency::Live, files, Some(cause)),
        };
        let (mut truth, volume) = (self.model.truth(), split(text(&request.source)).1.to_owned());
        let id = format!("{:08}", truth.backups.len() + 1);
        let subject =
            format!("{} stores backup {id} of {volume}: {consistency:?} {:?}", self.host, files.0);
        truth.log(&subject);
        if before.inode == 0 || before.inode != after.inode {
            truth.violate(
                Invariant::WholeData,
                format!("{subject}, whose directory was taken away"),
            );
        }
        let listed = Backup {
            id,
            time,
            hostname: request.hostname.clone(),
            tags: request.tags.clone(),
            description: request.description.clone(),
            bytes: Some(files.bytes()),
            files: N_FILES as u64,
            consistency: Some(consistency),
        };
        truth.backups.push(StoredBackup {
            claim: claim.name.clone(),
            volume,
            files,
            is_from_one_instant: capture_failure.is_none(),
            is_deleted: false,
            listed: listed.clone(),
        });
        Ok(BackupReport {
            backup: listed,
            consistency,
            capture_failure,
            pause: None,
            added_bytes: files.bytes(),
            needs_pruning: false,
            problem: None,
            n_changed: 0,
            changed: Vec::new(),
            warnings: Vec::new(),
        })
    }
}

#[async_trait]
impl BackupBackend for HostPorts {
    fn policy(&self) -> BackupPolicy {
        BackupPolicy {
            has_store: true,
            schedule: self.model.schedule.clone(),
            selection: selection(),
            own_selection: None,
            is_extended: false,
            retention: Retention { n_newest: 2, n_periods: 0 },
            verify_percent: 10,
        }
    }

    async fn confirm_policy(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.model.is_reachable(self.host), "no control host responds");
        Ok(())
    }

    async fn open(&self, _: StoreAccess) -> anyhow::Result<Box<dyn Repositories>> {
        Ok(Box::new(self.clone()))
    }

    async fn list_claims(&self, _: &str) -> anyhow::Result<Vec<String>> {
        let claims: BTreeSet<String> =
            self.model.truth().backups.iter().map(|it| it.claim.clone()).collect();
        Ok(Vec::from_iter(claims))
    }

    fn guard_disks(&self, _: &[GuardedDisk], _: Duration) -> anyhow::Result<Box<dyn DiskGuard>> {
        Ok(Box::new(self.clone()))
    }

    fn remove_scratch(&self, path: &Path) -> io::Result<()> {
        self.remove_tree(path)
    }
}

/// A simulated hook freezes nothing.
#[async_trait]
impl DiskGuard for HostPorts {
    async fn has_thawed(&mut self) -> anyhow::Result<bool> {
        Ok(false)
    }

    async fn release(&mut self) {}
}

#[async_trait]
impl Repositories for HostPorts {
    fn location(&self, claim: &ClaimName) -> String {
        format!("bucket/{claim}")
    }

    async fn list(
        &self,
        claim: &ClaimName,
        _: OnOutage,
        _: EventHandler<'_>,
    ) -> Result<StoredBackups, Error> {
        self.use_bucket(REQUEST_MS).await?;
        let backups = self.stored_backups(claim).into_iter().map(|it| it.listed).collect();
        Ok(StoredBackups { backups, unreadable: Vec::new() })
    }

    async fn back_up(
        &self,
        backup: GroupBackup,
        _: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<Vec<Result<BackupReport, Error>>, Error> {
        let mut results = Vec::new();
        for (claim, request) in backup.claims.iter().zip(&backup.group.volumes) {
            results.push(self.back_up_volume(&backup, claim, request).await);
        }
        on_event(Event::Captured);
        Ok(results)
    }

    async fn verify(
        &self,
        _: &ClaimName,
        _: Verification,
        _: EventHandler<'_>,
    ) -> Result<(), Error> {
        self.use_bucket(FILE_MS).await
    }

    async fn forget(
        &self,
        claim: &ClaimName,
        ids: Vec<String>,
        _: &dyn BackupSpace,
        _: EventHandler<'_>,
    ) -> Result<(), Error> {
        self.use_bucket(REQUEST_MS).await?;
        self.model.truth().delete_backups(&claim.name, &ids);
        Ok(())
    }

    async fn measure(&self, claim: &ClaimName, backup: &str) -> Result<RestoreSize, Error> {
        self.use_bucket(REQUEST_MS).await?;
        Ok(RestoreSize {
            bytes: self.find_backup(claim, backup)?.files.bytes(),
            inodes: N_FILES as u64,
        })
    }

    async fn restore(
        &self,
        claim: &ClaimName,
        request: RestoreRequest,
        on_event: EventHandler<'_>,
    ) -> Result<RestoreReport, Error> {
        let StoredBackup { files, listed, .. } =
            self.find_backup(claim, request.backup.as_deref().unwrap_or_default())?;
        for (index, row) in files.0.into_iter().enumerate() {
            self.use_bucket(FILE_MS).await?;
            self.find_backup(claim, &listed.id)?;
            let written = self
                .copy_file(&request.target, index, row)
                .and_then(|()| self.directory(&request.target));
            let done_bytes =
                written.map_err(|it| Error::failed("write a file", &it))?.files.bytes();
            on_event(Event::Progress(Progress {
                phase: Phase::Restoring,
                done_bytes,
                total_bytes: files.bytes(),
            }));
        }
        Ok(RestoreReport {
            backup: listed,
            files: N_FILES as u64,
            bytes: files.bytes(),
            warnings: Vec::new(),
        })
    }
}
