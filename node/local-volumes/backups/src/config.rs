//! A host's settings for backups of volumes: its flags, and the feed that completes them with the cluster's.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_agent::ports::SessionClient;
use kactor_json::Value;
use kactor_model::meta;
use kactor_model::well_known::TRIAL_ANNOTATION;
use kactor_protocol::node_calls::{BackupCall, BackupReply};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use kactor_snapshots::settings::{BackupSettings, HostBackupFlags, SharedBackupSettings};
use kactor_volume_ops::settings::SETTINGS_ANNOTATION;

const TASK: TaskSpec =
    TaskSpec::new("volumes/settings", Executor::Node, "follows the cluster's backup settings")
        .quiet();
/// How often a control host of 0.2 is asked again. Nothing announces its upgrade.
const OLD_HOST_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub struct VolumeBackupConfig {
    pub flags: HostBackupFlags,
    /// Takes the place of the bucket.
    pub dir: Option<PathBuf>,
    /// Without one, the cluster's key is used.
    pub key_file: Option<PathBuf>,
}

impl VolumeBackupConfig {
    pub fn new(flags: HostBackupFlags, dir: Option<PathBuf>, key_file: Option<PathBuf>) -> Self {
        Self { flags, dir, key_file }
    }
}

/// Keeps a node's settings current. It asks at the start, and when the Node's annotation announces a change.
pub struct SettingsFeed {
    flags: HostBackupFlags,
    control_plane: Arc<dyn SessionClient>,
    current: watch::Sender<BackupSettings>,
    /// The Node's UID and annotations.
    announced: watch::Sender<String>,
    /// Keeps an earlier reply from replacing a later one.
    turn: tokio::sync::Mutex<()>,
}

impl SettingsFeed {
    pub fn new(flags: HostBackupFlags, control_plane: Arc<dyn SessionClient>) -> Arc<Self> {
        let current = watch::Sender::new(flags.without_cluster());
        let (announced, turn) = (watch::Sender::default(), tokio::sync::Mutex::new(()));
        Arc::new(Self { flags, control_plane, current, announced, turn })
    }

    pub fn start(self: &Arc<Self>, env: &Env) {
        let feed = self.clone();
        env.start_task(TASK, move || FeedTask {
            announced: feed.announced.subscribe(),
            feed: feed.clone(),
        });
    }

    /// Until a control host has answered, these are the host's own flags.
    pub fn last_known(&self) -> BackupSettings {
        self.current.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<BackupSettings> {
        self.current.subscribe()
    }

    /// Asks a control host. Whatever writes or deletes backups must use the result.
    pub async fn confirm(&self) -> anyhow::Result<BackupSettings> {
        self.fetch().await?;
        Ok(self.last_known())
    }

    /// Takes each version of this host's Node.
    pub fn observe_node(&self, node: &Value) {
        let version = meta::annotation(node, SETTINGS_ANNOTATION).unwrap_or_default();
        let is_trial = meta::annotation(node, TRIAL_ANNOTATION).is_some();
        send_if_different(&self.announced, format!("{} {version} {is_trial}", meta::uid(node)));
    }

    /// Returns when to ask again.
    async fn fetch(&self) -> anyhow::Result<Next> {
        let _turn = self.turn.lock().await;
        let reply = self.control_plane.call_backups(BackupCall::ReadSettings).await;
        let shared = match reply.context("failed to read the cluster's backup settings")? {
            BackupReply::Settings(Some(text)) => {
                serde_json::from_str::<SharedBackupSettings>(&text)
            }
            BackupReply::Settings(None) => return Ok(Next::After(OLD_HOST_INTERVAL)),
            _ => bail!("the control host's reply has no backup settings"),
        };
        let shared = shared.context("failed to parse the cluster's backup settings")?;
        send_if_different(&self.current, self.flags.resolve(&shared)?);
        Ok(Next::OnChange)
    }
}

fn send_if_different<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    sender.send_if_modified(|current| std::mem::replace(current, new) != *current);
}

struct FeedTask {
    feed: Arc<SettingsFeed>,
    announced: watch::Receiver<String>,
}

impl Task for FeedTask {
    async fn activate(&mut self) -> TaskResult {
        self.announced.mark_unchanged();
        self.feed.fetch().await.map_err(TaskError::new)
    }

    async fn changed(&mut self) {
        self.announced.next_change().await;
    }
}
