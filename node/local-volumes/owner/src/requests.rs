//! Serves `/volumes/OPERATION` of the kubelet API, for `kactor volume` and the leader.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use kactor_interfaces::{VolumeReply, VolumeRequest, VolumeRequestError};
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::error_chain;
use kactor_volume_model::commands::{self, BackupListing, HostCommand};
use kactor_volume_model::report::{
    COPIES_OPERATION, CopyRef, CopyState, PURGE_OPERATION, REMOVE_OPERATION, ReportRequest,
    TrashEntry, TrashReport, USAGE_OPERATION, VolumeNames, VolumeUsage,
};
use kactor_volume_model::transfer::TRANSFER_OPERATION;
use serde::de::DeserializeOwned;

use crate::agenda::Work;
use crate::owner::Owner;
use crate::ports::{OnOutage, StoreAccess};
use crate::report::is_named;
use crate::states::Activity;
use crate::store::Volume;

fn parse<T: DeserializeOwned>(body: Value) -> Result<T, VolumeRequestError> {
    kactor_json::from_value(body)
        .map_err(|it| VolumeRequestError::BadRequest(format!("invalid request: {it}")))
}

fn failed(error: anyhow::Error) -> VolumeRequestError {
    error.downcast().unwrap_or_else(|it| VolumeRequestError::Failed(error_chain(&it)))
}

impl Owner {
    pub async fn serve(&self, request: VolumeRequest) -> Result<VolumeReply, VolumeRequestError> {
        let VolumeRequest { operation, body, data } = request;
        let reply = match operation.as_str() {
            "" => self.list_trash().await,
            COPIES_OPERATION => {
                self.list_copies(parse::<Option<ReportRequest>>(body)?.unwrap_or_default()).await
            }
            USAGE_OPERATION => self.measure_volumes(parse(body)?).await,
            PURGE_OPERATION => self.purge(parse(body)?).await,
            REMOVE_OPERATION => self.remove_copy(parse(body)?).await,
            commands::OPERATION => self.run_command(parse(body)?).await,
            TRANSFER_OPERATION => {
                return Box::pin(self.serve_transfer(parse(body)?, data)).await.map_err(failed);
            }
            other => {
                let message = format!(
                    "this host does not support the volume operation {other:?}; upgrade it"
                );
                return Err(VolumeRequestError::NotFound(message));
            }
        };
        reply.map(VolumeReply::Json).map_err(failed)
    }

    async fn used_bytes(&self, dir: PathBuf) -> Option<u64> {
        self.on_disk(move |store| Ok(store.disk.used_bytes(&store.disk.resolve(&dir)?)?)).await.ok()
    }

    async fn list_trash(&self) -> anyhow::Result<Value> {
        let mut report = TrashReport::default();
        for it in self.on_disk(|store| store.with_trash(Ok)).await? {
            let dir = self.host.store.data_dir(&it);
            report.trash.push(TrashEntry {
                path: dir.display().to_string(),
                used_bytes: self.used_bytes(dir).await,
                deleted_at_ms: it.deleted_at_ms,
                expires_at_ms: Timestamp(it.deleted_at_ms).plus(self.host.setup.trash_retention).0,
                volume: it.volume,
                namespace: it.namespace,
                claim: it.claim,
            });
        }
        Ok(json!(report))
    }

    async fn list_copies(&self, request: ReportRequest) -> anyhow::Result<Value> {
        if !self.host.setup.backups.policy().has_store {
            self.confirm_policy().await?;
        }
        let mut report = self.report().await?;
        if request.with_sizes {
            for copy in &mut report.copies {
                copy.used_bytes = self.used_bytes(PathBuf::from(&copy.path)).await;
            }
        }
        Ok(json!(report))
    }

    async fn measure_volumes(&self, names: VolumeNames) -> anyhow::Result<Value> {
        let mut usage = VolumeUsage::default();
        for name in names.volumes {
            // The path comes from the PV, so that a request cannot name a directory.
            if let Some(pv) = self.observed_pv(&name)
                && let Some(bytes) = self.used_bytes(self.volume_of(&pv)?.dir).await
            {
                usage.used_bytes.insert(name, bytes);
            }
        }
        Ok(json!(usage))
    }

