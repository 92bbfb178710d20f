//! The error of an operation. It can be serialized, because operations run in a child process.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// There is no repository at the location.
    NoRepository,
    /// The repository has no backup with the given ID.
    NoBackup,
    WrongPassword,
    /// Another program holds a conflicting lock. A later attempt can succeed.
    Locked,
    /// Verification found missing or damaged data.
    Damaged,
    /// The store did not answer for too long. That says nothing about the data, and a later attempt continues the work.
    Unavailable,
    /// The credentials may not delete, so nothing was changed.
    DeleteDenied,
    Other,
}

/// The message can contain file names from a volume, so it must be escaped before it reaches a terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// Returns the error "failed to ACTION: CAUSE".
    pub fn failed(action: &str, cause: &dyn Display) -> Self {
        Self::new(ErrorKind::Other, format!("failed to {action}: {cause:#}"))
    }
}
