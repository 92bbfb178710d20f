//! Serves the requests of `kactor volume` about backups, and passes all others to the node agent.

use std::sync::Arc;

use kactor_agent::ports::{VolumeReply, VolumeRequest, VolumeRequestError, VolumeRequestHandler};
use kactor_json::{Value, json};
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::error_chain;

use crate::commands::{BackupListing, HostCommand, OPERATION};
use crate::service::{REPOSITORIES_DIR, VolumeBackups};

pub struct BackupRequests {
    pub backups: Arc<VolumeBackups>,
    pub agent: Arc<dyn VolumeRequestHandler>,
}

#[async_trait::async_trait]
impl VolumeRequestHandler for BackupRequests {
    async fn handle(&self, request: VolumeRequest) -> Result<VolumeReply, VolumeRequestError> {
        if request.operation != OPERATION {
            return self.agent.handle(request).await;
        }
        let command: HostCommand = kactor_json::from_value(request.body)
            .map_err(|it| VolumeRequestError::BadRequest(format!("invalid request: {it}")))?;
        let reply = run(&self.backups, command).await;
        reply.map(VolumeReply::Json).map_err(|it| VolumeRequestError::Failed(error_chain(&it)))
    }
}

async fn run(backups: &Arc<VolumeBackups>, command: HostCommand) -> anyhow::Result<Value> {
    match command {
        HostCommand::StartBackup { volume, verify_all } => {
            Ok(json!(backups.start_backup(volume, verify_all)?))
        }
        HostCommand::StartRestores => {
            backups.store()?;
            backups.work_available.notify_one();
            Ok(Value::Null)
        }
        HostCommand::ReadJob { job } => Ok(json!(backups.job_status(&job))),
        HostCommand::ListClaims { namespace } => {
            let path = format!("{REPOSITORIES_DIR}/{namespace}");
            let names = backups.store()?.list_directories(&backups.env, &path).await?;
            let claim = |name| ClaimName { namespace: namespace.clone(), name };
            let claims: Vec<ClaimName> = names.into_iter().map(claim).collect();
            Ok(json!(claims))
        }
        HostCommand::ListBackups { claim } => {
            let repository = backups.readable_repository(&claim).await?;
            let backups = repository.list().await?;
            let listing = BackupListing { claim, repository: repository.location(), backups };
            Ok(json!(listing))
        }
    }
}
