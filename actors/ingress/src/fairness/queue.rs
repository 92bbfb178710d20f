//! `FairQueue`: runs one job at a time, and takes turns between tenants, then between a tenant's objects, then between
//! an object's clients.
//!
//! A job passes one gate for each of these levels. A gate admits one job at a time in the order of arrival, so each
//! group has at most one job waiting at the next gate, however many it has queued.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::tenant_of;
use crate::route_table::client_key;

/// Maximum waiting jobs of one client for one object. There is no limit for all together, because one client could
/// reach it for everybody; the limits on connections and streams bound the total.
const WAITING_PER_CLIENT_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum GateKey {
    Client(String, IpAddr),
    Object(String),
    Tenant(String),
    All,
}

/// Each gate with the number of jobs that wait at it or have passed it.
type Gates = BTreeMap<GateKey, (usize, Arc<Semaphore>)>;

#[derive(Clone, Default)]
pub(crate) struct FairQueue(Arc<Mutex<Gates>>);

/// The next job starts when this is dropped.
pub(crate) struct QueueTurn {
    queue: FairQueue,
    keys: Vec<GateKey>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl FairQueue {
    /// Waits for the turn of a job for the object `source`. Returns `None` if the client has too many waiting.
    pub async fn wait(&self, source: &str, client: IpAddr) -> Option<QueueTurn> {
        let mut turn = QueueTurn { queue: self.clone(), keys: Vec::new(), permits: Vec::new() };
        for key in [
            GateKey::Client(source.to_owned(), client_key(client)),
            GateKey::Object(source.to_owned()),
            GateKey::Tenant(tenant_of(source).to_owned()),
            GateKey::All,
        ] {
            let gate = self.join(&key)?;
            turn.keys.push(key);
            turn.permits.push(gate.acquire_owned().await.ok()?);
        }
        Some(turn)
    }

    fn join(&self, key: &GateKey) -> Option<Arc<Semaphore>> {
        let mut gates = self.0.lock();
        let (n_jobs, gate) =
            gates.entry(key.clone()).or_insert_with(|| (0, Arc::new(Semaphore::new(1))));
        if matches!(key, GateKey::Client(..)) && *n_jobs >= WAITING_PER_CLIENT_MAX {
            return None;
        }
        *n_jobs += 1;
        Some(gate.clone())
    }
}

impl Drop for QueueTurn {
    fn drop(&mut self) {
        self.permits.clear();
        let mut gates = self.queue.0.lock();
        for key in &self.keys {
            if let Some((key, (n_jobs @ 2.., gate))) = gates.remove_entry(key) {
                gates.insert(key, (n_jobs - 1, gate));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_flood_delays_another_tenant_object_or_client_by_one_job() {
        let address = |it: u8| IpAddr::from([192, 0, 2, it]);
        for (source, client) in [("ingress b/web", 1), ("ingress a/api", 1), ("ingress a/web", 2)] {
            let queue = FairQueue::default();
            let mut context = Context::from_waker(Waker::noop());
            let guess = || queue.wait("ingress a/web", address(1)).boxed();
            let running = guess().now_or_never().unwrap().unwrap();
            let mut flood: Vec<_> = (1..WAITING_PER_CLIENT_MAX).map(|_| guess()).collect();
            assert!(flood.iter_mut().all(|it| it.poll_unpin(&mut context).is_pending()));
            assert!(matches!(guess().now_or_never(), Some(None)), "the client's queue is full");
            let mut other = queue.wait(source, address(client)).boxed();
            assert!(other.poll_unpin(&mut context).is_pending());
            drop(running);
            assert!(flood[0].poll_unpin(&mut context).is_pending());
            assert!(matches!(other.poll_unpin(&mut context), Poll::Ready(Some(_))), "{source}");
            drop(flood);
            assert!(queue.0.lock().is_empty());
        }
    }
}
