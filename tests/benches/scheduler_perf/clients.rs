//! Concurrent API clients, running on the executors that would handle HTTP requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::bail;
use futures::channel::oneshot;
use kactor_api::{Operation, Resource};
use kactor_runtime::env::Executor;
use parking_lot::Mutex;
use serde_json::Value;

use crate::target::{BenchResult, BenchTarget};

const CLIENTS: u8 = 64;

/// The objects that were created.
#[derive(Default)]
pub struct CreatedObjects {
    pub names: Vec<String>,
    /// When the first and the last one were stored, on the monotonic clock.
    pub first: Option<Duration>,
    pub last: Duration,
}

#[derive(Default)]
struct CreateProgress {
    next: AtomicUsize,
    created: Mutex<CreatedObjects>,
    error: Mutex<Option<String>>,
}

/// Creates `n` objects; `build_body` returns the body of each.
pub async fn create_objects(
    target: &Arc<BenchTarget>,
    resource: &Resource,
    n: usize,
    build_body: impl Fn(usize) -> Value + Send + Sync + 'static,
) -> anyhow::Result<CreatedObjects> {
    let (progress, build_body) = (Arc::new(CreateProgress::default()), Arc::new(build_body));
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let (done_sender, done_receiver) = oneshot::channel::<()>();
        clients.push(done_receiver);
        let (target, resource) = (target.clone(), resource.clone());
        let (progress, build_body) = (progress.clone(), build_body.clone());
        let executor = Executor::Http(client % target.env.http_executors);
        let env = target.env.clone();
        env.spawn(executor, async move {
            loop {
                let nth = progress.next.fetch_add(1, Ordering::Relaxed);
                if nth >= n {
                    break;
                }
                let result = target
                    .request(resource.clone(), Operation::Create, Some(build_body(nth)))
                    .await;
                if !progress.record(result, target.env.monotonic()) {
                    break;
                }
            }
            let _ = done_sender.send(());
        });
    }
    futures::future::join_all(clients).await;
    if let Some(error) = progress.error.lock().take() {
        bail!("failed to create {}: {error}", resource.resource);
    }
    let mut created = progress.created.lock();
    Ok(std::mem::take(&mut *created))
}

impl CreateProgress {
    /// Records one result and returns whether to continue.
    fn record(&self, result: BenchResult, now: Duration) -> bool {
        let error = match result {
            Ok(name) => {
                let mut created = self.created.lock();
                created.names.extend(name);
                created.first.get_or_insert(now);
                created.last = now;
                return true;
            }
            Err(error) => error.message,
        };
        *self.error.lock() = Some(error);
        false
    }
}
