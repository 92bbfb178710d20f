//! Plugin discovery: each plugin has a socket in the registry directory, through which it identifies itself and is
//! notified whether it was registered.
//!
//! Follows the kubelet's pluginmanager. The directory is polled, which works on every file system. A recreated socket
//! counts as a new plugin, and a removed socket unregisters its plugin. Plugins of other types are left to other
//! registries.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use kactor_runtime::env::Env;
use prost::Message;

use crate::call::{GrpcCallError, PluginClient};

/// Timeout for each registration call.
pub const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the directory should be scanned.
pub const SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// Initial and maximum backoff after a failed registration.
const RETRY_INITIAL: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(120);

/// `pluginregistration.PluginInfo`
#[derive(Clone, PartialEq, Message)]
pub struct PluginInfo {
    /// The `type` field, such as `CSIPlugin`.
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

/// `pluginregistration.RegistrationStatus`
#[derive(Clone, PartialEq, Message)]
pub struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub error: String,
}

/// A request or response without fields.
#[derive(Clone, PartialEq, Message)]
pub struct Empty {}

/// Registers the plugins of one type.
#[async_trait]
pub trait PluginHandler: Send + Sync {
    /// The handler's record of a registered plugin.
    type Registered: Send + Sync;
    /// Why the handler rejects a plugin. The plugin is sent the message.
    type Error: std::error::Error + Send + Sync;
    /// The plugin type, such as `CSIPlugin` or `DRAPlugin`.
    const KIND: &'static str;

    /// Validates and registers a plugin, or returns why it is rejected.
    async fn register(
        &self,
        plugin: PluginClient,
        info: &PluginInfo,
    ) -> Result<Self::Registered, Self::Error>;
}

/// Why a plugin was not registered.
#[derive(Debug, thiserror::Error)]
enum RegistrationError<E> {
    #[error(transparent)]
    GetInfo(GrpcCallError),
    #[error("the plugin has no name")]
    NoName,
    #[error(transparent)]
    Rejected(E),
}

/// Identifies a socket file by its inode and ctime.
type SocketId = (u64, i64, i64);

struct SocketEntry<T> {
    socket_id: SocketId,
    state: RegistrationState<T>,
}

enum RegistrationState<T> {
    Registered(T),
    /// A plugin of another type.
    OtherType,
    Failed {
        attempts: u32,
        retry_at: Duration,
    },
}

/// The plugins of one type.
pub struct NodePluginRegistry<T: PluginHandler> {
    env: Env,
    dir: PathBuf,
    handler: T,
    entries: BTreeMap<PathBuf, SocketEntry<T::Registered>>,
}

impl<T: PluginHandler> NodePluginRegistry<T> {
    pub fn new(env: Env, dir: PathBuf, handler: T) -> Self {
        Self { env, dir, handler, entries: BTreeMap::new() }
    }

    /// Scans the directory once. A hung plugin delays the others by at most its timeout.
    pub async fn scan(&mut self) {
        let sockets = list_plugin_sockets(&self.dir);
        self.entries.retain(|socket, it| sockets.get(socket) == Some(&it.socket_id));
        let now = self.env.monotonic();
        let due = sockets.into_iter().filter(|(socket, _)| match self.entries.get(socket) {
            None => true,
            Some(it) => matches!(it.state, RegistrationState::Failed { retry_at: due_at, .. } if due_at <= now),
        });
        let due: Vec<(PathBuf, SocketId)> = due.collect();
        let results = join_all(due.iter().map(|(socket, _)| self.register(socket))).await;
        for ((socket, socket_id), result) in due.into_iter().zip(results) {
            let state = match result {
                Ok(Some(registered)) => RegistrationState::Registered(registered),
                Ok(None) => RegistrationState::OtherType,
                Err(error) => {
                    let error = error.to_string();
                    tracing::warn!(socket = %socket.display(), error, "failed to register plugin; will retry");
                    self.next_failure(&socket)
                }
            };
            self.entries.insert(socket, SocketEntry { socket_id, state });
        }
    }

    fn next_failure(&self, socket: &Path) -> RegistrationState<T::Registered> {
        let previous_attempts = match self.entries.get(socket).map(|it| &it.state) {
            Some(RegistrationState::Failed { attempts, .. }) => *attempts,
            _ => 0,
        };
        let backoff = RETRY_INITIAL.saturating_mul(1 << previous_attempts.min(8)).min(RETRY_MAX);
        RegistrationState::Failed {
            attempts: previous_attempts + 1,
            retry_at: self.env.monotonic() + backoff,
        }
    }

    /// Returns the registered plugins, newest last. If a plugin has two sockets, as during an upgrade, the newest one
    /// wins.
    pub fn registered(&self) -> Vec<&T::Registered> {
        let mut plugins: Vec<(&SocketId, &T::Registered)> = Vec::new();
        for entry in self.entries.values() {
            if let RegistrationState::Registered(it) = &entry.state {
                plugins.push((&entry.socket_id, it));
            }
        }
        plugins.sort_by_key(|((_, seconds, nanos), _)| (*seconds, *nanos));
        plugins.into_iter().map(|(_, it)| it).collect()
    }

    /// Returns `None` for a plugin of another type.
    async fn register(
        &self,
        socket: &Path,
    ) -> Result<Option<T::Registered>, RegistrationError<T::Error>> {
        let registration_client = PluginClient::new(self.env.clone(), socket);
        let info: PluginInfo = registration_client
            .call("/pluginregistration.Registration/GetInfo", &Empty {}, REGISTRATION_TIMEOUT)
            .await
            .map_err(RegistrationError::GetInfo)?;
        if info.kind != T::KIND {
            return Ok(None);
        }
        let endpoint = match info.endpoint.as_str() {
            "" => socket,
            other => Path::new(other),
        };
        let plugin = PluginClient::new(self.env.clone(), endpoint);
        let result = match info.name.is_empty() {
            true => Err(RegistrationError::NoName),
            false => {
                self.handler.register(plugin, &info).await.map_err(RegistrationError::Rejected)
            }
        };
        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
        let method = "/pluginregistration.Registration/NotifyRegistrationStatus";
        // The plugin is registered even if this notification fails.
        if let Err(error) =
            registration_client.call::<Empty>(method, &status, REGISTRATION_TIMEOUT).await
        {
            tracing::debug!(%error, "failed to notify plugin of its registration status");
        }
        if result.is_ok() {
            tracing::info!(kind = info.kind, name = info.name, "registered plugin");
        }
        result.map(Some)
    }
}

fn list_plugin_sockets(dir: &Path) -> BTreeMap<PathBuf, SocketId> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let socket = |it: fs::DirEntry| {
        let name = it.file_name().into_string().ok()?;
        let metadata = it.metadata().ok()?;
        let is_plugin_socket = metadata.file_type().is_socket() && name.ends_with(".sock");
        let socket_id = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        (is_plugin_socket && !name.starts_with('.')).then(|| (it.path(), socket_id))
    };
    entries.filter_map(socket).collect()
}
