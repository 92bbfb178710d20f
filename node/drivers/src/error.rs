//! Driver errors, and how the caller should retry them.

use std::io;

use kactor_protocol::store::Retry;

use crate::spec::{ContainerId, SandboxId};

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("sandbox {0} not found on this host")]
    SandboxNotFound(SandboxId),
    #[error("container {0} not found on this host")]
    ContainerNotFound(ContainerId),
    #[error("{what} already exists")]
    AlreadyExists { what: String },
    /// The container or sandbox is not in the state that the request requires.
    #[error("{what} is {state}, but must be {wanted}")]
    WrongState { what: String, state: &'static str, wanted: &'static str },
    #[error("image {reference} not found on this host: pull or import it first")]
    ImageNotFound { reference: String },
    #[error("failed to pull {reference}: {reason}")]
    Pull { reference: String, reason: String, retry: PullRetry },
    #[error("image {reference} is in use by {n_users} containers")]
    ImageInUse { reference: String, n_users: usize },
    #[error("invalid image reference {reference:?}: {reason}")]
    InvalidReference { reference: String, reason: String },
    #[error("invalid image {reference}: {reason}")]
    InvalidImage { reference: String, reason: String },
    /// This driver does not support a field. The pod is rejected with the field's name.
    #[error("{field} is not supported by the {driver} driver: {reason}")]
    Unsupported { driver: &'static str, field: &'static str, reason: String },
    /// The spec contradicts itself or the image.
    #[error("{field}: {reason}")]
    Invalid { field: &'static str, reason: String },
    /// The command could not be executed: not found, not executable, or a bad working directory.
    #[error("failed to start {what}: {reason}")]
    Start { what: String, reason: String },
    #[error("{operation} timed out after {limit_ms} ms")]
    Timeout { operation: String, limit_ms: u64 },
    #[error("the disk is full: {operation}")]
    DiskFull { operation: String },
    /// The process that runs the containers (shim, dockerd) is not responding.
    #[error("{service} is not responding: {reason}")]
    Unreachable { service: String, reason: String },
    #[error("{operation}")]
    Io {
        operation: String,
        #[source]
        source: io::Error,
    },
    #[error("{operation}: {reason}")]
    Runtime { operation: String, reason: String },
}

/// Whether a pull that failed may succeed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullRetry {
    /// A transient failure: a network error, a rate limit or an unavailable registry.
    Later,
    /// Access denied or image not found. Kubernetes still retries with backoff.
    Rejected,
}

impl DriverError {
    /// Converts an I/O error to the most specific variant.
    pub fn io(operation: impl Into<String>, source: io::Error) -> Self {
        let operation = operation.into();
        if source.kind() == io::ErrorKind::StorageFull {
            return DriverError::DiskFull { operation };
        }
        DriverError::Io { operation, source }
    }

    pub fn retry(&self) -> Retry {
        use DriverError::*;
        match self {
            SandboxNotFound(_)
            | ContainerNotFound(_)
            | AlreadyExists { .. }
            | WrongState { .. } => Retry::AfterReread,
            ImageNotFound { .. } => Retry::AfterReread,
            Pull { retry: PullRetry::Later, .. } => Retry::After { ms: 2_000 },
            Pull { retry: PullRetry::Rejected, .. } => Retry::After { ms: 10_000 },
            ImageInUse { .. } | Timeout { .. } => Retry::After { ms: 1_000 },
            DiskFull { .. } => Retry::After { ms: 10_000 },
            Unreachable { .. } | Io { .. } | Runtime { .. } => Retry::After { ms: 1_000 },
            Start { .. } => Retry::AfterReread, // The pod's restart policy decides whether there is another attempt.
            InvalidReference { .. } | InvalidImage { .. } | Unsupported { .. } | Invalid { .. } => {
                Retry::Never
            }
        }
    }
}
