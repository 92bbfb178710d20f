//! The restic repositories of one store, one for each PVC.

use anyhow::Context;
use async_trait::async_trait;
use futures::channel::oneshot;
use kactor_drivers::SandboxId;
use kactor_model::names;
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::backup::{
    BackupReport, Error, ErrorKind, RestoreReport, RestoreRequest, RestoreSize, StoredBackups,
    Verification,
};
use kactor_volume_owner::ports::{
    BackupSpace, EventHandler, FreezeTargets, GroupBackup, OnOutage, Repositories,
};

use crate::engine::{self, BackupStore, FirstContact, Repository};
use crate::freezer::PodFreezer;

/// The directory of the repositories in a store. Each is `NAMESPACE/PVC` below it.
pub(crate) const REPOSITORIES_DIR: &str = "volumes";

pub(crate) struct ResticRepositories {
    pub store: BackupStore,
    pub password: String,
    pub freezer: PodFreezer,
}

fn first_contact(on_outage: OnOutage) -> FirstContact {
    match on_outage {
        OnOutage::Fail => FirstContact::FailFast,
        OnOutage::Wait => FirstContact::Wait,
    }
}

impl ResticRepositories {
    fn of(&self, claim: &ClaimName) -> Result<Repository, Error> {
        if !names::dns1123_label(&claim.namespace).is_empty()
            || !names::dns1123_subdomain(&claim.name).is_empty()
        {
            return Err(Error::new(
                ErrorKind::Other,
                format!("invalid PVC name {:?}", claim.to_string()),
            ));
        }
        let path = format!("{REPOSITORIES_DIR}/{claim}");
        Ok(Repository { store: self.store.clone(), path, password: self.password.clone() })
    }
}

#[async_trait]
impl Repositories for ResticRepositories {
    fn location(&self, claim: &ClaimName) -> String {
        self.of(claim).map(|it| it.location()).unwrap_or_default()
    }

    async fn list(
        &self,
        claim: &ClaimName,
        on_outage: OnOutage,
        on_event: EventHandler<'_>,
    ) -> Result<StoredBackups, Error> {
        self.of(claim)?.list_with(first_contact(on_outage), on_event).await
    }

    async fn back_up(
        &self,
        backup: GroupBackup,
        space: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<Vec<Result<BackupReport, Error>>, Error> {
        let GroupBackup { claims, group, pods, hooks, on_outage } = backup;
        let repositories: Vec<Repository> =
            claims.iter().map(|it| self.of(it)).collect::<Result<_, Error>>()?;
        let freeze = Box::pin(async move {
            let (reply, answer) = oneshot::channel::<FreezeTargets>();
            drop(pods.send(reply)); // If that fails, so does the answer.
            let FreezeTargets { uids, limit } = answer.await.context("the backup was canceled")?;
            let limit = limit.context("a pod has opted out since the backup began")?;
            let sandboxes: Vec<SandboxId> = uids.into_iter().map(SandboxId).collect();
            self.freezer.freeze(&sandboxes, limit).await
        });
        let have_hooks_held = Box::pin(async move {
            let (reply, answer) = oneshot::channel::<bool>();
            drop(hooks.send(reply));
            answer.await.unwrap_or(false)
        });
        let requests = engine::PodRequests { freeze, have_hooks_held };
        let target = (&repositories[..], space);
        engine::back_up(target, group, first_contact(on_outage), requests, on_event).await
    }

    async fn verify(
        &self,
        claim: &ClaimName,
        level: Verification,
        on_event: EventHandler<'_>,
    ) -> Result<(), Error> {
        self.of(claim)?.verify(level, on_event).await
    }

    async fn forget(
        &self,
        claim: &ClaimName,
        ids: Vec<String>,
        space: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<(), Error> {
        self.of(claim)?.forget(ids, space, on_event).await.map(drop)
    }

    async fn measure(&self, claim: &ClaimName, backup: &str) -> Result<RestoreSize, Error> {
        self.of(claim)?.measure(backup.to_owned()).await
    }

    async fn restore(
        &self,
        claim: &ClaimName,
        request: RestoreRequest,
        on_event: EventHandler<'_>,
    ) -> Result<RestoreReport, Error> {
        self.of(claim)?.restore(request, on_event).await
    }
}
