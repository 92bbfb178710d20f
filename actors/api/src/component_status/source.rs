//! The source of scheduler and controller health.

use futures::future::BoxFuture;

/// Reports the health of the actors on the leader.
pub trait ComponentHealth: Send + Sync {
    /// Checks the actors whose names start with `prefix`. Returns within seconds.
    fn check(&self, prefix: &'static str) -> BoxFuture<'_, Result<(), ComponentError>>;
}

/// The reason why a component is not known to be healthy.
#[derive(Debug, thiserror::Error)]
pub enum ComponentError {
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader's host is not known yet")]
    UnknownLeaderHost,
    #[error("this host is shutting down")]
    ShuttingDown,
    /// The leader did not respond. `reason` is from the inspection reply.
    #[error("{reason}")]
    Unanswered { reason: String },
    #[error("the leader has not started it yet")]
    NotStarted,
    #[error("{actor} is {status}")]
    NotRunning { actor: String, status: String },
    #[error("{actor} is {status}: {last_error}")]
    Failed { actor: String, status: String, last_error: String },
}
