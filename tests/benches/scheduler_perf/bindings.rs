//! Records when each Pod was bound, from kactor's store or from a watch on upstream Kubernetes. Both only report
//! durable changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use kactor_protocol::Revision;
use kactor_runtime::env::{Env, Executor};
use kactor_store::{Store, WatchClosed, WatchItem};
use kactor_tests::harness::{ClientAccess, RestConnection};
use parking_lot::Mutex;

use crate::config::text;

/// This text only occurs in a bound Pod; in `managedFields` the field name is followed by a map.
const NODE_NAME_FIELD: &str = r#""nodeName":""#;
/// A wait fails if no Pod is bound for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Bind times on the monotonic clock, keyed by `NAMESPACE/NAME`. Clones share the map.
#[derive(Clone, Default)]
pub struct BindTimes(Arc<Mutex<BTreeMap<String, Duration>>>);

impl BindTimes {
    /// Watches the store, on an executor that the benchmark does not otherwise use.
    pub fn from_store(store: &Store) -> Self {
        let bind_times = Self::default();
        let (recorder, store, env) = (bind_times.clone(), store.clone(), store.env().clone());
        let from = store.revision();
        env.clone().spawn(Executor::Node, async move { recorder.run(&store, &env, from).await });
        bind_times
    }

    /// Watches upstream Kubernetes.
    pub fn from_watch(env: &Env, access: &ClientAccess) -> Self {
        let bind_times = Self::default();
        let (recorder, access, env) = (bind_times.clone(), access.clone(), env.clone());
        env.clone().spawn(Executor::Node, async move {
            // If the watch is closed, restart it with a full list.
            while let Ok(connection) = RestConnection::open(&access).await {
                let path = "/api/v1/pods?watch=1&fieldSelector=spec.nodeName!%3D";
                let Ok(mut watch) = connection.watch(path).await else { return };
                while let Some(event) = watch.next().await {
                    let metadata = &event["object"]["metadata"];
                    let name = qualified_name(text(metadata, "namespace"), text(metadata, "name"));
                    recorder.times().entry(name).or_insert_with(|| env.monotonic());
                }
            }
        });
        bind_times
    }

    async fn run(&self, store: &Store, env: &Env, mut from: Revision) {
        loop {
            let mut watch = store.watch("//pods/", from).expect("the revision is recent");
            let closed = loop {
                match watch.next().await {
                    Ok(WatchItem::Change(change)) => {
                        from = change.revision;
                        let Some(pod) = &change.current else { continue };
                        let body = &pod.value.body;
                        if std::str::from_utf8(body).is_ok_and(|it| it.contains(NODE_NAME_FIELD)) {
                            let name = qualified_name(change.key.namespace(), change.key.name());
                            self.times().entry(name).or_insert_with(|| env.monotonic());
                        }
                    }
                    Ok(WatchItem::Progress(revision)) => from = revision,
                    Err(closed) => break closed,
                }
            };
            if closed == WatchClosed::Stopped {
                return;
            }
        }
    }

    fn times(&self) -> parking_lot::MutexGuard<'_, BTreeMap<String, Duration>> {
        self.0.lock()
    }

    /// Waits until all Pods are bound and returns the time of the last binding.
    pub async fn wait_for_all(
        &self,
        env: &Env,
        namespace: &str,
        names: &[String],
    ) -> anyhow::Result<Duration> {
        let (mut last_binding, mut last_progress) = (Duration::ZERO, env.monotonic());
        for (nth, name) in names.iter().enumerate() {
            let name = qualified_name(namespace, name);
            let mut n_before = self.times().len();
            loop {
                let (bind_time, n_bound) = {
                    let bound = self.times();
                    (bound.get(&name).copied(), bound.len())
                };
                if let Some(time) = bind_time {
                    last_binding = last_binding.max(time);
                    break;
                }
                let now = env.monotonic();
                if n_bound > n_before {
                    (n_before, last_progress) = (n_bound, now);
                }
                if now.saturating_sub(last_progress) > STALL_TIMEOUT {
                    bail!(
                        "{name} (Pod {nth} of {}) is not bound, and scheduling has stalled",
                        names.len()
                    );
                }
                env.sleep(POLL_INTERVAL).await;
            }
            last_progress = env.monotonic();
        }
        Ok(last_binding)
    }
}

fn qualified_name(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}
