//! Limits how many writes of Pods and Events a control host executes at once for its nodes.
//!
//! In a large rollout the nodes send these writes by the thousands. A running write holds several parsed copies of its
//! object, and every other request on the executor waits for it; a queued write holds only its encoded body. Reads,
//! tokens, Leases and Node updates are never queued.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_protocol::node::{ApiVerb, CallApi};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Clock;
use tokio::sync::Semaphore;

/// Concurrent writes of one resource. They share journal syncs, so a lower limit would cost throughput on a slow disk.
const HOST_WRITES_MAX: usize = 128;
/// How many of a node's writes may run or wait for the host's limit, so that one node cannot fill the queue.
const NODE_WRITES_MAX: usize = 32;
/// After this time, a running write no longer counts toward the limits, so that writes that wait for a webhook do not
/// block the others.
const PERMIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The limits that all sessions of a host share. Events have a separate limit, so that pod status updates never wait
/// behind them.
#[derive(Clone)]
pub struct HostWriteLimits {
    pods: Arc<Semaphore>,
    events: Arc<Semaphore>,
}

impl Default for HostWriteLimits {
    fn default() -> Self {
        let limit = || Arc::new(Semaphore::new(HOST_WRITES_MAX));
        Self { pods: limit(), events: limit() }
    }
}

/// The limiters of one node's session.
pub(crate) struct NodeWriteLimiters {
    pods: WriteLimiter,
    events: WriteLimiter,
}

impl NodeWriteLimiters {
    pub fn new(host: &HostWriteLimits) -> Self {
        let limiter = |host: &Arc<Semaphore>| WriteLimiter {
            node: Arc::new(Semaphore::new(NODE_WRITES_MAX)),
            host: host.clone(),
            may_reject: true,
        };
        Self { pods: limiter(&host.pods), events: limiter(&host.events) }
    }

    /// Returns `None` if the call is not limited.
    pub fn for_call(&self, call: &CallApi) -> Option<WriteLimiter> {
        match (&call.verb, call.target.resource.as_str()) {
            (ApiVerb::Get | ApiVerb::List, _) => None,
            (ApiVerb::Delete, "pods") => Some(self.pods.clone()),
            // A node deletes a pod even if its final status was rejected, and a Job may depend on that status.
            (_, "pods") => Some(WriteLimiter { may_reject: false, ..self.pods.clone() }),
            (_, "events") => Some(self.events.clone()),
            _ => None,
        }
    }
}

/// Starts one node's writes of one resource in the order of their arrival.
#[derive(Clone)]
pub(crate) struct WriteLimiter {
    node: Arc<Semaphore>,
    host: Arc<Semaphore>,
    /// Whether a write that has waited too long is rejected. Otherwise it starts regardless of the limits.
    may_reject: bool,
}

impl WriteLimiter {
    /// Runs `write` when the limits allow it. Returns `None` if it was rejected without being started. The wait ends
    /// well before `deadline`, because the node retries a write that times out, which doubles the work.
    pub async fn run<T>(
        &self,
        clock: &dyn Clock,
        deadline: Deadline,
        write: impl Future<Output = T>,
    ) -> Option<T> {
        let now = clock.monotonic();
        let queue_timeout = clock.sleep_until(now + deadline.remaining(now) * 5 / 6);
        let acquire = async { (self.node.acquire().await, self.host.acquire().await) };
        // `acquire` is dropped with this statement. Otherwise it would keep collecting permits after the timeout.
        let permits = match select(pin!(acquire), queue_timeout).await {
            Either::Left((permits, _)) => Some(permits),
            Either::Right(_) => None,
        };
        let Some(permits) = permits else {
            return if self.may_reject { None } else { Some(write.await) };
        };
        let permit_timeout = clock.sleep_until(clock.monotonic() + PERMIT_TIME_MAX);
        match select(pin!(write), permit_timeout).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(((), write)) => {
                drop(permits);
                Some(write.await)
            }
        }
    }
}

#[cfg(test)]
mod tests;
