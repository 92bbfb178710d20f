//! The handlers of a node's calls that a component of the control host answers instead of the API.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError, PollIngress};
use kactor_runtime::env::BoxFuture;

/// Answers the call of an authenticated node, given by name. It must authorize the call itself.
pub type InternalCallFn<C, T> =
    Box<dyn Fn(&str, C) -> BoxFuture<Result<T, NodeCallError>> + Send + Sync>;

pub struct InternalCalls {
    pub backups: InternalCallFn<BackupCall, BackupReply>,
    pub ingress_polls: InternalCallFn<PollIngress, Bytes>,
}

/// Set once the control host's components have started.
pub type InternalCallSlot = Arc<OnceLock<InternalCalls>>;
