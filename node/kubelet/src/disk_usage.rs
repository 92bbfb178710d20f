//! Measures the disk usage of pods when a request needs it, and keeps the results for a while.
//!
//! The kubelet measures every pod once a minute. Here a node that nobody scrapes measures nothing. One task measures
//! the pods in turn and outlives the request, so a request for a slow node gets the results so far.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;
use kactor_interfaces::{DiskUsageProvider, DiskUsageScope, PodDiskUsage};
use kactor_runtime::env::{Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// How long a result is used (kubelet volumeStatsAggPeriod).
const TTL_MIN: Duration = Duration::from_secs(60);
/// A result is also used for this many times as long as it took, so that large pods do not keep the disk busy.
const TTL_FACTOR: u32 = 100;
const TTL_MAX: Duration = Duration::from_secs(600);
/// How long a request waits for measurements. Prometheus gives up after 10 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// By pod UID.
pub type DiskUsageByPod = BTreeMap<String, Arc<PodDiskUsage>>;

pub struct DiskUsageCache {
    env: Env,
    provider: Arc<dyn DiskUsageProvider>,
    scope: DiskUsageScope,
    /// By pod UID: when the result expires, and the result.
    results: Mutex<BTreeMap<String, (Duration, Arc<PodDiskUsage>)>>,
    /// Locked while the task runs.
    measuring: Arc<tokio::sync::Mutex<()>>,
}

impl DiskUsageCache {
    pub fn new(env: Env, provider: Arc<dyn DiskUsageProvider>, scope: DiskUsageScope) -> Arc<Self> {
        Arc::new(Self {
            env,
            provider,
            scope,
            results: Mutex::default(),
            measuring: Arc::default(),
        })
    }

    fn results(&self) -> MutexGuard<'_, BTreeMap<String, (Duration, Arc<PodDiskUsage>)>> {
        self.results.lock()
    }

    /// Returns the usage of the pods in `uids`, and forgets all others. `list_pods` returns the JSON of the node's pods,
    /// and is awaited only if one must be measured.
    pub async fn get(
        self: &Arc<Self>,
        uids: Vec<String>,
        list_pods: impl Future<Output = Vec<Bytes>>,
    ) -> DiskUsageByPod {
        let (now, mut due) = (self.env.monotonic(), uids);
        self.results().retain(|uid, _| due.contains(uid));
        due.retain(|uid| self.results().get(uid).is_none_or(|it| it.0 <= now));
        if !due.is_empty()
            && let Ok(guard) = self.measuring.clone().try_lock_owned()
        {
            let (this, pods, (done, is_done)) =
                (self.clone(), list_pods.await, oneshot::channel::<()>());
            self.env.spawn(Executor::Node, async move {
                this.measure(&pods, &due).await;
                drop((guard, done));
            });
            select(is_done, pin!(self.env.sleep(WAIT_MAX))).await;
        }
        self.results().iter().map(|(uid, it)| (uid.clone(), it.1.clone())).collect()
    }

    async fn measure(&self, pods: &[Bytes], due: &[String]) {
        for json in pods {
            let Ok(pod) = kactor_pod::spec::parse(json) else { continue };
            if !due.contains(&pod.metadata.uid) {
                continue;
            }
            let started = self.env.monotonic();
            let usage = Arc::new(self.provider.measure(&pod, self.scope).await);
            let now = self.env.monotonic();
            let ttl =
                now.saturating_sub(started).saturating_mul(TTL_FACTOR).clamp(TTL_MIN, TTL_MAX);
            self.results().insert(pod.metadata.uid, (now + ttl, usage));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use kactor_pod::spec::Pod;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    /// Reports the number of its measurements as the usage.
    struct CountingProvider(AtomicU64);

    #[async_trait::async_trait]
    impl DiskUsageProvider for CountingProvider {
        async fn measure(&self, _: &Pod, _: DiskUsageScope) -> PodDiskUsage {
            let ephemeral_bytes = self.0.fetch_add(1, Ordering::Relaxed) + 1;
            PodDiskUsage { ephemeral_bytes, ..PodDiskUsage::default() }
        }
    }

    #[test]
    fn measures_a_pod_again_only_after_its_result_expires() {
        let runtime = HostRuntime::start();
        let provider = Arc::new(CountingProvider(AtomicU64::new(0)));
        let cache = DiskUsageCache::new(runtime.env().clone(), provider, DiskUsageScope::All);
        let get = |uid: &'static str| {
            let cache = cache.clone();
            let json = format!(r#"{{"metadata":{{"uid":"{uid}"}},"spec":{{"containers":[]}}}}"#);
            let request = async move {
                cache.get(vec![uid.to_owned()], async { vec![json.into()] }).await;
                let _idle = cache.measuring.lock().await;
                cache.results().values().map(|it| it.1.ephemeral_bytes).collect::<Vec<_>>()
            };
            runtime.block_on(request).unwrap()
        };
        assert_eq!([get("a"), get("a")], [[1], [1]]);
        cache.results().get_mut("a").unwrap().0 = Duration::ZERO;
        assert_eq!([get("a"), get("b")], [[2], [3]]);
    }
}
