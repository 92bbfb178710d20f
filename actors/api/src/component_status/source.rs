//! The source of scheduler and controller health.

use futures::future::BoxFuture;

/// Reports the health of the actors on the leader.
pub trait ComponentHealth: Send + Sync {
    /// Checks the actors whose names start with `prefix`. Returns within seconds.
    fn check(&self, prefix: &'static str) -> BoxFuture<'_, Result<(), String>>;
}
