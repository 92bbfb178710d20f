//! Carries out the leader's requests, and serves `/volumes/OPERATION` of the kubelet API.
//!
//! That API is for `kactor volume`. A leader sends its requests there only while the cluster has hosts of 0.3.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use kactor_interfaces::{VolumeReply, VolumeRequest, VolumeRequestError};
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::volumes::{OperationId, REPLY_WAIT_MAX, VolumeError, VolumeOperation};
use kactor_text::format::error_chain;
use kactor_volume_model::commands::{self, BackupListing, HostCommand};
use kactor_volume_model::report::{
    COPIES_OPERATION, CopyRef, CopyState, HostReport, PURGE_OPERATION, REMOVE_OPERATION,
    ReportRequest, TrashEntry, TrashReport, USAGE_OPERATION, VolumeNames, VolumeUsage,
};
use kactor_volume_model::requests::{HostReply, HostRequest};
use kactor_volume_model::transfer::TRANSFER_OPERATION;
use serde::de::DeserializeOwned;

use crate::operations::{OperationReply, Operations};
use crate::owner::Owner;
use crate::ports::{OnOutage, StoreAccess};
use crate::report::is_named;
use crate::states::Activity;
use crate::store::Volume;
use crate::work_schedule::Work;

const EXPIRY_DELAY: Duration = Duration::from_secs(600);

fn parse<T: DeserializeOwned>(body: Value) -> Result<T, VolumeRequestError> {
    kactor_json::from_value(body)
        .map_err(|it| VolumeRequestError::BadRequest(format!("invalid request: {it}")))
}

fn failed(error: anyhow::Error) -> VolumeRequestError {
    error.downcast().unwrap_or_else(|it| VolumeRequestError::Failed(error_chain(&it)))
}

fn kubelet_reply(reply: HostReply) -> VolumeReply {
    VolumeReply::Json(match reply {
        HostReply::Done | HostReply::Standby(_) => Value::Null,
        HostReply::Step(reply) => json!(reply),
        HostReply::Copies(report) => json!(report),
        HostReply::Backups(listing) => json!(listing),
        HostReply::Claims(claims) => json!(claims),
        HostReply::Data(part) => {
            let (sender, receiver) = tokio::sync::mpsc::channel(1);
            let _ = sender.try_send(part); // The new channel has room.
            return VolumeReply::Stream(receiver);
        }
    })
}

impl Owner {
    pub fn change_operations<T>(&self, change: impl FnOnce(&mut Operations) -> T) -> T {
        let mut result = None;
        self.operations.send_modify(|operations| result = Some(change(operations)));
        result.expect("the change has run")
    }

    /// Runs an operation that was admitted as new, and keeps its result.
    pub async fn run_operation(&self, id: OperationId, operation: VolumeOperation) {
        let result = match HostRequest::from_message(operation) {
            Ok(request) => match self.perform_request(request).await {
                Ok(reply) => Ok(reply.into_message()),
                Err(error) => Err(VolumeError::Failed { reason: error_chain(&error) }),
            },
            Err(error) => Err(error.into()),
        };
        self.change_operations(|it| it.finish(id, result, self.host.env.monotonic()));
        self.host.wake_after(Work::OldResults, EXPIRY_DELAY);
    }

    /// Waits a little for the result, so that a short operation needs no poll.
    pub async fn operation_status(&self, id: OperationId) -> OperationReply {
        let mut operations = self.operations.subscribe();
        let end = async { drop(operations.wait_for(|it| !it.is_running(id)).await) };
        let _ = self.within(REPLY_WAIT_MAX, "the operation", end).await; // It is then still running.
        self.operations.borrow().status(id)
    }

    async fn perform_request(&self, request: HostRequest) -> anyhow::Result<HostReply> {
        Ok(match request {
            HostRequest::Transfer { request, data } => {
                Box::pin(self.serve_transfer(*request, data)).await?
            }
            HostRequest::ListCopies => {
                HostReply::Copies(Box::new(self.list_copies(ReportRequest::default()).await?))
            }
            HostRequest::ListBackups(claim) => {
                HostReply::Backups(Box::new(self.list_backups(claim).await?))
            }
            HostRequest::ListClaims { namespace } => {
                HostReply::Claims(self.list_claims(&namespace).await?)
            }
            HostRequest::StartRestores => {
                self.host.wake(Work::FindOrders);
                HostReply::Done
            }
            HostRequest::Standby(operation) => {
                HostReply::Standby(Box::pin(self.serve_standby_operation(operation)).await?)
            }
        })
    }

    pub async fn serve(&self, request: VolumeRequest) -> Result<VolumeReply, VolumeRequestError> {
        let VolumeRequest { operation, body, data } = request;
        let reply = match operation.as_str() {
            "" => self.list_trash().await,
            COPIES_OPERATION => {
                let request = parse::<Option<ReportRequest>>(body)?.unwrap_or_default();
                self.list_copies(request).await.map(|report| json!(report))
            }
            USAGE_OPERATION => self.measure_volumes(parse(body)?).await,
            PURGE_OPERATION => self.purge(parse(body)?).await,
            REMOVE_OPERATION => self.remove_copy(parse(body)?).await,
            commands::OPERATION => self.run_command(parse(body)?).await,
            TRANSFER_OPERATION => {
                let request = HostRequest::Transfer { request: parse(body)?, data };
                return self.perform_request(request).await.map(kubelet_reply).map_err(failed);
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

    async fn list_copies(&self, request: ReportRequest) -> anyhow::Result<HostReport> {
        if !self.host.setup.backups.policy().has_store {
            self.confirm_policy().await?;
        }
        let mut report = self.report().await?;
        if report.missing_disks.iter().any(|it| it.has_failed) {
            self.host.wake(Work::Publish); // A failover waits until the Node says so too.
        }
        if request.with_sizes {
            for copy in &mut report.copies {
                copy.used_bytes = self.used_bytes(PathBuf::from(&copy.path)).await;
            }
        }
        Ok(report)
    }

    async fn list_claims(&self, namespace: &str) -> anyhow::Result<Vec<ClaimName>> {
        let names = self.host.setup.backups.list_claims(namespace).await?;
        let claim = |name| ClaimName { namespace: namespace.to_owned(), name };
        Ok(names.into_iter().map(claim).collect())
    }

    async fn list_backups(&self, claim: ClaimName) -> anyhow::Result<BackupListing> {
        let store = self.open_store(StoreAccess::Read).await?;
        let stored = store.list(&claim, OnOutage::Fail, &mut |_| ()).await?;
        let (backups, unreadable) = (stored.backups, stored.unreadable);
        let (repository, cluster) = (store.location(&claim), self.read_cluster().await?);
        Ok(BackupListing { claim, repository, backups, unreadable, cluster })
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
        let _ = self.publish().await; // The schedule retries it.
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
        let _ = self.publish().await; // The schedule retries it.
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
            HostCommand::ListClaims { namespace } => Ok(json!(self.list_claims(&namespace).await?)),
            HostCommand::ListBackups { claim } => Ok(json!(self.list_backups(claim).await?)),
            HostCommand::CheckRestore { source, backup, volume } => {
                self.check_restore(&source, &backup, volume).await.map(|()| Value::Null)
            }
        }
    }
}
