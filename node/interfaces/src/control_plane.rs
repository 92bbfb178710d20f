//! The node's clients for the control plane.
//!
//! A node's session is its long-lived connection to one control host. It carries API requests, watches and heartbeats.

use async_trait::async_trait;
use kactor_protocol::HostId;
use kactor_protocol::node::{ApiReply, CallApi, Heartbeat, StartNodeWatch, StartNodeWatchReply};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};

/// The control plane did not respond. The request may or may not have been executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the control plane is not responding: {message}")]
pub struct NoResponseError {
    pub message: String,
}

impl From<NoResponseError> for NodeCallError {
    fn from(error: NoResponseError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The node's API client, which runs over its session.
#[async_trait]
pub trait ControlPlaneClient: Send + Sync {
    /// Sends one API request as this node. A rejection is an `ApiReply` with its status code, never an `Err`.
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError>;
}

/// The session operations that the agent needs besides API requests.
#[async_trait]
pub trait SessionClient: ControlPlaneClient {
    /// Starts a watch through the current session.
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError>;
    /// After an error, the call may or may not have been executed.
    async fn call_backups(&self, call: BackupCall) -> Result<BackupReply, NodeCallError>;
    /// The control host of the session; `None` if it is this host or there is no session.
    fn host(&self) -> Option<HostId>;
    /// Sends a heartbeat. There is no reply or retry.
    async fn send_heartbeat(&self, heartbeat: Heartbeat);
}