    async fn purge(&self, names: VolumeNames) -> anyhow::Result<Value> {
        // A command of 0.2 names a volume once for each of its entries.
        for name in BTreeSet::from_iter(names.volumes) {
            let missing =
                VolumeRequestError::NotFound(format!("{name:?} is not in this host's trash"));
            let purged = self.on_disk(move |store| store.purge(&|it| it.volume == name)).await;
            self.copies_changed();
            ensure!(purged?, missing);
        }
        let _ = self.publish().await; // The agenda retries it.
        Ok(json!({}))
    }

    async fn remove_copy(&self, wanted: CopyRef) -> anyhow::Result<Value> {
        let copy = self.find_copy(&wanted).await?;
        let is_ordered = self
            .orders
            .lock()
            .values()
            .any(|it| it.local.as_ref().is_some_and(|it| it.path == copy.path));
        ensure!(copy.state != CopyState::Assigned && !is_ordered, "the copy is in use");
        let is_removed = if copy.is_in_trash() {
            let purge = self.on_disk(move |store| {
                store.purge(&|it| is_named(&wanted, &store.data_dir(it), Some(&it.identity())))
            });
            purge.await
        } else {
            let volume = Volume::at(PathBuf::from(&copy.path));
            let _permit = self.begin(&[volume.name.as_str()], Activity::Trashing).await;
            self.ensure_orphaned(&volume).await?;
            let destroy = self.on_volume(&volume, move |store, volume| {
                match is_named(&wanted, &volume.dir, store.identity(&volume.dir)?.as_ref()) {
                    true => store.destroy(volume).map(|()| true),
                    false => Ok(false),
                }
            });
            destroy.await
        };
        self.copies_changed();
        ensure!(is_removed?, "the copy has just changed; see `kactor volume list`");
        let _ = self.publish().await; // The agenda retries it.
        Ok(json!({}))
    }

    /// Fails if a PV, as it is now, or a pod refers to the directory.
    pub async fn ensure_orphaned(&self, volume: &Volume) -> anyhow::Result<()> {
        if let Some(pv) = self.read_own_pv(&volume.name).await?
            && self.volume_of(&pv)?.dir == volume.dir
        {
            bail!("{} belongs to a volume of this host", volume.dir.display());
        }
        self.ensure_unused(volume).await
    }

    async fn run_command(&self, command: HostCommand) -> anyhow::Result<Value> {
        let backups = &self.host.setup.backups;
        match command {
            HostCommand::StartBackup { volume, verify_all } => {
                let job = self.request_backup(volume, verify_all)?;
                Ok(json!(job))
            }
            HostCommand::StartRestores => {
                self.host.wake(Work::FindOrders);
                Ok(Value::Null)
            }
            HostCommand::ReadJob { job } => Ok(json!(self.jobs.status(&job))),
            HostCommand::ListClaims { namespace } => {
                let names = backups.list_claims(&namespace).await?;
                let claim = |name| ClaimName { namespace: namespace.clone(), name };
                let claims: Vec<ClaimName> = names.into_iter().map(claim).collect();
                Ok(json!(claims))
            }
            HostCommand::ListBackups { claim } => {
                let store = self.open_store(StoreAccess::Read).await?;
                let stored = store.list(&claim, OnOutage::Fail, &mut |_| ()).await?;
                let (backups, unreadable) = (stored.backups, stored.unreadable);
                let (repository, cluster) = (store.location(&claim), self.read_cluster().await?);
                let listing = BackupListing { claim, repository, backups, unreadable, cluster };
                Ok(json!(listing))
            }
            HostCommand::CheckRestore { source, backup, volume } => {
                self.check_restore(&source, &backup, volume).await.map(|()| Value::Null)
            }
        }
    }
}
