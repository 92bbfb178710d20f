//! Limits how many pods the hollow nodes of one host start at once, and how many refresh their volumes.
//!
//! Simulated containers end with the process, so after a restart all pods start again. Thousands of nodes share one
//! executor. Without a limit, each step of each pod would wait for a step of all the others, until heartbeats and
//! requests time out and their retries add to the load. Each pod also refreshes its volumes once a minute, and a
//! refresh in flight takes about 9 kB, and they would pile up on a busy host.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Enough to fill the control host's queue for the nodes' writes.
pub(crate) const STARTING_PODS_MAX: usize = 256;
pub(crate) const REFRESHING_PODS_MAX: usize = 256;
/// After this time a pod no longer counts as starting, so that a slow hook does not block other pods.
pub(crate) const PERMIT_TIME_MAX: Duration = Duration::from_secs(5);

/// Allows one pod to start. Another pod can get the permit once all of its clones are dropped.
pub(crate) type StartPermit = Arc<OwnedSemaphorePermit>;

pub(crate) type RefreshPermit = OwnedSemaphorePermit;

/// Clones share the limits.
#[derive(Clone)]
pub struct PodStartLimiter {
    starts: Arc<Semaphore>,
    refreshes: Arc<Semaphore>,
}

impl Default for PodStartLimiter {
    fn default() -> Self {
        Self {
            starts: Arc::new(Semaphore::new(STARTING_PODS_MAX)),
            refreshes: Arc::new(Semaphore::new(REFRESHING_PODS_MAX)),
        }
    }
}

impl PodStartLimiter {
    /// Permits are granted in the order of the calls.
    pub(crate) async fn acquire(self) -> StartPermit {
        Arc::new(self.starts.acquire_owned().await.expect("the semaphore is never closed"))
    }

    pub(crate) async fn acquire_for_refresh(self) -> RefreshPermit {
        self.refreshes.acquire_owned().await.expect("the semaphore is never closed")
    }
}
