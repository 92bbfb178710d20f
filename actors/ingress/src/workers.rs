//! Lets worker nodes serve Ingresses. A worker long-polls its current control host for the Ingress proxy's
//! configuration, and reports its listeners in the same request.
//!
//! The configuration contains private keys, so only a worker whose Node has `INGRESS_NODE_LABEL` gets it. The
//! NodeRestriction admission plugin keeps a node from setting that label on itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::reflector::SharedCache;
use kactor_cache::{ClusterCache, Node};
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::config::ProxyConfig;
use crate::listeners::ListenerStatus;
use crate::routes::IngressPorts;

/// A worker whose Node has this label serves Ingresses. The label's value is ignored.
pub const INGRESS_NODE_LABEL: &str = "node-role.kubernetes.io/ingress";
/// How long a poll waits for a change.
pub const WORKER_POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// A worker that has not polled for this long has stopped, or uses another control host.
const WORKER_TIMEOUT: Duration = Duration::from_secs(15);
const ERRORS_MAX: usize = 8;
const ERROR_CHARS_MAX: usize = 500;

/// A worker's request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkerPoll {
    /// The version of the configuration that the worker has, or 0.
    pub version: u64,
    pub report: WorkerReport,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkerReport {
    /// `None` if the worker was started with its ingress disabled.
    pub ports: Option<IngressPorts>,
    /// The worker's own addresses, which must not be used as backends.
    pub local_addresses: BTreeSet<IpAddr>,
    pub listeners: ListenerStatus,
}

/// The reply to a `WorkerPoll`. `C` is a `ProxyConfig` or its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WorkerReply<C> {
    /// The worker must not serve Ingresses, and must delete the configuration that it has.
    Denied,
    Unchanged,
    /// `proxy` is `None` while there is no Ingress or Gateway.
    Config {
        version: u64,
        proxy: Option<C>,
    },
}

struct WorkerEntry {
    report: WorkerReport,
    polled_at: Duration,
    /// Random, so that versions from different control hosts differ. It is 0 until a configuration is published.
    version: u64,
    proxy: Option<Arc<ProxyConfig>>,
}

/// The workers that poll this control host.
#[derive(Clone)]
pub struct IngressWorkers {
    env: Env,
    cache: SharedCache,
    /// Receivers are woken when a configuration changes.
    entries: watch::Sender<BTreeMap<String, WorkerEntry>>,
    report_changed: Arc<Notify>,
}

pub(crate) fn find_node<'a>(cache: &'a ClusterCache, name: &str) -> Option<&'a Node> {
    cache.nodes().get(&Key::new("", "nodes", "", name).ok()?).map(|it| &**it)
}

pub(crate) fn has_ingress_label(node: &Node) -> bool {
    node.meta.labels.contains_key(INGRESS_NODE_LABEL)
}

impl IngressWorkers {
    pub(crate) fn new(env: &Env, cache: &SharedCache) -> Self {
        let (entries, report_changed) = (watch::Sender::default(), Arc::default());
        Self { env: env.clone(), cache: cache.clone(), entries, report_changed }
    }

    fn is_allowed(&self, node: &str) -> bool {
        find_node(&self.cache.snapshot(), node).is_some_and(has_ingress_label)
    }

    /// Replies as soon as the worker's configuration differs from the one that it has. The caller must have
    /// authenticated `node`.
    pub async fn poll(&self, node: &str, poll: WorkerPoll) -> WorkerReply<Arc<ProxyConfig>> {
        let WorkerPoll { version, mut report } = poll;
        // A cache that is still loading would deny every worker.
        if self.cache.snapshot().nodes().iter().next().is_none() {
            self.env.sleep(WORKER_POLL_TIMEOUT).await;
            return WorkerReply::Unchanged;
        }
        if !self.is_allowed(node) {
            return WorkerReply::Denied;
        }
        let errors = report.listeners.errors.iter().take(ERRORS_MAX);
        report.listeners.errors =
            errors.map(|it| it.chars().take(ERROR_CHARS_MAX).collect()).collect();
        self.record(node, report);
        let mut entries = self.entries.subscribe();
        let changed = async {
            let is_newer = |it: &WorkerEntry| it.version != 0 && it.version != version;
            let entries = entries.wait_for(|it| it.get(node).is_some_and(is_newer)).await;
            let entries = entries.expect("`self` has the sender");
            WorkerReply::Config {
                version: entries[node].version,
                proxy: entries[node].proxy.clone(),
            }
        };
        let reply = tokio::select! {
            biased;
            reply = changed => reply,
            () = self.env.sleep(WORKER_POLL_TIMEOUT) => WorkerReply::Unchanged,
        };
        // The label may have been removed during the wait.
        if self.is_allowed(node) { reply } else { WorkerReply::Denied }
    }

    fn record(&self, node: &str, report: WorkerReport) {
        let polled_at = self.env.monotonic();
        self.entries.send_if_modified(|entries| {
            let previous = entries.remove(node);
            if previous.as_ref().is_none_or(|it| it.report != report) {
                self.report_changed.notify_one();
            }
            let (version, proxy) = previous.map_or((0, None), |it| (it.version, it.proxy));
            entries.insert(node.to_owned(), WorkerEntry { report, polled_at, version, proxy });
            false
        });
    }

    /// Completes when a worker has started to poll or has changed its report. Cancel safe.
    pub(crate) async fn changed(&self) {
        self.report_changed.notified().await;
    }

    /// Returns the latest report of each worker that still polls, and forgets the other workers.
    pub(crate) fn reports(&self) -> BTreeMap<String, WorkerReport> {
        let now = self.env.monotonic();
        self.entries.send_if_modified(|entries| {
            entries.retain(|node, it| now < it.polled_at + WORKER_TIMEOUT && self.is_allowed(node));
            false
        });
        self.entries.borrow().iter().map(|(node, it)| (node.clone(), it.report.clone())).collect()
    }

    pub(crate) fn publish(&self, node: &str, proxy: Option<ProxyConfig>) {
        self.entries.send_if_modified(|entries| {
            let Some(entry) = entries.get_mut(node) else { return false };
            let is_changed = entry.version == 0 || entry.proxy.as_deref() != proxy.as_ref();
            if is_changed {
                (entry.version, entry.proxy) = (self.env.random_u64().max(1), proxy.map(Arc::new));
            }
            is_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_format() {
        let poll = r#"{"version":7,"report":{"ports":{"http":80,"https":443},"localAddresses":["192.0.2.1"],"listeners":{"open":["Http"],"errors":["a"]}}}"#;
        let parsed: WorkerPoll = serde_json::from_str(poll).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), poll);
        let replies = r#"["denied","unchanged",{"config":{"version":7,"proxy":null}}]"#;
        let parsed: Vec<WorkerReply<ProxyConfig>> = serde_json::from_str(replies).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), replies);
    }
}
