//! Stores a control host's backup key and flags in the cluster after each start, and tells the nodes about changes.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use kactor_api::Api;
use kactor_json::json;
use kactor_model::meta;
use kactor_protocol::store::Key;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use kactor_snapshots::cluster_settings::ClusterBackupSettings;

use super::{client, core, key, trial};
use crate::settings::SETTINGS_ANNOTATION;

const TASK: TaskSpec =
    TaskSpec::new("backup-settings", Executor::Control, "stores this host's backup key and flags")
        .quiet();

#[derive(Clone)]
pub struct SettingsPublisher {
    pub api: Api,
    pub settings: Arc<ClusterBackupSettings>,
    pub key_file: Option<PathBuf>,
}

impl SettingsPublisher {
    /// Call it once the host's keys have been compared with the cluster's.
    pub fn start(self) {
        self.api.env().clone().start_task_fn(TASK, async move || {
            let stored = self.store().await;
            let notified = self.notify_nodes().await.and(trial::update_nodes(&self.api).await);
            stored.and(notified).map_err(TaskError::new)?;
            Ok(Next::Stop)
        });
    }

    /// Can be repeated. The flags come first, because a webhook can hold up the key's Secret.
    pub async fn store(&self) -> anyhow::Result<()> {
        self.settings.publish().await?;
        let Some(file) = &self.key_file else { return Ok(()) };
        key::store(&client(&self.api), file)
            .await
            .context("failed to store the key of volume backups")
    }

    /// Each host watches its Node anyway, and reads the settings when it first sees it.
    async fn notify_nodes(&self) -> anyhow::Result<()> {
        let Some(version) = self.settings.version() else { return Ok(()) };
        let (client, hosts) = (client(&self.api), self.settings.records().hosts());
        let mut result = Ok(());
        for host in hosts.keys() {
            let stored = self.api.store().get(&Key::new("", "nodes", "", host.as_str())?);
            let node = stored.and_then(|it| kactor_json::parse(&it.value.body).ok());
            if node.is_some_and(|it| {
                meta::annotation(&it, SETTINGS_ANNOTATION) != Some(version.as_str())
            }) {
                let patch = json!({ "metadata": { "annotations": { SETTINGS_ANNOTATION: version.as_str() } } });
                let patched = client.merge_patch(core("nodes").named(host.as_str()), patch).await;
                result = result.and(patched);
            }
        }
        result.context("failed to tell a node about the cluster's backup settings")
    }
}
